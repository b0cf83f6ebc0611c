//! `--protect-new-cluster yes`, which the packages set: new clusters are protected, and others stay as they are.

use cfgserver_test_support::{Lab, Node, NodeOptions, SOON, wait_until};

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

#[test]
fn a_node_that_joins_is_as_its_options_say() {
    let lab = Lab::bare();
    let first = Node::alone(&lab);
    let seed = format!("127.0.0.1:{}", first.port);
    let mut words = vec!["--join", &seed];
    words.extend(PROTECT);
    let mut joining = node(&lab, &words);
    let place = format!("127.0.0.1:{}", joining.port);
    wait_until("the node joins", SOON, || {
        first.call(&["CFG", "NODE", "ADD", "2", &place]).is_ok()
    });
    joining.wait_ready();
    assert_eq!(joining.info("protected"), "0");
}
