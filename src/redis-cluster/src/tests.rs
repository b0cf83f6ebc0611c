//! The picture, and the choice of spares. In the expected words `h2` is host 2, and `#4` the id of node 4.

mod requests;
mod steps;

use cfgserver_model::{FailureFlag, NodeReachability, ServerRelease, Slots};

use crate::choose_spare;
use crate::testing::{ClusterTestCase, MockCluster, at, check, id};

fn slots(first: u16, last: u16) -> Slots {
    [(first, last)].into_iter().collect()
}

/// The shards with their primaries first, then what is amiss.
fn picture(bench: &mut MockCluster) -> String {
    let picture = &bench.picture;
    let node = |id| {
        let node = &picture.nodes[id];
        let mark = match node.presence {
            NodeReachability::Up => "",
            NodeReachability::Unreachable(_) => " silent",
            NodeReachability::Down(_) => " down",
            NodeReachability::Unknown(_) => " unknown",
        };
        format!("{}{mark}", node.address.port - 7_000)
    };
    let shards = picture.shards.values().map(|shard| {
        let nodes: Vec<String> = [&shard.primary].into_iter().chain(&shard.replicas).map(node).collect();
        nodes.join(", ")
    });
    let idle = picture.nodes.iter().filter(|(_, node)| node.shard.is_none());
    let amiss = [("uncovered", &picture.uncovered), ("disputed", &picture.disputed), ("open", &picture.open)];
    let amiss = amiss.into_iter().filter(|(_, slots)| !slots.is_empty());
    let parts = shards
        .chain(idle.map(|(id, _)| format!("idle {}", node(id))))
        .chain(amiss.map(|(what, slots)| format!("{what} {slots}")))
        .chain(picture.disagreeing.iter().map(|id| format!("{} disagrees", node(id))));
    parts.collect::<Vec<_>>().join(" | ")
}

/// A node has announced a host name since before the import, and cfgserver cannot resolve it.
fn unresolved(bench: &mut MockCluster, node: u8) {
    bench.cut(node);
    bench.update_all_views(node, |line| (line.address, line.name) = (None, "redis-3:7003".parse().ok()));
    bench.set_record([1]);
}

#[rustfmt::skip]
const PICTURES: &[ClusterTestCase] = &[
    ("all is well", |_| {}, "1, 4 | 2, 5 | 3, 6"),
    ("a shard keeps its number", |b| b.promote(4, 1), "4, 1 | 2, 5 | 3, 6"),
    ("only cfgserver misses a node", |b| b.cut(1), "1 silent, 4 | 2, 5 | 3, 6"),
    ("one suspicion is no death", |b| { b.cut(1); b.peer_line(2, 1).failing = FailureFlag::Suspected }, "1 silent, 4 |.."),
    ("most suspect it", |b| { b.cut(1); b.update_all_views(1, |line| line.failing = FailureFlag::Suspected) }, "1 down, 4 |.."),
    ("a dead primary keeps its slots", |b| b.kill(1), "1 down, 4 | 2, 5 | 3, 6"),
    ("a node refuses", |b| b.refuse(5), "1, 4 | 2, 5 unknown | 3, 6"),
    ("no node answers", |b| (1..=6).for_each(|node| b.cut(node)), "1 silent, 4 silent | 2 silent, 5 silent | 3 silent, 6 silent"),
    ("a dead former primary stays in its shard",
        |b| { b.promote(4, 1); b.kill(1); b.update_all_views(1, |line| line.primary = None) }, "4, 1 down | 2, 5 | 3, 6"),
    ("a former primary is back, and claims its slots",
        |b| { b.promote(4, 1); let own = &mut b.answers(1).view.own; (own.primary, own.slots, own.epoch) = (None, slots(0, 4_999), 1) },
        "4, 1 | 2, 5 | 3, 6 | disputed 0-4999 |.."),
    ("slots without an owner", |b| b.update_all_views(1, |line| line.slots = slots(10, 4_999)), "1, 4 | 2, 5 | 3, 6 | uncovered 0-9"),
    ("an open slot", |b| b.open(2, 7), "1, 4 | 2, 5 | 3, 6 | open 7"),
    ("a node names other slots", |b| b.peer_line(5, 1).slots = slots(0, 9), "1, 4 | 2, 5 | 3, 6 | 5 disagrees"),
    ("a node lacks another one", |b| _ = b.answers(2).view.others.remove(&id(6)), "1, 4 | 2, 5 | 3, 6 | 2 disagrees"),
    ("a spare has met the others", |b| b.meet(8), "1, 4 | 2, 5 | 3, 6 | idle 8"),
    ("a replica changes its shard", |b| b.make_replica(4, 2), "1 | 2, 4, 5 | 3, 6"),
    ("a node that all have forgotten is gone", |b| b.forget(4), "1 | 2, 5 | 3, 6"),
    ("a backup has mostly former nodes", |b| b.set_record([1, 2, 11, 12, 13, 14]), "1, 4 | 2, 5 | 3, 6"),
    ("a host name that does not resolve", |b| { unresolved(b, 3); b.forget(6) }, "1, 4 | 2, 5"),
    ("a node is known by its id", |b| b.readdress(4), "1, 4 | 2, 5 | 3, 6"),
];

#[test]
fn the_picture_goes_by_the_answers_of_all_nodes() {
    check(PICTURES, picture);
}

