//! Parses a node's replies and Pub/Sub events. Performs no I/O.

use std::collections::BTreeSet;
use std::net::IpAddr;

use bytes::Bytes;
use cfgserver_client::replies::{Fields, Info, ReplyError, classify_error, list};
use cfgserver_model::replies::is_not_ready_error;
use cfgserver_model::resp::Reply;
use cfgserver_model::{Address, DurationMs, HostPort, NodeId, Revision};
use cfgserver_state::sentinel::errors::ErrorReplyKind;

use crate::Route;
use crate::follow::SwitchKind;

/// The fields of a node's `INFO raft` that the agent uses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct NodeInfo {
    /// ID of the node's cluster.
    pub(super) cluster: String,
    pub(super) id: NodeId,
    /// Time since the node's last contact with a leader; `None` if it never had any.
    pub(super) contact_ms: Option<DurationMs>,
    /// Whether the node answers lookups.
    pub(super) ready: bool,
    /// Revision of the replicated state on the node.
    pub(super) revision: Option<Revision>,
    /// The addresses of all nodes of the cluster.
    pub(super) nodes: BTreeSet<String>,
}

impl NodeInfo {
    /// Reads the reply to INFO raft.
    pub(super) fn read(reply: &Reply) -> Result<Self, ReplyError> {
        let info = Info::parse(reply)?;
        let cluster = info.cluster_id()?;
        Ok(Self {
            // A node that waits to be added to a cluster has an empty id.
            ready: info.number("raft_ready") == Some(1) && !cluster.is_empty(),
            cluster,
            id: info.number("raft_node_id").ok_or(ReplyError::NotANode("its INFO has no raft_node_id"))?,
            contact_ms: info.number("raft_contact_ms"),
            revision: info.number("revision"),
            nodes: node_addresses(&info).unwrap_or_default(),
        })
    }
}

fn node_addresses(info: &Info<'_>) -> Option<BTreeSet<String>> {
    let mut addresses = vec![info.get("raft_address")?];
    for (_, peer) in info.fields().filter(|(name, _)| name.starts_with("raft_peer")) {
        addresses.push(peer.split(',').find_map(|field| field.strip_prefix("address="))?);
    }
    let checked = |address: &str| HostPort::parse_node(address).ok().map(|address| address.to_string());
    addresses.into_iter().map(checked).collect()
}

/// Parses a SENTINEL MASTER reply into a route without replicas, which need a separate request.
/// Returns `None` if the cluster does not have the group.
pub(super) fn read_group(name: &str, reply: &Reply) -> Result<Option<Route>, ReplyError> {
    if let Reply::Error(text) = reply {
        return match is_unknown_group(text) {
            true => Ok(None),
            false => Err(classify_error(text)),
        };
    }
    let fields = Fields::parse(reply)?;
    if fields.get("name") != Some(name) {
        return Err(ReplyError::Malformed("the reply to SENTINEL MASTER is for a different group"));
    }
    let version = fields.get("group-version");
    let version = version.ok_or(ReplyError::NotANode("its groups have no group-version"))?;
    let version: Revision = version
        .parse()
        .ok()
        .filter(|version| *version > 0)
        .ok_or(ReplyError::Malformed("a group-version is not a positive integer"))?;
    Ok(Some(Route {
        primary: address(&fields).ok_or(ReplyError::Malformed("a primary has no valid address"))?,
        version,
        replicas: BTreeSet::new(),
    }))
}

/// Parses a SENTINEL REPLICAS reply into the replicas that can serve clients.
pub(super) fn read_healthy_replicas(primary: Address, reply: &Reply) -> Result<BTreeSet<Address>, ReplyError> {
    if matches!(reply, Reply::Error(text) if is_unknown_group(text)) {
        // The group was removed after SENTINEL MASTER replied. The next lookup will report it missing.
        return Ok(BTreeSet::new());
    }
    let mut healthy = BTreeSet::new();
    for entry in list(reply, "the reply to SENTINEL REPLICAS is not a list")? {
        let fields = Fields::parse(entry)?;
        let address = address(&fields).ok_or(ReplyError::Malformed("a replica has no valid address"))?;
        if address != primary && is_healthy(primary, &fields) {
            healthy.insert(address);
        }
    }
    Ok(healthy)
}

