//! Computes the next steps of membership changes.
//!
//! ```text
//! joining instance -> full resync from an in-sync replica -> replicates from the primary
//!     -> in sync: becomes a member
//! all members in sync -> switchover to an instance that stays -> the proxies switch
//!     -> the others leave, and are detached
//! ```

use std::borrow::Cow;

use cfgserver_failover::planner::{self, FleetLookup};
use cfgserver_model::replies::QueryError;
use cfgserver_model::text::{count, shell};
use cfgserver_model::{InstanceInfo, JoiningInstance, LinkState, Membership, MissingKeys, Role, Verdict};
use cfgserver_state::{HalfData, MembersChange};

use super::pace::ResyncRate;
use super::*;
use crate::planned_work::MoveCause;
use crate::planned_work::instance_changes::{JoinProgress, join_progress, members_rows, must_detach};
use crate::planned_work::{JoinRequirements, MembersPhase, MembersRow, Visit, VisitOrder};

/// Polling interval for a joining instance.
const JOINING_POLL_MS: DurationMs = 300;
/// Maximum age of an observation that a decision may be based on.
const SEEN_MS_MAX: DurationMs = 2_000;
/// Time after which a visit counts as lost. Its requests and orders can take 24 s in total.
const VISIT_MS_MAX: DurationMs = 30_000;
/// Maximum number of concurrent visits.
const VISITS_MAX: usize = 64;
/// Former members are polled only while fewer visits than this are in flight. Powered-off hosts are
/// slow to fail, and must not delay joining instances.
const FORMER_VISITS_MAX: usize = 32;
/// Number of failed full resyncs after which a group is paused. Each costs its source a fork and a
/// transfer of all its data.
const BROKEN_COPIES_MAX: u32 = 2;
/// Time after which a full resync that has not started stops blocking others. Until then its source
/// may be saving a snapshot, or delaying the transfer to serve more replicas with it.
const BEGIN_MS_MAX: DurationMs = 60_000;
/// How long a former primary stays a replica before it leaves. Predixy asks once a second, and keeps writing to an address until
/// `SENTINEL REPLICAS` lists it.
const STILL_LISTED_MS: DurationMs = 6_000;
/// Redis's default `replica-priority`.
const PRIORITY_DEFAULT: u32 = 100;
/// Wait reason for a full resync that is queued behind another on the same host.
const HOST_IS_BUSY: &str = "waiting for another full resync on these hosts (one per host)";

/// Observations of joining and former instances, kept for the duration of one leadership.
#[derive(Debug, Default)]
pub(super) struct NonMemberTracker {
    seen: BTreeMap<Address, (Result<InstanceInfo, QueryError>, Instant)>,
    visiting: BTreeMap<Address, Instant>,
    /// Instances with an order in flight to replicate from a member.
    ordered: BTreeSet<Address>,
    /// Why each instance's last order to replicate failed, and when.
    refused: BTreeMap<Address, (QueryError, Instant)>,
    copies: BTreeMap<Address, ResyncProgress>,
    /// Number of the currently polled group's full resyncs that are waiting for a busy host.
    queued_copies: usize,
    committed: LastValues<GroupId, Revision>,
    /// Each group's last progress, and since when.
    reached: LastValues<GroupId, (Revision, MembersPhase)>,
    pub(super) rows: Vec<MembersRow>,
    pace: ResyncRate,
    /// Estimated time for the remaining full resyncs.
    pub(super) copies_left_ms: Option<DurationMs>,
}

/// State of one instance's full resync attempts.
#[derive(Clone, Copy, Debug, Default)]
struct ResyncProgress {
    is_running: bool,
    broken: u32,
    /// Since when the instance has been trying to start a full resync.
    begins: Option<Instant>,
}

/// A group with a membership change, and the leader's sightings of it.
#[derive(Clone, Copy)]
struct MembershipView<'a> {
    group: &'a Arc<Group>,
    membership: &'a Membership,
    seen: &'a BTreeMap<Address, Sighting>,
}

