//! The world before its first event: instances, and what the cluster knows of them.

use std::collections::BTreeMap;
use std::sync::Arc;

use cfgserver_maintenance::fleet::{FleetPlanInput, InstancePlanInfo, plan};
use cfgserver_maintenance::planned_work::{JoinRequirements, JoiningInstances};
use cfgserver_model::{
    Address, ClusterId, FailoverRegion, GroupMode, GroupName, HostName, IdentityPolicy, InstanceFiles, Lineage,
    NodeRole, Setting,
};
use cfgserver_state::{AppliedFile, Command, FleetChange, LEVEL, ReplicatedMember, SharedSetting, State};

use super::group_name;
use crate::clients::Layout;
use crate::core::{Core, START};
use crate::log::Members;
use crate::node::{WALL, peer};
use crate::redis::{Replica, Server};
use crate::settings::{AcceptLoss, Work};
use crate::{keepers, pool};

/// Instances without a group, for each group; and the last part of the first one's address.
pub(crate) const SPARES: usize = 3;
pub(crate) const SPARES_FROM: usize = 101;

pub(crate) fn make_instances(core: &mut Core) {
    for (ordinal, group) in core.settings.groups.clone().iter().enumerate() {
        let lineage = core.fleet.new_data_set(10);
        let letter = char::from(b'A' + ordinal as u8);
        let mut primary = None;
        for member in 0..=group.replicas {
            let address: Address = format!("10.0.{ordinal}.{}:6379", member + 1).parse().unwrap();
            let mut server = Server::new(format!("{letter}{member}"), address, Some(ordinal), lineage);
            server.version = core.settings.version;
            // Some are farther away than others: who has most of the data is a question.
            server.lag_ms = core.settings.lag_ms * if member == 1 { 4 } else { 1 };
            server.sync_ms = core.settings.sync_ms;
            server.load_ms = core.settings.load_ms;
            server.appends = core.settings.appends;
            server.offset = 1_000;
            if let Some(workloads) = core.settings.workloads {
                core.fleet.workload = workloads.workload;
                server.saves = workloads.saves;
                server.save_every_ms = workloads.save_every_ms;
                server.delays_full_sync = workloads.delays_full_sync;
                server.host = workloads.has_names.then(|| format!("{}.test", server.name.to_lowercase()));
            }
            server.started_at = START - 1_000_000;
            if core.settings.has_odd_instances {
                server.no_config_file = core.chance.permille(60);
                server.no_config_command = core.chance.permille(40);
                server.no_pause_command = server.no_config_command && core.chance.permille(900);
            }
            if core.settings.confirming > 0 {
                // The setting needs CONFIG, and a configuration file that can be written unless `cfgserver run` starts the instance.
                core.fleet.shows_lag = true;
                (server.no_config_command, server.no_pause_command) = (false, false);
                server.no_config_file = core.settings.is_supervised;
            }
            if core.settings.syncs_always {
                server.settings.insert("appendfsync".to_owned(), "always".to_owned());
            }
            if member > 1 && core.chance.permille(80) {
                let lowest = u32::from(!core.settings.has_odd_instances);
                server.priority = *core.chance.pick(&[lowest, 10, 200]);
            }
            if let Some((address, index)) = primary {
                server.follows = Some(address);
                server.saved_follows = Some(address);
                server.replica = Replica::Up { from: index, stalled: None };
            }
            let index = core.fleet.add(server);
            if primary.is_none() {
                primary = Some((address, index));
            }
        }
        if core.settings.work.moves_groups() || core.settings.splits_group() {
            make_spares(core, ordinal);
        }
    }
}

/// Instances that belong to no group yet. One of them holds other data.
pub(crate) fn make_spares(core: &mut Core, ordinal: usize) {
    for spare in 0..SPARES {
        let address: Address = format!("10.0.{ordinal}.{}:6379", SPARES_FROM + spare).parse().unwrap();
        let letter = char::from(b'a' + ordinal as u8);
        let lineage = core.fleet.new_data_set(5);
        let mut server = Server::new(format!("{letter}{spare}"), address, None, lineage);
        server.version = core.settings.version;
        server.lag_ms = core.settings.lag_ms;
        server.sync_ms = core.settings.sync_ms;
        server.load_ms = core.settings.load_ms;
        server.appends = core.settings.appends;
        server.started_at = START - 1_000_000;
        if spare == 0 {
            server.offset = 300;
        }
        core.fleet.add(server);
    }
}

