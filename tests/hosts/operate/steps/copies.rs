//! Instances that are no good copies: too small, restarted without their role, or others at the same address.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use cfgserver_test_support::client::Value;

use crate::moment::within;
use crate::operate::checks::MISSING;
use crate::operate::clients::look;
use crate::operate::design::{has_writer, region_of};
use crate::operate::run::Run;

/// Less than any server uses: as a primary it would delete all keys.
const TOO_SMALL: &str = "1mb";
/// Writes to a second primary.
const BY_HAND: usize = 5;
/// Longer than the nodes need to make a second primary a replica.
const REPAIRED: Duration = Duration::from_secs(20);
/// Keys of a stranger.
const THEIRS: i64 = 100;
const THEIR_KEYS: &str = "for key = 1, 100 do redis.call('SET', 'theirs:' .. key, key) end";

/// Some group, its primary and one of its replicas.
fn draw(run: &mut Run) -> Option<(usize, usize, SocketAddr)> {
    let group = run.chance.index(run.fleet.groups.len());
    let primary = run.fleet.primary(group)?;
    let size = run.fleet.groups[group].members.len();
    if size < 2 {
        return None;
    }
    let replica = (primary + 1 + run.chance.index(size - 1)) % size;
    let address = run.fleet.groups[group].members[replica].address;
    run.say(format!("it is {address}, a replica of {}", run.fleet.groups[group].name));
    Some((group, primary, address))
}

/// A replica has too little memory for the data when the primary dies. It is promoted only if its region has no other replica.
pub(super) fn too_small(run: &mut Run) {
    let Some((group, primary, replica)) = draw(run) else {
        return;
    };
    let Some(server) = run.fleet.server(replica) else {
        return;
    };
    if server.fact("replication", "role").as_deref() != Some("slave") {
        // A former primary that is cut off has writers of its own, and drops their keys.
        return;
    }
    let names = ["maxmemory", "maxmemory-policy"];
    let Some(before) = names.map(|name| server.setting(name)).into_iter().collect::<Option<Vec<String>>>() else {
        return;
    };
    server.call(&["CONFIG", "SET", "maxmemory-policy", "allkeys-lru"]);
    server.call(&["CONFIG", "SET", "maxmemory", TOO_SMALL]);
    let away_ms = run.chance.within(0, 8_000);
    let evicted = fact(run, replica, "stats", "evicted_keys");
    let has_evicted = |run: &mut Run| {
        fact(run, replica, "stats", "evicted_keys").is_some_and(|keys| keys != "0" && Some(keys) != evicted)
    };
    let better = replicas_beside(run, (group, primary), replica);
    let dead = run.take_away(group, primary);
    run.fleet.groups[group].members[primary].process.kill();
    run.pass(away_ms);
    for (other, process) in better {
        if has_evicted(run) && fact(run, other, "server", "run_id") == Some(process) {
            run.violate(format!("{replica} was promoted in place of {other}, and drops keys"));
        }
    }
    run.fleet.start(&[dead]);
    // An operator gives it more memory later.
    run.meanwhile();
    for (name, value) in names.into_iter().zip(before) {
        run.todo.set(replica, name, value);
    }
    run.todo.set_back(&mut run.fleet);
    if has_evicted(run) || run.fleet.groups[group].members.len() == 2 {
        // No instance could keep all: the primary's snapshot is left, or what fits into the last copy, whichever has more keys.
        run.books.forgiven.insert(group, 0);
    }
}

/// The replicas in sync in the region of a primary, other than `except`, with their run ids.
fn replicas_beside(run: &mut Run, (group, primary): (usize, usize), except: SocketAddr) -> Vec<(SocketAddr, String)> {
    let region = |address: SocketAddr| match address.ip() {
        IpAddr::V4(ip) => region_of(ip),
        IpAddr::V6(_) => None,
    };
    let addresses = Vec::from_iter(run.fleet.groups[group].members.iter().map(|member| member.address));
    let home = region(addresses[primary]);
    let beside = addresses.into_iter().filter(|address| *address != except && region(*address) == home);
    let in_sync = beside.filter_map(|address| {
        fact(run, address, "replication", "master_link_status").filter(|status| status == "up")?;
        Some((address, fact(run, address, "server", "run_id")?))
    });
    in_sync.collect()
}

