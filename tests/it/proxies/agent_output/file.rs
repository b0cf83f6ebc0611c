//! The proxy's file is replaced as a whole, after a successful check, and each new file restarts the proxy.

use std::fs;
use std::os::unix::fs::{MetadataExt, PermissionsExt, symlink};
use std::time::Duration;

use cfgserver_agent::{ApplyOutcome, RoutingTable};
use cfgserver_test_support::bench_limit;

use super::folder::{AgentFolder, TEMPLATE, eventually, moved, one_at, open, refused, table, unchanged};

#[tokio::test]
async fn a_move_changes_one_address_and_restarts_the_proxy_once() {
    let folder = AgentFolder::new();
    let mut output = open(&folder.restarted("")).await;
    assert_eq!(output.needed().groups, ["one", "two"].map(str::to_owned).into());
    assert_eq!(output.start(&unchanged()).await, ApplyOutcome::Unchanged);
    assert_eq!((folder.read("proxy.yml").as_str(), folder.count("restarted")), (TEMPLATE, 0));
    let outcome = output.apply(&one_at("10.0.0.9:7000", 2)).await;
    assert_eq!(moved(&outcome), ["alpha/one 10.0.0.1:6379 10.0.0.9:7000"]);
    assert_eq!(folder.read("proxy.yml"), TEMPLATE.replace("10.0.0.1:6379", "10.0.0.9:7000"));
    assert_eq!(folder.read("restarted").trim(), folder.path("proxy.yml").to_str().unwrap());
    assert_eq!(output.apply(&one_at("10.0.0.9:7000", 3)).await, ApplyOutcome::Unchanged);
    assert_eq!((folder.count("checked"), folder.count("restarted")), (1, 1));
    let expected = ["agent.toml", "check", "checked", "proxy.yml", "restart", "restarted", "state"];
    assert_eq!(folder.names(), expected[1..], "nothing is left behind");
    let status = output.status();
    assert!(status.written.is_some() && status.restarted.is_some() && status.fault.is_none());
}

#[tokio::test]
async fn mode_owner_and_symbolic_link_stay() {
    let folder = AgentFolder::new();
    fs::rename(folder.path("proxy.yml"), folder.path("real.yml")).unwrap();
    symlink("real.yml", folder.path("proxy.yml")).unwrap();
    fs::set_permissions(folder.path("real.yml"), fs::Permissions::from_mode(0o640)).unwrap();
    let before = fs::metadata(folder.path("real.yml")).unwrap();
    let mut output = open(&folder.restarted("")).await;
    moved(&output.apply(&one_at("10.0.0.9:7000", 2)).await);
    assert!(folder.path("proxy.yml").is_symlink());
    assert!(folder.read("real.yml").contains("10.0.0.9:7000"));
    let after = fs::metadata(folder.path("real.yml")).unwrap();
    assert_eq!((before.mode(), before.uid(), before.gid()), (after.mode(), after.uid(), after.gid()));
    assert_ne!(before.ino(), after.ino(), "replaced, not written over");
}

#[tokio::test]
async fn a_file_that_the_check_refuses_is_not_installed() {
    let folder = AgentFolder::new();
    folder.script("check", "grep . $1 > seen; echo 'no  such'; echo thing >&2; exit 3");
    let mut output = open(&folder.restarted("")).await;
    let reason = refused(&output.apply(&one_at("10.0.0.9:7000", 2)).await);
    assert!(reason.contains("exited with code 3: no  such | thing") || reason.contains("thing | no  such"), "{reason}");
    assert!(folder.read("seen").contains("10.0.0.9:7000"), "the check reads the new file");
    assert_eq!((folder.read("proxy.yml").as_str(), folder.count("restarted")), (TEMPLATE, 0));
    assert!(!folder.names().iter().any(|name| name.contains("cfgserver-new")));
    assert_eq!(output.status().fault, Some(reason));
    folder.script("check", "true");
    moved(&output.apply(&one_at("10.0.0.9:7000", 2)).await);
    assert_eq!(output.status().fault, None);
}

#[tokio::test]
async fn no_file_is_installed_when_the_check_is_missing_or_hangs() {
    let folder = AgentFolder::new();
    fs::remove_file(folder.path("check")).unwrap();
    let mut output = open(&folder.restarted("")).await;
    let reason = refused(&output.apply(&one_at("10.0.0.9:7000", 2)).await);
    assert!(reason.contains("cannot run './check "), "{reason}");
    folder.script("check", "echo waiting; sleep 600");
    let reason = refused(&output.apply(&one_at("10.0.0.9:7000", 2)).await);
    assert!(reason.contains("took longer than 5000 ms and was killed: waiting"), "{reason}");
    assert_eq!(folder.read("proxy.yml"), TEMPLATE);
}

