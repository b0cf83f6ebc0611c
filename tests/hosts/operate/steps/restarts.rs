//! Primaries that die, hang, or come back with less than they had.

use std::net::SocketAddr;
use std::time::Duration;

use cfgserver_test_support::client::Value;

use crate::moment::{last, ms, within};
use crate::node::Node;
use crate::operate::design::{DESIGNS, Design, region_of};
use crate::operate::releases::Release;
use crate::operate::run::{REPLICATED_MS, Run};

/// How long clients write between the snapshot and the death.
const WRITES_MS: u64 = 1_500;

/// A new copy gets its first write after a second at the latest.
const COPIED_MS: u64 = 1_500;
const PAUSE_MS: u64 = 50;
/// Nodes see a primary that is back within this time.
const SEEN_SOON: Duration = Duration::from_secs(2);

/// Some group and its primary; only groups that keep snapshots, which are those without an append-only file.
fn victim(run: &mut Run, needs_snapshot: bool) -> Option<(usize, usize)> {
    let groups = 0..run.fleet.groups.len();
    let fits = |group: &usize| !needs_snapshot || run.fleet.groups[*group].options.is_empty();
    let groups: Vec<usize> = groups.filter(fits).collect();
    let group = *run.chance.pick(&groups);
    let primary = run.fleet.primary(group);
    if primary.is_none() && run.is_alone() {
        run.violate(format!("{} has no primary that is one of its instances", run.fleet.groups[group].name));
    }
    Some((group, primary?))
}

fn name(run: &Run, (group, member): (usize, usize)) -> String {
    let group = &run.fleet.groups[group];
    format!("{} at {}", group.name, group.members[member].name())
}

/// What clients write to a primary that is back with less is lost with its role. `cfgserver run` must not start such a primary.
fn forgive_return(run: &mut Run, (group, member): (usize, usize)) {
    let server = &run.fleet.groups[group].members[member];
    if !server.is_supervised() {
        run.books.came_back.insert(server.address, ms());
    }
}

/// Clients write to a primary that is back with less, and it stays if they have written more than they would get back. So nodes that see
/// it late, on a busy machine, are right to leave it.
fn forgive_late_nodes(run: &mut Run, (group, member): (usize, usize), saved_at: u64) {
    let one = &run.fleet.groups[group];
    if one.members[member].is_supervised() {
        return;
    }
    let process = one.members[member].fact("server", "run_id");
    let is_seen = |node: &Node| {
        let known = node.try_call(&["SENTINEL", "MASTER", &one.name]);
        let fields: Vec<&str> = known.iter().flat_map(Value::items).map(Value::text).collect();
        let field = |name: &str| fields.chunks(2).find(|field| field[0] == name).map(|field| field[1]);
        // Another one is the primary already, or the node is away.
        let address = one.members[member].address;
        field("runid") == process.as_deref()
            || field("port") != Some(&address.port().to_string())
            || field("ip") != Some(&address.ip().to_string())
    };
    let all = || run.fleet.nodes.iter().all(is_seen).then_some(());
    if within(SEEN_SOON, all).is_none() {
        run.books.forgiven.insert(group, saved_at.saturating_sub(REPLICATED_MS));
    }
}

/// The host of a primary is reset, and the primary comes back at once with its last snapshot.
pub(super) fn old_snapshot(run: &mut Run) {
    let Some((group, member)) = victim(run, true) else {
        return;
    };
    let saved_at = ms();
    run.fleet.groups[group].members[member].call(&["SAVE"]);
    last(WRITES_MS);
    let who = name(run, (group, member));
    let address = run.take_away(group, member);
    run.fleet.groups[group].members[member].process.kill();
    forgive_return(run, (group, member));
    run.fleet.start(&[address]);
    run.say(format!("the primary of {who} is killed, and comes back with a snapshot from {WRITES_MS} ms before"));
    forgive_late_nodes(run, (group, member), saved_at);
    run.meanwhile();
}

/// The same without any data.
pub(super) fn emptied(run: &mut Run) {
    let Some((group, member)) = victim(run, true) else {
        return;
    };
    let who = name(run, (group, member));
    let address = run.take_away(group, member);
    let server = &mut run.fleet.groups[group].members[member];
    server.process.kill();
    server.empty();
    forgive_return(run, (group, member));
    run.fleet.start(&[address]);
    run.say(format!("the primary of {who} is killed, and comes back empty"));
    run.meanwhile();
}

pub(super) fn kill_primary(run: &mut Run) {
    let Some((group, member)) = victim(run, false) else {
        return;
    };
    let away_ms = run.chance.within(0, 8_000);
    run.say(format!("the primary of {} is killed, and away for {away_ms} ms", name(run, (group, member))));
    let address = run.take_away(group, member);
    run.fleet.groups[group].members[member].process.kill();
    run.pass(away_ms);
    run.fleet.start(&[address]);
}

