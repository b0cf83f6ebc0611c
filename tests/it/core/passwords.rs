//! The nodes rotate the passwords of the instances, and keep declared users on all of them.

use std::fs;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use cfgserver_test_support::{Client, Cluster, FAILOVER, Group, Lab, Node, Redis, SOON, wait_for, wait_until};

use crate::proxies::agent::{Agent, runs_nutcracker};

const OLD: &str = "the old one";
const NEW: &str = "the \"new\" one";

#[track_caller]
fn expect(node: &Node, words: &[&str], code: i32, text: &str) {
    let (actual, output) = node.run(words);
    assert!(actual == code && output.contains(text), "{words:?} exits with {actual}: {output}");
}

/// Returns `None` if the instance does not answer.
fn accepts(port: u16, login: &[&str]) -> Option<bool> {
    let reply = Client::connect(port).and_then(|mut client| client.try_call(&[&["AUTH"], login].concat()));
    reply.ok().map(|reply| reply.is_ok())
}

fn all_accept(group: &Group, login: &[&str], expected: bool) -> bool {
    group.members.iter().all(|redis| accepts(redis.port, login) == Some(expected))
}

fn protected_group(lab: &Lab, replicas: usize) -> Group {
    let group = Group::start(lab, "orders", replicas);
    group.members.iter().for_each(|redis| redis.set_password(OLD));
    group
}

fn add(lab: &Lab, node: &Node, group: &Group) {
    let (primary, file) = (group.members[0].address().to_string(), lab.secret("old", OLD));
    let words =
        ["group", "add", "orders", &primary, "--auth-pass-file", &file, "--set", "down-after-milliseconds=1000"];
    expect(node, &words, 0, "");
    node.wait_in_sync("orders", group.members.len() - 1);
}

/// Writes a fleet file whose group has `more`, and returns its path.
fn fleet_file(lab: &Lab, group: &Group, more: &str) -> String {
    let instances: Vec<String> = group.members.iter().map(|redis| redis.address().to_string()).collect();
    let login = lab.secret("redis.password", OLD);
    let text = format!(
        "[groups.orders]\ninstances = {instances:?}\ndown-after-milliseconds = 1000\nauth-pass = {{ file = {login:?} }}\n{more}"
    );
    lab.secret("fleet.toml", &text)
}

fn wait_for_successor(node: &Node, old_primary: u16) -> u16 {
    wait_for("a failover", FAILOVER, || Some(node.primary_of("orders")).filter(|port| *port != old_primary))
}

#[test]
fn a_rotation_refuses_no_login_and_survives_a_crash_a_dead_replica_and_a_new_leader() {
    let Some(lab) = Lab::open() else { return };
    let (mut cluster, mut group) = (Cluster::start(&lab, 3), protected_group(&lab, 2));
    let (leader, follower) = (cluster.leader(), cluster.followers()[0]);
    add(&lab, &cluster.nodes[follower], &group);
    cluster.wait_healthy(&group);
    let ports: Vec<u16> = group.members.iter().map(|redis| redis.port).collect();
    group.members[2].kill();

    let (file, is_done) = (lab.secret("new", NEW), AtomicBool::new(false));
    let (outcome, refusals) = thread::scope(|scope| {
        let client = scope.spawn(|| {
            let attempts = ports[..2].iter().cycle().take_while(|_| !is_done.load(Ordering::Relaxed));
            attempts.filter(|port| accepts(**port, &[OLD]) == Some(false)).count()
        });
        let outcome = cluster.nodes[follower].run(&["password", "set", "orders", "--file", &file]);
        is_done.store(true, Ordering::Relaxed);
        (outcome, client.join().unwrap())
    });
    assert_eq!((outcome.0, refusals), (0, 0), "{}", outcome.1);
    assert!(ports[..2].iter().all(|port| accepts(*port, &[NEW]) == Some(true)));

    cluster.nodes[leader].kill();
    group.members[0].kill();
    let node = &cluster.nodes[follower];
    assert_eq!(wait_for_successor(node, ports[0]), ports[1]);
    assert!(!node.run(&["status", "--full"]).1.contains("masterauth"), "the dead members are not blamed for it");
    group.members[0].restart();
    expect(node, &["password", "drop-old", "orders"], 0, "Dropped");

    // This replica has missed both commands.
    group.members[2].restart();
    wait_until("only the new password is valid", FAILOVER, || {
        all_accept(&group, &[NEW], true) && all_accept(&group, &[OLD], false)
    });
    node.wait_in_sync("orders", 2);
    group.members[2].kill();
    group.members[2].start_with(std::process::Command::new("redis-server"), |reply| reply.is_error());
    assert_eq!(accepts(ports[2], &[NEW]), Some(true), "the new password is saved");
}

