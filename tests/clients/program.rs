//! A client program as a child process, and its reports.

use std::collections::BTreeSet;
use std::io::{BufRead, BufReader};
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use cfgserver_test_support::now;

/// Time limit for a client to follow a failover on a busy machine.
pub(crate) const FOLLOW: Duration = Duration::from_secs(60);
/// Number of acknowledged writes that show that a client works again.
const TRAFFIC: usize = 20;
/// Number of last lines that are shown when a test fails.
const SHOWN: usize = 25;

/// The meaning of one line.
#[derive(Clone, Debug)]
pub(crate) enum Report {
    /// Name and version of the library.
    Client(String),
    /// A write was acknowledged.
    Wrote(u64),
    /// A write failed with an error for the application.
    Failed,
    /// Port of the instance that gets the writes.
    Primary(u16),
    /// Port of the instance that gets the reads.
    Replica(u16),
    /// Any other line, such as an error.
    Trouble,
}

/// A line with its time and meaning.
#[derive(Clone, Debug)]
struct Line {
    at: Instant,
    report: Report,
    text: String,
}

/// A running client program. Dropping it ends the process.
pub(crate) struct Program {
    name: String,
    child: Child,
    lines: Arc<Mutex<Vec<Line>>>,
    reader: Option<JoinHandle<()>>,
}

impl Program {
    pub(crate) fn start(name: &str, command: &mut Command) -> Self {
        let mut child = command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap_or_else(|error| panic!("cannot start {command:?}: {error}"));
        let output = BufReader::new(child.stdout.take().expect("standard output is piped"));
        let lines = Arc::new(Mutex::new(Vec::new()));
        let read_lines = Arc::clone(&lines);
        let reader = std::thread::spawn(move || {
            for text in output.lines().map_while(Result::ok) {
                let report = parse(&text);
                let at = now();
                read_lines.lock().unwrap().push(Line { at, report, text });
            }
        });
        Self { name: name.to_owned(), child, lines, reader: Some(reader) }
    }

    /// The present position in the lines.
    pub(crate) fn mark(&self) -> usize {
        self.lines.lock().unwrap().len()
    }

    /// Waits until the program reports, after `mark`, that it writes to this primary and reads from one of these instances, and
    /// then until writes are acknowledged.
    #[track_caller]
    pub(crate) fn wait_traffic(&mut self, mark: usize, primary: u16, read_from: &[u16]) {
        self.wait(&format!("writes to {primary}"), mark, |lines| {
            let port = |line: &Line| match line.report {
                Report::Primary(port) => Some(port),
                _ => None,
            };
            lines.iter().rev().find_map(port) == Some(primary)
        });
        self.wait(&format!("reads from one of {read_from:?}"), mark, |lines| {
            let port = |line: &Line| match line.report {
                Report::Replica(port) => Some(port),
                _ => None,
            };
            lines.iter().rev().find_map(port).is_some_and(|port| read_from.contains(&port))
        });
        self.wait_more_writes();
    }

    /// Waits until further writes are acknowledged.
    #[track_caller]
    pub(crate) fn wait_more_writes(&mut self) {
        let mark = self.mark();
        self.wait("writes are acknowledged", mark, |lines| {
            let wrote = |line: &&Line| matches!(line.report, Report::Wrote(_));
            lines.iter().filter(wrote).count() >= TRAFFIC
        });
    }

    /// Waits until the program reports a failed write after `mark`.
    #[track_caller]
    pub(crate) fn wait_failure(&mut self, mark: usize) {
        self.wait("a write fails", mark, |lines| lines.iter().any(|line| matches!(line.report, Report::Failed)));
    }

    /// Waits until the program reports, after `mark`, that it is connected to this primary, and then an acknowledged write.
    #[track_caller]
    pub(crate) fn wait_write(&mut self, mark: usize, primary: u16) {
        self.wait(&format!("a write to {primary}"), mark, |lines| {
            let reports = lines.iter().map(|line| &line.report);
            reports
                .skip_while(|report| !matches!(report, Report::Primary(port) if *port == primary))
                .any(|report| matches!(report, Report::Wrote(_)))
        });
    }

