//! Slot migration in batches: which slots go next, how an atomic migration is monitored, and when
//! keys may move.

use cfgserver_model::defects::{self, Mutation};
use cfgserver_model::{
    AtomicMigration, AtomicMigrationProtocol, ClusterWork, DurationMs, FailureFlag, InstanceInfo, ObservedClusterNode,
    RedisClusterSnapshot, RunId, ShardNumber, SlotBatch, SlotMove, SlotRoute, SlotWork, Slots, Timestamp,
};

use cfgserver_state::MIGRATION_SAFETY_LEVEL;

use super::{epochs, eviction_blocker, format_blocker, free_memory, memory_blocker, primary_for};
use crate::{ClusterDecision, ClusterInput, ClusterOrder, OrderKind};

/// Maximum number of attempts per batch.
const TRIES_MAX: u32 = 3;
/// Backoff after the first attempt. Doubles with each one.
const AGAIN_MS: DurationMs = 1_000;
/// Approximate maximum size of an atomic migration, since one that fails is repeated as a whole.
const ATOMIC_BYTES_MAX: u64 = 8 << 30;
/// Allowed key size per millisecond of `cluster-node-timeout`. A key blocks both nodes while it
/// moves, at about 75 MB/s; this keeps that below a quarter of the timeout.
const BIG_BYTES_PER_TIMEOUT_MS: u64 = 20 << 10;
/// The size above which no key is copied with `DUMP` or `MIGRATE`, which block clients.
pub const BIG_KEY_BYTES: u64 = 100 << 20;
/// An atomic migration is cancelled when a target that evicts has no room for this much more.
const RESERVE_BYTES: u64 = 256 << 10;
/// Valkey migrates atomically as the user of its replicas, and only reports a lost connection if that user may not write.
const ATOMIC_ADVICE: &str = "If the nodes replicate as a dedicated user (masteruser), that user needs permission to write all keys. \
                             Or migrate key by key: reshard without --atomic, and without migrate-atomically in the fleet file";
/// Time between two snapshots while a node is silent.
const SLOW_POLL_MS: DurationMs = crate::NODE_QUERY_TIMEOUT_MS + 200;
/// How long slots that another program opened are left to it.
const OPEN_MS: DurationMs = 2_000;
/// For how long after its promotion a successor's pause is renewed. Work that is blocked must not stop a shard's writes for good.
const RENEWED_MS: DurationMs = 10_000;

/// A step that needs further queries beyond the snapshot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SlotJob {
    /// Measure the slots, and make a plan.
    Plan,
    /// Check which of these slots can move, and record those as the batch.
    Begin(SlotBatch),
    /// Continue the key-by-key migration of the recorded slots.
    Continue,
    /// Check that these slots of an atomic batch have arrived whole, and end the batch.
    Verify(Slots),
}

/// Returns the key size above which a slot is not migrated key by key.
pub fn big_key_bytes(picture: &RedisClusterSnapshot) -> u64 {
    BIG_KEY_BYTES.min(picture.node_timeout_ms.saturating_mul(BIG_BYTES_PER_TIMEOUT_MS))
}

fn ends_of<'a>(picture: &'a RedisClusterSnapshot, route: &SlotRoute) -> [Option<&'a ObservedClusterNode>; 2] {
    [picture.primary(route.from), primary_for(picture, &route.to)].map(|found| found.map(|(_, node)| node))
}