/// Hosts that are sending or receiving a full resync, each with its group. One per host is allowed,
/// so that none runs out of memory or bandwidth.
type BusyHosts = BTreeMap<IpAddr, GroupId>;

impl PlannedWorkReconciler {
    /// Handles the result of a visit: the instance's INFO, or the error.
    pub fn on_visit_result(&mut self, address: Address, result: Result<InstanceInfo, QueryError>, now: Instant) {
        self.hurry_after_cutover(address, now);
        let known = &mut self.outsiders;
        known.visiting.remove(&address);
        if known.ordered.remove(&address) {
            known.refused.remove(&address);
            if let Err(why) = result {
                // A failed order does not invalidate the instance's last INFO, so keep that.
                known.refused.insert(address, (why, now));
                return;
            }
        }
        if let Ok(info) = &result {
            let copy = known.copies.entry(address).or_default();
            let is_running = info.is_syncing_or_loading();
            if info.primary_link_up {
                copy.broken = 0;
            } else if copy.is_running && !is_running {
                copy.broken += 1;
            }
            copy.is_running = is_running;
            let begins = info.role == Role::Replica && !info.primary_link_up && !is_running;
            copy.begins = begins.then(|| copy.begins.unwrap_or(now));
        }
        known.seen.insert(address, (result, now));
    }

    /// Adds the next steps of all membership changes. Returns `true` if none is active.
    pub(super) fn poll_members(&mut self, fleet: &mut ReconcilePass<'_>) -> bool {
        let (state, now) = (fleet.state, fleet.now);
        self.outsiders.seen.retain(|address, _| state.joining_or_left_group(*address).is_some());
        self.outsiders.copies.retain(|address, _| state.joining_or_left_group(*address).is_some());
        self.outsiders.visiting.retain(|_, since| now.since(*since) < VISIT_MS_MAX);
        self.outsiders.refused.retain(|_, (_, at)| now.since(*at) < REFUSED_MS);
        self.outsiders.committed.retain(|id| state.membership(*id).is_some());
        self.outsiders.reached.retain(|id| state.membership(*id).is_some());
        let mut rows = members_rows(state);
        let mut busy = self.outsiders.busy_hosts(state, fleet.seen);
        let mut ready = Vec::new();
        let mut active = BTreeSet::new();
        let mut former = Vec::new();
        let mut more_come = false;
        let last_rows = std::mem::take(&mut self.outsiders.rows).into_iter();
        let mut last_rows = BTreeMap::from_iter(last_rows.map(|row| (row.group.clone(), row)));
        let mut detaching = Vec::new();
        // `rows` has one entry per active membership, in the same order as this loop.
        let mut unseen = rows.iter_mut();
        for (id, membership) in state.memberships() {
            let Some(group) = state.group(*id).cloned() else {
                continue;
            };
            self.fence_former(fleet, &group, membership, &mut former);
            if !membership.is_active() {
                // A finished change stays listed until the instances that have left are detached.
                let row = last_rows.remove(group.name.as_str());
                let row = row.filter(|_| self.outsiders.awaits_detachment(state, &group, membership));
                detaching.extend(row.map(|row| MembersRow { waits: Vec::new(), ..row }));
                continue;
            }
            let Some(row) = unseen.next() else {
                continue;
            };
            active.insert(*id);
            self.look_at_group(fleet, &group, membership, &mut busy, &mut ready, row);
            let queued_copies = std::mem::take(&mut self.outsiders.queued_copies);
            more_come |= match row.phase {
                MembersPhase::Copying => true,
                MembersPhase::Waiting => row.waits.len() == queued_copies,
                MembersPhase::Copied | MembersPhase::Leaving | MembersPhase::Held => false,
            };
            let reached = (membership.version, row.phase);
            row.waits_ms = now.since(self.outsiders.reached.since(*id, reached, now));
        }
        // Visit the longest unseen instances first, so that the limit on visits starves none of them.
        former.sort_unstable();
        for (_, group, address) in former {
            if self.outsiders.visiting.len() < FORMER_VISITS_MAX {
                self.visit(fleet, group, address, VisitOrder::Look);
            }
        }
        // Switch ready groups over in a batch, so that proxies restart only once for all of them.
        let proxies = fleet.seen.proxies(&active);
        let is_batch = ready.len() >= MOVES_AT_ONCE || proxies.is_empty() || !more_come;
        let moving: BTreeSet<GroupId> = ready.iter().map(|(id, _)| *id).collect();
        let silent = fleet
            .seen
            .silent_proxies(&moving)
            .pop_first()
            .map(|(proxy, silence)| format!("proxy {proxy}: {}", silence_text(silence)));
        let lagging = proxies.iter().find(|(_, follows)| !**follows);
        let lagging = lagging.map(|(proxy, _)| format!("proxy {proxy} {LAGS}"));
        if let Some(why) = lagging.or(silent) {
            let names = ready.iter().filter_map(|(id, _)| Some(state.group(*id)?.name.as_str()));
            let names: BTreeSet<&str> = names.collect();
            for row in rows.iter_mut().filter(|row| names.contains(row.group.as_str())) {
                row.waits.push(why.clone());
            }
        } else if is_batch {
            for (group, to) in ready {
                let write_loss = false;
                begin_move(fleet, group, to, write_loss, MoveCause::Removal);
            }
        }
        self.outsiders.copies_left_ms = self.outsiders.pace.update(&rows, now);
        rows.extend(detaching);
        self.outsiders.rows = rows;
        active.is_empty()
    }

