//! A node whose disk is damaged or full.

use std::fs;

use cfgserver_test_support::damage::spoil;
use cfgserver_test_support::{FAILOVER, Lab, Node, NodeOptions, SOON, wait_until};

#[test]
fn a_process_whose_disk_rots_ends_itself_and_says_what_to_do() {
    let world = Lab::bare();
    let mut node = Node::alone(&world);
    world.expect_error("raft has failed");
    world.expect_error("fatal");
    let mut client = node.client();
    for round in 0..300 {
        let (name, port) = (format!("group-{round}"), (61_000 + round).to_string());
        let answer = client.call(&["SENTINEL", "MONITOR", &name, "127.0.0.1", &port, "1"]);
        assert_eq!(answer.text(), "OK");
    }
    node.kill();
    node.start();
    node.wait_ready();
    for text in ["group-61", "group-112", "group-223"] {
        assert!(spoil(node.folder(), text.as_bytes()) >= 2);
    }
    let mut joining = Node::new(
        &world,
        NodeOptions { id: 2, port: world.port(), words: vec!["--join".to_owned(), format!("127.0.0.1:{}", node.port)] },
    );
    joining.start();
    let address = format!("127.0.0.1:{}", joining.port);
    // Until the joining node is there to be added; the answer may not come any more.
    wait_until("the node ends", FAILOVER, || {
        _ = node.try_call(&["CFG", "NODE", "ADD", "2", &address]);
        !node.is_running()
    });
    assert_eq!(node.wait_ended(SOON).code(), Some(70));
    let log = node.log_text();
    assert!(log.contains("fatal") && log.contains("block checksum mismatch"), "{log}");
    node.start();
    assert_eq!(node.wait_ended(SOON).code(), Some(1));
    let log = node.log_text();
    assert!(log.contains("let the node join under a new node id"), "{log}");
}

#[test]
fn a_process_waits_for_room_on_its_disk_and_serves_when_there_is_some() {
    let world = Lab::bare();
    let mut node = Node::alone(&world);
    assert_eq!(node.terminate().0.code(), Some(0));
    // A log with a hole in it: opening would write more than the disk has.
    let large = node.folder().join("db/999999.log");
    fs::File::create(&large).unwrap().set_len(1 << 43).unwrap();
    for round in 1..=2 {
        node.start();
        wait_until("it waits", SOON, || node.log_text().matches("waiting for free space").count() == round);
        assert!(node.is_running());
        if round == 1 {
            assert_eq!(node.terminate().0.code(), Some(0), "it can be stopped while it waits");
        }
    }
    fs::remove_file(large).unwrap();
    node.wait_ready();
}
