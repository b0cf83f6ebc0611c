//! Secrets are exchanged under running nodes.

use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use cfgserver_test_support::{Cluster, FAILOVER, Group, Lab, Node, Redis, SOON, Value, wait_for, wait_until};

fn accepts_a_change(node: &Node, down_after_ms: usize) -> bool {
    let value = down_after_ms.to_string();
    let answer = node.try_call(&["SENTINEL", "SET", "alpha", "down-after-milliseconds", &value]);
    answer.is_some_and(|answer| answer.is_ok())
}

#[test]
fn the_cluster_secret_is_exchanged_while_any_two_nodes_keep_a_majority() {
    let world = Lab::bare();
    let mut cluster = Cluster::prepare(&world, 3);
    let (former, new) = (world.secret("former", "open sesame"), world.secret("new", "basil"));
    let settings = |node: &Node| -> PathBuf { node.folder().with_extension("toml") };
    for node in &mut cluster.nodes {
        let file = settings(node);
        fs::write(&file, format!("cluster-secret-file = \"{former}\"\n")).unwrap();
        node.add_words(&["--config", &file.to_string_lossy()]);
    }
    cluster.start_all();
    let monitored = cluster.nodes[0].call(&["SENTINEL", "MONITOR", "alpha", "127.0.0.1", "11", "1"]);
    assert!(monitored.is_ok(), "{monitored}");
    let steps = [
        format!("cluster-secret-file = \"{new}\"\nprevious-cluster-secret-file = \"{former}\"\n"),
        format!("cluster-secret-file = \"{new}\"\n"),
    ];
    for (step, content) in (1..).zip(&steps) {
        for at in 0..cluster.nodes.len() {
            fs::write(settings(&cluster.nodes[at]), content).unwrap();
            cluster.nodes[at].terminate();
            let other = &cluster.nodes[(at + 1) % 3];
            let what = format!("step {step}: two nodes accept a change while node {} is down", at + 1);
            wait_until(&what, SOON, || accepts_a_change(other, step * 10_000 + at));
            cluster.nodes[at].start();
            cluster.nodes[at].wait_ready();
            cluster.leader();
            let what = format!("step {step}: node {} accepts a change", at + 1);
            wait_until(&what, SOON, || accepts_a_change(&cluster.nodes[at], step * 20_000 + at));
        }
    }
    for node in &cluster.nodes {
        let log = node.log_text();
        assert!(!log.contains("wrong cluster secret"), "node {} refused a peer", node.id);
        assert!(log.contains("the previous cluster secret is still accepted"), "{log}");
    }
}

/// The ids of the nodes' connections to an instance. Only a connection that is logged in has a name.
fn node_connections(redis: &Redis) -> BTreeSet<String> {
    let list = redis.call(&["CLIENT", "LIST"]);
    let lines = list.text().lines().filter(|line| line.contains("name=cfgserver-"));
    let id = |line: &str| line.split(' ').find_map(|word| word.strip_prefix("id=").map(str::to_owned));
    lines.filter_map(id).collect()
}

/// Closes the connections of the nodes to an instance, and waits until each node has logged in again.
#[track_caller]
fn have_nodes_log_in_again(cluster: &Cluster, redis: &Redis) {
    let before = node_connections(redis);
    for id in &before {
        redis.call(&["CLIENT", "KILL", "ID", id]);
    }
    wait_until(&format!("all nodes are logged in on {}", redis.port), SOON, || {
        node_connections(redis).difference(&before).count() >= cluster.nodes.len()
    });
}

/// Writes to an instance over one connection until it is stopped; fails when a write is refused or the connection is closed.
struct Writer {
    stop: Arc<AtomicBool>,
    thread: JoinHandle<i64>,
}

impl Writer {
    fn start(redis: &Redis) -> Self {
        let (mut client, stop) = (redis.client().unwrap(), Arc::new(AtomicBool::new(false)));
        let stopped = stop.clone();
        let thread = thread::spawn(move || {
            let mut written = 0;
            while !stopped.load(Ordering::Relaxed) {
                written += 1;
                assert_eq!(client.call(&["INCR", "written"]), Value::Integer(written));
                thread::sleep(Duration::from_millis(2));
            }
            written
        });
        Self { stop, thread }
    }

    fn finish(self) -> i64 {
        self.stop.store(true, Ordering::Relaxed);
        self.thread.join().expect("every write is accepted")
    }
}

#[test]
fn the_password_of_the_instances_is_exchanged_under_a_running_writer() {
    let Some(world) = Lab::open() else { return };
    let mut cluster = Cluster::start(&world, 3);
    let mut group = Group::start(&world, "alpha", 2);
    cluster.monitor(&group, 2_000);
    let subscribers = cluster.subscribe();
    let writer = Writer::start(&group.members[0]);
    let set = |cluster: &Cluster, settings: &[&str]| {
        let applied = || Vec::from_iter(subscribers.iter().map(|one| one.count("+set", "master")));
        let expected = Vec::from_iter(applied().iter().map(|count| count + settings.len() / 2));
        let answer = cluster.nodes[1].call(&[&["SENTINEL", "SET", "alpha"][..], settings].concat());
        assert!(answer.is_ok(), "{answer}");
        // The reply needs only a majority. A node that lags behind would still try the former password.
        wait_until("every node has applied the settings", SOON, || {
            applied().iter().zip(&expected).all(|(count, expected)| count >= expected)
        });
    };
    // The first one is given to instances that had none.
    for password in ["first-password", "second-password"] {
        set(&cluster, &["other-auth-pass", password]);
        for redis in &group.members {
            redis.set_password(password);
            // The nodes have to log in on instances with either password.
            group.members.iter().for_each(|redis| have_nodes_log_in_again(&cluster, redis));
        }
        set(&cluster, &["auth-pass", password, "other-auth-pass", ""]);
        for redis in &group.members {
            have_nodes_log_in_again(&cluster, redis);
            assert!(redis.call(&["ACL", "LOG", "RESET"]).is_ok());
            have_nodes_log_in_again(&cluster, redis);
            assert_eq!(redis.call(&["ACL", "LOG"]).items(), [], "a login was refused");
        }
        cluster.wait_healthy(&group);
    }
    let written = writer.finish();
    for one in &subscribers {
        assert_eq!(one.count("+sdown", "master") + one.count("+odown", ""), 0);
    }
    let old = group.members[0].port;
    group.members[0].kill();
    let new = wait_for("a replica is promoted", FAILOVER, || {
        Some(cluster.nodes[0].primary_of("alpha")).filter(|port| ![0, old].contains(port))
    });
    group.wait_all_follow(new);
    assert_eq!(group.at(new).call(&["GET", "written"]).text(), written.to_string());
}
