//! Instances that join or leave groups: their current state, and the orders that they may be sent.
//!
//! They are not members, so no probe monitors them. The leader polls and reconfigures them in
//! visits instead.

mod access;
mod check;
mod rows;

use std::net::{IpAddr, Ipv4Addr};

pub use access::{AccessConfig, AccessSetup, JoinTarget, unread_users_warning};
use cfgserver_failover::planner::Order;
use cfgserver_model::defects::{self, Mutation};
use cfgserver_model::{
    Address, DurationMs, Group, GroupId, InstanceInfo, JoiningInstance, LoadedKeys, Membership, Role, RunId, Timestamp,
};
use cfgserver_state::State;
pub use check::{JoinRequirements, JoiningInstanceInfo, JoiningInstances, MembershipBlockers, check_members};
pub use rows::{MembersPhase, MembersRow, UnusedRow};
pub(super) use rows::{group_lines, members_rows, unused_rows};

/// Tolerance for a process's start time. Instances report uptime in whole seconds, and clocks
/// differ.
const START_MS: DurationMs = 5_000;
/// Time within which a lost former primary is assumed to be restarted.
const RESTARTED_MS: DurationMs = 600_000;

/// A poll of, or an order to, an instance that is joining a group or has left it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Visit {
    pub group: GroupId,
    pub address: Address,
    pub order: VisitOrder,
}

/// The action of a visit to a non-member instance.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum VisitOrder {
    /// Reads INFO.
    Look,
    /// Makes this process replicate from a member.
    Copy { run_id: RunId, from: Address },
    /// Makes this process a replica of an unreachable address, so that it serves neither reads nor
    /// writes.
    Detach { run_id: RunId },
}

/// State of a joining instance, according to its INFO.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum JoinProgress {
    /// The instance restarted, and the new process may also join.
    Restarted(RunId),
    /// The instance cannot join, for this reason.
    Ineligible(String),
    /// The instance can start replicating.
    Ready,
    /// The instance is in, or waiting for, a full resync from a member.
    Syncing {
        from: Address,
        /// Whether the transfer has started.
        is_running: bool,
    },
    /// The instance is in sync with a replica, and can switch to the primary.
    SyncedFromReplica,
    /// The instance is in sync with the primary.
    InSync,
}

/// Returns the member that an instance replicates from.
fn follows(group: &Group, info: &InstanceInfo) -> Option<Address> {
    let named = group.canonicalize_info(info);
    let followed = named.as_ref().unwrap_or(info).primary;
    followed.filter(|followed| info.role == Role::Replica && group.members.contains_key(followed))
}

/// Whether a replica has finished its full resync and is receiving writes.
fn has_copied(info: &InstanceInfo) -> bool {
    let is_copying = info.is_syncing_or_loading();
    (info.primary_link_up && !is_copying) || defects::is_on(Mutation::JoinsBeforeItsCopy)
}

/// Classifies a joining instance by its INFO.
pub(super) fn join_progress(group: &Group, joining: &JoiningInstance, info: &InstanceInfo) -> JoinProgress {
    let (followed, is_copying) = (follows(group, info), info.is_syncing_or_loading());
    let may_discard = joining.may_discard || defects::is_on(Mutation::JoinsWithOtherData);
    let holds = || format!("holds {}", cfgserver_model::text::count(info.keys, "key"));
    if info.run_id != joining.run_id {
        return match followed {
            None if info.loading => JoinProgress::Ineligible("is loading its data".to_owned()),
            // The instance was detached and restarted that way, so its keys are still those that it synced.
            None if joining.copies && info.is_detached() => JoinProgress::Restarted(info.run_id.clone()),
            None if info.keys > 0 => {
                JoinProgress::Ineligible(format!("is not the process that was checked, and {}", holds()))
            }
            _ => JoinProgress::Restarted(info.run_id.clone()),
        };
    }
    match followed {
        Some(from) if !has_copied(info) => JoinProgress::Syncing { from, is_running: is_copying },
        Some(from) if from == group.primary => JoinProgress::InSync,
        Some(_) => JoinProgress::SyncedFromReplica,
        None if info.loading => JoinProgress::Ineligible("is loading its data".to_owned()),
        None if info.keys == 0 || may_discard => JoinProgress::Ready,
        // The instance was detached during its resync and is still detached, so its keys came from the group.
        None if joining.copies && info.is_detached() => JoinProgress::Ready,
        None => JoinProgress::Ineligible(holds()),
    }
}

