//! Decides when changes reach the proxy. Pure: every method takes `now`.
//!
//! A change passes through two stages. [`SettleFilter`] delays addresses that may soon change back,
//! such as those of a restarting replica. [`Pacer`] debounces a burst of changes into one proxy
//! restart, and enforces a minimum interval between restarts.

use std::collections::BTreeMap;
use std::time::Duration;

use cfgserver_model::{Address, Instant};
use cfgserver_state::proxies::COOLDOWN_MS_MAX;

use crate::follow::{OpenSwitch, SwitchKind};
use crate::{PaceConfig, Route, RoutingTable};

/// Initial backoff after a refused change. Doubles with each further refusal.
const BACKOFF_MS: u64 = 1_000;
/// Maximum backoff after a refused change.
const BACKOFF_MAX_MS: u64 = 60_000;

/// Maximum time that a change waits for switchovers of other groups: when a region is drained, all
/// groups of a pool move together. The wait costs their clients nothing, unlike waiting during the
/// failover of a dead primary.
const COORDINATED_MS_MAX: u64 = 2_000;

/// Which changes are delayed until they have been stable for `settle-ms`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SettlePolicy {
    /// Only a replica that is added beside others: reads must not wait at one that is gone, or without any.
    AddedReplicas,
    /// Only replica changes. A new primary is passed on immediately.
    Replicas,
    /// All changes, because the proxy tracks its primaries on its own.
    All,
}

/// Delays changed addresses until they have been stable for `settle-ms`. Each group settles
/// independently, so that one flapping replica does not delay other groups.
#[derive(Debug)]
pub struct SettleFilter {
    rule: SettlePolicy,
    settle_ms: u64,
    settled: RoutingTable,
    held: BTreeMap<String, UnsettledRoute>,
}

#[derive(Clone, Debug)]
struct UnsettledRoute {
    route: Route,
    since: Instant,
    /// Whether the settled route has this primary already, and also the replicas of the previous one.
    keeps_replicas: bool,
}

impl SettleFilter {
    pub fn new(rule: SettlePolicy, pace: &PaceConfig, settled: RoutingTable) -> Self {
        Self { rule, settle_ms: pace.settle_ms, settled, held: BTreeMap::new() }
    }

    /// Returns the routing table to apply now: the settled addresses plus all new primaries.
    ///
    /// A new primary is included even if it has not settled, because a restart with the old address
    /// would roll back a proxy that has already switched on its own.
    pub fn take(&mut self) -> &RoutingTable {
        let settled = &mut self.settled.routes;
        self.held.retain(|group, held| {
            let known = settled.get_mut(group);
            let Some(known) = known.filter(|known| known.primary != held.route.primary) else {
                return true;
            };
            known.clone_from(&held.route);
            false
        });
        &self.settled
    }

    /// Ingests the latest routing table. Returns whether there is something new to apply.
    pub fn update(&mut self, table: &RoutingTable, now: Instant) -> bool {
        self.settled.cluster.clone_from(&table.cluster);
        // Members skip the settle delay:
        // they only decide which servers belong to a group, and are never written to the proxy's file.
        let members_changed = self.settled.members != table.members;
        self.settled.members.clone_from(&table.members);
        let members_changed = members_changed || self.settled.owners != table.owners;
        self.settled.owners.clone_from(&table.owners);
        // Pools skip the settle delay too, because the cluster already paces their changes.
        let pools_changed = self.settled.pools != table.pools;
        self.settled.pools.clone_from(&table.pools);
        let remote_changed = self.settled.remote != table.remote;
        self.settled.remote.clone_from(&table.remote);
        let shedding_changed = self.settled.shedding != table.shedding;
        self.settled.shedding.clone_from(&table.shedding);
        self.settled.unreadable.clone_from(&table.unreadable);
        let nodes_changed = self.settled.nodes != table.nodes;
        self.settled.nodes.clone_from(&table.nodes);
        for (group, route) in &table.routes {
            let held = self.held.get(group);
            let same = held.filter(|held| has_same_addresses(&held.route, route));
            let held = UnsettledRoute {
                route: route.clone(),
                since: same.map_or(now, |held| held.since),
                keeps_replicas: held.is_some_and(|held| held.keeps_replicas),
            };
            self.held.insert(group.clone(), held);
        }
        self.held.retain(|group, _| table.routes.contains_key(group));
        self.release(now) || members_changed || pools_changed || remote_changed || shedding_changed || nodes_changed
    }

