//! Debian's nutcracker, with a pool that follows the cluster's.

use cfgserver_test_support::{Client, Cluster, FAILOVER, Group, Lab, Redis, SOON, Value, has_program, wait_until};

use super::{Agent, FakeNode, runs_nutcracker};
use crate::core::users::rules;

/// The topology of the pool `shop`, with a server for each port.
fn topology(version: u64, ports: &[u16]) -> String {
    let server = |(number, port): (usize, &u16)| {
        let group = format!("shop-s{number}");
        serde_json::json!({"name": format!("s{number}"), "weight": 1, "group": group, "ip": "127.0.0.1", "port": port})
    };
    let servers: Vec<_> = ports.iter().enumerate().map(server).collect();
    serde_json::json!({"cluster": "c", "pool": "shop", "version": version, "moved": 0, "hash": "md5",
        "distribution": "modula", "hash-tag": "{}", "servers": servers})
    .to_string()
}

#[test]
fn a_new_server_waits_for_the_cluster_and_gets_its_keys_then() {
    let Some(lab) = Lab::open().filter(|_| has_program("nutcracker")) else {
        return;
    };
    let redis = [Redis::start(&lab, &[]), Redis::start(&lab, &[])];
    let ports = [redis[0].port, redis[1].port];
    let node = FakeNode::start(&lab, "c", &[("shop-s0", ports[0], 1), ("shop-s1", ports[1], 1)]);
    node.change(|script| _ = script.pools.insert("shop".to_owned(), topology(5, &ports[..1])));
    let (port, stats) = (lab.port(), lab.port());
    let rest = runs_nutcracker(stats) + "[pace]\nrefresh-ms = 200\n";
    let mut agent = Agent::new(&lab, &[node.port], &rest);
    // The operator's file names no server.
    let template = format!("# the shop\nshop:\n  listen: 127.0.0.1:{port}\n  redis: true\n");
    std::fs::write(agent.file("n.yml"), &template).unwrap();
    agent.start();
    let write = |key: usize| {
        let key = format!("key:{key}");
        let answer = Client::connect(port).and_then(|mut client| client.try_call(&["SET", &key, "value"]));
        answer.is_ok_and(|answer| answer.is_ok())
    };
    wait_until("the proxy serves", SOON, || write(0));
    let address = format!("127.0.0.1:{port} nutcracker");
    wait_until("the agent reports the version", SOON, || node.reports().contains(&format!("{address} runs shop 5")));

    node.change(|script| _ = script.pools.insert("shop".to_owned(), topology(6, &ports)));
    wait_until("the agent asks before it restarts the proxy", SOON, || {
        node.reports().contains(&format!("{address} waits shop 5"))
    });
    let file = || std::fs::read_to_string(agent.file("live.yml")).unwrap();
    assert!(!file().contains("s1"), "{}", file());
    node.change(|script| script.permission = "go");
    wait_until("the proxy runs the new version", SOON, || node.reports().contains(&format!("{address} runs shop 6")));
    wait_until("all keys can be written", SOON, || (0..40).all(write));
    for one in &redis {
        let keys = one.call(&["DBSIZE"]);
        assert!(matches!(keys, Value::Integer(1..)), "{keys}");
    }
    assert_eq!(std::fs::read_to_string(agent.file("n.yml")).unwrap(), template);
    agent.wait_up_to_date();

    // A restarted node knows nothing of the proxy.
    node.change(|script| script.reports.clear());
    node.hang_up();
    wait_until("the node gets the report again", SOON, || node.reports().contains(&format!("{address} runs shop 6")));

    // With another address it is still one proxy.
    let other = lab.port();
    std::fs::write(agent.file("n.yml"), template.replace(&port.to_string(), &other.to_string())).unwrap();
    let former = format!("forget 127.0.0.1:{port}");
    wait_until("the cluster forgets the former address", SOON, || node.reports().contains(&former));
    agent.terminate();
    let signed_off = format!("forget 127.0.0.1:{other}");
    assert_eq!(node.reports().last(), Some(&signed_off), "the proxy has ended too");
}

#[test]
fn check_names_the_share_of_keys_that_would_move() {
    if !has_program("nutcracker") {
        return;
    }
    let lab = Lab::bare();
    let node = FakeNode::start(&lab, "c", &[("shop-s0", 11, 1), ("shop-s1", 12, 1)]);
    node.change(|script| _ = script.pools.insert("shop".to_owned(), topology(5, &[11, 12])));
    let rest = "[proxy]\nkind = \"nutcracker\"\ntemplate = \"n.yml\"\nrestart = [\"true\"]\n";
    let agent = Agent::new(&lab, &[node.port], rest);
    let pool = "shop:\n  listen: 127.0.0.1:1\n  hash: md5\n  distribution: modula\n  hash_tag: \"{}\"\n  redis: true\n  servers:\n";
    let check = |servers: &str| {
        std::fs::write(agent.file("n.yml"), format!("{pool}{servers}")).unwrap();
        String::from_utf8(agent.run(&["check"]).stdout).unwrap()
    };
    let same = check("   - 127.0.0.1:11:1 s0\n   - 127.0.0.1:12:1 s1\n");
    assert!(same.contains("pool shop tracks cluster pool shop, version 5"), "{same}");
    assert!(same.contains("n.yml line 9: shop/s1 tracks group shop-s1"), "{same}");
    let swapped = check("   - 127.0.0.1:12:1 s0\n   - 127.0.0.1:11:1 s1\n");
    assert!(swapped.contains("100 % of its keys would move to a different Redis instance"), "{swapped}");
}

