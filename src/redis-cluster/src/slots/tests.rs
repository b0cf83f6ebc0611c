//! The steps of one slot, the choice of slots, the plans, and the steps of the work. `h2` is host 2, and `#4` the id of node 4.

use cfgserver_model::{
    AofState, AtomicMigration, BalanceMetric, ClusterShape, Lineage, LoadedKeys, ReplicaLine, Role, ServerRelease,
    SlotGoal, SlotMove, SlotOptions, SlotRoute, SlotSize, SlotSizes, SlotWork, Slots, Timestamp,
};

use super::level::{AIM_PERCENT, SlotOwners};
use super::{
    NodeSlotView, SlotIntent, SlotJob, SlotStep, adopt_slot_plan, next_slot_step, plan_slots, renewed_pause,
    unsettled_slots,
};
use crate::testing::{ClusterTestCase, MockCluster, at, check, id};
use crate::{ClusterDecision, next_step};

/// Nodes 0, 1 and 2 in a word each: the owner that it names, `<` if it imports, `>N` if it migrates, `h` if it hides keys, and a `k` for each key.
fn slot(text: &str) -> Vec<NodeSlotView> {
    let digit = |text: &str| text.chars().next()?.to_digit(10).map(|digit| digit as usize);
    let node = |(epoch, word): (u64, &str)| NodeSlotView {
        owner: digit(word),
        imports: word.contains('<'),
        migrates: word.split_once('>').map(|(_, to)| digit(to)),
        sends_to: word.split_once('>').and_then(|(_, to)| digit(to)),
        hides_keys: word.contains('h'),
        keys: word.matches('k').count() as u64,
        epoch,
    };
    (1..).zip(text.split(' ')).map(node).collect()
}

#[test]
#[rustfmt::skip]
fn the_next_step_of_a_slot_follows_from_what_the_primaries_say() {
    let closes = SlotIntent::default();
    let ends = SlotIntent { to: Some(1), ..closes };
    let moves = SlotIntent { opens_at: Some(0), ..ends };
    let back = SlotIntent { rolls_back: true, ..ends };
    for (name, wish, nodes, expected) in [
        ("it is opened", moves, "0k 0 0", "Mark([(1, Importing(0))])"),
        ("then at the owner", moves, "0k 0< 0", "Mark([(0, Migrating(1))])"),
        ("keys move", moves, "0>1k 0<k 0", "Carry { from: 0, to: 1 }"),
        ("none is left", moves, "0>1 0<k 0", "Take([(1, Importing(0)), (1, Node(1))])"),
        ("the others are told", moves, "0>1 1k 0", "Tell([(0, Node(1)), (2, Node(1))])"),
        ("it has arrived", moves, "1 1k 1", "Closed(1)"),
        ("it is not where the plan saw it", moves, "2 2 2k", "Closed(2)"),
        ("another program sends it elsewhere", moves, "0>2k 0 0<", "Carry { from: 0, to: 2 }"),
        ("cancelled before it is open", ends, "0k 0< 0", "Tell([(1, Stable)])"),
        ("cancelled when keys may arrive", ends, "0>1k 0< 0", "Carry { from: 0, to: 1 }"),
        ("the owner has failed over", ends, "0k ?<k 0", "Mark([(1, Node(0)), (1, Importing(0))])"),
        ("the taker has failed over", ends, "0>?k 0k 0", "Mark([(1, Importing(0))])"),
        ("both have", ends, "0k 0k 0", "Mark([(1, Importing(0))])"),
        ("keys come back", back, "0>1k 0<k 0", "Mark([(0, Stable)])"),
        ("and then", back, "0k 0<k 0", "Carry { from: 1, to: 0 }"),
        ("one whose keys have all left goes on", back, "0>1 0<k 0", "Take([(1, Importing(0)), (1, Node(1))])"),
        ("only the owner has a mark", closes, "0>1k 0 0", "Mark([(0, Stable)])"),
        ("its keys are hidden at the taker", closes, "0>1k 0k 0", "Mark([(1, Importing(0))])"),
        ("the taker would not count them", closes, "0>1k 0h 0", "Mark([(1, Importing(0))])"),
        ("each names the other", closes, "1 0<k 0", "Take([(1, Importing(0)), (1, Node(1))])"),
        ("a third node has keys", closes, "1 1k 1k", "Mark([(2, Stable), (2, Importing(1))])"),
        ("two owners: the lower epoch gives", closes, "0k 1k 0", "Mark([(0, Migrating(1))])"),
        ("its keys move before it gives up", closes, "0>1k 1k 0", "Carry { from: 0, to: 1 }"),
        ("no node is named", closes, "? ? ?", "Lost"),
    ] {
        assert_eq!(format!("{:?}", next_slot_step(&slot(nodes), wish)), expected, "{name}");
    }
}

