//! The reconciliation loop of planned work: compares the desired state with the leader's
//! observations, and emits the next steps.
//!
//! A drain proceeds as follows:
//!
//! ```text
//! primaries on the host -------> move some, wait until the proxies have switched, repeat
//! none left, all in sync ------> the host may be rebooted
//! new processes, all in sync --> the drain ends, and the primaries move back
//! ```
//!
//! With [`Drain::until_undrain`], an operator takes the last step.
//!
//! All state here is volatile. Losing it with the leadership delays the next leader only briefly.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use cfgserver_model::defects::{self, Mutation};
use cfgserver_model::pools::PoolName;
use cfgserver_model::ring::CharSign;
use cfgserver_model::{
    Address, ClockReading, Drain, DrainStage, DurationMs, Group, GroupId, InstanceSetups, Instant, Member, NodeId,
    RedisClusterName, RedisClusterSnapshot, RequiredCommand, Revision, Sighting,
};
use cfgserver_redis_cluster::HostShards;
use cfgserver_state::proxies::{ProxySilence, Subscribers};
use cfgserver_state::{Command, PlannedWorkChange, State};
use failbacks::Failbacks;
use fleet::{GroupedReasons, ReconcilePass, begin_move};
use given_up::AbortedMoves;
pub(super) use last::LastValues;

use super::instances::{drain_blocker, incomplete_data_reason, is_needed_as_bridge, out_of_sync};
use super::placement::PlacementGoal;
use super::split::SplitTracker;
use super::{BalanceRow, CleanupBatch, DrainRow, PlannedStatus, Visit, drain_rows, majority, wait_reason};
use crate::planned_work::MoveCause;

/// Maximum number of concurrent switchovers. Proxies that restart for a change do so once for all
/// of them.
pub const MOVES_AT_ONCE: usize = 4;
/// Polling interval while work is in progress.
const POLL_EVERY_MS: DurationMs = 50;
/// Polling interval while idle, such as while a drained host is away.
const POLL_IDLE_MS: DurationMs = 500;
/// Maximum average number of groups polled per millisecond. Failovers are planned on the same
/// thread.
const POLLS_PER_MS: DurationMs = 20;
/// Grace period in which a new leader moves nothing, so that the nodes can report their proxies.
const PROXIES_KNOWN_MS: DurationMs = 2_000;
/// Backoff after a move that was refused or aborted.
const REFUSED_MS: DurationMs = 2_000;
/// Delay before a step that had no effect is committed again.
const COMMIT_AGAIN_MS: DurationMs = 1_000;
/// Interval between INFO requests while an instance is not in sync.
const REFRESH_EVERY_MS: DurationMs = 300;

/// Wait reason for a proxy that has not switched to the current primary yet.
const LAGS: &str = "still sends requests to an old primary";

/// Says why a planned move waits for a proxy.
pub(super) fn silence_text(silence: ProxySilence) -> &'static str {
    match silence {
        ProxySilence::Refused | ProxySilence::Unreported(_) => {
            "its agent is not reporting, or may not (if the proxy no longer exists: cfgserver forget-proxy ADDRESS)"
        }
        ProxySilence::Unsubscribed(_) => {
            "BDRP is subscribed to no node: restart it (if it no longer exists: cfgserver forget-proxy ADDRESS)"
        }
    }
}

/// The leader's observations of instances and proxies, as planned work needs them.
pub trait FleetObservations {
    fn sightings(&self, group: GroupId) -> BTreeMap<Address, Sighting>;
    /// Returns the proxies that run an older version of a pool, or whose version is unknown, except those that
    /// may be and are ignored.
    fn behind(&self, _pool: &PoolName, _version: Revision, _ignored: &BTreeSet<String>) -> Vec<String> {
        Vec::new()
    }
    /// Returns the proxies that are subscribed to each node.
    fn subscribers(&self) -> Subscribers {
        Subscribers::new()
    }
    /// Returns the signedness of `char` shared by a pool's proxies, except the ignored ones. `None`
    /// if they differ or one does not report it.
    fn chars(&self, _pool: &PoolName, _ignored: &BTreeSet<String>) -> Option<CharSign> {
        None
    }
    /// Returns the last snapshot of a Redis Cluster.
    fn redis_cluster(&self, _name: &RedisClusterName) -> Option<Arc<RedisClusterSnapshot>> {
        None
    }