/// Parses a SENTINEL REPLICAS reply into the group's members: the primary and all replicas, healthy
/// or not. Quarantined instances are omitted because they may belong to another group.
pub(super) fn read_members(primary: Address, reply: &Reply) -> BTreeSet<Address> {
    let entries = match reply {
        Reply::Array(entries) => entries.as_slice(),
        _ => &[],
    };
    let member = |entry: &Reply| {
        let fields = Fields::parse(entry).ok()?;
        address(&fields).filter(|_| !is_quarantined(&fields))
    };
    entries.iter().filter_map(member).chain([primary]).collect()
}

/// Parses a SENTINEL REPLICAS reply into the replicas whose field `flag` is 1.
pub(super) fn read_flagged(reply: &Reply, flag: &str) -> BTreeSet<Address> {
    read_matching(reply, |fields| fields.get(flag) == Some("1"))
}

/// Parses a SENTINEL REPLICAS reply into the replicas that cannot serve reads.
pub(super) fn read_unreadable(reply: &Reply) -> BTreeSet<Address> {
    read_matching(reply, |fields| !serves_reads(fields))
}

fn read_matching(reply: &Reply, matches: impl Fn(&Fields<'_>) -> bool) -> BTreeSet<Address> {
    let Reply::Array(entries) = reply else {
        return BTreeSet::new();
    };
    let entries = entries.iter().filter_map(|entry| Fields::parse(entry).ok());
    entries.filter(matches).filter_map(|fields| address(&fields)).collect()
}

fn is_unknown_group(error: &str) -> bool {
    ErrorReplyKind::of(error) == ErrorReplyKind::NoSuchGroup
}

/// The address of an instance, if clients can connect to it.
fn address(fields: &Fields<'_>) -> Option<Address> {
    let address = fields.address()?;
    (!address.ip.is_unspecified() && !address.ip.is_multicast()).then_some(address)
}

fn is_quarantined(fields: &Fields<'_>) -> bool {
    fields.get("quarantine").is_some_and(|reason| !reason.is_empty())
}

/// Whether a replica is reachable, answers reads, and is not quarantined.
fn serves_reads(fields: &Fields<'_>) -> bool {
    const BAD: [&str; 3] = ["s_down", "o_down", "disconnected"];
    let flags = fields.get("flags").unwrap_or("disconnected");
    flags.split(',').all(|flag| !BAD.contains(&flag))
        && !fields.get("last-error").is_some_and(is_not_ready_error)
        && !is_quarantined(fields)
}

/// Whether a replica serves reads, and is in sync with this primary.
fn is_healthy(primary: Address, fields: &Fields<'_>) -> bool {
    let port = primary.port.to_string();
    // A host name cannot be compared with the primary's address, so only an IP address can exclude a replica.
    let host: Option<IpAddr> = fields.get("master-host").and_then(|host| host.parse().ok());
    let names_primary =
        host.is_none_or(|host| host.to_canonical() == primary.ip) && fields.get("master-port") == Some(port.as_str());
    // Only the nodes can tell a second address of the primary from an unrelated instance.
    let is_vouched_for = fields.get("in-sync-at-other-address") == Some("1");
    serves_reads(fields) && fields.get("master-link-status") == Some("ok") && (names_primary || is_vouched_for)
}

/// Channels whose events can change a group's primary.
pub(super) const PRIMARY_CHANNELS: &[&str] = &["+switch-master", "+monitor", "-monitor"];

/// Channels whose events can change a group's healthy replicas.
pub(super) const REPLICA_CHANNELS: &[&str] =
    &["+slave", "+sdown", "-sdown", "+reset-master", "+slave-reconf-done", "+reboot", "+role-change", "-role-change"];

/// Channels on which a node announces that a replica refuses reads, and that it serves them again.
pub(super) const READ_CHANNELS: &[&str] = &["+unreadable", "-unreadable"];

/// Channels whose events are about a pool's topology.
pub(super) const POOL_CHANNELS: &[&str] = &["+topology", "+reads"];

/// The channel that announces the start of a failover or switchover.
pub(super) const SWITCH_CHANNEL: &str = "+try-failover";
/// The channel of the follow-up event that marks a switch as coordinated: writes are paused until
/// the new primary has all of them.
pub(super) const COORDINATED_CHANNEL: &str = "+coordinated-failover";

/// A message on a subscribed connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum SubscriptionMessage {
    Subscribed,
    GroupEvent(String),
    /// The primary of this group is about to be replaced.
    SwitchBegins(String, SwitchKind),
    /// This pool has a new topology.
    PoolEvent(String),
    /// A reply to PING, or an event that concerns no group.
    Other,
}