    /// Releases the routes that have settled. Returns whether an address changed.
    pub fn release(&mut self, now: Instant) -> bool {
        let mut changed = false;
        let (rule, settle_ms) = (self.rule, self.settle_ms);
        let (settled, shedding) = (&mut self.settled.routes, &self.settled.shedding);
        let unreadable = &self.settled.unreadable;
        self.held.retain(|group, held| {
            // After a switch the replicas reconnect one by one. Reads stay meanwhile, because each move fails the requests in flight.
            let is_switched = |known: &&mut Route| held.keeps_replicas || known.primary != held.route.primary;
            if let Some(known) = settled.get_mut(group).filter(is_switched)
                && rule == SettlePolicy::AddedReplicas
            {
                let mut route = held.route.clone();
                let failing = unreadable.get(group).filter(|_| !route.replicas.is_empty());
                let stays = |replica: &&Address| {
                    **replica != held.route.primary && failing.is_none_or(|failing| !failing.contains(replica))
                };
                route.replicas.extend(known.replicas.iter().filter(stays));
                changed |= !has_same_addresses(known, &route);
                (*known, held.keeps_replicas) = (route, true);
            }
            let before = settled.get(group);
            let wait_ms = before.map_or(0, |before| match rule {
                _ if has_same_addresses(before, &held.route) => 0,
                _ if held.keeps_replicas => settle_ms,
                // Do not wait while a replica sheds reads: they need every other replica at once.
                _ if shedding.contains_key(group) => 0,
                SettlePolicy::All => settle_ms,
                _ if before.primary != held.route.primary => 0,
                SettlePolicy::AddedReplicas if before.replicas.is_empty() => 0,
                SettlePolicy::AddedReplicas if !before.replicas.is_subset(&held.route.replicas) => 0,
                SettlePolicy::AddedReplicas | SettlePolicy::Replicas => settle_ms,
            });
            if now.since(held.since) < wait_ms {
                return true;
            }
            changed |= before.is_none_or(|before| !has_same_addresses(before, &held.route));
            settled.insert(group.clone(), held.route.clone());
            false
        });
        changed
    }

    pub fn is_holding(&self) -> bool {
        !self.held.is_empty()
    }

    pub fn next_release(&self) -> Option<Instant> {
        self.held.values().map(|held| held.since.plus(self.settle_ms)).min()
    }
}

/// Compares addresses without the version, which also rises when a setting of the group changes.
fn has_same_addresses(one: &Route, other: &Route) -> bool {
    one.primary == other.primary && one.replicas == other.replicas
}

/// Schedules the next attempt to apply changes.
#[derive(Debug, Default)]
pub struct Pacer {
    pace: PaceConfig,
    /// Minimum interval between restarts that the proxy's service manager allows.
    service_pause: Duration,
    /// Times of the first and the last unapplied change.
    changes: Option<(Instant, Instant)>,
    /// The deadline for waiting on switches in progress, and the maximum wait.
    expected: Option<(Instant, u64)>,
    /// Whether the pending changes need no restart, and so skip waiting for switches and for the
    /// restart interval.
    is_free: bool,
    refused_at: Option<Instant>,
    applied_at: Option<Instant>,
    refusals: u32,
}

impl Pacer {
    pub fn new(pace: PaceConfig) -> Self {
        Self { pace, ..Self::default() }
    }

