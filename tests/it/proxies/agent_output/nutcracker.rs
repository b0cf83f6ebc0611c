//! Debian's nutcracker as check command and as child of the agent.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use cfgserver_agent::{ApplyOutcome, Config, RoutingTable};
use cfgserver_test_support::{Client, Lab, Redis, bench_limit, has_program, now};

use super::folder::{AgentFolder, eventually, moved, open, refused, table};

fn file(port: u16, primary: u16) -> String {
    format!(
        "alpha:\n  listen: 127.0.0.1:{port}\n  redis: true\n  hash: fnv1a_64\n  distribution: ketama\n  servers:\n   - \
         127.0.0.1:{primary}:1 one # keys stay by this name\n"
    )
}

fn config(folder: &AgentFolder, stats: u16) -> Config {
    let run = format!("nutcracker -c {{file}} -a 127.0.0.1 -s {stats} -o nutcracker.log");
    let words: Vec<&str> = run.split(' ').collect();
    folder.config(&format!("[proxy]\nkind = \"nutcracker\"\ntemplate = \"proxy.yml\"\nrun = {words:?}\n"))
}

fn one(port: u16, version: u64) -> RoutingTable {
    table(&[("one", &format!("127.0.0.1:{port}"), version, &[])])
}

fn get(port: u16) -> Option<String> {
    let mut client = Client::connect(port).ok()?;
    client.patience(Duration::from_secs(1));
    let value = client.try_call(&["GET", "who"]).ok()?;
    (!value.is_error()).then(|| value.text().to_owned())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clients_reach_the_new_primary_after_a_gap_of_milliseconds_timed() {
    let Some(world) = Lab::open().filter(|_| has_program("nutcracker")) else {
        return;
    };
    let (first, second, port) = (Redis::start(&world, &[]), Redis::start(&world, &[]), world.port());
    first.call(&["SET", "who", "first"]);
    second.call(&["SET", "who", "second"]);
    let folder = AgentFolder::new();
    folder.write("proxy.yml", &file(port, first.port));
    let mut output = open(&config(&folder, world.port())).await;
    moved(&output.start(&RoutingTable::default()).await);
    eventually("clients are served", || get(port).as_deref() == Some("first")).await;

    let stop = Arc::new(AtomicBool::new(false));
    let watching = std::thread::spawn({
        let stop = stop.clone();
        move || {
            let (mut longest, mut last) = (Duration::ZERO, now());
            while !stop.load(Ordering::Relaxed) {
                if get(port).is_some() {
                    longest = longest.max(now() - last);
                    last = now();
                }
            }
            longest
        }
    });
    let mut gaps = Vec::new();
    for (version, (to, name)) in [(&second, "second"), (&first, "first"), (&second, "second")].iter().enumerate() {
        let outcome = output.apply(&one(to.port, version as u64 + 1)).await;
        let ApplyOutcome::Applied { proxy_down_ms, .. } = outcome else { panic!("{outcome:?}") };
        gaps.push(proxy_down_ms);
        eventually("the new primary answers", || get(port).as_deref() == Some(name)).await;
    }
    stop.store(true, Ordering::Relaxed);
    let longest = watching.join().unwrap();
    let gap = Duration::from_millis(gaps.into_iter().max().unwrap());
    bench_limit("the longest restart", gap, Duration::from_secs(1));
    bench_limit("the longest pause of a client", longest, Duration::from_secs(2));
    assert_eq!(folder.read("proxy.yml"), file(port, second.port));
    output.stop().await;
    assert!(Client::connect(port).is_err(), "the proxy ends with the agent");
}

#[tokio::test]
async fn nutcracker_refuses_an_invalid_file() {
    if !has_program("nutcracker") {
        return;
    }
    let world = Lab::bare();
    let folder = AgentFolder::new();
    let bad = file(world.port(), 1).replace("fnv1a_64", "nonsense");
    folder.write("proxy.yml", &bad);
    let mut output =
        open(&folder.config("[proxy]\nkind = \"nutcracker\"\ntemplate = \"proxy.yml\"\nrestart = [\"./restart\"]\n"))
            .await;
    let reason = refused(&output.apply(&one(2, 1)).await);
    assert!(reason.contains("nutcracker -t -c ") && reason.contains("syntax is invalid"), "{reason}");
    assert_eq!((folder.read("proxy.yml"), folder.count("restarted")), (bad.clone(), 0));
    folder.write("proxy.yml", &bad.replace("nonsense", "md5"));
    assert!(output.template_changed().await);
    moved(&output.apply(&one(2, 1)).await);
}

#[tokio::test]
async fn a_port_in_use_is_reported_until_the_proxy_can_listen() {
    if !has_program("nutcracker") {
        return;
    }
    let world = Lab::bare();
    let port = world.port();
    let taken = std::net::TcpListener::bind(("127.0.0.1", port)).unwrap();
    let folder = AgentFolder::new();
    folder.write("proxy.yml", &file(port, 1));
    let mut output = open(&config(&folder, world.port())).await;
    output.start(&RoutingTable::default()).await;
    eventually("the exit is reported", || {
        let fault = output.status().fault.unwrap_or_default();
        fault.contains("exited with code 1")
    })
    .await;
    drop(taken);
    eventually("the proxy is restarted and listens", || Client::connect(port).is_ok()).await;
    output.stop().await;
}