    fn look_at_group(
        &mut self,
        fleet: &mut ReconcilePass<'_>,
        group: &Arc<Group>,
        membership: &Membership,
        busy: &mut BusyHosts,
        ready: &mut Vec<(GroupId, Address)>,
        row: &mut MembersRow,
    ) {
        let given_up = self.given_up.last(group, fleet.times);
        if given_up.is_some_and(|given_up| given_up.is_held()) {
            row.phase = MembersPhase::Held;
        }
        let goes_on = if membership.held.is_some() {
            false
        } else if let Some(why) = self.move_blocker(fleet, group) {
            // Do not report the group's own switchover as a reason for waiting.
            if !is_switching_over(group) {
                row.waits.push(why);
            }
            false
        } else {
            true
        };
        let seen = &fleet.seen.sightings(group.id);
        let of = MembershipView { group, membership, seen };
        let data = JoinRequirements::of(seen.get(&group.primary)).bytes;
        for address in membership.joining.keys() {
            let known = self.outsiders.seen.get(address);
            row.add_sync_progress(known.and_then(|(seen, _)| seen.as_ref().ok()), data);
            let info = match self.outsiders.fresh(*address, fleet.now).cloned() {
                Some(Ok(info)) => info,
                Some(Err(error)) => {
                    row.waits.push(format!("{address} {}", error.predicate()));
                    self.visit_again(fleet, group.id, *address, JOINING_POLL_MS);
                    continue;
                }
                None => {
                    self.visit_again(fleet, group.id, *address, JOINING_POLL_MS);
                    continue;
                }
            };
            if must_detach(fleet.state, (group, membership), *address, &info) {
                let run_id = info.run_id.clone();
                self.visit(fleet, group.id, *address, VisitOrder::Detach { run_id });
            } else if goes_on {
                self.look_at_newcomer(fleet, of, *address, &info, busy, row);
            }
            self.visit_again(fleet, group.id, *address, JOINING_POLL_MS);
        }
        if goes_on && membership.joining.is_empty() {
            self.look_at_leaving(fleet, of, ready, row);
        }
    }