    #[track_caller]
    fn wait(&mut self, what: &str, mark: usize, condition: impl Fn(&[Line]) -> bool) {
        let deadline = now() + FOLLOW;
        loop {
            if condition(&self.lines.lock().unwrap()[mark..]) {
                return;
            }
            let ended = self.child.try_wait().unwrap();
            if ended.is_some() || now() > deadline {
                let why = ended.map_or("not in time".to_owned(), |status| format!("the program exited, {status}"));
                panic!("{}: {what}: {why}; last lines:\n{}", self.name, self.end_of_lines(mark));
            }
            std::thread::sleep(Duration::from_millis(5));
        }
    }

    /// The last lines, with only the last of the acknowledged writes.
    fn end_of_lines(&self, mark: usize) -> String {
        let lines = self.lines.lock().unwrap();
        let start = lines.get(mark.min(lines.len().saturating_sub(1))).map(|line| line.at);
        let mut shown: Vec<String> = Vec::new();
        let mut wrote = false;
        for line in lines.iter().rev() {
            let first_write = matches!(line.report, Report::Wrote(_)) && !std::mem::replace(&mut wrote, true);
            if first_write || !matches!(line.report, Report::Wrote(_)) {
                let since = start.map_or(Duration::ZERO, |start| line.at.saturating_duration_since(start));
                shown.push(format!("  {:7.3} s  {}", since.as_secs_f64(), line.text));
            }
            if shown.len() == SHOWN {
                break;
            }
        }
        shown.reverse();
        shown.join("\n")
    }

    /// Every value that was acknowledged after `mark`.
    pub(crate) fn written_since(&self, mark: usize) -> BTreeSet<u64> {
        let lines = self.lines.lock().unwrap();
        let value = |line: &Line| match line.report {
            Report::Wrote(value) => Some(value),
            _ => None,
        };
        lines[mark..].iter().filter_map(value).collect()
    }

    /// Acknowledged and failed writes since `mark`, and the longest time between two that were acknowledged.
    pub(crate) fn traffic(&self, mark: usize) -> Traffic {
        let lines = self.lines.lock().unwrap();
        // A gap can start before the mark.
        let before = lines[..mark].iter().rev().find(|line| matches!(line.report, Report::Wrote(_)));
        let mut traffic = Traffic::default();
        let mut last = before.map(|line| line.at);
        for line in &lines[mark..] {
            match line.report {
                Report::Wrote(_) => {
                    traffic.acknowledged += 1;
                    let gap = last.map_or(Duration::ZERO, |last| line.at - last);
                    traffic.gap = traffic.gap.max(gap);
                    last = Some(line.at);
                }
                Report::Failed => traffic.failed += 1,
                _ => {}
            }
        }
        traffic
    }

    /// Name and version of the library.
    pub(crate) fn version(&self) -> String {
        let lines = self.lines.lock().unwrap();
        let version = lines.iter().find_map(|line| match &line.report {
            Report::Client(version) => Some(version.clone()),
            _ => None,
        });
        version.unwrap_or_default()
    }
}

impl Drop for Program {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
        if let Some(reader) = self.reader.take() {
            let _ = reader.join();
        }
    }
}

/// Numbers of writes, and the longest gap between acknowledged ones.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Traffic {
    pub(crate) acknowledged: usize,
    pub(crate) failed: usize,
    pub(crate) gap: Duration,
}

fn parse(text: &str) -> Report {
    let Ok(value) = serde_json::from_str::<serde_json::Value>(text) else {
        return Report::Trouble;
    };
    let port = |name: &str| value.get(name).and_then(|port| port.as_u64()).and_then(|port| u16::try_from(port).ok());
    if let Some(value) = value.get("wrote").and_then(|value| value.as_u64()) {
        Report::Wrote(value)
    } else if value.get("failed").is_some() {
        Report::Failed
    } else if let Some(port) = port("primary") {
        Report::Primary(port)
    } else if let Some(port) = port("replica") {
        Report::Replica(port)
    } else if let Some(name) = value.get("client").and_then(|name| name.as_str()) {
        let version = value.get("version").and_then(|version| version.as_str());
        Report::Client(format!("{name} {}", version.unwrap_or_default()))
    } else {
        Report::Trouble
    }
}
