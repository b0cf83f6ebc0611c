//! What `status`, dry runs and `lost` say of instances that run but cannot be used, and that their remedies work.

use std::fs;

use cfgserver_test_support::{Cluster, Group, Lab, Node, Redis, SOON, release, wait_until};

use super::status::{EAST, WEST, pair};

#[track_caller]
fn wait_for(node: &Node, arguments: &[&str], code: i32, words: &str) -> String {
    let mut last = String::new();
    wait_until(&format!("{arguments:?} says {words:?}"), 2 * SOON, || {
        let (ended, text) = node.run(arguments);
        last = text;
        let holds = ended == code && last.contains(words);
        if !holds {
            eprintln!("{last}");
            std::thread::sleep(std::time::Duration::from_millis(500));
        }
        holds
    });
    last
}

#[track_caller]
fn must(node: &Node, arguments: &[&str]) -> String {
    let (code, text) = node.run(arguments);
    assert_eq!(code, 0, "{text}");
    text
}

fn add(node: &Node, primary: &Redis) -> String {
    must(node, &["group", "add", "orders", &primary.address().to_string(), "--set", "down-after-milliseconds=2000"])
}

fn replica_of(lab: &Lab, primary: &Redis, line: &str) -> Redis {
    let replica = Redis::start(lab, &[&format!("replicaof 127.0.0.1 {}", primary.port), line]);
    wait_until("the replica is in sync", SOON, || replica.follows(primary.port));
    replica
}

#[test]
fn a_sync_tool_is_said_to_be_online_on_one_screen_and_can_be_declared_intended() {
    let Some(lab) = Lab::open() else { return };
    let node = Node::alone(&lab);
    let group = Group::start(&lab, "orders", 1);
    let closed = lab.port();
    let _tool = replica_of(&lab, &group.members[0], &format!("replica-announce-port {closed}"));
    must(&node, &["maintenance", "resume"]);
    add(&node, &group.members[0]);
    let text = wait_for(&node, &["status", "orders"], 2, "its primary lists it as online");
    let rows: usize = text.lines().map(|line| line.len().div_ceil(80).max(1)).sum();
    assert!(rows <= 24 && text.contains("cfgserver replica remove") && !text.contains("votes:"), "{text}");
    wait_for(&node, &["status", "orders", "--full"], 2, "votes:");
    must(&node, &["replica", "remove", "orders", &format!("127.0.0.1:{closed}")]);
    wait_for(&node, &["status"], 0, "OK");
}

#[test]
fn a_lone_instance_can_be_declared_intended() {
    let Some(lab) = Lab::open() else { return };
    let node = Node::alone(&lab);
    let redis = Redis::start(&lab, &[]);
    add(&node, &redis);
    wait_for(&node, &["status"], 2, "--format toml > exported.toml");
    let file = lab.folder().join("fleet.toml");
    fs::write(&file, must(&node, &["export", "--format", "toml"])).unwrap();
    must(&node, &["apply", file.to_str().unwrap(), "--yes"]);
    wait_for(&node, &["status"], 0, "OK");
}

#[test]
fn a_replica_that_announces_a_host_name_and_a_primary_that_cannot_save_are_explained() {
    let Some(lab) = Lab::open() else { return };
    let node = Node::alone(&lab);
    let primary = Redis::start(&lab, &["save 3600 1", "dbfilename blocked", "repl-diskless-sync yes"]);
    let _replica = replica_of(&lab, &primary, "replica-announce-ip localhost");
    add(&node, &primary);
    wait_for(&node, &["status"], 2, "resolve-hostnames yes");
    fs::create_dir(primary.folder().join("blocked")).unwrap();
    assert!(!primary.call(&["BGSAVE"]).is_error());
    wait_for(&node, &["status"], 2, "replies MISCONF because it cannot save");
}

#[test]
fn root_can_type_the_remedies_when_local_clients_are_read_only() {
    let Some(lab) = Lab::open() else { return };
    let node = Node::alone(&lab);
    let primary = Redis::start(&lab, &[]);
    let mut replica = Redis::start(&lab, &["replica-announce-ip localhost"]);
    must(&node, &["maintenance", "resume"]);
    must(&node, &["user", "protect-local"]);
    add(&node, &primary);
    assert!(node.call(&["SENTINEL", "RESET", "orders"]).is_error());

    let by_name = ["replica", "add", "orders", &format!("localhost:{}", replica.port)];
    let (_, refusal) = node.run(&by_name);
    let remedy = refusal.split("needs: cfgserver ").nth(1).and_then(|rest| rest.lines().next()).expect(&refusal);
    let request = remedy.find("SENTINEL").map(|start| &remedy[start..]).expect(remedy);
    let typed: Vec<&str> = ["call"].into_iter().chain(request.split(' ')).collect();
    assert_eq!(must(&node, &typed), "OK\n");
    must(&node, &by_name);

    replica.kill();
    wait_until("the primary has lost its replica", SOON, || {
        primary.call(&["INFO", "replication"]).text().contains("connected_slaves:0")
    });
    wait_for(&node, &["status", "orders"], 2, "down");
    assert_eq!(node.run(&["group", "reset", "orders"]).0, 64);
    assert_eq!(node.run(&["group", "reset", "order*", "--yes"]).0, 1);
    must(&node, &["group", "reset", "orders", "--yes"]);
    wait_for(&node, &["call", "SENTINEL", "REPLICAS", "orders", "--json"], 0, "[]");
    assert_eq!(node.run(&["call", "SENTINEL", "MASTER", "nope"]).0, 1);
}

