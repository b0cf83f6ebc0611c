//! What the cluster has, by the replies of one of its nodes, and the way back: its groups as a sentinel.conf.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;

use cfgserver_client::replies::{Fields, Info, ReplyError, list};
use cfgserver_model::access::Users;
use cfgserver_model::resp::Reply;
use cfgserver_model::settings::{self, FAILOVER, InSentinel, Kind, QUORUM, Row, TABLE};
use cfgserver_model::{Address, GroupName};

use super::source::DirectivePlace;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterState {
    /// Its id.
    pub cluster: String,
    /// How many nodes judge.
    pub electorate: u32,
    /// The node that was asked lets scripts be set, and runs them.
    pub runs_scripts: bool,
    pub groups: BTreeMap<GroupName, Standing>,
}

/// A group of the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Standing {
    pub primary: Address,
    /// The primary's host name; empty when it has none.
    pub host: String,
    pub replicas: BTreeSet<Address>,
    /// Settings as CFG GROUPS shows them, the quorum included.
    pub settings: BTreeMap<String, String>,
}

impl ClusterState {
    /// Reads the answers to `INFO raft` and `CFG GROUPS`.
    pub fn read(info: &Reply, groups: &Reply) -> Result<Self, ReplyError> {
        let info = Info::of(info)?;
        let cluster = info.cluster_id()?;
        if cluster.is_empty() {
            return Err(ReplyError::NotReady("the node has not joined a cluster yet".to_owned()));
        }
        let electorate = info.get("raft_electorate").and_then(|number| number.parse().ok());
        let mut present = Self {
            cluster,
            electorate: electorate.unwrap_or(1),
            runs_scripts: info.get("scripts_denied") == Some("0"),
            groups: BTreeMap::new(),
        };
        for entry in list(groups, "CFG GROUPS is no list")? {
            let fields = Fields::of(entry)?;
            present.groups.insert(fields.name()?, Standing::read(&fields)?);
        }
        Ok(present)
    }

    pub(super) fn group_at(&self, place: &DirectivePlace) -> Option<&GroupName> {
        let replica =
            |group: &Standing| matches!(place, DirectivePlace::At(address) if group.replicas.contains(address));
        let has = |group: &Standing| group.is_at(place) || replica(group);
        let found = self.groups.iter().find(|(_, group)| has(group));
        found.map(|(name, _)| name)
    }
}

impl Standing {
    fn read(fields: &Fields<'_>) -> Result<Self, ReplyError> {
        let primary = fields.address();
        let replicas = fields.get("replicas").unwrap_or_default();
        let replicas = replicas.split(',').filter(|text| !text.is_empty());
        let replicas: Result<_, _> = replicas.map(str::parse).collect();
        let settings = settings::TABLE
            .iter()
            .filter_map(|row| Some((row.name.to_owned(), accepted(row, fields.get(row.name)?))));
        Ok(Self {
            primary: primary.ok_or(ReplyError::Malformed("a group has no address"))?,
            host: fields.get("host-name").unwrap_or_default().to_owned(),
            replicas: replicas.map_err(|_| ReplyError::Malformed("a replica has no address"))?,
            settings: settings.collect(),
        })
    }

    /// Its primary, by the name under which it is monitored.
    pub(super) fn place(&self) -> DirectivePlace {
        match self.host.as_str() {
            "" => DirectivePlace::At(self.primary),
            host => DirectivePlace::Named(host.to_owned(), self.primary.port),
        }
    }

    /// Whether its primary is there: a Sentinel that was told a name tells its address.
    pub(super) fn is_at(&self, place: &DirectivePlace) -> bool {
        *place == DirectivePlace::At(self.primary) || *place == self.place()
    }

    pub(super) fn setting(&self, option: &str) -> &str {
        self.settings.get(option).map_or("", String::as_str)
    }
}

/// The value as an import accepts it. Earlier versions took fewer milliseconds, which count as much as the least today.
fn accepted(row: &Row, value: &str) -> String {
    match (&row.kind, value.parse::<u64>()) {
        (Kind::Ms { least, .. }, Ok(ms)) if ms < *least => least.to_string(),
        _ => value.to_owned(),
    }
}

/// What each Sentinel needs to take the groups over. Passwords are left open: the cluster does not tell them.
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
    let mut text = String::from("\n# Users of the cluster. The hashes of their passwords are secrets, too.\n");
    for (name, user) in users.all() {
        let rules = user.to_string();
        let (own, known): (Vec<&str>, Vec<&str>) = rules.split(' ').partition(|rule| is_own_command(rule));
        _ = writeln!(text, "user {name} {}", known.join(" "));
        if !own.is_empty() {
            _ = writeln!(text, "# without {}, which a Sentinel does not know", own.join(" "));
        }
    }
    text
}

/// Whether a rule is about a command that only cfgserver has.
fn is_own_command(rule: &str) -> bool {
    let command = rule.strip_prefix(['+', '-']).unwrap_or_default();
    command.split('|').next() == Some("cfg")
}

fn put_group(text: &mut String, name: &GroupName, standing: &Standing) {
    let name = quoted(name.as_str());
    let (host, port) = standing.place().words();
    let quorum = standing.setting(QUORUM.name);
    _ = writeln!(text, "\nsentinel monitor {name} {host} {port} {quorum}");
    let (mut renamed, mut secrets) = (String::new(), String::new());
    for row in TABLE {
        let (option, value) = (row.name, standing.setting(row.name));
        // Sentinel's own defaults are not written, as it does not write them.
        if value.is_empty() || value == row.default_value().to_string() {
            continue;
        }
        match row.in_sentinel {
            InSentinel::Unknown | InSentinel::Monitor => {}
            _ if row.is_secret => {
                _ = writeln!(
                    secrets,
                    "# sentinel {option} {name} ... (the cluster has one, and does not tell it)"
                );
            }
            InSentinel::Number | InSentinel::Text | InSentinel::HiddenText => {
                _ = writeln!(text, "sentinel {option} {name} {}", quoted(value));
            }
            InSentinel::Renamed => {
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

/// A word as Redis reads it back.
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
        let values = [
            (&settings::DOWN_AFTER, "3", "10"),
            (&settings::DOWN_AFTER, "5000", "5000"),
        ];
        for (row, value, expected) in values {
            assert_eq!(accepted(row, value), expected);
        }
        assert_eq!(accepted(&settings::QUORUM, "1"), "1");
    }
}
