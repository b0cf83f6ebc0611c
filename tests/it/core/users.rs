//! Users: the rules in the manual, and real nodes that share users.

use std::fs;
use std::path::Path;

use cfgserver_api::commands::ChangeScope;
use cfgserver_model::resp::{Request, split_line};
use cfgserver_test_support::{Client, Cluster, Lab, Node, SOON, wait_until};

use crate::core::transcripts::world::TranscriptNode;
use crate::core::transcripts::{escape, requests, row_of};

const OK: &str = "+OK\\r\\n";
const PASSWORD: &str = "correct-horse-battery";

/// The lines of the manual that set a user for each role. The password is `PASSWORD`.
pub(crate) fn rules() -> Vec<String> {
    let text =
        fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("docs/security/authentication.md")).unwrap();
    let roles = text.split("\n## ").find(|section| section.starts_with("Rules for each role"));
    let lines = roles.unwrap().lines().filter_map(|line| line.strip_prefix("    "));
    let lines = lines.filter(|line| line.starts_with("ACL SETUSER "));
    lines.map(str::to_owned).collect()
}

/// A node with the users that the manual gives to the roles.
struct Manual(TranscriptNode);

impl Manual {
    fn read() -> Self {
        let mut manual = Self(TranscriptNode::new());
        let lines = rules();
        assert_eq!(lines.len(), 6, "{lines:?}");
        for line in &lines {
            assert_eq!(manual.ask(line), OK, "{line}");
        }
        manual
    }

    fn ask(&mut self, line: &str) -> String {
        self.0.request(&Request(split_line(line.as_bytes()).unwrap()));
        escape(&self.0.take_output())
    }

    /// Whether the role may send this; `None` for a request that is wrong by itself.
    fn may(&mut self, role: &str, request: &Request) -> Option<bool> {
        let words = ["ACL", "DRYRUN", role].map(|word| word.to_owned().into());
        let words = words.into_iter().chain(request.0.iter().cloned());
        self.0.request(&Request(words.collect()));
        let reply = escape(&self.0.take_output());
        let denied = reply.contains("This user has no permissions");
        assert!(denied || reply == OK || reply.starts_with('-'), "{request:?}: {reply}");
        (!reply.starts_with('-')).then_some(!denied)
    }

    #[track_caller]
    fn check(&mut self, role: &str, allowed: &[&str], denied: &[&str]) {
        for (lines, expected) in [(allowed, true), (denied, false)] {
            for line in lines {
                let request = Request(split_line(line.as_bytes()).unwrap());
                assert_eq!(self.may(role, &request), Some(expected), "{role}: {line}");
            }
        }
    }
}

/// The changes that it makes, by the words of the request.
fn changes(request: &Request) -> ChangeScope {
    row_of(request).map_or(ChangeScope::Nothing, |row| (row.changes)(&request.0))
}

#[test]
fn the_rules_for_an_application_allow_what_client_libraries_send() {
    let mut manual = Manual::read();
    for request in requests("shared-calls") {
        // The libraries' tests set their groups up with it.
        let is_setup = changes(&request) == ChangeScope::Cluster;
        assert_eq!(manual.may("app", &request), Some(!is_setup), "{request:?}");
    }
    let more = ["CLIENT GETNAME", "ECHO x", "COMMAND DOCS", "PUNSUBSCRIBE", "PSUBSCRIBE [-+]sdown", "QUIT", "RESET"];
    manual.check("app", &more, &["CLIENT LIST", "SENTINEL CONFIG GET *", "CFG GROUPS", "ACL WHOAMI"]);
}

#[test]
fn the_rules_for_proxies_and_exporters_allow_what_these_send() {
    let mut manual = Manual::read();
    manual.check(
        "proxy",
        &[
            "INFO raft",
            "PING",
            "SENTINEL MASTER m",
            "SENTINEL REPLICAS m",
            "SUBSCRIBE +switch-master +monitor -monitor",
            "PSUBSCRIBE +switch-master",
            "SENTINEL get-master-addr-by-name m",
            "CFG TOPOLOGY shop SINCE 1",
        ],
        &["CLIENT LIST", "SENTINEL CKQUORUM m", "ROLE", "CFG PROXIES"],
    );
    manual.check(
        "exporter",
        &[
            "CLIENT SETNAME redis_exporter",
            "INFO ALL",
            "SENTINEL MASTERS",
            "SENTINEL CKQUORUM m",
            "SENTINEL SENTINELS m",
            "SENTINEL SLAVES m",
            "CFG NODES",
        ],
        &["SUBSCRIBE +switch-master", "CLIENT LIST", "SENTINEL CONFIG GET *"],
    );
}

