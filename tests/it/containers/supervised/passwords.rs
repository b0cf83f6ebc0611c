//! Passwords of Redis that the nodes manage, under `cfgserver run`.

use std::fs;
use std::path::Path;
use std::process::Command;

use cfgserver_test_support::{FAILOVER, Lab, program, wait_until};

use super::pods::{NODE_PASSWORD, Pods};

fn run(pods: &Pods, words: &[&str]) -> (i32, String) {
    let login = pods.lab.secret("operator", NODE_PASSWORD);
    pods.node.run(&[words, &["--node-password-file", &login]].concat())
}

#[track_caller]
fn command(pods: &Pods, words: &[&str]) {
    let (code, output) = run(pods, words);
    assert_eq!(code, 0, "{words:?}: {output}");
}

fn processes(pods: &Pods) -> Vec<String> {
    (0..2).map(|pod| pods.call(pod, &["INFO", "server"]).info("run_id").unwrap().to_owned()).collect()
}

#[test]
fn a_rotation_restarts_nothing_and_a_restart_needs_no_updated_file() {
    let Some(mut pods) = Pods::prepare(2) else { return };
    let old = pods.password.clone();
    let options = ["--auth-pass-file", &pods.lab.secret("redis", &old)];
    pods = pods.started(&options, &[]);
    let before = processes(&pods);
    let (new, app) = (pods.lab.secret("new", "hush-new"), pods.lab.secret("app", "hush-app"));
    command(&pods, &["password", "set", "shop", "--file", &new]);
    command(&pods, &["password", "set", "shop", "--user", "app", "--file", &app, "--rules", "~* +get"]);
    let (code, output) = run(&pods, &["group", "set", "shop", "other-auth-pass=x"]);
    assert!(code == 1 && output.contains("gets the password from the nodes"), "{output}");
    command(&pods, &["password", "drop-old", "shop", "--reconnect"]);
    pods.password = "hush-new".to_owned();
    pods.wait_ready();
    assert_eq!(processes(&pods), before);

    for pod in [1, 0] {
        pods.stop(pod);
        pods.start_with(pod, &options, &[]);
        pods.wait_ready();
        assert!(pods.call(pod, &["AUTH", &old]).is_error());
        assert!(pods.call(pod, &["AUTH", "app", "hush-app"]).is_ok());
    }
    assert_eq!(pods.forwarded(0).call(&["GET", "born"]).text(), "yes");
    for pod in 0..2 {
        assert_eq!(fs::read_to_string(pods.folder(pod).join("redis.conf")).unwrap(), "", "nothing is saved");
        assert!(!pods.log(pod).contains("hush-"));
    }
}

#[test]
fn a_file_that_has_the_old_password_does_not_get_the_new_one() {
    let Some(mut pods) = Pods::prepare(1) else { return };
    pods.password = "old".to_owned();
    let (file, saved) = (pods.folder(0).join("redis.conf"), "requirepass old\nmasterauth old\n");
    fs::write(&file, saved).unwrap();
    pods = pods.started(&[], &[]);
    command(&pods, &["password", "set", "shop", "--file", &pods.lab.secret("new", "new")]);
    assert_eq!(fs::read_to_string(&file).unwrap(), saved);
}

#[test]
fn a_restarted_instance_has_the_declared_users_and_its_settings_during_a_rollout() {
    let Some(mut pods) = Pods::running(2) else { return };
    let app = pods.lab.secret("app", "of the app");
    command(&pods, &["password", "set", "shop", "--user", "app", "--file", &app, "--rules", "+ping"]);
    let fleet = |settings: &str| pods.lab.secret("fleet.toml", &format!("[defaults.redis]\n{settings}\n"));
    command(&pods, &["apply", &fleet("maxmemory = \"64mb\""), "--yes"]);
    command(&pods, &["maintenance", "pause"]);
    let (code, output) = run(&pods, &["apply", &fleet("maxmemory = \"1mb\""), "--yes"]);
    assert_eq!(code, 2, "{output}");
    pods.stop(1);
    pods.start(1);
    pods.wait_ready();
    let has_limit = || pods.call(1, &["CONFIG", "GET", "maxmemory"]).field("maxmemory") == Some("67108864");
    wait_until("the limit is back", FAILOVER, has_limit);
    assert!(pods.call(1, &["AUTH", "app", "of the app"]).is_ok());
}

