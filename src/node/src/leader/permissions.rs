//! Periodically checks which commands each instance denies to this node, and which ACL users it
//! has. Runs on every node, because each reports such problems in the `warning` field of `SENTINEL
//! MASTER`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use cfgserver_model::replies::OrderError;
use cfgserver_model::{
    Address, CollectMap, DurationMs, Group, GroupId, InstanceAccess, InstanceConnectInfo, Instant, Sightings as _,
};
use cfgserver_state::State;
use futures_util::future::BoxFuture;
use futures_util::stream::{FuturesUnordered, StreamExt};

use crate::leader::LeaderState;

/// Interval between checks of an instance. Long, because permissions rarely change and denials show
/// up in the instance's ACL log.
const CHECK_INTERVAL_MS: DurationMs = 300_000;
/// Retry interval for an instance that refuses to list its users. Each attempt adds a denial to its
/// ACL log.
const USER_LIST_RETRY_MS: DurationMs = 6 * 3_600_000;
/// Backoff before rechecking an instance that did not answer, lacks some of its primary's users, or denies what
/// `confirming-replicas` needs.
const RETRY_MS: DurationMs = 15_000;
/// Timeout for an instance's reply.
const CHECK_TIMEOUT: Duration = Duration::from_millis(1_000);
/// Maximum number of instances checked concurrently.
const CONCURRENT_CHECKS_MAX: usize = 8;
/// Minimum interval between scans for changed groups, so that changes are batched.
const SCAN_EVERY_MS: DurationMs = 100;
/// Maximum time that the check loop sleeps.
const SLEEP_MS_MAX: DurationMs = 10_000;

/// An instance of a group.
type InstanceKey = (GroupId, Address);

/// A finished access check: the instance, the credentials used, and the result.
type AccessCheckOutcome = (
    InstanceKey,
    InstanceConnectInfo,
    Result<Option<InstanceAccess>, OrderError>,
);

/// Schedule of the next access check for each instance.
#[derive(Default)]
struct AccessCheckSchedule {
    /// The group of each instance, and when its check is due.
    targets: BTreeMap<InstanceKey, (Arc<Group>, Instant)>,
    queue: BTreeSet<(Instant, InstanceKey)>,
    /// Instances that refuse to list their users, with the time of the refusal.
    secretive: BTreeMap<InstanceKey, Instant>,
}

impl AccessCheckSchedule {
    /// Syncs the schedule with a group's current members, and returns the removed ones. An instance
    /// is checked immediately if its run id, credentials or renamed commands changed, or `confirming-replicas`
    /// was turned on or off.
    fn follow(&mut self, id: GroupId, group: Option<&Arc<Group>>, now: Instant) -> Vec<InstanceKey> {
        let members = group.into_iter().flat_map(|group| {
            let ours = group.members.iter().filter(|(_, member)| member.quarantine.is_none());
            ours.map(move |(address, _)| ((id, *address), group))
        });
        let wanted = members.collect_map();
        let known = self.targets.range((id, Address::MIN)..).map(|(place, _)| place);
        let known = known.take_while(|(group, _)| *group == id);
        let gone: Vec<InstanceKey> = known.filter(|place| !wanted.contains_key(place)).copied().collect();
        for place in &gone {
            if let Some((_, due)) = self.targets.remove(place) {
                self.queue.remove(&(due, *place));
            }
            self.secretive.remove(place);
        }
        for (place, group) in wanted {
            // Check again after a restart too: the new process may lack users that were never persisted.
            let checked = |group: &Group| {
                let process = group.members.get(&place.1).map(|member| member.run_id.clone());
                (
                    process,
                    InstanceConnectInfo::new(place.1, &group.config),
                    group.manages_minimum(),
                )
            };
            match self.targets.get_mut(&place) {
                Some((known, _)) if checked(known) == checked(group) => *known = group.clone(),
                _ => {
                    self.secretive.remove(&place);
                    self.set(place, group.clone(), now);
                }
            }
        }
        gone
    }

    fn set(&mut self, place: InstanceKey, group: Arc<Group>, due: Instant) {
        if let Some((_, before)) = self.targets.insert(place, (group, due)) {
            self.queue.remove(&(before, place));
        }
        self.queue.insert((due, place));
    }

