//! Preflight checks for a group's membership changes. Reports all blockers at once.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use cfgserver_failover::planner::{FleetLookup, IncomingData, InstanceCapacity, capacity_blockers};
use cfgserver_model::defects::{self, Mutation};
use cfgserver_model::replies::{QueryError, QueryErrorKind, keys_per_database};
use cfgserver_model::text::count;
use cfgserver_model::{
    Address, Group, InstanceInfo, JoiningInstance, RedisCluster, Role, ServerRelease, Sighting, means_own_host,
};
use cfgserver_state::{DesiredMembers, State};

use super::access::{AccessConfig, admission};
use super::follows;
use crate::fleet::LOOPBACK;

/// INFO, settings and access configuration of an instance that is to join a group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JoiningInstanceInfo {
    pub info: InstanceInfo,
    /// The instance's `maxmemory`; 0 if unlimited or unreadable.
    pub max_memory: u64,
    /// The instance's `min-replicas-to-write`; 0 if unset or unreadable.
    pub min_replicas: u64,
    /// The instance's `replica-priority`, which INFO shows only for replicas.
    pub priority: Option<u64>,
    /// The instance's number of databases, if readable.
    pub databases: Option<u32>,
    pub access: AccessConfig,
}

/// Assumes an instance without a password and with default settings.
impl From<InstanceInfo> for JoiningInstanceInfo {
    fn from(info: InstanceInfo) -> Self {
        Self { info, max_memory: 0, min_replicas: 0, priority: None, databases: None, access: AccessConfig::default() }
    }
}

/// The query result of each instance that is to join a group.
pub type JoiningInstances = BTreeMap<Address, Result<JoiningInstanceInfo, QueryError>>;

/// Properties of a group's primary that joining instances must be compatible with.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct JoinRequirements {
    pub release: ServerRelease,
    /// Memory used by the primary; 0 while unknown.
    pub bytes: u64,
    /// The highest database index that has keys.
    pub database: Option<u32>,
    /// The primary's access configuration. `None` while it is unreachable; the check is then
    /// repeated before replication starts.
    pub access: Option<AccessConfig>,
    /// The primary's last INFO.
    pub info: Option<Arc<InstanceInfo>>,
    /// Whether the nodes are on several hosts.
    pub has_remote_peer: bool,
}

impl JoinRequirements {
    /// Derives the requirements from the sighting of a group's primary.
    pub fn of(primary: Option<&Sighting>) -> Self {
        let info = primary.and_then(|sighting| sighting.last_info.as_ref());
        let text = primary.map(Sighting::info_text).unwrap_or_default();
        Self {
            release: info.map(|info| info.release.clone()).unwrap_or_default(),
            bytes: info.map_or(0, |info| info.memory.used),
            database: keys_per_database(&String::from_utf8_lossy(&text)).into_keys().max(),
            access: None,
            info: info.cloned(),
            has_remote_peer: false,
        }
    }
}

/// The blockers for a group's membership change.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MembershipBlockers {
    /// One reason per line.
    pub lines: Vec<String>,
    /// Non-empty instances that could join if an operator allowed discarding their data.
    pub with_keys: Vec<Address>,
}

impl From<String> for MembershipBlockers {
    fn from(line: String) -> Self {
        Self { lines: vec![line], with_keys: Vec::new() }
    }
}

/// Runs the preflight checks for a membership change. `joining` and `leaving` are the instances to
/// add and remove; `discard` holds the joining instances whose data may be discarded.
pub fn check_members(
    state: &State,
    group: &Group,
    (joining, discard): (&BTreeSet<Address>, &BTreeSet<Address>),
    leaving: &BTreeSet<Address>,
    newcomers: &JoiningInstances,
    data: &JoinRequirements,
) -> Result<DesiredMembers, MembershipBlockers> {
    let known = state.membership(group.id);
    let mut new = DesiredMembers {
        on: known.map_or(0, |known| known.version),
        joining: BTreeMap::new(),
        leaving: leaving.clone(),
        ..DesiredMembers::default()
    };
    let (mut lines, mut with_keys) = (Vec::new(), Vec::new());
    for address in joining {
        let before = known.and_then(|known| known.joining.get(address));
        if let Some(before) = before.filter(|_| !discard.contains(address)) {
            // The instance is already joining, so keep its record instead of checking it again.
            new.joining.insert(*address, before.clone());
            continue;
        }
        match faults(state, group, *address, discard.contains(address), newcomers.get(address), data) {
            Ok(process) => _ = new.joining.insert(*address, process),
            Err(faults) => {
                lines.push(format!("{address} cannot join {}:", group.name));
                lines.extend(faults.lines.into_iter().map(|fault| format!("  {fault}")));
                with_keys.extend(faults.with_keys);
            }
        }
    }
    let wanted: BTreeSet<Address> =
        group.members.keys().filter(|address| !leaving.contains(address)).copied().collect();
    let wanted: BTreeSet<Address> = wanted.union(joining).copied().collect();
    if wanted.len() < group.members.len().min(2) {
        lines.push(format!("{} would have no replica left: add an instance first", group.name));
    } else if hosts(wanted.iter()) < hosts(group.members.keys()).min(wanted.len()) {
        let hosts = count(hosts(wanted.iter()) as u64, "host");
        lines.push(format!("{} would be on only {hosts}, fewer than now", group.name));
    }
    if lines.is_empty() {
        return Ok(new);
    }
    Err(MembershipBlockers { lines, with_keys })
}

