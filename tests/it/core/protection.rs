//! Protection belongs to the cluster. `--protect-new-cluster yes`, which the packages set, protects new clusters and
//! leaves others as they are.

use cfgserver_test_support::{Cluster, Lab, Node, NodeOptions, SOON, wait_until};

use crate::core::backup::{back_up, restore};

const PROTECT: [&str; 2] = ["--protect-new-cluster", "yes"];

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
fn a_new_cluster_is_protected_from_its_first_start_on() {
    let lab = Lab::bare();
    let mut node = node(&lab, &PROTECT);
    node.wait_ready();
    assert_eq!(node.info("protected"), "1");
    assert_eq!(started_again(&mut node, &[]), "1");
    assert_eq!(started_again(&mut node, &["--protected", "no"]), "0");
}

#[test]
fn an_upgrade_locks_nobody_out() {
    let lab = Lab::bare();
    let mut node = node(&lab, &[]);
    node.wait_ready();
    assert_eq!(node.info("protected"), "0");
    assert_eq!(started_again(&mut node, &PROTECT), "0");
}

/// Adds a node with these options to the cluster of `member`.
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

fn reports_a_difference(node: &Node) -> bool {
    let status = node.call(&["CFG", "STATUS"]);
    status.text().contains("\"protection-differs\"")
}

#[test]
fn a_node_that_joins_an_open_cluster_is_open() {
    let lab = Lab::bare();
    let first = Node::alone(&lab);
    assert_eq!(join(&lab, &first, 2, &PROTECT).info("protected"), "0");
    assert_eq!(first.info("protected"), "0");
}

#[test]
fn a_node_that_joins_or_is_restored_is_protected_like_its_cluster() {
    for options in [PROTECT, ["--protected", "yes"]] {
        let lab = Lab::bare();
        let mut first = node(&lab, &options);
        first.wait_ready();
        let joined = join(&lab, &first, 3, &[]);
        assert_eq!(joined.info("protected"), "1", "{options:?}");

        let file = lab.folder().join("cluster.backup");
        back_up(&joined, &file, &[]);
        let (id, port, words) = (1, lab.port(), Vec::new());
        let mut restored = Node::new(&lab, NodeOptions { id, port, words });
        let (code, text) = restore(&file, restored.folder(), &[]);
        assert!(code == 0 && text.contains("The cluster is protected"), "{text}");
        restored.start();
        restored.wait_ready();
        assert_eq!(restored.info("protected"), "1", "{options:?}");
    }
}

#[test]
fn an_explicit_option_wins_on_its_node_and_every_status_says_so() {
    let lab = Lab::bare();
    let mut first = node(&lab, &PROTECT);
    first.wait_ready();
    let open = join(&lab, &first, 3, &["--protected", "no"]);
    assert_eq!([&first, &open].map(|node| node.info("protected")), ["1", "0"]);
    wait_until("both report it", SOON, || [&first, &open].into_iter().all(reports_a_difference));
}

#[test]
fn one_founder_with_the_explicit_option_protects_only_itself() {
    let lab = Lab::bare();
    let mut cluster = Cluster::prepare(&lab, 3);
    cluster.nodes[0].add_words(&["--protected", "yes"]);
    cluster.start_all();
    wait_until("all report it", SOON, || cluster.nodes.iter().all(reports_a_difference));
    let protected: Vec<_> = cluster.nodes.iter().map(|node| node.info("protected")).collect();
    assert_eq!(protected, ["1", "0", "0"]);
}

/// Versions before 0.6.0 leave only a marker file on each founder.
#[test]
fn the_marker_of_an_earlier_version_protects_the_whole_cluster() {
    let lab = Lab::bare();
    let mut cluster = Cluster::start(&lab, 3);
    let founder = &mut cluster.nodes[1];
    std::fs::write(founder.folder().join("CFGSERVER.protected"), "true").unwrap();
    assert_eq!(started_again(founder, &PROTECT), "1");
    wait_until("all nodes are protected", SOON, || {
        let is_fine = |node: &Node| node.info("protected") == "1" && !reports_a_difference(node);
        cluster.nodes.iter().all(is_fine)
    });
}
