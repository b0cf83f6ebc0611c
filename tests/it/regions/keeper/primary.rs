//! A primary that a keeper follows, because no other replica stands beside it: the keeper changes nothing for its clients.

use std::time::Duration;

use cfgserver_test_support::{FAILOVER, Lab, Node, Redis, SOON, bench_limit, cfgserver, now, shown, wait_until};

use super::{EAST, GROUP, Keeper, WEST, fleet_of_two};
use crate::tools::status::start;

/// With this setting, a shutdown completes within a test only if the keeper acknowledges it.
const WAITS_FOR_REPLICAS: &str = "shutdown-timeout 3600";

/// A primary in the east, a replica in the west that gets its data through a keeper, and the node.
struct Kept {
    primary: Redis,
    replica: Redis,
    keeper: Keeper,
    node: Node,
}

impl Kept {
    fn start(lab: &Lab, more: &[&str]) -> Self {
        let primary = start(lab, EAST, &[&["appendonly no"], more].concat());
        let follow = format!("replicaof {EAST} {}", primary.port);
        let replica = start(lab, WEST, &["appendonly no", &follow]);
        primary.call(&["SET", "k", "v"]);
        let node = Node::alone(lab);
        node.apply_fleet(&fleet_of_two(primary.port, replica.port));
        let keeper = Keeper::start(lab, &node, EAST);
        let kept = Self { primary, replica, keeper, node };
        kept.wait_for_keeper();
        kept
    }

    fn wait_for_keeper(&self) {
        wait_until("the west gets its data through the keeper", FAILOVER, || self.follows(self.keeper.port));
    }

    fn follows(&self, port: u16) -> bool {
        self.replica.info("master_port") == port.to_string() && self.replica.info("master_link_status") == "up"
    }

    fn wait_count(&self) -> String {
        self.primary.call(&["SET", "k", "w"]);
        let mut client = self.primary.client().unwrap();
        client.call(&["SET", "k", "x"]);
        client.call(&["WAIT", "1", "500"]).to_string()
    }
}

#[test]
fn wait_counts_the_replica_behind_a_keeper_and_not_the_keeper() {
    let Some(lab) = Lab::open() else { return };
    let mut kept = Kept::start(&lab, &[]);
    assert_eq!(kept.wait_count(), "1");
    kept.replica.freeze();
    assert_eq!(kept.wait_count(), "0");
    kept.replica.thaw();
}

#[test]
fn a_primary_that_begins_to_count_its_replicas_loses_its_keeper() {
    let Some(lab) = Lab::open() else { return };
    let mut kept = Kept::start(&lab, &["repl-ping-replica-period 1"]);
    for (option, value) in [("min-slaves-max-lag", "2"), ("min-slaves-to-write", "1")] {
        assert!(kept.primary.call(&["CONFIG", "SET", option, value]).is_ok());
    }
    wait_until("the replica follows the primary itself", FAILOVER, || kept.follows(kept.primary.port));
    assert!(kept.primary.call(&["SET", "k", "w"]).is_ok());
    let output = cfgserver().args(["region", "--node", &format!("127.0.0.1:{}", kept.node.port)]).output();
    let (_, text) = shown(&output.unwrap());
    assert!(text.contains("orders has no keeper: min-replicas-to-write"), "{text}");
    kept.replica.kill();
    wait_until("writes are refused without a replica", SOON, || kept.primary.call(&["SET", "k", "x"]).is_error());
}

#[test]
fn a_primary_stops_at_once_and_a_failover_of_its_own_ends_timed() {
    let Some(lab) = Lab::open() else { return };
    let mut kept = Kept::start(&lab, &[WAITS_FOR_REPLICAS]);
    assert!(kept.primary.call(&["FAILOVER"]).is_ok());
    let begun = now();
    assert!(kept.primary.call(&["SET", "k", "w"]).is_ok());
    bench_limit("the write", begun.elapsed(), Duration::from_millis(1_500));
    assert_eq!(kept.primary.info("role"), "master");
    assert_eq!(kept.node.primary_of(GROUP), kept.primary.port);

    let (mut client, begun) = (kept.primary.client().unwrap(), now());
    client.send(&["SHUTDOWN", "NOSAVE"]).unwrap();
    wait_until("the primary has ended", SOON, || !kept.primary.is_running());
    bench_limit("the shutdown", begun.elapsed(), Duration::from_secs(2));
}

#[test]
fn a_primary_stops_although_it_pings_its_replicas_during_the_shutdown() {
    let Some(lab) = Lab::open() else { return };
    let mut kept = Kept::start(&lab, &[WAITS_FOR_REPLICAS]);
    let keeper = kept.keeper.process.as_mut().unwrap();
    keeper.freeze();
    let mut client = kept.primary.client().unwrap();
    assert!(client.call(&["SET", "k", "w"]).is_ok());
    client.send(&["SHUTDOWN", "NOSAVE"]).unwrap();
    wait_until("the shutdown has begun", SOON, || !kept.primary.info("shutdown_in_milliseconds").is_empty());
    let offset = kept.primary.info("master_repl_offset");
    wait_until("the primary has sent a PING", SOON, || kept.primary.info("master_repl_offset") != offset);
    keeper.thaw();
    wait_until("the primary has exited", SOON, || !kept.primary.is_running());
}

/// An instance that cannot write a file sends its copies all the same.
#[test]
fn a_copy_needs_no_file() {
    let Some(lab) = Lab::open() else { return };
    let folder = lab.folder().join("gone");
    std::fs::create_dir(&folder).unwrap();
    let dir = format!("dir {}", folder.display());
    let mut kept = Kept::start(&lab, &["repl-diskless-sync yes", "repl-diskless-sync-delay 0", &dir]);
    std::fs::remove_dir_all(&folder).unwrap();
    kept.replica.kill();
    kept.replica.restart_empty();
    wait_until("the replica has its copy again", FAILOVER, || kept.replica.call(&["GET", "k"]).text() == "v");
    kept.wait_for_keeper();
    assert!(kept.primary.call(&["SET", "k", "w"]).is_ok());
    wait_until("it has the next write", SOON, || kept.replica.call(&["GET", "k"]).text() == "w");
}