    /// Returns a foreign Sentinel that monitors a group.
    fn foreign_sentinel(&self, _group: GroupId) -> Option<Address> {
        None
    }
    /// Returns the commands that each member of a group is known to deny.
    fn refused(&self, _group: &Group) -> BTreeMap<Address, Vec<RequiredCommand>> {
        BTreeMap::new()
    }
    /// Returns the setup of each member of a group that has been checked.
    fn setups(&self, _group: &Group) -> InstanceSetups {
        InstanceSetups::new()
    }
    /// Whether a majority of the nodes still follows this leader.
    fn has_majority(&self) -> bool {
        true
    }
    /// Whether the leader cannot reach a node.
    fn is_node_down(&self, _node: NodeId) -> bool {
        false
    }
    /// Returns the IP addresses of a node that is registered by host name, if they were resolved.
    fn resolved(&self, _node: NodeId) -> &[IpAddr] {
        &[]
    }
    /// Returns the proxies that use these groups, and whether each has picked up their last
    /// switches.
    fn proxies(&self, _groups: &BTreeSet<GroupId>) -> BTreeMap<String, bool> {
        BTreeMap::new()
    }
    /// Returns the proxies that read from a replica, each with whether it can read from the primary instead.
    fn readers(&self, _replica: Address) -> BTreeMap<String, bool> {
        BTreeMap::new()
    }
    /// Returns the proxies that would stay with a primary if it moved, each with the server that tracks no group.
    fn pinned_proxies(&self, _primary: Address) -> BTreeMap<String, String> {
        BTreeMap::new()
    }
    /// Returns how many of these groups' proxies restart for a new primary.
    fn restarting_proxies(&self, _groups: &BTreeSet<GroupId>) -> u64 {
        0
    }
    /// Returns these groups' proxies that would miss a switch because their agents are unreachable,
    /// and for how long they have been.
    fn silent_proxies(&self, _groups: &BTreeSet<GroupId>) -> BTreeMap<String, ProxySilence> {
        BTreeMap::new()
    }
}

/// An action that planned work asks the engine to take.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PlannedStep {
    /// Switches a group's primary over to another instance.
    Move {
        group: GroupId,
        to: Address,
        /// Whether the last writes may be lost, as with Redis before 6.2.
        write_loss: bool,
        cause: MoveCause,
    },
    /// Splits a group in two, by promoting both instances at the same time.
    Part { group: GroupId, to: Address, twin: Address },
    /// Deletes keys that belong to another group. The result goes to [`PlannedWorkReconciler::on_cleanup_result`].
    Clean(CleanupBatch),
    /// Proposes a command to the log. Its effect shows in the state.
    Commit(Command),
    /// Reads INFO from a group's instances immediately.
    Refresh(GroupId),
    /// Polls or reconfigures a non-member instance. The result goes to [`PlannedWorkReconciler::on_visit_result`].
    Visit(Visit),
}

/// Computes the next steps of planned work, and holds its volatile state for one leadership.
#[derive(Debug, Default)]
pub struct PlannedWorkReconciler {
    since: Instant,
    pub(super) poll_at: Instant,
    /// Why a move was refused, and when.
    refused: BTreeMap<GroupId, (String, Instant)>,
    given_up: AbortedMoves,
    /// Duration of the write pause in each group's last move.
    pauses: BTreeMap<GroupId, DurationMs>,
    /// Each drain's last progress, and since when.
    reached: LastValues<IpAddr, (Revision, u64)>,
    /// Each drain's last committed step, and when.
    committed: LastValues<IpAddr, Revision>,
    refreshed: BTreeMap<GroupId, Instant>,
    rows: Vec<DrainRow>,
    failbacks: Failbacks,
    /// Status of the rebalance or region switch in progress.
    balance: Option<BalanceRow>,
    /// Number of primaries left in that rebalance or switch, and since when.
    spreading: LastValues<(), u64>,
    wishes_committed: LastValues<(), Revision>,
    /// Groups that recently started moving for a placement goal, and when.
    pub(super) recent_goal_moves: BTreeMap<GroupId, Instant>,
    outsiders: instance_changes::NonMemberTracker,
    pub(super) splitting: SplitTracker,
}

impl PlannedWorkReconciler {
    /// Creates the state for a leadership that starts at `now`.
    pub fn new(now: Instant) -> Self {
        Self { since: now, ..Self::default() }
    }

    /// Returns the time of the next poll; `None` while there is no planned work.
    pub fn next_poll_at(&self, state: &State) -> Option<Instant> {
        state.has_planned_work().then_some(self.poll_at)
    }

