//! `group add`, `import`, `apply` and their dry runs judge a new group alike.

use std::fs;

use cfgserver_test_support::{Group, Lab, Node, Redis, SOON, cfgserver, shown, wait_until};

use super::sentinel::Sentinel;

fn run(node: &Node, arguments: &[&str]) -> (i32, String) {
    shown(&cfgserver().args(arguments).args(["--node", &node.address().to_string()]).output().unwrap())
}

#[track_caller]
fn expect(node: &Node, arguments: &[&str], code: i32, words: &str) {
    let (found, text) = run(node, arguments);
    assert!(found == code && text.contains(words), "{arguments:?}: {found}: {text}");
}

fn write(lab: &Lab, name: &str, text: &str) -> String {
    let file = lab.folder().join(name);
    fs::write(&file, text).unwrap();
    file.display().to_string()
}

#[test]
fn group_add_only_observes_beside_a_sentinel_and_its_note_ends_with_the_sentinel() {
    let Some(lab) = Lab::open() else { return };
    let node = Node::alone(&lab);
    let group = Group::start(&lab, "orders", 1);
    let primary = &group.members[0];
    let sentinel = Sentinel::start(&lab, &format!("sentinel monitor orders 127.0.0.1 {} 1", primary.port));
    wait_until("the Sentinel watches the primary", SOON, || {
        primary.call(&["CLIENT", "LIST"]).text().contains("-pubsub")
    });
    let add = ["group", "add", "orders", &primary.address().to_string()];
    for more in [&["--dry-run"][..], &[]] {
        expect(&node, &[&add[..], more, &["--set", "mode=manage"]].concat(), 1, "stop every Sentinel");
        expect(&node, &[&add[..], more].concat(), 0, "so the nodes only observe it");
    }
    expect(&node, &["group", "show", "orders"], 0, "mode=observe");

    let is_noted = || run(&node, &["status", "--full"]).1.contains("also monitored by");
    wait_until("status names the Sentinel", SOON, is_noted);
    drop(sentinel);
    wait_until("the mode can be changed", SOON, || run(&node, &["group", "set", "orders", "mode=manage"]).0 == 0);
    wait_until("the note has ended", SOON, || !is_noted());
}

#[test]
fn every_dry_run_names_a_mistake_in_redis_conf_and_adds_nothing() {
    let Some(lab) = Lab::open() else { return };
    let node = Node::alone(&lab);
    let group = Group::start_with(&lab, "orders", 1, &["appendonly no", "repl-diskless-sync no"]);
    let port = group.members[0].port;
    let conf = write(&lab, "sentinel.conf", &format!("sentinel monitor orders 127.0.0.1 {port} 1\n"));
    let fleet = write(&lab, "fleet.toml", &format!("[groups.orders]\ninstances = [\"127.0.0.1:{port}\"]\n"));
    expect(&node, &["group", "add", "orders", &format!("127.0.0.1:{port}"), "--dry-run"], 0, "repl-diskless-sync");
    expect(&node, &["import", &conf], 0, "repl-diskless-sync");
    expect(&node, &["plan", &fleet], 2, "repl-diskless-sync");
    assert_eq!(run(&node, &["group", "list", "--names"]), (0, String::new()));
}

#[test]
fn an_instance_that_is_down_or_rejects_the_login_blocks_no_import() {
    let Some(lab) = Lab::open() else { return };
    let node = Node::alone(&lab);
    let locked = Redis::start(&lab, &[]);
    locked.set_password("secret");
    let lines =
        format!("sentinel monitor a 127.0.0.1 {} 1\nsentinel monitor b 127.0.0.1 {} 1\n", lab.port(), locked.port);
    let conf = write(&lab, "sentinel.conf", &lines);
    expect(&node, &["import", &conf], 0, "of a was not checked");
    expect(&node, &["import", &conf, "--apply"], 0, "of b rejects the nodes' password");
    assert_eq!(run(&node, &["group", "list", "--names"]), (0, "a\nb\n".to_owned()));
}

#[test]
fn a_dry_run_of_replica_add_refuses_what_replica_add_refuses() {
    let Some(lab) = Lab::open() else { return };
    let node = Node::alone(&lab);
    let primary = Redis::start(&lab, &[]);
    let filled = Redis::start(&lab, &[]);
    filled.call(&["SET", "key", "value"]);
    expect(&node, &["group", "add", "orders", &primary.address().to_string()], 0, "Added");
    let add = ["replica", "add", "orders", &filled.address().to_string()];
    for more in [&["--dry-run"][..], &[]] {
        expect(&node, &[&add[..], more].concat(), 1, "--discard-data orders");
    }
    expect(&node, &[&add[..], &["--discard-data", "--dry-run"]].concat(), 0, "Would add");
    assert!(!run(&node, &["maintenance"]).1.contains("orders"));
    assert_eq!(filled.call(&["GET", "key"]).text(), "value");
}