/// Every state of three nodes with up to one key each.
#[test]
fn no_node_takes_a_slot_of_which_its_owner_has_keys() {
    let words = ["0", "1", "2"]
        .map(|owner| ["", "<", ">0", ">1", ">2"].map(|mark| ["", "k"].map(|keys| format!("{owner}{mark}{keys}"))));
    let words = words.as_flattened().as_flattened();
    for number in 0..words.len().pow(3) {
        let text =
            [1, words.len(), words.len().pow(2)].map(|unit| words[number / unit % words.len()].as_str()).join(" ");
        let nodes = slot(&text);
        if let SlotStep::Take(_) = next_slot_step(&nodes, SlotIntent::default()) {
            let loses_keys = |(at, node): (usize, &NodeSlotView)| node.owner == Some(at) && node.keys > 0;
            assert!(!nodes.iter().enumerate().any(loses_keys), "{text}");
        }
    }
}

#[test]
fn shards_become_even_by_about_the_fewest_bytes() {
    let mut chance = 1_u64;
    let mut draw = |below: u64| {
        chance = chance.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (chance >> 33) % below
    };
    for _ in 0..50 {
        let (shards, new, leaving) = (2 + draw(5) as usize, draw(3) as usize, draw(2) as usize);
        let scales = Vec::from_iter((0..shards).map(|_| 1 + draw(4)));
        let before = Vec::from_iter((0..2_000).map(|slot| Some(slot * shards / 2_000)));
        let weights = Vec::from_iter(before.iter().flatten().map(|shard| 1 + draw(1_000) * scales[*shard]));
        let mut owners =
            SlotOwners { of_slot: before.clone(), leaves: (0..shards + new).map(|shard| shard < leaving).collect() };
        let (totals, all) = (owners.totals(&weights), weights.iter().sum::<u64>());
        owners.rebalance(&weights, &Vec::from_iter(0..2_000), AIM_PERCENT);
        assert!(owners.is_even(&weights) && owners.totals(&weights)[..leaving].iter().all(|total| *total == 0));
        // `equal` is the weight that would have to move to make all shards exactly equal.
        let mean = all / (shards + new - leaving) as u64;
        let equal: u64 = totals[leaving..].iter().map(|total| mean.saturating_sub(*total)).sum();
        let moved = (0..2_000).filter(|slot| before[*slot] != owners.of_slot[*slot]);
        assert!(moved.map(|slot| weights[slot]).sum::<u64>() <= equal + all / 100);
    }
}

/// Each slot has one key of 1 KiB, and those of shard 1 have three.
fn sizes() -> SlotSizes {
    let size = |keys| SlotSize { keys, bytes: keys << 10, largest_key: 1 << 10, cpu_us: None };
    (0..Slots::COUNT).map(|slot| (slot, size(if slot < 5_000 { 3 } else { 1 }))).collect()
}

fn shape(bench: &mut MockCluster, shards: u16, replicas: u16) {
    let (shards, replicas) = (Some(shards), Some(replicas));
    bench.configure(|config| config.shape = ClusterShape { shards, replicas });
}

fn release(bench: &mut MockCluster, release: &ServerRelease) {
    (1..=8).for_each(|node| bench.info(node).release = release.clone());
}

fn atomically(bench: &mut MockCluster, to: &ServerRelease) {
    release(bench, to);
    bench.configure(|config| config.migration.atomic = true);
}

/// Each primary lists its replica as connected.
fn replicated(bench: &mut MockCluster, to: &ServerRelease) {
    release(bench, to);
    for node in 1..=3 {
        let address = at(node + 3);
        bench.info(node).replicas = vec![ReplicaLine { address, offset: 0 }];
    }
}