/// Starts the next batch of a planned move. Only slots that are still on the planned source are
/// moved.
pub(super) fn begin(input: &ClusterInput<'_>, work: &SlotWork, planned: &SlotMove) -> ClusterDecision {
    let picture = input.snapshot;
    let [from, to] = ends_of(picture, &planned.route);
    let there = from.map(|from| planned.slots.intersection(&from.slots)).unwrap_or_default();
    let Some((from, to)) = from.zip(to).filter(|(from, to)| !there.is_empty() && from.address != to.address) else {
        return ClusterDecision::record(input.work_with(|slots| _ = slots.remove_from_plan(&planned.slots)));
    };
    if let Some(why) = [from, to].into_iter().find_map(|node| not_ready(picture, node)) {
        return why;
    }
    if let Some(why) = epochs::raise_blocker(picture, to) {
        return ClusterDecision::Blocked(why);
    }
    if input.is_drained(to.address) {
        return ClusterDecision::Blocked(format!("{} is on a drained host", to.address));
    }
    let Some((giver, taker)) = from.report().zip(to.report()) else {
        return ClusterDecision::Idle;
    };
    let unfit = format_blocker(picture, (from.address, giver), (to.address, taker), []);
    let can_be_atomic = giver.atomic_migration_protocol_with(taker).is_some();
    let (giver, taker) = (&giver.instance_info, &taker.instance_info);
    if let Some(why) = unfit.or_else(|| memory_blocker(to.address, taker, planned.bytes_of(&there))) {
        return ClusterDecision::record(input.work_with(|slots| slots.fail(why)));
    }
    // Sizes are estimates, and a target evicts without warning, so limit a batch to half of its free memory.
    let half_free = free_memory(taker).filter(|_| taker.memory.evicts).map(|free| free / 2);
    let bytes_max = half_free.map_or(ATOMIC_BYTES_MAX, |half| half.clamp(1, ATOMIC_BYTES_MAX));
    let allows_atomic = work.migration(input.cluster.config.migration).allows_atomic();
    // Redis does not fail over a primary without slots, so a new shard quickly gets a first batch of one slot.
    let most = match to.shard {
        None => 1,
        Some(_) => planned.slots.count() / planned.bytes.div_ceil(bytes_max).max(1),
    };
    ClusterDecision::job(SlotJob::Begin(SlotBatch {
        slots: there.lowest(most.max(1)),
        route: Some(planned.route.clone()),
        is_atomic: allows_atomic && can_be_atomic,
        at: input.times.log,
        source: Some(giver.run_id.clone()),
        target: recorded_target(input, taker),
        evicted_keys: half_free.map(|_| taker.evicted_keys),
        ..SlotBatch::default()
    }))
}

fn recorded_target(input: &ClusterInput<'_>, target: &InstanceInfo) -> Option<RunId> {
    (input.state.header().level >= MIGRATION_SAFETY_LEVEL).then(|| target.run_id.clone())
}

/// Returns why slots cannot leave or reach a primary now. A replica that is down is not waited for.
fn not_ready(picture: &RedisClusterSnapshot, node: &ObservedClusterNode) -> Option<ClusterDecision> {
    let address = node.address;
    if !node.report().is_some_and(|answers| answers.info.is_ok) {
        return Some(ClusterDecision::Blocked(format!("{address} is not serving clients yet")));
    }
    let mut replicas = node.shard.into_iter().flat_map(|shard| picture.replicas(shard));
    let (_, behind) = replicas.find(|(_, replica)| replica.is_up() && !replica.is_in_sync_with(node))?;
    let copies = behind.info().is_some_and(|info| info.sync_in_progress || info.loading);
    let why = format!("{}, a replica of {address}, is not in sync", behind.address);
    Some(if copies { ClusterDecision::InProgress(why) } else { ClusterDecision::Blocked(why) })
}

/// Plans the next step of the recorded batch.
pub(crate) fn continue_batch(input: &ClusterInput<'_>, slots: &SlotWork, batch: &SlotBatch) -> ClusterDecision {
    match &batch.route {
        Some(route) if batch.is_atomic => watch_migration(input, slots, batch, route),
        _ => move_keys(input, batch),
    }
}

fn pause(input: &ClusterInput<'_>, batch: &SlotBatch) -> Option<ClusterDecision> {
    let ms = AGAIN_MS << batch.tries.checked_sub(1)?.min(TRIES_MAX - 1);
    let why = || format!("retrying slots {}: {}", batch.slots, batch.fault);
    (input.since(batch.at) < ms).then(|| ClusterDecision::Blocked(why()))
}