/// What the cluster knows before the first event.
pub(super) fn found(core: &mut Core) {
    found_groups(core);
    if core.settings.has_regions {
        found_regions(core);
    }
    let request = match core.settings.work {
        Work::Split => Some(pool::request(false)),
        Work::Merges => Some(Layout::Apart.request(&core.settings).to_string()),
        Work::Pool => Some(pool_request(core.settings.groups.len(), 1)),
        _ => None,
    };
    if let Some(request) = request {
        core.found(apply_first(&core.log.state(), &request), WALL + START);
    }
}

/// The first `apply`, before any instance was seen.
fn apply_first(state: &State, request: &str) -> Command {
    let none = FleetPlanInput {
        seeds: &BTreeMap::new(),
        cluster_nodes: &BTreeMap::new(),
        joined: &BTreeMap::new(),
        keepers: &[],
        node_options: &BTreeMap::new(),
        wall: state.header().now,
        new_instances: &BTreeMap::new(),
        admission: &Default::default(),
        keys: &|_| None,
        joining_instances: &JoiningInstances::new(),
        data: &|_| JoinRequirements::default(),
        samples: &BTreeMap::new(),
        merges: &BTreeMap::new(),
        agentless_proxies: &|_| BTreeMap::new(),
        forks: &|_| BTreeMap::new(),
        ejecting_proxies: &|_| Vec::new(),
        proxies_with_newer_ring: &|_, _| Vec::new(),
        client_lists: &|_| Default::default(),
        sentinels: &BTreeMap::new(),
        instance: &|_, _| InstancePlanInfo::default(),
    };
    let (plan, change) = plan(state, &serde_json::from_str(request).unwrap(), &none);
    assert_eq!(plan.refused, [], "the first apply");
    let change = Box::new(change);
    Command::ApplyFleet { change }
}

/// The primary of each group is in bj. The others are in nj, but for the fourth.
fn found_regions(core: &mut Core) {
    let hosts = |are_here: fn(&&usize) -> bool, is_home: bool| -> Vec<String> {
        let hosts = (0..core.settings.groups.len()).flat_map(|group| {
            let members = [1, 2, 3, 4, 5].into_iter().filter(move |member| are_here(&member));
            let members = members.map(move |member| format!("10.0.{group}.{member}/32"));
            members.chain(keepers::hosts(group, is_home))
        });
        hosts.collect()
    };
    let file = AppliedFile {
        zones: BTreeMap::from([
            ("a".to_owned(), hosts(|member| [1, 4].contains(*member), true)),
            ("n".to_owned(), hosts(|member| [2, 3, 5].contains(*member), false)),
        ]),
        regions: BTreeMap::from([("bj".to_owned(), vec!["a".to_owned()]), ("nj".to_owned(), vec!["n".to_owned()])]),
        ..AppliedFile::default()
    };
    let change = FleetChange { file: Some(file), ..FleetChange::default() };
    core.found(Command::ApplyFleet { change: Box::new(change) }, WALL + START);
}