/// The recorded work, or else new work.
fn goal(bench: &MockCluster) -> SlotWork {
    let goal = match bench.cluster().config.shape.shards {
        Some(_) => SlotGoal::Shape,
        None => SlotGoal::Even(BalanceMetric::Memory),
    };
    let recorded = bench.cluster().work.slots.clone();
    recorded.unwrap_or_else(|| SlotWork::new(goal, Timestamp(0)))
}

/// The work begins, and leaves one of the two numbers alone.
fn keeping(bench: &mut MockCluster, keeps_shards: bool) {
    let mut work = bench.cluster().work.clone();
    let options = SlotOptions { keeps_shards, keeps_replicas: !keeps_shards, ..SlotOptions::default() };
    work.begin_slot_work(goal(bench).with_options(options));
    bench.put_work(work);
}

/// Shard 1 has the replicas 4 on host 2, and 8 on host 4.
fn second_replica(bench: &mut MockCluster) {
    bench.meet(8);
    bench.make_replica(8, 1);
    shape(bench, 3, 1);
}

fn evicting(bench: &mut MockCluster, node: u8, limit: u64) {
    let memory = &mut bench.info(node).memory;
    (memory.limit, memory.evicts) = (limit, true);
}

#[rustfmt::skip]
const PLANS: &[ClusterTestCase] = &[
    ("a resharding", |_| {}, "memory    fullest shard 14.6 MiB, emptiest 4.8 MiB; then 9.0 MiB and 8.3 MiB; slots     19.. move with 5.6 MiB in 2 steps: about .., key by key;.."),
    ("a primary without slots", |b| b.meet(7), "unused    h3:7007: a primary without slots gets none here. Set shards = 4 for carts ..; memory .."),
    ("atomic", |b| atomically(b, &ServerRelease::valkey("9.0.1")), "..atomically; writes to them wait up to 0.2 s, 2 times"),
    ("a module of Valkey", |b| { atomically(b, &ServerRelease::valkey("9.0.1")); b.info(2).module_blocks_atomic_migration = true }, "..1 atomically and the others key by key;.."),
    ("databases of Valkey", |b| { atomically(b, &ServerRelease::valkey("9.0.1")); b.answers(2).settings.databases = Some(2) }, "..1 atomically and the others key by key.."),
    ("a module of Redis", |b| { atomically(b, &ServerRelease::redis("8.4.0")); b.info(2).module_blocks_atomic_migration = true }, "..2 times"),
    ("too little memory", |b| b.info(2).memory.limit = 4 << 20, "refused: h2:7002 has only 3.0 MiB free below maxmemory.."),
    ("an older release", |b| b.info(2).release = ServerRelease::redis("6.2.6"), "refused: h2:7002 cannot accept keys: it runs Redis 6.2.6, and h1:7001 7.0.15"),
    ("an older replica", |b| b.info(5).release = ServerRelease::redis("6.2.6"), "refused: h3:7005, a replica of h2:7002, cannot accept keys: it runs Redis 6.2.6.."),
    ("even while it is down", |b| { b.info(5).release = ServerRelease::redis("6.2.6"); b.poll(); b.kill(5) }, "refused: h3:7005, a replica of.."),
    ("an older replica of the source", |b| b.info(4).release = ServerRelease::redis("6.2.6"), "memory .."),
    ("a newer replica", |b| b.info(5).release = ServerRelease::redis("8.4.0"), "memory .."),
    ("too few databases", |b| b.answers(1).last_database = Some(3), "refused: h2:7002 cannot accept keys: it has 1 database, and h1:7001 has keys in database 3.."),
    ("key by key on request", |b| { atomically(b, &ServerRelease::valkey("9.0.1")); b.configure(|config| config.migration.key_by_key = true) }, "..s, key by key;.."),
    ("Valkey waits for replicas", |b| replicated(b, &ServerRelease::valkey("8.1.0")), "..about 40 s, key by key;.."),
    ("Valkey without replicas", |b| release(b, &ServerRelease::valkey("8.1.0")), "..about 2 s, key by key;.."),
    ("Redis does not wait for them", |b| replicated(b, &ServerRelease::redis("8.2.0")), "..about 2 s, key by key;.."),
    ("a rate", |b| { atomically(b, &ServerRelease::valkey("9.0.1")); b.configure(|config| config.migration.rate = "100kb/s".parse().ok()) }, "..about 58 s at 100kb/s, key by key;.."),
    ("the named shard leaves", |b| { shape(b, 2, 1); b.configure(|config| config.remove_first = vec![at(4)]) }, "leaving   h1:7001, h2:7004:.."),
    ("a mistyped one", |b| { shape(b, 2, 1); b.configure(|config| config.remove_first = vec![at(7)]) }, "refused: h3:7007 in remove-first is not in any shard of carts"),
    ("only replicas change", |b| { shape(b, 2, 0); keeping(b, true) }, "leaving   h2:7004, h3:7005, h1:7006: emptied, then kept as spares"),
    ("only shards change", |b| { shape(b, 2, 0); keeping(b, false) }, "leaving   h2:7002, h3:7005: emptied.."),
    ("the second replica leaves", second_replica, "leaving   h4:7008:.."),
    ("unless the first one is drained", |b| { second_replica(b); b.drain(2) }, "leaving   h2:7004:.."),
    ("writes need both", |b| { second_replica(b); b.answers(1).settings.min_replicas_to_write = 2 }, "refused: h1:7001 has min-replicas-to-write 2, and would refuse all writes with 1 replica"),
    ("writes need one", |b| { second_replica(b); b.answers(1).settings.min_replicas_to_write = 1 }, "leaving   h4:7008:.."),
    ("a spare that evicts", |b| { shape(b, 4, 1); evicting(b, 8, 1 << 30) }, "..warning   h4:7008 has a maxmemory-policy that evicts keys, has a maxmemory of only 1.0 GiB, unlike h1:7001;.."),
    ("the shape that it has", |b| shape(b, 3, 1), ""),
    ("one more shard", |b| shape(b, 4, 1), "new       h4:7008 with h3:7007; memory .."),
    ("a node that was added by hand", |b| { shape(b, 4, 1); b.meet(7) }, "new       h3:7007 with h4:7008; .."),
    ("too few spares", |b| shape(b, 5, 1), "refused: this needs 4 spares, and no host may have two nodes of the same shard; found 2 on 2 hosts: add more to spares"),
    ("an unfit spare", |b| { shape(b, 4, 1); b.info(7).keys = 1 }, "refused: this needs 2 spares..; h3:7007 has 1 key: .."),
    ("the emptiest shard leaves", |b| shape(b, 2, 1), "leaving   h2:7002, h3:7005: emptied, then kept as spares; warning .."),
    ("no replicas", |b| shape(b, 3, 0), "leaving   h2:7004, h3:7005, h1:7006: emptied, then kept as spares"),
];

