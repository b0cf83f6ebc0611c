//! The page for browsers: real nodes and real Redis, read in a real Chromium.

mod browser;
mod commands;
mod console;
mod facts;
mod figures;
mod incidents;
mod map;
mod old_data;
mod phone;
mod served;
mod table;
mod verdicts;

use browser::Browser;
use cfgserver_test_support::{Cluster, Lab, SOON, wait_until};

use crate::tools::status::{EAST, WEST, pair};

/// The name of a group, with all that could be taken for markup or for a part of an address.
const HOSTILE: &str = "<img/src=x/onerror=\"document.title='x'\">&lt;%2f%#?a=b";

#[test]
fn the_page_shows_a_failover_a_drain_and_a_cluster_without_leader() {
    let Some(lab) = Lab::open() else { return };
    let Some(browser) = Browser::open(&lab) else { return };
    let mut cluster = Cluster::prepare(&lab, 3);
    let http = format!("127.0.0.1:{}", lab.port());
    cluster.nodes[0].add_words(&["--http-listen", &http]);
    cluster.start_all();
    let [mut primary, replica] = pair(&lab, EAST, WEST);
    let [other, _second] = pair(&lab, WEST, EAST);
    let (from, to) = (format!("{EAST}:{}", primary.port), format!("{WEST}:{}", replica.port));
    let mut client = cluster.nodes[0].client();
    for words in [
        &["SENTINEL", "MONITOR", HOSTILE, EAST, &primary.port.to_string(), "2"][..],
        &["SENTINEL", "MONITOR", "quiet", WEST, &other.port.to_string(), "2"],
        &["SENTINEL", "SET", HOSTILE, "down-after-milliseconds", "1000"],
        &["CFG", "CHANGES", "RESUME"],
        &["CFG", "BY", "admin1", "REASON", "<b>müde</b> & \"so\""],
        &["SENTINEL", "SET", "quiet", "failover", "off"],
    ] {
        let reply = client.call(words);
        assert!(reply.is_ok(), "{words:?}: {reply}");
    }

    browser.resize(360, 640);
    browser.visit(&format!("http://{http}/"));
    browser.wait_for_all(&["OK: nothing needs attention", "quiet: failover off, admin1, \"<b>müde</b> & \"so\"\""]);

    primary.kill();
    browser.wait_for_all(&["DEGRADED: ", "cannot fail over", " failed over "]);
    assert_first_screen(&browser);
    map::commands_work(&browser);
    browser.follow(HOSTILE);
    let switch = format!("{from} → {to}");
    browser.wait_for_all(&[HOSTILE, &switch, ": clients are directed to ", "down for ", "no healthy replica"]);
    let markup = browser.run("return document.querySelectorAll('img, main b b').length + document.title");
    assert!(markup.as_str().unwrap().starts_with("0DEGRADED"), "{markup}");

    // The plan of a drain changes nothing.
    browser.follow(&to);
    browser.wait_for_all(&["Can it be rebooted?", "not now", "has no replica that can take over", HOSTILE]);
    browser.back();
    browser.wait_for(": clients are directed to ");
    browser.run("location.hash = ''");
    browser.resize(1280, 900);
    browser.wait_for_all(&["Last failover", "cfgserver 0."]);
    assert!(!browser.text().contains("Maintenance\n"), "an empty section is left out");
    browser.resize(360, 640);

    search(&browser);
    slow_link(&browser);

    for node in &mut cluster.nodes[1..] {
        node.kill();
    }
    browser.wait_for_all(&["NO LEADER", "Showing data from", "Start them with:", "systemctl start cfgserver"]);
    incidents::assert_banner(&browser, incidents::RED);
    cluster.nodes[0].kill();
    browser.wait_for_all(&["NO RESPONSE from the node", "Showing data from", "quiet"]);
}

/// On a phone, the worst problem is seen without scrolling, and nothing is wider than the screen.
fn assert_first_screen(browser: &Browser) {
    let script = "scrollTo(0, 0); return document.querySelector('.findings li').getBoundingClientRect().bottom <= 640";
    assert_eq!(browser.run(script), true, "{}", browser.text());
    let width = browser.run("return document.documentElement.scrollWidth");
    assert_eq!(width, 360, "{}", browser.text());
}

/// Replies that arrive letter by letter are no silence, and what the page shows meanwhile is old.
fn slow_link(browser: &Browser) {
    browser.run(
        "const [ask, wait] = [fetch, (ms) => new Promise((done) => setTimeout(done, ms))];
         window.isSlow = true;
         window.fetch = async (...request) => {
           const reply = await ask(...request);
           const rest = [...new Uint8Array(await reply.arrayBuffer())];
           const pull = async (stream) => {
             if (window.isSlow) await wait(500);
             if (rest.length === 0) return stream.close();
             stream.enqueue(new Uint8Array(rest.splice(0, window.isSlow ? 1 : rest.length)));
           };
           return new Response(new ReadableStream({ pull }), reply);
         }",
    );
    browser.wait_for_all(&["SLOW CONNECTION to the node", "Showing data from", "Still receiving the next response."]);
    browser.run("window.isSlow = false");
    browser.wait_for("Recent changes and failovers");
    wait_until("the page is new again", SOON, || !browser.text().contains("SLOW CONNECTION"));
}

/// What is typed is found, and what the reader unfolds stays so while the page is refreshed.
fn search(browser: &Browser) {
    let typed = "const field = document.getElementById('find'); field.focus(); field.value = 'QUI'; \
                 field.dispatchEvent(new Event('input'))";
    browser.run(typed);
    browser.wait_for("Results for QUI");
    wait_until("the search finds one group", SOON, || {
        let found =
            "return [...document.querySelectorAll('main td:first-child a')].map((link) => link.textContent).join()";
        browser.run(found) == "quiet"
    });
    browser.run("location.hash = ''");
    browser.wait_for("Recent changes and failovers");
    let marked = "const row = document.querySelector('tbody tr'); row.marked = true; return document.getElementById('source').textContent";
    let before = browser.run(marked);
    wait_until("the page is refreshed", SOON, || {
        browser.run("return document.getElementById('source').textContent") != before
    });
    assert_eq!(browser.run("return document.querySelector('tbody tr').marked"), true);
}
