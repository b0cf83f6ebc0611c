//! A table of ordinary incidents on real servers. In each, `status`, `status GROUP`, their JSON, the web UI and the metric behind the
//! alerts name the cause within a minute, and are healthy again after the remedy that they give.
//!
//! The rows wait most of the time, so they run at once, each with a node and a group of its own.

mod rows;
mod scene;

use std::sync::Mutex;
use std::thread;
use std::time::Duration;

use cfgserver_test_support::{Group, Lab, Redis, holds_for, wait_until};
use rows::{INCIDENTS, Incident, ORDINARY};
use scene::{GROUP, PASSWORD, Scene};
use serde_json::Value as Json;

use super::browser::Browser;

const MINUTE: Duration = Duration::from_secs(60);
/// Longer than any incident of the table needs to be noticed.
const CALM: Duration = Duration::from_secs(45);
const POLL_INTERVAL: Duration = Duration::from_secs(1);

fn kinds(status: &Json) -> Vec<&str> {
    let problems = status["problems"].as_array().unwrap().iter();
    problems.map(|problem| problem["kind"].as_str().unwrap()).collect()
}

/// Polls slowly, because each look starts a process.
#[track_caller]
fn wait_for_text(scene: &Scene<'_>, arguments: &[&str], code: i32, words: &[&str]) {
    wait_until(&format!("{arguments:?} exits with {code} and says {words:?}"), MINUTE, || {
        let (found, text) = scene.run(arguments);
        let title = text.lines().next().unwrap_or_default();
        assert_eq!(title.contains(" OK"), found == 0, "exit code {found}: {text}");
        assert!(title.len() < 250, "{text}");
        let first_screen = Vec::from_iter(text.lines().take(24)).join("\n");
        let is_so = found == code && words.iter().all(|word| first_screen.contains(word));
        if !is_so {
            scene.remember(&text);
            thread::sleep(POLL_INTERVAL);
        }
        is_so
    });
}

fn play(browser: &Mutex<Browser>, row: &Incident) {
    let lab = Lab::bare();
    let Some(mut scene) = (row.start)(&lab) else { return };
    let show = |scene: &Scene<'_>, texts: &[&str]| {
        let browser = browser.lock().unwrap_or_else(|poisoned| poisoned.into_inner());
        browser.visit(&scene.page());
        browser.wait_for_all(texts);
    };
    wait_for_text(&scene, &["status"], 0, &[GROUP]);
    (row.accident)(&mut scene);
    wait_for_text(&scene, &["status"], 2, row.words);
    wait_for_text(&scene, &["status", GROUP], 2, row.words);
    assert!(kinds(&scene.status(&[])).contains(&row.kind));
    assert!(kinds(&scene.status(&[GROUP])).contains(&row.kind));
    let series = format!("cfgserver_problems{{kind=\"{}\"}} 1", row.kind);
    wait_until(&series, MINUTE, || scene.metrics().contains(&series));
    show(&scene, &[row.on_page]);
    (row.remedy)(&mut scene);
    wait_for_text(&scene, &["status"], 0, &[]);
    wait_for_text(&scene, &["status", GROUP], 0, &[]);
    show(&scene, &["OK: nothing needs attention"]);
}

fn stays_calm(event: fn(&mut Scene<'_>)) {
    let lab = Lab::bare();
    let mut scene = Scene::start(&lab, 2, &[]);
    wait_for_text(&scene, &["status"], 0, &[GROUP]);
    event(&mut scene);
    holds_for("no incident is reported", CALM, || {
        thread::sleep(POLL_INTERVAL);
        let status = scene.status(&[]);
        scene.remember(&status["problems"].to_string());
        // The replicas reconnect after a switch.
        kinds(&status).iter().all(|kind| *kind == "one-copy")
    });
    wait_for_text(&scene, &["status"], 0, &[]);
}

#[test]
fn an_only_replica_that_has_never_logged_in_is_named_by_its_likely_cause() {
    let Some(lab) = Lab::open() else { return };
    let mut group = Group::start(&lab, GROUP, 0);
    group.members[0].set_password(PASSWORD);
    let replicaof = format!("replicaof 127.0.0.1 {}", group.members[0].port);
    group.members.push(Redis::start(&lab, &[&replicaof]));
    let mut scene = Scene::of(&lab, group, &["--set", &format!("auth-pass={PASSWORD}")]);
    wait_for_text(&scene, &["status"], 2, &["cannot fail over", "check its masterauth"]);
    scene.replica().set_password(PASSWORD);
    wait_for_text(&scene, &["status"], 0, &[]);
}

/// `status` should not be OK while writes hang. But the INFO of Redis does not show a pause, its blocked clients look like those in
/// `BLPOP`, and the nodes send no writes.
#[test]
fn expected_failure_a_write_pause_by_another_client_goes_unnoticed() {
    let Some(lab) = Lab::open() else { return };
    let mut scene = Scene::start(&lab, 1, &[]);
    wait_for_text(&scene, &["status"], 0, &[GROUP]);
    assert!(scene.primary().call(&["CLIENT", "PAUSE", "600000", "WRITE"]).is_ok());
    scene.start_writing(0, 1);
    holds_for("this still fails", CALM, || {
        thread::sleep(POLL_INTERVAL);
        scene.run(&["status"]).0 == 0
    });
}

#[test]
fn every_view_names_an_incident_until_its_remedy_and_ordinary_events_are_none() {
    let Some(lab) = Lab::open() else { return };
    let Some(browser) = Browser::open(&lab) else { return };
    let browser = &Mutex::new(browser);
    thread::scope(|scope| {
        let named = |name: &str| thread::Builder::new().name(name.to_owned());
        for row in INCIDENTS {
            named(row.name).spawn_scoped(scope, move || play(browser, row)).unwrap();
        }
        for (name, event) in ORDINARY {
            named(name).spawn_scoped(scope, move || stays_calm(*event)).unwrap();
        }
    });
}