#[test]
fn a_plan_shows_its_cost_or_what_speaks_against_it() {
    check(PLANS, |bench| {
        let planned = plan_slots(&bench.scene(), &goal(bench), &sizes());
        match planned.refused.first() {
            Some(why) => format!("refused: {why}"),
            None => planned.lines.join("; "),
        }
    });
}

#[rustfmt::skip]
const UNSETTLED: &[ClusterTestCase] = &[
    ("all agree", |_| {}, "0"),
    ("a primary names another owner", |b| { let line = b.peer_line(2, 1); line.slots = line.slots.without(&Slots::of([7])) }, "1"),
    ("a replica, which takes no SETSLOT", |b| b.peer_line(5, 1).slots = Slots::default(), "0"),
];

#[test]
fn close_tells_a_primary_the_owner_that_it_has_missed() {
    check(UNSETTLED, |bench| unsettled_slots(bench.scene().snapshot).count().to_string());
}

#[test]
fn a_big_key_moves_only_atomically() {
    let cases: &[ClusterTestCase] =
        &[("key by key", |_| {}, "stays"), ("atomic", |b| atomically(b, &ServerRelease::redis("8.4.0")), "moves")];
    check(cases, |bench| {
        let mut sizes = sizes();
        sizes.get_mut(&4_999).unwrap().largest_key = 1 << 30;
        let moves = plan_slots(&bench.scene(), &goal(bench), &sizes).plan.moves;
        let fate = if moves.iter().any(|one| one.slots.contains(4_999)) { "moves" } else { "stays" };
        fate.to_owned()
    });
}

