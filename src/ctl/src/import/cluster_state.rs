//! The cluster's current groups, parsed from a node's replies, and their export as a sentinel.conf.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;

use cfgserver_client::replies::{Fields, Info, ReplyError, list};
use cfgserver_model::access::Users;
use cfgserver_model::resp::Reply;
use cfgserver_model::settings::{self, FAILOVER, QUORUM, SentinelRepresentation, SettingSpec, SettingValueKind, TABLE};
use cfgserver_model::{Address, GroupName};

use super::source::SentinelEndpoint;

/// The current state of the cluster, as far as import and export need it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterState {
    /// The cluster id.
    pub cluster: String,
    /// Number of nodes whose verdicts count towards a quorum.
    pub electorate: u32,
    /// Whether the queried node allows scripts to be configured, and runs them.
    pub runs_scripts: bool,
    /// Whether the cluster was bootstrapped with other default timings than Sentinel's.
    pub has_initial_defaults: bool,
    pub groups: BTreeMap<GroupName, ExistingGroup>,
}

pub(super) type GroupsByPlace<'a> = BTreeMap<SentinelEndpoint, &'a GroupName>;

/// A group that already exists in the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExistingGroup {
    pub primary: Address,
    /// The primary's host name; empty when it has none.
    pub host: String,
    pub replicas: BTreeSet<Address>,
    /// Settings as CFG GROUPS shows them, the quorum included.
    pub settings: BTreeMap<String, String>,
}

impl ClusterState {
    /// Parses the replies to `INFO raft` and `CFG GROUPS`.
    pub fn read(info: &Reply, groups: &Reply) -> Result<Self, ReplyError> {
        let info = Info::parse(info)?;
        let cluster = info.cluster_id()?;
        if cluster.is_empty() {
            return Err(ReplyError::NotReady("the node has not joined a cluster yet".to_owned()));
        }
        let electorate = info.get("raft_electorate").and_then(|number| number.parse().ok());
        let mut present = Self {
            cluster,
            electorate: electorate.unwrap_or(1),
            runs_scripts: info.get("scripts_denied") == Some("0"),
            has_initial_defaults: has_initial_defaults(&info),
            groups: BTreeMap::new(),
        };
        for entry in list(groups, "CFG GROUPS did not return a list")? {
            let fields = Fields::parse(entry)?;
            present.groups.insert(fields.name()?, ExistingGroup::read(&fields)?);
        }
        Ok(present)
    }

    /// Returns the group of each primary and replica. A primary with a host name is listed by its name too.
    pub(super) fn groups_by_place(&self) -> GroupsByPlace<'_> {
        let mut places = BTreeMap::new();
        for (name, group) in &self.groups {
            let members = group.replicas.iter().copied().chain([group.primary]).map(SentinelEndpoint::Ip);
            for place in members.chain([group.primary_endpoint()]) {
                places.entry(place).or_insert(name);
            }
        }
        places
    }
}

/// Whether a reply to `INFO raft` is from a cluster with other default timings than Sentinel's.
pub(crate) fn has_initial_defaults(info: &Info<'_>) -> bool {
    info.get("initial_defaults").is_some()
}

impl ExistingGroup {
    fn read(fields: &Fields<'_>) -> Result<Self, ReplyError> {
        let primary = fields.address();
        let replicas = fields.get("replicas").unwrap_or_default();
        let replicas = replicas.split(',').filter(|text| !text.is_empty());
        let replicas: Result<_, _> = replicas.map(str::parse).collect();
        let settings =
            settings::TABLE.iter().filter_map(|row| Some((row.name.to_owned(), accepted(row, fields.get(row.name)?))));
        Ok(Self {
            primary: primary.ok_or(ReplyError::Malformed("a group has no address"))?,
            host: fields.get("host-name").unwrap_or_default().to_owned(),
            replicas: replicas.map_err(|_| ReplyError::Malformed("a replica has no address"))?,
            settings: settings.collect(),
        })
    }

    /// Returns the primary as it is monitored: by host name if it has one, otherwise by address.
    pub(super) fn primary_endpoint(&self) -> SentinelEndpoint {
        match self.host.as_str() {
            "" => SentinelEndpoint::Ip(self.primary),
            host => SentinelEndpoint::Named(host.to_owned(), self.primary.port),
        }
    }

    /// Whether the primary is at `place`, by name or by address. Both count because a Sentinel that
    /// was configured with a host name reports the address.
    pub(super) fn has_primary_at(&self, place: &SentinelEndpoint) -> bool {
        *place == SentinelEndpoint::Ip(self.primary) || *place == self.primary_endpoint()
    }

    pub(super) fn setting(&self, option: &str) -> &str {
        self.settings.get(option).map_or("", String::as_str)
    }
}