    /// Records a change. It may remove the cause of earlier refusals, so the backoff is reset.
    pub fn changed(&mut self, now: Instant) {
        let waiting = self.changes.filter(|_| self.refusals == 0);
        let first = waiting.map_or(now, |(first, _)| first);
        self.changes = Some((first, now));
        self.refusals = self.refusals.min(1);
        self.is_free = false;
    }

    /// Records that the changes so far need no restart.
    pub fn mark_restart_free(&mut self) {
        self.is_free = true;
    }

    /// Records the switches in progress. Changes wait for them: the proxy cannot restart again
    /// soon, so the clients of the last group to switch would otherwise be delayed.
    pub fn set_open_switches<'a>(&mut self, open: impl Iterator<Item = &'a OpenSwitch>) {
        let limits = open.map(|switch| {
            let max_ms = match switch.kind {
                SwitchKind::Failover => self.pace.debounce_max_ms,
                SwitchKind::Coordinated => self.pace.debounce_max_ms.max(COORDINATED_MS_MAX),
            };
            // Bound the wait, because a switch that takes longer than `max_ms` may never end.
            (switch.began_at.plus(max_ms), max_ms)
        });
        self.expected = limits.max();
    }

    /// Records that the changes were applied and the proxy was restarted. `service_pause` is the
    /// minimum interval before the next restart that its service manager allows.
    pub fn applied(&mut self, now: Instant, service_pause: Duration) {
        self.unchanged();
        self.service_pause = service_pause;
        self.applied_at = Some(now);
    }

    /// Records that the changes needed no restart.
    pub fn unchanged(&mut self) {
        self.changes = None;
        self.refusals = 0;
    }

    /// Records that the changes could not be applied.
    pub fn refused(&mut self, now: Instant) {
        self.refused_at = Some(now);
        self.refusals = self.refusals.saturating_add(1);
    }

    pub fn is_pending(&self) -> bool {
        self.changes.is_some()
    }

    /// Returns when the cooldown after the last restart ends; `None` if it is over.
    ///
    /// The cluster counts the applied versions only from then on, and proceeds to switch over the
    /// next primaries. A proxy that could not restart yet would cut off their clients.
    pub fn cooldown_until(&self, now: Instant) -> Option<Instant> {
        let pause_ms = self.restart_pause_ms().min(COOLDOWN_MS_MAX);
        let at = self.applied_at?.plus(pause_ms);
        Some(at).filter(|at| now < *at)
    }

    fn restart_pause_ms(&self) -> u64 {
        self.pace.restart_pause_ms.max(self.service_pause.as_millis() as u64)
    }

    /// Returns when to apply the pending changes; `None` if there are none.
    pub fn due(&self) -> Option<Instant> {
        let (first, last) = self.changes?;
        let quiet = last.plus(self.pace.debounce_ms);
        if self.is_free && self.refusals == 0 {
            // The host names already point to the new primaries. Still debounce, to write the file once for a burst of switches.
            return Some(quiet.min(first.plus(self.pace.debounce_max_ms)));
        }
        let (switched, max_ms) = self.expected.unwrap_or((quiet, self.pace.debounce_max_ms));
        let debounced = quiet.max(switched).min(first.plus(max_ms));
        let pause_ms = self.restart_pause_ms();
        let after_restart = self.applied_at.map_or(debounced, |applied| applied.plus(pause_ms));
        let after_refusal = match (self.refused_at, self.refusals) {
            (None, _) | (_, 0) => debounced,
            (Some(refused), refusals) => refused.plus(backoff_ms(refusals)),
        };
        Some(debounced.max(after_restart).max(after_refusal))
    }
}

fn backoff_ms(refusals: u32) -> u64 {
    let doublings = refusals.saturating_sub(1).min(16);
    (BACKOFF_MS << doublings).min(BACKOFF_MAX_MS)
}

#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::expect_used)]
mod tests {
    use super::*;

