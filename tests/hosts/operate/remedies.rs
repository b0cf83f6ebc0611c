//! What the product leaves to a person, and what the operator of a run does about it.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use serde_json::Value as Json;

use super::clients::look;
use super::design::{CONFIRMING_REPLICAS, SPLIT_POOL};
use super::fleet::{Fleet, Group};
use super::joined;
use super::merges::Merge;
use super::operator;
use super::run::Run;
use super::server::Server;
use crate::moment::{last, ms};

/// Instances write a snapshot every five minutes, and a round ends within some more.
const SNAPSHOT_MS_MAX: u64 = 480_000;
const READING_MS: u64 = 1_000;
/// The refusal of `apply` for a new group with two masters follows their addresses.
const TWO_MASTERS: &str = " have data or replicas, and neither replicates from the other";
/// The refusal of `apply` for a new group with a replica of something else follows that replica's address.
const FOLLOWS_STRANGER: &str = " a primary first, or a replica of the listed primary";

/// Does what a complaint, or the refusal of a command, calls for.
pub(crate) fn apply(run: &mut Run, complaint: &str) {
    look_after(&mut run.fleet, complaint);
    for group in run.books.forgiven.keys() {
        take_only_keys(&run.fleet, *group, complaint);
        end_futile_wait(&run.fleet, *group, complaint);
    }
    for group in run.books.forgiven.keys().chain(&run.books.repaired) {
        give_up_held(&mut run.fleet, *group, complaint);
    }
    if run.restored_at.is_some_and(|at| ms() < at + SNAPSHOT_MS_MAX) {
        take_back_forgotten(&mut run.fleet, complaint);
    }
    if run.books.is_restored {
        attach_to_primary(run, complaint);
        name_primaries(run, complaint);
        repeat_merge(run, complaint);
        prune_merged(run, complaint);
    }
    if let Some(since) = run.books.takeover_forgotten_since() {
        for (second, primary) in second_primaries(&run.fleet, complaint) {
            // The status shows what the nodes saw a moment ago.
            let server = run.fleet.server(second);
            let Some(server) = server.filter(|server| server.fact("replication", "role").as_deref() == Some("master"))
            else {
                continue;
            };
            server.call(&["REPLICAOF", &primary.ip().to_string(), &primary.port().to_string()]);
            run.books.came_back.insert(second, since);
            run.say(format!("{second} is made a replica of {primary} by hand"));
        }
    }
}

/// The backup is older than a group, whose replica still follows a keeper. After a power cut, no replication id ties it to its primary.
fn attach_to_primary(run: &mut Run, complaint: &str) {
    for (at, _) in complaint.match_indices(FOLLOWS_STRANGER) {
        let Some(replica) = complaint[..at].rsplit(' ').next().and_then(|word| word.parse().ok()) else {
            continue;
        };
        let groups = run.fleet.groups.iter().filter(|group| group.place_of(replica).is_some());
        let mut members = groups.flat_map(|group| &group.members);
        let primary = members.find(|member| member.fact("replication", "role").as_deref() == Some("master"));
        if let Some((primary, server)) = primary.map(|member| member.address).zip(run.fleet.server(replica)) {
            server.call(&["REPLICAOF", &primary.ip().to_string(), &primary.port().to_string()]);
            run.say(format!("{replica} is made a replica of {primary} by hand"));
        }
    }
}

/// Restored nodes know nothing of this round's merge, and refuse it: it is done, or it has left copies in its target.
fn repeat_merge(run: &mut Run, complaint: &str) {
    let Some(merge) = run.fleet.merge.filter(|_| complaint.contains("cannot be merged into")) else { return };
    if run.fleet.groups[merge.source].members.iter().all(Server::is_detached) {
        run.todo.apply(&["--allow-key-moves", SPLIT_POOL]);
    } else if complaint.contains("--drop-foreign-keys") {
        run.todo.apply(&["--drop-foreign-keys"]);
    }
}

/// The backup is older than a merge, so the nodes miss the instances of a group that the fleet file no longer has.
fn prune_merged(run: &mut Run, complaint: &str) {
    if !complaint.contains(SPLIT_POOL) {
        return;
    }
    let plan: Json =
        serde_json::from_str(&run.fleet.command(&["plan", "fleet.toml", "--json"]).output).unwrap_or_default();
    if let Some(unlisted) = plan["unlisted"].as_array().filter(|unlisted| !unlisted.is_empty()) {
        // A group that protects its writes is not pruned before it has given that up.
        for name in unlisted.iter().filter_map(|entry| entry.as_str()?.strip_prefix("group ")) {
            let words = ["SENTINEL", "SET", name, CONFIRMING_REPLICAS, "0"];
            run.fleet.nodes.iter().find_map(|node| operator::ask(node, &words));
        }
        let done = run.fleet.apply(&["--prune", &unlisted.len().to_string()]);
        run.say(format!("{} is pruned: exit code {}", plan["unlisted"], done.code));
    }
}

