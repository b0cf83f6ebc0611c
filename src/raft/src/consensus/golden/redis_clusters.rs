//! The bytes of Redis Clusters: their record, the commands that change it, and the requests about them.

use std::collections::{BTreeMap, BTreeSet};

use cfgserver_model::{
    AbortedSlotWork, BalanceMetric, ClusterNodeId, ClusterShape, ClusterWork, DesiredShardPrimary, GroupMode,
    JoiningNode, KnownNode, KnownNodes, MigrationOptions, NodeReplacement, PromotionKind, RedisCluster,
    RedisClusterConfig, RedisClusterRecovery, ReplaceAfter, Setting, ShardLoss, ShardMove, ShardMoveBackoff, SlotBatch,
    SlotGoal, SlotMove, SlotOptions, SlotPlan, SlotRoute, SlotWork, SlotWorkAbort, Slots, StaleImport, Timestamp,
};
use cfgserver_protocol::{ClusterAction, ClusterRequest, FleetRequest, MissingReport, PlannedRequest};
use cfgserver_state::{AppliedRedisCluster, Command, FleetChange, PlannedWorkChange, RedisClusterChange, State};
use cfgserver_test_support::golden::Book;

use super::values::{header, name, run_id, v4, v6};

const END: Timestamp = Timestamp(1_700_000_000_000);

fn id(digit: &str) -> ClusterNodeId {
    ClusterNodeId::new(&digit.repeat(40)).unwrap()
}

fn config() -> RedisClusterConfig {
    RedisClusterConfig {
        seeds: vec!["redis-1.example:7001".to_owned()],
        spares: vec![v4(3)],
        replace_after: ReplaceAfter::Ms(60_000),
        shape: ClusterShape { shards: Some(6), replicas: Some(1) },
        settings: vec![Setting::Mode(GroupMode::Observe)],
        ..RedisClusterConfig::default()
    }
}

fn nodes() -> KnownNodes {
    let primary = KnownNode { address: v4(1), shard: Some(1), is_primary: true, run_id: Some(run_id('b')) };
    let idle = KnownNode { address: v6(), shard: None, is_primary: false, run_id: None };
    BTreeMap::from([(id("1"), primary), (id("2"), idle)])
}

fn wish() -> DesiredShardPrimary {
    DesiredShardPrimary { to: id("2"), until: END, spreads: true }
}

fn moving(kind: PromotionKind) -> ClusterWork {
    let moving = ShardMove { shard: 1, to: id("2"), kind, at: END, epoch: 9 };
    ClusterWork { moving: Some(moving), ..ClusterWork::default() }
}

/// Every field of 0.4.0 is filled.
fn work() -> ClusterWork {
    ClusterWork {
        wishes: BTreeMap::from([(1, wish())]),
        taken: BTreeMap::from([(1, id("1"))]),
        moving: moving(PromotionKind::Planned).moving,
        given_up: Some(ShardMoveBackoff { count: 2, until: END, why: "it was not elected".to_owned() }),
        replacing: Some(NodeReplacement {
            shard: 1,
            old: id("1"),
            old_address: v4(1),
            spare: id("3"),
            spare_address: v4(3),
            is_asked: true,
        }),
        recovery: Some(RedisClusterRecovery {
            dead: BTreeSet::from([id("1")]),
            at: BTreeSet::from([v4(4)]),
            until: END,
            promoted_at: Some(END),
            heir: None,
        }),
        retired: vec![(id("5"), v4(5))],
        freed: BTreeSet::from([v4(6)]),
        slots: Some(slot_work()),
        absent: BTreeMap::from([(id("2"), 1)]),
        halted: Some(AbortedSlotWork {
            goal: SlotGoal::Close,
            end: SlotWorkAbort::Cancelled,
            options: SlotOptions::default(),
        }),
        ..ClusterWork::default()
    }
}

fn slot_work() -> SlotWork {
    let route = SlotRoute { from: 1, to: id("4") };
    let joining = JoiningNode { id: id("6"), address: v4(6), copies: Some(id("4")) };
    let planned = SlotMove { route: route.clone(), slots: Slots::of([7, 8, 12]), bytes: 900 };
    SlotWork {
        goal: SlotGoal::Even(BalanceMetric::Load),
        since: END,
        rounds: 1,
        plan: SlotPlan {
            joining: vec![joining],
            moves: vec![planned],
            leaving: BTreeMap::from([(id("1"), Some(1)), (id("2"), None)]),
        },
        batch: Some(SlotBatch {
            slots: Slots::of([7]),
            route: Some(route),
            is_atomic: true,
            at: END,
            tries: 2,
            fault: "IOERR".to_owned(),
            source: Some(run_id('b')),
            keep: Some(v4(1)),
            turns_back: true,
            holds_writes: true,
            evicted_keys: None,
            target: None,
        }),
        moved: Slots::of([6]),
        moved_bytes: 300,
        pinned: Some((Slots::of([9]), "a big key".to_owned())),
        ends: Some(SlotWorkAbort::Failed("OOM".to_owned())),
        options: SlotOptions::default(),
    }
}

