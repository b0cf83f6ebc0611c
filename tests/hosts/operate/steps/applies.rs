//! Changes of the fleet file: settings, moves, and what follows from a setting that is too low.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use serde_json::Value as Json;

use crate::moment::last;
use crate::network::Host;
use crate::operate::design::{places as places_of, region_of};
use crate::operate::fleet::Group;
use crate::operate::fleet_file::Section;
use crate::operate::releases::Release;
use crate::operate::run::Run;
use crate::operate::server::{Access, Server};
use crate::operate::todo::end_moves;

/// Settings that differ from what the servers have, and harm nobody.
const HARMLESS: [(&str, [&str; 3]); 5] = [
    ("slowlog-max-len", ["128", "256", "512"]),
    ("maxmemory-samples", ["5", "7", "10"]),
    ("repl-backlog-size", ["1048576", "2097152", "4194304"]),
    ("timeout", ["0", "3000", "4000"]),
    ("hz", ["10", "20", "30"]),
];

const REPEATED: u8 = 5;
const PAUSE_MS: u64 = 2_000;

/// Where each group is, and who its primary is.
type Places = BTreeMap<String, Option<SocketAddr>>;

fn places(run: &Run) -> Places {
    let groups = run.fleet.groups.iter();
    groups.map(|group| (group.name.clone(), run.fleet.published(&group.name))).collect()
}

/// Applies the file as an operator does: reads the plan first. What the plan does not have must not change.
pub(super) fn plan_and_apply(run: &mut Run, options: &[&str]) {
    run.fleet.write_file();
    let planned = run.fleet.command(&[&["plan", "fleet.toml", "--json"], options].concat());
    let plan: Json = serde_json::from_str(&planned.output).unwrap_or_default();
    let changes = plan["changes"].as_array().cloned().unwrap_or_default();
    let before = places(run);
    let line = [&["apply", "fleet.toml", "--yes"], options].concat();
    let mut done = run.command(&line);
    // What did not reply for a moment is named, and gets its settings from the next apply. A file of before asks whether it is meant.
    for _ in 0..REPEATED {
        if done.code == 0 || !run.is_alone() {
            break;
        }
        last(PAUSE_MS);
        done = run.fleet.apply(options);
    }
    if done.code == 0 {
        end_moves(run);
    } else if run.is_alone() {
        run.violate(format!("apply ends with {}: {}", done.code, done.said()));
    } else {
        run.todo.apply(options);
    }
    for (group, now) in places(run) {
        let switches = |change: &Json| {
            let is_meant = change["group"] == group.as_str() || change["from"] == group.as_str();
            let is_new_or_gone = matches!(change["change"].as_str(), Some("split-group" | "add-group" | "merge-group"));
            is_meant && (change["switches"] == true || is_new_or_gone)
        };
        let is_announced = changes.iter().any(switches);
        if run.is_alone() && before.get(&group) != Some(&now) && !is_announced {
            run.violate(format!(
                "apply moved the primary of {group} from {:?} to {now:?}, which plan had not announced: {}",
                before.get(&group),
                planned.output
            ));
        }
    }
}

/// A section of the file that is drawn: defaults, a pool or a group, and its name.
fn section(run: &mut Run) -> (String, &mut Section) {
    let file = &mut run.fleet.file;
    let place = run.chance.index(1 + file.pools.len() + file.groups.len());
    let pools = file.pools.iter_mut().map(|(name, pool)| (format!("pool {name}"), &mut pool.section));
    let groups = file.groups.iter_mut().map(|(name, group)| (format!("group {name}"), &mut group.section));
    let mut all = std::iter::once(("defaults".to_owned(), &mut file.defaults)).chain(pools).chain(groups);
    all.nth(place).unwrap()
}

/// One to three harmless settings of Redis change somewhere in the file.
pub(super) fn change_settings(run: &mut Run) {
    for _ in 0..run.chance.within(1, 3) {
        let (name, values) = *run.chance.pick(&HARMLESS);
        let value = *run.chance.pick(&values);
        let (of, section) = section(run);
        section.redis.insert(name.to_owned(), value.to_owned());
        run.say(format!("{of}: {name} {value}"));
    }
}

