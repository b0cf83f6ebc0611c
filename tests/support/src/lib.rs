//! Shared test code. The top level starts real processes: cfgserver nodes, redis-server instances, and clients that talk
//! to them. This crate must not depend on the product, so that it can judge it.
//!
//! A [`Lab`] owns a folder and ports; what is started in it ends with it, by process id. A test whose node
//! logged an ERROR that it did not expect fails.
#![allow(clippy::unwrap_used, clippy::expect_used)]
#![allow(clippy::new_without_default, clippy::should_implement_trait, reason = "no public API")]

pub mod archives;
pub mod certificates;
pub mod chance;
pub mod checkers;
pub mod client;
pub mod cluster;
pub mod contents;
pub mod damage;
mod folders;
pub mod golden;
mod group;
mod node;
mod ports;
pub mod process;
pub mod proxies;
mod redis;
pub mod repository;
mod service;
mod site;
pub mod stream_ids;
mod subscriber;
mod timing;

use std::cell::RefCell;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

pub use client::{Client, Value};
pub use cluster::Cluster;
pub use contents::{conflicting_write, contents, differences};
pub use folders::Folders;
pub use group::Group;
pub use node::{Node, NodeOptions, cfgserver, program, released, shown, without_settings};
pub use ports::reserved_port;
pub use process::Process;
pub use redis::{Redis, SENTINEL_PERMISSIONS, release};
pub use service::Service;
pub use site::Site;
pub use subscriber::{Heard, Subscriber};
pub use timing::bench_limit;

/// Long enough for whatever should happen at once, on a machine that does other things too.
pub const SOON: Duration = Duration::from_secs(20);
/// Long enough for a failover with the settings of these tests.
pub const FAILOVER: Duration = Duration::from_secs(40);

/// Folder, ports and logs of one test.
pub struct Lab {
    folder: tempfile::TempDir,
    ports: ports::Ports,
    logs: RefCell<Vec<NodeLog>>,
}

struct NodeLog {
    path: PathBuf,
    expected: Vec<String>,
}

impl Lab {
    /// A world, or `None` after saying why there is none here: a program is missing.
    pub fn open() -> Option<Self> {
        ["redis-server", "redis-cli"].into_iter().all(has_program).then(Self::bare)
    }

    /// The same for tests that end a node at a stop point: the binary must have them.
    pub fn with_stop_points() -> Option<Self> {
        if !cfg!(feature = "stop-points") {
            skip("the binary has no stop points (feature stop-points)");
            return None;
        }
        if std::env::var_os("CFGSERVER_TEST_PROGRAM").is_some() {
            report_skip("only the test build has stop points, and CFGSERVER_TEST_PROGRAM names another one");
            return None;
        }
        Self::open()
    }

    /// A world for tests that need no Redis.
    pub fn bare() -> Self {
        Self { folder: tempfile::tempdir().unwrap(), ports: ports::Ports::default(), logs: RefCell::default() }
    }

    pub fn folder(&self) -> &Path {
        self.folder.path()
    }

    /// A file with a secret, as the options for such files want it. Returns its path.
    pub fn secret(&self, name: &str, content: &str) -> String {
        let path = self.folder().join(name);
        certificates::write_key(&path, content);
        path.to_string_lossy().into_owned()
    }

    /// A port of 127.0.0.1 that is nobody else's while this world lives.
    pub fn port(&self) -> u16 {
        self.ports.take()
    }

    /// Says that a line with `text` may be logged as an ERROR by any node of this world.
    pub fn expect_error(&self, text: &str) {
        for log in self.logs.borrow_mut().iter_mut() {
            log.expected.push(text.to_owned());
        }
    }

    /// An ERROR in this file fails the test, unless it was expected.
    pub fn watch_log(&self, path: &Path) {
        let mut logs = self.logs.borrow_mut();
        if logs.iter().all(|log| log.path != path) {
            logs.push(NodeLog { path: path.to_owned(), expected: Vec::new() });
        }
    }