    const PACE: PaceConfig = PaceConfig {
        debounce_ms: 30,
        debounce_max_ms: 200,
        restart_pause_ms: 1_000,
        settle_ms: 5_000,
        refresh_ms: 10_000,
    };

    fn table(routes: &[(&str, u16, u64, &[u16])]) -> RoutingTable {
        let at = |port: &u16| Address::parse("10.0.0.1", &port.to_string()).unwrap();
        let route = |(group, primary, version, replicas): &(&str, u16, u64, &[u16])| {
            let route = Route { primary: at(primary), version: *version, replicas: replicas.iter().map(at).collect() };
            ((*group).to_owned(), route)
        };
        RoutingTable {
            cluster: Some("c".to_owned()),
            routes: routes.iter().map(route).collect(),
            ..RoutingTable::default()
        }
    }

    #[test]
    fn reads_keep_their_replica_while_it_reconnects_after_a_switch() {
        let before = table(&[("a", 1, 1, &[2, 3])]);
        let mut filter = SettleFilter::new(SettlePolicy::AddedReplicas, &PACE, before);
        let switched = table(&[("a", 2, 2, &[])]);
        assert!(filter.update(&switched, Instant(0)));
        assert!(!filter.update(&switched, Instant(4_999)));
        assert_eq!(filter.take().routes, table(&[("a", 2, 2, &[3])]).routes);
        assert!(filter.release(Instant(5_000)), "it has not reconnected");
        assert_eq!(filter.take().routes, switched.routes);
    }

    #[test]
    fn reads_do_not_leave_a_reconnecting_replica_for_the_former_primary_unless_it_fails() {
        let before = table(&[("a", 1, 1, &[2, 3])]);
        let mut filter = SettleFilter::new(SettlePolicy::AddedReplicas, &PACE, before);
        filter.update(&table(&[("a", 2, 2, &[])]), Instant(0));
        let mut demoted = table(&[("a", 2, 2, &[1])]);
        filter.update(&demoted, Instant(10));
        assert_eq!(filter.take().routes, table(&[("a", 2, 2, &[1, 3])]).routes);
        let third = table(&[("a", 3, 0, &[])]).routes["a"].primary;
        demoted.unreadable.insert("a".to_owned(), [third].into());
        assert!(filter.update(&demoted, Instant(20)) && !filter.is_holding());
        assert_eq!(filter.take().routes, demoted.routes);
    }

    #[test]
    fn a_change_waits_for_the_debounce_time() {
        let mut pacer = Pacer::new(PACE);
        assert_eq!(pacer.due(), None);
        pacer.changed(Instant(1_000));
        assert_eq!(pacer.due(), Some(Instant(1_030)));
        pacer.changed(Instant(1_020));
        assert_eq!(pacer.due(), Some(Instant(1_050)));
    }

    #[test]
    fn a_long_burst_is_applied_at_the_longest_debounce() {
        let mut pacer = Pacer::new(PACE);
        for at in (1_000..1_200).step_by(20) {
            pacer.changed(Instant(at));
        }
        assert_eq!(pacer.due(), Some(Instant(1_200)));
    }

    fn begun(kind: SwitchKind, began_at: u64) -> OpenSwitch {
        let began_at = Instant(began_at);
        OpenSwitch { kind, began_at }
    }

    #[test]
    fn a_change_waits_for_switches_that_have_begun() {
        let mut pacer = Pacer::new(PACE);
        pacer.set_open_switches([begun(SwitchKind::Failover, 990)].iter());
        assert_eq!(pacer.due(), None);
        pacer.changed(Instant(1_000));
        assert_eq!(pacer.due(), Some(Instant(1_190)), "it may never end");
        pacer.set_open_switches([begun(SwitchKind::Failover, 1_050)].iter());
        assert_eq!(pacer.due(), Some(Instant(1_200)), "never longer than the longest debounce");
        pacer.changed(Instant(1_080));
        pacer.set_open_switches([].iter());
        assert_eq!(pacer.due(), Some(Instant(1_110)));
    }

