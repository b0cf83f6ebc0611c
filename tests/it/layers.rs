//! Holds the layers of the architecture: which folder may import which, and that `core` knows nothing of the world.
//!
//! The checker is tested on literal bad snippets: a net that cannot fail holds nothing.

mod source;

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

pub(crate) use source::blank as without_literals;
use source::paths;

/// What a folder of `src` may import, besides itself. `cli` and `main` may import everything.
const LAYERS: &[(&str, &[&str])] = &[
    ("core", &[]),
    ("platform", &["core", "testing"]),
    ("testing", &["core", "platform"]),
    ("redis", &["core", "platform", "testing"]),
    ("cluster", &["core", "platform", "testing"]),
    ("node", &["core", "platform", "testing", "redis", "cluster"]),
    ("tools", &["core", "platform", "testing", "redis", "cluster"]),
    ("cli", EVERYTHING),
    ("main", EVERYTHING),
    // Expected bytes, read by the unit tests of every layer.
    ("golden", &[]),
];
const EVERYTHING: &[&str] = &[
    "core", "platform", "testing", "redis", "cluster", "node", "tools", "cli",
];
/// The folders and files of `core`. Each imports only those that stand before it, so none can close a ring.
const CORE: &[&str] = &[
    "macros",
    // Values and formats.
    "defects",
    "release",
    "resp",
    "ring",
    "writes",
    "model",
    "text",
    "access",
    "runtime_settings",
    "settings",
    "redis_settings",
    "pools",
    // The replicated state, and what shows it.
    "state",
    "sentinel",
    "foreign_sentinels",
    "backup",
    "scripts",
    "proxies",
    "keepers",
    "joined",
    // Decisions.
    "detection",
    "failover_planner",
    "redis_clusters",
    "planned_work",
    "rollout",
    "fleet",
    "probing",
    // Requests, their replies, and who carries them out.
    "api",
    "leadership",
    "conversations",
    "status",
    "view",
    "metrics",
    "commands",
    "http",
];
/// The services of a node meet through `board` and `events`, and never import each other.
const SERVICES: &[&str] = &["server", "probe", "leader", "script_runner"];
/// Order and rounding that differ between runs or machines.
const UNORDERED: &[&str] = &["HashMap", "HashSet", "f32", "f64"];
/// The proxies round in single precision here, and a key must go where they put it.
const ROUNDED_LIKE_PROXIES: &str = "core/ring/ketama";
const LINES_MAX: usize = 500;
const EMPTY_NAMES: &[&str] = &["utils", "util", "helpers", "helper", "common", "manager", "misc"];

/// What a folder may import; `None` for one that has no layer.
fn allowed(folder: &str) -> Option<&'static [&'static str]> {
    let layer = LAYERS.iter().find(|(name, _)| *name == folder);
    layer.map(|(_, allowed)| *allowed)
}

/// What breaks the rules in one file. `path` is relative to `src`.
fn violations(path: &str, source: &str) -> Vec<String> {
    let module: Vec<&str> = path
        .trim_end_matches(".rs")
        .split('/')
        .filter(|part| *part != "mod")
        .collect();
    let folder = module[0];
    let mut found = name_and_size(path, source);
    if folder == "lib" {
        return found;
    }
    if allowed(folder).is_none() {
        found.push(format!("{path}: the folder {folder} has no layer"));
        return found;
    }
    if let ["core", part, ..] = module.as_slice()
        && !CORE.contains(part)
    {
        found.push(format!("{path}: core/{part} has no place in the order of core"));
    }
    for (line, path_parts) in paths(source) {
        let parts: Vec<&str> = path_parts.iter().map(String::as_str).collect();
        let steps = parts.iter().take_while(|part| **part == "super").count();
        let target: Vec<&str> = match parts.as_slice() {
            ["crate", rest @ ..] => rest.to_vec(),
            // An inner module needs a step more: then this is read as one folder further up, where no module is found.
            ["super", ..] if steps <= module.len() => module[..module.len() - steps]
                .iter()
                .chain(&parts[steps..])
                .copied()
                .collect(),
            _ => Vec::new(),
        };
        let imports = forbidden(&module, &target);
        let spawns_in_tests = path.ends_with("/tests.rs") && parts.ends_with(&["thread", "spawn"]);
        let world = (!spawns_in_tests).then(|| world(&module, &parts)).flatten();
        found.extend(
            imports
                .into_iter()
                .chain(world)
                .map(|what| format!("{path}:{line}: {what}")),
        );
    }
    found
}

