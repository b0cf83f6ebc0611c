//! Configuration management replaces a proxy's file, which the agent edits in place.

use std::fs;
use std::net::SocketAddr;
use std::time::Duration;

use crate::moment::within;
use crate::operate::run::Run;

const HEALED: Duration = Duration::from_secs(30);
/// Separates a server with a host name from its address.
const AT: &str = " # cfgserver: at ";

/// Returns a line of the agent's file with a plain address: that of any member if no other step is under way. Beside a split or an
/// unrelated instance, another member's address could take writes that no agent can save.
fn with_address(run: &mut Run, line: &str) -> Option<String> {
    let (server, comment) = line.split_once(AT)?;
    let (indent, server) = server.split_once("- ")?;
    let (port, rest) = server.split_once(':')?.1.split_once(':')?;
    let ip = comment.split_whitespace().next()?;
    let mut address: SocketAddr = format!("{ip}:{port}").parse().ok()?;
    let group = run.fleet.groups.iter().find(|group| group.place_of(address).is_some());
    if let Some(group) = group.filter(|_| run.is_alone()) {
        address.set_ip(run.chance.pick(&group.members).address.ip());
    }
    Some(format!("{indent}- {address}:{rest}"))
}

/// The file gets plain addresses, such as those of former primaries, and mostly the proxy is restarted with it.
pub(super) fn put_back(run: &mut Run) {
    let (place, restarts) = (run.chance.index(run.fleet.proxies.len()), run.chance.permille(750));
    let (name, path) = (run.fleet.proxies[place].host.name.clone(), run.fleet.proxies[place].file());
    let own = fs::read_to_string(&path).unwrap();
    let line = |line: &str| with_address(run, line).unwrap_or_else(|| line.to_owned()) + "\n";
    let foreign: String = own.lines().map(line).collect();
    let staged = path.with_extension("foreign");
    fs::write(&staged, foreign).unwrap();
    fs::rename(staged, &path).unwrap();
    let is_alone = run.is_alone();
    let proxy = &mut run.fleet.proxies[place];
    let starts = proxy.starts().len();
    let is_killed = restarts && proxy.kill_process();
    // This restart, and the agent's. If another step has just restarted the proxy, the agent cannot know which file it has read.
    proxy.excused_restarts += if is_killed { 2 } else { usize::from(!is_alone) };
    let then = if is_killed { "is restarted" } else { "keeps running" };
    run.say(format!("{name} gets a file with plain addresses, and {then}"));
    run.meanwhile();
    let proxy = &run.fleet.proxies[place];
    let has_names = || {
        let (started_with, file) = (proxy.starts(), fs::read_to_string(&path).ok()?);
        let is_back = started_with.len() >= starts + usize::from(is_killed);
        (is_back && started_with.last()?.contains(AT) && file.contains(AT)).then_some(())
    };
    if is_alone && within(HEALED, has_names).is_none() {
        run.violate(format!("{name} does not run with host names after {HEALED:?}"));
    }
}