pub(super) fn settings(run: &mut Run) {
    change_settings(run);
    // More requests than the clients send, so that no pool needs attention.
    let most = run.chance.within(1_000_000, 9_000_000);
    let place = run.chance.index(run.fleet.file.pools.len());
    if let Some((name, pool)) = run.fleet.file.pools.iter_mut().nth(place) {
        let settings = &mut pool.section.settings;
        settings.insert("requests-per-second".to_owned(), most.to_string());
        let line = format!("pool {name}: requests-per-second {most}");
        run.say(line);
    }
    plan_and_apply(run, &[]);
}

/// A group gets another host of the same region for one of its instances.
pub(super) fn move_group(run: &mut Run) {
    let groups: Vec<usize> = (0..run.fleet.groups.len()).filter(|group| !run.fleet.is_merged(*group)).collect();
    let group = *run.chance.pick(&groups);
    let member = run.chance.index(run.fleet.groups[group].members.len());
    let used = run.fleet.hosts_of(group);
    let one = &run.fleet.groups[group];
    let old = &one.members[member];
    let is_free = |host: &&Host| !used.contains(&host.ip) && region_of(host.ip) == region_of(old.ip());
    let free: Vec<Host> = run.fleet.hosts.iter().filter(is_free).cloned().collect();
    if free.is_empty() {
        let name = one.name.clone();
        return run.say(format!("{name} has an instance on each host there"));
    }
    let host = run.chance.pick(&free).clone();
    // A newcomer must not be older than the primary.
    let release = newest(one);
    let port = old.address.port();
    let joins = Server::new(&host, port, release, &one.access, &run.fleet.programs, &one.options);
    let (leaves, to, name) = (old.address, joins.address, one.name.clone());
    run.say(format!("{name} moves from {leaves} to {to}"));
    let instances = &mut run.fleet.file.groups.get_mut(&name).unwrap().instances;
    instances.retain(|address| *address != leaves);
    instances.push(to);
    run.fleet.groups[group].members.push(joins);
    run.fleet.start(&[to]);
    run.todo.leaves(group, leaves);
    plan_and_apply(run, &[]);
}

/// The newest release that a group has.
pub(super) fn newest(group: &Group) -> Release {
    let releases = group.members.iter().map(|member| member.release);
    releases.max().unwrap_or(Release::Redis7)
}

/// New and empty instances on hosts of both regions, for a group that is like another one.
pub(super) fn new_instances(run: &mut Run, like: usize, access: &Access) -> Vec<Server> {
    let fleet = &run.fleet;
    let release = newest(&fleet.groups[like]);
    let ports = fleet.groups.iter().flat_map(|group| &group.members);
    let port = ports.map(|member| member.address.port()).max().unwrap_or_default();
    let port = port.max(run.newest_port) + 1;
    run.newest_port = port;
    let fleet = &run.fleet;
    let hosts = places_of(run.chance.index(fleet.hosts.len()), 2).into_iter();
    let hosts = hosts.map(|host| &fleet.hosts[host]);
    hosts.map(|host| Server::new(host, port, release, access, &fleet.programs, "")).collect()
}

/// A group that nobody had before, with a client of its own.
pub(super) fn new_group(run: &mut Run) {
    let like = run.chance.index(run.fleet.groups.len());
    let number = run.fleet.groups.iter().filter(|group| group.name.starts_with("new-")).count() + 1;
    let access = Access::default();
    let group = Group {
        name: format!("new-{number}"),
        members: new_instances(run, like, &access),
        access,
        options: String::new(),
    };
    run.fleet.file.add(&group);
    run.say(format!("{} is new, with {}", group.name, newest(&group)));
    run.clients.write(&group);
    run.fleet.groups.push(group);
    plan_and_apply(run, &[]);
}
