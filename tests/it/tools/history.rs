//! `cfgserver history` on real nodes: every node has the same one, with the author of each change.

use cfgserver_test_support::{Cluster, Lab, Node, SOON, Value, cfgserver, shown, wait_for, wait_until};

/// The lines that a node replies; `None` before the cluster has a history.
fn lines(node: &Node) -> Option<Vec<String>> {
    match node.try_call(&["CFG", "HISTORY", "FULL"])? {
        Value::Array(lines) => Some(lines.iter().map(|line| line.text().to_owned()).collect()),
        _ => None,
    }
}

#[test]
fn every_node_shows_who_changed_what() {
    let Some(lab) = Lab::open() else { return };
    let mut cluster = Cluster::start(&lab, 3);
    let follower = cluster.followers()[0];
    for node in &cluster.nodes {
        wait_until("a new cluster has a history", SOON, || lines(node).is_some());
    }
    let node = &cluster.nodes[follower];
    let mut client = node.client();
    let mut done = |words: &[&str]| {
        let answer = client.call(words);
        assert!(answer.is_ok(), "{words:?}: {answer}");
    };
    done(&["SENTINEL", "MONITOR", "orders", "127.0.0.1", "1", "2"]);
    done(&["CFG", "BY", "admin1@laptop", "REASON", "false alarms, INC-4711"]);
    done(&["SENTINEL", "SET", "orders", "quorum", "3"]);

    let own = wait_for("both changes are there", SOON, || lines(node).filter(|lines| lines.len() == 2));
    assert!(own[0].ends_with("+ group orders: 127.0.0.1:1, quorum 2  (127.0.0.1)"), "{own:?}");
    let set = "~ group orders: quorum 2 -> 3  (admin1@laptop, \"false alarms, INC-4711\")";
    assert!(own[1].ends_with(set), "{own:?}");
    for node in &cluster.nodes {
        wait_until("every node has the same history", SOON, || lines(node).as_ref() == Some(&own));
    }

    let address = format!("127.0.0.1:{}", node.port);
    let history = |words: &[&str]| {
        let output = cfgserver().arg("history").args(words).args(["--node", &address]).output();
        shown(&output.unwrap())
    };
    assert_eq!(history(&["orders"]), (0, own.join("\n") + "\n"));
    assert_eq!(history(&["orders", "--count", "1"]), (0, format!("{}\n", own[1])));
    let (code, refused) = history(&["order"]);
    assert!(code == 1 && refused.contains("did you mean 'orders'?"), "{refused}");
    let (code, json) = history(&["--json"]);
    let json: serde_json::Value = serde_json::from_str(&json).unwrap();
    assert_eq!((code, json[1]["by"]["operator"].as_str()), (0, Some("admin1@laptop")));
    assert_eq!(json[1]["what"]["changed"]["values"][0]["after"], "3");

    // The program names its own operator.
    let file = lab.folder().join("fleet.toml");
    std::fs::write(&file, "[zones]\na = \"10.1.0.0/16\"\n").unwrap();
    let applied = cfgserver()
        .args(["apply", "--yes", "--reason", "a new zone", "--node", &address])
        .arg(&file)
        .env("SUDO_USER", "admin2")
        .output();
    let (_, applied) = shown(&applied.unwrap());
    let (_, cluster) = history(&["cluster"]);
    let is_named = cluster.contains("zone a (none) -> 10.1.0.0/16  (admin2@") && cluster.contains(", \"a new zone\")");
    assert!(is_named, "{cluster}{applied}");
}