    fn look_at_newcomer(
        &mut self,
        fleet: &mut ReconcilePass<'_>,
        of: MembershipView<'_>,
        address: Address,
        info: &InstanceInfo,
        busy: &mut BusyHosts,
        row: &mut MembersRow,
    ) {
        let MembershipView { group, membership, seen } = of;
        let Some(joining) = membership.joining.get(&address) else {
            return;
        };
        if let Some((why, _)) = self.outsiders.refused.get(&address) {
            return row.waits.push(format!("{address} cannot join: {why}"));
        }
        let on = membership.version;
        let broken = self.outsiders.copies.get(&address).map_or(0, |copy| copy.broken);
        match join_progress(group, joining, info) {
            JoinProgress::Restarted(run_id) => {
                let change = MembersChange::Restarted { on, address, run_id };
                self.commit_members(fleet, group.id, on, change);
            }
            // Such an instance has restarted since the operator gave up its data, and cannot be flushed.
            JoinProgress::Ineligible(why) if info.is_detached() && !info.loading => row.waits.push(format!(
                "{address} {why}. To discard them: cfgserver replica add --discard-data {} {address}",
                shell::operand(&group.name)
            )),
            JoinProgress::Ineligible(why) => row.waits.push(format!("{address} {why}")),
            JoinProgress::Syncing { from, .. } if broken >= BROKEN_COPIES_MAX => {
                let why = format!(
                    "{address} failed {broken} full resyncs from {from}: see their logs; a common cause is client-output-buffer-limit on \
                     {from}. Then run: cfgserver maintenance resume {}",
                    shell::operand(&group.name)
                );
                let (why, copying) = (why.into(), self.outsiders.copying(group, membership));
                self.outsiders.copies.remove(&address);
                self.commit_members(fleet, group.id, on, MembersChange::Hold { on, why, copying });
            }
            // The source is no longer in sync, so restart the resync from a member that has the data.
            JoinProgress::Syncing { from, is_running: false } if out_of_sync(group, seen, from).is_some() => {
                self.begin_copy(fleet, of, address, busy, row)
            }
            JoinProgress::Syncing { from, is_running: false }
                if !self.outsiders.can_begin((group, seen), address, from) =>
            {
                let source = seen.get(&from).and_then(|sighting| sighting.last_info.as_ref());
                let is_old = source.and_then(|source| planner::rdb_incompatibility(&info.release, &source.release));
                row.waits.push(match is_old {
                    Some(why) => format!("{address} {why}"),
                    None => format!("{address} cannot start syncing from {from}: see the log of {address}"),
                });
            }
            JoinProgress::Syncing { from, .. } => {
                row.phase = MembersPhase::Copying;
                if !row.sources.contains(&from.to_string()) {
                    row.sources.push(from.to_string());
                }
            }
            JoinProgress::Ready => match has_more_than_primary(fleet.state, of, joining, address, info) {
                Some(why) => row.waits.push(why),
                None => self.begin_copy(fleet, of, address, busy, row),
            },
            // With `confirming-replicas` the instance becomes a member before it is pointed at the primary: a failover
            // would otherwise wait for a confirmer that no node monitors.
            JoinProgress::SyncedFromReplica if !group.manages_minimum() => {
                row.phase = MembersPhase::Copying;
                if let Some(fault) = out_of_sync(group, seen, group.primary) {
                    return row.waits.push(format!("the primary {}: {fault}", group.primary));
                }
                self.order_copy(fleet, group, (address, joining), group.primary);
            }
            JoinProgress::SyncedFromReplica | JoinProgress::InSync => {
                if let Some(fault) = out_of_sync(group, seen, group.primary) {
                    return row.waits.push(format!("the primary {}: {fault}", group.primary));
                }
                if !has_fresh_sighting(seen, group.primary, fleet.now) {
                    return self.refresh(fleet, group.id);
                }
                // Check which data was synced: the primary may have restarted without data that
                // other replicas still have.
                let is_careless =
                    defects::is_on(Mutation::JoinsWithAnyCopy) || defects::is_on(Mutation::JoinsBeforeItsCopy);
                if !planner::in_sync(group, info) && !is_careless {
                    row.waits.push(format!(
                        "{address} synced data that differs from what {} is known to have",
                        group.primary
                    ));
                    return self.refresh(fleet, group.id);
                }
                let member = Member {
                    run_id: Some(info.run_id.clone()),
                    lineage: info.lineage.clone(),
                    synced: true,
                    non_empty: info.keys > 0,
                    priority: info.priority.filter(|priority| *priority != PRIORITY_DEFAULT),
                    ..Member::default()
                };
                let member = Box::new(member);
                let change = MembersChange::Joined { on, address, member };
                self.commit_members(fleet, group.id, on, change);
            }
        }
    }

