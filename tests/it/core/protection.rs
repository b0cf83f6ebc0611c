//! Without credentials a client only reads, unless the operator has opened the cluster.

use std::os::unix::process::CommandExt;
use std::process::Command;

use cfgserver_test_support::{Cluster, Lab, Node, NodeOptions, Process, SOON, program, shown, skip, wait_until};

use crate::core::backup::{back_up, restore};

const OPEN: [&str; 2] = ["--protected", "no"];
const NOBODY: u32 = 65_534;

fn node(lab: &Lab, words: &[&str]) -> Node {
    let words = words.iter().map(|word| (*word).to_owned()).collect();
    let (id, port) = (2, lab.port());
    let mut node = Node::new(lab, NodeOptions { id, port, words });
    node.start();
    node
}

fn started_again(node: &mut Node, words: &[&str]) -> String {
    node.terminate();
    node.add_words(words);
    node.start();
    node.wait_ready();
    node.info("protected")
}

#[test]
fn a_new_cluster_is_protected_unless_the_option_opens_it_and_then_says_so() {
    let lab = Lab::bare();
    let mut node = node(&lab, &[]);
    node.wait_ready();
    assert_eq!(node.info("protected"), "1");
    assert_eq!(started_again(&mut node, &OPEN), "0");
    assert!(status(&node).contains("--protected no gives"));
    node.wait_logged("--protected no gives");
}

#[test]
fn another_account_changes_nothing_until_local_accounts_are_trusted() {
    let lab = Lab::bare();
    let node = Node::alone(&lab);
    let as_nobody = |words: &[&str]| {
        let mut command = Command::new(program());
        command.uid(NOBODY).gid(NOBODY).env_clear().args(["call", "--node", &node.address().to_string()]);
        command.args(words).output().map(|output| shown(&output))
    };
    let Ok((code, _)) = as_nobody(&["SENTINEL", "MASTERS"]) else {
        return skip("cannot run the program as another user");
    };
    assert_eq!(code, 0);
    let monitor = ["SENTINEL", "MONITOR", "orders", "127.0.0.1", "1", "1"];
    for words in [&monitor[..], &["CFG", "BACKUP"], &["ACL", "LIST"]] {
        let (code, text) = as_nobody(words).unwrap();
        assert!(code == 1 && text.contains("own host"), "{words:?}: {text}");
    }
    assert!(node.call(&["SENTINEL", "CONFIG", "SET", "protect-local", "no"]).is_ok());
    assert_eq!(as_nobody(&monitor).unwrap().0, 0);
    assert!(status(&node).contains("protect-local is off"));
}

/// Adds a node with these options to the cluster of `member`.
#[test]
fn without_a_secret_another_account_is_a_node_only_in_an_open_cluster() {
    let lab = Lab::bare();
    let mut member = Node::alone(&lab);
    let folder = tempfile::tempdir().unwrap();
    if std::os::unix::fs::chown(&folder, Some(NOBODY), None).is_err() {
        return skip("cannot run the program as another user");
    }
    let place = format!("127.0.0.1:{}", lab.port());
    let mut command = Command::new(program());
    command.uid(NOBODY).gid(NOBODY).env_clear().current_dir(&folder);
    command.args(["serve", "--node-id", "2", "--listen", &place, "--join", &member.address().to_string()]).args(OPEN);
    let Ok(refused) = command.output() else {
        return skip("cannot run the program as another user");
    };
    let (_, text) = shown(&refused);
    assert!(text.contains("only peers of the same user id"), "{text}");
    started_again(&mut member, &OPEN);
    let _joining = Process::start(&mut command, &lab.folder().join("joining.log"));
    wait_until("the node joins", SOON, || member.call(&["CFG", "NODE", "ADD", "2", &place]).is_ok());
}

fn join(lab: &Lab, member: &Node, id: u64, options: &[&str]) -> Node {
    let words = vec!["--join".to_owned(), format!("127.0.0.1:{}", member.port)];
    let port = lab.port();
    let mut joining = Node::new(lab, NodeOptions { id, port, words });
    joining.add_words(options);
    joining.start();
    wait_until("the node joins", SOON, || {
        let place = format!("127.0.0.1:{port}");
        member.call(&["CFG", "NODE", "ADD", &id.to_string(), &place]).is_ok()
    });
    joining.wait_ready();
    joining
}

fn status(node: &Node) -> String {
    node.call(&["CFG", "STATUS"]).text().to_owned()
}

fn reports_a_difference(node: &Node) -> bool {
    status(node).contains("\"protection-differs\"")
}

#[test]
fn a_node_that_joins_or_is_restored_is_protected() {
    let lab = Lab::bare();
    let first = Node::alone(&lab);
    let joined = join(&lab, &first, 3, &[]);
    assert_eq!(joined.info("protected"), "1");

    let file = lab.folder().join("cluster.backup");
    back_up(&joined, &file, &[]);
    let id = 1;
    let port = lab.port();
    let words = Vec::new();
    let mut restored = Node::new(&lab, NodeOptions { id, port, words });
    let (code, text) = restore(&file, restored.folder(), &[]);
    assert!(code == 0 && text.contains("The cluster is protected"), "{text}");
    restored.start();
    restored.wait_ready();
    assert_eq!(restored.info("protected"), "1");
}

#[test]
fn an_explicit_option_wins_on_its_node_and_every_status_says_so() {
    let lab = Lab::bare();
    let mut cluster = Cluster::prepare(&lab, 3);
    cluster.nodes[0].add_words(&OPEN);
    cluster.start_all();
    wait_until("all report it", SOON, || cluster.nodes.iter().all(reports_a_difference));
    let protected: Vec<_> = cluster.nodes.iter().map(|node| node.info("protected")).collect();
    assert_eq!(protected, ["0", "1", "1"]);
}
