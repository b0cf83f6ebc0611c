//! The findings about a Redis Cluster.

use cfgserver_model::Slots;
use cfgserver_protocol::NodeStatus;
use cfgserver_redis_cluster::testing::{ClusterTestCase, MockCluster, at, check};

use crate::status::{RedisClusterStatus, StatusInput};

/// What the status is made from, for a bench with one Redis Cluster.
pub(crate) trait StatusSources {
    fn sources<'a>(&'a self, node: &'a NodeStatus) -> StatusInput<'a>;
}

impl StatusSources for MockCluster {
    fn sources<'a>(&'a self, node: &'a NodeStatus) -> StatusInput<'a> {
        StatusInput {
            state: &self.state,
            sightings: self,
            node,
            now: self.picture.at,
            times: self.scene().times,
            shows_user_names: true,
        }
    }
}

fn slots(first: u16, last: u16) -> Slots {
    [(first, last)].into_iter().collect()
}

/// Problems begin with `!`, and notes with `-`.
fn findings(bench: &mut MockCluster) -> String {
    let node = NodeStatus::default();
    let sources = bench.sources(&node);
    let status = RedisClusterStatus::new(&sources, bench.cluster());
    let problems = status.problems.iter().map(|finding| ('!', finding));
    let all = problems.chain(status.notes.iter().map(|finding| ('-', finding)));
    let lines = all.map(|(mark, finding)| format!("{mark}{} {} {}", finding.kind.as_str(), finding.what, finding.text));
    lines.collect::<Vec<_>>().join(" | ")
}

#[rustfmt::skip]
const FINDINGS: &[ClusterTestCase] = &[
    ("all is well", |_| {}, ""),
    ("a dead replica", |b| { b.kill(4); b.advance(10_000) },
        "!cluster-node-down node h2:7004 ..h3:7007 replaces it in 50.. | !cluster-one-copy shard 1 has no healthy replica: h2:7004 is down"),
    ("a dead primary", |b| b.kill(1), "!cluster-primary-down shard 1 ..no replica has been elected yet"),
    ("without a replica", |b| { b.forget(4); b.kill(1) }, "!cluster-primary-down shard 1 ..it is not replaced: start it, or discard its keys: cfgserver redis-cluster abandon h1:7001"),
    ("no election", |b| { b.kill(1); b.advance(16_000) }, "!cluster-primary-down shard 1 ..cfgserver redis-cluster promote h2:7004 --force"),
    ("a replacement that waits", |b| { b.kill(4); b.advance(60_000); b.kill(2) }, "..h2:7004 ..it is not being replaced: h2:7002, the primary of shard 2, is not responding.."),
    ("a dead node without a shard", |b| { b.meet(8); b.poll(); b.kill(8) }, "!cluster-node-down node h4:7008 ..cfgserver redis-cluster forget h4:7008"),
    ("a failed snapshot", |b| b.answers(2).write_refusals = vec![cfgserver_model::WriteRefusal::Snapshot], "!cluster-refuses-writes shard 2 refuses writes at h2:7002: MISCONF.."),
    ("too few replicas", |b| b.configure(|config| config.shape.replicas = Some(2)), "!cluster-too-few-replicas shard 1 has 1 replica of the 2 .."),
    ("a spare with less memory", |b| b.info(7).memory.limit = 1 << 30, "-cluster-settings-differ spare h3:7007 has a maxmemory of only 1.0 GiB, unlike h1:7001"),
    ("no majority", |b| { b.kill(1); b.kill(2) }, "!cluster-no-majority 2 of 3 primaries ..takeover carts | !cluster-primary-down.."),
    ("no node answers", |b| { (1..=6).for_each(|node| b.cut(node)); b.advance(1_000) }, "!cluster-no-majority all nodes ..--at HOST:PORT,..."),
    ("new addresses", |b| b.readdress(4), "!cluster-new-addresses 1 node ..such as h9:7004.."),
    ("uncovered slots", |b| b.update_all_views(1, |line| line.slots = slots(10, 4_999)), "!cluster-slots-uncovered slots 0-9 uncovered: not assigned to any node"),
    ("disputed slots", |b| b.answers(2).view.own.slots = slots(4_999, 9_999), "!cluster-slots-disputed slot 4999 disputed: claimed by h1:7001 and h2:7002: cfgserver redis-cluster close carts"),
    ("a slot has just been opened", |b| b.open(2, 7), "-cluster-slots-open slot 7 open at h2:7002"),
    ("it stays open", |b| { b.open(2, 7); b.advance(5_000) }, "!cluster-slots-open slot 7 .."),
    ("late gossip", |b| b.peer_line(5, 1).slots = slots(0, 9), ""),
    ("nodes go on disagreeing", |b| { b.peer_line(5, 1).slots = slots(0, 9); b.advance(5_000) }, "!cluster-nodes-disagree 1 node ..such as h3:7005, which does not know the owner of slots 10-.."),
    ("a primary disagrees", |b| { b.peer_line(2, 1).slots = slots(0, 9); b.advance(5_000) }, "!cluster-nodes-disagree 1 node ..such as h2:7002, ..: cfgserver redis-cluster close carts"),
    ("no guess about a node that refuses", |b| b.refuse(4), "!cluster-node-unknown node h2:7004 asks for a login"),
    ("only cfgserver misses a node", |b| { b.cut(4); b.advance(60_000) }, "!cluster-node-unknown node h2:7004 ..its peers can still reach it"),
    ("a replica asks a former address", |b| { let info = b.info(4); (info.primary, info.primary_link_up) = (Some(at(8)), false) },
        "!cluster-one-copy shard 1 .. | !cluster-replica-strayed node h2:7004 .."),
    ("CLUSTERDOWN", |b| b.answers(1).info.is_ok = false, "!cluster-refuses-clients node h1:7001 .."),
    ("a shard on one host", |b| { b.make_replica(4, 2); b.make_replica(5, 1) }, "-one-host shard 2 has its primary h2:7002 and replica h2:7004 on one host"),
    ("a majority on one host", |b| b.promote(4, 1), "!cluster-majority-in-one-place host h2 has 2 of 3 primaries..cfgserver balance"),
    ("two zones cannot do better", |b| b.zone(&[1, 2]), "-one-zone shard 1 .. | -cluster-majority-in-one-place zone a .."),
    ("a reboot by plan", |b| { b.promote(4, 1); b.drain(1); b.kill(1) }, "-cluster-node-drained node h1:7001 .. | -cluster-one-copy shard 1 .."),
    ("an unfit spare", |b| b.info(7).keys = 1, "-cluster-spare-unfit spare h3:7007 has 1 key"),
    ("a node without a shard", |b| b.meet(8), "-cluster-node-idle node h4:7008 .."),
    ("a setting", |b| b.answers(4).settings.replica_no_failover = Some(true), "-cluster-setting 1 node cluster-replica-no-failover yes.."),
];

#[test]
fn status_names_what_needs_attention_the_worst_first() {
    check(FINDINGS, findings);
}
