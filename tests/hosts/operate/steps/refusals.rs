//! Primaries that are up and refuse writes: the status says why, and an operator puts it right.

use std::net::SocketAddr;
use std::time::Duration;

use super::applies::plan_and_apply;
use crate::moment::{ms, within};
use crate::operate::clients::look;
use crate::operate::design::has_writer;
use crate::operate::run::Run;

const REFUSED: Duration = Duration::from_secs(30);
/// A reason that is shown later is no help to an operator. A node looks every ten seconds at what seems well.
const REPORTED: Duration = Duration::from_secs(20);

/// Waits until a request is refused, and then until the status names the group with that reason.
fn expect_reason(run: &mut Run, group: usize, primary: SocketAddr, request: &[&str], code: &str) {
    let name = run.fleet.groups[group].name.clone();
    let one = &run.fleet.groups[group];
    let call = |words: &[&str]| one.members[one.place_of(primary)?].call(words);
    let refused = within(REFUSED, || {
        let reply = call(request)?;
        reply.text().starts_with(code).then_some(())
    });
    if refused.is_none() {
        if run.is_alone() {
            run.violate(format!("{name} never refuses writes with {code}"));
        }
        return;
    }
    let began = ms();
    // Some of them may be lost at the moment.
    let mut nodes: Vec<SocketAddr> = run.fleet.nodes.iter().map(|node| node.address()).collect();
    let first = run.chance.index(nodes.len());
    nodes.rotate_left(first);
    // One that is cut off says that it does not know.
    let status =
        || nodes.iter().filter_map(|node| look(*node)).min_by_key(|glance| glance.status["health"] == "unknown");
    let named = within(REPORTED, || {
        // Clients try again and again.
        call(request);
        status().filter(|glance| glance.names(&name) && glance.problems().contains(code))
    });
    match named {
        Some(glance) => run.say(format!("after {} ms the status is {}", ms() - began, glance.problems())),
        // Another primary may have replaced it.
        None if run.fleet.published(&name) != Some(primary) => {}
        None => {
            let shown = status().map(|glance| glance.problems()).unwrap_or_default();
            run.violate(format!("{name} refuses writes ({code}), and the status does not say so: {shown}"));
        }
    }
}

fn set(run: &mut Run, group: usize, values: &[(&str, String)]) {
    if run.fleet.is_merged(group) {
        return;
    }
    let name = &run.fleet.groups[group].name;
    let section = &mut run.fleet.file.groups.get_mut(name).unwrap().section;
    let values = values.iter().map(|(name, value)| ((*name).to_owned(), value.clone()));
    section.redis.extend(values);
    plan_and_apply(run, &[]);
}

/// Some group that has clients without a proxy, and its primary.
fn draw(run: &mut Run, fits: fn(&Run, usize) -> bool) -> Option<(usize, SocketAddr)> {
    let groups = (0..run.fleet.groups.len()).filter(|group| fits(run, *group));
    let groups: Vec<usize> = groups.filter(|group| has_writer(&run.fleet.groups[*group])).collect();
    let group = *run.chance.pick(&groups);
    Some((group, run.fleet.published(&run.fleet.groups[group].name)?))
}

/// A limit of memory is too low, and is raised.
pub(super) fn full_memory(run: &mut Run) {
    let Some((group, primary)) = draw(run, |_, _| true) else {
        return;
    };
    let server = run.fleet.server(primary);
    let used = server.and_then(|server| server.fact("memory", "used_memory"));
    let used = used.and_then(|used| used.parse::<u64>().ok()).unwrap_or(1 << 20);
    // What connections use comes and goes.
    let limit = used + (1 << 20);
    run.say(format!("{} may use {limit} bytes, and gets more", run.fleet.groups[group].name));
    let policy = ("maxmemory-policy", "\"noeviction\"".to_owned());
    set(run, group, &[("maxmemory", limit.to_string()), policy]);
    let block = "x".repeat(16 << 10);
    expect_reason(run, group, primary, &["RPUSH", "filler", &block], "OOM");
    set(run, group, &[("maxmemory", (1_u64 << 30).to_string())]);
    if let Some(server) = run.fleet.server(primary) {
        server.call(&["DEL", "filler"]);
    }
}

/// Whether the fleet file may set the group's minimum: the leader manages that of a group that protects its writes.
fn takes_minimum(run: &Run, group: usize) -> bool {
    !run.fleet.protects_writes(group) && !run.fleet.is_merged(group)
}

fn minimum(count: u64) -> [(&'static str, String); 1] {
    [("min-replicas-to-write", count.to_string())]
}

/// One replica must be in sync, and all are stopped.
pub(super) fn no_replicas(run: &mut Run) {
    let Some((group, primary)) = draw(run, takes_minimum) else {
        return;
    };
    run.say(format!("{} needs a replica for writes, and has none", run.fleet.groups[group].name));
    set(run, group, &minimum(1));
    let members = 0..run.fleet.groups[group].members.len();
    let all: Vec<SocketAddr> = members.map(|member| run.take_away(group, member)).collect();
    let replicas: Vec<SocketAddr> = all.into_iter().filter(|address| *address != primary).collect();
    for address in &replicas {
        if let Some(server) = run.fleet.server(*address) {
            server.stop();
        }
    }
    expect_reason(run, group, primary, &["SET", "more", "1"], "NOREPLICAS");
    run.fleet.start(&replicas);
    set(run, group, &minimum(0));
}

/// Writes need a replica for a while.
pub(super) fn min_replicas(run: &mut Run) {
    let groups = Vec::from_iter((0..run.fleet.groups.len()).filter(|group| takes_minimum(run, *group)));
    let group = *run.chance.pick(&groups);
    run.say(format!("writes to {} need a replica for some seconds", run.fleet.groups[group].name));
    set(run, group, &minimum(1));
    let lasts_ms = run.chance.within(2_000, 6_000);
    run.pass(lasts_ms);
    set(run, group, &minimum(0));
}
