//! What proxies route by, on real nodes: the same document everywhere, replicas for reads, and the registry of proxies.

use cfgserver_test_support::{Cluster, Group, Lab, Node, SOON, Subscriber, Value, wait_for, wait_until};
use serde_json::Value as Json;

/// The document of the pool `sigma` that a node has.
fn document(node: &Node) -> Option<Json> {
    let reply = node.try_call(&["CFG", "TOPOLOGY", "sigma"])?;
    serde_json::from_str(reply.text()).ok()
}

/// The ports of the replicas that may serve reads.
fn readers(document: &Json) -> Vec<u64> {
    let replicas = document["reads"]["replicas"]["server1"].as_array().cloned().unwrap_or_default();
    replicas.iter().filter_map(|replica| replica["port"].as_u64()).collect()
}

#[test]
fn proxies_get_the_same_document_from_every_node_and_new_replicas_for_reads_without_a_new_one() {
    let Some(lab) = Lab::open() else { return };
    let mut cluster = Cluster::start(&lab, 3);
    let mut group = Group::start(&lab, "shard-1", 2);
    cluster.monitor(&group, 1_000);
    let follower = cluster.followers()[0];
    cluster.nodes[follower].apply_fleet(
        "[pools.sigma]\nread-replicas = true\nread-return-after-seconds = 1\n\
         servers = [{ name = \"server1\", group = \"shard-1\" }]\n",
    );
    let [primary, first, second] = [0, 1, 2].map(|member| group.members[member].port);
    let both = |document: &Json| readers(document).len() == 2;
    let before = wait_for("both replicas serve reads", SOON, || document(&cluster.nodes[follower]).filter(both));
    assert_eq!(before["servers"][0]["port"], primary);
    let events: Vec<Subscriber> = cluster
        .nodes
        .iter()
        .map(|node| {
            let client = node.client();
            Subscriber::open(client, "+topology")
        })
        .collect();

    // An operator takes one replica out of the reads.
    let replica = format!("127.0.0.1:{first}");
    let set = |word: &str, node: &Node| node.call(&["CFG", "READS", "shard-1", &replica, word]);
    assert!(set("off", &cluster.nodes[follower]).is_ok());
    for node in &cluster.nodes {
        let document = wait_for("the other replica serves reads alone", SOON, || {
            document(node).filter(|document| readers(document) == [u64::from(second)])
        });
        assert_eq!(document["version"], before["version"], "no proxy has to restart for that");
        assert!(document["reads"]["version"].as_u64() > before["reads"]["version"].as_u64());
        let version = document["version"].to_string();
        let unchanged = node.call(&["CFG", "TOPOLOGY", "sigma", "SINCE", &version]);
        assert_eq!(unchanged, Value::Simple("unchanged".to_owned()));
    }
    assert!(set("auto", &cluster.nodes[follower]).is_ok());

    let promoted = cluster.nodes[follower].call(&["SENTINEL", "FAILOVER", "shard-1"]);
    assert!(promoted.is_ok(), "{promoted}");
    let version = |document: &Json| document["version"].as_u64();
    let new = wait_for("the document names the new primary", SOON, || {
        document(&cluster.nodes[follower]).filter(|document| version(document) > version(&before))
    });
    for (node, events) in cluster.nodes.iter().zip(&events) {
        let payload = format!("sigma {}", new["version"]);
        events.wait("+topology", &payload, SOON);
        let own = document(node).unwrap();
        assert_eq!((&own["version"], &own["servers"]), (&new["version"], &new["servers"]));
        assert_eq!(events.heard().len(), 1, "once per version");
    }
    let promoted = u16::try_from(new["servers"][0]["port"].as_u64().unwrap()).unwrap();
    group.wait_all_follow(promoted);

    // A node that is cut off may be wrong.
    for other in (0..3).filter(|node| *node != follower) {
        cluster.nodes[other].freeze();
    }
    wait_until("a node without a majority does not answer", SOON, || {
        let reply = cluster.nodes[follower].call(&["CFG", "TOPOLOGY", "sigma"]);
        reply.text().starts_with("LOADING")
    });
    assert_eq!(cluster.nodes[follower].primary_of("shard-1"), promoted, "lookups go on");
}

#[test]
fn every_node_lists_the_proxies_of_all() {
    let Some(lab) = Lab::open() else { return };
    let mut cluster = Cluster::start(&lab, 3);
    let report = |node: &Node, address: &str| {
        node.call(&["CFG", "PROXY", "REPORT", address, "nutcracker", "runs", "sigma", "5"])
    };
    assert!(report(&cluster.nodes[0], "10.1.9.4:22121").is_ok() && report(&cluster.nodes[1], "10.1.9.5:22121").is_ok());
    let mut old = cluster.nodes[2].client();
    old.call(&["SENTINEL", "get-master-addr-by-name", "shard-1"]);
    let old = Subscriber::open(old, "+switch-master");
    let kinds = |node: &Node| -> Vec<String> {
        let proxies = node.call(&["CFG", "PROXIES"]);
        let mut kinds: Vec<_> = proxies.items().iter().map(|one| one.field("kind").unwrap().to_owned()).collect();
        kinds.sort();
        kinds
    };
    for node in &cluster.nodes {
        wait_until("all proxies are listed", SOON, || kinds(node) == ["netease", "nutcracker", "nutcracker"]);
    }
    drop(old);
    let leader = cluster.leader();
    wait_until("a proxy that is gone is not listed", SOON, || kinds(&cluster.nodes[leader]).len() == 2);
    // The next leader is sent what the others know.
    cluster.nodes[leader].kill();
    let next = cluster.leader();
    let left = if leader == 2 { 2 } else { 1 };
    wait_until("the next leader knows them", SOON, || kinds(&cluster.nodes[next]).len() == left);

    // Agents may be silent while all nodes restart: their proxies run on.
    for node in &mut cluster.nodes[..2] {
        wait_until("the node has saved what it knows", SOON, || node.folder.join("CFGSERVER.proxies").exists());
    }
    for node in &mut cluster.nodes {
        if node.is_running() {
            node.kill();
        }
    }
    cluster.start_all();
    for node in &cluster.nodes {
        wait_until("both are known", SOON, || kinds(node) == ["nutcracker", "nutcracker"]);
    }
}