pub(super) fn hang_primary(run: &mut Run) {
    let Some((group, member)) = victim(run, false) else {
        return;
    };
    let hangs_ms = run.chance.within(500, 8_000);
    run.say(format!("the primary of {} hangs for {hangs_ms} ms", name(run, (group, member))));
    let address = run.take_away(group, member);
    run.fleet.groups[group].members[member].process.freeze();
    run.pass(hangs_ms);
    // The defaults leave a busy primary alone for 30 s.
    let has_defaults = |design: &Design| design.name == run.fleet.groups[group].name && !design.has_own_timings;
    if run.is_alone() && DESIGNS.iter().any(has_defaults) && run.fleet.primary(group) != Some(member) {
        run.violate(format!("{address} was replaced, although it was only busy"));
    }
    if let Some(server) = run.fleet.server(address) {
        server.process.thaw();
    }
}

/// The disk of a primary is full: it refuses all writes, and `PING`, until a replica replaces it or a snapshot succeeds.
pub(super) fn failed_save(run: &mut Run) {
    let Some((group, member)) = victim(run, true) else {
        return;
    };
    let lasts_ms = run.chance.within(1_000, 12_000);
    run.say(format!("the primary of {} cannot save for {lasts_ms} ms", name(run, (group, member))));
    let address = run.take_away(group, member);
    run.fleet.groups[group].members[member].block_snapshots(true);
    run.pass(lasts_ms);
    if let Some(server) = run.fleet.server(address) {
        server.block_snapshots(false);
    }
    // As a replica it ends itself when it cannot save what it gets (Redis 7.0), and its service manager starts it again.
    run.fleet.start(&[address]);
}

/// Whether an instance has what is written now. An older release cannot load the data of a newer primary, and a new copy shows its link
/// as up for a second before it is sent the first write.
fn gets_writes(run: &Run, group: usize, member: usize) -> bool {
    let members = &run.fleet.groups[group].members;
    let Some(link) = members[member].fact("replication", "master_link_status") else {
        return true;
    };
    let offset = |member: usize, name| members[member].fact("replication", name)?.parse::<u64>().ok();
    let primary = run.fleet.primary(group);
    let written = primary.and_then(|primary| offset(primary, "master_repl_offset"));
    let has_all = || {
        last(PAUSE_MS);
        offset(member, "slave_repl_offset") >= written
    };
    link == "up" && (0..COPIED_MS / PAUSE_MS).any(|_| has_all())
}

/// Everything loses power, and comes back: first the nodes, then the hosts in any order. Of each group some instance has a snapshot that
/// is newer than those of the others: it must become the primary. Nodes that are back later than Redis cannot keep a replica with the
/// newest snapshot from copying an older one.
pub(super) fn power_cut(run: &mut Run) {
    for group in 0..run.fleet.groups.len() {
        let one = &run.fleet.groups[group];
        let has_copy = |member: &usize| gets_writes(run, group, *member);
        let mut copies: Vec<usize> = (0..one.members.len()).filter(has_copy).collect();
        // The primary stays in its region if there is another copy.
        let region = |member: usize| region_of(one.members[member].ip());
        let home = run.fleet.primary(group).map(region);
        let at_home = |member: &usize| Some(region(*member)) == home;
        if copies.iter().filter(|member| at_home(member)).count() > 1 {
            copies.retain(at_home);
        }
        if copies.is_empty() {
            run.books.forgiven.insert(group, 0);
            continue;
        }
        let member = *run.chance.pick(&copies);
        // An append-only file has everything.
        if one.options.is_empty() {
            // Snapshots of Redis 6.2 do not show which is newer.
            let is_old = one.members.iter().any(|member| member.release == Release::Redis6);
            let from = if is_old { 0 } else { ms().saturating_sub(REPLICATED_MS) };
            run.books.forgiven.insert(group, from);
            one.members[member].call(&["SAVE"]);
        }
    }
    for server in &run.fleet.joined.servers {
        server.call(&["SAVE"]);
    }
    run.books.may_lose_increments = true;
    last(WRITES_MS);
    run.say("everything loses power".to_owned());
    run.fleet.nodes.iter_mut().for_each(|node| node.process.kill());
    let members = run.fleet.groups.iter_mut().flat_map(|group| &mut group.members);
    members
        .chain(run.fleet.shards.iter_mut().flat_map(|shards| &mut shards.servers))
        .chain(&mut run.fleet.joined.servers)
        .for_each(|member| member.process.kill());
    run.fleet.nodes.iter_mut().for_each(Node::start);
    run.fleet.nodes.iter_mut().for_each(|node| node.wait_ready());
    run.meanwhile();
    let mut hosts = run.fleet.hosts.clone();
    while !hosts.is_empty() {
        // The first replica that asks an old primary for a copy gets it after 5 s, and with it all that have come by then: the
        // newest snapshot must be back some time before.
        last(run.chance.within(0, 500));
        let place = run.chance.index(hosts.len());
        let host = hosts.swap_remove(place);
        let servers = run.fleet.on_host(host.ip).into_iter();
        let addresses: Vec<SocketAddr> = servers.map(|(group, member)| run.take_away(group, member)).collect();
        run.fleet.launch(&addresses);
        run.fleet.launch_others(host.ip);
    }
}