/// Why a module must not import from another one, if so. Both are paths from the crate's root.
fn forbidden(module: &[&str], target: &[&str]) -> Option<String> {
    let (own, folder) = (module[0], *target.first()?);
    if own != folder {
        if allowed(folder).is_none() {
            // What is no folder is an item of the crate's root; there is none.
            return (folder != "*").then(|| format!("crate::{folder} has no layer"));
        }
        let allowed = allowed(own).unwrap_or_default();
        return (folder != "golden" && !allowed.contains(&folder)).then(|| format!("{own} must not import {folder}"));
    }
    let (one, other) = (module.get(1)?, target.get(1)?);
    if own == "core" {
        let place = |part: &str| CORE.iter().position(|known| *known == part);
        // What has no place is an item of an inner module.
        return (place(other)? > place(one)?).then(|| format!("core/{one} must not import core/{other}"));
    }
    let services = own == "node" && one != other && SERVICES.contains(one) && SERVICES.contains(other);
    services.then(|| format!("the services {one} and {other} meet through board and events only"))
}

fn name_and_size(path: &str, source: &str) -> Vec<String> {
    let mut found = Vec::new();
    let lines = source.lines().count();
    if lines > LINES_MAX {
        found.push(format!(
            "{path}: {lines} lines, look for the second idea (limit {LINES_MAX})"
        ));
    }
    for part in path.trim_end_matches(".rs").split('/') {
        if EMPTY_NAMES.contains(&part) {
            found.push(format!("{path}: the name '{part}' says nothing"));
        }
    }
    found
}

/// The world has one door each: time, tasks, sockets, the disk, consensus.
fn world(module: &[&str], parts: &[&str]) -> Option<String> {
    let within = |doors: &[&str]| doors.iter().any(|door| module.join("/").starts_with(door));
    let refuse = |what: &str, doors: &[&str]| {
        (!within(doors)).then(|| format!("{what} belongs to {} only ({})", doors.join(" and "), parts.join("::")))
    };
    let pure = module[0] == "core";
    match parts {
        // Facts about the build, not the environment.
        ["std", "env", "consts", ..] => None,
        [.., "Instant" | "SystemTime", "now"] => refuse("reading time", &["platform/clock"]),
        ["tokio", "spawn"] | [.., "task" | "thread", "spawn" | "spawn_local"] | [.., "JoinSet"] => {
            refuse("spawning", &["platform/tasks"])
        }
        ["tokio" | "mio", "net", ..]
        | ["socket2", ..]
        | ["std", "net", "TcpStream" | "TcpListener" | "UdpSocket" | "*", ..] => {
            refuse("opening sockets", &["platform/net", "testing/network"])
        }
        ["turmoil", ..] => refuse("the simulated network", &["testing"]),
        ["rocksdb", ..] => refuse("rocksdb", &["cluster/storage"]),
        ["openraft", ..] => refuse("openraft", &["cluster/consensus"]),
        ["getrandom", ..] => refuse("drawing random numbers", &["platform/random"]),
        // A log line decides nothing.
        ["tracing", ..] if within(&["core/conversations"]) => None,
        ["tokio" | "tokio_util" | "clap" | "tracing" | "rand" | "fastrand", ..]
        | ["std", "fs" | "env" | "thread" | "process", ..]
            if pure =>
        {
            Some(format!("{} in core", parts.join("::")))
        }
        ["f32"] if within(&[ROUNDED_LIKE_PROXIES]) => None,
        _ if pure && parts.iter().any(|part| UNORDERED.contains(part)) => Some(format!("{} in core", parts.join("::"))),
        _ => None,
    }
}

fn rust_files(folder: &Path) -> Vec<PathBuf> {
    let mut files = Vec::new();
    for entry in fs::read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            files.extend(rust_files(&path));
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            files.push(path);
        }
    }
    files.sort();
    files
}

/// The Rust files below a folder of the package, with their texts.
pub(crate) fn read_all(folder: &str) -> Vec<(String, String)> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join(folder);
    let files = rust_files(&root);
    assert!(!files.is_empty(), "no files in {folder}");
    files
        .into_iter()
        .map(|file| {
            let name = file.strip_prefix(&root).unwrap().to_string_lossy().into_owned();
            (name, fs::read_to_string(&file).unwrap())
        })
        .collect()
}

#[test]
fn every_folder_imports_only_what_its_layer_may() {
    // The roots of those crates have no place in them.
    let files = read_all("src")
        .into_iter()
        .filter(|(path, _)| !path.ends_with("/crate.rs"));
    let found: Vec<String> = files.flat_map(|(path, source)| violations(&path, &source)).collect();
    assert!(found.is_empty(), "\n{}\n", found.join("\n"));
}

