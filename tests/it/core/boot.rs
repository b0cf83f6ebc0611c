//! Starts that come too early: before the host has its address, or before the node has its configuration.

use std::fs;
use std::process::Command;

use cfgserver_test_support::{Lab, Process, SOON, cfgserver, program, shown, skip, wait_until, without_settings};

const APART: [&str; 2] = ["--map-root-user", "--net"];
const SERVE: &str = "serve --listen 0.0.0.0:26379 --peers 192.0.2.1 --data-dir data";

fn lab_with_networks() -> Option<Lab> {
    if !Command::new("unshare").args(APART).arg("true").status().unwrap().success() {
        skip("no network of its own is permitted");
        return None;
    }
    Some(Lab::bare())
}

/// Runs the program in a network of its own, after these shell commands.
fn on_new_host(lab: &Lab, setup: &str, arguments: &str) -> Command {
    let script = format!("ip link set lo up\n{setup}\nexec \"$0\" {arguments}");
    let mut command = without_settings("unshare");
    command.args(APART).args(["sh", "-ec", &script, &program()]).current_dir(lab.folder());
    command
}

/// Runs the program until it logs `awaited`. Its host gets the address 192.0.2.1 only if it logs that it is waiting.
fn boot(lab: &Lab, name: &str, arguments: &str, awaited: &str) -> String {
    boot_after(lab, "", name, arguments, awaited)
}

fn boot_after(lab: &Lab, setup: &str, name: &str, arguments: &str, awaited: &str) -> String {
    let log = lab.folder().join(name);
    let assign = format!(
        "{setup}\n(until grep -q 'yet, waiting' {name}; do kill -0 $$; sleep 0.05; done; ip address add 192.0.2.1/32 dev lo) &"
    );
    let process = Process::start(&mut on_new_host(lab, &assign, arguments), &log);
    wait_until(awaited, SOON, || fs::read_to_string(&log).unwrap().contains(awaited));
    assert!(process.terminate(SOON).0.success());
    fs::read_to_string(&log).unwrap()
}

#[test]
fn a_new_node_waits_for_its_address_and_one_with_data_needs_none() {
    let Some(lab) = lab_with_networks() else { return };
    let first = boot(&lab, "first", SERVE, "cluster bootstrapped");
    assert!(first.contains("yet, waiting"), "{first}");
    let second = boot(&lab, "second", SERVE, "node id taken from the data directory");
    assert!(!second.contains("yet, waiting"), "{second}");
}

#[test]
fn a_node_with_data_starts_while_dns_does_not_answer() {
    let Some(lab) = lab_with_networks() else { return };
    let serve = "serve --listen 0.0.0.0:26379 --peers node.invalid --data-dir data";
    boot(&lab, "waiting", serve, "waiting for an address and DNS");
    boot(&lab, "first", &format!("{serve} --node-id 1"), "cluster bootstrapped");
    let second = boot(&lab, "second", serve, "serving");
    assert!(second.contains("node id taken from the data directory"), "{second}");
}

#[test]
fn a_new_node_whose_host_has_another_address_fails_at_once() {
    let Some(lab) = lab_with_networks() else { return };
    let setup = "ip link add one type veth peer name two; ip address add 192.0.2.9/24 dev one; ip link set one up";
    let (code, text) = shown(&on_new_host(&lab, setup, SERVE).output().unwrap());
    assert!(
        code == 1 && text.contains("cannot tell which of the peers") && !text.contains("waiting"),
        "{code}: {text}"
    );
}

#[test]
fn the_keeper_and_run_wait_for_their_addresses() {
    let Some(lab) = lab_with_networks() else { return };
    boot(&lab, "keeper", "keeper --listen 192.0.2.1:6390 --dir backlogs", "keeper started");
    let run = "run shop --name 192.0.2.1 --primary-listen 192.0.2.1:6380 -- redis-server";
    boot(&lab, "run", run, "Redis is not started");
}

#[test]
fn run_waits_for_an_address_that_only_redis_binds() {
    let Some(lab) = Lab::open().and(lab_with_networks()) else { return };
    fs::write(lab.folder().join("redis.conf"), "bind 127.0.0.1 -192.0.2.7 192.0.2.1\n").unwrap();
    // The node exits together with `run`.
    let node = "setpriv --pdeathsig TERM \"$0\" serve --data-dir data >node.log 2>&1 &";
    let run = "run shop --name 127.0.0.1 --first 127.0.0.1 --node 127.0.0.1 -- redis-server ./redis.conf";
    let log = boot_after(&lab, node, "run", run, "Ready to accept connections");
    assert_eq!(log.matches("Redis failed to start").count(), 1, "{log}");
}

#[test]
fn a_node_that_was_started_before_it_got_its_peers_says_how_to_start_over() {
    let lab = Lab::bare();
    let [own, other] = [lab.port(), lab.port()].map(|port| format!("127.0.0.1:{port}"));
    let file = lab.folder().join("node.toml");
    let configure = |more: &str| fs::write(&file, format!("listen = '{own}'\n{more}")).unwrap();
    let mut serve = cfgserver();
    serve.args(["serve", "--config", "node.toml"]).current_dir(lab.folder());
    let status = || shown(&cfgserver().args(["status", "--node", &own]).output().unwrap());
    let names_the_cause = || matches!(status(), (2, text) if text.contains("To start over"));

    configure("");
    let log = lab.folder().join("node.log");
    let node = Process::start(&mut serve, &log);
    wait_until("a single node is healthy", SOON, || matches!(status(), (0, _)));
    configure(&format!("peers = '{own},{other}'"));
    wait_until("the problem, without a restart", SOON, names_the_cause);
    node.terminate(SOON);
    let node = Process::start(&mut serve, &log);
    wait_until("the problem, after a restart", SOON, names_the_cause);
    node.terminate(SOON);

    configure(&format!("peers = '{other},{own}'"));
    let node = Process::start(&mut serve, &log);
    wait_until("the problem, at another position", SOON, names_the_cause);
    node.terminate(SOON);

    configure(&format!("node-id = 2\npeers = '{other},{own}'"));
    let mut second = cfgserver();
    second.args(serve.get_args()).current_dir(lab.folder());
    let (code, text) = shown(&second.output().unwrap());
    assert!(code == 1 && text.contains("To start over"), "{code}: {text}");
}
