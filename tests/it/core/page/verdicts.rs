//! The page says that a host can be rebooted only if the drain would start.

use cfgserver_test_support::Lab;

use super::console::Console;
use crate::tools::status::EAST;

const DRAIN: [&str; 6] = ["drain", EAST, "--for", "1h", "--until-undrain", "--yes"];

#[track_caller]
fn assert_not_now(console: &Console, why: &str) {
    console.browser.wait_for_all(&["not now", why]);
    assert_eq!(console.browser.texts("#panel code"), [""; 0], "no command is offered");
}

#[test]
#[ignore = "scripts/test --all"]
fn a_host_can_be_rebooted_only_if_the_drain_would_start() {
    let Some(lab) = Lab::open() else { return };
    let Some(mut console) = Console::open(&lab, 3) else { return };
    let _members = console.add_group(&lab, "shop");
    let host = format!("host/{EAST}");
    console.browser.show(&host);
    let refuses = |why: &str| {
        assert_not_now(&console, why);
        let (code, text) = console.node().run(&DRAIN);
        assert!(code == 1 && text.contains(why), "{text}");
    };
    refuses("cannot be drained: maintenance is disabled");
    console.call(&["CFG", "CHANGES", "PAUSE"]);
    refuses("cannot be drained: maintenance is paused");

    console.browser.show("host/127.0.9.9");
    console.browser.wait_for("There is no such host.");
    assert_eq!(console.browser.texts("main code").iter().find(|line| line.contains(" drain ")), None);

    console.call(&["CFG", "CHANGES", "RESUME"]);
    console.browser.show(&host);
    console.browser.wait_for_all(&["yes, after a drain", &format!("cfgserver {}", DRAIN[..5].join(" "))]);

    // No moment has both the warning and the old verdict.
    console.browser.run(
        "window.contradicts = false;
         const look = () => { window.contradicts ||= /NO LEADER.*yes, after a drain/s.test(document.body.textContent) };
         new MutationObserver(look).observe(document.body, { subtree: true, childList: true, characterData: true })",
    );
    for node in &mut console.cluster.nodes[1..] {
        node.kill();
    }
    console.browser.wait_for("NO LEADER");
    assert_not_now(&console, "no contact with a leader");
    assert_eq!(console.browser.run("return window.contradicts"), false);
    let (code, text) = console.node().run(&["drain", EAST, "--check"]);
    assert!(code == 1 && text.contains("leader"), "{text}");
}
