//! A primary that stops replying, from its first missed reply until after the failover.

use cfgserver_test_support::{Cluster, Lab};

use super::browser::Browser;
use super::map::{cell, commands_work};
use crate::tools::status::{EAST, WEST, pair};

pub(super) const RED: &str = "rgb(179, 35, 26)";
const AMBER: &str = "rgb(246, 196, 88)";
const FIRST_LINE: &str = "document.getElementById('health').textContent";

#[track_caller]
pub(super) fn assert_banner(browser: &Browser, colour: &str) {
    browser.command(
        "Emulation.setEmulatedMedia",
        &serde_json::json!({"features": [{"name": "prefers-color-scheme", "value": "light"}]}),
    );
    let script = "return getComputedStyle(document.getElementById('head')).backgroundColor";
    assert_eq!(browser.run(script), colour, "{}", browser.text());
}

#[test]
fn a_silent_primary_is_suspect_until_its_failover_which_the_first_line_names() {
    let Some(lab) = Lab::open() else { return };
    let Some(browser) = Browser::open(&lab) else { return };
    let mut cluster = Cluster::prepare(&lab, 1);
    let http = format!("127.0.0.1:{}", lab.port());
    cluster.nodes[0].add_words(&["--http-listen", &http]);
    cluster.start_all();
    browser.resize(1280, 900);
    browser.visit(&format!("http://{http}/"));
    browser.wait_for_all(&["No groups yet", "cfgserver group add NAME HOST:PORT"]);

    let [mut primary, replica] = pair(&lab, EAST, WEST);
    let node = &cluster.nodes[0];
    let set = |option: &str, value: &str| assert!(node.call(&["SENTINEL", "SET", "shop", option, value]).is_ok());
    let port = primary.port.to_string();
    assert!(node.call(&["SENTINEL", "MONITOR", "shop", EAST, &port, "1"]).is_ok());
    set("down-after-milliseconds", "55000");
    let wait_for_cell = |host, state| browser.wait_true(&format!("{}?.matches('.is-{state}')", cell(host, "shop")));
    wait_for_cell(WEST, "replica");

    // A frozen primary keeps its connections.
    primary.freeze();
    wait_for_cell(EAST, "suspect");
    primary.thaw();
    wait_for_cell(EAST, "primary");
    browser.wait_true(&format!("{FIRST_LINE} === 'OK: nothing needs attention'"));

    primary.kill();
    wait_for_cell(EAST, "suspect");
    let countdown = format!("/^The primary of shop is not replying: failover in (\\d+) s$/.exec({FIRST_LINE})?.[1]");
    browser.wait_true(&format!("(window.first = Number({countdown})) > 30"));
    browser.wait_true(&format!("{countdown} < window.first"));
    assert_banner(&browser, AMBER);
    wait_for_cell(WEST, "waiting");
    commands_work(&browser);

    set("failover", "off");
    browser.wait_for_all(&[
        "is not replying: no automatic failover",
        "(automatic failover is off)",
        "cfgserver group resume shop",
    ]);
    set("failover", "on");
    set("down-after-milliseconds", "1000");
    let after = format!("/^shop failed over \\d+ s ago\\. All clients are served$/.test({FIRST_LINE})");
    browser.wait_true(&after);
    browser.wait_for_all(&[&format!("from {EAST}:{port} to {WEST}:{}", replica.port), "Start it. Details:"]);
    browser.follow("Steps");
    browser.wait_for(": clients are directed to ");

    // An operator who opens the page later sees the failover too.
    browser.visit("about:blank");
    browser.visit(&format!("http://{http}/"));
    browser.wait_true(&after);
}
