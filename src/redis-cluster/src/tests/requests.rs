//! The refusals of what operators ask for.

use std::collections::{BTreeMap, BTreeSet};

use cfgserver_model::{ClusterWork, Node, PlannedWorkMode, ServerRelease};
use cfgserver_protocol::ClusterAction;
use cfgserver_state::Command;

use crate::testing::{ClusterTestCase, MockCluster, at, check, id};
use crate::{SlotFindings, UnreachableReports, check_request};

/// Puts the work on record if it is accepted, and returns the reply in words. The other nodes of cfgserver miss these primaries.
fn ask_with(bench: &mut MockCluster, action: &ClusterAction, reports: &[&[u8]]) -> String {
    bench.poll();
    let mut witnesses = UnreachableReports::default();
    for (node, missing) in (2..).zip(reports) {
        let missing = missing.iter().map(|primary| (id(*primary), 60_000));
        witnesses.put(node, missing.collect(), bench.picture.at);
    }
    let (plan, work) = check_request(&bench.scene(), action, (1, &witnesses), &SlotFindings::default());
    if !plan.refused.is_empty() {
        return format!("refused: {}", plan.refused.join("; "));
    }
    bench.put_work(work);
    format!("{}: {}", if plan.changes { "ok" } else { "nothing" }, plan.lines.join("; "))
}

pub(super) fn ask(bench: &mut MockCluster, action: &ClusterAction) -> String {
    ask_with(bench, action, &[&[1, 2], &[1, 2]])
}

fn add_witnesses(bench: &mut MockCluster) {
    let node = |number| Node { address: format!("10.0.0.{number}:26379"), ..Node::default() };
    let nodes: BTreeMap<_, _> = (1..=3).map(|number| (number, node(number))).collect();
    bench.commit(Command::Nodes { nodes });
}

fn kill_two(bench: &mut MockCluster) {
    add_witnesses(bench);
    bench.kill(1);
    bench.kill(2);
}

/// Node 1 has been dead for two timeouts. Its replica was restarted, and so starts no election.
pub(super) fn unelected(bench: &mut MockCluster) {
    add_witnesses(bench);
    bench.kill(1);
    (bench.info(4).primary_link_up, bench.info(4).primary_link_down_ms) = (false, None);
    bench.advance(4_000);
}

pub(super) fn lose_shard(bench: &mut MockCluster) {
    bench.kill(4);
    unelected(bench);
}

/// Node 1 was failed over before cfgserver first saw the Redis Cluster.
pub(super) fn dead_before_import(bench: &mut MockCluster) {
    bench.promote(4, 1);
    bench.kill(1);
    bench.update_all_views(1, |line| line.primary = None);
    bench.set_record([2]);
}

/// Nodes 1 and 2 have been dead for two timeouts.
pub(super) fn lose_majority(bench: &mut MockCluster) {
    kill_two(bench);
    bench.advance(4_000);
}

#[rustfmt::skip]
const PROMOTE_4: &[ClusterTestCase] = &[
    ("a replica", |_| {}, "ok: shard 1: the primary moves from h1:7001 to h2:7004;.."),
    ("a primary", |b| b.promote(4, 1), "nothing: h2:7004 is already the primary of shard 1"),
    ("too soon", |b| { b.promote(4, 1); b.promote(1, 4) }, "ok: ..the switchover waits until 01:00:08 UTC.."),
    ("no node", |b| b.forget(4), "refused: h2:7004 is not in any shard of carts"),
    ("other work", |b| _ = ask(b, &ClusterAction::Promote(at(5))), "refused: another operation is in progress in carts.."),
    ("its primary is dead", unelected, "refused: the primary of shard 1 is down: ..cfgserver redis-cluster promote h2:7004 --force"),
    ("a newer release", |b| b.info(4).release = ServerRelease::redis("8.8.0"), "refused: ..which h1:7001 could not replicate from.."),
    ("all reasons at once", |b| { b.switch(PlannedWorkMode::Paused); b.kill(2); b.info(4).loading = true },
        "refused: maintenance is paused..; h2:7002, the primary of shard 2, is not responding; h2:7004 is not in sync.."),
];