    /// Starts a full resync from an in-sync replica, so that the primary need not fork. Falls back
    /// to the primary if there is none.
    fn begin_copy(
        &mut self,
        fleet: &mut ReconcilePass<'_>,
        MembershipView { group, membership, seen }: MembershipView<'_>,
        address: Address,
        busy: &mut BusyHosts,
        row: &mut MembersRow,
    ) {
        if !self.knows_proxies(fleet.now) {
            // A new leader does not know yet which resyncs are running, and could overload their hosts.
            return;
        }
        if let Some(fault) = out_of_sync(group, seen, group.primary) {
            return row.waits.push(format!("the primary {}: {fault}", group.primary));
        }
        let in_sync = group.replicas().filter(|(address, member)| {
            member.quarantine.is_none() && incomplete_data_reason(group, seen, **address).is_none()
        });
        let mut sources: Vec<Address> = in_sync.map(|(address, _)| *address).collect();
        // With `confirming-replicas`, avoid syncing from the primary: a failover would wait for the joining instance,
        // which no node monitors yet.
        let is_up = |address: &Address| seen.get(address).is_some_and(|seen| seen.verdict == Verdict::Up);
        let has_replicas = group.active_durability().is_some_and(|record| record.minimum > 0)
            && group.replicas().any(|(address, member)| member.quarantine.is_none() && is_up(address));
        if sources.is_empty() && has_replicas {
            return row.waits.push("no replica is in sync yet".to_owned());
        }
        sources.extend(sources.is_empty().then_some(group.primary));
        // Prefer a source in the same region, so that the full resync does not cross the link between regions.
        sources.sort_by_key(|source| {
            FleetLookup::region(fleet.state, *source) != FleetLookup::region(fleet.state, address)
        });
        let is_free = |address: &Address| busy.get(&address.ip).is_none_or(|owner| *owner == group.id);
        let from = sources.into_iter().find(is_free).filter(|_| is_free(&address));
        let Some(from) = from else {
            self.outsiders.queued_copies += 1;
            return row.waits.push(HOST_IS_BUSY.to_owned());
        };
        busy.insert(address.ip, group.id);
        busy.insert(from.ip, group.id);
        if let Some(joining) = membership.joining.get(&address) {
            self.order_copy(fleet, group, (address, joining), from);
        }
    }

    /// Points a joining instance at a member. With `confirming-replicas`, the log must know it before it can confirm writes.
    fn order_copy(
        &mut self,
        fleet: &mut ReconcilePass<'_>,
        group: &Group,
        (address, joining): (Address, &JoiningInstance),
        from: Address,
    ) {
        if from != group.primary || group.may_attach(address) {
            let run_id = joining.run_id.clone();
            return self.visit(fleet, group.id, address, VisitOrder::Copy { run_id, from });
        }
        if let Some(record) = group.active_durability()
            && self.outsiders.committed.is_due(group.id, group.version, fleet.now)
        {
            let mut record = Box::new(record.clone());
            record.confirmers.entry(address).or_default();
            let (group, on) = (group.id, group.version);
            fleet.steps.push(PlannedStep::Commit(Command::Durability { group, on, record }));
        }
    }