    /// Whether a poll is due now.
    pub fn is_due(&self, state: &State, now: Instant) -> bool {
        self.has_new_cutover(state) || self.next_poll_at(state).is_some_and(|at| at <= now)
    }

    /// Records that a group's move was refused or aborted.
    pub fn on_move_refused(&mut self, group: GroupId, why: String, now: Instant) {
        self.refused.insert(group, (why, now));
    }

    /// Clears a group's backoff because an operator has resumed it, however many moves were
    /// aborted.
    pub fn on_resumed(&mut self, state: &State, group: GroupId) {
        self.refused.remove(&group);
        self.given_up.resume(group, state.header().now);
        self.poll_at = Instant::default();
    }

    /// Records that a primary has moved, with a write pause of `pause_ms`.
    pub fn on_moved(&mut self, group: GroupId, pause_ms: DurationMs) {
        self.pauses.insert(group, pause_ms);
    }

    /// Returns the status as of the last poll. [`PlannedStatus::updated`] adds the replicated
    /// state.
    pub fn status(&self, state: &State) -> PlannedStatus {
        PlannedStatus {
            planned_work: state.header().planned_work,
            others: None,
            drains: self.rows.clone(),
            failbacks: self.failbacks.rows(),
            balance: self.balance.clone(),
            redis_clusters: Vec::new(),
            splits: self.splitting.rows.clone(),
            unsure: Vec::new(),
            merges: Vec::new(),
            groups: self.outsiders.rows.clone(),
            copies_left_ms: self.outsiders.copies_left_ms,
            // Left empty: the leader builds this after every event, and thousands of instances may have left.
            unused: Vec::new(),
        }
    }

    /// Compares the desired and observed state, and returns the next steps. `is_busy` says whether
    /// a group has a pending failover request.
    pub fn poll(
        &mut self,
        state: &State,
        seen: &dyn FleetObservations,
        is_busy: &dyn Fn(GroupId) -> bool,
        times: ClockReading,
        now: Instant,
    ) -> Vec<PlannedStep> {
        // A new leader that stalled has missed the other nodes' proxy reports, so restart the wait for them.
        let was_new = self.poll_at > self.since && !self.knows_proxies(self.poll_at);
        if was_new && now.since(self.poll_at) >= PROXIES_KNOWN_MS {
            self.since = now;
        }
        let concerned = state.groups_with_planned_work();
        self.pauses.retain(|id, _| concerned.contains(id));
        self.given_up.count(state, &concerned);
        self.refused.retain(|_, (_, at)| now.since(*at) < REFUSED_MS);
        self.refreshed.retain(|_, at| now.since(*at) < REFRESH_EVERY_MS);
        self.reached.retain(|host| state.drain(*host).is_some());
        self.committed.retain(|host| state.drain(*host).is_some());
        let is_moving = |id: &GroupId| is_busy(*id) || state.group(*id).is_some_and(|group| is_switching_over(group));
        let waits_for_last = !self.knows_proxies(now) || concerned.iter().any(is_moving);
        let mut fleet = ReconcilePass {
            state,
            seen,
            times,
            now,
            move_budget: if waits_for_last { 0 } else { MOVES_AT_ONCE },
            steps: Vec::new(),
        };
        let mut rows = drain_rows(state);
        let mut is_idle = true;
        for (row, (host, drain)) in rows.iter_mut().zip(state.drains()) {
            let shards = HostShards::of(state, &|name| seen.redis_cluster(name), *host, drain);
            let (reasons, left) = self.look_at_host(&mut fleet, (*host, drain), &shards);
            is_idle &= matches!(drain.stage, DrainStage::Ready { .. }) && left == 0;
            let since = self.reached.since(*host, (drain.version, left), now);
            row.waits = reasons.lines();
            row.waits_ms = if row.waits.is_empty() { 0 } else { now.since(since) };
            let pauses = drain.primaries.keys().filter_map(|id| self.pauses.get(id));
            row.longest_pause_ms = pauses.max().copied().unwrap_or(0);
            row.down = fleet.is_down(*host, &shards);
        }
        self.rows = rows;
        self.failbacks.update(&fleet);
        is_idle &= self.poll_members(&mut fleet);
        self.balance = self.poll_placement_goals(&mut fleet);
        is_idle &= self.balance.is_none();
        is_idle &= self.poll_splits(&mut fleet);
        let every_ms = if is_idle { POLL_IDLE_MS } else { POLL_EVERY_MS };
        self.poll_at = now.plus(every_ms.max(concerned.len() as DurationMs / POLLS_PER_MS));
        fleet.steps
    }

