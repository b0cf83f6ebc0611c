//! Files as people have them, and what is left out of an import.

use std::io::{Read, Write};
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Output;

use cfgserver_test_support::{Lab, Node, cfgserver};

use super::{import, said, shown, text};

/// A node that runs scripts.
fn node(world: &Lab) -> Node {
    let mut node = Node::alone(world);
    node.terminate();
    node.add_words(&["--deny-scripts-reconfig", "no"]);
    node.start();
    node.wait_ready();
    node
}

fn file(world: &Lab, name: &str, content: impl AsRef<[u8]>) -> PathBuf {
    let path = world.folder().join(name);
    std::fs::create_dir_all(path.parent().unwrap()).unwrap();
    std::fs::write(&path, content).unwrap();
    path
}

/// A `monitor` line for a port that is the world's own, and at which nothing listens.
fn monitor(world: &Lab, name: &str) -> String {
    format!("sentinel monitor {name} 127.0.0.1 {} 1\n", world.port())
}

fn groups(node: &Node) -> Vec<String> {
    let groups = node.call(&["CFG", "GROUPS"]);
    let names = groups.items().iter().map(|group| group.field("name").unwrap().to_owned());
    names.collect()
}

/// An import that is started in `folder`.
fn import_in(folder: &Path, node: &Node, words: &[&str]) -> Output {
    let mut command = cfgserver();
    command.current_dir(folder).arg("import").args(words);
    command.args(["--to", &format!("127.0.0.1:{}", node.port)]).output().unwrap()
}

#[test]
fn included_files_are_found_from_the_folder_of_the_import() {
    let world = Lab::bare();
    let node = Node::alone(&world);
    file(&world, "own.conf", "\u{feff}include conf.d/*.conf\r\nsentinel failover-timeout a 7\r\n");
    file(&world, "conf.d/a.conf", monitor(&world, "a"));
    file(&world, "conf.d/b.conf", monitor(&world, "b"));
    let done = said(&import_in(world.folder(), &node, &["own.conf", "--apply"]));
    assert!(done.ends_with("a: done\nb: done\nDone.\n"), "{done}");
    assert_eq!(node.call(&["SENTINEL", "MASTER", "a"]).field("failover-timeout"), Some("7"));
    file(&world, "lost.conf", "include none.conf\nsentinel failover-timeout a 7\n");
    let refused = import_in(world.folder(), &node, &["lost.conf"]);
    let fault = text(&refused.stderr);
    assert!(fault.starts_with("cfgserver: lost.conf:1: include: cannot read none.conf: "), "{fault}");
    assert_eq!((refused.status.code(), fault.lines().count()), (Some(1), 1), "{fault}");
}

#[test]
fn what_is_refused_can_be_left_out() {
    let world = Lab::bare();
    let node = Node::alone(&world);
    let (a, c) = (monitor(&world, "a"), monitor(&world, "c"));
    let old = a.replace("monitor a ", "monitor a-old ");
    let unfilled = monitor(&world, "b").replace(" 1\n", " ${QUORUM}\n");
    let lines = format!("{a}{old}{unfilled}sentinel auth-pass b hush\n{c}");
    let conf = file(&world, "sentinel.conf", lines);
    let refused = import(node.port, &[shown(&conf), "--apply"]);
    let fault = text(&refused.stderr);
    assert!(
        fault.contains("cfgserver: a-old: group a has the same address")
            && fault.contains("cfgserver: b: line 3: monitor: the quorum"),
        "{fault}"
    );
    assert_eq!((refused.status.code(), fault.lines().count()), (Some(1), 2), "{fault}");
    assert!(groups(&node).is_empty());
    let done = said(&import(node.port, &[shown(&conf), "--apply", "--skip-refused"]));
    assert!(done.contains("Skipped: a-old, b\n") && done.ends_with("Done.\n"), "{done}");
    assert_eq!(groups(&node), ["a", "c"]);
    let again = said(&import(node.port, &[shown(&conf), "--apply", "--without", "a-old", "--without", "b"]));
    assert!(again.ends_with("There is nothing to do.\n"), "{again}");
}

#[test]
fn a_script_that_a_node_does_not_have_is_named_with_what_to_do() {
    let world = Lab::bare();
    let node = node(&world);
    let script = world.folder().join("tell");
    let a = monitor(&world, "a");
    let lines = format!("{a}sentinel notification-script a {}\n", script.display());
    let conf = file(&world, "sentinel.conf", lines);
    let refused = import(node.port, &[shown(&conf), "--apply"]);
    let fault = text(&refused.stderr);
    assert!(fault.contains(shown(&script)) && fault.contains("put the script on every node"), "{fault}");
    assert!(said(&import(node.port, &[shown(&conf), "--apply", "--without-scripts"])).ends_with("Done.\n"));
    file(&world, "tell", "#!/bin/sh\n");
    std::fs::set_permissions(&script, std::fs::Permissions::from_mode(0o755)).unwrap();
    assert!(said(&import(node.port, &[shown(&conf), "--apply"])).ends_with("Done.\n"));
}

#[test]
fn a_primary_that_speaks_tls_only_is_refused_before_anything_is_done() {
    let world = Lab::bare();
    let node = Node::alone(&world);
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    // As Redis does: it closes plain connections, and answers a handshake that it does not like with an alert.
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let mut first = [0];
            if stream.read_exact(&mut first).is_ok() && first == [0x16] {
                _ = stream.write_all(&[0x15, 3, 3, 0, 2, 2, 40]);
            }
        }
    });
    let lines = format!("sentinel monitor a 127.0.0.1 {port} 1\n{}", monitor(&world, "b"));
    let conf = file(&world, "sentinel.conf", lines);
    let refused = import(node.port, &[shown(&conf), "--apply"]);
    let fault = text(&refused.stderr);
    assert!(fault.starts_with("cfgserver: a: its primary accepts only TLS") && fault.lines().count() == 1, "{fault}");
    assert!(groups(&node).is_empty());
    let done = said(&import(node.port, &[shown(&conf), "--apply", "--skip-refused"]));
    assert!(done.ends_with("Skipped: a\nb: done\nDone.\n"), "{done}");
    let from = format!("127.0.0.1:{port}");
    let fault = text(&import(node.port, &["--from", &from]).stderr);
    assert!(fault.contains("accepts only TLS"), "{fault}");
}

#[test]
fn an_import_without_groups_says_why() {
    let world = Lab::bare();
    let node = Node::alone(&world);
    let conf = file(&world, "sentinel.conf", format!("# {}", monitor(&world, "a")));
    let nothing = said(&import(node.port, &[shown(&conf), "--apply"]));
    assert!(nothing.contains("has no groups: no line begins with 'sentinel monitor'"), "{nothing}");
    file(&world, "sentinel.conf", monitor(&world, "a"));
    let nothing = said(&import(node.port, &[shown(&conf), "--apply", "--group", "b"]));
    assert!(nothing.contains("exclude every group (1)"), "{nothing}");
    let nothing = said(&import(node.port, &["--mode", "manage", "--apply"]));
    assert!(nothing.contains("the cluster has no groups"), "{nothing}");
}