#[test]
fn the_old_password_is_not_dropped_unasked_while_a_client_may_have_only_that() {
    let Some(lab) = Lab::open() else { return };
    let (node, group) = (Node::alone(&lab), protected_group(&lab, 1));
    add(&lab, &node, &group);
    let mut client = group.members[0].client().unwrap();
    wait_until("the connection is not new", SOON, || {
        let own = client.call(&["CLIENT", "INFO"]);
        own.text().contains(" age=4 ")
    });
    expect(&node, &["password", "set", "--all", "--file", &lab.secret("new", NEW)], 0, "cfgserver password drop-old");
    expect(&node, &["password", "set", "orders", "--file", &lab.secret("third", "third")], 1, "old and a new password");
    expect(&node, &["status"], 0, "old password");
    expect(&node, &["password", "drop-old", "orders"], 1, "1 connection of the user default");
    assert!(all_accept(&group, &[OLD], true));
    expect(&node, &["password", "drop-old", "orders", "--reconnect"], 0, "Dropped");
    assert!(client.try_call(&["PING"]).is_err() && all_accept(&group, &[OLD], false));
}

#[test]
fn the_old_password_is_not_dropped_unasked_while_a_twemproxy_has_it() {
    let Some(lab) = Lab::open() else { return };
    let (node, group) = (Node::alone(&lab), protected_group(&lab, 0));
    add(&lab, &node, &group);
    expect(&node, &["password", "set", "orders", "--file", &lab.secret("new", "new")], 0, "Set");
    let sections = runs_nutcracker(lab.port()) + "[pools]\nshop = { pool = \"none\" }\n";
    let (mut agent, listen) = (Agent::new(&lab, &[node.port], &sections), lab.port());
    for (password, code, text) in [(OLD, 1, "has the old password in redis_auth"), ("new", 0, "Would drop")] {
        let server = group.members[0].address();
        let template = format!(
            "shop:\n  listen: 127.0.0.1:{listen}\n  redis: true\n  redis_auth: {password}\n  servers:\n   - {server}:1 orders\n"
        );
        fs::write(agent.file("n.yml"), template).unwrap();
        agent.start();
        agent.wait_up_to_date();
        wait_until(text, SOON, || {
            let (actual, output) = node.run(&["password", "drop-old", "orders", "--dry-run"]);
            actual == code && output.contains(text)
        });
        agent.terminate();
    }
}

#[test]
fn a_rotation_gives_an_open_group_its_first_password() {
    let Some(lab) = Lab::open() else { return };
    let (mut cluster, group) = (Cluster::start(&lab, 1), Group::start(&lab, "orders", 1));
    cluster.monitor(&group, 1_000);
    let node = &cluster.nodes[0];
    expect(node, &["password", "set", "orders", "--file", &lab.secret("new", "mistyped")], 0, "Set");
    expect(node, &["password", "set", "orders", "--file", &lab.secret("new", NEW)], 0, "Set");
    assert!(all_accept(&group, &["default", NEW], true));
    assert_eq!(group.members[0].call(&["GET", "born"]).text(), "orders");
    expect(node, &["password", "drop-old", "orders", "--reconnect"], 0, "Dropped");
    assert!(group.members.iter().all(|redis| redis.call(&["GET", "born"]).is_error()));
    node.wait_in_sync("orders", 1);
    expect(node, &["switchover", "orders", "--yes"], 0, "");
    node.wait_in_sync("orders", 1);
}

#[test]
fn a_declared_user_reaches_a_new_replica_and_others_are_left_alone() {
    let Some(lab) = Lab::open() else { return };
    let (node, mut group) = (Node::alone(&lab), protected_group(&lab, 0));
    group.members[0].call(&["ACL", "SETUSER", "own", "on", ">by hand", "+ping"]);
    add(&lab, &node, &group);
    let file = lab.secret("app", "of the app");
    let declare = |rules| ["password", "set", "orders", "--user", "app", "--file", &file, "--rules", rules];
    expect(&node, &declare("~app:* +nonsense"), 1, "does not accept the rules");
    expect(&node, &declare("~app:* +get"), 0, "Set");

    let follow = format!("replicaof 127.0.0.1 {}", group.members[0].port);
    let replica = Redis::start(&lab, &[&follow]);
    replica.set_password(OLD);
    node.wait_in_sync("orders", 1);
    let has_rules = || !group.members[0].call(&["ACL", "LIST"]).to_string().contains("+flushall");
    group.members[0].call(&["ACL", "SETUSER", "app", "+flushall"]);
    assert!(!has_rules());
    wait_until("the declared rules are back", 2 * FAILOVER, has_rules);
    replica.call(&["ACL", "DELUSER", "app"]);
    assert_eq!(accepts(group.members[0].port, &["own", "by hand"]), Some(true));
    group.members[0].kill();
    wait_for_successor(&node, group.members[0].port);
    let mut client = Client::connect(replica.port).unwrap();
    assert!(client.call(&["AUTH", "app", "of the app"]).is_ok());
    assert!(!client.call(&["GET", "app:1"]).is_error() && client.call(&["GET", "born"]).is_error());

    let revoke = |user| ["password", "set", "orders", "--user", user, "--rules", "off"];
    expect(&node, &revoke("own"), 1, "not declared yet");
    expect(&node, &revoke("app"), 0, "Set the rules");
    assert!(client.try_call(&["GET", "app:1"]).is_err());
}

