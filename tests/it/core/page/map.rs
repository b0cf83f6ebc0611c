//! The map, the load and the commands of the page, on a fleet with two regions.

use cfgserver_test_support::{Cluster, FAILOVER, Folders, Lab, Node, Redis, cfgserver, now, shown, wait_until};
use serde_json::json;

use super::browser::Browser;
use crate::tools::status::start;

const HOSTS: [&str; 4] = ["127.0.1.7", "127.0.1.8", "127.0.2.7", "127.0.2.8"];
const ESCAPE: &str = "\u{e00c}";
const ARROW_DOWN: &str = "\u{e015}";
const ENTER: &str = "\u{e007}";

/// A primary and a replica in the east, and two replicas in the west.
fn group(lab: &Lab, mib: usize) -> Vec<Redis> {
    let limit = "maxmemory 20mb";
    let primary = start(lab, HOSTS[0], &[limit]);
    primary.call(&["SETRANGE", "data", &(mib << 20).to_string(), "x"]);
    let follows = format!("replicaof {} {}", HOSTS[0], primary.port);
    let replicas = HOSTS[1..].iter().map(|host| start(lab, host, &[limit, &follows]));
    [primary].into_iter().chain(replicas).collect()
}

fn fleet_file(groups: &[Vec<Redis>]) -> String {
    let server = |(number, group): (usize, &Vec<Redis>)| {
        let instances = HOSTS.iter().zip(group).map(|(host, redis)| format!("\"{host}:{}\"", redis.port));
        format!("{{ name = \"s{number}\", instances = [{}] }},", Vec::from_iter(instances).join(", "))
    };
    format!(
        "[zones]\na = \"127.0.1.0/24\"\nb = \"127.0.2.0/24\"\n[regions]\neast = [\"a\"]\nwest = [\"b\"]\n\
         [defaults]\nquorum = 1\ndown-after-milliseconds = 1000\n[pools.shop]\nservers = [{}]\n",
        String::from_iter(groups.iter().enumerate().map(server))
    )
}

/// The expression for the cell of a group on a host.
pub(super) fn cell(host: &str, group: &str) -> String {
    format!(
        "[...document.querySelectorAll('[data-box=\"{host}\"] .cell')].find((cell) => cell.textContent === '{group}')"
    )
}

#[test]
fn the_map_shows_who_copies_whom_a_failover_and_a_server_that_is_too_full() {
    let Some(lab) = Lab::open() else { return };
    let Some(browser) = Browser::open(&lab) else { return };
    let mut cluster = Cluster::prepare(&lab, 1);
    let http = format!("127.0.0.1:{}", lab.port());
    cluster.nodes[0].add_words(&["--http-listen", &http]);
    cluster.start_all();
    let mut groups = [group(&lab, 1), group(&lab, 6)];
    cluster.nodes[0].apply_fleet(&fleet_file(&groups));
    // The clock of the browser is a year behind.
    browser.prepare("const real = Date.now; Date.now = () => real() - 365 * 86400000");
    browser.resize(1280, 900);
    browser.visit(&format!("http://{http}/"));
    wait_until("both groups have a bridge", FAILOVER, || {
        browser.run("return document.querySelectorAll('.cells .is-bridge').length") == 2
    });
    browser.wait_for_all(&["OK: nothing needs attention", "east", "2 primaries", "zone b", "node 1 leader"]);

    browser.mouse(&cell(HOSTS[1], "shop-s0"), &["mouseMoved"]);
    browser.wait_true("document.querySelectorAll('#lines .copies').length === 3");
    lines_leave_names_free(&browser);
    browser.wait_for(&format!("shop-s0 replica, {}:{}", HOSTS[1], groups[0][1].port));
    browser.mouse(&cell(HOSTS[1], "shop-s0"), &["mousePressed", "mouseReleased"]);
    browser.wait_true("location.hash === '#group/shop-s0'");
    browser.mouse("document.getElementById('source')", &["mouseMoved"]);
    keyboard(&browser);
    load(&browser, &cluster.nodes[0]);

    let places =
        "return [...document.querySelectorAll('[data-box]')].map((box) => [box.offsetLeft, box.offsetTop]).join()";
    let (before, killed) = (browser.run(places), now());
    groups[0][0].kill();
    browser.wait_true(&format!("{}.matches('.is-new')", cell(HOSTS[1], "shop-s0")));
    println!("the failover is on the map {:.1?} after the kill", now() - killed);
    browser.wait_true("document.querySelectorAll('#lines .failover').length === 1");
    browser.wait_for_all(&["All clients are served", "shop-s0 unavailable for "]);
    assert_eq!(browser.run(places), before, "hosts keep their places");
    browser.run("document.querySelector('.lane-0 a').click()");
    browser.wait_for_all(&["1 change", "marked down: quorum reached after ", ": clients are directed to "]);

    groups[1].iter_mut().for_each(Redis::kill);
    browser.wait_for("shop-s1 is down");
    commands_work(&browser);
    accessible(&browser);

    // The map alone does not keep the band from going grey.
    browser.run(
        "const ask = fetch; window.fails = true;
         window.fetch = (path, more) => window.fails && path.includes('v1/status') ? Promise.reject() : ask(path, more)",
    );
    browser.wait_for("ERROR from the node");
    browser.run("window.fails = false");
    cluster.nodes[0].kill();
    browser.wait_for("NO RESPONSE from the node");
    cluster.nodes[0].start();
    cluster.nodes[0].wait_ready();
    cluster.nodes[0].apply_fleet(&fleet_file(&groups).replace("west", "north"));
    browser.wait_true(
        "document.querySelector('[data-region=north] [data-box]') && !document.querySelector('[data-region=west]')",
    );
}