/// Instances of a group that protects its writes have restarted as replicas of nothing, and restored nodes have no proof of
/// which has the confirmed ones. Runs the command that the status proposes; those writes are checked as usual.
fn name_primaries(run: &mut Run, complaint: &str) {
    for place in 0..run.fleet.groups.len() {
        let Group { name, members, .. } = &run.fleet.groups[place];
        let is_replica = |member: &Server| member.fact("replication", "role").as_deref() == Some("slave");
        // `cfgserver run` starts an instance as a replica of nothing while the leader is in doubt about the primary.
        let needs_operator = members.iter().all(is_replica) || members.iter().any(Server::is_detached);
        if !run.fleet.protects_writes(place) || !complaint.contains(name) || !needs_operator {
            continue;
        }
        let status = run.fleet.command(&["status", name]).said();
        let advice = status.split_once("the nodes were restored").map(|(_, advice)| advice);
        let proposed =
            advice.and_then(|advice| advice.split_once("--allow-old-data --to ")?.1.split_whitespace().next());
        if let Some(address) = proposed {
            let done = run.fleet.command(&["failover", name, "--allow-old-data", "--to", address, "--yes"]);
            run.say(format!("{address} is named the primary of {name} by hand: exit code {}", done.code));
        }
    }
}

/// Restored nodes know nothing of a takeover whose lost region has not been repaired yet, and both regions have a master with writes.
/// Returns the masters that the product names for that, each with the one that stays.
fn second_primaries(fleet: &Fleet, complaint: &str) -> Vec<(SocketAddr, SocketAddr)> {
    let mut found = Vec::new();
    let glance = fleet.nodes.iter().find_map(|node| look(node.address()));
    for second in glance.map_or_else(Vec::new, |glance| glance.instances("promoted-elsewhere")) {
        let group = fleet.groups.iter().find(|group| group.place_of(second).is_some());
        found.extend(group.and_then(|group| Some((second, fleet.published(&group.name)?))));
    }
    // The backup is older than these groups.
    for (at, _) in complaint.match_indices(TWO_MASTERS) {
        let mut named = complaint[..at].rsplit(' ').step_by(2).map(|word| word.parse().ok());
        found.extend(named.next().flatten().zip(named.next().flatten()));
    }
    found.retain(|(second, primary)| second != primary);
    found
}

/// All instances of a group that protects its writes are back, but some have restarted and cannot show what they confirmed. Only a
/// person ends that wait.
fn end_futile_wait(fleet: &Fleet, group: usize, complaint: &str) {
    let Group { name, members, .. } = &fleet.groups[group];
    if !fleet.protects_writes(group) || !complaint.contains(name) || !members.iter().all(Server::replies) {
        return;
    }
    let status = fleet.command(&["status", name]).said();
    if status.contains("has restarted") && status.contains("--allow-old-data --to") {
        fleet.command(&["failover", name, "--allow-old-data", "--yes"]);
    }
}

/// A group has lost all its data, and clients have written to its former primary since: the status leaves that to a person.
fn take_only_keys(fleet: &Fleet, group: usize, complaint: &str) {
    let name = &fleet.groups[group].name;
    let stray = complaint.strip_prefix(&format!("{name}: ")).and_then(|rest| rest.split_once(" is a master"));
    if let Some((address, _)) = stray.filter(|_| fleet.command(&["status", "--json"]).output.contains("\"only-keys\""))
    {
        fleet.command(&["failover", name, "--allow-old-data", "--to", address]);
    }
}

/// A former primary starts with a snapshot from between a backup and its restore. No node knows that replication id any more, so it counts
/// as a server of others, and the status has the command for an operator who knows better.
fn take_back_forgotten(fleet: &mut Fleet, complaint: &str) {
    let Some((name, stray)) = complaint.split_once(" is a master").and_then(|(both, _)| both.split_once(": ")) else {
        return;
    };
    let Ok(address) = stray.parse::<SocketAddr>() else {
        return;
    };
    attach_as_advised(fleet, name, address);
}