#[test]
fn a_changed_password_in_the_fleet_file_is_a_rotation_and_failovers_go_on() {
    let Some(lab) = Lab::open() else { return };
    let (node, mut group) = (Node::alone(&lab), protected_group(&lab, 1));
    let app = lab.secret("app", "of the app");
    let users = format!("[defaults.users.app]\npassword = {{ file = {app:?} }}\nrules = \"~* +@read\"\n");
    let file = fleet_file(&lab, &group, &users);
    expect(&node, &["apply", &file, "--yes"], 0, "");
    assert!(all_accept(&group, &["app", "of the app"], true));
    node.wait_in_sync("orders", 1);

    lab.secret("redis.password", NEW);
    expect(&node, &["plan", &file], 2, "This changes the instances of 1 group");
    expect(&node, &["apply", &file, "--yes"], 0, "");
    assert!(all_accept(&group, &[OLD], true) && all_accept(&group, &[NEW], true));
    group.members[0].kill();
    wait_for_successor(&node, group.members[0].port);
    expect(&node, &["password", "drop-old", "orders", "--force"], 0, "Dropped");
    expect(&node, &["plan", &file], 0, "");

    lab.secret("redis.password", OLD);
    expect(&node, &["apply", &file, "--yes"], 1, "dropped earlier");
}

#[test]
fn no_way_to_rotate_leaves_drift() {
    let Some(lab) = Lab::open() else { return };
    let (node, group) = (Node::alone(&lab), protected_group(&lab, 1));
    let file = fleet_file(&lab, &group, "");
    expect(&node, &["apply", &file, "--yes"], 0, "");
    node.wait_in_sync("orders", 1);

    expect(&node, &["group", "set", "orders", "other-auth-pass=second"], 0, "");
    group.members.iter().for_each(|redis| redis.set_password("second"));
    expect(&node, &["group", "set", "orders", "auth-pass=second", "other-auth-pass="], 0, "");
    lab.secret("redis.password", "second");
    expect(&node, &["apply", &file, "--yes"], 0, "");
    expect(&node, &["plan", &file], 0, "");

    expect(&node, &["password", "set", "orders", "--file", &lab.secret("new", NEW)], 0, "Set");
    expect(&node, &["password", "drop-old", "orders", "--force"], 0, "Dropped");
    expect(&node, &["plan", &file], 0, "");
    lab.secret("redis.password", NEW);
    expect(&node, &["plan", &file], 0, "");
    expect(&node, &["apply", &file, "--yes"], 0, "");
    expect(&node, &["plan", &file], 0, "");
    assert!(all_accept(&group, &["second"], false) && all_accept(&group, &[NEW], true));
}

#[test]
fn a_rotation_with_the_files_of_the_fleet_file_leaves_nothing_to_apply() {
    let Some(lab) = Lab::open() else { return };
    let (node, group) = (Node::alone(&lab), protected_group(&lab, 0));
    let (login, app) = (lab.secret("login", OLD), lab.secret("app", "first"));
    let text = format!(
        "[defaults]\nauth-pass = {{ file = {login:?} }}\n[defaults.users.app]\npassword = {{ file = {app:?} }}\nrules = \"+ping\"\n\
         [groups.orders]\ninstances = [\"{}\"]\n",
        group.members[0].address()
    );
    let file = lab.secret("fleet.toml", &text);
    expect(&node, &["apply", &file, "--yes"], 0, "");
    node.wait_in_sync("orders", 0);

    let both = lab.secret("login", &format!("{OLD}\n{NEW}\n"));
    expect(&node, &["password", "set", "orders", "--file", &both], 1, "several lines");
    expect(&node, &["plan", &file], 1, "several lines");
    expect(&node, &["password", "set", "orders", "--file", &lab.secret("login", NEW)], 0, "Set");
    expect(&node, &["password", "set", "orders", "--user", "app", "--file", &lab.secret("app", "second")], 0, "Set");
    expect(&node, &["plan", &file], 0, "");
    expect(&node, &["password", "drop-old", "orders", "--user", "app", "--user", "default", "--force"], 0, "Dropped");
    expect(&node, &["plan", &file], 0, "");
    lab.secret("login", "third");
    expect(&node, &["plan", &file], 2, "auth-pass");
}