    fn show_logs(&self) {
        for log in self.logs.borrow().iter() {
            let text = std::fs::read_to_string(&log.path).unwrap_or_default();
            let lines: Vec<&str> = text.lines().collect();
            eprintln!("---- end of {}", log.path.display());
            for line in &lines[lines.len().saturating_sub(40)..] {
                eprintln!("{line}");
            }
        }
    }
}

impl Drop for Lab {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.show_logs();
            if std::env::var_os("CFGSERVER_TEST_KEEP").is_some() {
                self.folder.disable_cleanup(true);
                eprintln!("kept {}", self.folder.path().display());
            }
            return;
        }
        for log in self.logs.borrow().iter() {
            let text = std::fs::read_to_string(&log.path).unwrap_or_default();
            let unexpected: Vec<&str> = text
                .lines()
                .filter(|line| is_own_error(line) && !log.expected.iter().any(|known| line.contains(known)))
                .collect();
            assert!(unexpected.is_empty(), "unexpected errors in {}:\n{}", log.path.display(), unexpected.join("\n"));
        }
    }
}

fn is_own_error(line: &str) -> bool {
    line.contains(" ERROR ") && line.contains("cfgserver::") || line.contains("panicked at")
}

/// Whether a program can be started here. When not, says so, and fails where nothing may be skipped.
pub fn has_program(name: &str) -> bool {
    let found = Command::new(name).arg("--version").stdout(Stdio::null()).stderr(Stdio::null()).status().is_ok();
    if !found {
        skip(&format!("{name} is not installed"));
    }
    found
}

/// Says that a test is skipped; under `CFGSERVER_TEST_ALL` that is a failure.
pub fn skip(reason: &str) {
    assert!(std::env::var_os("CFGSERVER_TEST_ALL").is_none(), "nothing may be skipped here, but {reason}");
    report_skip(reason);
}

/// `cargo test` counts a skipped test as passed, and would hide the output of `eprintln!`.
fn report_skip(reason: &str) {
    let line = format!("skipped {}: {reason}\n", std::thread::current().name().unwrap_or("a test"));
    std::io::stderr().write_all(line.as_bytes()).unwrap();
}

/// The real clock of the tests.
#[expect(clippy::disallowed_methods, reason = "real processes live in real time")]
pub fn now() -> Instant {
    Instant::now()
}

/// Waits for a condition; fails with `what` when it does not come in time.
#[track_caller]
pub fn wait_until(what: &str, limit: Duration, mut condition: impl FnMut() -> bool) {
    wait_for(what, limit, || condition().then_some(()));
}

/// Waits for a value; fails with `what` when it does not come in time.
#[track_caller]
pub fn wait_for<T>(what: &str, limit: Duration, mut value: impl FnMut() -> Option<T>) -> T {
    let started = now();
    loop {
        if let Some(value) = value() {
            return value;
        }
        let waited = now() - started;
        assert!(waited < limit, "not within {limit:?}: {what}");
        // Many conditions start a process or ask for INFO: polling them at a constant 5 ms would keep a core busy.
        std::thread::sleep((waited / 4).clamp(Duration::from_millis(5), Duration::from_millis(50)));
    }
}

/// Holds a rule for a while: fails with `what` as soon as it is broken.
#[track_caller]
pub fn holds_for(what: &str, duration: Duration, mut rule: impl FnMut() -> bool) {
    let end = now() + duration;
    while now() < end {
        assert!(rule(), "no longer true: {what}");
        std::thread::sleep(Duration::from_millis(20));
    }
}

/// How much of something a test starts: more of it to measure.
pub fn number_from_environment(name: &str, default: usize) -> usize {
    std::env::var(name).map_or(default, |text| text.parse().expect("a number"))
}

/// Whether the run is `scripts/test --all`, which has time for the whole of what otherwise is a sample.
pub fn is_long_run() -> bool {
    std::env::var_os("CFGSERVER_TEST_LONG").is_some()
}

/// Lowers the CPU priority of this thread, so that a long computation does not delay the real processes of other tests.
pub fn run_in_background() {
    _ = rustix::process::nice(19);
}