/// The middle of each name is outside the area to which lines are clipped.
fn lines_leave_names_free(browser: &Browser) {
    let script = "const [clip, origin] = [document.querySelector('#around-names path'), lines.getBoundingClientRect()];
         clip.style.fillRule = 'evenodd';
         const range = document.createRange();
         return [...document.querySelectorAll('.cells .cell, .host .label')].every((name) => {
           range.selectNode(name.firstChild);
           const { x, y, width, height } = range.getBoundingClientRect();
           return !clip.isPointInFill(new DOMPoint(x + width / 2 - origin.x, y + height / 2 - origin.y));
         })";
    assert_eq!(browser.run(script), true);
}

fn keyboard(browser: &Browser) {
    browser.press(ESCAPE);
    browser.wait_for("Busiest groups");
    assert_eq!(browser.run("return panel.scrollHeight <= panel.clientHeight"), true);
    browser.run("document.querySelector('[data-box][tabindex=\"0\"]').focus()");
    browser.press(ARROW_DOWN);
    browser.press(ENTER);
    browser.wait_true(&format!("location.hash === '#host/{}'", HOSTS[1]));
    ["/", "w", "e", "s", ENTER].iter().for_each(|key| browser.press(key));
    browser.wait_for("Region west");
}

/// The page, the command line and the metrics name the same server.
fn load(browser: &Browser, node: &Node) {
    browser.run("location.hash = '#pool/shop'");
    browser.wait_for_all(&["s1 is at ", " %, the other one at ", "requests/s"]);
    let address = format!("127.0.0.1:{}", node.port);
    let (_, text) = shown(&cfgserver().args(["status", "shop", "--node", &address]).output().unwrap());
    assert!(text.contains("s1 is at ") && text.contains(" requests/s, ") && text.contains("of 40.0 MiB"), "{text}");
    assert!(text.find("shop-s1") < text.find("shop-s0"), "{text}");
    let metrics = node.call(&["CFG", "METRICS"]);
    for line in [
        "cfgserver_load_memory_limit_bytes{of=\"pool\",name=\"shop\"} 41943040\n",
        "cfgserver_pool_fullest_ratio{pool=\"shop\"} 0.",
    ] {
        assert!(metrics.text().contains(line), "{metrics}");
    }
    browser.run("location.hash = ''");
}

/// A shell runs each command beside a problem, and the button selects it.
pub(super) fn commands_work(browser: &Browser) {
    let lines = browser.run("return [...document.querySelectorAll('#urgent code')].map((code) => code.textContent)");
    assert_ne!(lines, json!([]));
    let lines = lines.as_array().unwrap().iter().map(|line| line.as_str().unwrap());
    // A node that is late gets advice that would change this host or the cluster.
    for line in lines.filter(|line| line.starts_with("cfgserver ") && !line.contains(" node replace ")) {
        let script = format!("cfgserver() {{ \"$0\" \"$@\"; }}; {line}");
        let output =
            std::process::Command::new("sh").args(["-c", &script, &cfgserver_test_support::program()]).output();
        let (code, text) = shown(&output.unwrap());
        assert!([0, 2].contains(&code), "{line}: {text}");
    }
    let copied = "const button = document.querySelector('#urgent .command button'); button.click(); \
                  return getSelection().toString().trim() === button.previousSibling.textContent";
    assert_eq!(browser.run(copied), true);
}

/// axe-core finds nothing, in light and dark, on a desk and on a phone.
fn accessible(browser: &Browser) {
    let folders = Folders::find();
    let Some(folder) = folders.get("node") else { return };
    let axe = std::fs::read_to_string(folder.join("node_modules/axe-core/axe.min.js")).unwrap();
    browser.command("Runtime.evaluate", &json!({ "expression": axe }));
    for (scheme, width, hash, text) in [
        ("light", 1280, "", "Busiest groups"),
        ("dark", 1280, "#group/shop-s0", "Recent failovers"),
        ("dark", 360, "", "Busiest groups"),
        ("light", 360, "#pool/shop", "Servers by size"),
    ] {
        let features = json!({"features": [{"name": "prefers-color-scheme", "value": scheme}]});
        browser.command("Emulation.setEmulatedMedia", &features);
        browser.resize(width, 900);
        browser.run(&format!("location.hash = '{hash}'"));
        browser.wait_for(text);
        let found =
            "return axe.run().then(({ violations }) => violations.map(({ id, nodes }) => `${id}: ${nodes[0].html}`))";
        assert_eq!(browser.run(found), json!([]), "{scheme}, {width}, {hash}");
    }
}