/// The fields that need feature level 6.
fn with_repairs() -> (RedisClusterConfig, ClusterWork) {
    let migration = MigrationOptions { rate: "20mb".parse().ok(), key_by_key: true, atomic: false };
    let config = RedisClusterConfig {
        migration,
        remove_first: vec![v4(1)],
        redis: BTreeMap::from([("timeout".to_owned(), "5".to_owned())]),
        ..config()
    };
    let options = SlotOptions { migration, keeps_shards: true, keeps_replicas: true };
    let loss = ShardLoss {
        address: v4(1),
        run_id: run_id('b'),
        keys_before: 1_000,
        keys_after: 3,
        at: END,
        slots: Slots::default(),
    };
    let mut work = work();
    (work.forgotten, work.losses) = (BTreeSet::from([id("7")]), BTreeMap::from([(1, loss)]));
    work.recovery.as_mut().unwrap().heir = Some(id("2"));
    let slots = work.slots.as_mut().unwrap();
    (slots.options, slots.batch.as_mut().unwrap().evicted_keys) = (options, Some(7));
    work.halted.as_mut().unwrap().options = options;
    (config, work)
}

/// The fields that need feature level 12.
fn with_migration_safety() -> (RedisClusterConfig, ClusterWork) {
    let (mut config, mut work) = with_repairs();
    config.migration.atomic = true;
    work.losses.get_mut(&1).unwrap().slots = Slots::of([7]);
    work.slots.as_mut().unwrap().batch.as_mut().unwrap().target = Some(run_id('c'));
    work.stale_imports.insert(id("2"), StaleImport { slots: Slots::of([7]), source: 1 });
    (config, work)
}

pub(super) fn commands() -> Vec<Command> {
    let on = 280;
    let works = [work(), moving(PromotionKind::Force), moving(PromotionKind::Takeover)];
    let works = works.map(Box::new).map(|work| RedisClusterChange::Work { on, work });
    let others =
        [RedisClusterChange::Nodes { on, nodes: nodes() }, RedisClusterChange::Resume, RedisClusterChange::Cancel];
    let changes = works.into_iter().chain(others).map(|change| Command::RedisCluster { name: name("carts"), change });
    let applied = |config, nodes, goal: Option<SlotGoal>| AppliedRedisCluster {
        on,
        config,
        nodes,
        begins: goal.map(|goal| (goal, BTreeSet::from([v4(6)]))),
        options: SlotOptions::default(),
    };
    let fleet = FleetChange {
        redis_clusters: BTreeMap::from([
            (name("carts"), applied(Some(config()), Some(nodes()), Some(SlotGoal::Found))),
            (name("more"), applied(Some(config()), None, Some(SlotGoal::Shape))),
            (name("even"), applied(Some(config()), None, Some(SlotGoal::EvenShape))),
            (name("old"), applied(None, None, None)),
        ]),
        ..FleetChange::default()
    };
    let balance = PlannedWorkChange::WishWithShards {
        groups: BTreeMap::new(),
        shards: BTreeMap::from([(name("carts"), BTreeMap::from([(1, Some(wish())), (2, None)]))]),
    };
    let change = Box::new(fleet);
    changes.chain([Command::ApplyFleet { change }, Command::Planned { change: balance }]).collect()
}

pub(super) fn requests() -> [(&'static str, PlannedRequest); 6] {
    let request = |action| {
        PlannedRequest::RedisCluster(ClusterRequest {
            name: name("carts"),
            action,
            reason: "bad disk".to_owned(),
            check: true,
        })
    };
    let (old, by, at) = (v4(1), Some(v4(3)), BTreeSet::from([v4(4)]));
    let report = MissingReport { node: 2, missing: BTreeMap::from([(id("1"), 4_000)]) };
    [
        ("promote in a Redis Cluster", request(ClusterAction::Promote(v4(2)))),
        ("replace in a Redis Cluster", request(ClusterAction::Replace { old, by })),
        ("take a Redis Cluster over", request(ClusterAction::Takeover { at })),
        ("close slots", request(ClusterAction::Close { keep: by })),
        ("reshard", request(ClusterAction::Reshard(BalanceMetric::Memory))),
        ("missing primaries", PlannedRequest::Missing(report)),
    ]
}

pub(super) fn fleet_request() -> FleetRequest {
    let mut request = FleetRequest::default();
    let config = RedisClusterConfig { replace_after: ReplaceAfter::Never, ..config() };
    request.fleet.redis_clusters.insert(name("carts"), config);
    request
}

#[test]
fn records_of_redis_clusters_keep_their_bytes() {
    let mut book = Book::new("redis-clusters.txt", "Records of Redis Clusters: MessagePack.");
    let (header, key) = (rmp_serde::to_vec_named(&header()).unwrap(), b"ccarts".to_vec());
    book.bytes("key", &key);
    let again = |bytes: &[u8]| {
        let records = [(b"h".to_vec(), header.clone()), (key.clone(), bytes.to_vec())];
        let state = State::from_records(records).map_err(std::io::Error::other)?;
        Ok(state.all_records().swap_remove(1).value.unwrap())
    };
    let (newer_config, newer_work) = with_repairs();
    let (newest_config, newest_work) = with_migration_safety();
    for (title, config, work) in [
        ("at rest", config(), ClusterWork::default()),
        ("with all kinds of work", config(), work()),
        ("with options and repairs", newer_config, newer_work),
        ("with a loss of slots", newest_config, newest_work),
    ] {
        let cluster = RedisCluster {
            credentials: None,
            name: name("carts"),
            version: 290,
            changed: 280,
            config,
            nodes: nodes(),
            work,
        };
        book.record(title, 0, &rmp_serde::to_vec_named(&cluster).unwrap(), again);
    }
    book.close();
}