fn move_keys(input: &ClusterInput<'_>, batch: &SlotBatch) -> ClusterDecision {
    let picture = input.snapshot;
    let [from, to] = batch.route.as_ref().map_or([None; 2], |route| ends_of(picture, route));
    // A lost shard outside the route has no keys of slots that were checked for strays, so it must not keep them open.
    let is_apart = |shard| batch.route.is_some() && [from, to].iter().flatten().all(|end| end.shard != Some(shard));
    if let Some(why) = input.missing_primary_except(|shard| is_apart(shard) && input.is_stuck(shard)) {
        let mut ends = [from, to].into_iter().flatten();
        return ends.find_map(|end| hold_writes(input, end)).unwrap_or(ClusterDecision::Blocked(why));
    }
    if let Some(to) = to.filter(|to| !to.is_up() && !is_known_empty(picture, batch)) {
        return ClusterDecision::Blocked(format!("{} may have keys in slots {}: start it", to.address, batch.slots));
    }
    let is_urgent = !picture.disputed.is_empty() || !picture.uncovered.is_empty();
    let is_early = input.since(batch.at) < OPEN_MS && batch.tries == 0 && !is_urgent;
    if batch.route.is_none() && (is_early || picture.reachable_nodes().any(|(_, answers)| answers.is_migrating)) {
        return ClusterDecision::InProgress("another program may still be migrating slots".to_owned());
    }
    pause(input, batch).unwrap_or(ClusterDecision::job(SlotJob::Continue))
}

/// Whether the dead primary of a new shard had no key, by its replicas.
fn is_known_empty(picture: &RedisClusterSnapshot, batch: &SlotBatch) -> bool {
    let id = batch.route.as_ref().map(|route| &route.to);
    let replicas = picture.reachable_nodes().filter(|(_, its)| its.view.own.primary.as_ref() == id);
    let is_down = id.and_then(|id| picture.nodes.get(id)?.down_ms()).is_some();
    is_down && replicas.map(|(_, its)| its.instance_info.keys).max() == Some(0)
}

/// Returns the work with a note of the pause, if the successor of a shard's primary must not take writes before the leader has seen it.
///
/// A source's successor does not know that keys have left, and would let clients recreate them. Valkey's does, but there clients reach a
/// target's successor before the keys that it lacks are put back.
pub(crate) fn holding_work(
    input: &ClusterInput<'_>,
    shard: ShardNumber,
    successor: &InstanceInfo,
) -> Option<ClusterWork> {
    let batch = input.cluster.work.slots.as_ref()?.batch.as_ref().filter(|batch| !batch.is_atomic)?;
    let [from, to] = ends_of(input.snapshot, batch.route.as_ref()?);
    let end = if successor.release.replicates_open_slots() { to } else { from };
    let is_needed = end?.shard == Some(shard) && successor.accepts_write_pause();
    let batch = SlotBatch { holds_writes: true, ..batch.clone() };
    (is_needed && !defects::is_on(Mutation::SuccessorTakesWrites))
        .then(|| input.work_with(|slots| slots.batch = Some(batch)))
}

/// Pauses writes on the replicas of a dead source or target, from before an election until the slots are in order again.
fn hold_writes(input: &ClusterInput<'_>, end: &ObservedClusterNode) -> Option<ClusterDecision> {
    if end.is_up() {
        return None;
    }
    let shard = end.shard?;
    let (dead, _) = input.snapshot.primary(shard)?;
    let may_be_replaced = is_election_near(input.snapshot, end);
    let mut work = None;
    let mut orders = Vec::new();
    for (_, node) in input.snapshot.replicas(shard) {
        let Some(answers) = node.report() else { continue };
        let info = &answers.instance_info;
        // Pause only if the primary seems dead: a pause also blocks replication from a live one.
        let is_flagged = answers.view.line(dead).is_some_and(|line| line.failing != FailureFlag::No);
        if (!info.primary_link_up || is_flagged || may_be_replaced)
            && let Some(holding) = holding_work(input, shard, info)
        {
            work = Some(holding);
            orders.push(ClusterOrder::new(node.address, answers, OrderKind::HoldWrites(OrderKind::HOLD_MS)));
        }
    }
    Some(ClusterDecision::record_and_order(work?, orders))
}