    /// Adds the next steps of one drained host. Returns its wait reasons, and the number of
    /// primaries left to move.
    fn look_at_host(
        &mut self,
        fleet: &mut ReconcilePass<'_>,
        (host, drain): (IpAddr, &Drain),
        shards: &HostShards,
    ) -> (GroupedReasons, u64) {
        let groups = fleet.state.groups_of_drain(host, drain);
        let mut reasons = fleet.lagging_proxies(&groups, &drain.ignored_proxies);
        let proxies_follow = reasons.is_empty() && self.knows_proxies(fleet.now);
        let moving = match drain.is_active() {
            true => fleet.state.primaries_on(host).map(|group| group.id).collect(),
            false => drain.primaries.keys().copied().collect(),
        };
        let is_any_silent = fleet.add_unreachable_proxies(&moving, &drain.ignored_proxies, &mut reasons);
        let may_move = proxies_follow && !is_any_silent;
        let room = fleet.move_budget;
        if !may_move {
            fleet.move_budget = 0;
        }
        let left = if drain.is_active() {
            let mut left = 0;
            for group in fleet.state.primaries_on(host) {
                self.move_away(fleet, group, (host, drain), &mut reasons);
                left += 1;
            }
            if left == 0 {
                self.look_at_instances(fleet, (host, drain), (proxies_follow, shards), &mut reasons);
            }
            left
        } else {
            self.return_primaries(fleet, (host, drain), shards, &mut reasons);
            drain.primaries.len()
        };
        if !may_move {
            fleet.move_budget = room;
        }
        if shards.remaining > 0 || !matches!(drain.stage, DrainStage::Ready { .. }) {
            shards.blockers.iter().for_each(|(what, why)| reasons.add(what, why));
        }
        (reasons, left as u64 + shards.remaining)
    }

    /// Whether this leader has been in office long enough for the nodes to have reported their
    /// proxies.
    pub(super) fn knows_proxies(&self, now: Instant) -> bool {
        now.since(self.since) >= PROXIES_KNOWN_MS
    }

    /// Returns why a group's primary cannot move now.
    pub(super) fn move_blocker(&self, fleet: &ReconcilePass<'_>, group: &Group) -> Option<String> {
        let foreign = fleet.seen.foreign_sentinel(group.id);
        let waits = wait_reason(fleet.state, group, foreign, fleet.times.wall);
        let waits = waits.filter(|_| !defects::is_on(Mutation::PlannedWorkNeverWaits));
        let refused = || self.refused.get(&group.id).map(|(why, _)| why.clone());
        let waits = waits.map(|waits| waits.to_string()).or_else(refused);
        let given_up = || self.given_up.last(group, fleet.times);
        waits.or_else(|| given_up().map(|given_up| given_up.to_string()))
    }

    fn move_away(
        &self,
        fleet: &mut ReconcilePass<'_>,
        group: &Group,
        (host, drain): (IpAddr, &Drain),
        reasons: &mut GroupedReasons,
    ) {
        if let Some(why) = self.move_blocker(fleet, group) {
            // Do not report the group's own switchover as a reason for waiting.
            if !is_switching_over(group) {
                reasons.add(&group.name, why);
            }
            return;
        }
        let seen = fleet.seen.sightings(group.id);
        match PlacementGoal::Drain.destination(fleet.view(group, &seen)) {
            Ok(to) => begin_move(fleet, group.id, to, drain.write_loss, MoveCause::Drain(host)),
            Err(why) => reasons.add(&group.name, why),
        }
    }