/// Takes the next step as far as the record goes, and returns it in words.
fn step(bench: &mut MockCluster) -> String {
    bench.poll();
    let step = match next_step(&bench.scene(), true) {
        ClusterDecision::Idle => return "rest".to_owned(),
        ClusterDecision::Blocked(why) | ClusterDecision::InProgress(why) => return format!("wait: {why}"),
        ClusterDecision::Step(step) => step,
    };
    let (work, mut words) = match step.job.map(|job| *job) {
        Some(SlotJob::Plan) => {
            (adopt_slot_plan(&bench.scene(), plan_slots(&bench.scene(), &goal(bench), &sizes())), "plan".to_owned())
        }
        Some(SlotJob::Begin(batch)) => {
            let words = format!("begin {}", batch.slots.count());
            (bench.scene().work_with(|work| work.batch = Some(batch)), words)
        }
        Some(SlotJob::Continue) => return "keys".to_owned(),
        Some(SlotJob::Verify(_)) => return "verify".to_owned(),
        None => (step.work.map_or_else(|| bench.scene().work(), |work| *work), "record".to_owned()),
    };
    words.extend(work.halted.as_ref().map(|halted| format!(": {halted}")));
    words.extend(step.orders.iter().map(|order| format!("; {} {}", order.address.port - 7_000, order.kind)));
    bench.put_work(work);
    words
}

/// The work begins, and takes so many steps.
fn work(bench: &mut MockCluster, steps: usize) {
    let mut work = bench.cluster().work.clone();
    work.begin_slot_work(goal(bench));
    bench.put_work(work);
    (0..steps).for_each(|_| _ = step(bench));
}

fn cancel(bench: &mut MockCluster) {
    let mut work = bench.cluster().work.clone();
    work.cancel();
    bench.put_work(work);
}

/// Redis 8.4 has begun to import at node 2.
fn importing(bench: &mut MockCluster, has_failed: bool) {
    atomically(bench, &ServerRelease::redis("8.4.0"));
    work(bench, 3);
    let batch = bench.cluster().work.slots.as_ref().unwrap().batch.clone().unwrap();
    bench.answers(2).migrations = vec![AtomicMigration {
        slots: batch.slots,
        is_running: true,
        is_initiator: true,
        has_failed,
        error: "buffer is full".to_owned(),
    }];
}

fn arrive(bench: &mut MockCluster) {
    importing(bench, false);
    let moved = bench.answers(2).migrations.remove(0).slots;
    bench.update_all_views(1, |line| line.slots = line.slots.without(&moved));
    bench.update_all_views(2, |line| line.slots = Slots::union([&line.slots, &moved]));
}

fn come_back_alone(bench: &mut MockCluster) {
    bench.revive(1);
    bench.update_all_views(1, |line| line.primary = None);
    (bench.info(1).role, bench.info(1).keys) = (Role::Primary, 0);
}

/// Node 1 dies while slots move, and comes back with the keys of a snapshot. Its successor took over at offset 100 of history `last`.
fn come_back_with(bench: &mut MockCluster, history: &str, offset: u64) {
    bench.promote(4, 1);
    bench.kill(1);
    work(bench, 1);
    cancel(bench);
    step(bench);
    come_back_alone(bench);
    for (node, history, offset) in [(1, history, offset), (4, "last", 100)] {
        let (replid, replid2) = (format!("of{node}").into(), Some(history.into()));
        let info = bench.info(node);
        (info.lineage, info.second_offset) = (Some(Lineage { replid, replid2 }), offset);
    }
    (bench.info(1).keys, bench.info(1).loaded) = (7, LoadedKeys::Snapshot(20));
}

/// Node 5 replaces the target of the batch.
fn replace_target(bench: &mut MockCluster) {
    work(bench, 2);
    bench.promote(5, 2);
    bench.kill(2);
    step(bench);
}

/// The target is replaced on this release, and the batch is completed. Returns the slots of the batch.
fn complete_without_target(bench: &mut MockCluster, version: &ServerRelease) -> Slots {
    release(bench, version);
    replace_target(bench);
    bump(bench, 1);
    bump(bench, 5);
    complete_batch(bench, 1, 5)
}

fn complete_batch(bench: &mut MockCluster, from: u8, to: u8) -> Slots {
    let moved = bench.cluster().work.slots.as_ref().unwrap().batch.clone().unwrap().slots;
    bench.update_all_views(from, |line| line.slots = line.slots.without(&moved));
    bench.update_all_views(to, |line| line.slots = Slots::union([&line.slots, &moved]));
    bench.poll();
    let work = bench.scene().work_with(|work| work.finish(&moved, &moved));
    bench.put_work(work);
    moved
}