pub(super) fn read_message(frame: &Reply) -> Result<SubscriptionMessage, ReplyError> {
    const MALFORMED: ReplyError = ReplyError::Malformed("received something other than a message on the subscription");
    let parts = match frame {
        Reply::Array(parts) => parts.as_slice(),
        Reply::Error(text) => return Err(classify_error(text)),
        Reply::Simple(_) => return Ok(SubscriptionMessage::Other),
        _ => return Err(MALFORMED),
    };
    match parts {
        [Reply::Bulk(kind), Reply::Bulk(channel), Reply::Bulk(payload)] if kind == "message" => {
            let text = |bytes: &Bytes| String::from_utf8_lossy(bytes).into_owned();
            let (channel, payload) = (text(channel), text(payload));
            if POOL_CHANNELS.contains(&channel.as_str()) {
                let pool = payload.split(' ').next().unwrap_or_default();
                return Ok(SubscriptionMessage::PoolEvent(pool.to_owned()));
            }
            Ok(match group_of_event(&channel, &payload) {
                Some(group) if channel == SWITCH_CHANNEL => {
                    SubscriptionMessage::SwitchBegins(group, SwitchKind::Failover)
                }
                Some(group) if channel == COORDINATED_CHANNEL => {
                    SubscriptionMessage::SwitchBegins(group, SwitchKind::Coordinated)
                }
                Some(group) => SubscriptionMessage::GroupEvent(group),
                None => SubscriptionMessage::Other,
            })
        }
        [Reply::Bulk(kind), Reply::Bulk(_)] if kind == "pong" => Ok(SubscriptionMessage::Other),
        // A SUBSCRIBE confirmation ends with the number of subscribed channels.
        [Reply::Bulk(kind), Reply::Bulk(_), Reply::Integer(_)] if kind == "subscribe" => {
            Ok(SubscriptionMessage::Subscribed)
        }
        _ => Err(MALFORMED),
    }
}

fn group_of_event(channel: &str, payload: &str) -> Option<String> {
    let words: Vec<&str> = payload.split(' ').collect();
    let group = match (channel, words.as_slice()) {
        ("+switch-master", [group, ..]) | (_, ["master", group, ..]) => group,
        (_, ["slave", _, _, _, "@", group, ..]) => group,
        _ => return None,
    };
    Some((*group).to_owned())
}

#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::expect_used)]
mod tests {
    use super::*;

    fn map(pairs: &[(&str, &str)]) -> Reply {
        let items = pairs.iter().flat_map(|(name, value)| [Reply::bulk(name), Reply::bulk(value)]);
        Reply::Array(items.collect())
    }

    fn at(port: u16) -> Address {
        Address::parse("10.0.0.1", &port.to_string()).unwrap()
    }

    #[test]
    fn info_has_the_cluster_and_the_last_contact() {
        let info = "# Raft\r\nraft_node_id:2\r\nraft_leader:1\r\nraft_contact_ms:12\r\nraft_ready:1\r\n\
                    cluster_id:abc\r\nrevision:77\r\n";
        let read = NodeInfo::read(&Reply::bulk(info)).unwrap();
        let expected = NodeInfo {
            cluster: "abc".to_owned(),
            id: 2,
            contact_ms: Some(12),
            ready: true,
            revision: Some(77),
            nodes: BTreeSet::new(),
        };
        assert_eq!(read, expected);
        let without_contact = info.replace("contact_ms:12", "contact_ms:-1");
        let read = NodeInfo::read(&Reply::bulk(without_contact)).unwrap();
        assert_eq!(read.contact_ms, None);
    }

    #[test]
    fn a_node_that_belongs_to_no_cluster_yet_is_not_ready() {
        let info = "raft_node_id:2\r\nraft_ready:1\r\ncluster_id:\r\n";
        assert!(!NodeInfo::read(&Reply::bulk(info)).unwrap().ready);
    }