    /// Handles a drained host without primaries: commits that it may be rebooted, or that it is
    /// back.
    fn look_at_instances(
        &mut self,
        fleet: &mut ReconcilePass<'_>,
        (host, drain): (IpAddr, &Drain),
        (proxies_follow, shards): (bool, &HostShards),
        reasons: &mut GroupedReasons,
    ) {
        let (mut is_ready, mut is_back, mut instances) =
            (proxies_follow && shards.blockers.is_empty(), shards.back == shards.nodes, shards.nodes);
        let (state, groups) = (fleet.state, fleet.state.groups_on(host));
        for group in groups.into_iter().filter_map(|id| state.group(id)) {
            let seen = fleet.seen.sightings(group.id);
            for (address, member) in own_on(group, host) {
                let fault = out_of_sync(group, &seen, *address);
                let info = seen.get(address).and_then(|sighting| sighting.last_info.as_ref());
                let run_id = info.map(|info| &info.run_id);
                let is_down = seen.get(address).is_some_and(|sighting| sighting.verdict.is_down());
                let is_new = match &drain.stage {
                    DrainStage::Ready { processes } => {
                        run_id.is_some() && run_id != processes.get(address).and_then(Option::as_ref)
                    }
                    _ => false,
                };
                is_back &= is_new && fault.is_none();
                instances += 1;
                if is_new && fault.is_some() {
                    self.refresh(fleet, group.id);
                }
                // An instance that is already down does not block the drain.
                let fault = drain_blocker(group, &seen, *address).filter(|_| !is_down);
                let is_unknown = !is_down && run_id != member.run_id.as_ref();
                let fault = fault.or(is_unknown.then_some("restarted, not checked yet".into()));
                let fault = fault.or(group.failover.is_some().then_some("a failover is in progress".into()));
                let fault = fault.or(is_needed_as_bridge(state, group, &seen, *address)
                    .then_some("other replicas replicate from it".into()));
                let reader = fleet.lingering_reader(group, &seen, *address, &drain.ignored_proxies);
                let fault = fault.or(reader.filter(|_| !is_down).map(Into::into));
                let Some(fault) = fault else { continue };
                is_ready = false;
                if drain.stage == DrainStage::Moving {
                    reasons.add(address, fault);
                    self.refresh(fleet, group.id);
                }
            }
        }
        // A node may have gone down since the drain was checked.
        if drain.stage == DrainStage::Moving
            && let Some(why) = majority::blocker(state, fleet.seen, host, |other| state.is_drained(other))
        {
            is_ready = false;
            reasons.add(host, why);
        }
        let on = drain.version;
        if drain.stage == DrainStage::Moving && is_ready {
            self.commit(fleet, (host, on), PlannedWorkChange::HostReady { host, on });
        } else if is_back && instances > 0 && !drain.until_undrain && !defects::is_on(Mutation::DrainForgotten) {
            let on = Some(on);
            self.commit(fleet, (host, drain.version), PlannedWorkChange::EndDrain { host, on });
        }
    }

    /// Returns how long the number of primaries left to move has been `left`.
    pub(super) fn time_without_progress(&mut self, left: u64, now: Instant) -> DurationMs {
        now.since(self.spreading.since((), left, now))
    }

    /// Commits a change of placement goals once, and retries later if it had no effect.
    pub(super) fn commit_goals(&mut self, fleet: &mut ReconcilePass<'_>, change: PlannedWorkChange) {
        if self.wishes_committed.is_due((), fleet.state.revision(), fleet.now) {
            fleet.steps.push(PlannedStep::Commit(Command::Planned { change }));
        }
    }

    pub(super) fn refresh(&mut self, fleet: &mut ReconcilePass<'_>, group: GroupId) {
        // Keep the time of an existing entry: every poll calls this, and would postpone the next refresh forever.
        if let Entry::Vacant(entry) = self.refreshed.entry(group) {
            entry.insert(fleet.now);
            fleet.steps.push(PlannedStep::Refresh(group));
        }
    }

    /// Commits a change once, and retries later if it had no effect.
    fn commit(&mut self, fleet: &mut ReconcilePass<'_>, (host, on): (IpAddr, Revision), change: PlannedWorkChange) {
        if self.committed.is_due(host, on, fleet.now) {
            fleet.steps.push(PlannedStep::Commit(Command::Planned { change }));
        }
    }
}

/// Returns a group's members on a host, except those in quarantine.
fn own_on(group: &Group, host: IpAddr) -> impl Iterator<Item = (&Address, &Member)> {
    let members = group.members.iter().filter(move |(address, _)| group.is_on_host(**address, |ip| ip == host));
    members.filter(|(_, member)| member.quarantine.is_none())
}

/// Whether a switchover is in progress and has not changed the primary yet.
pub(super) fn is_switching_over(group: &Group) -> bool {
    let failover = group.failover.as_ref();
    failover.is_some_and(|open| open.kind.is_planned() && open.is_undecided())
}

mod failbacks;
pub(super) mod fleet;
mod give_back;
mod given_up;
mod instance_changes;
mod last;
mod pace;
#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests;