#[test]
fn a_password_that_was_changed_by_hand_keeps_every_instance_ready() {
    let Some(mut pods) = Pods::prepare(2) else { return };
    pods.password.clear();
    for pod in 0..2 {
        fs::write(pods.folder(pod).join("redis.conf"), "requirepass old\nmasterauth old\n").unwrap();
        pods.start(pod);
    }
    pods.wait_ready();
    pods.password = "old".to_owned();
    command(&pods, &["group", "set", "shop", "other-auth-pass=new"]);
    for mut client in [0, 1].map(|pod| pods.direct(pod)) {
        assert!(client.call(&["CONFIG", "SET", "masterauth", "new", "requirepass", "new"]).is_ok());
        assert!(client.call(&["CONFIG", "REWRITE"]).is_ok());
    }
    command(&pods, &["group", "set", "shop", "auth-pass=new", "other-auth-pass="]);
    for _ in 0..2 {
        command(&pods, &["switchover", "shop", "--yes"]);
        pods.wait_ready();
    }
    // A file that has the password is still rewritten, with the role and without the mark of a stopping instance.
    assert_eq!((pods.primary(), pods.stop(0)), (Some(0), Some(0)));
    let file = fs::read_to_string(pods.folder(0).join("redis.conf")).unwrap();
    assert!(file.contains("replicaof") && !file.contains("replica-priority 0"), "{file}");
}

#[test]
fn the_job_of_the_chart_rotates_only_to_a_password_that_is_new() {
    let Some(mut pods) = Pods::running(2) else { return };
    let (secrets, old) = (Lab::bare(), pods.password.clone());
    secrets.secret("node-password", NODE_PASSWORD);
    let path = format!("{}:/usr/bin:/bin", Path::new(&program()).parent().unwrap().display());
    let nodes = pods.node.address().to_string();
    let run_job = |password: &str| {
        secrets.secret("redis-password", password);
        let mut job = Command::new("sh");
        job.args(["-eu", concat!(env!("CARGO_MANIFEST_DIR"), "/scripts/packaging/chart/files/set-passwords.sh")]);
        job.envs([("PATH", &*path), ("CFGSERVER_NODES", &nodes), ("REDIS_USERS", "not-yet:default shop:default")]);
        job.current_dir(secrets.folder()).status().unwrap().success()
    };
    assert!(run_job(&old) && !pods.node.call(&["CFG", "STATUS"]).text().contains("old-password"));
    assert!(run_job("new"));
    assert!((0..2).all(|pod| pods.call(pod, &["AUTH", "new"]).is_ok()));
    command(&pods, &["password", "drop-old", "--all", "--force"]);
    pods.password = "new".to_owned();
    assert!(run_job("new") && !run_job(&old));
    assert!(pods.call(0, &["AUTH", &old]).is_error());
}

#[test]
fn status_names_a_run_that_has_fallen_silent() {
    let Some(pods) = Pods::running(2) else { return };
    let is_named = || pods.node.call(&["CFG", "STATUS"]).text().contains("run-silent");
    // The leader expects reports only from a `run` that has sent one.
    std::thread::sleep(std::time::Duration::from_secs(12));
    assert!(!is_named());
    pods.signal(1, "STOP");
    wait_until("status names it", 2 * FAILOVER, is_named);
    pods.signal(1, "CONT");
    wait_until("the problem ends", FAILOVER, || !is_named());
}

#[test]
fn status_says_why_a_run_does_not_start_its_redis() {
    let Some(mut pods) = Pods::running(2) else { return };
    command(&pods, &["password", "set", "shop", "--file", &pods.lab.secret("new", "new")]);
    let replica = 1 - pods.primary().unwrap();
    pods.stop(replica);
    let unknown = pods.lab.secret("unknown", "never valid");
    pods.start_with(replica, &["--auth-pass-file", &unknown], &[]);
    let is_named = |pods: &Pods| run(pods, &["status"]).1.contains("knows no password of its group");
    wait_until("status gives the reason", 2 * FAILOVER, || is_named(&pods));
    pods.stop(replica);
    pods.start(replica);
    pods.wait_ready();
    wait_until("the problem ends", FAILOVER, || !is_named(&pods));
}

#[test]
fn status_names_a_waiting_run_that_is_no_member_yet() {
    let Some(mut pods) = Pods::prepare(2) else { return };
    pods.start(0);
    wait_until("the group has its primary", FAILOVER, || pods.primary() == Some(0));
    command(&pods, &["password", "set", "shop", "--file", &pods.lab.secret("new", "new")]);
    let unknown = pods.lab.secret("unknown", "never valid");
    pods.start_with(1, &["--auth-pass-file", &unknown], &[]);
    let is_named = |pods: &Pods| run(pods, &["status"]).1.contains("knows no password of its group");
    wait_until("status gives the reason", 2 * FAILOVER, || is_named(&pods));
    pods.stop(1);
    pods.start_with(1, &["--auth-pass-file", &pods.lab.secret("new", "new")], &[]);
    pods.wait_ready();
    wait_until("the problem ends", FAILOVER, || !is_named(&pods));
}