    /// Handles a group whose new instances have all joined: moves the primary if it is leaving,
    /// then removes the other leaving instances.
    fn look_at_leaving(
        &mut self,
        fleet: &mut ReconcilePass<'_>,
        MembershipView { group, membership, seen }: MembershipView<'_>,
        ready: &mut Vec<(GroupId, Address)>,
        row: &mut MembersRow,
    ) {
        let stays = |address: &Address| !membership.leaving.contains(address);
        let staying = group.members.iter().filter(|(address, _)| stays(address));
        let faults = staying.filter_map(|(address, member)| {
            let quarantine = member.quarantine.as_deref().map(Cow::Borrowed);
            let fault = quarantine.or_else(|| incomplete_data_reason(group, seen, *address));
            // A drained host is about to be rebooted. Until it is back, the leaving instance
            // may be the only other copy.
            let is_drained = fleet.state.is_on_drained_host(group, *address);
            let fault = fault.or(is_drained.then_some("is on a drained host".into()))?;
            Some(format!("{address} {fault}"))
        });
        row.waits.extend(faults.filter(|_| !defects::is_on(Mutation::LeavesTheLastCopy)));
        if !row.waits.is_empty() {
            return self.refresh(fleet, group.id);
        }
        if !stays(&group.primary) {
            match PlacementGoal::Leave.destination(fleet.view(group, seen).with_user_check(fleet.seen)) {
                Ok(to) => ready.push((group.id, to)),
                Err(why) => row.waits.push(why),
            }
            return;
        }
        let proxies = fleet.seen.proxies(&BTreeSet::from([group.id]));
        if let Some((proxy, _)) = proxies.iter().find(|(_, follows)| !**follows) {
            return row.waits.push(format!("proxy {proxy} {LAGS}"));
        }
        if let Some(switch) = group.switches.last().filter(|switch| !stays(&switch.from))
            && fleet.times.log.0.saturating_sub(switch.at.0) < STILL_LISTED_MS
        {
            let former = switch.from;
            return row.waits.push(format!("{former} stays a replica for some seconds, for proxies that poll"));
        }
        for address in &membership.leaving {
            if let Some(why) = fleet.lingering_reader(group, seen, *address, &BTreeSet::new()) {
                return row.waits.push(format!("{address}: {why}"));
            }
        }
        if !self.knows_proxies(fleet.now) {
            return;
        }
        // Require fresh INFO from all remaining instances: healthy ones are polled only every ten seconds, and one that
        // has just exited is not judged down yet.
        let mut staying = group.members.keys().filter(|address| stays(address));
        let is_here = |address: &Address| has_fresh_sighting(seen, *address, fleet.now);
        if !staying.all(is_here) && !defects::is_on(Mutation::LeavesTheLastCopy) {
            return self.refresh(fleet, group.id);
        }
        if let Some(address) = membership.leaving.first().copied()
            && !defects::is_on(Mutation::LeavingForgotten)
        {
            let on = membership.version;
            self.commit_members(fleet, group.id, on, MembersChange::Left { on, address });
        }
    }

    /// Polls an instance if its last poll is at least `every_ms` old.
    fn visit_again(&mut self, fleet: &mut ReconcilePass<'_>, group: GroupId, address: Address, every_ms: DurationMs) {
        let at = self.outsiders.seen.get(&address).map(|(_, at)| *at);
        if at.is_none_or(|at| fleet.now.since(at) >= every_ms) {
            self.visit(fleet, group, address, VisitOrder::Look);
        }
    }

