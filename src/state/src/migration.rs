//! Decides whether the cluster does what a [noticed line](NoticedLine) of a sentinel.conf did.
//!
//! `import` records these lines on the groups that it adds in mode `observe`. A group enters mode `manage` only once each of
//! them is settled, and then forgets them. A waived line is removed from the record.

use std::collections::{BTreeMap, BTreeSet};

use cfgserver_model::text::{count, shell};
use cfgserver_model::{
    Group, GroupMode, GroupName, NodeId, NodeOptions, NoticedLine, NoticedLines, ScriptPolicy, Timestamp,
};
use serde::{Deserialize, Serialize};

use crate::apply::ApplyContext;
use crate::{Rejection, State};

/// Feature level from which groups store noticed lines.
pub(crate) const NOTICED_LINES_LEVEL: u32 = 12;

/// The reply to `CFG MIGRATION`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", default)]
pub struct Migration {
    pub cluster: ClusterFacts,
    /// Whether lines can be recorded. Not during an upgrade, because the record would end the rollback period.
    pub can_record: bool,
    /// The groups that have recorded lines.
    pub groups: BTreeMap<GroupName, NoticedLines>,
}

impl Migration {
    pub fn of(state: &State, nodes: &BTreeMap<NodeId, NodeOptions>) -> Self {
        let header = state.header();
        let with_lines = state.groups().filter(|group| !group.noticed_lines.is_empty());
        Self {
            cluster: ClusterFacts::of(state, nodes),
            can_record: header.level.max(header.founded) >= NOTICED_LINES_LEVEL,
            groups: with_lines.map(|group| (group.name.clone(), group.noticed_lines.clone())).collect(),
        }
    }
}

/// The properties of a cluster by which lines are judged.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", default)]
pub struct ClusterFacts {
    pub resolves_hostnames: bool,
    pub announces_hostnames: bool,
    /// The hosts that the nodes announce, in lower case.
    pub announced_hosts: BTreeSet<String>,
    pub announced_ports: BTreeSet<u16>,
    /// The users that have a password.
    pub users: BTreeSet<String>,
    /// The options that each node has last reported. A node that has never reported is absent, so that a dead host does not
    /// keep failover off.
    pub nodes: BTreeMap<NodeId, NodeOptions>,
}

impl ClusterFacts {
    fn of(state: &State, nodes: &BTreeMap<NodeId, NodeOptions>) -> Self {
        let shared = &state.header().shared;
        let announced: Vec<_> = state.nodes().iter().map(|(id, node)| shared.announced_address(*id, node)).collect();
        let with_password = state.users().records().filter(|(_, user)| !user.passwords.is_empty());
        Self {
            resolves_hostnames: shared.resolve_hostnames,
            announces_hostnames: shared.announce_hostnames,
            announced_hosts: announced.iter().map(|(host, _)| host.to_ascii_lowercase()).collect(),
            announced_ports: announced.iter().filter_map(|(_, port)| port.parse().ok()).collect(),
            users: with_password.map(|(name, _)| name.to_string()).collect(),
            nodes: nodes.clone(),
        }
    }

    /// Returns what is left to do for a line, or `None` if it is settled. Whether a group has the script of a line is not a
    /// property of the cluster, and is not checked here.
    pub fn blocker(&self, line: &NoticedLine) -> Option<String> {
        let is_settled = match line {
            NoticedLine::ResolveHostnames => self.resolves_hostnames,
            NoticedLine::AnnounceHostnames => self.announces_hostnames,
            NoticedLine::AnnounceAddresses => !self.announces_hostnames,
            NoticedLine::AnnounceIp(host) => self.announced_hosts.contains(&host.to_ascii_lowercase()),
            NoticedLine::AnnouncePort(port) => self.announced_ports.contains(port),
            NoticedLine::MissingUser(name) => self.users.contains(name),
            NoticedLine::DifferentUser(_) | NoticedLine::Unsupported(_) => false,
            NoticedLine::NotificationScript(_) => {
                return self.on_nodes(line, |node| node.scripts != ScriptPolicy::Never);
            }
            NoticedLine::ClientReconfigScript(_) => {
                return self.on_nodes(line, |node| node.scripts == ScriptPolicy::Always);
            }
            NoticedLine::TlsPort => return self.on_nodes(line, |node| node.accepts_tls),
            NoticedLine::TlsReplication => return self.on_nodes(line, |node| node.has_ca),
            NoticedLine::ClientCertificatesRequired => {
                return self.on_nodes(line, |node| node.requires_client_certificates);
            }
            NoticedLine::ClientCertificatesOptional => {
                // A node without a certificate has yet to choose, and a CA file would make it require them.
                return self.on_nodes(line, |node| node.accepts_tls && !node.requires_client_certificates);
            }
        };
        (!is_settled).then(|| remedy(line))
    }

    /// Returns the remedy for a line with the nodes that need it, unless every node is ready.
    fn on_nodes(&self, line: &NoticedLine, is_ready: fn(&NodeOptions) -> bool) -> Option<String> {
        let lacking = self.nodes.iter().filter(|(_, options)| !is_ready(options));
        let ids: Vec<String> = lacking.map(|(id, _)| id.to_string()).collect();
        match ids.as_slice() {
            [] => None,
            [id] => Some(format!("{} (missing on node {id})", remedy(line))),
            ids => Some(format!("{} (missing on nodes {})", remedy(line), ids.join(", "))),
        }
    }
}