#[tokio::test]
async fn a_failed_restart_is_repeated_also_by_the_next_agent() {
    let folder = AgentFolder::new();
    folder.script("restart", "echo x >> restarted; echo broken; exit 1");
    let config = folder.restarted("");
    let mut output = open(&config).await;
    for turn in 1..3 {
        let reason = refused(&output.apply(&one_at("10.0.0.9:7000", 2)).await);
        assert!(reason.contains("the new file is installed") && reason.contains("code 1: broken"), "{reason}");
        assert_eq!((folder.count("restarted"), folder.count("checked")), (turn, 1));
    }
    output.stop().await;
    folder.script("restart", "echo x >> restarted");
    let mut next = open(&config).await;
    assert_eq!(moved(&next.start(&one_at("10.0.0.9:7000", 2)).await), [""; 0]);
    assert_eq!(next.apply(&one_at("10.0.0.9:7000", 2)).await, ApplyOutcome::Unchanged);
    assert_eq!(folder.count("restarted"), 3);
}

#[tokio::test]
async fn a_restart_command_may_leave_the_proxy_in_the_background_timed() {
    let folder = AgentFolder::new();
    folder.script("restart", "sleep 30 & echo $! > pid");
    let mut output = open(&folder.restarted("")).await;
    let outcome = output.apply(&one_at("10.0.0.9:7000", 2)).await;
    let ApplyOutcome::Applied { proxy_down_ms, .. } = outcome else { panic!("{outcome:?}") };
    bench_limit("the restart", Duration::from_millis(proxy_down_ms), Duration::from_secs(10));
    let pid = folder.read("pid").trim().to_owned();
    assert!(fs::exists(format!("/proc/{pid}/exe")).unwrap(), "the proxy continues to run");
    std::process::Command::new("kill").arg(pid).status().unwrap();
}

#[tokio::test]
async fn the_old_file_stays_while_the_new_one_cannot_be_written() {
    let folder = AgentFolder::new();
    let mut output = open(&folder.restarted("")).await;
    // A folder has the name of the pending file, so that not even root can write it.
    fs::create_dir_all(folder.path(".proxy.yml.cfgserver-new/x")).unwrap();
    let reason = refused(&output.apply(&one_at("10.0.0.9:7000", 2)).await);
    assert!(reason.starts_with("cannot write ") && reason.contains("proxy.yml"), "{reason}");
    assert_eq!((folder.read("proxy.yml").as_str(), folder.count("restarted")), (TEMPLATE, 0));
    fs::remove_dir_all(folder.path(".proxy.yml.cfgserver-new")).unwrap();
    moved(&output.apply(&one_at("10.0.0.9:7000", 2)).await);
}

#[tokio::test]
async fn a_link_with_the_name_of_the_pending_file_is_replaced_and_not_followed() {
    let folder = AgentFolder::new();
    folder.write("precious", "untouched");
    symlink("precious", folder.path(".proxy.yml.cfgserver-new")).unwrap();
    let mut output = open(&folder.restarted("")).await;
    moved(&output.apply(&one_at("10.0.0.9:7000", 2)).await);
    assert_eq!(folder.read("precious"), "untouched");
    assert!(!folder.path("proxy.yml").is_symlink());
}

#[tokio::test]
async fn a_server_keeps_its_present_address_while_its_group_is_unknown() {
    let folder = AgentFolder::new();
    folder.write("out.yml", &TEMPLATE.replace("10.0.0.2:6379", "10.0.0.8:6379"));
    let mut output = open(&folder.restarted("output = \"out.yml\"")).await;
    assert_eq!(output.start(&RoutingTable::default()).await, ApplyOutcome::Unchanged);
    let only_one = table(&[("one", "10.0.0.9:7000", 2, &[])]);
    assert_eq!(moved(&output.apply(&only_one).await), ["alpha/one 10.0.0.1:6379 10.0.0.9:7000"]);
    let expected = TEMPLATE.replace("10.0.0.1:6379", "10.0.0.9:7000").replace("10.0.0.2:6379", "10.0.0.8:6379");
    assert_eq!(folder.read("out.yml"), expected);
    assert_eq!(folder.read("proxy.yml"), TEMPLATE, "the template does not change");
}

#[tokio::test]
async fn a_missing_or_damaged_output_is_written_from_the_template() {
    let folder = AgentFolder::new();
    let config = folder.restarted("output = \"out.yml\"");
    let mut output = open(&config).await;
    moved(&output.start(&RoutingTable::default()).await);
    assert_eq!(folder.read("out.yml"), TEMPLATE);
    for damage in ["", "\0\0\0", "a: [", "alpha:\n  servers: x\n"] {
        folder.write("out.yml", damage);
        moved(&output.apply(&RoutingTable::default()).await);
        assert_eq!(folder.read("out.yml"), TEMPLATE);
    }
}

#[tokio::test]
async fn an_agent_that_stops_waits_for_the_restart_command() {
    let folder = AgentFolder::new();
    folder.script("restart", "echo begun >> restarted; sleep 0.3; echo done; echo done >> restarted");
    let mut output = open(&folder.restarted("")).await;
    tokio::select! {
        outcome = async { output.apply(&one_at("10.0.0.9:7000", 2)).await } => panic!("{outcome:?}"),
        () = eventually("the restart command runs", || folder.count("restarted") == 1) => {}
    }
    output.stop().await;
    assert_eq!(folder.read("restarted"), "begun\ndone\n");
}
