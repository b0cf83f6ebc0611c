//! Slot status of a Redis Cluster: uncovered, disputed, open and migrating slots, and the largest
//! and hottest.

use cfgserver_model::text::{count, format_duration, format_size_progress, shell};
use cfgserver_model::{
    DurationMs, NotableSlots, ObservedClusterNode, RedisClusterSnapshot, SlotGoal, SlotWorkAbort, Slots,
};
use cfgserver_redis_cluster::{ClusterInput, primary_for};
use serde::{Deserialize, Serialize};

use super::findings::Findings;
use crate::status::Kind;

/// Grace period for open slots and disagreements. Gossip takes a moment, and `redis-cli --cluster
/// reshard` opens one slot after another.
const PASSING_MS: DurationMs = 5_000;
/// How long a migration waits before its note says what for.
const SHOWN_WAIT_MS: DurationMs = 1_000;

/// Progress of a slot migration.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", default)]
pub struct SlotChange {
    /// Human-readable purpose of the migration.
    pub goal: String,
    /// How long the migration has been running, in milliseconds.
    pub since_ms: DurationMs,
    pub slots_moved: u64,
    pub slots_left: u64,
    pub bytes_moved: u64,
    pub bytes_left: u64,
    /// First and last slot of each range in flight between the primaries `from` and `to`.
    pub moving: Vec<(u16, u16)>,
    pub from: String,
    pub to: String,
}

impl SlotChange {
    pub(super) fn of(input: &ClusterInput<'_>) -> Option<Self> {
        let (picture, work) = (input.snapshot, input.cluster.work.slots.as_ref()?);
        let route = work.batch.as_ref().and_then(|batch| batch.route.as_ref());
        let ends = [
            route.and_then(|route| picture.primary(route.from)),
            route.and_then(|route| primary_for(picture, &route.to)),
        ];
        let [from, to] = ends.map(|end| end.map(|(_, node)| node.address.to_string()).unwrap_or_default());
        Some(Self {
            goal: work.goal.to_string(),
            since_ms: input.times.log.0.saturating_sub(work.since.0),
            slots_moved: work.moved.count(),
            slots_left: work.remaining_slots().count(),
            bytes_moved: work.moved_bytes,
            bytes_left: work.remaining_bytes(),
            moving: work.batch.iter().flat_map(|batch| batch.slots.ranges()).collect(),
            from,
            to,
        })
    }
}

/// Returns the slots of a cfgserver migration that is proceeding normally. Nodes are polled one
/// after another, so such a slot may appear to have no owner, or two.
pub(super) fn in_healthy_migration(input: &ClusterInput<'_>) -> Slots {
    let picture = input.snapshot;
    let is_well = picture.open_ms < PASSING_MS && picture.primaries().all(|(.., node)| node.is_up());
    let work = input.cluster.work.slots.as_ref();
    let work = work.filter(|work| is_well && work.goal != SlotGoal::Close);
    work.map(|work| Slots::union([&work.moved, &work.remaining_slots()])).unwrap_or_default()
}

pub(super) fn most_notable(picture: &RedisClusterSnapshot) -> NotableSlots {
    let all = || picture.notable.values().copied();
    let largest = all().max_by_key(|one| (one.largest_slot_bytes, one.largest_slot_keys));
    let hottest = all().max_by_key(|one| (one.hottest_slot_cpu_ms, one.hottest_slot)).unwrap_or_default();
    NotableSlots {
        hottest_slot: hottest.hottest_slot,
        hottest_slot_cpu_ms: hottest.hottest_slot_cpu_ms,
        ..largest.unwrap_or_default()
    }
}

fn slots(slots: &Slots) -> String {
    format!("{} {slots}", if slots.count() == 1 { "slot" } else { "slots" })
}

