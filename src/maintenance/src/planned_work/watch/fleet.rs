//! Context of one planned-work poll: its inputs, its budget of moves, and the resulting steps.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use cfgserver_model::defects::{self, Mutation};
use cfgserver_model::{Address, ClockReading, DurationMs, Group, GroupId, Instant, ReadOverride};
use cfgserver_redis_cluster::HostShards;
use cfgserver_state::{Command, State};

use super::{FleetObservations, LAGS, PlannedStep, own_on, silence_text};
use crate::planned_work::DrainRow;
use crate::planned_work::MoveCause;
use crate::planned_work::instances::{GroupView, is_dead, out_of_sync};
use crate::planned_work::placement::GroupSightings;

/// Longest wait for the proxies to move reads off a replica that is about to be promoted. After that it is promoted under them.
const SHED_READS_TIMEOUT_MS: DurationMs = 10_000;

/// Inputs and accumulated steps of one planned-work poll.
pub(crate) struct ReconcilePass<'a> {
    pub(crate) state: &'a State,
    pub(crate) seen: &'a dyn FleetObservations,
    pub(crate) times: ClockReading,
    pub(crate) now: Instant,
    /// How many more moves may start in this poll.
    pub(crate) move_budget: usize,
    pub(crate) steps: Vec<PlannedStep>,
}

/// Reasons for waiting, each with the groups, instances or proxies that it applies to.
#[derive(Default)]
pub(crate) struct GroupedReasons(pub(crate) BTreeMap<String, Vec<String>>);

impl GroupedReasons {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn add(&mut self, what: impl ToString, why: impl ToString) {
        self.0.entry(why.to_string()).or_default().push(what.to_string());
    }

    pub(crate) fn lines(self) -> Vec<String> {
        let line = |(why, what): (String, Vec<String>)| match what.as_slice() {
            [one] => format!("{one}: {why}"),
            several => format!("{} and {} more: {why}", several[0], several.len() - 1),
        };
        self.0.into_iter().map(line).collect()
    }
}

impl<'a> ReconcilePass<'a> {
    /// Returns the view of one group.
    pub(crate) fn view<'b>(&'b self, group: &'b Group, seen: &'b GroupSightings) -> GroupView<'b> {
        GroupView::new(self.state, group, seen, self.times, self.now)
    }

    /// Whether all instances on a host are down.
    pub(crate) fn is_down(&self, host: IpAddr, shards: &HostShards) -> bool {
        let groups = self.state.groups_on(host).into_iter().filter_map(|id| self.state.group(id));
        let verdicts = groups.flat_map(|group| {
            let seen = self.seen.sightings(group.id);
            let own = own_on(group, host).map(|(address, _)| seen.get(address).is_some_and(is_dead));
            own.collect::<Vec<bool>>()
        });
        let mut verdicts = verdicts.chain((shards.nodes > 0).then_some(shards.down == shards.nodes));
        verdicts.next().is_some_and(|first| first && verdicts.all(|is_dead| is_dead))
    }

    /// Returns the proxies that still use former primaries of these groups.
    pub(crate) fn lagging_proxies(&self, groups: &BTreeSet<GroupId>, ignored: &BTreeSet<String>) -> GroupedReasons {
        let mut reasons = GroupedReasons::default();
        for (proxy, follows) in self.seen.proxies(groups) {
            if !follows && !ignored.contains(&proxy) && !defects::is_on(Mutation::ProxiesLeftBehind) {
                reasons.add(DrainRow::proxy(&proxy), LAGS);
            }
        }
        reasons
    }

    /// Adds the proxies that would miss a move of these groups. Returns whether there are any.
    pub(crate) fn add_unreachable_proxies(
        &self,
        moving: &BTreeSet<GroupId>,
        ignored: &BTreeSet<String>,
        reasons: &mut GroupedReasons,
    ) -> bool {
        let mut silent = self.seen.silent_proxies(moving);
        silent.retain(|proxy, _| !ignored.contains(proxy));
        for (proxy, silence) in &silent {
            reasons.add(DrainRow::proxy(proxy), silence_text(*silence));
        }
        !silent.is_empty()
    }

    /// Returns the proxies that read from a replica and have somewhere else to go.
    fn movable_readers(&self, group: &Group, seen: &GroupSightings, replica: Address) -> impl Iterator<Item = String> {
        let is_alternative = |other: Address| {
            let sheds = self.state.sheds_reads(group, other, self.times.wall);
            other != replica && !sheds && out_of_sync(group, seen, other).is_none()
        };
        let has_alternative = group.replicas().any(|(other, _)| is_alternative(*other));
        let readers = self.seen.readers(replica).into_iter();
        readers.filter_map(move |(proxy, has_fallback)| (has_fallback || has_alternative).then_some(proxy))
    }

    /// Returns a wait reason if a proxy has yet to move its reads off a replica that is drained or leaving.
    pub(crate) fn lingering_reader(
        &self,
        group: &Group,
        seen: &GroupSightings,
        replica: Address,
        ignored: &BTreeSet<String>,
    ) -> Option<String> {
        let mut readers = self.movable_readers(group, seen, replica);
        let proxy = readers.find(|proxy| !ignored.contains(proxy))?;
        let sheds = self.state.sheds_reads(group, replica, self.times.wall);
        sheds.then(|| format!("proxy {proxy} still reads from it"))
    }

    /// Moves reads off a replica before its promotion, which would disconnect them and let read pools write. Returns
    /// whether the promotion may begin.
    fn shed_reads(&mut self, id: GroupId, replica: Address) -> bool {
        let (state, wall) = (self.state, self.times.wall);
        let Some(group) = state.group(id).filter(|_| !self.seen.readers(replica).is_empty()) else {
            return true;
        };
        if self.movable_readers(group, &self.seen.sightings(id), replica).next().is_none() {
            return true;
        }
        let decided = group.members.get(&replica).and_then(|member| member.reads.as_ref());
        match decided.filter(|reads| reads.is_active(wall)) {
            Some(reads) if reads.is_before_promotion() => {
                let left_ms = reads.until.map_or(0, |until| until.0.saturating_sub(wall.0));
                left_ms <= ReadOverride::BEFORE_PROMOTION_MS - SHED_READS_TIMEOUT_MS
            }
            // Never replace an operator's override.
            Some(_) => true,
            None => {
                self.steps.push(PlannedStep::Commit(Command::OverrideReads {
                    name: group.name.clone(),
                    address: replica,
                    reads: Some(ReadOverride::before_promotion(wall)),
                }));
                false
            }
        }
    }

    /// Returns the lagging and unreachable proxies that block the next move of these groups.
    pub(crate) fn proxy_blockers(&self, groups: &BTreeSet<GroupId>) -> GroupedReasons {
        let ignored = BTreeSet::new();
        let mut reasons = self.lagging_proxies(groups, &ignored);
        self.add_unreachable_proxies(groups, &ignored, &mut reasons);
        reasons
    }
}

/// Starts moving a primary, unless the poll's budget is used up or it already moves this group.
pub(crate) fn begin_move(
    fleet: &mut ReconcilePass<'_>,
    group: GroupId,
    to: Address,
    write_loss: bool,
    cause: MoveCause,
) {
    let moves = |step: &PlannedStep| matches!(step, PlannedStep::Move { group: known, .. } if *known == group);
    if fleet.move_budget > 0 && !fleet.steps.iter().any(moves) {
        fleet.move_budget -= 1;
        if fleet.shed_reads(group, to) {
            fleet.steps.push(PlannedStep::Move { group, to, write_loss, cause });
        }
    }
}