/// Node 4 is replaced. Its primary is on host 1.
#[rustfmt::skip]
const SPARES: &[ClusterTestCase] = &[
    ("the first one", |_| {}, "h3:7007"),
    ("a zone without a copy goes first", |b| b.zone(&[1, 3]), "h4:7008"),
    ("any zone if there is no other", |b| { b.zone(&[1, 3]); b.cut(8) }, "h3:7007"),
    ("the next one", |b| b.info(7).keys = 1, "h4:7008"),
    ("keys, and silence", |b| { b.info(7).keys = 2; b.cut(8) }, "no spare is eligible: h3:7007 has 2 keys; h4:7008 does not answer"),
    ("slots", |b| { b.answers(7).view.own.slots = slots(0, 1); b.cut(8) }, "..h3:7007 has 2 slots;.."),
    ("other nodes", |b| { b.answers(7).view.others.insert(id(9), Default::default()); b.cut(8) }, "..h3:7007 knows 1 other node;.."),
    ("an older release", |b| { b.info(7).release = ServerRelease::redis("6.2.6"); b.cut(8) }, "..h3:7007 runs Redis 6.2.6, and h1:7001 7.0.15.."),
    ("too little memory", |b| { b.info(7).memory.limit = 1_000; b.cut(8) }, "..h3:7007 has a maxmemory of.."),
    ("too few databases", |b| { b.answers(1).last_database = Some(2); b.cut(8) }, "..h3:7007 has 1 database,.."),
    ("weaker settings come last", |b| b.info(7).memory.limit = 1 << 30, "h4:7008"),
    ("but are better than nothing", |b| { b.info(7).memory.limit = 1 << 30; b.cut(8) }, "h3:7007"),
    ("a former node of another Redis Cluster", |b| b.add_other_cluster(&[], &[7]), "h3:7007"),
    ("listed by another one since", |b| { b.add_other_cluster(&[7], &[]); b.cut(8) }, "..h3:7007 is a spare of the Redis Cluster users;.."),
    ("claimed by another one", |b| { b.add_other_cluster(&[], &[7]); assert!(b.claim("users", 7)); b.cut(8) }, "..h3:7007 belongs to the Redis Cluster users;.."),
    ("an empty instance at its address", |b| b.wipe(4), "h2:7004"),
    ("a drained host", |b| { b.drain(4); b.cut(7) }, "..h4:7008 is on a drained host"),
    ("the host of the primary", |b| { b.make_replica(4, 3); b.cut(8) }, "..h3:7007 is on the same host as the primary;.."),
    ("none", |b| b.configure(|config| config.spares.clear()), "there is no spare: add one to spares in [redis-clusters.carts]"),
];

#[test]
fn a_spare_is_chosen_or_each_is_named_with_its_reason() {
    check(SPARES, |bench| {
        let shard = bench.picture.nodes[&id(4)].shard.unwrap();
        choose_spare(&bench.scene(), shard, &id(4)).map_or_else(|why| why, |spare| spare.to_string())
    });
}

#[test]
fn redis_clusters_count_their_keys_one_after_the_other() {
    let mut known = super::ObservedClusters::default();
    let at = |ms| cfgserver_model::Instant::default().plus(ms);
    let turns = [0, 0, 1_000, 60_000].map(|ms| known.turn_to_count(at(ms)));
    assert_eq!(turns, [0, 4_000, 8_000, 60_000].map(at));
}

#[test]
fn of_two_redis_clusters_that_planned_with_one_spare_the_first_commit_wins() {
    for [first, second] in [["carts", "users"], ["users", "carts"]] {
        let mut bench = MockCluster::new();
        bench.add_other_cluster(&[], &[7]);
        assert_eq!([first, second, first].map(|name| bench.claim(name, 7)), [true, false, true]);
        assert!(bench.claim(second, 8));
        assert!(!bench.claim("users", 4), "a node of another Redis Cluster");
    }
}

#[test]
fn a_fleet_file_takes_a_former_node_over_from_another_redis_cluster() {
    let mut bench = MockCluster::new();
    bench.configure(|config| config.spares.clear());
    bench.add_other_cluster(&[], &[7, 8]);
    bench.configure(|config| config.spares = vec![at(7)]);
    assert_eq!(Vec::from_iter(bench.state.redis_cluster("users").unwrap().spares()), [at(8)]);
}

#[test]
fn nodes_that_use_tls_only_among_themselves_migrate_and_replicate_by_their_tls_ports() {
    let mut bench = MockCluster::new();
    for node in [1, 2] {
        let settings = &mut bench.answers(node).settings;
        (settings.tls_cluster, settings.port, settings.tls_port) =
            (Some(true), Some(at(node).port), Some(8_000 + u16::from(node)));
    }
    let info = bench.info(4);
    (info.primary_port, info.primary_link_up) = (8_001, false);
    let [source, target, replica] = [1, 2, 4].map(|node| bench.answers(node).clone());
    assert_eq!([false, true].map(|uses_tls| source.migration_port(&target, uses_tls)), [Some(8_002), None]);
    assert!(replica.replicates_from(at(1), &source) && !replica.replicates_from(at(2), &target));
}

#[test]
fn a_spare_that_refuses_its_orders_is_given_up_after_a_while() {
    let mut bench = MockCluster::new();
    assert!(bench.claim("carts", 7));
    let mut failed = Vec::new();
    for fault in [Some("NOPERM"), None, Some("NOPERM"), Some("NOPERM"), Some("NOPERM")] {
        bench.note_order(7, fault);
        bench.advance(10_000);
        failed.push(bench.picture.failed_joins.contains_key(&at(7)));
    }
    assert_eq!(failed, [false, false, false, false, true]);
}