/// Returns the order that keeps the writes of a promoted replica paused, whatever else the leader does in this turn.
///
/// Several turns can pass between the election and the next job, and each of them waits for the dead host.
pub fn renewed_pause(input: &ClusterInput<'_>) -> Option<ClusterOrder> {
    let batch = input.cluster.work.slots.as_ref()?.batch.as_ref().filter(|batch| batch.holds_writes)?;
    ends_of(input.snapshot, batch.route.as_ref()?).into_iter().flatten().find_map(|end| {
        if end.role_ms >= RENEWED_MS || input.orders_blocker().is_some() {
            return None;
        }
        let report = end.report()?;
        holding_work(input, end.shard?, &report.instance_info)?;
        Some(ClusterOrder::new(end.address, report, OrderKind::HoldWrites(OrderKind::HOLD_MS)))
    })
}

/// Whether the peers of a primary flag it about now, if its host has died. The election can then be over before the next snapshot.
fn is_election_near(picture: &RedisClusterSnapshot, primary: &ObservedClusterNode) -> bool {
    // Peers count the timeout from their first unanswered ping, which they send within half a timeout.
    let timeout_ms = picture.node_timeout_ms;
    let flagged_ms = timeout_ms.saturating_sub(SLOW_POLL_MS)..timeout_ms + timeout_ms / 2 + SLOW_POLL_MS;
    let last = primary.last.as_ref();
    last.is_some_and(|last| flagged_ms.contains(&picture.at.since(last.at)))
}

/// Records a failed attempt to move keys. After `TRIES_MAX` attempts the batch is rolled back; if
/// that fails too, the slots are left as they are.
pub fn record_batch_failure(slots: &mut SlotWork, why: String, now: Timestamp) {
    let Some(batch) = &mut slots.batch else { return };
    (batch.tries, batch.at) = (batch.tries + 1, now);
    if batch.tries < TRIES_MAX {
        if !batch.turns_back {
            batch.fault = why;
        }
    } else if batch.turns_back {
        let left = batch.slots.clone();
        slots.ends = None;
        slots.fail(format!("{why}; slots {left} may be open"));
        slots.finish(&left, &Slots::default());
    } else {
        roll_back_batch(slots, why);
    }
}

/// Rolls the batch back: keys that have left their owner return, and the work ends as failed.
pub fn roll_back_batch(slots: &mut SlotWork, why: String) {
    if let Some(batch) = &mut slots.batch {
        (batch.turns_back, batch.tries, batch.source) = (true, 0, None);
        batch.fault.clone_from(&why);
    }
    slots.fail(why);
}

