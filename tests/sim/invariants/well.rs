//! Liveness. When the faults are over and an instance with recent data runs, the group has one primary, all its replicas follow that one,
//! and all nodes agree. `chain` and `paused` check that clients know it and may write.

use cfgserver_model::{Address, AutoFailover, Group, GroupMode, IdentityPolicy, Timestamp};
use cfgserver_state::{Regions, State};

use super::limits::{KNOWN_MS, Limit};
use super::{Scene, brake, nodes};
use crate::redis::{Index, Replica, Server};

/// Data is recent if it lacks the writes of no more than this time, and its replica was connected until this long before the primary died.
const RECENT_MS: u64 = 2_000;

pub(super) fn all_is_well(scene: &dyn Scene) -> Result<(), String> {
    let state = scene.state();
    let leaders = nodes(scene).filter(|node| node.leads.is_some()).count();
    if leaders != 1 {
        return Err(format!("{leaders} nodes lead"));
    }
    for node in nodes(scene).filter(|node| node.member) {
        if !node.caught_up || node.state.revision() != state.revision() {
            return Err(format!("node {} is behind", node.id));
        }
    }
    let mut groups = state.groups();
    groups.try_for_each(|group| group_is_well(scene, group).map_err(|why| format!("{}: {why}", group.name)))
}

/// The longest that a group may be kept waiting by its own settings and by the brake on flapping. `wall` is the earliest clock of a node.
pub(crate) fn lawful_wait_ms(scene: &dyn Scene, wall: Timestamp) -> u64 {
    let wait_ms = |group: &Group| {
        let off_ms = group.config.automatic.remaining_ms(wall).unwrap_or_default();
        let primary = scene.server_at(group.primary);
        let is_dead = primary.is_some_and(|server| !server.running && server.host.is_none());
        let brake_ms = if is_dead { 0 } else { brake::longest_wait_ms(group) };
        let mut members = group.members.keys().filter_map(|address| scene.server_at(*address));
        let may_wait = members.any(|server| server.starts > 1 && server.running);
        let accept_ms = group.config.accept_loss_after_ms.filter(|_| may_wait);
        off_ms + brake_ms + accept_ms.unwrap_or_default()
    };
    let state = scene.state();
    state.groups().map(|group| wait_ms(group)).max().unwrap_or_default()
}

fn running_replicas<'a>(scene: &'a dyn Scene, group: &'a Group) -> impl Iterator<Item = (Address, Index)> + 'a {
    let replicas = group.replicas();
    let replicas = replicas.filter_map(|(address, _)| Some((*address, scene.fleet().member(group, *address)?)));
    replicas.filter(|(_, who)| scene.fleet().servers[*who].running)
}

fn group_is_well(scene: &dyn Scene, group: &Group) -> Result<(), String> {
    if group.config.mode == GroupMode::Observe || group.config.automatic == AutoFailover::Off {
        return Ok(());
    }
    let primary = scene
        .fleet()
        .member(group, group.primary)
        .ok_or("its primary is no instance")?;
    let instance = &scene.fleet().servers[primary];
    if Limit::NotVouchedFor.applies(
        scene,
        instance.running && !is_vouched_for(group, group.primary, instance),
    ) || Limit::StrangerAsPrimary.applies(scene, instance.is_stranger)
    {
        return Ok(());
    }
    let serves = instance.serves(scene.now());
    if !serves && group.config.quorum as usize > scene.state().electorate().count() {
        return Ok(());
    }
    if group.failover.is_some() {
        return Err("a failover is open".to_owned());
    }
    let is_outsider = |source: Address| {
        let was_seen = group.members.get(&source).is_some_and(|member| member.run_id.is_some());
        let is_accepted = |server: &Server| !server.is_stranger && is_vouched_for(group, source, server);
        !was_seen || !scene.server_at(source).is_none_or(is_accepted)
    };
    let has_copied = instance.running && (instance.link_up() || instance.was_overwritten);
    if Limit::UnknownSource.applies(scene, has_copied && instance.follows.is_some_and(is_outsider)) {
        return Ok(());
    }
    if !serves {
        let successor = successor(scene, group, primary).map(|who| &scene.fleet().servers[who].name);
        if Limit::NoRecentCopy.applies(scene, successor.is_none()) {
            return Ok(());
        }
        let why = group.abort.as_ref().map(|abort| &abort.replicas);
        return Err(format!(
            "{} is no primary, and {successor:?} could be one; passed over: {why:?}",
            instance.name
        ));
    }
    if instance.address != group.primary {
        return Err(format!("{} is not at {}", instance.name, group.primary));
    }
    if group.outage.is_some() || group.unproven {
        return Err(format!("{} serves, and the nodes do not say so", instance.name));
    }
    for (address, who) in running_replicas(scene, group) {
        let replica = &scene.fleet().servers[who];
        let is_ours =
            !replica.is_stranger && replica.home == instance.home && !has_data_of_another_group(scene, group, who);
        if is_ours && !follows(scene, group, who, primary) && !needs_operator(scene, group, (address, who), primary) {
            return Err(format!("{} does not follow {}", replica.name, instance.name));
        }
    }
    Ok(())
}