/// The slots of the replaced target have moved back, and only they are planned to move again.
fn hold_slots(bench: &mut MockCluster) {
    let slots = complete_without_target(bench, &ServerRelease::valkey("9.0.0"));
    step(bench);
    assert_eq!(complete_batch(bench, 5, 1), slots);
    let route = SlotRoute { from: 1, to: id(5) };
    let work = bench.scene().work_with(|work| work.plan.moves = vec![SlotMove { route, slots, bytes: 1 }]);
    bench.put_work(work);
}

fn silence_target(bench: &mut MockCluster, ms: u64) {
    work(bench, 2);
    bench.end_process(2);
    bench.advance(ms);
}

/// The replica of shard 2 attributes a slot of shard 3, which has the higher epoch, to its own primary.
fn claim_too_much(bench: &mut MockCluster) {
    let line = bench.peer_line(5, 2);
    line.slots = Slots::union([&line.slots, &Slots::of([16_383])]);
}

fn bump(bench: &mut MockCluster, node: u8) {
    let epoch = bench.answers(node).info.current_epoch + 1;
    bench.update_all_views(node, |line| line.epoch = epoch);
    (1..=6).for_each(|node| bench.answers(node).info.current_epoch = epoch);
    step(bench);
}

/// Replica 5 believes that its primary, whose epoch is 2, still has a slot of `owner`.
fn miss_migration(bench: &mut MockCluster, owner: u8) {
    let slot = bench.answers(owner).view.own.slots.lowest(1);
    let line = bench.peer_line(5, owner);
    line.slots = line.slots.without(&slot);
    let line = bench.peer_line(5, 2);
    line.slots = Slots::union([&line.slots, &slot]);
}

fn fail_thrice(bench: &mut MockCluster) {
    importing(bench, true);
    bench.answers(2).migrations[0].is_running = false;
    for _ in 0..3 {
        bench.advance(5_000);
        step(bench);
    }
}

