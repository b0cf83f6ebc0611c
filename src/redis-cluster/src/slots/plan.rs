//! Plans a slot goal: which nodes join and leave, which slots move, the expected impact, and any
//! blockers.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use cfgserver_model::text::{count, data_size, format_duration};
use cfgserver_model::{
    Address, BalanceMetric, ClusterNodeId, ClusterNodeReport, MigrationOptions, RedisClusterSnapshot, Shard,
    ShardNumber, SlotGoal, SlotMove, SlotPlan, SlotRoute, SlotSize, SlotSizes, SlotWork, Slots,
};

use super::batches::big_key_bytes;
use super::level::{AIM_PERCENT, SlotOwners};
use super::places::{self, NodesNeeded};
use super::targets::{format_blocker, memory_blocker};
use crate::ClusterInput;
use crate::spares::join_warnings;

/// Maximum gap of empty slots that moves along with its two neighbours on the same route. This
/// keeps ranges few, since clients get all of them in every reply about slots.
const GAP_MAX: usize = 32;
/// Assumed throughput of an atomic migration, for a plan's time estimate. These rates assume a 1
/// Gbit/s link, and a primary that also serves clients.
const ATOMIC_BYTES_PER_MS: u64 = 100_000;
const KEY_BYTES_PER_MS: u64 = 40_000;
const KEYS_PER_MS: u64 = 50;
const SLOTS_PER_MS: u64 = 2;
/// Assumed time of a `CLUSTER SETSLOT` that waits until the replicas have saved it. Each slot takes two on the source and two on the target.
const REPLICATED_SETSLOT_MS: u64 = 5;

/// A slot plan with its blockers and its description for operators.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PlannedSlots {
    pub plan: SlotPlan,
    pub refused: Vec<String>,
    pub lines: Vec<String>,
    /// Whether the shards are balanced afterwards, or need not be.
    pub is_balanced: bool,
}

/// An existing or planned shard.
struct PlannedShard<'a> {
    number: Option<ShardNumber>,
    id: ClusterNodeId,
    address: Address,
    report: &'a ClusterNodeReport,
}

struct SlotPlanner<'a> {
    input: &'a ClusterInput<'a>,
    work: &'a SlotWork,
    /// Slot sizes, indexed by slot number.
    sizes: Vec<SlotSize>,
    sides: Vec<PlannedShard<'a>>,
    described: DescriptionScope,
    planned: PlannedSlots,
}

/// The topics that a plan's description covers.
#[derive(Clone, Copy, PartialEq, Eq)]
enum DescriptionScope {
    NodesAndData,
    /// A new Redis Cluster has no data to move.
    Nodes,
}

/// Whether the plan for a goal may move slots, and so needs their sizes.
pub fn needs_sizes(input: &ClusterInput<'_>, work: &SlotWork) -> bool {
    let wanted = wanted_shards(input, work);
    match work.goal {
        SlotGoal::Close | SlotGoal::Found => false,
        SlotGoal::Even(_) | SlotGoal::EvenShape => true,
        SlotGoal::Shape => wanted.is_some_and(|wanted| wanted != input.snapshot.shards.len()),
    }
}

fn wanted_shards(input: &ClusterInput<'_>, work: &SlotWork) -> Option<usize> {
    let shards = input.cluster.config.shape.shards;
    shards.filter(|_| !work.options.keeps_shards).map(usize::from)
}

/// Plans the node changes and slot moves that reach the goal of `work`.
pub fn plan_slots(input: &ClusterInput<'_>, work: &SlotWork, sizes: &SlotSizes) -> PlannedSlots {
    plan(input, work, sizes, DescriptionScope::NodesAndData)
}

fn plan(input: &ClusterInput<'_>, work: &SlotWork, sizes: &SlotSizes, described: DescriptionScope) -> PlannedSlots {
    let mut planner = SlotPlanner {
        input,
        work,
        sizes: Vec::from_iter((0..Slots::COUNT).map(|slot| sizes.get(&slot).copied().unwrap_or_default())),
        sides: Vec::new(),
        described,
        planned: PlannedSlots { is_balanced: true, ..PlannedSlots::default() },
    };
    if let Err(why) = planner.plan(work.goal) {
        planner.planned.refused.push(why);
    }
    planner.planned
}

