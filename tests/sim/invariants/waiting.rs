//! The first promise of `confirming-replicas` has a second half: if the survival of confirmed writes cannot be ensured, the group waits,
//! and `status` says so. These are the worlds in which stock Redis shows too little to go on.

use cfgserver_model::Group;

use super::Scene;
use super::exemptions::Exemption;
use crate::redis::{Index, Server};

/// Whether a group with the setting has to wait for an operator, and `status` shows that.
pub(super) fn must_wait(scene: &dyn Scene, group: &Group, primary: Index) -> bool {
    let has_cause = || {
        has_lost_its_witnesses(scene, group, primary)
            || has_vanished_while_alone(scene, group, primary)
            || has_changed_since_the_backup(scene, group)
    };
    // The operator must learn which instance is awaited, or which one to promote.
    let is_shown = || {
        let complaint = scene.complaint(group).unwrap_or_default();
        let mut addresses = group.addresses();
        addresses.any(|address| complaint.contains(&address.to_string()))
    };
    Exemption::OperatorsCase.applies(scene, group.config.confirming_replicas > 0 && has_cause() && is_shown())
}

/// The primary has restarted, and no replica that may be promoted can show that it has every confirmed write: N have restarted too, were
/// retired or may have synced with a process in between, or the last writes are only on a replica with priority 0.
fn has_lost_its_witnesses(scene: &dyn Scene, group: &Group, primary: Index) -> bool {
    let fleet = scene.fleet();
    let instance = &fleet.servers[primary];
    let others = || {
        let addresses = group.replicas().map(|(address, _)| *address);
        addresses.filter_map(|address| fleet.member(group, address))
    };
    let has_less =
        others().any(|who| fleet.missed_writes(primary, who).is_some() || fleet.keys(who) > fleet.keys(primary));
    let is_retired = |server: &Server| server.follows.is_some_and(|source| source.ip.is_loopback());
    let restarted = others().filter(|who| fleet.servers[*who].starts > 1 || fleet.servers[*who].place_lost);
    // No node can disconnect an instance that is no member, so it resyncs from the restarted primary.
    let is_outside = |who: &Index| !others().any(|member| member == *who);
    let lost = restarted.count()
        + fleet.servers.iter().filter(|server| is_retired(server)).count()
        + fleet.streaming_from(primary).filter(is_outside).count();
    let has_most = |who: Index| {
        let mut rest = others().filter(|other| *other != who);
        rest.all(|other| fleet.missed_writes(other, who).is_some())
    };
    // A confirmed write is on N replicas, so fewer losses leave a witness, unless a switch has changed who the replicas are.
    let confirming = fleet.fewest_confirmations.filter(|_| group.config_epoch == 0);
    let has_lost_all = lost >= confirming.unwrap_or(1).max(1) as usize
        || others().any(|who| fleet.servers[who].starts > 1 && has_most(who))
        || instance.starts + u32::from(instance.asks_since.is_some()) > 2;
    let is_ahead_of_all = |who: Index| {
        let mut promotable = others().filter(|other| fleet.servers[*other].priority > 0);
        fleet.servers[who].priority == 0
            && promotable.all(|other| fleet.servers[other].offset < fleet.servers[who].offset)
    };
    let is_restarted = instance.starts > 1 && !instance.was_in_sync || instance.asks_since.is_some();
    let shows_position = instance.shows_origin() && instance.asks_since.is_none();
    is_restarted
        && ((has_less || !shows_position || !instance.is_primary()) && has_lost_all || others().any(is_ahead_of_all))
}

/// The primary was writing without replicas, and runs at an address that no node knows.
fn has_vanished_while_alone(scene: &dyn Scene, group: &Group, primary: Index) -> bool {
    let instance = &scene.fleet().servers[primary];
    instance.address != group.primary && !instance.minimum.is_set()
}

/// The nodes were restored, no master has as many replicas as the setting asks for, and either a restart has cut the trail of replication
/// ids, one of two masters has kept a replica, or a switch was under way and left no master.
fn has_changed_since_the_backup(scene: &dyn Scene, group: &Group) -> bool {
    let fleet = scene.fleet();
    let is_at_home = |who: Index| fleet.member(group, fleet.servers[who].address) == Some(who);
    let is_complete = |who: Index| {
        let replicas = fleet.streaming_from(who).filter(|replica| is_at_home(*replica)).count();
        replicas >= group.config.confirming_replicas as usize
    };
    let has_restarted = fleet.servers.iter().any(|server| server.starts > 1);
    let masters = (0..fleet.servers.len()).filter(|who| is_at_home(*who) && fleet.servers[*who].is_primary());
    let masters = Vec::from_iter(masters);
    let is_split = masters.len() > 1 && masters.iter().any(|who| fleet.streaming_from(*who).next().is_some());
    group.unproven && (has_restarted || is_split || masters.is_empty()) && !masters.into_iter().any(is_complete)
}
