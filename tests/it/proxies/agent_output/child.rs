//! The proxy as a child of the agent: one process at a time, with the newest file.

use std::os::unix::process::CommandExt;
use std::process::Command;

use cfgserver_agent::{ApplyOutcome, Config, RoutingTable};

use super::folder::{AgentFolder, TEMPLATE, eventually, moved, one_at, open, refused, unchanged};

/// Copies its file, logs its process id, and runs until it is ended.
const PROXY: &str = "cp $1 ran_with; echo $$ >> started; exec sleep 600";

fn folder_with(body: &str) -> (AgentFolder, Config) {
    let folder = AgentFolder::new();
    folder.script("proxy", body);
    let config = folder.proxy("run = [\"./proxy\", \"{file}\"]");
    (folder, config)
}

/// Waits until the proxy was started `count` times; returns the last process id.
async fn started(folder: &AgentFolder, count: usize) -> u32 {
    eventually("the proxy has started", || folder.count("started") == count).await;
    folder.read("started").lines().last().unwrap().parse().unwrap()
}

fn is_running(pid: u32) -> bool {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    stat.rsplit_once(") ").is_some_and(|(_, rest)| !rest.starts_with('Z'))
}

#[tokio::test]
async fn the_proxy_starts_without_any_known_group_and_ends_with_the_agent() {
    let (folder, config) = folder_with(PROXY);
    let mut output = open(&config).await;
    moved(&output.start(&RoutingTable::default()).await);
    let child = started(&folder, 1).await;
    assert!(is_running(child));
    assert_eq!(output.status().child.unwrap().pid, Some(child));
    assert_eq!(folder.read("ran_with"), TEMPLATE);
    assert_eq!(output.apply(&unchanged()).await, ApplyOutcome::Unchanged);
    output.stop().await;
    assert!(!is_running(child));
    assert_eq!(folder.count("started"), 1);
}

#[tokio::test]
async fn a_change_replaces_the_process() {
    let (folder, config) = folder_with(PROXY);
    let mut output = open(&config).await;
    output.start(&unchanged()).await;
    let first = started(&folder, 1).await;
    moved(&output.apply(&one_at("10.0.0.9:7000", 2)).await);
    assert!(!is_running(first));
    assert!(is_running(started(&folder, 2).await));
    assert!(folder.read("ran_with").contains("10.0.0.9:7000"));
    output.stop().await;
}

#[tokio::test]
async fn the_proxy_starts_with_its_last_file_when_the_new_one_is_refused() {
    let (folder, config) = folder_with(PROXY);
    folder.script("check", "exit 1");
    let mut output = open(&config).await;
    refused(&output.start(&one_at("10.0.0.9:7000", 2)).await);
    assert!(is_running(started(&folder, 1).await));
    assert_eq!(folder.read("ran_with"), TEMPLATE);
    folder.script("check", "true");
    moved(&output.apply(&one_at("10.0.0.9:7000", 2)).await);
    started(&folder, 2).await;
    assert!(folder.read("ran_with").contains("10.0.0.9:7000"));
    output.stop().await;
}

#[tokio::test]
async fn a_killed_proxy_is_restarted() {
    let (folder, config) = folder_with(PROXY);
    let mut output = open(&config).await;
    output.start(&unchanged()).await;
    let first = started(&folder, 1).await;
    Command::new("kill").args(["-9", &first.to_string()]).status().unwrap();
    let second = started(&folder, 2).await;
    assert!(is_running(second));
    assert_eq!(output.status().child.unwrap().pid, Some(second));
    let child = output.status().child.unwrap();
    assert_eq!(child.restarts, 1);
    assert!(child.last_exit.unwrap().contains("was killed by signal 9"));
    output.stop().await;
}

#[tokio::test]
async fn a_proxy_that_exits_after_a_change_is_restarted_with_growing_pauses() {
    let (folder, config) = folder_with("echo $$ >> started; grep -q 10.0.0.9 $1 && exit 7; exec sleep 600");
    let mut output = open(&config).await;
    output.start(&unchanged()).await;
    started(&folder, 1).await;
    let reason = refused(&output.apply(&one_at("10.0.0.9:7000", 2)).await);
    assert!(reason.contains("the new file is installed") && reason.contains("exited with code 7"), "{reason}");
    eventually("three restarts", || folder.count("started") >= 4).await;
    assert!(folder.count("started") <= 6, "with growing pauses");
    // The supervisor restarts the proxy. Applying the same table again must not cause further restarts.
    assert_eq!(output.apply(&one_at("10.0.0.9:7000", 2)).await, ApplyOutcome::Unchanged);
    moved(&output.apply(&one_at("10.0.0.8:7000", 3)).await);
    let child = output.status().child.unwrap().pid;
    assert!(child.is_some_and(is_running));
    output.stop().await;
}

#[tokio::test]
async fn a_proxy_that_ignores_sigterm_is_killed_with_its_children() {
    let (folder, config) =
        folder_with("trap '' TERM; sleep 600 & echo $! > grandchild; echo $$ >> started; wait; sleep 600");
    let mut output = open(&config).await;
    output.start(&unchanged()).await;
    let (child, grandchild) = (started(&folder, 1).await, folder.read("grandchild").trim().parse().unwrap());
    output.stop().await;
    assert!(!is_running(child));
    eventually("the grandchild has ended", || !is_running(grandchild)).await;
}

#[tokio::test]
async fn the_proxy_of_a_killed_agent_is_ended_but_no_process_that_reuses_its_id() {
    let (folder, config) = folder_with(PROXY);
    let identity = |pid: u32, off: u64| {
        let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap();
        let fields = stat.rsplit_once(") ").unwrap().1;
        let start: u64 = fields.split(' ').nth(19).unwrap().parse().unwrap();
        let boot = std::fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap();
        format!(r#"{{"pid":{pid},"start":{},"boot":"{}"}}"#, start + off, boot.trim())
    };
    std::fs::create_dir(folder.path("state")).unwrap();
    for (count, off, survives) in [(1, 0, false), (2, 1, true)] {
        let mut left = Command::new("sleep").arg("600").process_group(0).spawn().unwrap();
        folder.write("state/child.json", &identity(left.id(), off));
        let mut output = open(&config).await;
        moved(&output.start(&unchanged()).await);
        assert_eq!(is_running(left.id()), survives, "started {off} ticks off");
        assert!(is_running(started(&folder, count).await));
        output.stop().await;
        assert!(!folder.path("state/child.json").exists());
        left.kill().unwrap();
        left.wait().unwrap();
    }
}

#[tokio::test]
async fn a_missing_program_is_reported_and_started_once_it_exists() {
    let (folder, config) = folder_with(PROXY);
    std::fs::remove_file(folder.path("proxy")).unwrap();
    let mut output = open(&config).await;
    let reason = refused(&output.start(&unchanged()).await);
    assert!(reason.contains("cannot run './proxy "), "{reason}");
    folder.script("proxy", PROXY);
    eventually("the proxy runs", || folder.count("started") == 1).await;
    output.stop().await;
}
