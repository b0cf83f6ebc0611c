//! Liveness. When the faults are over and an instance with recent data runs, the group has one primary, all its replicas follow that one,
//! and all nodes agree. `chain` and `paused` check that clients know it and may write.

use std::collections::BTreeMap;

use cfgserver_model::{Address, AutoFailover, Group, GroupId, GroupMode, IdentityPolicy, Timestamp};
use cfgserver_state::{Regions, State};

use super::exemptions::{Exemption, KNOWN_MS, READ_MS};
use super::identity::{has_data_of_another_group, is_linked_to_outsider, is_reported, shows_other_files};
use super::{Invariant, Scene, brake, nodes};
use crate::fact::Fact;
use crate::redis::{Index, Replica, Server};

/// Data is recent if it lacks the writes of no more than this time, and its replica was connected until this long before the primary died.
const RECENT_MS: u64 = 2_000;

#[derive(Default)]
pub(super) struct Well {
    /// When the nodes listed the members that the world did not begin with.
    listed_at: BTreeMap<(GroupId, Address), u64>,
    /// The origin of the data that each group's primary served last.
    served: BTreeMap<GroupId, u32>,
}

impl Invariant for Well {
    fn name(&self) -> &'static str {
        "every group recovers"
    }

    fn check(&mut self, scene: &dyn Scene, fact: &Fact) -> Result<(), String> {
        if let Fact::Committed { before, after, .. } = fact {
            let fleet = scene.fleet();
            let primaries = after.groups().filter_map(|group| Some((group.id, fleet.member(group, group.primary)?)));
            let serving = primaries.filter(|(_, who)| fleet.servers[*who].serves(scene.now()));
            self.served.extend(serving.map(|(group, who)| (group, fleet.origin_of_data(who))));
            scene.judges(self.name());
            for group in after.groups() {
                let known = before.group(group.id);
                let is_new = |address: &&Address| known.is_none_or(|known| !known.members.contains_key(address));
                let new = group.members.keys().filter(is_new);
                self.listed_at.extend(new.map(|address| ((group.id, *address), scene.now())));
            }
        }
        Ok(())
    }

    fn well(&self, scene: &dyn Scene) -> Result<(), String> {
        let state = scene.state();
        let leaders = nodes(scene).filter(|node| node.leads.is_some()).count();
        if leaders != 1 {
            return Err(format!("{leaders} nodes lead"));
        }
        for node in nodes(scene).filter(|node| node.member && !node.is_lost) {
            if !node.caught_up || node.state.revision() != state.revision() {
                return Err(format!("node {} is behind", node.id));
            }
        }
        // `whole` has the stricter rule for groups with `confirming-replicas`.
        let mut groups = state.groups().filter(|group| is_managed(group) && !group.manages_minimum());
        groups.try_for_each(|group| self.group_is_well(scene, group).map_err(|why| format!("{}: {why}", group.name)))
    }
}

/// Whether operators leave a group to the nodes.
pub(super) fn is_managed(group: &Group) -> bool {
    group.config.mode != GroupMode::Observe && group.config.automatic != AutoFailover::Off
}

/// The longest that a group may be kept waiting by its own settings and by the brake on flapping. `wall` is the earliest clock of a node.
pub(crate) fn lawful_wait_ms(scene: &dyn Scene, wall: Timestamp) -> u64 {
    let wait_ms = |group: &Group| {
        let off_ms = group.config.automatic.remaining_ms(wall).unwrap_or_default();
        if group.manages_minimum() {
            return off_ms;
        }
        let primary = scene.server_at(group.primary);
        let is_dead = primary.is_some_and(|server| !server.running && server.host.is_none());
        let brake_ms = if is_dead { 0 } else { brake::longest_wait_ms(group) };
        let mut members = group.members.keys().filter_map(|address| scene.server_at(*address));
        let may_wait = members.any(|server| server.starts > 1 && server.running || server.asks_since.is_some());
        let accept_ms = group.config.accept_loss_after_ms.filter(|_| may_wait);
        off_ms + brake_ms + accept_ms.unwrap_or_default()
    };
    let state = scene.state();
    state.groups().map(|group| wait_ms(group)).max().unwrap_or_default()
}

fn running_replicas<'a>(scene: &'a dyn Scene, group: &'a Group) -> impl Iterator<Item = (Address, Index)> + 'a {
    let replicas = group.replicas();
    let replicas = replicas.filter_map(|(address, _)| Some((*address, scene.fleet().member(group, *address)?)));
    replicas.filter(|(_, who)| scene.fleet().servers[*who].alive())
}