    #[test]
    fn a_pool_that_moves_by_plan_costs_one_restart() {
        let mut pacer = Pacer::new(PACE);
        let mut open: Vec<_> = (0..20).map(|_| begun(SwitchKind::Coordinated, 1_000)).collect();
        for at in (1_100..).step_by(50).take(20) {
            open.pop();
            pacer.set_open_switches(open.iter());
            pacer.changed(Instant(at));
            assert_eq!(pacer.due().unwrap() <= Instant(at), open.is_empty(), "{at}");
        }
        pacer.set_open_switches([begun(SwitchKind::Coordinated, 2_060)].iter());
        assert_eq!(pacer.due(), Some(Instant(3_100)), "the first one waits for 2 s at most");
    }

    #[test]
    fn there_is_a_pause_between_restarts() {
        let mut pacer = Pacer::new(PACE);
        pacer.changed(Instant(1_000));
        pacer.applied(Instant(1_040), Duration::ZERO);
        assert_eq!(pacer.due(), None);
        pacer.changed(Instant(1_100));
        assert_eq!(pacer.due(), Some(Instant(2_040)));
        pacer.changed(Instant(9_000));
        pacer.applied(Instant(9_000), Duration::from_millis(2_500));
        assert_eq!(pacer.due(), None);
        pacer.changed(Instant(9_100));
        assert_eq!(pacer.due(), Some(Instant(11_500)), "the service manager asks for more");
    }

    #[test]
    fn a_change_without_a_restart_does_not_delay_the_next_one() {
        let mut pacer = Pacer::new(PACE);
        pacer.changed(Instant(1_000));
        pacer.unchanged();
        pacer.changed(Instant(1_100));
        assert_eq!(pacer.due(), Some(Instant(1_130)));
    }

    #[test]
    fn refused_changes_are_retried_with_growing_pauses() {
        let mut pacer = Pacer::new(PACE);
        pacer.changed(Instant(0));
        let mut now = pacer.due().unwrap();
        let mut pauses = Vec::new();
        for _ in 0..9 {
            pacer.refused(now);
            let next = pacer.due().unwrap();
            pauses.push(next.since(now) / 1_000);
            now = next;
        }
        assert_eq!(pauses, [1, 2, 4, 8, 16, 32, 60, 60, 60]);
    }

    #[test]
    fn a_new_change_after_refusals_is_tried_soon() {
        let mut pacer = Pacer::new(PACE);
        pacer.changed(Instant(0));
        for _ in 0..9 {
            pacer.refused(Instant(100_000));
        }
        pacer.changed(Instant(110_000));
        assert_eq!(pacer.due(), Some(Instant(110_030)));
        pacer.refused(Instant(110_030));
        pacer.changed(Instant(110_040));
        assert_eq!(pacer.due(), Some(Instant(111_030)), "but not without any pause");
    }

    #[test]
    fn a_new_primary_does_not_wait_where_only_replicas_settle() {
        let mut settling = SettleFilter::new(SettlePolicy::Replicas, &PACE, RoutingTable::default());
        assert!(settling.update(&table(&[("g", 1, 1, &[2])]), Instant(0)), "new");
        assert!(!settling.update(&table(&[("g", 1, 1, &[])]), Instant(10)), "replicas");
        assert_eq!((settling.is_holding(), settling.next_release()), (true, Some(Instant(5_010))));
        assert!(settling.update(&table(&[("g", 2, 2, &[])]), Instant(20)), "primary");
        assert_eq!(settling.take(), &table(&[("g", 2, 2, &[])]));
        assert_eq!((settling.is_holding(), settling.next_release()), (false, None));
    }

