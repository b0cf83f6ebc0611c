//! Wall clocks that jump by up to two hours, and are set right again.

use crate::operate::run::Run;

const HOURS: [&str; 4] = ["-7200", "-60", "+60", "+7200"];
const LASTS_MS: (u64, u64) = (1_000, 8_000);

/// That of a node.
pub(super) fn of_node(run: &mut Run) {
    let node = run.chance.index(run.fleet.nodes.len());
    if run.fleet.nodes[node].clock.is_none() {
        run.fleet.nodes[node].process.stop();
        run.fleet.nodes[node].take_clock();
        run.fleet.nodes[node].start();
        run.fleet.nodes[node].wait_ready();
    }
    let offset = *run.chance.pick(&HOURS);
    run.say(format!("the clock of node {} jumps by {offset} s", run.fleet.nodes[node].id));
    set_node(run, node, offset);
    let lasts_ms = run.chance.within(LASTS_MS.0, LASTS_MS.1);
    run.pass(lasts_ms);
    set_node(run, node, "+0");
}

fn set_node(run: &Run, node: usize, offset: &str) {
    if let Some(clock) = &run.fleet.nodes[node].clock {
        clock.set(offset);
    }
}

/// That of an instance, which may be the primary.
pub(super) fn of_instance(run: &mut Run) {
    let groups = run.fleet.groups.iter().enumerate();
    let places: Vec<(usize, usize)> = groups
        .flat_map(|(group, found)| {
            let members = found.members.iter().enumerate();
            let able = members.filter(|(_, server)| server.release.takes_clock());
            able.map(move |(member, _)| (group, member))
        })
        .collect();
    let (group, member) = *run.chance.pick(&places);
    let address = run.take_away(group, member);
    let server = &mut run.fleet.groups[group].members[member];
    server.stop();
    server.take_clock();
    run.fleet.start(&[address]);
    let offset = *run.chance.pick(&HOURS);
    run.say(format!("the clock of {address} jumps by {offset} s"));
    set(run, address, offset);
    let lasts_ms = run.chance.within(LASTS_MS.0, LASTS_MS.1);
    run.pass(lasts_ms);
    set(run, address, "+0");
    // Redis counts the delay before a copy by its wall clock: a replica that has asked before the clock went back would wait for hours.
    if let Some(server) = run.fleet.server(address)
        && server.call(&["INFO", "replication"]).is_some_and(|info| info.text().contains("wait_bgsave"))
    {
        server.call(&["CLIENT", "KILL", "TYPE", "replica"]);
    }
}

fn set(run: &mut Run, address: std::net::SocketAddr, offset: &str) {
    if let Some(server) = run.fleet.server(address) {
        server.set_clock(offset);
    }
}