/// Plans a new Redis Cluster as if its only node, which has no slots yet, had all of them.
pub fn plan_bootstrap(input: &ClusterInput<'_>) -> PlannedSlots {
    let mut picture = RedisClusterSnapshot::clone(input.snapshot);
    if let Some((id, node)) = picture.nodes.iter_mut().next() {
        (node.shard, node.slots, picture.uncovered) = (Some(1), Slots::all(), Slots::default());
        let (primary, replicas) = (id.clone(), Vec::new());
        picture.shards.insert(1, Shard { primary, replicas });
    }
    let picture = &picture;
    let input = ClusterInput { snapshot: picture, ..*input };
    let work = SlotWork::new(SlotGoal::Shape, input.times.log);
    let mut planned = plan(&input, &work, &SlotSizes::new(), DescriptionScope::Nodes);
    let first = picture.nodes.values().map(|node| format!("first     {}", node.address));
    planned.lines.splice(0..0, first);
    planned
}

impl<'a> SlotPlanner<'a> {
    fn say(&mut self, what: &str, text: String) {
        self.planned.lines.push(format!("{what:9} {text}"));
    }

    fn say_of_data(&mut self, what: &str, text: String) {
        if self.described == DescriptionScope::NodesAndData {
            self.say(what, text);
        }
    }

    fn plan(&mut self, goal: SlotGoal) -> Result<(), String> {
        let (input, picture) = (self.input, self.input.snapshot);
        if !picture.uncovered.is_empty() {
            return Err(format!("slots {} have no owner", picture.uncovered));
        }
        for (number, id, node) in picture.primaries() {
            let (number, id, address) = (Some(number), id.clone(), node.address);
            let report = node.report().ok_or_else(|| format!("{address} is not responding"))?;
            self.sides.push(PlannedShard { number, id, address, report });
        }
        let mut owners = SlotOwners { of_slot: vec![None; self.sizes.len()], leaves: vec![false; self.sides.len()] };
        for (side, (.., node)) in picture.primaries().enumerate() {
            for slot in node.slots.iter() {
                owners.of_slot[usize::from(slot)] = Some(side);
            }
        }
        let measure = match goal {
            SlotGoal::Even(measure) => {
                self.describe_unused_primaries();
                measure
            }
            _ => self.shape(&mut owners).map(|()| BalanceMetric::Memory)?,
        };
        match needs_sizes(input, self.work) {
            true => self.moves(owners, goal, measure),
            false => Ok(()),
        }
    }

    /// Chooses the nodes that join and leave. Of too many shards, those that the fleet file names go,
    /// and then those with the least data.
    fn shape(&mut self, owners: &mut SlotOwners) -> Result<(), String> {
        let (input, picture, shape) = (self.input, self.input.snapshot, self.input.cluster.config.shape);
        let (present, totals) = (self.sides.len(), owners.totals(&self.weights(BalanceMetric::Memory)));
        let shards = wanted_shards(input, self.work).unwrap_or(present);
        let named = if shards < present { places::named_to_leave(input)? } else { Vec::new() };
        let turn = |side: usize| named.iter().position(|shard| Some(*shard) == self.sides[side].number);
        let mut by_size = Vec::from_iter(0..present);
        by_size.sort_by_key(|side| (turn(*side).unwrap_or(usize::MAX), totals[*side], Reverse(*side)));
        for side in by_size.into_iter().take(present.saturating_sub(shards)) {
            owners.leaves[side] = true;
        }
        let usual = picture.shards.values().map(|shard| shard.replicas.len()).max();
        let mut wanted = NodesNeeded {
            lacking: Vec::new(),
            new_shards: shards.saturating_sub(present),
            replicas: shape.replicas.map_or(usual.unwrap_or(0), usize::from),
        };
        for ((number, shard), leaves) in picture.shards.iter().zip(&owners.leaves) {
            let leaving = &mut self.planned.plan.leaving;
            if *leaves {
                let nodes = shard.replicas.iter().chain([&shard.primary]);
                leaving.extend(nodes.map(|id| (id.clone(), Some(*number))));
            } else if shape.replicas.is_some() && !self.work.options.keeps_replicas {
                let surplus = places::surplus(input, *number, wanted.replicas);
                leaving.extend(surplus.into_iter().map(|id| (id, None)));
                wanted.lacking.extend((shard.replicas.len()..wanted.replicas).map(|_| *number));
            }
        }
        self.planned.plan.joining = places::choose(input, &wanted)?;
        for node in self.planned.plan.joining.iter().filter(|node| node.copies.is_none()) {
            let answers = input.joining_node(&node.id, node.address);
            self.sides.push(PlannedShard {
                number: None,
                id: node.id.clone(),
                address: node.address,
                report: answers.ok_or_else(|| format!("{} is not responding", node.address))?,
            });
            owners.leaves.push(false);
        }
        if let Some(why) = places::min_replicas_blocker(input, &self.planned.plan) {
            return Err(why);
        }
        self.describe_nodes();
        if shards < 3 && shape.shards.is_some() {
            self.say("warning", "with fewer than 3 shards, Redis cannot fail over a dead primary".to_owned());
        }
        Ok(())
    }

