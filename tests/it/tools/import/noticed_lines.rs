//! The lines that clients or operators depend on are carried over, or keep a group out of mode `manage`.

use std::path::PathBuf;
use std::process::Output;

use cfgserver_test_support::{Cluster, Lab, Node, SOON, wait_until};

use super::sentinel::Sentinel;
use super::{import, said, shown, text};

fn conf(world: &Lab, lines: &str) -> PathBuf {
    let path = world.folder().join("sentinel.conf");
    std::fs::write(&path, format!("sentinel monitor a 127.0.0.1 {} 1\n{lines}\n", world.port())).unwrap();
    path
}

fn setting(node: &Node, name: &str) -> String {
    node.call(&["CFG", "GROUPS"]).items()[0].field(name).unwrap().to_owned()
}

#[track_caller]
fn refusal(output: &Output) -> String {
    let printed = text(&output.stdout) + &text(&output.stderr);
    assert_eq!(output.status.code(), Some(1), "{printed}");
    printed
}

fn restart(node: &mut Node, words: &[&str]) {
    node.terminate();
    node.add_words(words);
    node.start();
    node.wait_ready();
}

#[test]
fn a_reconfig_script_is_settled_once_every_node_runs_it() {
    let world = Lab::bare();
    let mut cluster = Cluster::start(&world, 3);
    let port = cluster.nodes[0].port;
    let file = conf(&world, "sentinel client-reconfig-script a /bin/true");
    let imported = said(&import(port, &[shown(&file), "--apply"]));
    assert!(imported.contains("deny-scripts-reconfig = \"no\" and run-scripts = \"always\""), "{imported}");
    std::fs::remove_file(&file).unwrap();

    for node in &mut cluster.nodes {
        restart(node, &["--deny-scripts-reconfig", "no"]);
    }
    for node in &mut cluster.nodes[..2] {
        restart(node, &["--run-scripts", "always"]);
    }
    let plan = || import(port, &["--mode", "manage"]);
    wait_until("only node 3 is named", SOON, || text(&plan().stdout).contains("(missing on node 3)"));
    refusal(&import(port, &["--mode", "manage", "--apply"]));
    assert_eq!(setting(&cluster.nodes[0], "mode"), "observe");

    restart(&mut cluster.nodes[2], &["--run-scripts", "always"]);
    cluster.leader();
    for node in &cluster.nodes {
        let plan = || import(node.port, &["--mode", "manage"]);
        wait_until("the node knows the new options", SOON, || plan().status.success());
    }
    said(&import(port, &["--mode", "manage", "--apply"]));
    assert_eq!(setting(&cluster.nodes[0], "mode"), "manage");
    assert_eq!(setting(&cluster.nodes[0], "client-reconfig-script"), "/bin/true");
}

#[test]
fn every_way_to_mode_manage_is_refused_until_the_line_is_waived() {
    let world = Lab::bare();
    let node = Node::alone(&world);
    let file = conf(&world, "unixsocket /run/sentinel.sock");
    refusal(&import(node.port, &[shown(&file), "--mode", "manage", "--apply"]));
    said(&import(node.port, &[shown(&file), "--apply"]));
    assert!(said(&import(node.port, &[shown(&file), "--apply"])).ends_with("There is nothing to do.\n"));

    refusal(&import(node.port, &["--mode", "manage", "--beside-sentinels", "--apply"]));
    let fleet = world.folder().join("fleet.toml");
    std::fs::write(&fleet, "[groups.a]\nmode = \"manage\"\n").unwrap();
    let primary_port = setting(&node, "port");
    for words in [
        &["group", "set", "a", "mode=manage"][..],
        &["group", "set", "a", "mode=inherit"],
        &["call", "SENTINEL", "SET", "a", "mode", "manage", "mode", "manage"],
        &["call", "CFG", "MONITOR", "a", "127.0.0.1", &primary_port, "1", "mode", "manage"],
        &["plan", "--overwrite", shown(&fleet)],
        &["apply", "--yes", "--overwrite", shown(&fleet)],
    ] {
        let (code, printed) = node.run(words);
        assert!(code == 1 && printed.contains("--group a --waive unixsocket --apply"), "{words:?}: {code}: {printed}");
    }
    assert!(node.call(&["SENTINEL", "SET", "a", "parallel-syncs", "2"]).is_ok());
    assert_eq!(setting(&node, "mode"), "observe");

    said(&import(node.port, &["--mode", "manage", "--group", "a", "--waive", "unixsocket", "--apply"]));
    assert_eq!(setting(&node, "mode"), "manage");
}

#[test]
fn a_managed_group_forgets_its_lines() {
    let world = Lab::bare();
    let node = Node::alone(&world);
    said(&import(node.port, &[shown(&conf(&world, "sentinel announce-ip s1.test")), "--apply"]));
    assert!(!node.call(&["SENTINEL", "SET", "a", "mode", "manage"]).is_ok());
    for words in [
        ["CONFIG", "SET", "announce-ip", "s1.test"],
        ["SET", "a", "mode", "manage"],
        ["CONFIG", "SET", "announce-ip", "other.test"],
        ["SET", "a", "mode", "observe"],
        ["SET", "a", "mode", "manage"],
    ] {
        assert!(node.call(&[&["SENTINEL"][..], &words].concat()).is_ok(), "{words:?}");
    }
}

#[test]
fn a_running_sentinel_passes_on_its_host_names_and_reveals_its_users() {
    let Some(world) = Lab::open() else { return };
    let node = Node::alone(&world);
    let lines = format!(
        "sentinel resolve-hostnames yes\nsentinel announce-hostnames yes\nsentinel monitor a localhost {} 1\nuser app on >hush +@all",
        world.port()
    );
    let sentinel = Sentinel::start(&world, &lines);
    let printed = said(&import(node.port, &["--from", &format!("127.0.0.1:{}", sentinel.port), "--apply"]));
    assert!(printed.contains("! user app (1 group)"), "{printed}");
    assert_eq!(node.call(&["SENTINEL", "GET-MASTER-ADDR-BY-NAME", "a"]).items()[0].text(), "localhost");
    let (_, exported) = node.run(&["export"]);
    assert!(exported.lines().any(|line| line == "sentinel announce-hostnames yes"), "{exported}");
}

#[test]
fn the_packaged_file_needs_no_waiver_after_sentinel_has_rewritten_it() {
    let Some(world) = Lab::open() else { return };
    let node = Node::alone(&world);
    let lines = format!(
        "protected-mode no\nsentinel monitor a 127.0.0.1 {} 2\nacllog-max-len 128\nsentinel deny-scripts-reconfig yes\n\
         SENTINEL resolve-hostnames no\nSENTINEL announce-hostnames no\nSENTINEL master-reboot-down-after-period a 0",
        world.port()
    );
    let mut sentinel = Sentinel::start(&world, &lines);
    assert!(sentinel.call(&["SENTINEL", "FLUSHCONFIG"]).is_ok());
    sentinel.terminate();
    let printed = said(&import(node.port, &[shown(&sentinel.file), "--apply"]));
    assert!(!printed.contains("before mode manage"), "{printed}");
    said(&import(node.port, &["--mode", "manage", "--apply"]));
    assert_eq!(setting(&node, "mode"), "manage");
}