    fn reschedule(&mut self, place: InstanceKey, due: Instant) {
        if let Some((group, _)) = self.targets.get(&place) {
            self.set(place, group.clone(), due);
        }
    }

    /// Whether the next check of an instance should also list its users.
    fn asks_for_users(&self, place: &InstanceKey, now: Instant) -> bool {
        let refused_at = self.secretive.get(place);
        refused_at.is_none_or(|at| now.since(*at) >= USER_LIST_RETRY_MS)
    }

    /// Returns the next instance that is due, and reschedules it one regular interval ahead.
    fn take(&mut self, now: Instant) -> Option<(InstanceKey, InstanceConnectInfo)> {
        let (_, place) = self.queue.first().copied().filter(|(due, _)| *due <= now)?;
        self.reschedule(place, now.plus(CHECK_INTERVAL_MS));
        Some((place, self.target(&place)?))
    }

    /// Returns how to connect to an instance; `None` if it is not checked.
    fn target(&self, place: &InstanceKey) -> Option<InstanceConnectInfo> {
        let (group, _) = self.targets.get(place)?;
        Some(InstanceConnectInfo::new(place.1, &group.config))
    }
}

/// Runs the access checks until the node stops.
pub(super) async fn run(shared: Arc<LeaderState>) {
    let (board, clock) = (shared.board.clone(), shared.clock);
    let mut revision = board.watch_revision();
    let mut rounds = AccessCheckSchedule::default();
    let mut asked: FuturesUnordered<BoxFuture<'static, AccessCheckOutcome>> = FuturesUnordered::new();
    let (mut scanned, mut scan, mut scan_at) = (Arc::<State>::default(), true, Instant::default());
    loop {
        let now = clock.now();
        if scan && scan_at <= now {
            let state = board.state();
            for (id, group) in state.groups_changed_since(&scanned) {
                for (group, address) in rounds.follow(id, group, now) {
                    board.forget_access_check(group, address);
                }
            }
            (scanned, scan, scan_at) = (state, false, now.plus(SCAN_EVERY_MS));
        }
        while asked.len() < CONCURRENT_CHECKS_MAX
            && let Some((place, target)) = rounds.take(now)
        {
            let with_logins = rounds.asks_for_users(&place, now);
            let asking = shared.links.reception(target.clone(), with_logins, CHECK_TIMEOUT);
            asked.push(Box::pin(async move { (place, target, asking.await) }));
        }
        let due = rounds
            .queue
            .first()
            .map(|(due, _)| *due)
            .filter(|_| asked.len() < CONCURRENT_CHECKS_MAX);
        let wake_at = due.into_iter().chain(scan.then_some(scan_at)).min();
        let latest = now.plus(SLEEP_MS_MAX);
        tokio::select! {
            biased;
            changed = revision.changed() => match changed {
                Ok(()) => scan = true,
                Err(_) => return,
            },
            Some(told) = asked.next() => take(&shared, &mut rounds, told),
            () = clock.sleep_until(wake_at.map_or(latest, |at| at.min(latest))) => {}
        }
    }
}

fn take(shared: &LeaderState, rounds: &mut AccessCheckSchedule, (place, target, told): AccessCheckOutcome) {
    // Discard the result if the instance was removed or its credentials changed during the check.
    if rounds.target(&place).as_ref() != Some(&target) {
        return;
    }
    match told {
        Ok(Some(reception)) => {
            let now = shared.clock.now();
            if reception.users.is_some() {
                rounds.secretive.remove(&place);
            } else if rounds.asks_for_users(&place, now) {
                rounds.secretive.insert(place, now);
            }
            shared.board.put_access_check(place.0, target.clone(), reception);
            let state = shared.board.state();
            let awaits_correction = state.group(place.0).is_some_and(|group| {
                shared.board.lacking_logins(group).contains_key(&place.1)
                    || group.durability.is_some() && shared.board.denies_config(place.0, place.1)
            });
            if awaits_correction {
                rounds.reschedule(place, now.plus(RETRY_MS));
            }
        }
        // Keep the earlier results. The probe reports why the instance does not answer.
        Ok(None) | Err(_) => rounds.reschedule(place, shared.clock.now().plus(RETRY_MS)),
    }
}