#[test]
fn group_add_names_a_missing_user_from_what_it_has_just_read() {
    let Some(lab) = Lab::open() else { return };
    let node = Node::alone(&lab);
    let group = Group::start(&lab, "orders", 1);
    add(&node, &group.members[0]);
    wait_for(&node, &["status"], 0, "OK");
    assert!(group.members[0].call(&["ACL", "SETUSER", "shop", "on", ">secret", "~*", "+@all"]).is_ok());
    assert!(add(&node, &group.members[0]).contains("after a failover: shop"));
}

#[test]
fn dry_runs_know_that_the_primary_may_not_hand_over() {
    let Some(lab) = Lab::open() else { return };
    let node = Node::alone(&lab);
    let [primary, _replica] = pair(&lab, EAST, WEST);
    assert!(primary.call(&["ACL", "SETUSER", "default", "-failover", "-client|pause"]).is_ok());
    must(&node, &["group", "add", "orders", &format!("{EAST}:{}", primary.port)]);
    wait_for(&node, &["switchover", "orders", "--dry-run"], 1, "+client|pause");
    wait_for(&node, &["drain", EAST, "--dry-run"], 1, "+client|pause");
    let (_, forced) = node.run(&["drain", EAST, "--dry-run", "--allow-write-loss"]);
    assert!(!forced.contains("+client|pause"), "{forced}");
}

#[test]
fn a_dry_run_knows_what_the_next_primary_lacks() {
    let Some(lab) = Lab::open() else { return };
    let node = Node::alone(&lab);
    let primary = Redis::start(&lab, &[]);
    let replica = replica_of(&lab, &primary, "min-replicas-to-write 1");
    add(&node, &primary);
    wait_for(&node, &["switchover", "orders", "--dry-run"], 0, "NOREPLICAS");
    assert!(!primary.call(&["SETRANGE", "big", "5000000", "x"]).is_error());
    assert!(replica.call(&["CONFIG", "SET", "maxmemory", "2mb"]).is_ok());
    wait_for(&node, &["switchover", "orders", "--dry-run"], 1, "maxmemory");
}

#[test]
fn an_orderly_reboot_of_a_primary_with_snapshots_leaves_no_report() {
    reboot_in_order(&["save 3600 1", "appendonly no"], &["SET", "key", "value"]);
}

#[test]
fn an_orderly_reboot_of_an_idle_primary_with_an_append_only_file_leaves_no_report() {
    reboot_in_order(&["appendonly yes"], &["PING"]);
}

fn reboot_in_order(options: &[&str], last_command: &[&str]) {
    let Some(lab) = Lab::open() else { return };
    let mut cluster = Cluster::start(&lab, 1);
    let mut group = Group::start_with(&lab, "orders", 1, options);
    cluster.monitor(&group, 30_000);
    must(&cluster.nodes[0], &["group", "set", "orders", "refused-after-milliseconds=1000"]);
    assert!(!group.members[0].call(last_command).is_error());
    group.members[0].shut_down(&[]);
    let next = group.members[1].port;
    cluster.wait_primary("orders", next);
    group.members[0].restart();
    group.wait_all_follow(next);
    let text = must(&cluster.nodes[0], &["lost"]);
    assert!(!text.contains("unknown"), "{text}");
}

#[test]
fn an_emptied_redis_6_whose_keys_had_ttls_is_reported_if_no_replica_can_take_over() {
    let Some((lab, program)) = Lab::open().zip(release("6.2")) else {
        return;
    };
    let node = Node::alone(&lab);
    let mut primary = Redis::start_program(&lab, &program, &["save 3600 1", "appendonly no"]);
    let replica = replica_of(&lab, &primary, "");
    assert!(replica.call(&["CONFIG", "SET", "replica-priority", "0"]).is_ok());
    assert!(primary.call(&["SET", "cart", "1", "EX", "86400"]).is_ok());
    wait_until("Redis has estimated the TTL", SOON, || {
        !primary.call(&["INFO", "keyspace"]).text().contains("avg_ttl=0")
    });
    must(&node, &["group", "add", "orders", &primary.address().to_string()]);
    wait_for(&node, &["status"], 2, "priority 0");
    primary.kill();
    primary.restart_empty();
    wait_for(&node, &["lost"], 0, "restarted without its keys");
    wait_for(&node, &["status"], 2, "lost writes");
}

#[test]
fn a_restart_without_persistence_is_a_problem_unless_the_group_is_a_cache() {
    let Some(lab) = Lab::open() else { return };
    let node = Node::alone(&lab);
    for (name, policy, is_problem) in [("cache", "allkeys-lru", false), ("orders", "noeviction", true)] {
        let mut primary =
            Redis::start(&lab, &["appendonly no", "maxmemory 100mb", &format!("maxmemory-policy {policy}")]);
        assert!(primary.call(&["SET", "cart", "1"]).is_ok());
        must(&node, &["group", "add", name, &primary.address().to_string()]);
        primary.kill();
        primary.restart_empty();
        wait_for(&node, &["lost", name], 0, "no replica could take over");
        let (_, status) = node.run(&["status", name]);
        assert_eq!(status.contains("what was lost"), is_problem, "{status}");
    }
}
