//! An operator saves the keys of a group or a pool while clients write.

use std::fs;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::Command;

use serde_json::Value;

use crate::operate::design::POOLS;
use crate::operate::operator;
use crate::operate::releases::Release;
use crate::operate::run::Run;

/// The keys are counted just after the fork, so clients may have written some more.
const KEYS_AFTER_FORK_MAX: u64 = 100;

pub(super) fn take(run: &mut Run) {
    let name = if run.chance.permille(500) {
        POOLS[run.chance.index(POOLS.len())].0.to_owned()
    } else {
        run.fleet.groups[run.chance.index(run.fleet.groups.len())].name.clone()
    };
    run.say(format!("a snapshot of {name} is taken"));
    let output = operator::folder().join("snapshots").display().to_string();
    let [ca, certificate, key] = run.fleet.certificates("operator").map(|path| path.display().to_string());
    let tls = ["--tls-ca-cert-file", &ca, "--tls-cert-file", &certificate, "--tls-key-file", &key];
    let done = run.command(&[&["snapshot", &name, "--output", &output, "--keep", "1", "--json"], &tls[..]].concat());
    if done.code != 0 {
        if run.is_alone() {
            run.violate(format!("{name} gets no snapshot: {}", done.said()));
        }
        return;
    }
    let report: Value = serde_json::from_str(&done.output).unwrap();
    let folder = Path::new(report["folder"].as_str().unwrap());
    for saved in report["groups"].as_array().unwrap() {
        if let Err(why) = check(run, folder, saved) {
            run.violate(format!("the snapshot of {name} is wrong: {why}: {saved}"));
        }
    }
}

/// Has Redis's own checker read a file, and compares its keys with those that the command has recorded.
fn check(run: &Run, folder: &Path, saved: &Value) -> Result<(), String> {
    let file = folder.join(saved["file"].as_str().unwrap());
    if fs::metadata(&file).map_err(|error| error.to_string())?.len() != saved["bytes"] {
        return Err("the file has another size".to_owned());
    }
    // A server becomes the checker under that name. Only its own product reads the newest formats.
    let is_valkey = saved["release"].as_str().unwrap().starts_with("Valkey");
    let (release, checker) =
        if is_valkey { (Release::Valkey9, "valkey-check-rdb") } else { (Release::Redis8, "redis-check-rdb") };
    let output = Command::new(run.fleet.programs.of(release)).arg0(checker).arg(&file).output().unwrap();
    let said = String::from_utf8_lossy(&output.stdout);
    if !output.status.success() || !said.contains("Checksum OK") {
        return Err(format!("{checker} says: {said}"));
    }
    if said.contains("[info] 0 keys read") && saved["keys"].as_u64() > Some(KEYS_AFTER_FORK_MAX) {
        return Err("the file has no keys".to_owned());
    }
    Ok(())
}