/// An instance has returned with data that its group has lost in an accident. The clients have written on, so the operator gives it up.
fn give_up_held(fleet: &mut Fleet, group: usize, complaint: &str) {
    let name = fleet.groups[group].name.clone();
    if !complaint.contains(&name) || !fleet.command(&["status", &name]).output.contains("more than its group has") {
        return;
    }
    for address in Vec::from_iter(fleet.groups[group].members.iter().map(|member| member.address)) {
        attach_as_advised(fleet, &name, address);
    }
}

/// Runs the `REPLICAOF` that the status of a group prints for an instance. Returns whether it prints one.
pub(crate) fn attach_as_advised(fleet: &mut Fleet, name: &str, address: SocketAddr) -> bool {
    let status = fleet.command(&["status", name]).output;
    let command = format!("redis-cli -h {} -p {} REPLICAOF ", address.ip(), address.port());
    let Some(((_, primary), server)) = status.split_once(&command).zip(fleet.server(address)) else {
        return false;
    };
    let primary = primary.split_whitespace().take(2);
    server.call(&Vec::from_iter(["REPLICAOF"].into_iter().chain(primary)));
    true
}

/// Does what a supervisor and an operator do meanwhile: starts instances that have ended by themselves, and upgrades those that only
/// that cures, because a newer release leads by its data, or is to lead. The status names the ones that run. One that had begun to copy
/// the newer release cannot load its snapshot, and does not start any more. Spreads the primaries if the status asks for it.
fn look_after(fleet: &mut Fleet, complaint: &str) {
    if complaint.contains("--fill") {
        fleet.command(&["joined", joined::NAME, "--fill", joined::POOLS[1], "--yes"]);
    }
    fleet.launch_joined();
    for name in fleet
        .shards
        .iter()
        .map(|shards| shards.name)
        .filter(|name| complaint.contains(name) || complaint.contains("redis clusters"))
    {
        let status = fleet.command(&["status", name]).said();
        if status.contains("redis-cluster close") {
            fleet.command(&["redis-cluster", "close", name, "--yes"]);
        }
        if status.contains("To continue: cfgserver maintenance") {
            fleet.command(&["maintenance", "resume", name]);
        }
    }
    let complaint = &with_details(fleet, complaint);
    if complaint.contains("cfgserver balance") {
        fleet.command(&["balance", "--yes"]);
    }
    if let Some(merge) = fleet.merge {
        upgrade_target(fleet, merge, complaint);
    }
    for group in &mut fleet.groups {
        let newest = group.members.iter().map(|member| member.release).max();
        for member in &mut group.members {
            let is_cured = complaint.contains("cannot load the data of")
                && complaint.contains(&format!("{} runs ", member.address));
            if is_cured || complaint.contains(&format!("upgrade {} first", member.address)) {
                member.stop();
            } else if member.process.is_running() {
                continue;
            }
            member.release = newest.unwrap_or(member.release);
            member.start(&fleet.programs);
        }
    }
}

/// The source of a merge was upgraded meanwhile, and the target cannot load its keys. Upgrades one instance, replicas first.
fn upgrade_target(fleet: &mut Fleet, Merge { source, target }: Merge, complaint: &str) {
    let Group { name, members, .. } = &fleet.groups[source];
    let newest = members.iter().map(|member| member.release).max();
    let Some(release) = newest.filter(|_| complaint.contains(&format!(", and {name} "))) else { return };
    let primary = fleet.primary(target);
    let Group { name, members, .. } = &fleet.groups[target];
    let older = (0..members.len()).filter(|member| members[*member].release < release);
    let Some(member) = older.min_by_key(|member| Some(*member) == primary) else { return };
    if Some(member) == primary {
        fleet.command(&["switchover", name, "--yes"]);
    } else {
        let server = &mut fleet.groups[target].members[member];
        server.stop();
        server.release = release;
        server.start(&fleet.programs);
    }
}

/// A complaint with what the commands print that it names: those that show more of a group.
fn with_details(fleet: &Fleet, complaint: &str) -> String {
    let named = complaint.split("cfgserver status ").skip(1);
    let names = named.filter_map(|rest| rest.split([';', ' ', '"', '|']).next());
    let names: BTreeSet<&str> = names.filter(|name| !name.is_empty() && !name.starts_with('-')).collect();
    if !names.is_empty() {
        // People read slowly.
        last(READING_MS);
    }
    let details = names.into_iter().map(|name| fleet.command(&["status", name]).said());
    details.fold(complaint.to_owned(), |all, more| all + " | " + &more)
}
