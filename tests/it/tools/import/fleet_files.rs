//! `import --format toml` of a sentinel.conf.

use std::process::Output;

use cfgserver_test_support::{Lab, Node};

use super::{import, said, shown, text};

fn convert(world: &Lab, node: &Node, lines: &str) -> Output {
    let path = world.folder().join("sentinel.conf");
    std::fs::write(&path, lines).unwrap();
    import(node.port, &["--format", "toml", shown(&path)])
}

#[test]
fn instances_keep_their_host_names() {
    let world = Lab::bare();
    let node = Node::alone(&world);
    let lines = "sentinel monitor a redis-1.test 6379 2\nsentinel known-replica a redis-2.test 6379\n";
    let fleet = said(&convert(&world, &node, lines));
    assert!(fleet.contains("[groups.a]\ninstances = [\"redis-1.test:6379\", \"redis-2.test:6379\"]"), "{fleet}");
}

#[test]
fn whatever_is_not_converted_is_named() {
    let world = Lab::bare();
    let node = Node::alone(&world);
    let lines = "sentinel monitor a 10.0.0.1 6379 2\ninclude /none/one.conf\ninclude /none/two.conf\ndance\n\
                 sentinel monitor b 10.0.0.2 6379 x\nsentinel announce-hostnames yes\nsentinel client-reconfig-script a /bin/true\n";
    let output = convert(&world, &node, lines);
    assert!(text(&output.stdout).contains("[groups.a]"));
    let notes = text(&output.stderr);
    for named in ["one.conf", "two.conf", ":4: unknown", ":5: monitor: the quorum", "announce-hostnames", "run-scripts"]
    {
        assert!(notes.contains(named), "{named}: {notes}");
    }
}

#[test]
fn an_empty_result_has_a_reason() {
    let world = Lab::bare();
    let node = Node::alone(&world);
    let port = world.port().to_string();
    assert!(node.call(&["SENTINEL", "MONITOR", "a", "127.0.0.1", &port, "1"]).is_ok());
    for (lines, reason) in [
        (format!("sentinel monitor a 127.0.0.1 {port} 1\n"), "group a is left out"),
        ("sentinel deny-scripts-reconfig yes\n".to_owned(), "the fleet file is empty"),
        ("include /none/groups.conf\n".to_owned(), "groups.conf"),
    ] {
        let output = convert(&world, &node, &lines);
        assert_eq!(output.status.code(), Some(1));
        assert!(text(&output.stderr).contains(reason), "{lines}: {}", text(&output.stderr));
    }
}

#[test]
fn settings_become_defaults_only_if_no_other_group_would_inherit_them() {
    let world = Lab::bare();
    let node = Node::alone(&world);
    let lines = "sentinel monitor a 127.0.0.1 1 1\nsentinel rename-command a CONFIG hidden\n";
    assert!(said(&convert(&world, &node, lines)).contains("[defaults]"));
    assert!(node.call(&["SENTINEL", "MONITOR", "other", "127.0.0.1", &world.port().to_string(), "1"]).is_ok());
    let fleet = said(&convert(&world, &node, lines));
    assert!(!fleet.contains("[defaults]") && fleet.contains("hidden"), "{fleet}");
}
