//! The agent's state directory, the proxy's file and the names in the hosts file.

use std::fs;
use std::path::PathBuf;

use cfgserver_test_support::{Lab, Process, SOON, cfgserver, wait_until};
use serde_json::Value as Json;

use super::unpack;
use crate::proxies::agent::FakeNode;

/// The path at recording time. Host names contain a digest of the folder, so it must be the same here.
const CONFIG: &str = "/proc/self/cwd/agent.toml";

/// The unpacked folder of a released agent.
struct Recorded(PathBuf);

impl Recorded {
    fn text(&self, name: &str) -> String {
        fs::read_to_string(self.0.join(name)).unwrap_or_default()
    }

    fn json(&self, name: &str) -> Json {
        serde_json::from_str(&self.text(name)).unwrap_or_default()
    }

    /// The files that the proxy depends on.
    fn outputs(&self) -> [String; 2] {
        ["nutcracker.yml", "hosts"].map(|name| self.text(name))
    }

    fn start_agent(&self, lab: &Lab, node: u16) -> Process {
        let config = self.text("agent.toml").replace(":26379", &format!(":{node}"));
        fs::write(self.0.join("agent.toml"), config + "[pace]\nrefresh-ms = 200\n").unwrap();
        let log = self.0.join("log");
        lab.watch_log(&log);
        Process::start(cfgserver().args(["agent", "--config", CONFIG]).current_dir(&self.0), &log)
    }
}

#[test]
fn an_agent_rebuilds_the_files_of_0_4_0_from_its_state_without_a_node() {
    rebuilds_files("agent-0.4.0");
}

#[test]
fn an_agent_rebuilds_the_files_of_0_5_0_from_its_state_without_a_node() {
    rebuilds_files("agent-0.5.0");
}

#[test]
fn an_agent_rebuilds_the_files_of_0_6_0_from_its_state_without_a_node() {
    rebuilds_files("agent-0.6.0");
}

#[test]
fn an_agent_rebuilds_the_files_of_0_7_0_from_its_state_without_a_node() {
    rebuilds_files("agent-0.7.0");
}

#[test]
fn an_agent_rebuilds_the_files_of_0_8_0_from_its_state_without_a_node() {
    rebuilds_files("agent-0.8.0");
}

fn rebuilds_files(archive: &str) {
    let lab = Lab::bare();
    let recorded = Recorded(unpack(&lab, archive));
    let outputs = recorded.outputs();
    assert!(outputs.iter().all(|text| text.contains("s1.sigma.6403.")), "{outputs:?}");
    fs::remove_file(recorded.0.join("nutcracker.yml")).unwrap();
    fs::write(recorded.0.join("hosts"), "127.0.0.1 localhost\n").unwrap();

    let _agent = recorded.start_agent(&lab, lab.port());
    wait_until("both files are as they were", SOON, || recorded.outputs() == outputs);
}

#[test]
fn an_agent_takes_over_from_0_4_0_without_restarting_the_proxy() {
    takes_over("agent-0.4.0");
}

#[test]
fn an_agent_takes_over_from_0_5_0_without_restarting_the_proxy() {
    takes_over("agent-0.5.0");
}

#[test]
fn an_agent_takes_over_from_0_6_0_without_restarting_the_proxy() {
    takes_over("agent-0.6.0");
}

#[test]
fn an_agent_takes_over_from_0_7_0_without_restarting_the_proxy() {
    takes_over("agent-0.7.0");
}

#[test]
fn an_agent_takes_over_from_0_8_0_without_restarting_the_proxy() {
    takes_over("agent-0.8.0");
}

fn takes_over(archive: &str) {
    let lab = Lab::bare();
    let recorded = Recorded(unpack(&lab, archive));
    let (outputs, status) = (recorded.outputs(), recorded.json("state/status.json"));
    let version = status["groups"]["group-0"]["version"].as_u64().unwrap();
    let node = FakeNode::start(&lab, status["cluster"].as_str().unwrap(), &[("group-0", 11, version - 1)]);

    let agent = recorded.start_agent(&lab, node.port);
    wait_until("a version below the stored one is ignored", SOON, || recorded.text("log").contains("outdated version"));
    node.change(|script| _ = script.groups.insert("group-0".to_owned(), (12, version + 1)));
    wait_until("the hook runs for a newer version", SOON, || recorded.text("hook.log").contains("127.0.0.1:12"));
    assert!(agent.terminate(SOON).0.success());

    assert_eq!(recorded.json("hook.log")["changes"][0]["from"], "127.0.0.1:7000");
    assert_eq!(recorded.outputs(), outputs);
    let log = recorded.text("log");
    assert!(!recorded.0.join("restarted").exists(), "{log}");
    assert!(!log.contains("unreadable"), "{log}");
}