#[rustfmt::skip]
const REPLACE_1_BY_8: &[ClusterTestCase] = &[
    ("a primary", |_| {}, "ok: shard 1: the primary moves to h2:7004 first; shard 1: h4:7008 (empty) syncs..becomes a spare"),
    ("a dead replica", |b| { b.promote(4, 1); b.kill(1) }, "ok: shard 1: h4:7008 (empty) syncs..forget h1:7001"),
    ("without a replica", |b| b.forget(4), "refused: h1:7001 is a primary, and no switchover is possible: it has no replica"),
    ("a dead primary", |b| b.kill(1), "refused: ..h1:7001 is a primary, and no switchover is possible.."),
    ("a spare with keys", |b| b.info(8).keys = 1, "refused: h4:7008 has 1 key"),
    ("a drained spare", |b| b.drain(4), "refused: h4:7008 is on a drained host"),
    ("an incomplete picture", |b| b.refuse(5), "refused: the state of h3:7005 is unknown"),
];

#[rustfmt::skip]
const TAKEOVER: &[ClusterTestCase] = &[
    ("all is well", |_| {}, "refused: 3 of 3 primaries are responding: Redis fails over automatically"),
    ("one is dead", |b| b.kill(1), "refused: 2 of 3 primaries are responding: Redis fails over automatically"),
    ("its replica is not elected", unelected, "ok: ..1 replica is promoted with CLUSTER FAILOVER FORCE.."),
    ("its replica is dead", lose_shard, "refused: shard 1 has no primary: ..cfgserver redis-cluster abandon h1:7001"),
    ("a host name does not resolve", |b| super::unresolved(b, 3), "refused: a node announces the host name redis-3.."),
    ("two are dead", lose_majority,
        "ok: 2 of 3 primaries are dead..h2:7004 lags by ..it will take over..cfgserver node 3..1 replica is promoted without a vote..Prefer restarting the dead nodes.."),
    ("not for long", kill_two, "refused: primaries are considered dead after twice the cluster-node-timeout.."),
    ("neighbours reach one", |b| { lose_majority(b); b.revive(2); b.cut(2) }, "refused: ..have not marked h2:7002 as failed: it may still be alive"),
    ("one has no replica", |b| { lose_majority(b); b.kill(4) }, "ok: ..no replica has its data..5000 slots unserved.."),
    ("none has", |b| { lose_majority(b); b.kill(4); b.kill(5) }, "refused: too few of the dead primaries have a replica.."),
    ("replicas that are back empty",
        |b| { lose_majority(b); for node in [4, 5] { let info = b.info(node); (info.keys, info.primary_link_down_ms) = (0, None) } },
        "refused: too few of the dead primaries have a replica.."),
    ("no node answers", |b| (1..=6).for_each(|node| b.cut(node)), "refused: no node of carts is responding.."),
    ("paused", |b| { lose_majority(b); b.switch(PlannedWorkMode::Paused) }, "refused: maintenance is paused.."),
    ("new addresses", |b| (1..=6).for_each(|node| b.readdress(node)), "ok: 6 nodes with new addresses will be introduced to each other"),
];

#[test]
fn promote_is_refused_with_all_reasons() {
    check(PROMOTE_4, |bench| ask(bench, &ClusterAction::Promote(at(4))));
}

#[test]
fn replace_needs_a_spare_and_a_primary_that_can_move() {
    let (old, by) = (at(1), Some(at(8)));
    check(REPLACE_1_BY_8, |bench| ask(bench, &ClusterAction::Replace { old, by }));
}

#[test]
fn takeover_needs_a_lost_majority() {
    check(TAKEOVER, |bench| ask(bench, &ClusterAction::Takeover { at: BTreeSet::new() }));
}

#[test]
fn takeover_needs_the_word_of_other_nodes_of_cfgserver() {
    let cases: [(&[&[u8]], &str); 3] = [
        (&[], "refused: too few cfgserver nodes have reported what they can reach.."),
        (&[&[1, 2]], "ok: ..cfgserver node 3 has not reported what it can reach.."),
        (&[&[1, 2], &[1]], "refused: cfgserver node 3 can reach h2:7002"),
    ];
    for (reports, expected) in cases {
        let action = ClusterAction::Takeover { at: BTreeSet::new() };
        check(&[("reports", lose_majority, expected)], |bench| ask_with(bench, &action, reports));
    }
}

