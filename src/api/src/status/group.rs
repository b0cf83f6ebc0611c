//! Detailed status of one group.

use std::collections::BTreeMap;

use cfgserver_failover::planner::Ineligible;
use cfgserver_failover::planner::{Selection, failover_blocker};
use cfgserver_failover::successors;
use cfgserver_model::{Address, DurationMs, Group, GroupMode, RequiredCommand, Role, SetupFault, Sighting, Verdict};
use cfgserver_state::Zones;
use cfgserver_state::sentinel::warnings;
use serde::{Deserialize, Serialize};

use super::confirmed_writes::{self, ConfirmedWrites};
use super::downtime::never_seen_up;
use super::incidents::unknown_replica;
use super::judge::{assess, switchover_obstacle};
use super::lag::{receives_writes, replication_lag, stalled_ms};
use super::suspects::PrimaryTrouble;
use super::write_refusals::write_refusals;
use super::{
    Finding, GroupCondition, LastSwitch, MemoryUse, SnapshotOrigin, StatusInput, disputes, down_since, findings,
};

/// The status of a group and its instances. Field names and meanings are a stable JSON interface.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", default)]
pub struct GroupStatus {
    /// Origin and freshness of the snapshot.
    #[serde(flatten)]
    pub source: SnapshotOrigin,
    pub name: String,
    #[serde(flatten)]
    pub condition: GroupCondition,
    /// The problems of the fleet status that concern this group, worst first.
    pub problems: Vec<Finding>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_switch: Option<LastSwitch>,
    /// The blocker of an automatic failover; empty if none.
    pub held_back: String,
    /// The nodes only watch the group, and refuse a manual failover too.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_observed: bool,
    /// `partition-pause` is off.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub never_pauses: bool,
    /// Why the primary refuses writes, though it is up.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub refuses_writes: Vec<String>,
    /// Why the nodes could not fail the group over, whatever its instances are like. Empty if they could.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub cannot_fail_over: String,
    /// Why a switchover would fail for lack of a permission. Empty if none is known to be missing.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub cannot_switch_over: String,
    /// Issues that an operator should correct.
    pub warnings: Vec<String>,
    /// What the nodes cannot tell, and need not be corrected.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub notes: Vec<String>,
    /// The primary denied `ACL LIST` when this node last sent it, so a new instance would not get them.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub hides_users: bool,
    /// The pool servers that this group backs.
    pub servers: Vec<ServerRow>,
    /// Its instances, the primary first.
    pub instances: Vec<InstanceRow>,
    /// How the primary behaves in a network partition.
    pub isolated_primary: IsolatedPrimary,
    /// The protection of confirmed writes; absent without `confirming-replicas`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub confirmed_writes: Option<ConfirmedWrites>,
    /// Time without a reply after which the primary counts as down, in milliseconds.
    pub down_after_ms: DurationMs,
    /// Output of CFG EXPLAIN, once added: why the group is not being failed over, or the failover's
    /// progress.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub explained: Option<Vec<String>>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", default)]
pub struct ServerRow {
    pub pool: String,
    pub server: String,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", default)]
pub struct InstanceRow {
    /// `ip:port`.
    pub address: String,
    /// Its host name, where it has one.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub host_name: String,
    /// Its zone; empty for none.
    pub zone: String,
    /// The instance is the group's committed primary, whatever role it reports.
    pub is_primary: bool,
    /// The other replicas of its region replicate from this instance.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_bridge: bool,
    /// Whether the instance responds.
    pub state: InstanceState,
    /// The primary still counts as up, but does not reply or is loading its data.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_out_of_service: bool,
    /// How long such a primary has not replied, in milliseconds, if it still accepts connections.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub silent_ms: Option<DurationMs>,
    /// How long the instance has been down, in milliseconds; `None` if it is not down.
    pub down_ms: Option<DurationMs>,
    /// The outage began before the node could see it, so `down_ms` is a lower bound.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub never_seen_up: bool,
    /// Replication lag of a replica, in bytes; `None` if unknown.
    pub behind_bytes: Option<u64>,
    /// Replication lag of a replica, in milliseconds; `None` if unknown.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub behind_ms: Option<DurationMs>,
    /// The instance is a replica with a working replication link.
    pub follows: bool,
    /// The replica's offset stands still while the primary's moves.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_stalled: bool,
    /// Number of keys.
    pub keys: Option<u64>,
    #[serde(flatten)]
    pub memory: MemoryUse,
    /// Version of Redis, such as `7.0.15`, or `Valkey 9.0.1`; empty when unknown.
    pub version: String,
    /// Why the instance is ineligible for promotion; empty if it is eligible or the primary.
    pub unfit: String,
    /// A failover would promote this replica now.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_next: bool,
    /// After a switch to this replica, the primary could not resync until it is upgraded.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_newer: bool,
    /// The replica has the group's data despite `unfit`, and a failover would promote it as a last resort.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub last_resort: bool,
    /// The replica is `unfit` because it is in another region than the primary.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub remote: bool,
    /// Its last error; empty for none.
    pub last_error: String,
}

/// Reachability of an instance.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum InstanceState {
    /// The instance responds.
    Up,
    /// The instance has been unresponsive for too long.
    Down,
    /// The instance rejects the node's credentials or has too many clients.
    Refuses,
    /// No verdict yet.
    #[default]
    Unknown,
}

/// How a primary behaves when clients can reach it but its replicas and the nodes cannot.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum IsolatedPrimary {
    /// The primary keeps accepting writes, which are lost: `min-replicas-to-write` is not set.
    TakesWrites,
    /// The primary soon rejects writes: `min-replicas-to-write` is set.
    RefusesWrites,
    /// No INFO from the primary is available.
    #[default]
    Unknown,
}

