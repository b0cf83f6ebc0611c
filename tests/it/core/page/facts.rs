//! Times, counts, links and reasons on the page are those of the cluster.

use cfgserver_test_support::{FAILOVER, Lab, SOON, wait_for, wait_until};
use serde_json::Value as Json;

use super::browser::Browser;
use super::console::{Console, HEALTHY};
use crate::tools::status::{EAST, WEST};

const POOL: &str = r#"
[pools.shop]
servers = [{ name = "s1", group = "one" }, { name = "s2", group = "one" }, { name = "s3", group = "two" }]
"#;

/// Waits for a group's failover, and returns its record of the history.
fn failover(console: &Console, group: &str) -> Json {
    wait_for(&format!("{group} has failed over"), FAILOVER, || {
        let records: Vec<Json> =
            serde_json::from_str(console.node().call(&["CFG", "HISTORY", group, "JSON"]).text()).ok()?;
        records.into_iter().find(|record| record["what"]["switched"]["promoted-ms"].is_number())
    })
}

fn clock_time(browser: &Browser, record: &Json) -> String {
    let time = browser.run(&format!("return new Date({}).toISOString().slice(11, 19)", record["at"]));
    format!("{} UTC", time.as_str().unwrap())
}

#[test]
#[ignore = "scripts/test --all"]
fn each_failover_has_its_time_and_cause_and_an_outage_is_never_too_short() {
    let Some(lab) = Lab::open() else { return };
    let Some(mut console) = Console::open(&lab, 1) else { return };
    let mut groups = ["one", "two"].map(|name| (name, console.add_group(&lab, name)));
    let mut records = Vec::new();
    for (name, members) in &mut groups {
        members[0].kill();
        records.push((*name, failover(&console, name)));
    }
    let browser = &console.browser;
    browser.wait_for("2 groups failed over, the latest ");
    for (name, record) in &records {
        let time = clock_time(browser, record);
        let is_its = |line: &String| line.starts_with(&format!("{name} failed over at ")) && line.contains(&time);
        wait_until(&format!("{name} has the time {time}"), SOON, || browser.texts("#urgent .work").iter().any(is_its));
    }

    // The old primary is still down.
    let (_, record) = &records[0];
    let time = clock_time(browser, record);
    let told = ["cause", "case", "writes"].map(|key| record["what"]["switched"][key].as_str().unwrap());
    for (view, part) in
        [(format!("change/{}", record["revision"]), "#panel article"), (format!("host/{EAST}"), "#tables li")]
    {
        browser.show(&view);
        let tells_all = |text: &String| text.contains(&time) && told.iter().all(|words| text.contains(words));
        wait_until(&format!("{view} has {told:?}"), SOON, || browser.texts(part).iter().any(tells_all));
    }

    browser.wait_for("down for ");
    assert!(!browser.text().contains("at least"), "{}", browser.text());
    console.cluster.nodes[0].kill();
    console.cluster.nodes[0].start();
    let browser = &console.browser;
    browser.wait_for_all(&["down for at least ", "down at least ", "no primary is there now"]);
    let (_, text) = console.node().run(&["status", "one"]);
    assert!(text.contains("down for at least "), "{text}");
}

#[test]
#[ignore = "scripts/test --all"]
fn pools_count_servers_and_groups_and_links_lead_to_their_nodes() {
    let Some(lab) = Lab::open() else { return };
    let Some(console) = Console::open(&lab, 3) else { return };
    let mut file = POOL.to_owned();
    let groups = ["one", "two"].map(|name| (name, console.add_group(&lab, name)));
    for (name, [primary, replica]) in &groups {
        file += &format!("[groups.{name}]\ninstances = [\"{EAST}:{}\", \"{WEST}:{}\"]\n", primary.port, replica.port);
    }
    console.node().apply_fleet(&file);
    let browser = &console.browser;
    browser.wait_for_all(&[HEALTHY, "shop\t3 servers, 2 groups"]);
    browser.show("pool/shop");
    wait_until("all servers are listed", SOON, || browser.texts("#panel .rows a").contains(&"s1, s2".to_owned()));
    browser.show("find/s2");
    browser.wait_for_all(&["1 result", "group of server s2"]);

    for (view, noun) in [
        ("zone/x", "zone"),
        ("region/x", "region"),
        ("pool/x", "pool"),
        ("group/x", "group"),
        ("host/x", "host"),
        ("change/abc", "change"),
        ("only/x", "state"),
    ] {
        browser.show(view);
        browser.wait_for(&format!("There is no such {noun}."));
        assert!(!browser.text().contains("Not shown"), "{}", browser.text());
    }

    browser.show("");
    for (id, address) in (2..).zip(&console.http[1..]) {
        browser.wait_true(&format!("[...document.links].some((link) => link.text === 'node {id}')"));
        browser.follow(&format!("node {id}"));
        browser.wait_for(&format!("node {id} (this page)"));
        assert_eq!(browser.run("return location.host"), *address);
    }
}