    /// Names the primaries without slots, which an operator has usually added in order to reshard onto them.
    fn describe_unused_primaries(&mut self) {
        let picture = self.input.snapshot;
        let unused: Vec<String> = picture
            .reachable_nodes()
            .filter(|(node, report)| node.shard.is_none() && report.view.own.primary.is_none())
            .map(|(node, _)| node.address.to_string())
            .collect();
        if unused.is_empty() {
            return;
        }
        let text = format!(
            "{}: a primary without slots gets none here. Set shards = {} for {} in the fleet file, and run cfgserver apply",
            unused.join(", "),
            picture.shards.len() + 1,
            self.input.cluster.name
        );
        self.say("unused", text);
    }

    fn describe_nodes(&mut self) {
        let (picture, plan) = (self.input.snapshot, self.planned.plan.clone());
        let list = |addresses: Vec<Address>| Vec::from_iter(addresses.iter().map(Address::to_string)).join(", ");
        for side in 0..self.sides.len() {
            let PlannedShard { number, id, address, .. } = &self.sides[side];
            let replicas = plan.joining.iter().filter(|node| node.copies.as_ref() == Some(id));
            let (replicas, address) = (list(replicas.map(|node| node.address).collect()), *address);
            match (*number, replicas.is_empty()) {
                (None, true) => self.say("new", format!("{address}, without a replica")),
                (None, false) => self.say("new", format!("{address} with {replicas}")),
                (Some(number), false) => self.say("replicas", format!("{replicas} for shard {number}")),
                (Some(_), true) => {}
            }
        }
        let leaving = plan.leaving.keys().filter_map(|id| picture.nodes.get(id));
        if !plan.leaving.is_empty() {
            let leaving = list(leaving.map(|node| node.address).collect());
            self.say("leaving", format!("{leaving}: emptied, then kept as spares"));
        }
        let mut leaving = plan.leaving.iter().filter(|(_, after)| after.is_some());
        let migrates = |id| picture.nodes.get(id)?.report()?.settings.allow_replica_migration;
        if leaving.any(|(id, _)| migrates(id) == Some(true)) {
            let text = "cluster-allow-replica-migration yes: they may first request a full resync from another shard";
            self.say("warning", text.to_owned());
        }
        let joining = Vec::from_iter(plan.joining.iter().map(|node| node.address));
        for warning in join_warnings(self.input, &joining, None) {
            self.say("warning", warning);
        }
    }

    fn weights(&self, measure: BalanceMetric) -> Vec<u64> {
        let weight = |size: &SlotSize| match measure {
            BalanceMetric::Memory => size.bytes,
            BalanceMetric::Load => size.cpu_us.unwrap_or(0),
        };
        self.sizes.iter().map(weight).collect()
    }

    fn migration(&self) -> MigrationOptions {
        self.work.migration(self.input.cluster.config.migration)
    }

    fn is_atomic_between(&self, one: &PlannedShard<'_>, other: &PlannedShard<'_>) -> bool {
        let protocol = one.report.atomic_migration_protocol_with(other.report);
        protocol.is_some() && self.migration().allows_atomic()
    }

    fn is_atomic(&self) -> bool {
        self.sides.iter().all(|side| self.is_atomic_between(side, &self.sides[0]))
    }

    /// Returns why a slot cannot be moved.
    fn pinned(&self, slot: usize, is_atomic: bool) -> Option<String> {
        let known = self.work.pinned.as_ref();
        let known = known.filter(|(slots, _)| u16::try_from(slot).is_ok_and(|slot| slots.contains(slot)));
        let largest = self.sizes[slot].largest_key;
        let is_big = !is_atomic && largest > big_key_bytes(self.input.snapshot);
        let big = || format!("slot {slot} has a key of {}, which would block both nodes", data_size(largest));
        known.map(|(_, why)| why.clone()).or_else(|| is_big.then(big))
    }