impl Findings<'_> {
    pub(super) fn slots(&mut self) {
        let (picture, name, passing) =
            (self.input.snapshot, &self.input.cluster.name, in_healthy_migration(self.input));
        let [uncovered, disputed, open] =
            [&picture.uncovered, &picture.disputed, &picture.open].map(|slots| slots.without(&passing));
        let having = |has: &dyn Fn(&ObservedClusterNode) -> bool| {
            let nodes = picture.nodes.values().filter(|node| has(node)).take(2);
            Vec::from_iter(nodes.map(|node| node.address.to_string())).join(" and ")
        };
        if !uncovered.is_empty() {
            let text = "uncovered: not assigned to any node".to_owned();
            self.problem(Kind::ClusterSlotsUncovered, slots(&uncovered), text);
        }
        if !disputed.is_empty() {
            let owners = having(&|node| !Slots::overlapping([&node.slots, &disputed]).is_empty());
            let text = format!("disputed: claimed by {owners}: cfgserver redis-cluster close {}", shell::operand(name));
            self.problem(Kind::ClusterSlotsDisputed, slots(&disputed), text);
        }
        if !open.is_empty() {
            let nodes = having(&|node| node.report().is_some_and(|answers| !answers.view.marks.is_empty()));
            match picture.open_ms >= PASSING_MS {
                true => {
                    let text = format!(
                        "open for {} at {nodes}: a migration has not finished: cfgserver redis-cluster close {}",
                        format_duration(picture.open_ms),
                        shell::operand(name)
                    );
                    self.problem(Kind::ClusterSlotsOpen, slots(&open), text);
                }
                false => self.note(Kind::ClusterSlotsOpen, slots(&open), format!("open at {nodes}")),
            }
        }
        let disagreeing = picture.disagreeing.iter().filter_map(|id| picture.nodes.get(id));
        // A primary comes first, because `close` can correct it.
        let first = disagreeing.min_by_key(|node| node.slots.is_empty());
        if let Some(first) = first.filter(|_| picture.disagree_ms >= PASSING_MS && passing.is_empty()) {
            let (what, since) = (count(picture.disagreeing.len() as u64, "node"), format_duration(picture.disagree_ms));
            let mut text =
                format!("in disagreement with the others about slots or nodes for {since}, such as {}", first.address);
            let wrong = first.report().map(|report| picture.misattributed_slots(&report.view)).unwrap_or_default();
            if !wrong.is_empty() {
                text += &format!(", which does not know the owner of {}", slots(&wrong));
                if !first.slots.is_empty() {
                    text += &format!(": cfgserver redis-cluster close {}", shell::operand(name));
                }
            }
            self.problem(Kind::ClusterNodesDisagree, what, text);
        }
    }

    pub(super) fn slot_work(&mut self) {
        let (cluster, name) = (self.input.cluster, &self.input.cluster.name);
        if let Some(change) = SlotChange::of(self.input) {
            let (moved, all) = (change.slots_moved, change.slots_moved + change.slots_left);
            let mut text = format!("{} for {}", change.goal, format_duration(change.since_ms));
            if all > 0 {
                let bytes = format_size_progress(change.bytes_moved, change.bytes_moved + change.bytes_left);
                text += &format!(": {moved} of {} migrated, {bytes}", count(all, "slot"));
            }
            if !change.to.is_empty() {
                text +=
                    &format!("; now migrating {} from {} to {}", slots(&change.moving.into()), change.from, change.to);
            }
            if let Some(why) = self.input.snapshot.waits.first()
                && self.input.snapshot.waits_ms >= SHOWN_WAIT_MS
            {
                text += &format!("; waiting: {why}");
            }
            self.note(Kind::ClusterSlotsMove, "slots".to_owned(), text);
        }
        let Some(halted) = &cluster.work.halted else { return };
        let text = match halted.goal {
            SlotGoal::Close => halted.to_string(),
            _ => format!("{halted}. To continue: cfgserver maintenance resume {}", shell::operand(name)),
        };
        match halted.end {
            SlotWorkAbort::Cancelled => self.note(Kind::ClusterChangeCancelled, "slots".to_owned(), text),
            SlotWorkAbort::Failed(_) => {
                let text = format!("{text}. To leave it as is: cfgserver maintenance cancel {}", shell::operand(name));
                self.problem(Kind::ClusterChangeGivenUp, "slots".to_owned(), text);
            }
        }
    }
}
