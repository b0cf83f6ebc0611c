//! Backward compatibility: the program must keep everything that a release has offered.
//!
//! Each test observes one part of the interface from outside the process, and compares it with `snapshots/VERSION/PART.txt`
//! of every release. Additions, renames that keep an alias, and reworded help or messages pass. Deliberate breaks are
//! listed in [`ACCEPTED`].
//!
//! Flags, JSON fields, metrics and the chart's values are discovered. New commands, routes, configuration keys and optional
//! objects of the chart need a probe or a sample here before their release is recorded:
//!
//! ```text
//! CFGSERVER_RECORD_INTERFACE=1 CFGSERVER_TEST_PROGRAM=/path/to/release scripts/test --only it interface::
//! ```
//!
//! Recording creates missing files, and never overwrites one.

mod chart;
mod command_line;
mod configuration;
mod documents;
mod environment;
mod facts;
mod fleets;
mod sandbox;
mod session;
mod snapshot;

/// A deliberate break. In snapshots older than `release`, each item is expected to have `new` instead of `old`.
struct AcceptedChange {
    release: &'static str,
    items: &'static [&'static str],
    old: &'static str,
    /// `None` if the property was removed.
    new: Option<&'static str>,
}

const ACCEPTED: &[AcceptedChange] = &[
    // The limit is that of Redis, so that a burst of events does not disconnect subscribers.
    AcceptedChange {
        release: "0.2.0",
        items: &["node default: subscriber-queue-bytes"],
        old: "value=1048576",
        new: Some("value=33554432"),
    },
    // All errors under `/v1` are JSON.
    AcceptedChange {
        release: "0.3.0",
        items: &["[refused] POST /v1/status"],
        old: "content-type=text/plain",
        new: Some("content-type=application/json"),
    },
    // The failed primary does not count as a replica that was left behind, and a count of zero is omitted.
    AcceptedChange {
        release: "0.3.0",
        items: &[
            "[degraded] history shop-a --json | $[].what.switched",
            "[lost writes] history shop-a --json | $[].what.switched",
        ],
        old: "left-behind:number",
        new: None,
    },
    // A missing confirmation without a terminal is a usage error, as it is for `apply`.
    AcceptedChange {
        release: "0.4.0",
        items: &[
            "[no terminal] balance",
            "[no terminal] drain 127.0.0.2 --for 1h --full-copies",
            "[no terminal] region switch west",
            "[no terminal] region takeover west",
        ],
        old: "exit=1",
        new: Some("exit=64"),
    },
    // `check-config` printed "no" for nodes that would be protected. Copied into a file, that would open the node.
    AcceptedChange { release: "0.6.0", items: &["node default: protected"], old: "value=\"no\"", new: None },
    // The template still gives 5000. It has to tell that default from a user's 5000, which also holds for a busy primary.
    AcceptedChange { release: "0.8.0", items: &["values.redis.downAfterMilliseconds"], old: "default=5000", new: None },
];