    fn moves(&mut self, mut owners: SlotOwners, goal: SlotGoal, measure: BalanceMetric) -> Result<(), String> {
        let (weights, before, is_atomic) = (self.weights(measure), owners.of_slot.clone(), self.is_atomic());
        let is_resized = owners.leaves.contains(&true) || self.sides.iter().any(|side| side.number.is_none());
        let extremes = owners.extremes(&weights);
        let movable = (0..weights.len()).rev().filter(|slot| self.pinned(*slot, is_atomic).is_none());
        let (mut full, empty): (Vec<usize>, Vec<usize>) = movable.partition(|slot| weights[*slot] > 0);
        if measure == BalanceMetric::Load {
            // Move slots with a high load per byte first: they balance the most for the least data.
            let sum = |weights: &[u64]| weights.iter().copied().map(u128::from).sum::<u128>();
            let (load, bytes) = (sum(&weights), sum(&self.weights(BalanceMetric::Memory)));
            full.sort_by_key(|slot| {
                u128::from(weights[*slot]) * bytes < 2 * load * u128::from(self.sizes[*slot].bytes)
            });
        }
        if is_resized || !owners.is_even(&weights) {
            owners.rebalance(&weights, &full, AIM_PERCENT);
        }
        let (least, most) = owners.extremes(&weights);
        if !is_resized && most - least >= extremes.1 - extremes.0 {
            owners.of_slot.clone_from(&before);
        }
        match goal {
            SlotGoal::Even(_) => self.fill_gaps(&before, &mut owners.of_slot),
            // Spread the empty slots too, because future keys are distributed by slot count.
            _ if is_resized || !owners.is_even(&vec![1; weights.len()]) => {
                owners.rebalance(&vec![1; weights.len()], &empty, 100);
            }
            _ => {}
        }
        self.planned.is_balanced = owners.is_even(&weights);
        self.describe_totals(measure, extremes, owners.extremes(&weights));
        let left = owners.of_slot.iter().position(|owner| owner.is_some_and(|owner| owners.leaves[owner]));
        if let Some(slot) = left {
            let why = self.pinned(slot, is_atomic).unwrap_or_default();
            return Err(format!("a shard cannot hand over all its slots: {why}"));
        }
        self.collect_moves(&before, &owners.of_slot);
        self.describe_big_keys(is_atomic);
        let (picture, moves) = (self.input.snapshot, &self.planned.plan.moves);
        let targets = BTreeSet::from_iter(moves.iter().filter_map(|one| picture.nodes.get(&one.route.to)?.shard));
        let replicas = targets.into_iter().flat_map(|shard| picture.replicas(shard));
        for (_, node) in replicas.filter(|(_, node)| node.last.is_none()) {
            let risk = "is down, and its version is unknown. If it is older, it may drop these keys when it returns";
            self.say("warning", format!("{} {risk}", node.address));
        }
        Ok(())
    }

    fn fill_gaps(&self, before: &[Option<usize>], after: &mut [Option<usize>]) {
        let moved = Vec::from_iter((0..before.len()).filter(|slot| before[*slot] != after[*slot]));
        for pair in moved.windows(2) {
            let (first, last) = (pair[0], pair[1]);
            let is_free = |slot: usize| self.sizes[slot].keys == 0 && before[slot] == before[first];
            let is_same_way = (before[first], after[first]) == (before[last], after[last]);
            if is_same_way && last - first <= GAP_MAX && (first + 1..last).all(is_free) {
                let taker = after[first];
                after[first..last].fill(taker);
            }
        }
    }

