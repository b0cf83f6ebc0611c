//! Curves from the INFO of a Redis Cluster: its nodes 1 to 3 are primaries.

use cfgserver_protocol::NodeStatus;
use cfgserver_redis_cluster::testing::{MockCluster, host};

use super::{LoadHistory, LoadReport, LoadScope};
use crate::status::redis_clusters::tests::StatusSources;

struct Watch {
    bench: MockCluster,
    loads: LoadHistory,
}

impl Watch {
    fn new() -> Self {
        let mut watch = Self { bench: MockCluster::new(), loads: LoadHistory::default() };
        (1..=6).for_each(|node| watch.bench.info(node).uptime_s = 1_000);
        watch.pass(0, 0);
        watch
    }

    /// Node 1 serves so many requests in each of these seconds; then a sample is taken.
    fn pass(&mut self, seconds: u64, per_second: u64) {
        self.bench.info(1).requests.total += seconds * per_second;
        self.bench.advance(seconds * 1_000);
        self.loads.sample(&self.bench.sources(&NodeStatus::default()));
    }

    fn report(&self, of: &LoadScope) -> LoadReport {
        self.loads.report(&self.bench.sources(&NodeStatus::default()), of)
    }
}

#[test]
fn each_minute_has_the_mean_of_its_samples() {
    let mut watch = Watch::new();
    [300, 0].into_iter().for_each(|rate| watch.pass(20, rate));
    [900, 900, 600].into_iter().for_each(|rate| watch.pass(20, rate));
    let report = watch.report(&LoadScope::Fleet);
    assert_eq!(report.hour.requests_per_second, [100, 800]);
    assert_eq!((report.load.requests_per_second, report.load.memory.memory_used), (600, 3_000_000));
    assert_eq!(watch.report(&LoadScope::Group("carts".into())).hour, report.hour);
}

#[test]
fn a_curve_has_the_last_hour_also_after_a_standstill() {
    let mut watch = Watch::new();
    (1..=70).for_each(|minute| watch.pass(60, minute));
    assert_eq!(watch.report(&LoadScope::Fleet).hour.requests_per_second, Vec::from_iter(11..=70));
    watch.pass(180, 5);
    assert!(watch.report(&LoadScope::Fleet).hour.requests_per_second.ends_with(&[70, 5, 5, 5]));
}

#[test]
fn a_counter_that_begins_again_gives_the_rate_of_the_instance() {
    let mut watch = Watch::new();
    watch.pass(10, 500);
    let requests = &mut watch.bench.info(1).requests;
    (requests.total, requests.per_second) = (0, 40);
    watch.pass(10, 1);
    assert_eq!(watch.report(&LoadScope::Fleet).load.requests_per_second, 40);
}

#[test]
fn a_host_has_all_its_instances_and_a_dead_primary_only_its_memory() {
    let mut watch = Watch::new();
    (1..=6).for_each(|node| watch.bench.info(node).clients = 10);
    watch.pass(10, 500);
    let of_host = watch.report(&LoadScope::Hosts([host(1)].into())).load;
    assert_eq!((of_host.requests_per_second, of_host.clients), (500, 20));
    watch.bench.kill(1);
    watch.pass(10, 500);
    let load = watch.report(&LoadScope::Fleet).load;
    assert_eq!((load.requests_per_second, load.clients, load.memory.memory_used), (0, 20, 3_000_000));
}

#[test]
fn a_sum_has_a_limit_only_if_all_parts_have_one() {
    let mut watch = Watch::new();
    for (node, limit) in [(1, 0), (2, 0), (3, 6_000_000)] {
        watch.bench.info(node).memory.limit = 2_000_000;
        watch.pass(1, 0);
        assert_eq!(watch.report(&LoadScope::Fleet).load.memory.memory_limit, limit);
    }
}
