//! The requests of a pool, as a real nutcracker counts them, up to `cfgserver status`.

use std::sync::Arc;
use std::time::Duration;

use cfgserver_test_support::{
    Client, Cluster, FAILOVER, Group, Lab, Node, SOON, cfgserver, has_program, shown, wait_for, wait_until,
};
use serde_json::Value as Json;

use super::{Agent, runs_nutcracker};

/// A client that waits so long after each reply sends fewer than 200 requests a second.
const PAUSE: Duration = Duration::from_millis(5);

/// Sends requests through a proxy until the test drops the token.
fn send_requests(port: u16) -> Arc<()> {
    let token = Arc::new(());
    let wanted = Arc::downgrade(&token);
    std::thread::spawn(move || {
        while wanted.strong_count() > 0 {
            std::thread::sleep(PAUSE);
            let Ok(mut client) = Client::connect(port) else {
                continue;
            };
            while wanted.strong_count() > 0 && client.try_call(&["GET", "key"]).is_ok() {
                std::thread::sleep(PAUSE);
            }
        }
    });
    token
}

fn document(node: &Node, words: &[&str]) -> Json {
    serde_json::from_str(node.call(words).text()).unwrap()
}

#[test]
fn a_pool_with_more_requests_than_the_fleet_file_says_needs_attention() {
    let Some(lab) = Lab::open().filter(|_| has_program("nutcracker")) else {
        return;
    };
    let mut cluster = Cluster::start(&lab, 1);
    let group = Group::start(&lab, "shop-s0", 1);
    cluster.monitor(&group, 1_000);
    cluster.wait_healthy(&group);
    let node = &cluster.nodes[0];
    let apply = |most: u64| {
        node.apply_fleet(&format!(
            "[pools.shop]\nrequests-per-second = {most}\nservers = [{{ name = \"s0\", group = \"shop-s0\" }}]\n"
        ));
    };
    apply(100_000);
    let (port, stats) = (lab.port(), lab.port());
    let rest = runs_nutcracker(stats);
    let mut agent = Agent::new(&lab, &[node.port], &rest);
    let template = format!("shop:\n  listen: 127.0.0.1:{port}\n  redis: true\n");
    std::fs::write(agent.file("n.yml"), template).unwrap();
    agent.start();
    let sending = send_requests(port);

    let requests = wait_for("the requests are known", FAILOVER, || {
        let status = document(node, &["CFG", "STATUS"]);
        assert!(!status.to_string().contains("many-requests"), "{status}");
        let requests = status["pools"][0]["requests-per-second"].as_u64();
        requests.filter(|number| *number > 0)
    });
    assert!((10..=210).contains(&requests), "{requests}");
    let metric = format!("cfgserver_proxy_requests_per_second{{pool=\"shop\",proxy=\"127.0.0.1:{port}\"}} ");
    let metrics = node.call(&["CFG", "METRICS"]);
    assert!(metrics.text().contains(&metric), "{metrics}");

    let before = document(node, &["CFG", "TOPOLOGY", "shop"]);
    apply(5);
    assert_eq!(document(node, &["CFG", "TOPOLOGY", "shop"]), before, "proxies need no new version");
    let status = |words: &[&str]| {
        let command =
            cfgserver().arg("status").args(words).env("CFGSERVER_NODES", format!("127.0.0.1:{}", node.port)).output();
        shown(&command.unwrap())
    };
    wait_until("the pool is named", SOON, || {
        let (code, text) = status(&[]);
        code == 2 && text.contains("pool shop") && text.contains("more than requests-per-second = 5 in the fleet file")
    });
    let (_, proxies) = status(&["proxies"]);
    assert!(proxies.contains("REQUESTS/S"), "{proxies}");
    drop(sending);
    agent.terminate();
}