#[test]
fn only_the_operator_of_the_manual_changes_something_or_sees_other_clients() {
    let mut manual = Manual::read();
    let mut seen = 0;
    for request in requests("") {
        let is_private = row_of(&request).is_some_and(|row| row.is_private);
        if !is_private && !matches!(changes(&request), ChangeScope::Node | ChangeScope::Cluster) {
            continue;
        }
        let Some(allowed) = manual.may("operator", &request) else {
            continue;
        };
        assert!(allowed, "{request:?}");
        // An agent reports what its proxy runs.
        let is_report = row_of(&request).is_some_and(|row| row.name == "cfg|proxy");
        for role in ["app", "proxy", "exporter"] {
            let expected = role == "proxy" && is_report;
            assert_eq!(manual.may(role, &request), Some(expected), "{role}: {request:?}");
        }
        seen += 1;
    }
    assert!(seen > 50, "{seen}");
}

/// Logs in on a connection of its own; `None` while the node does not answer that.
fn log_in(node: &Node, user: &str) -> Option<Client> {
    let mut client = Client::connect(node.port).ok()?;
    let reply = client.try_call(&["AUTH", user, PASSWORD]).ok()?;
    reply.is_ok().then_some(client)
}

fn contains(folder: &Path, text: &str) -> bool {
    fs::read_dir(folder).unwrap().any(|entry| {
        let path = entry.unwrap().path();
        if path.is_dir() {
            return contains(&path, text);
        }
        let bytes = fs::read(&path).unwrap_or_default();
        bytes.windows(text.len()).any(|part| part == text.as_bytes())
    })
}

#[test]
fn users_hold_on_every_node_and_their_passwords_are_nowhere() {
    let world = Lab::bare();
    let mut cluster = Cluster::start(&world, 3);
    let mut first = cluster.nodes[0].client();
    let rule = format!(">{PASSWORD}");
    for user in ["ops", "guest"] {
        let reply = first.call(&["ACL", "SETUSER", user, "on", &rule, "allchannels", "allcommands"]);
        assert!(reply.is_ok(), "{reply}");
    }
    // A node that starts lets nobody change anything before it knows what was set without it.
    cluster.nodes[2].terminate();
    assert!(first.call(&["ACL", "SETUSER", "default", "off"]).is_ok());
    let last = &mut cluster.nodes[2];
    last.start();
    wait_until("the node listens", SOON, || Client::connect(last.port).is_ok());
    let reply = last.call(&["SENTINEL", "MONITOR", "stray", "127.0.0.1", "1", "1"]);
    assert_eq!(reply.text(), "NOAUTH Authentication required.");

    for node in &cluster.nodes {
        wait_until("the node knows the user", SOON, || log_in(node, "ops").is_some());
        wait_until("the node asks for a login", SOON, || {
            node.call(&["SENTINEL", "MASTERS"]).text() == "NOAUTH Authentication required."
        });
    }

    // An idle connection on another node ends with its user.
    let mut guest = log_in(&cluster.nodes[1], "guest").unwrap();
    let mut ops = log_in(&cluster.nodes[0], "ops").unwrap();
    assert_eq!(ops.call(&["ACL", "DELUSER", "guest"]).to_string(), "1");
    guest.read_to_close(SOON).unwrap();
    assert!(ops.call(&["PING"]).text() == "PONG");

    for node in &cluster.nodes {
        assert!(!contains(node.folder(), PASSWORD), "a password is on the disk of node {}", node.id);
        assert!(!node.log_text().contains(PASSWORD), "a password is in the log of node {}", node.id);
    }
}