    fn visit(&mut self, fleet: &mut ReconcilePass<'_>, group: GroupId, address: Address, order: VisitOrder) {
        let visiting = &mut self.outsiders.visiting;
        if visiting.len() >= VISITS_MAX || visiting.contains_key(&address) {
            return;
        }
        visiting.insert(address, fleet.now);
        if matches!(order, VisitOrder::Copy { .. }) {
            // Reset the tracking, so that the end of the previous resync is not counted as a failed one.
            let copy = self.outsiders.copies.entry(address).or_default();
            (copy.is_running, copy.begins) = (false, None);
            self.outsiders.ordered.insert(address);
        }
        fleet.steps.push(PlannedStep::Visit(Visit { group, address, order }));
    }

    /// Commits a change once, and retries later if it had no effect.
    fn commit_members(&mut self, fleet: &mut ReconcilePass<'_>, group: GroupId, on: Revision, change: MembersChange) {
        if self.outsiders.committed.is_due(group, on, fleet.now) {
            let change = PlannedWorkChange::Members { group, change };
            fleet.steps.push(PlannedStep::Commit(Command::Planned { change }));
        }
    }
}

/// Polling interval for an instance that has left its group.
const LEFT_POLL_MS: DurationMs = 5_000;
/// Polling interval for the former primary of a split group, to which proxies may still write.
const AWAITED_POLL_MS: DurationMs = 200;
/// How long that interval also applies to the instances of a merged group.
const MERGED_AWAITED_MS: DurationMs = 60_000;

/// Fences instances that have left their groups, so that they do not serve clients.
impl PlannedWorkReconciler {
    /// Detaches former members that could serve the group's clients, even while planned work is
    /// paused. Adds those that are due for a poll to `former`, with the time of their last poll.
    fn fence_former(
        &mut self,
        fleet: &mut ReconcilePass<'_>,
        group: &Arc<Group>,
        membership: &Membership,
        former: &mut Vec<(Option<Instant>, GroupId, Address)>,
    ) {
        for (address, left) in &membership.left {
            match self.outsiders.fresh(*address, fleet.now) {
                Some(Ok(info)) if must_detach(fleet.state, (group, membership), *address, info) => {
                    let run_id = info.run_id.clone();
                    self.visit(fleet, group.id, *address, VisitOrder::Detach { run_id });
                }
                _ => {
                    let at = self.outsiders.seen.get(address).map(|(_, at)| *at);
                    // Poll often after a split or a merge: if the instance restarts as a primary, lagging proxies would write to it.
                    let is_merged = left.was_merged && fleet.times.log.0.saturating_sub(left.at.0) < MERGED_AWAITED_MS;
                    let is_awaited = is_merged || fleet.state.former_primary(group) == Some(*address);
                    let every_ms = if is_awaited { AWAITED_POLL_MS } else { LEFT_POLL_MS };
                    if at.is_none_or(|at| fleet.now.since(at) >= every_ms) {
                        former.push((at, group.id, *address));
                    }
                }
            }
        }
    }
}

/// Queries on the observed state of joining and former instances, and of their replication sources.
impl NonMemberTracker {
    /// Returns an instance's last visit result, unless it is stale.
    fn fresh(&self, address: Address, now: Instant) -> Option<&Result<InstanceInfo, QueryError>> {
        let (seen, at) = self.seen.get(&address)?;
        (now.since(*at) <= SEEN_MS_MAX).then_some(seen)
    }

    /// Whether a former member has yet to be visited, or to be detached. After a failed visit nobody waits for it: it is detached
    /// when it is back.
    fn awaits_detachment(&self, state: &State, group: &Group, membership: &Membership) -> bool {
        membership.left.keys().any(|address| match self.seen.get(address) {
            Some((Ok(info), _)) => must_detach(state, (group, membership), *address, info),
            Some((Err(_), _)) => false,
            None => true,
        })
    }