/// Whether an instance has copied the primary of another group. The two halves of a split have the same home.
pub(super) fn has_data_of_another_group(scene: &dyn Scene, group: &Group, who: Index) -> bool {
    let (state, server) = (scene.state(), &scene.fleet().servers[who]);
    let others = state.groups().filter(|other| other.id != group.id);
    let mut primaries = others.filter_map(|other| scene.server_at(other.primary));
    let has_other_data = primaries.any(|primary| {
        let has_its_stream = [Some(server.lineage), server.second_lineage].contains(&Some(primary.lineage));
        has_its_stream && primary.is_primary() && primary.address != server.address
    });
    Limit::DataOfAnotherGroup.applies(scene, has_other_data)
}

/// An instance that has to take over from a primary that does not serve.
fn successor(scene: &dyn Scene, group: &Group, primary: Index) -> Option<Index> {
    let (fleet, lost) = (scene.fleet(), &scene.fleet().servers[primary]);
    let is_copy = |who: Index| fleet.origin_of_data(who) == fleet.origin_of_data(primary) && !fleet.has_nothing(who);
    let is_recent = |who: Index| {
        let has_writes = fleet.missed_writes(who, primary).is_none_or(|missed| {
            let is_empty = fleet.keys(who) == 0 && fleet.keys(primary) > 0;
            missed.last - missed.first <= RECENT_MS && !is_empty
        });
        has_writes && is_copy(who) && fleet.in_sync_at(who) + RECENT_MS >= fleet.in_sync_at(primary)
    };
    // Without persistence there is nothing to wait for, unless another replica has kept the data.
    let is_all_lost =
        !lost.persists() && !lost.running && running_replicas(scene, group).all(|(_, who)| fleet.keys(who) == 0);
    let mut replicas = running_replicas(scene, group).filter(|(address, who)| {
        let server = &fleet.servers[*who];
        let is_ours = !server.is_stranger && server.home == lost.home && is_vouched_for(group, *address, server);
        let was_seen = group.members[address].run_id.is_some();
        is_ours && was_seen && server.priority > 0 && (is_recent(*who) || is_all_lost)
    });
    // A primary that was made a replica, and has kept its data, can have its role back.
    let was_seen = group.primary_member().is_some_and(|member| member.run_id.is_some());
    let is_demoted = lost.running && was_seen && !lost.was_overwritten && fleet.keys(primary) > 0;
    replicas.next().map(|(_, who)| who).or(is_demoted.then_some(primary))
}

/// With `identity strict`, only the processes that an operator has accepted are members.
pub(super) fn is_vouched_for(group: &Group, address: Address, instance: &Server) -> bool {
    let accepted = group.members.get(&address).and_then(|member| member.run_id.as_ref());
    group.config.identity == IdentityPolicy::Open || accepted == Some(&instance.run_id())
}

