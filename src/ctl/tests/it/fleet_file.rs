//! The file of a fleet: how it is read, and what a plan of it says.

mod admission;
mod cancelled;
mod clients;
mod files;
mod homes;
mod merges;
mod plans;
mod pool_requests;
mod proxies;
mod redis_settings;
mod same_names;
mod sentinels;
mod settings;
mod splits;
mod updates;

use std::path::PathBuf;

use cfgserver_ctl::fleet_file::{FleetFileError, ParsedFleet, SourceFile, parse};

fn source(name: &str, content: impl AsRef<[u8]>) -> SourceFile {
    SourceFile { path: PathBuf::from(name), content: content.as_ref().to_vec() }
}

fn read(text: &str) -> Result<ParsedFleet, Vec<FleetFileError>> {
    parse(&[source("fleet.toml", text)])
}

#[track_caller]
fn good(text: &str) -> ParsedFleet {
    read(text).unwrap_or_else(|faults| panic!("{}", lines(&faults)))
}

fn lines(faults: &[FleetFileError]) -> String {
    let lines: Vec<String> = faults.iter().map(ToString::to_string).collect();
    lines.join("\n")
}
