//! The headline and the proxies of the page, and logins.

use cfgserver_test_support::{Cluster, Lab};
use serde_json::{Value as Json, json};

use super::browser::Browser;
use crate::tools::status::{EAST, WEST, pair};

/// Has the page take the fields of `window.added` as part of the node's status.
const ADD_TO_STATUS: &str = "
    const ask = fetch;
    window.fetch = async (path, more) => {
      const reply = await ask(path, more);
      return path.endsWith('v1/status') ? Response.json({ ...(await reply.json()), ...window.added }) : reply;
    }";
const PROXY: &str = "10.1.9.4:22121";

fn finding(kind: &str) -> Json {
    json!({"kind": kind, "what": format!("proxy {PROXY}"), "text": kind, "brief": format!("brief of {kind}"), "count": 1, "names": [PROXY]})
}

#[test]
fn the_headline_says_that_all_clients_are_served_only_if_that_is_known() {
    let Some(lab) = Lab::open() else { return };
    let Some(browser) = Browser::open(&lab) else { return };
    let mut cluster = Cluster::prepare(&lab, 1);
    let http = format!("127.0.0.1:{}", lab.port());
    cluster.nodes[0].add_words(&["--http-listen", &http]);
    cluster.start_all();
    browser.prepare(ADD_TO_STATUS);
    browser.resize(1280, 900);
    browser.visit(&format!("http://{http}/"));
    let show = |added: Json, headline: &str| {
        browser.run(&format!("window.added = {{ health: 'degraded', ...{added} }}"));
        browser.wait_true(&format!("document.getElementById('health').textContent === '{headline}'"));
    };
    let (harmless, served, unsure) = (finding("proxy-ahead"), "All clients are served", "Clients may be affected");
    show(json!({"problems": [finding("proxy-silent")]}), unsure);
    show(json!({"problems": [harmless]}), served);
    show(json!({"problems": [harmless], "proxies": null}), unsure);
    show(json!({"problems": [harmless, finding("proxy-fails")]}), "brief of proxy-fails");
    show(json!({"problems": [harmless], "notes": [finding("proxy-untracked")]}), unsure);
    browser.wait_for("Run cfgserver agent check on its host");

    let mut waiting = finding("maintenance-waiting");
    waiting["text"] = json!("changes are waiting: it is off. Enable it with: cfgserver maintenance resume");
    show(json!({"problems": [waiting]}), served);
    let line = browser.run("return document.querySelector('#urgent li').textContent");
    assert!(
        line.as_str().unwrap().contains("it is offTo let them run: cfgserver maintenance resume --node "),
        "{line}"
    );

    let proxy = json!({
        "address": PROXY, "kind": "nutcracker", "state": "runs", "node": 1, "silent-ms": 30, "pools": [],
        "unrouted": [{"server": "s1", "address": "10.1.0.2:6379", "why": "no-replica"}], "reads": ["10.1.0.3:6379"],
    });
    show(json!({"problems": [finding("proxy-unrouted")], "proxies": [proxy]}), "brief of proxy-unrouted");
    browser.wait_for_all(&[
        "10.1.9.4:22121 requests fail",
        "s1 (10.1.0.2:6379) has no replica to read from",
        "Read replicas",
        "10.1.0.3:6379",
    ]);

    // Only a recent report is green, and a phone shows its age too.
    browser.resize(390, 844);
    for (silent_ms, level, age) in [(30, "good", "30 ms"), (45_000, "dim", "45 s")] {
        let proxy = json!({"address": PROXY, "state": "runs", "node": 1, "silent-ms": silent_ms, "pools": []});
        show(json!({"problems": [harmless], "proxies": [proxy]}), served);
        browser.wait_for(&format!("runs, reported {age} ago"));
        browser.wait_true(&format!(
            "[...document.querySelectorAll('.state.{level}')].some((one) => one.innerText === 'runs')"
        ));
    }
}

#[test]
fn a_login_in_the_address_works_and_missing_permissions_are_named() {
    let Some(lab) = Lab::open() else { return };
    let Some(browser) = Browser::open(&lab) else { return };
    let mut cluster = Cluster::prepare(&lab, 1);
    let http = format!("127.0.0.1:{}", lab.port());
    cluster.nodes[0].add_words(&["--http-listen", &http]);
    cluster.start_all();
    let [primary, replica] = pair(&lab, EAST, WEST);
    let mut client = cluster.nodes[0].client();
    for words in [
        &["SENTINEL", "MONITOR", "shop", EAST, &primary.port.to_string(), "1"][..],
        &["ACL", "SETUSER", "viewer", "on", ">p@ss:wörd", "+cfg|status"],
        &["ACL", "SETUSER", "default", "resetpass", ">secret"],
    ] {
        let reply = client.call(words);
        assert!(reply.is_ok(), "{words:?}: {reply}");
    }
    browser.resize(1280, 900);
    browser.visit(&format!("http://viewer:p%40ss%3Aw%C3%B6rd@{http}/"));
    browser.wait_for_all(&[
        "the state of the proxies is unknown",
        "this user lacks the permission +cfg|changes",
        "Replicas by lag",
        &format!("{WEST}:{}\tshop", replica.port),
        "streaming",
    ]);
    browser.follow("shop");
    browser.wait_for("this user lacks the permission +cfg|explain");
    assert!(!browser.text().contains("NOPERM"), "{}", browser.text());
}
