//! What is fuzzed: functions that take any bytes and panic when a rule is broken.
//!
//! libFuzzer feeds them under `scripts/fuzz`; the tests of every build feed them the corpus and random bytes.
#![allow(clippy::unwrap_used, clippy::expect_used)]

mod choices;
mod commands;
mod import;
mod info;
mod machine;
mod redis;
mod resp;
mod template;

/// A rule about any bytes.
pub type Target = fn(&[u8]);

/// The targets that need nothing but the public interface.
pub const OPEN: &[(&str, Target)] = &[
    ("resp-request", resp::request),
    ("resp-answer", resp::answer),
    ("info", info::agrees_with_the_model),
    ("client-list", redis::client_list),
    ("replication-stream", redis::replication_stream),
    ("template", template::stays_itself),
    ("sentinel-conf", import::gives_one_plan),
    ("state-machine", machine::any_log),
];

/// All of them. The others look into what is private, and are replayed by unit tests beside it.
#[cfg(feature = "fuzzing")]
pub fn all() -> Vec<(&'static str, Target)> {
    let hidden: [(&str, Target); 5] = [
        ("log-entry", cfgserver_raft::consensus::fuzzed::log_entry),
        ("state-records", cfgserver_raft::consensus::fuzzed::state_records),
        ("data-directory", cfgserver_raft::consensus::fuzzed::data_directory),
        ("peer-body", cfgserver_raft::consensus::fuzzed::peer_body),
        ("peer-greeting", cfgserver_raft::peers::fuzzed::greeting),
    ];
    OPEN.iter().copied().chain(hidden).collect()
}