/// Whether an instance must be detached. Either it has left the group, but still replicates from it
/// or could accept writes from clients that take it for the primary; or its full resyncs keep
/// failing. A process that is not the recorded one and lacks its data belongs to a new owner of the
/// address, and is left alone.
pub(super) fn must_detach(
    state: &State,
    (group, membership): (&Group, &Membership),
    address: Address,
    info: &InstanceInfo,
) -> bool {
    if info.is_detached() || defects::is_on(Mutation::LeftAndServes) {
        return false;
    }
    let follows_group = follows(group, info).is_some();
    let is_former = state.former_primary(group) == Some(address);
    if let Some(left) = membership.left.get(&address) {
        let same_process = left.run_id.as_ref() == Some(&info.run_id) && info.run_id.is_real();
        let lineages = left.lineage.as_ref().zip(info.lineage.as_ref());
        let has_its_data = lineages.is_some_and(|(one, other)| one.related(other));
        // An append-only file does not show whose data it has. A process that starts much later may be a new owner's.
        let is_merged = left.was_merged && began(state, info) <= left.at.0 + RESTARTED_MS;
        // A replica that has restarted from its old file waits for its former primary, and would attach to that one's next group.
        // That primary restarts as a replica of nobody.
        let followed = info.primary.and_then(|primary| membership.left.get(&primary));
        let awaits_merged = !info.primary_link_up && followed.is_some_and(|followed| followed.was_merged);
        let is_from_old_file = is_merged && (awaits_merged || info.has_stepped_down());
        let has_restarted = (is_former || is_merged) && is_restarted(state, group, left.at, info);
        let is_it = same_process || has_its_data || has_restarted || is_from_old_file;
        return is_it && (left.was_member || follows_group);
    }
    let Some(joining) = membership.joining.get(&address) else {
        return false;
    };
    let same_process = joining.run_id == info.run_id;
    if is_former && !same_process && info.role == Role::Primary {
        // No proxy uses this address any more. A process that starts much later may be a new owner's, so it is detached
        // only if it shares the group's history.
        let is_soon = began(state, info) <= membership.since.0 + RESTARTED_MS;
        return (is_soon || group.shares_history_with(info)) && is_restarted(state, group, membership.since, info);
    }
    // The order that detaches a former primary may have been lost, and only a detached one is known to have the group's keys.
    let was_missed = is_former && info.has_stepped_down();
    same_process && (was_missed || membership.held.is_some() && follows_group && !info.primary_link_up)
}

/// Whether a master at a former primary's address is that instance, restarted without what `CONFIG
/// REWRITE` had saved, as containers are. Proxies that have not switched yet still write there, so
/// only a process with data of its own counts as a new owner.
fn is_restarted(state: &State, group: &Group, since: Timestamp, info: &InstanceInfo) -> bool {
    let has_other_data =
        matches!(info.loaded, LoadedKeys::Snapshot(keys) if keys > 0) && !group.shares_history_with(info);
    info.role == Role::Primary && began(state, info) + START_MS >= since.0 && !has_other_data
}

/// Returns a process's start time, in milliseconds since the Unix epoch.
fn began(state: &State, info: &InstanceInfo) -> DurationMs {
    state.header().now.0.saturating_sub(info.uptime_s * 1_000)
}

/// Whether an instance is the former primary of a split group, judging by its run id, its data, or
/// its being detached. An unrelated instance may have taken over its address.
pub fn is_former_primary(state: &State, group: &Group, info: &InstanceInfo) -> bool {
    let process = state.former_primary(group).and_then(|address| {
        let membership = state.membership(state.joining_or_left_group(address)?)?;
        let left = membership.left.get(&address).and_then(|left| left.run_id.as_ref());
        left.or_else(|| membership.joining.get(&address).map(|joining| &joining.run_id))
    });
    let is_it = info.run_id.is_real() && process == Some(&info.run_id);
    is_it || info.is_detached() || group.shares_history_with(info)
}