impl GroupStatus {
    /// Builds a group's status from one node's observations.
    pub fn new(sources: &StatusInput<'_>, group: &Group) -> Self {
        let state = sources.state;
        let seen = sources.seen(group);
        let (condition, selection) = assess(sources, group, &seen);
        let electorate = super::nodes::voting(sources);
        let servers = state.pools_of(&group.name).iter().filter_map(|name| state.pool(name.as_str()));
        let servers = servers.flat_map(|pool| {
            let own = pool.config.servers.iter().filter(move |server| server.group == group.name);
            own.map(move |server| ServerRow { pool: pool.name.to_string(), server: server.name.to_string() })
        });
        // Only the primary's quarantine needs a warning: a replica's is shown as the reason in its row.
        let quarantine = group.primary_member().and_then(|member| member.quarantine.as_ref());
        let of_primary = quarantine.map(|why| format!("the primary is quarantined and is not reconfigured: {why}"));
        let setups = disputes::setups(sources, group);
        let mut differences = successors::compare(sources.state, group, &seen, &setups);
        differences.retain(|difference| difference.harm.is_none());
        let unneeded_replica = match unknown_replica(sources, group, &seen) {
            Some(text) if selection.chosen.is_some() => Some(format!("the group {text}")),
            _ => None,
        };
        Self {
            source: sources.source(),
            name: group.name.to_string(),
            problems: findings::of_group(sources, group, &seen, &condition),
            last_switch: LastSwitch::of(sources, group),
            held_back: failover_blocker(group, sources.times).map_or_else(String::new, |held| held.to_string()),
            is_observed: group.config.mode == GroupMode::Observe,
            never_pauses: !group.config.pauses_in_partition,
            refuses_writes: write_refusals(sources, group, &seen).into_iter().map(|refusal| refusal.text).collect(),
            cannot_fail_over: super::nodes::failover_obstacle(sources, group).unwrap_or_default(),
            cannot_switch_over: RequiredCommand::switchover_blocker(group, &sources.sightings.refused(group))
                .or_else(|| selection.chosen.as_ref().and_then(|_| switchover_obstacle(sources, group, &seen)))
                .unwrap_or_default(),
            warnings: of_primary.into_iter().chain(warnings(group, electorate, sources.sightings)).collect(),
            notes: unproven_restart(group, seen.get(&group.primary))
                .into_iter()
                .chain(differences.iter().map(|one| format!("{} {}", one.successor, one.text)))
                .chain(unneeded_replica)
                .chain(
                    group
                        .unused_outside_entries()
                        .map(|entry| format!("outside-addresses names {entry}, which is no member")),
                )
                .chain(super::credentials::rotation(sources, &group.name, group.config.credentials.as_deref()))
                .chain(confirmed_writes::notes(sources, group, &seen))
                .chain(SetupFault::describe_all(&group.name, &SetupFault::of_trade_offs(group, &seen, &setups)))
                .collect(),
            hides_users: sources.sightings.hides_users(group),
            servers: servers.collect(),
            instances: instance_rows(sources, group, &seen, &selection, |_| true),
            isolated_primary: isolated(group, seen.get(&group.primary)),
            confirmed_writes: ConfirmedWrites::of(sources, group, &seen),
            down_after_ms: group.config.effective_down_after_ms(),
            condition,
            explained: None,
        }
    }
}