    fn collect_moves(&mut self, before: &[Option<usize>], after: &[Option<usize>]) {
        let mut ways: BTreeMap<(usize, usize), Vec<u16>> = BTreeMap::new();
        for (slot, way) in (0..Slots::COUNT).zip(before.iter().zip(after)) {
            if let (Some(from), Some(to)) = way
                && from != to
            {
                ways.entry((*from, *to)).or_default().push(slot);
            }
        }
        let (mut gets, mut ms, mut atomic) = (vec![0; self.sides.len()], 0_u64, 0);
        // Report each unfit target once, however many shards give it slots.
        let mut unfit_takers = BTreeSet::new();
        for ((from, to), slots) in ways {
            let sizes = || slots.iter().map(|slot| self.sizes[usize::from(*slot)]);
            let (bytes, keys) = (sizes().map(|size| size.bytes).sum(), sizes().map(|size| size.keys).sum::<u64>());
            let (giver, taker) = (&self.sides[from], &self.sides[to]);
            gets[to] += bytes;
            let joining = self.planned.plan.joining.iter().filter(|node| node.copies.as_ref() == Some(&taker.id));
            let joining =
                joining.filter_map(|node| Some((node.address, self.input.joining_node(&node.id, node.address)?)));
            let target = (taker.address, taker.report);
            let fault = format_blocker(self.input.snapshot, (giver.address, giver.report), target, joining)
                .or_else(|| memory_blocker(taker.address, &taker.report.instance_info, gets[to]));
            let fault = fault.filter(|_| unfit_takers.insert(to));
            self.planned.refused.extend(fault);
            let is_atomic = self.is_atomic_between(giver, taker);
            atomic += u64::from(is_atomic);
            let waits_for_replicas = |report: &&ClusterNodeReport| {
                let info = &report.instance_info;
                info.release.replicates_setslot() && info.replicas.len() + info.named_replicas.len() > 0
            };
            let round_trips = 2 * [giver.report, taker.report].into_iter().filter(waits_for_replicas).count() as u64;
            let slots_ms = slots.len() as u64 / SLOTS_PER_MS + slots.len() as u64 * round_trips * REPLICATED_SETSLOT_MS;
            let unlimited_ms: u64 = match is_atomic {
                true => bytes / ATOMIC_BYTES_PER_MS,
                false => bytes / KEY_BYTES_PER_MS + keys / KEYS_PER_MS + slots_ms,
            };
            ms += unlimited_ms.max(self.migration().rate.map_or(0, |rate| rate.ms_for(bytes)));
            let route = SlotRoute { from: giver.number.unwrap_or_default(), to: taker.id.clone() };
            let slots = Slots::of(slots);
            self.planned.plan.moves.push(SlotMove { route, slots, bytes });
        }
        self.describe_moves(ms, atomic);
    }

    fn describe_totals(&mut self, measure: BalanceMetric, before: (u64, u64), after: (u64, u64)) {
        let all = self.weights(measure).iter().sum::<u64>().max(1);
        let shown = |weight: u64| match measure {
            BalanceMetric::Memory => data_size(weight),
            BalanceMetric::Load => format!("{} %", u128::from(weight) * 100 / u128::from(all)),
        };
        let (what, most, least) = match measure {
            BalanceMetric::Memory => ("memory", "fullest", "emptiest"),
            BalanceMetric::Load => ("load", "busiest", "idlest"),
        };
        let then = match (before == after, self.planned.is_balanced) {
            (true, true) => ": balanced".to_owned(),
            (true, false) => ": no movable slot would improve the balance".to_owned(),
            (false, _) => format!("; then {} and {}", shown(after.1), shown(after.0)),
        };
        self.say_of_data(what, format!("{most} shard {}, {least} {}{then}", shown(before.1), shown(before.0)));
    }

    fn describe_moves(&mut self, ms: u64, atomic: u64) {
        let moves = &self.planned.plan.moves;
        let (steps, bytes) = (moves.len() as u64, moves.iter().map(|one| one.bytes).sum());
        let slots: u64 = moves.iter().map(|one| one.slots.count()).sum();
        let pauses = format!("writes to them wait up to 0.2 s, {}", count(atomic, "time"));
        let how = match atomic {
            _ if steps == 0 => return,
            0 => "key by key; writes wait up to 50 ms, and longer behind a large key".to_owned(),
            _ if atomic == steps => format!("atomically; {pauses}"),
            _ => format!("{atomic} atomically and the others key by key; {pauses}"),
        };
        let (size, time, steps) =
            (data_size(bytes), format_duration(ms.div_ceil(1_000).max(1) * 1_000), count(steps, "step"));
        let rate = self.migration().rate.map(|rate| format!(" at {rate}/s")).unwrap_or_default();
        let text = format!("{slots} of {} move with {size} in {steps}: about {time}{rate}, {how}", Slots::COUNT);
        self.say_of_data("slots", text);
    }

    fn describe_big_keys(&mut self, is_atomic: bool) {
        let limit = big_key_bytes(self.input.snapshot);
        let moving = Slots::union(self.planned.plan.moves.iter().map(|one| &one.slots));
        let big = (0..Slots::COUNT).filter(|slot| self.sizes[usize::from(*slot)].largest_key > limit);
        let big = Slots::of(big.filter(|slot| !is_atomic || moving.contains(*slot)));
        let fate = match is_atomic {
            true => "they move too, because the servers move slots atomically",
            false => "these slots are not moved, because such a key blocks both nodes while it moves key by key",
        };
        if !big.is_empty() {
            let noun = if big.count() == 1 { "slot" } else { "slots" };
            self.say("big keys", format!("above {}, in {noun} {big}: {fate}", data_size(limit)));
        }
    }
}