fn hosts<'a>(instances: impl Iterator<Item = &'a Address>) -> usize {
    instances.map(|address| address.ip).collect::<BTreeSet<IpAddr>>().len()
}

/// Checks one joining instance. Returns the record of the process that may join, or the blockers.
fn faults(
    state: &State,
    group: &Group,
    address: Address,
    may_discard: bool,
    found: Option<&Result<JoiningInstanceInfo, QueryError>>,
    data: &JoinRequirements,
) -> Result<JoiningInstance, MembershipBlockers> {
    if let Some(other) =
        state.owning_group(address).filter(|other| **other != group.name || state.group_at(address).is_some())
    {
        return Err(format!("it belongs to group {other}").into());
    }
    // The leader has asked the instance on its own host, whose data the operator may not mean to discard.
    if data.has_remote_peer && means_own_host(address.ip) {
        return Err(format!("it {LOOPBACK}").into());
    }
    let JoiningInstanceInfo { info, max_memory, databases, access, .. } = match found {
        Some(Ok(found)) => found,
        Some(Err(error)) => return Err(unasked(group, error).into()),
        None => return Err("it was not queried".to_owned().into()),
    };
    let mut faults = Vec::new();
    if info.loading {
        faults.push("it is still loading its data".to_owned());
    }
    let follows_group = follows(group, info).is_some();
    let is_given_up = may_discard || defects::is_on(Mutation::JoinsWithOtherData);
    let mut with_keys = Vec::new();
    if info.keys > 0 && !is_given_up && !follows_group {
        with_keys.push(address);
        faults.push(format!("it holds {}", count(info.keys, "key")));
    }
    if info.keys > 0 && may_discard && !follows_group && !info.run_id.is_real() {
        // Without a run id a restart goes unnoticed, and data that the operator never saw could be discarded.
        faults.push(format!(
            "it holds {} and has no run id to identify its process: empty it manually",
            count(info.keys, "key")
        ));
    }
    if info.cluster_enabled {
        faults.push(format!("it {}", RedisCluster::NO_GROUP));
    }
    if info.role == Role::Replica && !follows_group && !info.is_detached() {
        let (host, port) = (&info.primary_host, info.primary_port);
        faults.push(format!("it replicates from {host}:{port}: make it a primary first"));
    }
    if !(info.replicas.is_empty() && info.named_replicas.is_empty()) {
        faults.push("it has replicas".to_owned());
    }
    let is_same = |member: &&Address| {
        let run_id = group.members.get(member).and_then(|member| member.run_id.as_ref());
        info.run_id.is_real() && run_id == Some(&info.run_id)
    };
    if let Some(member) = group.members.keys().find(is_same) {
        faults.push(format!("it is the same instance as {member}"));
    }
    if let Some(other) = FleetLookup::run_id(state, group.id, &info.run_id) {
        faults.push(format!("it is an instance of group {other} under a different address"));
    }
    if state.is_drained(address.ip) {
        faults.push("its host is drained".to_owned());
    }
    let capacity = InstanceCapacity { release: &info.release, max_memory: *max_memory, databases: *databases };
    let incoming = IncomingData { release: &data.release, bytes: data.bytes, last_database: data.database };
    faults.extend(capacity_blockers(capacity, incoming, "the primary").iter().map(|why| format!("it {why}")));
    if let Some(primary) = &data.access
        && let Err(found) = admission(group, primary, access)
    {
        faults.extend(found);
    }
    if !faults.is_empty() {
        return Err(MembershipBlockers { lines: faults, with_keys });
    }
    Ok(JoiningInstance { run_id: info.run_id.clone(), may_discard, copies: false })
}