/// Describes a primary that this node saw restart from files without a replication position.
fn unproven_restart(group: &Group, primary: Option<&Sighting>) -> Option<String> {
    let (seen, info) = primary.and_then(|seen| Some((seen, seen.last_info.as_deref()?)))?;
    let started_at = seen.last_info_at?.minus(info.uptime_s.saturating_add(1).saturating_mul(1_000));
    let was_promoted = group.switches.last().is_some_and(|last| last.to_run_id.as_ref() == Some(&info.run_id));
    let is_restarted = started_at > seen.watched_since && !group.histories.is_empty() && !was_promoted;
    let is_silent = info.role == Role::Primary && info.fork_position().is_none() && !info.loaded_nothing();
    (is_restarted && is_silent).then(|| {
        "the primary has restarted, and Redis does not show whether its files had every write: it stays, as under Sentinel".to_owned()
    })
}

/// Returns rows for the group's instances that match `is_wanted`, primary first.
pub(super) fn instance_rows(
    sources: &StatusInput<'_>,
    group: &Group,
    seen: &BTreeMap<Address, Sighting>,
    selection: &Selection,
    is_wanted: impl Fn(&Address) -> bool,
) -> Vec<InstanceRow> {
    let zones = Zones::of(sources.state);
    let replicas = group.replicas().map(|(address, _)| address);
    let wanted = std::iter::once(&group.primary).chain(replicas).filter(|address| is_wanted(address));
    let rows = wanted.map(|address| InstanceRow {
        zone: zones.of_ip(address.ip).to_owned(),
        ..instance(sources, group, *address, seen, selection)
    });
    rows.collect()
}

fn instance(
    sources: &StatusInput<'_>,
    group: &Group,
    address: Address,
    seen: &BTreeMap<Address, Sighting>,
    selection: &Selection,
) -> InstanceRow {
    let sighting = seen.get(&address);
    let info = |address: Address| seen.get(&address).and_then(|sighting| sighting.last_info.as_deref());
    let own = info(address);
    let is_primary = address == group.primary;
    let trouble = is_primary.then(|| PrimaryTrouble::of(sources, group, seen)).flatten();
    let lag = replication_lag(group, address, seen);
    let memory = own.map(|own| own.memory).unwrap_or_default();
    InstanceRow {
        address: address.to_string(),
        host_name: group.hosts.get(&address).map(ToString::to_string).unwrap_or_default(),
        zone: String::new(),
        is_primary,
        is_bridge: group.bridges.contains(&address),
        state: sighting.map_or(InstanceState::Unknown, state),
        is_out_of_service: trouble.is_some(),
        silent_ms: match trouble {
            Some(PrimaryTrouble::Silent { since }) if sighting.is_some_and(|seen| !seen.refused) => {
                Some(sources.now.since(since))
            }
            _ => None,
        },
        down_ms: sighting.and_then(down_since).map(|since| sources.now.since(since)),
        never_seen_up: sighting.is_some_and(never_seen_up),
        behind_bytes: lag.map(|lag| lag.bytes),
        behind_ms: lag.map(|lag| lag.ms),
        follows: receives_writes(group, address, seen),
        is_stalled: stalled_ms(group, address, seen).is_some(),
        keys: own.map(|own| own.keys),
        memory: MemoryUse {
            memory_used: memory.used,
            memory_limit: if memory.limit == 0 { memory.installed } else { memory.limit },
        },
        version: own.map(|own| own.release.label()).unwrap_or_default(),
        unfit: selection.ineligible.get(&address).map(ToString::to_string).unwrap_or_default(),
        is_next: selection.chosen.as_ref().is_some_and(|(chosen, _)| *chosen == address),
        is_newer: SetupFault::of_release(group, seen, address).is_some(),
        last_resort: selection.ineligible.get(&address).is_some_and(|why| why.has_good_data()),
        remote: matches!(selection.ineligible.get(&address), Some(Ineligible::RemoteRegion { .. })),
        last_error: sighting.map_or_else(String::new, |sighting| sighting.last_error().to_owned()),
    }
}

fn state(sighting: &Sighting) -> InstanceState {
    match sighting.verdict {
        _ if sighting.locked_out => InstanceState::Refuses,
        Verdict::Up => InstanceState::Up,
        Verdict::Down { .. } => InstanceState::Down,
        Verdict::Unknown => InstanceState::Unknown,
    }
}

/// Infers partition behavior from the protection in force, or else from INFO: Redis reports `min_slaves_good_slaves` only while it
/// requires good replicas.
fn isolated(group: &Group, primary: Option<&Sighting>) -> IsolatedPrimary {
    let reported = || Some(primary?.last_info.as_ref()?.needs_replicas);
    match group.active_durability().map(|record| record.required > 0).or_else(reported) {
        Some(true) => IsolatedPrimary::RefusesWrites,
        Some(false) => IsolatedPrimary::TakesWrites,
        None => IsolatedPrimary::Unknown,
    }
}