    /// Whether a full resync that has not started yet still can: its source is in sync, and it has
    /// not been waiting for too long.
    fn can_begin(
        &self,
        (group, seen): (&Group, &BTreeMap<Address, Sighting>),
        address: Address,
        from: Address,
    ) -> bool {
        let copy = self.copies.get(&address).copied().unwrap_or_default();
        let last = self.seen.get(&address).map(|(_, at)| *at);
        let tries_for = copy.begins.zip(last).map_or(0, |(since, last)| last.since(since));
        out_of_sync(group, seen, from).is_none() && tries_for < BEGIN_MS_MAX
    }

    /// Returns the hosts that are busy with full resyncs. Resyncs that cannot start do not count:
    /// groups whose primaries died would otherwise deadlock on each other's hosts.
    fn busy_hosts(&self, state: &State, fleet: &dyn FleetObservations) -> BusyHosts {
        let mut busy = BusyHosts::new();
        for (id, membership) in state.memberships() {
            let Some(group) = state.group(*id) else { continue };
            for (address, joining) in &membership.joining {
                let Some((Ok(info), _)) = self.seen.get(address) else {
                    continue;
                };
                if let JoinProgress::Syncing { from, is_running } = join_progress(group, joining, info)
                    && (is_running || self.can_begin((group, &fleet.sightings(*id)), *address, from))
                {
                    busy.entry(address.ip).or_insert(*id);
                    busy.entry(from.ip).or_insert(*id);
                }
            }
        }
        busy
    }

    /// Returns a group's joining instances that have all or part of its data. Running resyncs are
    /// stopped while the group is paused.
    fn copying(&self, group: &Group, membership: &Membership) -> BTreeSet<Address> {
        let newcomers = membership.joining.iter().filter(|(address, joining)| {
            let Some((Ok(info), _)) = self.seen.get(*address) else {
                return false;
            };
            let newcomer = join_progress(group, joining, info);
            matches!(newcomer, JoinProgress::Syncing { .. } | JoinProgress::SyncedFromReplica | JoinProgress::InSync)
        });
        newcomers.map(|(address, _)| *address).collect()
    }
}

/// Whether an instance is connected and has just replied to INFO, so that its sighting is current.
fn has_fresh_sighting(seen: &BTreeMap<Address, Sighting>, address: Address, now: Instant) -> bool {
    seen.get(&address).is_some_and(|sighting| {
        let is_fresh = sighting.last_info_at.is_some_and(|at| now.since(at) <= SEEN_MS_MAX);
        is_fresh && sighting.link == LinkState::Connected
    })
}

/// Returns a blocker if a joining instance with an earlier copy of the group's data may hold the
/// last one, because the primary has since restarted without its data.
fn has_more_than_primary(
    state: &State,
    of: MembershipView<'_>,
    joining: &JoiningInstance,
    address: Address,
    info: &InstanceInfo,
) -> Option<String> {
    let (group, primary) = (of.group, of.group.primary);
    let known = of.seen.get(&primary).and_then(|sighting| sighting.last_info.as_ref())?;
    let is_former = state.former_primary(group) == Some(address);
    let has_more = match state.half_data(group).filter(|_| is_former) {
        Some(data) => data == HalfData::Lost && info.keys > 0,
        // No replication history is recorded, so only the key counts can show that the primary has lost its data.
        None => MissingKeys { actual: known.keys, expected: info.keys }.is_most(),
    };
    let has_more = has_more && joining.copies && !joining.may_discard;
    has_more.then(|| {
        let (name, keys, left) = (&group.name, count(info.keys, "key"), known.keys);
        let back = match is_former {
            true => format!("To revert to those keys: cfgserver failover {}. ", shell::operand_with(name, &format!("--allow-old-data {}", shell::option("--to", address)))),
            false => String::new(),
        };
        format!(
            "{address} holds {keys}, but the primary {primary} holds {left}: was the primary restarted without its data? \
             {back}To discard the data on {address}: cfgserver replica add --discard-data {} {address}",
            shell::operand(name)
        )
    })
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests;