/// Whether a visit's order may be written now. `info` is the last INFO read on its connection.
pub fn may_order(state: &State, visit: &Visit, info: &InstanceInfo, wall: Timestamp) -> bool {
    let Some((group, membership)) = state.group(visit.group).zip(state.membership(visit.group)) else {
        return false;
    };
    if !state.may_send_orders() {
        return false;
    }
    match &visit.order {
        VisitOrder::Look => false,
        VisitOrder::Copy { run_id, from } => {
            let goes_on = state.header().planned_work.is_enabled(wall) && membership.held.is_none();
            let joining = membership.joining.get(&visit.address);
            let is_fit = joining.filter(|joining| joining.run_id == *run_id).is_some_and(|joining| {
                let newcomer = join_progress(group, joining, info);
                matches!(newcomer, JoinProgress::Ready | JoinProgress::Syncing { .. } | JoinProgress::SyncedFromReplica)
            });
            let may_attach = *from != group.primary || group.may_attach(visit.address);
            goes_on && may_attach && group.failover.is_none() && group.members.contains_key(from) && is_fit
        }
        VisitOrder::Detach { run_id } => {
            info.run_id == *run_id && must_detach(state, (group, membership), visit.address, info)
        }
    }
}

/// Whether a replica serves reads while it has no link to its primary (`replica-serve-stale-data`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StaleReads {
    /// Stale reads are served. This is the Redis default.
    Served,
    /// Stale reads are refused.
    Refused,
}

/// The settings and orders that a visit sends to a non-member instance, in that sequence and on one
/// connection.
impl StaleReads {
    /// The name of the setting.
    pub const SETTING: &'static str = InstanceInfo::STALE_READS;

    /// Parses the setting's value. Assumes the default if it could not be read.
    pub fn of(value: Option<&str>) -> Self {
        if value == Some("no") { Self::Refused } else { Self::Served }
    }
}

/// Returns an address at which nothing listens. Its replicas stay disconnected, even after a
/// restart. The IP address encodes the previous stale-reads setting.
fn nowhere(before: StaleReads) -> Address {
    let host = match before {
        StaleReads::Served => InstanceInfo::DETACHED_SERVED,
        StaleReads::Refused => InstanceInfo::DETACHED_SILENT,
    };
    Address { ip: IpAddr::V4(host), port: 0 }
}

impl VisitOrder {
    /// Returns the run id of the process to reconfigure; `None` if the visit only reads INFO.
    pub fn target_process(&self) -> Option<&RunId> {
        match self {
            Self::Look => None,
            Self::Copy { run_id, .. } | Self::Detach { run_id } => Some(run_id),
        }
    }

