//! Every command that the page offers works in a shell, as copied.

use std::collections::BTreeSet;

use cfgserver_test_support::{Lab, SOON, cfgserver, program, shown, wait_for, without_settings};
use serde_json::json;

use super::browser::{Browser, REMOTE_NAME};
use super::console::{Console, HEALTHY};
use crate::tools::status::{EAST, WEST, pair, start};

/// Runs a script with the exports of one of the page's modules in `module`.
fn with_module(browser: &Browser, name: &str, script: &str) -> Vec<String> {
    let url = format!("new URL('{name}', document.querySelector('script').src)");
    serde_json::from_value(browser.run(&format!("return import({url}).then((module) => {script})"))).unwrap()
}

/// A reader with a shell, who keeps track of the commands on the page.
struct Reader<'a> {
    browser: &'a Browser,
    /// The option that every command must have.
    node: String,
    offered: BTreeSet<String>,
    done: BTreeSet<String>,
}

impl Reader<'_> {
    fn shell(&self, line: &str) -> (i32, String) {
        assert!(line.contains(&self.node), "{line}");
        let script = format!("cfgserver() {{ \"$0\" \"$@\"; }}; {line}");
        shown(&without_settings("sh").args(["-c", &script, &program()]).output().unwrap())
    }

    /// Returns the commands of the current view: those with a button, and those that end a line of text.
    fn look(&mut self) -> Vec<String> {
        let mut lines = self.browser.texts("main code");
        for text in self.browser.texts("#urgent li > div:not(:has(code)), pre, #tables p:not(:has(code))") {
            let commands = text.lines().filter_map(|line| line.rsplit_once(": cfgserver "));
            lines.extend(commands.map(|(_, command)| format!("cfgserver {command}")));
        }
        // The others are for the service manager of a host.
        lines.retain(|line| line.starts_with("cfgserver "));
        self.offered.extend(lines.iter().cloned());
        lines
    }

    /// Waits for the command that starts so, replaces its placeholders, and runs it with the options that stand in for a terminal.
    #[track_caller]
    fn run(&mut self, start: &str, values: &[(&str, &str)], options: &str) {
        let is_meant = |line: &String| line.starts_with(&format!("cfgserver {start}"));
        let line = wait_for(&format!("the page offers {start}"), SOON, || self.look().into_iter().find(is_meant));
        let filled = values.iter().fold(line.clone(), |line, (placeholder, value)| line.replace(placeholder, value));
        let (code, text) = self.shell(&format!("{filled} {options}"));
        assert!([0, 2].contains(&code), "{filled}: {text}");
        self.done.insert(line);
    }
}

#[test]
#[ignore = "scripts/test --all"]
fn every_command_on_the_page_works_as_copied() {
    let Some(lab) = Lab::open() else { return };
    let Some(Console { browser, mut cluster, .. }) = Console::open(&lab, 3) else { return };
    let node = format!("--node {}", cluster.nodes[0].address());
    let mut reader = Reader { browser: &browser, node, offered: BTreeSet::new(), done: BTreeSet::new() };
    let [primary, _replica] = pair(&lab, EAST, WEST);
    reader.run("group add", &[("NAME", "shop"), ("HOST:PORT", &format!("{EAST}:{}", primary.port))], "");
    cluster.nodes[0].wait_in_sync("shop", 1);

    browser.show(&format!("host/{EAST}"));
    browser.wait_for("cannot be drained: maintenance is disabled");
    reader.run("maintenance --node", &[], "");
    reader.run("drain", &[], "--yes");
    reader.run("undrain", &[], "--wait");

    browser.show("group/shop");
    let mut added = start(&lab, WEST, &[]);
    let address = format!("{WEST}:{}", added.port);
    reader.run("group set", &[("KEY=VALUE", "down-after-milliseconds=2000")], "");
    reader.run("replica add", &[("HOST:PORT", &address)], "");
    reader.run("replica remove shop HOST", &[("HOST:PORT", &address)], "--dry-run");
    reader.run("group pause", &[], "");
    browser.show("");
    browser.wait_for("Turn it on with:");
    reader.run("group resume", &[], "");

    // This command is within the text of a problem.
    added.kill();
    reader.run("replica remove --node", &[], "");
    assert!(cluster.nodes[0].call(&["CFG", "CHANGES", "PAUSE"]).is_ok());
    reader.run("maintenance resume", &[], "");

    cluster.nodes[2].kill();
    browser.wait_for("If its data is lost:");
    assert!(!browser.text().contains("Start it, or"), "{}", browser.text());
    cluster.leader();
    // The real command would wait for a new node.
    reader.run("node replace 3", &[], "--dry-run");
    reader.run("node replace ID", &[("ID", "3")], "--dry-run");
    reader.run("user add", &[("NAME", "viewer"), ("ROLE", "monitoring")], "--dry-run");

    // What is left only reads. An instance that has been removed is no longer known.
    for line in reader.offered.difference(&reader.done).filter(|line| !line.contains(&address)) {
        let (code, text) = reader.shell(line);
        assert!([0, 2].contains(&code), "{line}: {text}");
    }
    remedies_are_understood(&reader);
}