    #[test]
    fn redis_and_sentinel_are_not_taken_for_a_node() {
        let fault = NodeInfo::read(&Reply::bulk("# Server\r\nredis_version:7.0.15\r\n")).unwrap_err();
        assert_eq!(fault.to_string(), "not a cfgserver node: its INFO has no cluster_id");
        let sentinel = map(&[("name", "g"), ("ip", "10.0.0.1"), ("port", "1")]);
        assert_eq!(
            read_group("g", &sentinel).unwrap_err().to_string(),
            "not a cfgserver node: its groups have no group-version"
        );
        assert!(NodeInfo::read(&Reply::error("NOAUTH Authentication required.")).is_err());
    }

    #[test]
    fn a_group_has_an_address_and_a_version() {
        let reply = map(&[("name", "g"), ("ip", "10.0.0.1"), ("port", "7"), ("group-version", "9")]);
        let route = Route { primary: at(7), version: 9, replicas: BTreeSet::new() };
        assert_eq!(read_group("g", &reply), Ok(Some(route)));
        let missing = Reply::error("ERR No such master with that name");
        assert_eq!(read_group("g", &missing), Ok(None));
        let loading = Reply::error("LOADING not yet");
        assert_eq!(read_group("g", &loading), Err(ReplyError::NotReady("LOADING not yet".to_owned())));
    }

    #[test]
    fn a_malformed_reply_is_refused() {
        for pairs in [
            &[("name", "other"), ("ip", "10.0.0.1"), ("port", "7"), ("group-version", "9")][..],
            &[("name", "g"), ("ip", "10.0.0.1"), ("port", "0"), ("group-version", "9")],
            &[("name", "g"), ("ip", "10.0.0.1"), ("port", "65536"), ("group-version", "9")],
            &[("name", "g"), ("ip", "0.0.0.0"), ("port", "7"), ("group-version", "9")],
            &[("name", "g"), ("ip", "evil\n"), ("port", "7"), ("group-version", "9")],
            &[("name", "g"), ("port", "7"), ("group-version", "9")],
            &[("name", "g"), ("ip", "10.0.0.1"), ("port", "7"), ("group-version", "-1")],
            &[("name", "g"), ("ip", "10.0.0.1"), ("port", "7"), ("group-version", "0")],
            &[],
        ] {
            assert!(read_group("g", &map(pairs)).is_err(), "{pairs:?}");
        }
        for reply in [Reply::Null, Reply::Integer(1), Reply::Array(vec![Reply::Null]), Reply::OK] {
            assert!(read_group("g", &reply).is_err());
            assert!(read_healthy_replicas(at(1), &reply).is_err());
        }
    }

    #[test]
    fn only_replicas_in_sync_with_this_primary_are_healthy() {
        let replica = |port: &'static str, flags: &'static str, link: &'static str, of: &'static str| {
            let (host, of) = of.split_once(' ').unwrap_or(("10.0.0.1", of));
            map(&[
                ("master-host", host),
                ("ip", "10.0.0.1"),
                ("port", port),
                ("flags", flags),
                ("master-link-status", link),
                ("master-port", of),
            ])
        };
        let quarantined = map(&[
            ("ip", "10.0.0.1"),
            ("port", "8"),
            ("flags", "slave"),
            ("master-link-status", "ok"),
            ("master-port", "1"),
            ("quarantine", "foreign"),
        ]);
        // The link's status is from the last INFO, and so can be ten seconds older than the reply to PING.
        let refusing = |port: &'static str, error: &'static str| {
            map(&[
                ("ip", "10.0.0.1"),
                ("port", port),
                ("flags", "slave"),
                ("master-link-status", "ok"),
                ("master-port", "1"),
                ("last-error", error),
            ])
        };
        let answer = Reply::Array(vec![
            refusing("12", "LOADING Redis is loading the dataset in memory"),
            refusing("13", "MASTERDOWN Link with MASTER is down"),
            replica("2", "slave", "ok", "1"),
            replica("3", "s_down,slave", "ok", "1"),
            replica("4", "slave,disconnected", "ok", "1"),
            replica("5", "slave", "err", "1"),
            replica("6", "slave", "ok", "9"),
            replica("7", "slave,reconf_done", "ok", "1"),
            replica("9", "slave", "ok", "10.0.0.2 1"),
            replica("10", "slave", "ok", "::ffff:10.0.0.1 1"),
            replica("11", "slave", "ok", "redis.example.com 1"),
            quarantined,
        ]);
        assert_eq!(read_healthy_replicas(at(1), &answer), Ok([2, 7, 10, 11].map(at).into()));
        assert_eq!(read_unreadable(&answer), [3, 4, 8, 12, 13].map(at).into());
    }