impl Well {
    fn group_is_well(&self, scene: &dyn Scene, group: &Group) -> Result<(), String> {
        let fleet = scene.fleet();
        let primary = fleet.member(group, group.primary).ok_or("its primary is no instance")?;
        let instance = &fleet.servers[primary];
        if instance.running && self.needs_operator(scene, group, (group.primary, primary), primary) {
            return Ok(());
        }
        if !instance.host_up || !instance.serves(scene.now()) {
            return match self.successor(scene, group, primary) {
                None => Ok(()),
                Some(who) => {
                    let (successor, why) =
                        (&fleet.servers[who].name, group.abort.as_ref().map(|abort| &abort.replicas));
                    Err(format!("{} is no primary, and {successor} could be one; passed over: {why:?}", instance.name))
                }
            };
        }
        if group.failover.is_some() {
            return Err("a failover is open".to_owned());
        }
        if instance.address != group.primary {
            return Err(format!("{} is not at {}", instance.name, group.primary));
        }
        if group.outage.is_some() || group.unproven {
            return Err(format!("{} serves, and the nodes do not say so", instance.name));
        }
        for (address, who) in running_replicas(scene, group) {
            if !follows(scene, group, who, primary) && !self.needs_operator(scene, group, (address, who), primary) {
                return Err(format!("{} does not follow {}", fleet.servers[who].name, instance.name));
            }
        }
        Ok(())
    }

    /// An instance that has to take over from a primary that does not serve. Without one, or without a quorum, nothing is promised.
    fn successor(&self, scene: &dyn Scene, group: &Group, primary: Index) -> Option<Index> {
        let (fleet, lost) = (scene.fleet(), &scene.fleet().servers[primary]);
        if group.config.quorum as usize > scene.state().electorate().count() {
            return None;
        }
        // A primary that has copied an unrelated server passes on data that is not the group's.
        let is_foreign = lost.was_overwritten
            && self.served.get(&group.id).is_some_and(|served| *served != fleet.origin_of_data(primary));
        let is_copy = |who: Index| {
            fleet.origin_of_data(who) == fleet.origin_of_data(primary) && !fleet.has_nothing(who) && !is_foreign
        };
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
            let is_ours = !server.is_stranger && server.home == lost.home && !self.is_unseen(group, *address, server);
            let is_good = is_ours && server.priority > 0 && (is_recent(*who) || is_all_lost);
            is_good && !self.needs_operator(scene, group, (*address, *who), primary)
        });
        // A primary that was made a replica, and has kept its data, can have its role back.
        let has_its_data = !lost.is_stranger && !lost.was_overwritten && fleet.keys(primary) > 0;
        let is_demoted = lost.alive() && has_its_data && !self.listed_at.contains_key(&(group.id, group.primary));
        replicas.next().map(|(_, who)| who).or(is_demoted.then_some(primary))
    }

    /// Whether a member stopped replicating so soon after it was listed that the nodes may never have seen it as a replica.
    fn is_unseen(&self, group: &Group, address: Address, server: &Server) -> bool {
        let listed_at = self.listed_at.get(&(group.id, address));
        listed_at.is_some_and(|at| server.replicated_until < at + READ_MS)
    }

    /// Whether the manual leaves a member to an operator, and `status` shows that.
    fn needs_operator(
        &self,
        scene: &dyn Scene,
        group: &Group,
        (address, who): (Address, Index),
        primary: Index,
    ) -> bool {
        let (fleet, state) = (scene.fleet(), scene.state());
        let server = &fleet.servers[who];
        let is_abroad = |server: &Server| region(&state, server.address) != region(&state, group.primary);
        // After RESET, a promotion cannot be told from a restart that lost the role. Nor from a late order, after a clock has jumped.
        let may_be_promoted = |server: &Server| {
            let forgets_role = server.no_config_command || server.no_config_file;
            let is_late = server.was_in_sync && nodes(scene).any(|node| node.skewed);
            server.is_primary() && (server.promoted_by_hand || forgets_role || is_late)
        };
        let is_promoted_abroad =
            |server: &Server| is_abroad(server) && may_be_promoted(server) && is_reported(scene, server.address);
        let followed = server.follows.and_then(|source| scene.server_at(source));
        let is_promoted_abroad = is_promoted_abroad(server) || followed.is_some_and(is_promoted_abroad);
        let stays_empty = fleet.keys(primary) == 0
            && (fleet.has_nothing(primary) || scene.now() - fleet.changed_at(primary) > KNOWN_MS);
        let has_only_keys = fleet.keys(who) > 0 && stays_empty && !fleet.servers[primary].was_in_sync;
        let is_new_process = server.starts > 1 || self.listed_at.contains_key(&(group.id, address));
        let seems_unrelated = server.is_stranger
            || server.home != fleet.servers[primary].home
            || has_data_of_another_group(scene, group, who)
            || group.config.identity == IdentityPolicy::Strict && is_new_process
            || self.is_unseen(group, address, server)
            || is_linked_to_outsider(scene, group, who)
            || shows_other_files(server);
        let is_shown = (seems_unrelated || has_only_keys) && is_reported(scene, address);
        Exemption::OperatorsCase.applies(scene, is_promoted_abroad || is_shown)
    }
}

/// With `identity strict`, a restarted process is a member only once an operator has accepted it.
pub(super) fn is_accepted(group: &Group, instance: &Server) -> bool {
    group.config.identity == IdentityPolicy::Open || instance.starts == 1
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