fn fact(run: &mut Run, address: SocketAddr, section: &str, name: &str) -> Option<String> {
    run.fleet.server(address)?.fact(section, name)
}

/// Somebody promotes a replica by mistake, and a client writes there. The nodes make it a replica again and count these writes, or
/// leave it alone and name it.
pub(super) fn second_primary(run: &mut Run) {
    let Some((group, primary, replica)) = draw(run) else {
        return;
    };
    let published = run.fleet.groups[group].members[primary].address;
    // A server that is split has only keys that proxies sent there.
    let writes = if has_writer(&run.fleet.groups[group]) { BY_HAND } else { 0 };
    let Some(server) = run.fleet.server(replica) else {
        return;
    };
    server.call(&["REPLICAOF", "NO", "ONE"]);
    let written = (0..writes).filter(|_| matches!(server.call(&["RPUSH", "by-hand", "1"]), Some(Value::Integer(_))));
    let written = written.count();
    let process = server.fact("server", "run_id");
    run.say(format!("it took {written} writes"));
    run.meanwhile();
    let is_replica = within(REPAIRED, || {
        let server = run.fleet.server(replica)?;
        (server.fact("replication", "role")? == "slave").then(|| server.fact("server", "run_id"))?
    });
    // Another step may have stopped its host.
    let role = run.fleet.server(replica).and_then(|server| server.fact("replication", "role"));
    let is_primary = role.is_some_and(|role| role == "master");
    if is_replica.is_some() {
        // One that was restarted meanwhile is a replica by its own file: no node could count before.
        if is_replica == process {
            *run.books.by_hand.entry(group).or_default() += written;
        }
    } else if is_primary && run.fleet.published(&run.fleet.groups[group].name) == Some(published) {
        // A node that is cut off from the replica cannot know.
        let glances = Vec::from_iter(run.fleet.nodes.iter().filter_map(|node| look(node.address())));
        if !glances.iter().any(|glance| glance.problems().contains(&replica.to_string())) {
            run.violate(format!("{replica} is a second primary, and the status does not say so"));
        }
        if let Some(server) = run.fleet.server(replica) {
            server.call(&["REPLICAOF", &published.ip().to_string(), &published.port().to_string()]);
        }
    }
}

/// A container restarts with the configuration that it had at first: a replica is a master again.
pub(super) fn forgets_role(run: &mut Run) {
    let Some((group, _, address)) = draw(run) else { return };
    let member = run.fleet.groups[group].place_of(address).unwrap_or(0);
    run.take_away(group, member);
    if let Some(server) = run.fleet.server(address) {
        server.stop();
        server.forget();
    }
    run.meanwhile();
    run.fleet.start(&[address]);
    // Its settings are gone, too.
    run.todo.apply(&[]);
}

/// A replica is gone for a while, and its address belongs to a server of others. That one keeps its keys.
pub(super) fn stranger(run: &mut Run) {
    let Some((group, _, address)) = draw(run) else { return };
    let member = run.fleet.groups[group].place_of(address).unwrap_or(0);
    run.take_away(group, member);
    let server = &mut run.fleet.groups[group].members[member];
    server.stop();
    let mut stranger = server.stranger(&run.fleet.programs);
    stranger.call(&["EVAL", THEIR_KEYS, "0"]);
    let lasts_ms = run.chance.within(5_000, 15_000);
    run.pass(lasts_ms);
    let keys = stranger.call(&["DBSIZE"]);
    let role = stranger.fact("replication", "role").unwrap_or_default();
    if keys != Some(Value::Integer(THEIRS)) {
        run.violate(format!("of {THEIRS} keys of a server of others at {address}, some are {MISSING}: {keys:?}"));
    } else if role != "master" {
        run.violate(format!("a server of others at {address} was made a {role}"));
    }
    stranger.stop();
    run.fleet.start(&[address]);
}