#[test]
#[rustfmt::skip]
fn only_a_shard_without_any_copy_is_abandoned() {
    let cases: &[ClusterTestCase] = &[
        ("both nodes are dead", lose_shard, "ok: ..ALL KEYS in its 5000 slots will be lost..h2:7002 takes over the empty slots.."),
        ("it runs", |_| {}, "refused: h1:7001 is not a dead primary"),
        ("a replica has the data", unelected, "refused: ..cfgserver redis-cluster promote h2:7004 --force"),
        ("a replica cannot be read", |b| { unelected(b); b.refuse(4) }, "refused: h2:7004 may have the data.."),
        ("only cfgserver misses it", |b| { lose_shard(b); b.revive(1); b.cut(1) }, "refused: ..it may still be alive"),
    ];
    check(cases, |bench| ask(bench, &ClusterAction::Abandon(at(1))));
}

#[test]
#[rustfmt::skip]
fn only_nodes_without_needed_data_are_forgotten() {
    let cases: &[ClusterTestCase] = &[
        ("dead before the import", dead_before_import, "ok: h1:7001, not in any shard, will be forgotten.."),
        ("a dead replica", |b| { b.promote(4, 1); b.kill(1) }, "ok: h1:7001, a replica of shard 1, will be forgotten.."),
        ("it runs", |_| {}, "refused: h1:7001 is running and has a shard or keys.."),
        ("it has slots", lose_shard, "refused: h1:7001 may have the last copy of shard 1.."),
    ];
    check(cases, |bench| ask(bench, &ClusterAction::Forget(Some(at(1)))));
    let cases: &[ClusterTestCase] = &[
        ("none", |_| {}, "nothing: carts has no such node to forget"),
        ("the replica of a lost shard", lose_shard, "nothing: ..h2:7004 may have the last copy of shard 1.."),
        ("without an address", |b| { b.wipe(4); b.set_record([1]) }, "ok: node #4, which has no address, will be forgotten"),
    ];
    check(cases, |bench| ask(bench, &ClusterAction::Forget(None)));
}

#[test]
#[rustfmt::skip]
fn a_spare_is_released_where_it_is_recorded() {
    fn freed(bench: &mut MockCluster) {
        bench.configure(|config| config.spares.clear());
        bench.put_work(ClusterWork { freed: BTreeSet::from([at(7)]), ..ClusterWork::default() });
    }
    let cases: &[ClusterTestCase] = &[
        ("a former node", freed, "ok: h3:7007 is no longer a spare.."),
        ("in the fleet file", |_| {}, "refused: h3:7007 is in the fleet file.."),
        ("it joins", |b| { freed(b); b.claim("carts", 7); }, "refused: ..is becoming one"),
    ];
    check(cases, |bench| ask(bench, &ClusterAction::Release(at(7))));
}

#[test]
#[rustfmt::skip]
fn a_forced_promotion_needs_a_replica_with_data_and_a_majority() {
    let cases: &[ClusterTestCase] = &[
        ("its primary runs", |_| {}, "ok: ..no write is lost"),
        ("its primary is dead", unelected, "ok: shard 1: h1:7001 has been unreachable for 4 s; ..h2:7004 will be promoted with CLUSTER FAILOVER FORCE.."),
        ("and it is empty", |b| { unelected(b); b.info(4).keys = 0 }, "refused: ..cfgserver redis-cluster abandon h1:7001"),
        ("it has copied an empty instance", |b| { unelected(b); let info = b.info(4); (info.keys, info.primary_link_down_ms) = (0, Some(0)); info.lineage.as_mut().unwrap().replid = "other".into() }, "refused: ..cfgserver redis-cluster abandon h1:7001"),
        ("most primaries are dead", lose_majority, "refused: most primaries are dead: cfgserver redis-cluster takeover carts"),
    ];
    check(cases, |bench| ask(bench, &ClusterAction::ForcePromote(at(4))));
}
