//! A server of a pool gets a group of its own, while proxies write; or an operator cancels that.

use std::time::Duration;

use super::applies::{new_instances, plan_and_apply};
use super::merges::await_pool;
use crate::moment::within;
use crate::node::Node;
use crate::operate::design::{CONFIRMING_REPLICAS, SPLIT_POOL};
use crate::operate::fleet::{Group, published_by};
use crate::operate::merges::place_of;
use crate::operate::run::Run;

/// All nodes have applied an entry by then.
const APPLIED: Duration = Duration::from_secs(3);

/// Writes the servers into the file that `cfgserver split` prints; returns the group that is split, and the new one.
fn write_servers(run: &mut Run) -> Option<(String, Group)> {
    if run.fleet.merge.is_some() && !await_pool(run) {
        return None;
    }
    let pool = run.fleet.file.pools.get(SPLIT_POOL)?;
    let (server, old) = run.chance.pick(&pool.servers).clone();
    let like = place_of(&run.fleet, &old)?;
    let access = run.fleet.groups[like].access.clone();
    let members = new_instances(run, like, &access);
    let addresses: Vec<String> = members.iter().map(|member| member.address.to_string()).collect();
    let line = ["split", SPLIT_POOL, "--server", &server, "--instances", &addresses.join(",")];
    let printed = run.fleet.command(&line);
    if printed.code != 0 {
        // Each split of a modula pool doubles its servers, and the length of their names.
        if run.is_alone() && !printed.said().contains("become too long") {
            run.violate(format!("{server} cannot be split: {}", printed.said()));
        }
        return None;
    }
    let mut new = None;
    for line in printed.output.lines() {
        let mut words = line.split('"');
        let Some(name) = words.nth(1).map(str::to_owned) else {
            continue;
        };
        let group = if line.contains("instances = ") {
            new.insert(format!("{SPLIT_POOL}-{name}")).clone()
        } else {
            words.nth(1)?.to_owned()
        };
        // After a merge, the split moves servers that the pool has already.
        let servers = &mut run.fleet.file.pools.get_mut(SPLIT_POOL)?.servers;
        match servers.iter_mut().find(|(known, _)| *known == name) {
            Some((_, known)) => *known = group,
            None => servers.push((name, group)),
        }
    }
    let group = Group { name: new?, access, members, options: String::new() };
    run.fleet.file.add(&group);
    // The new half keeps the protection, and the manual says to copy that to the file.
    let protection = run.fleet.file.groups[&old].section.settings.get(CONFIRMING_REPLICAS).cloned();
    let settings = &mut run.fleet.file.groups.get_mut(&group.name)?.section.settings;
    settings.extend(protection.map(|value| (CONFIRMING_REPLICAS.to_owned(), value)));
    run.say(format!("{old} parts with half of its keys: {}", group.name));
    Some((old, group))
}

fn add(run: &mut Run, group: Group) {
    run.clients.write(&group);
    run.fleet.groups.push(group);
}

pub(super) fn split(run: &mut Run) {
    let Some((_, group)) = write_servers(run) else { return };
    add(run, group);
    plan_and_apply(run, &[]);
}

/// The operator thinks better of it. Where the halves have parted already, it goes on.
pub(super) fn cancel(run: &mut Run) {
    let before = run.fleet.file.pools[SPLIT_POOL].servers.clone();
    let Some((old, group)) = write_servers(run) else { return };
    run.fleet.write_file();
    let servers = |run: &Run| run.fleet.file.pools[SPLIT_POOL].servers.clone();
    let written = servers(run);
    let begun = run.command(&["apply", "fleet.toml", "--yes", "--no-wait"]);
    let lasts_ms = run.chance.within(0, 4_000);
    run.pass(lasts_ms);
    let cancelled = run.command(&["maintenance", "cancel", &old]);
    run.say(format!("begun with {}, cancelled with {}", begun.code, cancelled.said()));
    // When the halves have parted for long, nothing is left to cancel. Some nodes may be behind.
    // The name of a merged group still leads to the group that is split.
    let has_parted = |node: &Node| published_by(node, &group.name).is_some_and(|at| group.place_of(at).is_some());
    let is_gone = || (!run.fleet.nodes.iter().any(has_parted)).then_some(());
    let is_cancelled = cancelled.code == 0 && within(APPLIED, is_gone).is_some();
    if is_cancelled && servers(run) != written {
        // The lines of another split are made from these, and must stay in the file: both begin.
        add(run, group);
        return plan_and_apply(run, &["--overwrite"]);
    }
    if is_cancelled {
        // Its lines go out of the file again; what other steps have written meanwhile stays.
        run.fleet.file.pools.entry(SPLIT_POOL.to_owned()).or_default().servers = before;
        run.fleet.file.groups.remove(&group.name);
        let place = place_of(&run.fleet, &old).unwrap_or(0);
        for mut member in group.members {
            member.stop();
            run.todo.leaves(place, member.address);
        }
    } else {
        add(run, group);
    }
    plan_and_apply(run, &[]);
}