/// Formats why an instance could not be queried, with advice if credentials or TLS are the likely
/// cause.
fn unasked(group: &Group, error: &QueryError) -> String {
    let why = error.predicate();
    let by = match (error.kind, group.config.tls) {
        (QueryErrorKind::Denied, _) => {
            return format!(
                "it {why}: give it the same credentials and certificates as the other instances of the group"
            );
        }
        // With TLS, a timeout does not mean that the instance is down: a plain port may leave the handshake unanswered.
        (QueryErrorKind::ConnectionRefused, _) | (QueryErrorKind::TimedOut, false) => return format!("it {why}"),
        (_, true) => "with TLS",
        (_, false) => "without TLS",
    };
    format!("it {why}: cfgserver connects {by}, as it does to the other instances of the group")
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use cfgserver_model::testing::{ADDRESSES, healthy_info, member};
    use cfgserver_model::{GroupName, RunId, Timestamp};
    use cfgserver_state::{Command, Entry, apply};

    use super::*;

    const NEW: Address = ADDRESSES[2];

    /// A group with a primary and a replica.
    fn state() -> State {
        let mut state = State::default();
        let mut done = |command| _ = apply(&mut state, &Entry::new(command, Timestamp(1)));
        done(Command::Monitor {
            name: GroupName::new("orders").unwrap(),
            primary: ADDRESSES[0],
            host: None,
            quorum: 1,
            settings: Vec::new(),
        });
        let group = state.group_named("orders").unwrap().clone();
        let members = BTreeMap::from([(ADDRESSES[0], member("a")), (ADDRESSES[1], member("b"))]);
        let command = Command::Learn { group: group.id, on: group.version, members };
        apply(&mut state, &Entry::new(command, Timestamp(1)));
        state
    }

    fn checked(
        state: &State,
        found: JoiningInstanceInfo,
        discard: bool,
        leaving: &[Address],
    ) -> Result<DesiredMembers, MembershipBlockers> {
        let group = state.group_named("orders").unwrap();
        let joining = BTreeSet::from([NEW]);
        let discard = if discard { joining.clone() } else { BTreeSet::new() };
        let data = JoinRequirements {
            release: ServerRelease::redis("7.0.15"),
            bytes: 13 << 30,
            database: Some(4),
            ..JoinRequirements::default()
        };
        let newcomers = BTreeMap::from([(NEW, Ok(found))]);
        let leaving = leaving.iter().copied().collect();
        check_members(state, group, (&joining, &discard), &leaving, &newcomers, &data)
    }

    #[test]
    fn all_that_speaks_against_an_instance_is_named_at_once() {
        let mut info = healthy_info("new", Role::Primary);
        (info.keys, info.release) = (1_204, ServerRelease::redis("6.2.14"));
        let found = JoiningInstanceInfo { max_memory: 4 << 30, databases: Some(4), ..JoiningInstanceInfo::from(info) };
        let against = checked(&state(), found, false, &[]).unwrap_err();
        let expected = [
            format!("{NEW} cannot join orders:"),
            "  it holds 1204 keys".to_owned(),
            "  it runs Redis 6.2.14, and the primary 7.0.15".to_owned(),
            "  it has a maxmemory of 4.0 GiB, and the primary has 13.0 GiB of data".to_owned(),
            "  it has 4 databases, and the primary has keys in database 4: set databases in its configuration file"
                .to_owned(),
        ];
        assert_eq!((against.lines, against.with_keys), (expected.to_vec(), vec![NEW]));
    }

    #[test]
    fn a_loopback_address_joins_only_while_the_nodes_share_a_host() {
        let (state, local): (State, Address) = (state(), "127.0.0.1:6395".parse().unwrap());
        let joining = BTreeSet::from([local]);
        let newcomers = BTreeMap::from([(local, Ok(healthy_info("new", Role::Primary).into()))]);
        let check = |has_remote_peer| {
            let data = JoinRequirements { has_remote_peer, ..JoinRequirements::default() };
            let group = state.group_named("orders").unwrap();
            check_members(&state, group, (&joining, &joining), &BTreeSet::new(), &newcomers, &data)
        };
        assert!(check(false).is_ok());
        let against = check(true).unwrap_err();
        assert!(against.lines[1].contains("is a loopback address") && against.with_keys.is_empty());
    }

    #[test]
    fn data_is_discarded_only_in_a_process_that_can_be_recognised() {
        let mut info = healthy_info("new", Role::Primary);
        info.run_id = RunId::substitute(6379, None);
        let found = |info: &InstanceInfo| JoiningInstanceInfo::from(info.clone());
        let refused = checked(&state(), found(&info), true, &[]).unwrap_err();
        assert!(refused.lines[1].contains("no run id") && refused.with_keys.is_empty(), "{refused:?}");
        info.keys = 0;
        assert!(checked(&state(), found(&info), true, &[]).is_ok());
    }

    #[test]
    fn data_is_discarded_only_where_that_is_named_and_a_group_keeps_a_replica() {
        let found = JoiningInstanceInfo::from(healthy_info("new", Role::Primary));
        let new = checked(&state(), found.clone(), true, &[ADDRESSES[0]]).unwrap();
        assert!(new.joining[&NEW].may_discard);
        assert_eq!(new.leaving, BTreeSet::from([ADDRESSES[0]]));
        let none = checked(&state(), found, true, &[ADDRESSES[0], ADDRESSES[1]]).unwrap_err();
        assert!(none.lines[0].contains("no replica left"), "{none:?}");
    }
}
