//! A proxy that systemd runs. A script stands for `systemctl`.

use std::os::unix::net::UnixListener;
use std::time::Duration;

use cfgserver_agent::Config;

use super::folder::{AgentFolder, TEMPLATE, moved, one_at, open, refused, unchanged};

/// A folder whose `systemctl` logs its calls, and then runs `body`.
fn folder(body: &str) -> (AgentFolder, Config) {
    let folder = AgentFolder::new();
    folder.script("systemctl", &format!("echo \"$*\" >> calls\n{body}"));
    let config = folder.proxy("restart = [\"./systemctl\", \"restart\", \"proxy\"]");
    (folder, config)
}

/// Listens where the proxy does according to its file.
fn listener(folder: &AgentFolder) -> UnixListener {
    let path = folder.path("proxy.sock");
    folder.write("proxy.yml", &TEMPLATE.replace("127.0.0.1:33101", path.to_str().unwrap()));
    let _ = std::fs::remove_file(&path);
    UnixListener::bind(path).unwrap()
}

#[tokio::test]
async fn the_count_of_starts_is_cleared_before_each_restart() {
    let (folder, config) = folder("");
    let _proxy = listener(&folder);
    let mut output = open(&config).await;
    for turn in 1..=2 {
        moved(&output.apply(&one_at(&format!("10.0.0.9:700{turn}"), turn)).await);
    }
    let one = "--no-ask-password reset-failed proxy\nrestart proxy\n";
    assert_eq!(folder.read("calls"), one.repeat(2));
    assert_eq!(output.min_restart_interval(), Duration::ZERO);
}

#[tokio::test]
async fn restarts_stay_below_the_limit_if_the_count_cannot_be_cleared() {
    let (folder, config) = folder(
        "case \"$*\" in\n*reset-failed*) echo Access denied; exit 1 ;;\n\
         *show*) echo StartLimitIntervalUSec=10s; echo StartLimitBurst=5 ;;\nesac",
    );
    let _proxy = listener(&folder);
    let mut output = open(&config).await;
    for turn in 1..=2 {
        moved(&output.apply(&one_at(&format!("10.0.0.9:700{turn}"), turn)).await);
        assert_eq!(output.min_restart_interval(), Duration::from_millis(2_500));
    }
    let asked = folder.read("calls").matches("reset-failed").count();
    assert_eq!(asked, 1, "sudo reports each attempt to the administrator");

    // Others have started the service as well. Perhaps the agent may clear the count by now.
    folder.script("systemctl", "echo \"$*\" >> calls; [ \"$1\" != restart ]");
    refused(&output.apply(&one_at("10.0.0.9:7003", 3)).await);
    folder.script("systemctl", "echo \"$*\" >> calls");
    moved(&output.apply(&one_at("10.0.0.9:7003", 3)).await);
    assert_eq!(output.min_restart_interval(), Duration::ZERO);
}

#[tokio::test]
async fn a_proxy_that_ends_right_after_its_restart_is_a_fault() {
    let (folder, config) = folder("echo ActiveState=failed");
    drop(listener(&folder));
    let mut output = open(&config).await;
    moved(&output.apply(&one_at("10.0.0.9:7001", 2)).await);
    let fault = output.status().service_fault.unwrap();
    assert!(
        fault.starts_with("the proxy is not running: nothing is listening on /")
            && fault.ends_with("(systemctl status proxy)"),
        "{fault}"
    );
    let _proxy = listener(&folder);
    output.template_changed().await;
    assert_eq!(output.status().service_fault, None);
}

#[tokio::test]
async fn a_proxy_that_listens_out_of_sight_is_no_fault() {
    // In a network of its own: systemd says that it runs.
    let (_folder, config) = folder("echo ActiveState=active");
    let mut output = open(&config).await;
    moved(&output.apply(&one_at("10.0.0.9:7001", 2)).await);
    assert_eq!(output.status().service_fault, None);
    // Nothing is known of a service manager.
    let folder = AgentFolder::new();
    let mut output = open(&folder.restarted("")).await;
    output.start(&unchanged()).await;
    moved(&output.apply(&one_at("10.0.0.9:7001", 2)).await);
    assert_eq!(output.status().service_fault, None);
}