#[rustfmt::skip]
const STEPS: &[ClusterTestCase] = &[
    ("a plan is first", |b| work(b, 0), "plan"),
    ("then slots", |b| work(b, 1), "begin .."),
    ("then their keys", |b| work(b, 2), "keys"),
    ("another program has opened a slot", |b| { work(b, 1); b.open(3, 7) }, "wait: another program has opened slots 7.."),
    ("it may open the next one", |b| { work(b, 1); b.open(3, 7); b.poll(); b.answers(3).view.marks.clear() }, "wait: another program is migrating slots"),
    ("a replica is not in sync", |b| { work(b, 1); b.info(5).primary_link_up = false }, "wait: h3:7005, a replica of h2:7002, is not in sync"),
    ("one that is down is not waited for", |b| { work(b, 1); b.kill(5); step(b); }, "begin .."),
    ("a drain goes first", |b| { work(b, 1); b.drain(3) }, "record; 6 CLUSTER FAILOVER"),
    ("but not before slots that are open", |b| { work(b, 2); b.drain(3) }, "keys"),
    ("any primary is silent", |b| { work(b, 2); b.cut(3) }, "wait: h3:7003, the primary of shard 3, is not responding"),
    ("the giver is dead", |b| { work(b, 2); b.kill(1); step(b); }, "record; 4 CLIENT PAUSE 3000 WRITE"),
    ("Valkey's target is dead", |b| { release(b, &ServerRelease::valkey("9.0.0")); work(b, 2); b.kill(2); step(b); }, "record; 5 CLIENT PAUSE 3000 WRITE"),
    ("the target has just died", |b| silence_target(b, 500), "record; 1 CLUSTER BUMPEPOCH"),
    ("a third primary takes turns with the source", |b| { silence_target(b, 500); bump(b, 1) }, "record; 3 CLUSTER BUMPEPOCH"),
    ("until the source is two ahead", |b| { silence_target(b, 500); [1, 3, 1].into_iter().for_each(|node| bump(b, node)) }, "wait: h2:7002, the primary of shard 2, is not responding"),
    ("a third primary must not keep the epoch that the target may have", |b| { silence_target(b, 500); bump(b, 3); bump(b, 1) }, "record; 3 CLUSTER BUMPEPOCH"),
    ("but not when an election may be near", |b| silence_target(b, 1_200), "wait: h2:7002, the primary of shard 2, is not responding"),
    ("nor if it may only hang", |b| { work(b, 2); b.cut(2); b.advance(500) }, "wait: h2:7002, .."),
    ("nor if it may return with an append-only file", |b| { b.info(2).aof = AofState::InUse; silence_target(b, 500) }, "wait: h2:7002, .."),
    ("the target's replica claims a slot that was given away", |b| { work(b, 1); claim_too_much(b) }, "wait: h3:7005, a replica of h2:7002, has not picked up the latest slot migrations"),
    ("the target was replaced", replace_target, "record; 1 CLUSTER BUMPEPOCH"),
    ("the source has a new epoch", |b| { replace_target(b); bump(b, 1) }, "record; 5 CLUSTER BUMPEPOCH"),
    ("so has the successor", |b| { replace_target(b); bump(b, 1); bump(b, 5) }, "keys"),
    ("epochs are raised after a cancel too", |b| { replace_target(b); cancel(b) }, "record; 1 CLUSTER BUMPEPOCH"),
    ("but not while nodes have different ones", |b| { replace_target(b); b.answers(3).info.current_epoch -= 1 }, "keys"),
    ("nor during an atomic migration", |b| { replace_target(b); b.answers(3).is_migrating = true }, "keys"),
    ("Valkey's replaced target may still import the slots", hold_slots, "wait: h2:7002 failed while it imported slots .. redis-cluster replace h2:7002"),
    ("until it is a replica", |b| { hold_slots(b); b.revive(2); b.make_replica(2, 5); step(b); }, "begin .."),
    ("or is forgotten", |b| { hold_slots(b); b.forget(2); b.set_record([1, 3, 4, 5, 6]); step(b); }, "begin .."),
    ("Redis takes no slot by itself", |b| { complete_without_target(b, &ServerRelease::redis("8.4.0")); assert!(b.cluster().work.stale_imports.is_empty()) }, "begin .."),
    ("a replica has missed a migration", |b| miss_migration(b, 1), "record; 1 CLUSTER BUMPEPOCH"),
    ("it will believe an owner with a higher epoch", |b| { work(b, 2); miss_migration(b, 3) }, "keys"),
    ("only the leader misses it", |b| { work(b, 2); b.cut(1) }, "wait: h1:7001, .."),
    ("its peers may flag it any moment", |b| { work(b, 2); b.cut(1); b.advance(1_500) }, "record; 4 CLIENT PAUSE 3000 WRITE"),
    ("they would have by now", |b| { work(b, 2); b.cut(1); b.advance(4_500) }, "wait: h1:7001, .."),
    ("it has not heard of its successor", |b| { work(b, 2); let own = b.answers(1).view.own.clone(); b.promote(4, 1); b.poll(); b.answers(1).view.own = own }, "wait: h1:7001 does not know yet that it was replaced as primary"),
    ("cancelled between two batches", |b| { work(b, 1); cancel(b) }, "record: the resharding by memory was cancelled"),
    ("cancelled with open slots", |b| { work(b, 2); cancel(b) }, "keys"),
    ("keys move one by one unless the operator asks", |b| { release(b, &ServerRelease::redis("8.4.0")); work(b, 2) }, "keys"),
    ("Redis imports", |b| { atomically(b, &ServerRelease::redis("8.4.0")); work(b, 2) }, "record; 2 CLUSTER MIGRATION IMPORT .."),
    ("Valkey exports", |b| { atomically(b, &ServerRelease::valkey("9.0.0")); work(b, 2) }, "record; 1 CLUSTER MIGRATESLOTS SLOTSRANGE .. NODE #2"),
    ("the migration runs", |b| importing(b, false), "wait: migrating slots .."),
    ("it is cancelled", |b| { importing(b, false); cancel(b) }, "record; 2 CLUSTER MIGRATION CANCEL ALL"),
    ("Redis would try for ever", |b| importing(b, true), "record; 2 CLUSTER MIGRATION CANCEL ALL"),
    ("three tries have failed", fail_thrice, "record: the resharding by memory was given up: .. in 3 attempts: buffer is full. ..masteruser..without --atomic.."),
    ("the target is about to evict", |b| { importing(b, false); evicting(b, 2, 1_100_000); step(b); }, "record; 2 CLUSTER MIGRATION CANCEL ALL"),
    ("it has evicted since the batch began", |b| { evicting(b, 2, 1 << 30); importing(b, false); b.info(2).evicted_keys = 1; step(b); }, "record; 2 CLUSTER MIGRATION CANCEL ALL"),
    ("a third shard is lost while slots are open", |b| { work(b, 2); let plan = b.cluster().work.slots.clone().unwrap().batch.unwrap(); assert_eq!(plan.route.unwrap().to, id(2)); b.kill(3); b.kill(6); step(b); }, "keys"),
    ("the primary of a leaving replica dies", |b| { shape(b, 3, 0); work(b, 2); b.kill(1); step(b); }, "record; 5 CLUSTER RESET HARD"),
    ("it has room", |b| { importing(b, false); evicting(b, 2, 1 << 30) }, "wait: migrating slots .."),
    ("slots that have arrived are verified", arrive, "verify"),
    ("a replica was downgraded since the plan", |b| { work(b, 1); b.info(5).release = ServerRelease::redis("6.2.6"); step(b); }, "record: .. was given up: h3:7005, a replica of.."),
    ("the replica that was to stay is drained since the plan", |b| { second_replica(b); work(b, 1); b.promote(5, 2); b.drain(2) }, "wait: h4:7008 stays until another replica is in sync, on a host that is not drained"),
    ("new nodes meet", |b| { shape(b, 4, 1); work(b, 1) }, "record; 8 CLUSTER MEET h1 7001; 7 CLUSTER MEET h1 7001"),
    ("a spare is gone: another plan", |b| { shape(b, 4, 1); work(b, 1); b.cut(7); (0..2).for_each(|_| _ = step(b)) }, "record: .. was given up: this needs 2 spares.."),
    ("new nodes leave again after a cancel", |b| { shape(b, 4, 1); work(b, 1); b.meet(8); cancel(b); step(b); }, "record: .. was cancelled; 8 CLUSTER RESET HARD"),
    ("replicas that are too many", |b| { shape(b, 3, 0); work(b, 2) }, "record; 4 CLUSTER RESET HARD"),
    ("a former primary is back without a role", |b| { b.promote(4, 1); b.kill(1); work(b, 1); cancel(b); step(b); come_back_alone(b) }, "record..; 1 CLUSTER REPLICATE #4"),
    ("with keys that its successor had", |b| come_back_with(b, "last", 100), "record..; 1 FLUSHALL"),
    ("with keys of an earlier history", |b| come_back_with(b, "earlier", 900), "record..; 1 FLUSHALL"),
    ("with keys that its successor never had", |b| come_back_with(b, "last", 101), "rest"),
    ("with keys of an append-only file", |b| { come_back_with(b, "earlier", 1); b.info(1).loaded = LoadedKeys::Unknown }, "rest"),
    ("it only hung", |b| { come_back_with(b, "earlier", 1); b.info(1).lineage.as_mut().unwrap().replid = "last".into() }, "rest"),
    ("its successor was restarted", |b| { come_back_with(b, "earlier", 1); b.info(4).lineage = None }, "rest"),
    ("nothing is left", |b| { shape(b, 3, 1); work(b, 1) }, "rest"),
];

