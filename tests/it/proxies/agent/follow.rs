//! An agent follows the nodes of a cluster, also when nodes or the agent restart.
//!
//! Ports 11 to 19 of loopback are addresses of instances that do not exist.

use std::time::Duration;

use cfgserver_test_support::{Cluster, FAILOVER, Lab, Node, SOON, holds_for, wait_for, wait_until};
use serde_json::Value as Json;

use super::Agent;

const HOOK: &str = "[hook]\ncommand = [\"true\"]\ngroups = [\"alpha\", \"beta\"]\n[pace]\nrefresh-ms = 60000\n";

fn monitor(node: &Node, name: &str, port: u16) {
    let answer = node.call(&["SENTINEL", "MONITOR", name, "127.0.0.1", &port.to_string(), "1"]);
    assert!(answer.is_ok(), "{answer}");
}

/// Removes the group and monitors it at another port, which also raises its version.
fn replace(node: &Node, name: &str, port: u16) {
    assert!(node.call(&["SENTINEL", "REMOVE", name]).is_ok());
    monitor(node, name, port);
}

/// Starts three nodes and an agent; returns them and the index of the followed node.
fn following(world: &Lab) -> (Cluster, Agent, usize) {
    let cluster = Cluster::start(world, 3);
    monitor(&cluster.nodes[0], "alpha", 11);
    monitor(&cluster.nodes[0], "beta", 12);
    let ports: Vec<u16> = cluster.nodes.iter().map(|node| node.port).collect();
    let mut agent = Agent::new(world, &ports, HOOK);
    agent.start();
    let status = agent.wait_up_to_date();
    let followed = ports.iter().position(|port| is_followed(&status, *port));
    (cluster, agent, followed.unwrap())
}

fn is_followed(status: &Json, port: u16) -> bool {
    status["following"]["node"] == format!("127.0.0.1:{port}").as_str()
}

#[test]
fn an_agent_can_start_before_the_nodes() {
    let world = Lab::bare();
    let mut cluster = Cluster::prepare(&world, 3);
    let ports: Vec<u16> = cluster.nodes.iter().map(|node| node.port).collect();
    let mut agent = Agent::new(&world, &ports, HOOK);
    agent.start();
    wait_until("the agent logs that no node replies", SOON, || agent.logged(&["no usable node"]) == 1);
    let (status, good) = agent.status();
    assert!(!good && status["following"]["node"].is_null(), "{status}");
    cluster.start_all();
    monitor(&cluster.nodes[0], "alpha", 11);
    monitor(&cluster.nodes[1], "beta", 12);
    agent.wait_primary("alpha", 11);
    agent.wait_primary("beta", 12);
    let status = agent.wait_up_to_date();
    assert_eq!(status["following"]["in_contact"], true);
    assert_eq!(agent.logged(&["no usable node"]), 1, "once per change");
    assert!(agent.terminate().success());
    assert!(!agent.status().1, "a stopped agent is not up to date");
}

#[test]
fn any_node_reports_a_change_at_once() {
    let world = Lab::bare();
    let cluster = Cluster::start(&world, 3);
    monitor(&cluster.nodes[0], "alpha", 11);
    monitor(&cluster.nodes[0], "beta", 12);
    for node in &cluster.nodes {
        let mut agent = Agent::new(&world, &[node.port], HOOK);
        agent.start();
        agent.wait_up_to_date();
        let before: u16 = node.primary_of("alpha");
        // The next refresh is a minute away, so only an event can report the change.
        replace(&cluster.nodes[0], "alpha", before + 2);
        let status = agent.wait_primary("alpha", before + 2);
        assert!(status["groups"]["alpha"]["moved"].is_u64(), "{status}");
        assert_eq!(agent.logged(&[" moved ", "alpha"]), 1);
    }
}

#[test]
fn the_agent_follows_another_node_after_a_restart_of_one_or_all() {
    let world = Lab::bare();
    let (mut cluster, agent, followed) = following(&world);
    cluster.nodes[followed].kill();
    wait_until("the agent follows another node", SOON, || {
        let (status, good) = agent.status();
        good && !is_followed(&status, cluster.nodes[followed].port)
    });
    cluster.leader();
    let other = (followed + 1) % 3;
    replace(&cluster.nodes[other], "alpha", 13);
    agent.wait_primary("alpha", 13);
    for node in &mut cluster.nodes {
        if node.is_running() {
            node.kill();
        }
    }
    wait_until("the agent has no node", SOON, || !agent.status().1);
    cluster.start_all();
    replace(&cluster.nodes[0], "beta", 14);
    agent.wait_primary("beta", 14);
    agent.wait_primary("alpha", 13);
    agent.wait_up_to_date();
}