/// What the leader says to instances is a conversation, which the simulators run as well: all but the look at
/// permissions.
#[test]
fn the_leader_speaks_with_instances_in_conversations_only() {
    const OTHERS: &[&str] = &["context.rs", "mod.rs", "permissions.rs", "wiring.rs"];
    let speaking = read_all("src/node/leader").into_iter();
    let speaking = speaking.filter(|(path, source)| !OTHERS.contains(&path.as_str()) && source.contains(".links"));
    let speaking: Vec<String> = speaking.map(|(path, _)| path).collect();
    assert_eq!(speaking, [""; 0]);
}

/// The folders that the picture in `src/lib.rs` draws: `core/`, and indented below it `core/model/`.
fn drawn(source: &str) -> BTreeSet<String> {
    let picture = source.lines().filter_map(|line| line.strip_prefix("//! "));
    let picture = picture.skip_while(|line| !line.starts_with("```text")).skip(1);
    let mut top = "";
    let mut folders = BTreeSet::new();
    for line in picture.take_while(|line| !line.starts_with("```")) {
        let name = line.split_whitespace().next().unwrap_or_default().trim_end_matches('/');
        if line.starts_with(' ') {
            folders.insert(format!("{top}/{name}"));
        } else {
            top = name;
            folders.insert(name.to_owned());
        }
    }
    folders
}

#[test]
fn the_picture_in_lib_rs_shows_the_folders_as_they_are() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
    let folders = |of: &Path| -> Vec<PathBuf> {
        let entries = fs::read_dir(of).unwrap().map(|entry| entry.unwrap().path());
        entries.filter(|path| path.is_dir()).collect()
    };
    let name = |path: &PathBuf| path.strip_prefix(&root).unwrap().to_string_lossy().into_owned();
    let mut there = BTreeSet::new();
    for top in folders(&root) {
        there.insert(name(&top));
        // What is in these needs no map.
        if !top.ends_with("platform") && !top.ends_with("testing") {
            there.extend(folders(&top).iter().map(name));
        }
    }
    assert_eq!(drawn(&fs::read_to_string(root.join("lib.rs")).unwrap()), there);
}

#[test]
fn test_files_are_one_idea_each_too() {
    let found: Vec<String> = read_all("tests")
        .iter()
        .flat_map(|(path, source)| name_and_size(path, source))
        .collect();
    assert!(found.is_empty(), "\n{}\n", found.join("\n"));
}

#[track_caller]
fn caught(path: &str, source: &str) {
    assert!(!violations(path, source).is_empty(), "{path} passes with: {source}");
}

#[track_caller]
fn passes(path: &str, source: &str) {
    assert_eq!(violations(path, source), Vec::<String>::new(), "{path} with: {source}");
}

#[test]
fn an_import_of_another_layer_is_caught() {
    caught("core/model/time.rs", "use crate::platform::clock::Clock;");
    caught(
        "core/state/apply.rs",
        "use crate::{\n    core::model::Group,\n    node::{Node, board},\n};",
    );
    caught("core/commands/mod.rs", "fn f() { crate::node::server::start(); }");
    caught("redis/link.rs", "type A = crate::cluster::Handle;");
    caught("cluster/storage/mod.rs", "use super::super::redis::Link;");
    caught("platform/clock.rs", "use super::super::node::Node;");
    caught("node/start.rs", "use crate::tools::agent::Agent;");
    caught("tools/agent/run.rs", "use crate::node::Node;");
    caught("node/config.rs", "#[cfg(test)]\nmod tests { use crate::cli::Layer; }");
    passes(
        "core/state/apply.rs",
        "use crate::{core::pools::Pool, core::model::{Group, Address}};",
    );
    passes("platform/clock.rs", "use crate::core::model::Instant;");
    passes(
        "cluster/consensus/mod.rs",
        "use crate::cluster::storage::Store;\nuse crate::core::state::Command;",
    );
    passes(
        "cluster/storage/rocks.rs",
        "use super::Store;\nmod tests { use super::*; }",
    );
    passes(
        "cluster/consensus/records.rs",
        "mod tests { use super::super::types::LogId; }",
    );
}

#[test]
fn an_import_against_the_order_of_core_is_caught() {
    caught("core/model/group.rs", "use crate::core::state::State;");
    caught(
        "core/state/apply.rs",
        "use crate::core::{model::Group, failover_planner::{plan, Scene}};",
    );
    caught("core/text/phrases.rs", "fn f() { super::super::status::show(); }");
    caught(
        "core/settings.rs",
        "#[cfg(test)]\nmod tests { use crate::core::sentinel::errors; }",
    );
    caught("core/helpful/mod.rs", "");
    passes(
        "core/failover_planner/mod.rs",
        "use crate::core::{model::Group, state::State};",
    );
    passes(
        "core/failover_planner/stages/undo.rs",
        "use super::super::order::Order;\nuse crate::core::failover_planner::FailoverPlan;",
    );
}