/// Raises a millisecond value to the minimum that an import accepts. Earlier versions allowed
/// smaller values, which now act as the minimum.
fn accepted(row: &SettingSpec, value: &str) -> String {
    match (&row.kind, value.parse::<u64>()) {
        (SettingValueKind::Ms { least, .. }, Ok(ms)) if ms < *least => least.to_string(),
        _ => value.to_owned(),
    }
}

/// Renders the groups as the sentinel.conf lines that a Sentinel needs to take them over. Passwords
/// become commented placeholders, because the cluster never reveals them.
pub fn export(present: &ClusterState) -> String {
    let mut text = String::from(
        "# Groups of a cfgserver cluster, for redis-sentinel. Add port, dir and whatever else the Sentinel needs.\n",
    );
    if present.groups.values().any(|standing| !standing.host.is_empty()) {
        text.push_str("sentinel resolve-hostnames yes\n");
    }
    for (name, standing) in &present.groups {
        put_group(&mut text, name, standing);
    }
    text
}

/// The users as lines of a sentinel.conf, with the hashes of their passwords.
pub fn export_users(users: &Users) -> String {
    let mut text = String::from("\n# Users of the cluster. Treat the password hashes as secrets.\n");
    for (name, user) in users.all() {
        let rules = user.to_string();
        let (own, known): (Vec<&str>, Vec<&str>) = rules.split(' ').partition(|rule| is_own_command(rule));
        _ = writeln!(text, "user {name} {}", known.join(" "));
        if !own.is_empty() {
            _ = writeln!(text, "# omitted {}, which Sentinel does not support", own.join(" "));
        }
    }
    text
}

/// Whether an ACL rule refers to `CFG`, which only cfgserver has.
fn is_own_command(rule: &str) -> bool {
    let command = rule.strip_prefix(['+', '-']).unwrap_or_default();
    command.split('|').next() == Some("cfg")
}

fn put_group(text: &mut String, name: &GroupName, standing: &ExistingGroup) {
    let name = quoted(name.as_str());
    let (host, port) = standing.primary_endpoint().to_args();
    let quorum = standing.setting(QUORUM.name);
    _ = writeln!(text, "\nsentinel monitor {name} {host} {port} {quorum}");
    let (mut renamed, mut secrets) = (String::new(), String::new());
    for row in TABLE {
        let (option, value) = (row.name, standing.setting(row.name));
        // Omit default values, as Sentinel does in its own file.
        if value.is_empty() || value == row.default_value().to_string() {
            continue;
        }
        match row.in_sentinel {
            SentinelRepresentation::Unknown | SentinelRepresentation::Monitor => {}
            _ if row.is_secret => {
                _ = writeln!(secrets, "# sentinel {option} {name} ... (set in the cluster, but not exported)");
            }
            SentinelRepresentation::Number | SentinelRepresentation::Text | SentinelRepresentation::HiddenText => {
                _ = writeln!(text, "sentinel {option} {name} {}", quoted(value));
            }
            SentinelRepresentation::Renamed => {
                for (usual, own) in value.split(',').filter_map(|pair| pair.split_once('=')) {
                    _ = writeln!(renamed, "sentinel {option} {name} {} {}", quoted(usual), quoted(own));
                }
            }
        }
    }
    text.push_str(&renamed);
    text.push_str(&secrets);
    let failover = standing.setting(FAILOVER.name);
    if !matches!(failover, "" | "on") {
        _ = writeln!(
            text,
            "# automatic failover of {name} is off ({failover}) in the cluster; a Sentinel has no such setting"
        );
    }
    for replica in &standing.replicas {
        _ = writeln!(text, "sentinel known-replica {name} {} {}", replica.ip, replica.port);
    }
}

/// Quotes an argument, if necessary, so that Redis parses it back unchanged.
fn quoted(word: &str) -> String {
    let plain = |byte: u8| byte.is_ascii_graphic() && !matches!(byte, b'"' | b'\'' | b'\\');
    if !word.is_empty() && word.bytes().all(plain) {
        return word.to_owned();
    }
    let mut quoted = String::from("\"");
    for byte in word.bytes() {
        match byte {
            b'"' | b'\\' => {
                quoted.push('\\');
                quoted.push(char::from(byte));
            }
            b' '..=b'~' => quoted.push(char::from(byte)),
            _ => _ = write!(quoted, "\\x{byte:02x}"),
        }
    }
    quoted.push('"');
    quoted
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_exported_value_can_be_imported_again() {
        let values = [(&settings::DOWN_AFTER, "3", "10"), (&settings::DOWN_AFTER, "5000", "5000")];
        for (row, value, expected) in values {
            assert_eq!(accepted(row, value), expected);
        }
        assert_eq!(accepted(&settings::QUORUM, "1"), "1");
    }
}