#[test]
fn work_on_slots_takes_one_step_after_the_other() {
    check(STEPS, step);
}

/// The source dies, its replica is paused, and is elected.
fn elect_paused_replica(bench: &mut MockCluster) {
    work(bench, 2);
    bench.kill(1);
    step(bench);
    assert_eq!(step(bench), "record; 4 CLIENT PAUSE 3000 WRITE");
    bench.promote(4, 1);
    bench.poll();
}

#[test]
#[rustfmt::skip]
fn a_successor_stays_paused_until_the_slots_are_in_order() {
    let release_writes = |bench: &mut MockCluster| {
        elect_paused_replica(bench);
        bench.put_work(bench.scene().work_with(|work| work.batch.as_mut().unwrap().holds_writes = false));
    };
    let cases: &[ClusterTestCase] = &[
        ("no primary has died", |b| work(b, 2), "none"),
        ("it was elected", elect_paused_replica, "7004 CLIENT PAUSE 3000 WRITE"),
        ("the slots are in order", release_writes, "none"),
        ("the work is blocked for long", |b| { elect_paused_replica(b); b.advance(10_000) }, "none"),
    ];
    check(cases, |bench| {
        bench.poll();
        renewed_pause(&bench.scene()).map_or("none".to_owned(), |order| format!("{} {}", order.address.port, order.kind))
    });
}