#[test]
fn a_proxy_follows_the_groups_that_import_has_made_for_its_servers() {
    let Some(lab) = Lab::open() else { return };
    let mut cluster = Cluster::start(&lab, 1);
    let group = Group::start(&lab, "shop-s0", 1);
    cluster.monitor(&group, 1_000);
    cluster.wait_healthy(&group);
    let node = &cluster.nodes[0];
    let rest = "[proxy]\nkind = \"nutcracker\"\ntemplate = \"n.yml\"\ncheck = []\nrestart = [\"true\"]\n[pools]\nfollow = false\n";
    let mut agent = Agent::new(&lab, &[node.port], rest);
    let file =
        |port: u16| format!("shop:\n  listen: 127.0.0.1:1\n  redis: true\n  servers:\n   - 127.0.0.1:{port}:1 s0\n");
    let check = || {
        let checked = agent.run(&["check"]);
        (checked.status.code(), String::from_utf8(checked.stdout).unwrap())
    };
    std::fs::write(agent.file("n.yml"), file(1)).unwrap();
    let (code, text) = check();
    let nothing = "shop/s0 tracks no group: the cluster has no group s0 and no group with an instance at 127.0.0.1:1.";
    assert!(code == Some(1) && text.contains(nothing), "{text}");
    let old = node.primary_of("shop-s0");
    std::fs::write(agent.file("n.yml"), file(old)).unwrap();
    let (code, text) = check();
    assert!(code == Some(0) && text.contains("shop/s0 tracks group shop-s0"), "{text}");

    agent.start();
    agent.wait_up_to_date();
    assert!(node.call(&["SENTINEL", "FAILOVER", "shop-s0"]).is_ok());
    wait_until("the primary moves", FAILOVER, || node.primary_of("shop-s0") != old);
    let new = file(node.primary_of("shop-s0"));
    wait_until("the file has its address", SOON, || std::fs::read_to_string(agent.file("n.yml")).unwrap() == new);
    agent.wait_up_to_date();
    assert_eq!(agent.logged(&["the group does not exist in the cluster"]), 0);
}

#[test]
fn the_cluster_lists_the_version_that_the_proxy_of_an_agent_with_the_manuals_rules_runs() {
    let Some(lab) = Lab::open().filter(|_| has_program("nutcracker")) else {
        return;
    };
    let mut cluster = Cluster::start(&lab, 1);
    let group = Group::start(&lab, "shop-s0", 1);
    cluster.monitor(&group, 1_000);
    cluster.wait_healthy(&group);
    let node = &cluster.nodes[0];
    node.apply_fleet("[pools.shop]\nservers = [{ name = \"s0\", group = \"shop-s0\" }]\n");
    let rules = rules().into_iter().find(|rule| rule.starts_with("ACL SETUSER proxy "));
    let words = rules.as_deref().unwrap().split(' ').collect::<Vec<_>>();
    assert!(node.call(&words).is_ok());
    let password = lab.secret("agent-password", "PASSWORD");
    let (port, stats) = (lab.port(), lab.port());
    let rest = format!("user = \"proxy\"\npassword-file = \"{password}\"\n{}", runs_nutcracker(stats));
    let mut agent = Agent::new(&lab, &[node.port], &rest);
    let template = format!("shop:\n  listen: 127.0.0.1:{port}\n  redis: true\n");
    std::fs::write(agent.file("n.yml"), template).unwrap();
    agent.start();
    let newest = || -> serde_json::Value {
        let document = node.call(&["CFG", "TOPOLOGY", "shop"]);
        serde_json::from_str(document.text()).unwrap()
    };
    let runs_newest = || {
        let proxies = format!("{:?}", node.call(&["CFG", "PROXIES", "shop"]));
        proxies.contains(&format!("127.0.0.1:{port}")) && proxies.contains(&format!("\"{}\"", newest()["version"]))
    };
    wait_until("the proxy runs the first version", SOON, runs_newest);
    let old = node.primary_of("shop-s0");
    assert!(node.call(&["SENTINEL", "FAILOVER", "shop-s0"]).is_ok());
    wait_until("the primary moves", FAILOVER, || node.primary_of("shop-s0") != old);
    wait_until("the proxy runs the version with the new primary", SOON, runs_newest);
    let shown = std::fs::read_to_string(agent.file("live.yml")).unwrap();
    assert!(shown.contains(&format!("127.0.0.1:{}:1 s0", node.primary_of("shop-s0"))), "{shown}");
    assert_eq!(node.call(&["ACL", "LOG"]).items(), [], "the rules lack a command or a channel");
}