    #[test]
    fn where_all_changes_settle_the_last_addresses_are_passed_on_after_settle_ms() {
        let mut settling = SettleFilter::new(SettlePolicy::All, &PACE, table(&[("g", 1, 1, &[2])]));
        assert!(!settling.update(&table(&[("g", 2, 2, &[])]), Instant(1_000)));
        assert!(!settling.update(&table(&[("g", 2, 3, &[])]), Instant(3_000)), "the same addresses");
        assert_eq!(settling.next_release(), Some(Instant(6_000)));
        assert!(!settling.update(&table(&[("g", 2, 3, &[1])]), Instant(5_000)), "other addresses");
        assert!(!settling.release(Instant(9_999)));
        assert!(settling.release(Instant(10_000)));
        assert_eq!(settling.take(), &table(&[("g", 2, 3, &[1])]));
    }

    #[test]
    fn an_unsettled_primary_is_applied_together_with_other_changes() {
        let start = table(&[("a", 1, 1, &[2]), ("b", 5, 1, &[6]), ("c", 7, 1, &[8])]);
        let mut settling = SettleFilter::new(SettlePolicy::All, &PACE, start);
        assert!(!settling.update(&table(&[("a", 1, 1, &[]), ("b", 5, 1, &[6]), ("c", 7, 1, &[8])]), Instant(0)));
        let now = table(&[("a", 1, 1, &[]), ("b", 6, 2, &[]), ("c", 7, 1, &[])]);
        assert!(!settling.update(&now, Instant(4_000)));
        assert!(settling.release(Instant(5_000)), "a has settled");
        let taken = table(&[("a", 1, 1, &[]), ("b", 6, 2, &[]), ("c", 7, 1, &[8])]);
        assert_eq!(settling.take(), &taken, "the replicas of c have not settled");
        assert_eq!(settling.next_release(), Some(Instant(9_000)));
        assert!(settling.release(Instant(9_000)));
        assert_eq!(settling.take(), &now);
    }

    #[test]
    fn addresses_that_change_back_are_no_change() {
        let mut settling = SettleFilter::new(SettlePolicy::All, &PACE, table(&[("g", 1, 1, &[2])]));
        assert!(!settling.update(&table(&[("g", 1, 1, &[])]), Instant(0)));
        assert!(!settling.update(&table(&[("g", 1, 1, &[2])]), Instant(100)));
        assert_eq!(settling.next_release(), None);
        assert!(!settling.release(Instant(99_000)));
    }

    #[test]
    fn an_unstable_group_does_not_delay_others() {
        let start = table(&[("a", 1, 1, &[2]), ("b", 5, 1, &[6])]);
        let mut settling = SettleFilter::new(SettlePolicy::All, &PACE, start);
        settling.update(&table(&[("a", 2, 2, &[]), ("b", 5, 1, &[])]), Instant(0));
        let mut flips = (500..5_000).step_by(500).enumerate();
        assert!(flips.all(|(at, ms)| {
            let b: &[u16] = if at % 2 == 0 { &[7] } else { &[] };
            !settling.update(&table(&[("a", 2, 2, &[]), ("b", 5, 1, b)]), Instant(ms as u64))
        }));
        assert!(settling.release(Instant(5_000)));
        assert_eq!(settling.take(), &table(&[("a", 2, 2, &[]), ("b", 5, 1, &[6])]));
    }

    #[test]
    fn the_cluster_is_told_when_the_proxy_may_restart_again() {
        let mut pacer = Pacer::new(PACE);
        assert_eq!(pacer.cooldown_until(Instant(5)), None);
        pacer.applied(Instant(1_000), Duration::from_millis(2_500));
        assert_eq!(pacer.cooldown_until(Instant(1_000)), Some(Instant(3_500)));
        assert_eq!(pacer.cooldown_until(Instant(3_500)), None);
        pacer.applied(Instant(4_000), Duration::from_secs(60));
        assert_eq!(pacer.cooldown_until(Instant(4_000)), Some(Instant(12_000)));
    }
}
