//! A node that stands still exits, and one that is only kept waiting does not.

use std::process::Command;
use std::time::Duration;

use cfgserver_test_support::{
    Cluster, FAILOVER, Group, Lab, Node, Process, SOON, bench_limit, holds_for, now, wait_until,
};

/// Longer than a stuck node takes to exit.
const STANDSTILL: Duration = Duration::from_secs(30);
/// The same on a machine that does other things too.
const EXIT: Duration = Duration::from_secs(120);

/// Waits for the node's exit, and returns the line in which it names the cause.
#[track_caller]
fn last_words(node: &mut Node) -> String {
    assert_eq!(node.wait_ended(EXIT).code(), Some(70));
    let log = node.log_text();
    let line = log.lines().rfind(|line| line.contains("no progress"));
    line.expect("the cause is logged").to_owned()
}

#[test]
fn a_node_exits_and_names_the_loop_that_is_stuck_timed() {
    let Some(lab) = Lab::with_stop_points() else { return };
    let mut nodes =
        ["apply loop", "leader loop", "listener", "client thread", "probe"].map(|name| (name, Node::alone(&lab)));
    lab.expect_error("no progress");
    let began = now();
    for (name, node) in &nodes {
        node.stop_at(name);
    }
    for (name, node) in &mut nodes {
        let line = last_words(node);
        assert!(line.contains(*name), "{name}: {line}");
    }
    bench_limit("the exit", began.elapsed(), STANDSTILL);
}

#[test]
fn failovers_resume_when_a_stuck_leader_has_exited() {
    let Some(lab) = Lab::with_stop_points() else { return };
    let mut group = Group::start(&lab, "orders", 1);
    let mut cluster = Cluster::start(&lab, 3);
    lab.expect_error("no progress");
    cluster.monitor(&group, 1_000);
    let leader = cluster.leader();
    cluster.nodes[leader].stop_at("leader loop");
    last_words(&mut cluster.nodes[leader]);
    cluster.nodes[leader].disarm();
    cluster.nodes[leader].start();
    cluster.wait_healthy(&group);
    group.members[0].kill();
    let successor = group.members[1].port;
    group.wait_all_follow(successor);
    cluster.wait_primary("orders", successor);
}

/// The cores that the test may use, as `taskset` takes them.
fn allowed_cores() -> String {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    status.lines().find_map(|line| line.strip_prefix("Cpus_allowed_list:")).unwrap().trim().to_owned()
}

/// Undoes [`starve`], or any other load on that core would keep starving the process.
fn stop_starving(id: &str) {
    let done = Command::new("taskset").args(["-acp", &allowed_cores(), id]).output().unwrap();
    assert!(done.status.success(), "{done:?}");
    // Only root may raise a priority again. For other users, the idle time of all cores has to do.
    Command::new("chrt").args(["-aop", "0", id]).output().unwrap();
}

/// Leaves a process only the CPU time that an endless loop on the same core does not want.
fn starve(lab: &Lab, id: &str) -> Process {
    let cores = allowed_cores();
    let cpu = cores.split([',', '-']).next().unwrap();
    for words in [["taskset", "-acp", cpu, id], ["chrt", "-aip", "0", id]] {
        let done = Command::new(words[0]).args(&words[1..]).output().unwrap();
        assert!(done.status.success(), "{done:?}");
    }
    let mut busy = Command::new("taskset");
    busy.args(["-c", cpu, "sh", "-c", "while :; do :; done"]);
    Process::start(&mut busy, &lab.folder().join("busy.log"))
}

#[test]
fn a_slow_disk_a_paused_machine_and_a_busy_host_end_no_node() {
    let Some(lab) = Lab::with_stop_points() else { return };
    let [mut slow, mut paused, mut starved] = [(); 3].map(|()| Node::alone(&lab));
    let write = ["ACL", "SETUSER", "joe"];
    slow.stop_at("disk");
    let mut writer = slow.client();
    writer.send(&write).unwrap();
    paused.freeze();
    let mut reader = starved.client();
    let starved_id = starved.info("process_id");
    let busy = starve(&lab, &starved_id);
    // Work that the client thread does in one go, and that takes it longer than the test with so little CPU.
    let work = format!("CLIENT REPLY OFF\r\n{}", "COMMAND DOCS\r\n".repeat(500));
    reader.send_bytes(work.as_bytes()).unwrap();
    holds_for("all nodes run", STANDSTILL, || slow.is_running() && paused.is_running() && starved.is_running());
    writer.patience(Duration::from_millis(1));
    assert!(!writer.read().is_ok_and(|reply| reply.is_ok()), "the disk was not slow");
    slow.disarm();
    paused.thaw();
    drop((busy, reader));
    stop_starving(&starved_id);
    for node in [&mut slow, &mut paused, &mut starved] {
        wait_until("the node takes writes again", FAILOVER, || {
            assert!(node.is_running());
            node.try_call(&write).is_some_and(|reply| reply.is_ok())
        });
        assert!(node.terminate().0.success());
    }
}

#[test]
fn a_leader_that_cannot_commit_is_a_problem_in_the_status_of_every_node() {
    let Some(lab) = Lab::with_stop_points() else { return };
    let mut cluster = Cluster::start(&lab, 3);
    let is_reported = |node: &Node| node.call(&["CFG", "STATUS"]).text().contains("\"leader-stuck\"");
    let (leader, followers) = (cluster.leader(), cluster.followers());
    followers.iter().for_each(|at| cluster.nodes[*at].stop_at("sync"));
    let mut writer = cluster.nodes[leader].client();
    writer.send(&["ACL", "SETUSER", "joe"]).unwrap();
    wait_until("all nodes report it", FAILOVER, || cluster.nodes.iter().all(is_reported));
    cluster.nodes.iter().for_each(Node::disarm);
    wait_until("no node reports it", SOON, || !cluster.nodes.iter().any(is_reported));
}