#[test]
fn services_do_not_import_each_other() {
    caught("node/server/mod.rs", "use crate::node::probe::Probe;");
    caught("node/probe/mod.rs", "use super::server::Server;");
    passes(
        "node/leader/act.rs",
        "use crate::node::leader::queue::Queue;\nuse crate::redis::OrderLink;",
    );
    passes(
        "node/server/mod.rs",
        "use crate::node::board::Board;\nuse crate::node::events::Hub;",
    );
    passes(
        "node/start.rs",
        "use crate::node::probe::Probe;\nuse crate::node::server::Server;",
    );
}

#[test]
fn a_folder_without_a_layer_is_caught() {
    caught("metrics/mod.rs", "");
    caught("node/server/mod.rs", "use crate::metrics::Counter;");
}

#[test]
fn the_world_has_one_door_each() {
    caught("node/server/mod.rs", "let now = std::time::Instant::now();");
    caught(
        "node/server/mod.rs",
        "use tokio::time::Instant;\nfn f() { Instant::now(); }",
    );
    caught("cluster/storage/mod.rs", "let wall = SystemTime::now();");
    caught("node/server/mod.rs", "tokio::spawn(async {});");
    caught(
        "node/server/mod.rs",
        "use tokio::{sync::mpsc, task};\nfn f() { task::spawn(async {}); }",
    );
    caught("cluster/consensus/mod.rs", "std::thread::spawn(|| {});");
    caught("node/probe/mod.rs", "use tokio::task::JoinSet;");
    caught("redis/link.rs", "use tokio::{io, net::TcpStream};");
    caught("redis/link.rs", "use std::net::{SocketAddr, TcpStream};");
    caught("cluster/consensus/mod.rs", "use rocksdb::DB;");
    caught("cli/serve.rs", "fn f() -> rocksdb::Options { todo!() }");
    caught("cluster/storage/mod.rs", "use openraft::LogId;");
    caught("redis/link.rs", "use turmoil::net::TcpStream;");
    passes("testing/network/mod.rs", "use turmoil::net::TcpStream;");
    passes("platform/clock.rs", "fn now() { tokio::time::Instant::now(); }");
    passes("platform/net/real.rs", "pub use tokio::net::{TcpListener, TcpStream};");
    passes("node/events/tests.rs", "std::thread::spawn(|| {});");
    caught("node/events/tests.rs", "tokio::spawn(async {});");
    passes("platform/tasks.rs", "fn f() { tokio::spawn(async {}); }");
    passes("cluster/storage/rocks.rs", "use rocksdb::DB;");
    passes(
        "cluster/consensus/mod.rs",
        "use openraft::LogId;\nuse std::net::SocketAddr;",
    );
}

#[test]
fn in_core_there_is_no_world_no_hash_order_and_no_float() {
    for bad in [
        "use std::collections::HashMap;",
        "use std::collections::{BTreeMap, HashSet};",
        "fn f(share: f64) {}",
        "let x = 3 as f32;",
        "let m = f64::MAX;",
        "use tokio::sync::mpsc;",
        "#[derive(clap::ValueEnum)]\nenum A { B }",
        "use std::fs;",
        "std::env::var(\"HOME\");",
    ] {
        caught("core/model/group.rs", bad);
        caught("core/commands/mod.rs", bad);
        passes("cluster/consensus/mod.rs", bad);
    }
    passes("core/ring/ketama.rs", "let x = 3 as f32;");
}

#[test]
fn random_numbers_are_drawn_in_one_place() {
    let draw = "getrandom::fill(&mut bytes);";
    for elsewhere in ["core/model/group.rs", "cluster/consensus/mod.rs", "node/start.rs"] {
        caught(elsewhere, draw);
    }
    passes("platform/random.rs", draw);
}

#[test]
fn words_in_comments_and_texts_are_no_imports() {
    let harmless = "//! See [`crate::node::server::Server`].\n/* use tokio::net::TcpStream; /* f64 */ */\n\
                    const A: &str = \"crate::node::x \\\" f64\";\nconst B: &str = r#\"use crate::node::\"y\"; f64\"#;\n\
                    const C: char = '\"';\nfn f<'a>(x: &'a str) {}\nconst D: &[u8] = b\"tokio::net::x\";";
    passes("core/model/group.rs", harmless);
    caught("core/model/group.rs", &format!("{harmless}\nuse crate::node::Node;"));
}

#[test]
fn a_file_that_is_too_long_or_has_an_empty_name_is_caught() {
    caught("core/model/group.rs", &"// line\n".repeat(LINES_MAX + 1));
    passes("core/model/group.rs", &"// line\n".repeat(LINES_MAX));
    caught("node/server/utils.rs", "");
    caught("node/server/helpers/a.rs", "");
    caught("common.rs", "");
    caught("node/leader/manager.rs", "");
}