    #[test]
    fn a_replica_at_a_second_address_of_the_primary_is_healthy_if_the_nodes_say_so() {
        let replica = |port: &'static str, flags: &'static str| {
            map(&[
                ("ip", "10.0.0.1"),
                ("port", port),
                ("flags", flags),
                ("master-link-status", "ok"),
                ("master-host", "10.9.0.1"),
                ("master-port", "9"),
                ("in-sync-at-other-address", "1"),
            ])
        };
        let answer = Reply::Array(vec![replica("2", "slave"), replica("3", "s_down,slave")]);
        assert_eq!(read_healthy_replicas(at(1), &answer), Ok([at(2)].into()));
    }

    #[test]
    fn the_address_is_read_beside_an_announced_host_name() {
        let instance = |rest: &[(&'static str, &'static str)]| {
            let named = [("ip", "redis-1.example"), ("port", "1"), ("address", "10.0.0.1")];
            map(&[rest, &named].concat())
        };
        let found = read_group("g", &instance(&[("name", "g"), ("group-version", "9")]));
        let Ok(Some(route)) = found else { panic!("{found:?}") };
        assert_eq!(route.primary, at(1));
        assert_eq!(read_members(at(2), &Reply::Array(vec![instance(&[])])), [1, 2].map(at).into());
    }

    #[test]
    fn members_are_all_instances_but_the_quarantined() {
        let replica = |port: &'static str, more: (&'static str, &'static str)| {
            map(&[("ip", "10.0.0.1"), ("port", port), ("flags", "s_down,slave"), more])
        };
        let listed = Reply::Array(vec![replica("2", ("quarantine", "")), replica("3", ("quarantine", "foreign"))]);
        assert_eq!(read_members(at(1), &listed), [1, 2].map(at).into());
        assert_eq!(read_members(at(1), &Reply::error("ERR No such master with that name")), [at(1)].into());
    }

    #[test]
    fn an_event_is_assigned_to_its_group() {
        let event = |channel: &str, payload: &str| {
            let parts = ["message", channel, payload].map(Reply::bulk);
            read_message(&Reply::Array(parts.into()))
        };
        let about = |group: &str| Ok(SubscriptionMessage::GroupEvent(group.to_owned()));
        assert_eq!(event("+switch-master", "g 10.0.0.1 1 10.0.0.1 2"), about("g"));
        assert_eq!(event("+monitor", "master g 10.0.0.1 1 quorum 2"), about("g"));
        assert_eq!(event("+sdown", "slave 10.0.0.1:2 10.0.0.1 2 @ g 10.0.0.1 1"), about("g"));
        assert_eq!(event("+sdown", "sentinel abc 10.0.0.1 2 @ g 10.0.0.1 1"), Ok(SubscriptionMessage::Other));
        assert_eq!(event("+sdown", ""), Ok(SubscriptionMessage::Other));
    }

    #[test]
    fn a_frame_that_is_no_message_is_refused() {
        let confirmed = Reply::Array(vec![Reply::bulk("subscribe"), Reply::bulk("+x"), Reply::Integer(1)]);
        assert_eq!(read_message(&confirmed), Ok(SubscriptionMessage::Subscribed));
        assert_eq!(
            read_message(&Reply::Array(vec![Reply::bulk("pong"), Reply::bulk("")])),
            Ok(SubscriptionMessage::Other)
        );
        for frame in [
            Reply::Null,
            Reply::Integer(4),
            Reply::Array(vec![]),
            Reply::Array(vec![Reply::bulk("subscribe")]),
            Reply::Array(vec![Reply::Array(vec![]), Reply::Null]),
            Reply::error("ERR max number of clients"),
        ] {
            assert!(read_message(&frame).is_err(), "{frame:?}");
        }
    }
}