/// Returns who depends on a line, and how an operator settles it.
pub fn remedy(line: &NoticedLine) -> String {
    let share = |setting: &str| format!("cfgserver call SENTINEL CONFIG SET {setting}");
    let options = |why: &str, options: &str| format!("{why}. Put {options} into each node's node.toml, and restart it");
    match line {
        NoticedLine::ResolveHostnames => {
            format!("instances may have host names. Run {}", share("resolve-hostnames yes"))
        }
        NoticedLine::AnnounceHostnames => format!(
            "clients get host names, and may check certificates against them. To give names to all clients of the cluster, run {}",
            share("announce-hostnames yes")
        ),
        NoticedLine::AnnounceAddresses => format!(
            "clients get addresses, but the cluster announces host names. To give addresses to all its clients, run {}",
            share("announce-hostnames no")
        ),
        NoticedLine::AnnounceIp(host) => format!(
            "clients discover a Sentinel at this host, which no node announces. On the node that replaces it, run {}",
            share(&format!("announce-ip {}", shell::word(host)))
        ),
        NoticedLine::AnnouncePort(port) => format!(
            "clients discover a Sentinel at this port, which no node announces. On the node that replaces it, run {}",
            share(&format!("announce-port {port}"))
        ),
        NoticedLine::NotificationScript(_) => options(
            "operators are notified by this script, which each node's host needs",
            "deny-scripts-reconfig = \"no\"",
        ),
        NoticedLine::ClientReconfigScript(_) => options(
            "every Sentinel runs this script, so every node must: it may move an address on its own host",
            "deny-scripts-reconfig = \"no\" and run-scripts = \"always\"",
        ),
        NoticedLine::TlsPort => options(
            "clients connect with TLS, and expect a certificate with the names of Sentinel's",
            "tls-cert-file and tls-key-file",
        ),
        NoticedLine::ClientCertificatesRequired => {
            options("only clients with a certificate may connect", "tls-ca-cert-file and tls-auth-clients = \"yes\"")
        }
        NoticedLine::ClientCertificatesOptional => {
            options("clients may connect without a certificate", "tls-auth-clients = \"no\" or \"optional\"")
        }
        NoticedLine::TlsReplication => options(
            "the nodes must verify the instances, and show them a certificate",
            "tls-ca-cert-file, tls-cert-file and tls-key-file",
        ),
        NoticedLine::MissingUser(_) => {
            "clients log in as this user, which has no password in the cluster. Import the Sentinel's file with --users"
                .to_owned()
        }
        NoticedLine::DifferentUser(_) => {
            "clients log in with a password that the cluster's user lacks. Import the Sentinel's file with --secrets"
                .to_owned()
        }
        NoticedLine::Unsupported(_) => {
            "the nodes have no equivalent. Make sure that nothing needs it, and waive it".to_owned()
        }
    }
}

/// Explains why a change from `before` to `after` must not put its groups into mode `manage`. Empty if it may.
pub fn manage_refusal(before: &State, after: &State, nodes: &BTreeMap<NodeId, NodeOptions>) -> Vec<String> {
    let mut facts = None;
    let mut refused = Vec::new();
    let mut blockers: BTreeMap<&str, String> = BTreeMap::new();
    for (id, group) in after.groups_changed_since(before) {
        let (Some(observed), Some(group)) = (before.group(id), group) else {
            continue;
        };
        if observed.noticed_lines.is_empty() || group.config.mode != GroupMode::Manage {
            continue;
        }
        let facts = facts.get_or_insert_with(|| ClusterFacts::of(after, nodes));
        let mut is_refused = false;
        for line in &observed.noticed_lines {
            if let Some(blocker) = facts.blocker(line).or_else(|| missing_script(group, line)) {
                blockers.entry(line.directive()).or_insert_with(|| format!("! {line}: {blocker}"));
                is_refused = true;
            }
        }
        if is_refused {
            refused.push(&observed.name);
        }
    }
    let (groups, only) = match refused.as_slice() {
        [] => return Vec::new(),
        [name] => (name.to_string(), format!(" {}", shell::option("--group", name))),
        [first, ..] => (format!("{}, such as {first},", count(refused.len() as u64, "group")), String::new()),
    };
    let waived: Vec<String> = blockers.keys().map(|directive| shell::option("--waive", directive)).collect();
    let mut lines =
        vec![format!("{groups} cannot be managed until these lines of Sentinel's configuration are settled.")];
    lines.extend(blockers.into_values());
    lines.push(format!("To do without them: cfgserver import --mode manage{only} {} --apply", waived.join(" ")));
    lines
}

fn missing_script(group: &Group, line: &NoticedLine) -> Option<String> {
    let (row, path) = line.script()?;
    let is_missing = (row.value)(&group.config, Timestamp(0)).to_string().is_empty();
    is_missing.then(|| {
        let setting = shell::word(format!("{}={path}", row.name));
        format!(
            "the group does not have this script yet. Run cfgserver group set {} {setting}",
            shell::word(&group.name)
        )
    })
}

/// Replaces the recorded lines of a group.
pub(crate) fn record(change: &mut ApplyContext<'_>, name: &GroupName, lines: &NoticedLines) -> Result<(), Rejection> {
    let group = change.state.group_named(name.as_str()).ok_or(Rejection::NoSuchGroup)?;
    if group.noticed_lines != *lines {
        let group = Group { noticed_lines: lines.clone(), ..Group::clone(group) };
        change.put(group);
    }
    Ok(())
}