#[test]
fn a_sentinel_is_found_when_a_rejected_login_is_corrected() {
    let Some(lab) = Lab::open() else { return };
    let node = Node::alone(&lab);
    let group = Group::start(&lab, "orders", 0);
    let primary = &group.members[0];
    primary.set_password("hush");
    let lines = format!("sentinel monitor orders 127.0.0.1 {} 1\nsentinel auth-pass orders hush", primary.port);
    let _sentinel = Sentinel::start(&lab, &lines);
    wait_until("the Sentinel watches the primary", SOON, || {
        primary.client().unwrap().call(&["CLIENT", "LIST"]).text().contains("-pubsub")
    });
    let (address, file) = (primary.address().to_string(), lab.secret("redis", "hush"));
    expect(&node, &["group", "add", "orders", &address], 2, "--auth-pass-file");
    expect(&node, &["group", "add", "orders", &address, "--auth-pass-file", &file], 1, "mode=observe");
    expect(&node, &["group", "set", "orders", "--auth-pass-file", &file], 1, "mode=observe");
    expect(&node, &["group", "set", "orders", "--auth-pass-file", &file, "mode=observe"], 0, "");
}

#[test]
fn an_instance_is_the_same_at_its_second_address() {
    let Some(lab) = Lab::open() else { return };
    let node = Node::alone(&lab);
    let [primary, replica] = [(); 2].map(|()| Redis::start(&lab, &["bind 127.0.0.1 127.0.0.2"]));
    expect(&node, &["group", "add", "orders", &primary.address().to_string()], 0, "");
    node.wait_in_sync("orders", 0);
    let [of_primary, of_replica] = [&primary, &replica].map(|redis| format!("127.0.0.2:{}", redis.port));
    // The leader records a run id, or a second address, a moment after it has seen the instance.
    let duplicate = "an instance of group orders under a different address";
    wait_until("the primary is recorded", SOON, || {
        run(&node, &["group", "add", "twin", &of_primary, "--dry-run"]).1.contains(duplicate)
    });
    expect(&node, &["group", "add", "twin", &of_primary], 1, duplicate);

    expect(&node, &["maintenance", "resume"], 0, "");
    expect(&node, &["replica", "add", "orders", &of_replica], 0, "Added");
    node.wait_in_sync("orders", 1);
    wait_drain_refused(&node);
}

#[track_caller]
fn wait_drain_refused(node: &Node) {
    wait_until("a drain by the replica's second address is refused", SOON, || {
        let (code, text) = run(node, &["drain", "127.0.0.2", "--dry-run"]);
        code == 1 && text.contains("is a second address of 127.0.0.1")
    });
}

#[test]
fn a_drain_finds_the_primary_on_the_host_of_a_replica_that_is_listed_at_its_second_address() {
    let Some(lab) = Lab::open() else { return };
    let node = Node::alone(&lab);
    let group = Group::start_with(&lab, "orders", 1, &["bind 127.0.0.1 127.0.0.2"]);
    let (primary, port) = (group.members[0].address(), group.members[1].port);
    let fleet = format!("[groups.orders]\ninstances = [\"{primary}\", \"127.0.0.2:{port}\"]\n");
    expect(&node, &["apply", &write(&lab, "fleet.toml", &fleet), "--yes"], 0, "");
    wait_drain_refused(&node);
    assert_eq!(node.call(&["SENTINEL", "REPLICAS", "orders"]).items()[0].field("ip"), Some("127.0.0.2"));
}

#[test]
fn a_refusal_for_unsettled_lines_also_names_the_sentinels() {
    let Some(lab) = Lab::open() else { return };
    let node = Node::alone(&lab);
    let primary = Redis::start(&lab, &[]);
    let monitor = format!("sentinel monitor orders 127.0.0.1 {} 1\n", primary.port);
    let _sentinel = Sentinel::start(&lab, &monitor);
    wait_until("the Sentinel watches the primary", SOON, || {
        primary.call(&["CLIENT", "LIST"]).text().contains("-pubsub")
    });
    let conf = write(&lab, "old.conf", &format!("{monitor}unixsocket /run/sentinel.sock\n"));
    expect(&node, &["import", &conf, "--apply"], 0, "unixsocket");
    expect(&node, &["import", "--mode", "manage"], 1, "stop every Sentinel");
}

/// The right result is mode `observe`.
#[test]
fn expected_failure_a_group_that_is_down_is_managed_beside_its_sentinel() {
    let Some(lab) = Lab::open() else { return };
    let node = Node::alone(&lab);
    let port = lab.port();
    let _sentinel = Sentinel::start(&lab, &format!("sentinel monitor orders 127.0.0.1 {port} 1"));
    let (_, text) = run(&node, &["group", "add", "orders", &format!("127.0.0.1:{port}")]);
    assert!(text.contains("cannot reach the primary"), "{text}");
    assert_eq!(node.call(&["CFG", "GROUPS"]).items()[0].field("mode"), Some("manage"));
}

/// The right result is a refusal of mode `manage`.
#[test]
fn expected_failure_a_converted_file_is_managed_with_an_unsettled_line() {
    let Some(lab) = Lab::open() else { return };
    let node = Node::alone(&lab);
    let primary = Redis::start(&lab, &[]);
    let lines = format!("sentinel monitor orders 127.0.0.1 {} 1\nunixsocket /run/sentinel.sock\n", primary.port);
    let conf = write(&lab, "sentinel.conf", &lines);
    let address = node.address().to_string();
    let converted = cfgserver().args(["import", "--format", "toml", &conf, "--node", &address]).output().unwrap();
    assert!(String::from_utf8_lossy(&converted.stderr).contains("until these lines are settled, first run"));
    let fleet = write(&lab, "fleet.toml", &String::from_utf8_lossy(&converted.stdout));
    expect(&node, &["apply", &fleet, "--yes"], 0, "");
    assert_eq!(node.call(&["CFG", "GROUPS"]).items()[0].field("mode"), Some("manage"));
}