fn found_groups(core: &mut Core) {
    let wall = WALL + START;
    core.found(
        Command::Found {
            protected: false,
            defaults: Default::default(),
            level: 0,
            cluster: ClusterId("c".repeat(32).as_str().into()),
        },
        wall,
    );
    core.found(Command::Raise { level: LEVEL }, wall);
    let nodes: Members = (1..=core.settings.nodes).map(|id| (id, peer(id, NodeRole::Voter))).collect();
    core.log.members = nodes.clone();
    core.found(Command::Nodes { nodes }, wall);
    for (ordinal, group) in core.settings.groups.clone().iter().enumerate() {
        let primary: Address = format!("10.0.{ordinal}.1:6379").parse().unwrap();
        let name = group_name(ordinal);
        core.found(
            Command::Monitor { host: None, name: name.clone(), primary, quorum: group.quorum, settings: Vec::new() },
            wall,
        );
        if core.settings.warm {
            // Before the identity is strict.
            learn(core, &name, ordinal, wall);
        }
        name_members(core, &name, wall);
        let mut settings = vec![
            Setting::DownAfterMs(group.down_after_ms),
            Setting::FailoverTimeoutMs(group.failover_timeout_ms),
            Setting::ParallelSyncs(group.parallel_syncs),
            Setting::RefusedAfterMs(group.refused_after_ms),
            Setting::RebootDownAfterMs(group.reboot_down_after_ms),
            Setting::Identity(if group.strict { IdentityPolicy::Strict } else { IdentityPolicy::Open }),
            Setting::FailoverRegion(FailoverRegion::Any),
            Setting::Mode(if group.observe { GroupMode::Observe } else { GroupMode::Manage }),
        ];
        if group.busy_down_after_ms > 0 {
            settings.push(Setting::BusyDownAfterMs(group.busy_down_after_ms));
        }
        if let Some(workloads) = core.settings.workloads {
            match workloads.accept_loss {
                AcceptLoss::Unset => {}
                AcceptLoss::AfterMs(ms) => settings.push(Setting::AcceptLossAfterMs(Some(ms))),
                AcceptLoss::Never => settings.push(Setting::AcceptLossAfterMs(None)),
            }
            settings.push(Setting::ConfigRewrite(workloads.rewrites_config));
        }
        settings
            .extend((core.settings.confirming > 0).then_some(Setting::ConfirmingReplicas(core.settings.confirming)));
        core.found(Command::Set { name: name.clone(), settings }, wall);
    }
}

/// Records the host names of the members that have one.
fn name_members(core: &mut Core, name: &GroupName, wall: u64) {
    let state = core.log.state();
    let group = state.group_named(name.as_str()).unwrap();
    let host = |address: &Address| {
        let host = core.fleet.servers[core.fleet.at(*address)?].host.as_ref()?;
        Some((*address, HostName::new(host).unwrap()))
    };
    let hosts: BTreeMap<Address, HostName> = group.members.keys().filter_map(host).collect();
    if hosts.is_empty() {
        return;
    }
    let settings = vec![SharedSetting::ResolveHostnames(true), SharedSetting::AnnounceHostnames(true)];
    core.found(Command::Share { settings }, wall);
    let (group, on) = (group.id, core.log.state().group(group.id).unwrap().version);
    core.found(Command::Name { group, on, hosts }, wall);
}

/// What an operator sends to have all groups in one pool, the first one with this weight. With an even one, instances also get a
/// setting.
pub(crate) fn pool_request(groups: usize, weight: u64) -> String {
    let server = |group| {
        let (name, weight) = (group_name(group), if group == 0 { weight } else { 1 });
        format!(r#"{{"name":"server{group}","weight":{weight},"group":"{name}"}}"#)
    };
    let servers: Vec<String> = (0..groups).map(server).collect();
    let pools = format!(r#"{{"sigma":{{"servers":[{}]}}}}"#, servers.join(","));
    let defaults = match weight % 2 {
        0 => format!(r#""defaults":{{"redis":{{"timeout":"{weight}"}}}},"#),
        _ => String::new(),
    };
    format!(r#"{{"fleet":{{{defaults}"pools":{pools}}},"apply":true,"allow-key-moves":["sigma"]}}"#)
}

pub(super) fn learn(core: &mut Core, name: &GroupName, ordinal: usize, wall: u64) {
    let state = core.log.state();
    let group = state.group_named(name.as_str()).unwrap();
    let lineage = |lineage: u32| Lineage { replid: format!("{lineage:040x}").into(), replid2: None };
    let has_ids = !core.settings.version.starts_with('2');
    let own = core.fleet.servers.iter().filter(|server| server.home == Some(ordinal));
    let members: BTreeMap<Address, ReplicatedMember> = own
        .map(|server| {
            let info = ReplicatedMember {
                run_id: Some(server.run_id()),
                lineage: has_ids.then(|| lineage(server.lineage)),
                synced: true,
                non_empty: true,
                quarantine: None,
                priority: None,
                joining: false,
                reads: None,
                old: None,
                promoted: false,
                ephemeral: false,
                missed: None,
                cutoff: None,
                files: (!server.no_config_command).then(|| {
                    Arc::new(InstanceFiles {
                        config_file: (!server.no_config_file).then(|| server.config_file().into()),
                        dir: server.files.dir.as_str().into(),
                    })
                }),
            };
            (server.address, info)
        })
        .collect();
    let command = Command::Learn { group: group.id, on: group.version, members };
    core.found(command, wall);
}
