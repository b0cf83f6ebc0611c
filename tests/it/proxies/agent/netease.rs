//! The agent of NetEase's proxy, whose file lists the nodes.

use std::fs;
use std::time::Duration;

use cfgserver_test_support::{Cluster, Lab, wait_until};

use super::Agent;

/// A new leader permits no restart for half a minute.
const PERMITTED: Duration = Duration::from_secs(90);

#[test]
fn the_sentinels_follow_the_nodes_although_the_template_stays() {
    let Some(lab) = Lab::open() else { return };
    let mut cluster = Cluster::start(&lab, 3);
    let ports = Vec::from_iter(cluster.nodes.iter().map(|node| node.port));
    let rest =
        "[proxy]\nkind = \"netease\"\ntemplate = \"n.yml\"\noutput = \"live.yml\"\nrun = [\"sleep\", \"1000\"]\n";
    let mut agent = Agent::new(&lab, &ports, rest);
    let lines = Vec::from_iter(ports.iter().map(|port| format!("   - 127.0.0.1:{port} s{port}\n")));
    let file = |lines: &[String]| {
        let sentinels = lines.concat();
        format!("shop:\n  listen: 127.0.0.1:1\n  groups:\n   - shop-1\n  sentinels:\n{sentinels}")
    };
    fs::write(agent.file("n.yml"), file(&lines)).unwrap();
    agent.start();
    let process = |agent: &Agent| agent.wait_up_to_date()["delivering"]["outlet"]["child"]["pid"].clone();
    let before = process(&agent);

    let (leaving, leader) = (cluster.followers()[0], cluster.leader());
    let reply = cluster.nodes[leader].call(&["CFG", "NODE", "REMOVE", &(leaving + 1).to_string()]);
    assert!(reply.is_ok(), "{reply}");
    let mut remaining = lines.clone();
    remaining.remove(leaving);
    let is_current = |agent: &Agent| fs::read_to_string(agent.file("live.yml")).unwrap() == file(&remaining);
    wait_until("the removed node is not listed", PERMITTED, || is_current(&agent));
    assert_ne!(process(&agent), before);

    agent.terminate();
    agent.start();
    agent.wait_up_to_date();
    assert!(is_current(&agent));
}