/// Whether the manual leaves a member to an operator.
fn needs_operator(scene: &dyn Scene, group: &Group, (address, who): (Address, Index), primary: Index) -> bool {
    let (fleet, state) = (scene.fleet(), scene.state());
    let server = &fleet.servers[who];
    let followed = server.follows.and_then(|source| scene.server_at(source));
    let is_abroad = |server: &Server| region(&state, server.address) != region(&state, group.primary);
    // After RESET, a promotion cannot be told from a restart that lost the role. Nor from a late order, after a clock has jumped.
    let may_be_promoted = |server: &Server| {
        let forgets_role = server.no_config_command || server.no_config_file;
        let is_late = server.was_in_sync && nodes(scene).any(|node| node.skewed);
        server.is_primary() && (server.promoted_by_hand || forgets_role || is_late)
    };
    let is_promoted_abroad = [Some(server), followed]
        .into_iter()
        .flatten()
        .any(|it| is_abroad(it) && may_be_promoted(it));
    let began_empty = !fleet.descends_from_first_data(who) || server.starts > 1 && server.second_offset == 0;
    let is_written = server.is_primary() && (fleet.keys(who) > 0 || server.changes > 0) && began_empty;
    let is_unknown = server
        .follows
        .is_some_and(|source| !group.members.contains_key(&source));
    let has_copied_others = server.link_up() && server.lineage != fleet.servers[primary].lineage;
    let stays_empty =
        fleet.keys(primary) == 0 && (fleet.has_nothing(primary) || scene.now() - fleet.changed_at(primary) > KNOWN_MS);
    let has_only_keys = fleet.keys(who) > 0 && stays_empty && !fleet.servers[primary].was_in_sync;
    let recorded = group.members[&address].run_id.as_ref();
    let missed_a_process = (1..server.starts.saturating_sub(1)).any(|start| Some(&server.run_id_of(start)) == recorded);
    let is_promoted_unseen = server.promoted_by_hand && recorded != Some(&server.run_id());
    let was_switched_to = group
        .switches
        .iter()
        .any(|switch| switch.to_run_id.as_ref() == recorded);
    let has_unseen_history = server.second_lineage.is_some() && server.second_lineage == server.promoted_lineage;
    let mut followers = fleet
        .servers
        .iter()
        .filter(|other| other.running && other.follows == Some(address));
    let feeds_outsider = followers.any(|other| !group.members.contains_key(&other.address));
    let limits = [
        (Limit::NotVouchedFor, !is_vouched_for(group, address, server)),
        (Limit::PromotedAbroad, is_promoted_abroad),
        (
            Limit::NeverSeenAsReplica,
            server.is_primary() && group.members[&address].run_id.is_none(),
        ),
        (Limit::WrittenBeforeRepair, is_written && !server.was_in_sync),
        (
            Limit::UnknownSource,
            is_unknown && (!server.was_in_sync || has_copied_others),
        ),
        (
            Limit::RestartedUnseen,
            server.is_primary() && (missed_a_process || is_promoted_unseen),
        ),
        (
            Limit::PromotedUnseen,
            server.is_primary() && has_unseen_history && !was_switched_to,
        ),
        (Limit::UnknownSource, server.is_primary() && feeds_outsider),
        (
            Limit::AfterRestore,
            server.is_primary() && server.starts > 1 && state.header().generation > 0,
        ),
        (Limit::OnlyKeys, has_only_keys),
    ];
    limits.into_iter().any(|(limit, applies)| limit.applies(scene, applies))
}

fn region(state: &State, address: Address) -> Option<&str> {
    Regions::of(state).map(|regions| regions.of_ip(address.ip))
}

/// Whether an instance copies the primary: directly, through the bridge of its region, or through an instance of no group, which to the
/// nodes is the primary under another address.
fn follows(scene: &dyn Scene, group: &Group, mut who: Index, primary: Index) -> bool {
    let (state, servers) = (scene.state(), &scene.fleet().servers);
    let mut is_relayed = false;
    for _ in 0..servers.len() {
        let Replica::Up { from, stalled: None } = servers[who].replica else {
            return false;
        };
        let source = servers[from].address;
        is_relayed |= state.group_at(source).is_none() || group.bridges.contains(&source);
        if from == primary || !is_relayed {
            return from == primary;
        }
        who = from;
    }
    false
}