#[test]
fn the_agent_follows_another_node_when_its_node_hangs() {
    let world = Lab::bare();
    let (mut cluster, agent, followed) = following(&world);
    cluster.nodes[followed].freeze();
    wait_until("the agent follows another node", SOON, || {
        let (status, good) = agent.status();
        good && !is_followed(&status, cluster.nodes[followed].port)
    });
    let other = (followed + 1) % 3;
    wait_until("the others have a leader", FAILOVER, || {
        cluster.nodes[other].call(&["SENTINEL", "REMOVE", "alpha"]).is_ok()
    });
    monitor(&cluster.nodes[other], "alpha", 15);
    agent.wait_primary("alpha", 15);
    cluster.nodes[followed].thaw();
}

#[test]
fn a_restarted_agent_has_the_saved_addresses_without_any_node() {
    let world = Lab::bare();
    let mut node = Node::alone(&world);
    monitor(&node, "alpha", 11);
    monitor(&node, "beta", 12);
    let mut agent = Agent::new(&world, &[node.port], HOOK);
    agent.start();
    agent.wait_up_to_date();
    replace(&node, "alpha", 13);
    agent.wait_primary("alpha", 13);
    let killed = agent.status().0["process_id"].clone();
    agent.kill();
    node.kill();
    agent.start();
    let (status, good) = wait_for("the new agent has applied the saved addresses", SOON, || {
        let (status, good) = agent.status();
        let applied = status["process_id"] != killed && status["delivering"]["begun"] == true;
        applied.then_some((status, good))
    });
    assert!(!good);
    assert_eq!(status["groups"]["alpha"]["primary"], "127.0.0.1:13");
    assert_eq!(status["groups"]["beta"]["primary"], "127.0.0.1:12");
}

#[test]
fn a_removed_group_keeps_its_address_and_is_reported() {
    let world = Lab::bare();
    let node = Node::alone(&world);
    monitor(&node, "alpha", 11);
    monitor(&node, "beta", 12);
    let mut agent = Agent::new(&world, &[node.port], HOOK);
    agent.start();
    agent.wait_up_to_date();
    assert!(node.call(&["SENTINEL", "REMOVE", "beta"]).is_ok());
    wait_until("the group is missing", SOON, || agent.status().0["groups"]["beta"]["missing"] == true);
    let (status, good) = agent.status();
    assert!(!good);
    assert_eq!(status["groups"]["beta"]["primary"], "127.0.0.1:12");
    let text = String::from_utf8(agent.run(&["status"]).stdout).unwrap();
    assert!(text.contains("the cluster has no group beta"), "{text}");
    monitor(&node, "beta", 16);
    agent.wait_primary("beta", 16);
    agent.wait_up_to_date();
}

#[test]
fn a_second_agent_with_the_same_state_dir_is_refused() {
    let world = Lab::bare();
    let node = Node::alone(&world);
    let mut agent = Agent::new(&world, &[node.port], HOOK);
    agent.start();
    wait_until("the agent has saved its state", SOON, || agent.state_file().exists());
    let second = agent.run(&[]);
    assert_eq!(second.status.code(), Some(1));
    let error = String::from_utf8(second.stderr).unwrap();
    assert!(error.contains("another agent is running with state-dir"), "{error}");
    agent.kill();
    agent.start();
    holds_for("a killed agent leaves no lock", Duration::from_millis(500), || agent.logged(&["another agent"]) == 0);
}

#[test]
fn a_damaged_state_is_refused_and_stays_unchanged() {
    let world = Lab::bare();
    let node = Node::alone(&world);
    monitor(&node, "alpha", 11);
    let mut agent = Agent::new(&world, &[node.port], HOOK);
    agent.start();
    agent.wait_primary("alpha", 11);
    agent.kill();
    let good = std::fs::read_to_string(agent.state_file()).unwrap();
    let damaged = &good[..good.len() - 20];
    std::fs::write(agent.state_file(), damaged).unwrap();
    agent.start();
    assert_eq!(agent.wait_ended().code(), Some(1));
    assert_eq!(agent.logged(&["is not a valid agent state"]), 1);
    assert_eq!(std::fs::read_to_string(agent.state_file()).unwrap(), damaged);
    std::fs::write(agent.state_file(), good).unwrap();
    agent.start();
    wait_until("the agent runs with the restored file", SOON, || agent.status().0["following"]["node"].is_string());
}
