//! Old data looks old, and the page says how old it is.

use std::time::Duration;

use cfgserver_test_support::{FAILOVER, Lab, SOON, wait_until};
use serde_json::{Value as Json, json};

use super::browser::Browser;
use super::console::{Console, HEALTHY};

const PROMPT: &str = "If the browser asks for credentials, log in as a cfgserver user.";

/// Holds back the requests whose paths contain this text, until `window.release()`.
fn hold(browser: &Browser, path: &str) {
    browser.run(&format!(
        "const [ask, {{ promise, resolve }}] = [fetch, Promise.withResolvers()];
         window.release = resolve;
         window.fetch = async (path, more) => {{
           if (path.includes('{path}')) await promise;
           return ask(path, more);
         }}"
    ));
}

/// The data has lost its colours, and the warning is on the screen wherever the reader has scrolled to.
#[track_caller]
fn assert_looks_old(browser: &Browser) {
    let script = "scrollTo(0, document.body.scrollHeight);
        const isGrey = (id) => getComputedStyle(document.getElementById(id)).filter === 'grayscale(1)';
        const isWarned = document.getElementById('health').getBoundingClientRect().top >= 0;
        return [scrollY > 0, isWarned, ['groups', 'map', 'panel', 'tables'].every(isGrey)]";
    assert_eq!(browser.run(script), json!([true, true, true]), "{}", browser.text());
}

#[test]
#[ignore = "scripts/test --all"]
fn old_data_looks_old_until_the_node_has_sent_new_data() {
    let Some(lab) = Lab::open() else { return };
    let Some(mut console) = Console::open(&lab, 3) else { return };
    let _members = console.add_group(&lab, "shop");
    let Console { browser, cluster, .. } = &mut console;
    browser.resize(390, 844);
    browser.wait_for_all(&[HEALTHY, "shop"]);

    // A reply whose successor does not come is dropped.
    hold(browser, "v1/load");
    browser.wait_for("Not shown: no response yet");
    browser.run("window.release()");
    browser.wait_for_all(&[HEALTHY, "Busiest groups"]);

    cluster.nodes[0].kill();
    browser.wait_for_all(&["NO RESPONSE from the node", "Showing data from"]);
    assert_looks_old(browser);
    browser.run("location.hash = 'group/shop'");
    browser.wait_for("Not shown: no ");
    assert!(!browser.text().contains("Loading"), "{}", browser.text());
    browser.run("location.hash = ''");
    browser.wait_true("document.body.classList.contains('view-fleet')");

    // The map of the restarted node arrives, and the last status is still the healthy one.
    cluster.nodes[1].kill();
    cluster.nodes[2].kill();
    hold(browser, "v1/status");
    browser.run(
        "window.banners = new Set();
         const banner = document.getElementById('health');
         const look = () => window.banners.add(banner.textContent);
         new MutationObserver(look).observe(banner, { subtree: true, childList: true, characterData: true })",
    );
    cluster.nodes[0].start();
    browser.wait_true("window.banners.has('WAITING for current data')");
    assert_looks_old(browser);
    browser.run("window.release()");
    browser.wait_for_all(&["NO LEADER", "has not reached a leader since it started"]);
    assert_eq!(browser.run("return [...window.banners].filter((words) => words.includes('OK'))"), json!([]));
    assert_looks_old(browser);

    // The data is as old as the last change on the node's disk.
    let status: Json = serde_json::from_str(cluster.nodes[0].call(&["CFG", "STATUS"]).text()).unwrap();
    let stored = status["stored-at-ms"].as_u64().unwrap();
    assert!(status["time-ms"].as_u64().unwrap() - stored > 5_000, "{status}");
    let time = browser.run(&format!("return new Date({stored}).toISOString().slice(11, 19)"));
    let shown = format!("{} UTC", time.as_str().unwrap());
    wait_until(&format!("the banner has {shown}"), SOON, || browser.texts("#source")[0].contains(&shown));
}

#[test]
#[ignore = "scripts/test --all"]
fn a_page_whose_user_is_removed_looks_old_and_leaves_time_for_a_password() {
    let Some(lab) = Lab::open() else { return };
    let Some(console) = Console::open(&lab, 1) else { return };
    let _members = console.add_group(&lab, "shop");
    let browser = &console.browser;
    browser.visit("about:blank");
    let mut admin = console.node().client();
    assert!(admin.call(&["ACL", "SETUSER", "viewer", "on", ">secret", "+@all"]).is_ok());
    browser.resize(390, 844);
    browser.visit(&format!("http://viewer:secret@{}/", console.http[0]));
    browser.wait_for("shop");
    admin.call(&["ACL", "DELUSER", "viewer"]);
    browser.wait_for_all(&["Showing data from", PROMPT]);
    assert_looks_old(browser);

    // The browser holds the request while it asks for a password. Other requests are given up after 15 s, which would close the dialog.
    let age = "return Number(/(\\d+) s ago/.exec(document.getElementById('source').textContent)[1])";
    wait_until("the data is 20 s old", FAILOVER, || {
        std::thread::sleep(Duration::from_secs(1));
        browser.run(age).as_u64() >= Some(20)
    });
    assert!(browser.texts("#source")[0].ends_with(PROMPT), "{}", browser.text());
}