fn watch_migration(
    input: &ClusterInput<'_>,
    slots: &SlotWork,
    batch: &SlotBatch,
    route: &SlotRoute,
) -> ClusterDecision {
    let picture = input.snapshot;
    let primaries = picture.reachable_nodes().filter(|(_, its)| its.view.own.primary.is_none());
    let listed = primaries.flat_map(|(node, its)| its.migrations.iter().map(move |one| (node, its, one)));
    let listed = Vec::from_iter(listed.filter(|(.., one)| !one.slots.intersection(&batch.slots).is_empty()));
    let with_fault = |fault: &str| SlotBatch { fault: fault.to_owned(), ..batch.clone() };
    let unrest = input.instability();
    let [from, to] = ends_of(picture, route);
    if let Some((node, its, one)) = listed.iter().find(|(.., one)| one.is_running && one.is_initiator) {
        let full = to.and_then(|to| {
            let info = to.info().filter(|info| info.memory.evicts)?;
            let evicts = batch.evicted_keys.and_then(|before| eviction_blocker(to.address, before, info));
            evicts.or_else(|| memory_blocker(to.address, info, RESERVE_BYTES))
        });
        if let Some(why) = full.filter(|_| slots.ends.is_none()) {
            return ClusterDecision::record(input.work_with(|slots| slots.fail(why)));
        }
        // Cancel a failed migration once the cluster is stable, because Redis would retry it forever.
        let is_over = slots.ends.is_some() || one.has_failed && unrest.is_none();
        let Some(way) = its.instance_info.release.atomic_migration_protocol().filter(|_| is_over) else {
            return unrest.map_or_else(
                || ClusterDecision::InProgress(format!("migrating slots {}", batch.slots)),
                ClusterDecision::Blocked,
            );
        };
        let batch = with_fault(if one.error.is_empty() { &batch.fault } else { &one.error });
        let order = ClusterOrder::new(node.address, its, OrderKind::CancelMigration(way));
        return ClusterDecision::record_and_order(input.work_with(|slots| slots.batch = Some(batch)), vec![order]);
    }
    let winding_up = listed.iter().find(|(.., one)| one.is_running);
    if let Some(why) = unrest.or_else(|| Some(format!("{} is still involved in a migration", winding_up?.0.address))) {
        return ClusterDecision::Blocked(why);
    }
    let [left, arrived] =
        [from, to].map(|node| node.map(|node| batch.slots.intersection(&node.slots)).unwrap_or_default());
    let finished = |slots: &mut SlotWork| slots.finish(&batch.slots, &arrived);
    let goes_on = !left.is_empty() && slots.ends.is_none();
    let Some((from, to)) = from.zip(to).filter(|(_, to)| goes_on && to.down_ms().is_none()) else {
        return match arrived.is_empty() {
            true => ClusterDecision::record(input.work_with(finished)),
            false => ClusterDecision::job(SlotJob::Verify(arrived)),
        };
    };
    let said = |one: &&AtomicMigration| one.has_failed && one.is_initiator && !one.error.is_empty();
    let fault = listed.iter().map(|(.., one)| *one).find(said).filter(|_| batch.tries > 0);
    let batch = with_fault(fault.map_or(&batch.fault, |one| &one.error));
    if batch.tries >= TRIES_MAX {
        let why = format!(
            "slots {left} could not be migrated to {} in {TRIES_MAX} attempts: {}. {ATOMIC_ADVICE}",
            to.address, batch.fault
        );
        return ClusterDecision::record(input.work_with(|slots| {
            slots.fail(why);
            finished(slots);
        }));
    }
    let waits = pause(input, &batch).or_else(|| [from, to].into_iter().find_map(|node| not_ready(picture, node)));
    waits.or_else(|| start(input, batch, left, [from, to])).unwrap_or(ClusterDecision::Idle)
}

fn start(
    input: &ClusterInput<'_>,
    mut batch: SlotBatch,
    slots: Slots,
    [from, to]: [&ObservedClusterNode; 2],
) -> Option<ClusterDecision> {
    let (giver, taker) = (from.report()?, to.report()?);
    let Some(way) = giver.atomic_migration_protocol_with(taker) else {
        // Plan the batch again: a successor runs another release, or a module was loaded, so it cannot be atomic.
        return Some(ClusterDecision::record(input.work_with(|slots| slots.batch = None)));
    };
    let kind = OrderKind::Migrate { way, slots, to: taker.view.id.clone() };
    let order = match way {
        AtomicMigrationProtocol::Redis => ClusterOrder::new(to.address, taker, kind),
        AtomicMigrationProtocol::Valkey => ClusterOrder::new(from.address, giver, kind),
    };
    (batch.tries, batch.at) = (batch.tries + 1, input.times.log);
    batch.target = recorded_target(input, &taker.instance_info);
    let work = input.work_with(|slots| slots.batch = Some(batch));
    Some(ClusterDecision::record_and_order(work, vec![order]))
}
