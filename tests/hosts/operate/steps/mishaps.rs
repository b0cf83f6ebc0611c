//! What happens by itself.

use std::net::SocketAddr;

use crate::network::Host;
use crate::operate::run::Run;

/// One mishap: it strikes, lasts, and is over when this returns.
struct Mishap {
    name: &'static str,
    strike: fn(&mut Run, u64),
}

const ALL: [Mishap; 7] = [
    mishap("the leader is killed", kill_leader),
    mishap("a node hangs", hang_node),
    mishap("a host loses power", kill_host),
    mishap("a host is cut off", cut_host),
    mishap("a primary is killed", kill_primary),
    mishap("a replica is killed", kill_replica),
    mishap("an agent is killed", kill_agent),
];

const fn mishap(name: &'static str, strike: fn(&mut Run, u64)) -> Mishap {
    Mishap { name, strike }
}

pub(super) fn strike(run: &mut Run) {
    let mishap = run.chance.pick(&ALL);
    let lasts_ms = run.chance.within(200, 9_000);
    run.say(format!("{} for {lasts_ms} ms", mishap.name));
    (mishap.strike)(run, lasts_ms);
}

pub(super) fn leader(run: &Run) -> usize {
    let id = run.fleet.nodes.iter().find_map(|node| {
        let reply = node.try_call(&["INFO", "raft"])?;
        reply.info("raft_leader")?.parse::<u64>().ok()
    });
    run.fleet.nodes.iter().position(|node| Some(node.id) == id).unwrap_or(0)
}

fn kill_leader(run: &mut Run, lasts_ms: u64) {
    let node = leader(run);
    run.fleet.nodes[node].process.kill();
    run.pass(lasts_ms);
    run.fleet.start_node(node);
}

fn hang_node(run: &mut Run, lasts_ms: u64) {
    let node = run.chance.index(run.fleet.nodes.len());
    run.fleet.nodes[node].process.freeze();
    run.pass(lasts_ms);
    run.fleet.nodes[node].process.thaw();
}

fn any_host(run: &mut Run) -> Host {
    let host = run.chance.pick(&run.fleet.hosts).clone();
    run.say(format!("it is {}", host.name));
    host
}

/// Servers come back with their last snapshots, or with their append-only files.
fn kill_all(run: &mut Run, places: &[(usize, usize)], lasts_ms: u64) {
    let mut killed: Vec<SocketAddr> = Vec::new();
    for (group, member) in places {
        killed.push(run.take_away(*group, *member));
    }
    for (group, member) in places {
        run.fleet.groups[*group].members[*member].process.kill();
    }
    run.pass(lasts_ms);
    run.fleet.launch(&killed);
}

fn kill_host(run: &mut Run, lasts_ms: u64) {
    let host = any_host(run);
    let places = run.fleet.on_host(host.ip);
    run.books.may_lose_increments = true;
    run.fleet.others_on(host.ip).for_each(|server| server.process.kill());
    kill_all(run, &places, lasts_ms);
    run.fleet.launch_others(host.ip);
}

fn cut_host(run: &mut Run, lasts_ms: u64) {
    let host = any_host(run);
    run.books.may_lose_increments = true;
    run.cut_for(&[host.ip], lasts_ms);
}

fn some_member(run: &mut Run, is_primary: bool) -> Vec<(usize, usize)> {
    let group = run.chance.index(run.fleet.groups.len());
    let Some(primary) = run.fleet.primary(group) else {
        return Vec::new();
    };
    let size = run.fleet.groups[group].members.len();
    let member = if is_primary { primary } else { (primary + 1) % size };
    run.say(format!("it is {} of {}", run.fleet.groups[group].members[member].name(), run.fleet.groups[group].name));
    vec![(group, member)]
}

fn kill_primary(run: &mut Run, lasts_ms: u64) {
    let places = some_member(run, true);
    kill_all(run, &places, lasts_ms);
}

fn kill_replica(run: &mut Run, lasts_ms: u64) {
    let places = some_member(run, false);
    kill_all(run, &places, lasts_ms);
}

fn kill_agent(run: &mut Run, lasts_ms: u64) {
    let proxy = run.chance.index(run.fleet.proxies.len());
    run.fleet.proxies[proxy].agent.kill(); // takes the proxy with it
    run.pass(lasts_ms);
    run.fleet.proxies[proxy].start_agent();
}