#[test]
fn only_sentinel_set_takes_a_login_that_the_instances_reject() {
    let Some(lab) = Lab::open() else { return };
    let (node, group) = (Node::alone(&lab), protected_group(&lab, 1));
    let file = fleet_file(&lab, &group, "");
    expect(&node, &["apply", &file, "--yes"], 0, "");
    for change in ["auth-pass=wrong", "auth-pass=", "auth-user=nobody"] {
        expect(&node, &["group", "set", "orders", change], 1, "locked out");
    }
    expect(&node, &["apply", &fleet_file(&lab, &group, "auth-user = \"nobody\"\n"), "--yes"], 1, "locked out");
    assert!(node.call(&["SENTINEL", "SET", "orders", "auth-pass", "wrong"]).is_ok());
    expect(&node, &["group", "set", "orders", &format!("auth-pass={OLD}")], 0, "");
}

#[test]
fn a_group_without_managed_passwords_gets_no_command_about_them() {
    let Some(lab) = Lab::open() else { return };
    let (node, group) = (Node::alone(&lab), protected_group(&lab, 1));
    add(&lab, &node, &group);
    let other = Group::start(&lab, "other", 0);
    expect(&node, &["group", "add", "other", &other.members[0].address().to_string()], 0, "");
    expect(&node, &["password", "set", "other", "--file", &lab.secret("new", NEW)], 0, "Set");
    expect(&node, &["switchover", "orders", "--yes"], 0, "");
    for redis in &group.members {
        let counts = redis.call(&["INFO", "commandstats"]);
        assert!(counts.text().contains("cmdstat_ping") && !counts.text().contains("acl|setuser"), "{counts}");
    }
}

#[test]
fn a_requirepass_that_is_added_to_a_rewritten_file_is_in_force_after_the_restart() {
    let Some(lab) = Lab::open() else { return };
    let (mut cluster, mut group) = (Cluster::start(&lab, 1), Group::start(&lab, "orders", 1));
    cluster.monitor(&group, 30_000);
    let node = &cluster.nodes[0];
    expect(node, &["switchover", "orders", "--yes"], 0, "");
    expect(node, &["group", "set", "orders", "other-auth-pass=added"], 0, "");
    let file = group.members[0].folder().join("redis.conf");
    wait_until("the file is rewritten", SOON, || fs::read_to_string(&file).unwrap().contains("user default on nopass"));
    node.wait_in_sync("orders", 1);
    // The leader takes some seconds to record that a new group is open, and no command shows that.
    thread::sleep(std::time::Duration::from_secs(8));

    let replica = &mut group.members[0];
    replica.kill();
    fs::write(&file, fs::read_to_string(&file).unwrap() + "requirepass added\n").unwrap();
    replica.start_with(std::process::Command::new("redis-server"), |reply| reply.is_error());
    wait_until("it demands the password", FAILOVER, || {
        replica.try_call(&["DBSIZE"]).is_some_and(|reply| reply.to_string().contains("NOAUTH"))
    });
    assert_eq!(accepts(replica.port, &["added"]), Some(true));
}

#[test]
fn an_instance_that_was_opened_on_purpose_stays_open() {
    let Some(lab) = Lab::open() else { return };
    let (node, mut group) = (Node::alone(&lab), protected_group(&lab, 1));
    add(&lab, &node, &group);
    let replica = &mut group.members[1];
    assert!(replica.call(&["ACL", "SETUSER", "default", "nopass"]).is_ok());
    assert!(replica.call(&["CONFIG", "REWRITE"]).is_ok());
    replica.kill();
    replica.restart();
    wait_until("status names it", FAILOVER, || node.call(&["CFG", "STATUS"]).text().contains("password-ignored"));
    assert!(!Client::connect(replica.port).unwrap().call(&["DBSIZE"]).is_error());

    expect(&node, &["password", "set", "orders", "--file", &lab.secret("old", OLD)], 0, "Set");
    assert!(!node.call(&["CFG", "STATUS"]).text().contains("password-ignored"));
    assert!(Client::connect(replica.port).unwrap().call(&["DBSIZE"]).is_error());
}