/// The remedies of all kinds of problem, also of those that this fleet cannot have, reach the node. It may refuse them.
fn remedies_are_understood(reader: &Reader<'_>) {
    let script = "Promise.all(['advice.js', 'commands.js'].map((name) => import(new URL(name, document.querySelector('script').src))))
        .then(([{ advice }, { commandLine }]) => Object.entries(module.KINDS).flatMap(([kind, { subject }]) => {
          const name = { node: '9', host: '127.0.9.9' }[subject] ?? 'absent';
          const steps = [...advice({ kind, count: 1 }, name), ...advice({ kind, count: 2 })];
          return steps.filter((step) => step.command).map((step) => commandLine(step.command, step.names));
        }))";
    let lines: BTreeSet<String> = with_module(reader.browser, "kinds.js", script).into_iter().collect();
    assert!(lines.len() > 20, "{lines:?}");
    for line in lines {
        let line = line.replace("HOST", "127.0.9.9").replace("=N", "=1");
        // A new user would close the cluster, and a rebalancing would ask first.
        let is_rehearsed = line.starts_with("cfgserver user add") || line.starts_with("cfgserver balance");
        let (code, text) = reader.shell(&format!("{line} {}", if is_rehearsed { "--dry-run" } else { "" }));
        assert!([0, 1, 2].contains(&code) && !text.contains("Connection refused"), "{line}: {text}");
    }
}

/// Returns the commands at or below `words` that an operator points at a node with `--node`.
fn connecting_commands(words: &[&str]) -> BTreeSet<String> {
    let (_, help) = shown(&cfgserver().args(words).arg("-h").output().unwrap());
    let mut found = BTreeSet::new();
    if help.contains("--node <") {
        found.insert(words.join(" "));
    }
    let is_list = |section: &&str| section.lines().next().is_some_and(|title| title.ends_with("ommands:"));
    for row in help.split("\n\n").filter(is_list).flat_map(str::lines) {
        let name = row.strip_prefix("  ").and_then(|row| row.split(' ').next()).unwrap_or_default();
        if !["", "help"].contains(&name) {
            found.extend(connecting_commands(&[words, &[name]].concat()));
        }
    }
    found
}

#[test]
#[ignore = "scripts/test --all"]
fn the_page_knows_the_words_of_the_command_line() {
    let Some(lab) = Lab::open() else { return };
    let Some(console) = Console::open(&lab, 1) else { return };
    console.browser.wait_for(HEALTHY);
    let known: BTreeSet<String> =
        with_module(&console.browser, "commands.js", "module.CONNECTING").into_iter().collect();
    // The overview lists `call` among the services, which have options of their own.
    assert_eq!(known, &connecting_commands(&[]) | &connecting_commands(&["call"]));
    let views = with_module(&console.browser, "commands.js", "module.VIEWS").join(", ");
    let (_, text) = console.node().run(&["status", "qqqqqqqqqqqq"]);
    assert!(text.trim_end().ends_with(&format!("available views: {views}")), "{text}");
}

#[test]
#[ignore = "scripts/test --all"]
fn copy_fills_the_clipboard_where_scripts_have_none() {
    let Some(lab) = Lab::open() else { return };
    let Some(console) = Console::open(&lab, 1) else { return };
    console.call(&["ACL", "SETUSER", "viewer", "on", ">secret", "+@all"]);
    let browser = &console.browser;
    browser.visit(&format!("http://viewer:secret@{}/", console.http[0].replace("127.0.0.1", REMOTE_NAME)));
    browser.wait_for("cfgserver group add NAME HOST:PORT");
    assert_eq!(browser.run("return isSecureContext"), false);
    let line = browser.texts("#panel code").remove(0);
    browser.mouse("document.querySelector('#panel .command button')", &["mousePressed", "mouseReleased"]);
    browser.press("/");
    browser.command("Input.dispatchKeyEvent", &json!({"type": "keyDown", "commands": ["paste"]}));
    browser.wait_true(&format!("document.getElementById('find').value === {}", json!(line)));
}