    /// Returns the value to give [`StaleReads::SETTING`] before the orders; `None` to leave it
    /// unchanged. A rejoining instance gets its previous value back, and others keep what their
    /// operators set. The detach order changes the setting itself.
    pub fn stale_reads(&self, info: &InstanceInfo) -> Option<&'static str> {
        let served_before = || info.primary_host.parse() == Ok::<Ipv4Addr, _>(InstanceInfo::DETACHED_SERVED);
        let joins_again = matches!(self, Self::Copy { .. }) && info.is_detached();
        (joins_again && served_before()).then_some("yes")
    }

    /// The order for an instance with this INFO, whose stale-reads setting was `before` when the visit began.
    pub fn to_order(&self, info: &InstanceInfo, before: StaleReads) -> Option<Order> {
        let (primary, leaves) = match self {
            Self::Look => return None,
            Self::Copy { from, .. } => (*from, false),
            Self::Detach { .. } => (nowhere(before), true),
        };
        Some(Order::ReplicaOf { primary, host: None, disconnect_clients: info.role == Role::Primary || leaves })
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use cfgserver_model::FormerMember;
    use cfgserver_model::testing::{ADDRESSES, group, healthy_info};

    use super::*;

    const NEW: Address = ADDRESSES[2];

    fn joining(run_id: &str) -> JoiningInstance {
        JoiningInstance { run_id: RunId::new(run_id), may_discard: false, copies: false }
    }

    #[test]
    fn only_the_checked_process_loses_data_and_only_if_an_operator_named_it() {
        let mut full = healthy_info("new", Role::Primary);
        let unfit = |joining: &JoiningInstance, info: &InstanceInfo| {
            matches!(join_progress(&group(), joining, info), JoinProgress::Ineligible(_))
        };
        assert!(unfit(&joining("new"), &full));
        let named = JoiningInstance { may_discard: true, ..joining("new") };
        assert_eq!(join_progress(&group(), &named, &full), JoinProgress::Ready);
        let other = JoiningInstance { may_discard: true, ..joining("before") };
        assert!(unfit(&other, &full), "another process than the one that was checked");
        full.keys = 0;
        assert_eq!(join_progress(&group(), &joining("new"), &full), JoinProgress::Ready);
        assert_eq!(join_progress(&group(), &joining("before"), &full), JoinProgress::Restarted(RunId::new("new")));
        full.loading = true;
        assert!(unfit(&joining("new"), &full), "its keys are not counted yet");
    }

    #[test]
    fn an_instance_is_in_sync_only_with_the_primary() {
        let mut copy = healthy_info("new", Role::Replica);
        let judged = |info: &InstanceInfo| join_progress(&group(), &joining("new"), info);
        assert_eq!(judged(&copy), JoinProgress::InSync);
        copy.sync_in_progress = true;
        let from = ADDRESSES[0];
        assert_eq!(judged(&copy), JoinProgress::Syncing { from, is_running: true });
        (copy.sync_in_progress, copy.primary_link_up) = (false, false);
        assert_eq!(judged(&copy), JoinProgress::Syncing { from, is_running: false });
    }

    #[test]
    fn half_a_copy_is_discarded_only_while_the_instance_follows_nothing() {
        let held = JoiningInstance { copies: true, ..joining("new") };
        let mut half = healthy_info("new", Role::Replica);
        (half.primary, half.primary_host, half.primary_link_up) = (None, "127.0.0.1".to_owned(), false);
        assert_eq!(join_progress(&group(), &held, &half), JoinProgress::Ready);
        (half.primary_host, half.primary_port) = ("10.9.9.9".to_owned(), 6379);
        assert!(
            matches!(join_progress(&group(), &held, &half), JoinProgress::Ineligible(_)),
            "it has the data of another primary"
        );
    }

    /// A new owner of a reused address is never touched.
    #[test]
    fn an_instance_that_left_is_known_by_its_process_or_its_data() {
        let left = |was_member| {
            let former = FormerMember {
                run_id: Some(RunId::new("a".repeat(40))),
                lineage: healthy_info("", Role::Primary).lineage,
                was_member,
                was_merged: false,
                at: Timestamp(1),
            };
            let mut membership = Membership::default();
            membership.left.insert(NEW, former);
            membership
        };
        let state = State::default();
        let must =
            |membership: &Membership, info: &InstanceInfo| must_detach(&state, (&group(), membership), NEW, info);
        let mut back = healthy_info(&"a".repeat(40), Role::Primary);
        assert!(must(&left(true), &back), "the process");
        assert!(!must(&left(false), &back), "it has never copied the group");
        back.run_id = RunId::new("b".repeat(40));
        assert!(must(&left(true), &back), "its data");
        back.lineage.as_mut().unwrap().replid = "other".into();
        assert!(!must(&left(true), &back), "a new owner");
        let mut detached = healthy_info(&"a".repeat(40), Role::Replica);
        (detached.primary, detached.primary_host, detached.primary_port) = (None, "127.0.0.1".to_owned(), 0);
        assert!(!must(&left(true), &detached));
    }

    #[test]
    fn only_the_clients_of_a_joining_master_are_disconnected() {
        let copy = VisitOrder::Copy { run_id: RunId::new("new"), from: ADDRESSES[0] };
        let order = |role| copy.to_order(&healthy_info("new", role), StaleReads::Served).map(|order| order.to_string());
        let follow = format!("follow {}", ADDRESSES[0]);
        assert_eq!(order(Role::Primary), Some(format!("{follow}, disconnect clients")));
        assert_eq!(order(Role::Replica), Some(follow));
    }

    #[test]
    fn an_instance_that_joins_keeps_its_stale_reads_also_if_it_had_left_a_group() {
        let run_id = RunId::new("new");
        let copy = VisitOrder::Copy { run_id: run_id.clone(), from: ADDRESSES[0] };
        let detach = VisitOrder::Detach { run_id };
        let fresh = healthy_info("new", Role::Primary);
        assert_eq!(copy.stale_reads(&fresh), None);
        for (before, joined) in [(StaleReads::Served, Some("yes")), (StaleReads::Refused, None)] {
            assert_eq!(detach.stale_reads(&fresh), None);
            let followed = detach.to_order(&fresh, before).and_then(|order| match order {
                Order::ReplicaOf { primary, .. } => Some(primary),
                _ => None,
            });
            let mut detached = healthy_info("new", Role::Replica);
            (detached.primary, detached.primary_port) = (None, 0);
            detached.primary_host = followed.map(|address| address.ip.to_string()).unwrap_or_default();
            assert!(detached.is_detached());
            assert_eq!(copy.stale_reads(&detached), joined);
            let silenced = followed.is_some_and(InstanceInfo::is_detached_from_reads);
            assert_eq!(silenced, before == StaleReads::Served);
        }
    }
}
