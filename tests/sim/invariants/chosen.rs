//! The best replica is promoted: never one of priority 0, and none that lost its link early while another was connected to the end. Of
//! those that were, none has a better priority, or as good a one and more of the data.

use std::collections::{BTreeMap, BTreeSet};

use cfgserver_model::{Address, FailoverKind, Group, IdentityPolicy, NodeId};
use cfgserver_state::{Command, CommandOutcome, Regions, State};

use super::exemptions::Exemption;
use super::identity::is_reported;
use super::old_data::known_gap_ms;
use super::well::is_accepted;
use super::{Invariant, Scene, leader};
use crate::fact::Fact;
use crate::redis::Server;

/// Who lost its primary so long ago, and not longer, has as much as it will ever have, and may be promoted.
const LOST_MS: std::ops::Range<u64> = 1_000..5_000;
/// Where it is judged when the choice is committed: the leader has known for so long what it chose by.
const KNOWN_MS: u64 = 300;

/// An instance that failed as a candidate is passed over for less than this.
const PASSED_OVER_MS: u64 = 60_000;

#[derive(Default)]
pub(super) struct Chosen {
    /// This world tells what leaders propose. When that is committed the leader may long have been cut off, and the world
    /// another; but where nobody tells it earlier, that is when it is judged.
    tells_openings: bool,
    /// When instances failed as candidates: the leader passes them over for a while.
    failed: BTreeMap<Address, u64>,
    /// Instances that were found under `identity strict`, which leaves them to an operator.
    found_strictly: BTreeSet<Address>,
}

impl Invariant for Chosen {
    fn name(&self) -> &'static str {
        "the best replica is chosen"
    }

    fn check(&mut self, scene: &dyn Scene, fact: &Fact) -> Result<(), String> {
        if let Fact::Committed { command, before, .. } = fact
            && let Command::AbortFailover { group, .. } = command.as_ref()
        {
            let failover = before.group(*group).and_then(|group| group.failover.as_ref());
            self.failed.extend(failover.map(|failover| (failover.candidate, scene.now())));
        }
        if let Fact::Committed { before, after, .. } = fact {
            for group in after.groups().filter(|group| group.config.identity == IdentityPolicy::Strict) {
                let found = group.members.keys().filter(|address| before.group_at(**address).is_none());
                self.found_strictly.extend(found);
            }
        }
        let (leader, group, kind, candidate, before) = match fact {
            Fact::Opening { node, group, kind, candidate, applied, .. } => {
                self.tells_openings = true;
                (Some(*node), group, kind, candidate, applied)
            }
            Fact::Committed { command, outcome: CommandOutcome::Done { .. }, before, .. } if !self.tells_openings => {
                match command.as_ref() {
                    Command::OpenFailover { group, kind, candidate, .. } => {
                        (leader(scene), group, kind, candidate, before)
                    }
                    _ => return Ok(()),
                }
            }
            _ => return Ok(()),
        };
        let Some(group) = before.group(*group) else {
            return Ok(());
        };
        // A primary that was demoted behind our back gets its role back, whatever its priority. An instance that
        // was promoted by hand has accepted writes.
        match scene.server_at(*candidate) {
            Some(server) if *candidate != group.primary && !server.promoted_by_hand => {
                self.judge(scene, leader, (before, group), *kind, server)
            }
            _ => Ok(()),
        }
    }
}

impl Chosen {
    fn judge(
        &self,
        scene: &dyn Scene,
        leader: Option<NodeId>,
        (state, group): (&State, &Group),
        kind: FailoverKind,
        chosen: &Server,
    ) -> Result<(), String> {
        // A master does not tell its priority.
        if chosen.priority == 0 && !chosen.is_primary() {
            return Err(format!("{} has priority 0", chosen.name));
        }
        // Who failed as a candidate is passed over for a while.
        let Some(leader) = leader.filter(|_| kind == FailoverKind::Automatic && group.abort.is_none()) else {
            return Ok(());
        };
        scene.judges(self.name());
        let known_ms = if self.tells_openings { 0 } else { KNOWN_MS };
        // A primary has what was written to it, too.
        let chosen_has = scene.fleet().at(chosen.address);
        let chosen_has = chosen_has.map_or(chosen.offset, |who| scene.fleet().offset(who, scene.now()));
        // The chosen instance may have been restarted with less data a moment ago.
        let shown = scene.received(leader, group.id, chosen.address).info;
        let chosen_has = shown.map_or(chosen_has, |(_, info)| chosen_has.max(info.replica_offset));
        let rivals = group.replicas().filter_map(|(address, _)| scene.server_at(*address));
        let has_failed = |rival: &&Server| {
            let at = self.failed.get(&rival.address);
            at.is_some_and(|at| scene.now() - at < PASSED_OVER_MS)
        };
        for rival in rivals.filter(|rival| rival.address != chosen.address && !has_failed(rival)) {
            if !in_good_standing(scene, leader, group, rival, known_ms) || rival.lineage != chosen.lineage {
                continue;
            }
            let is_left_to_operator = self.found_strictly.contains(&rival.address) && is_reported(scene, rival.address);
            if Exemption::OperatorsCase.applies(scene, is_left_to_operator) {
                continue;
            }
            // Failovers prefer one region, whatever speaks for an instance elsewhere.
            let region = |server: &Server| Regions::of(state).map(|regions| regions.of_ip(server.address.ip));
            if region(rival) != region(chosen) {
                continue;
            }
            if !was_connected_to_the_end(scene, group, rival) {
                continue;
            }
            if let Some(gap_ms) = known_gap_ms(scene, leader, group, chosen).filter(|_| rival.offset > chosen_has) {
                return Err(format!(
                    "{} is chosen and lacks the writes of {gap_ms} ms, not {}, which was connected to the end",
                    chosen.name, rival.name
                ));
            }
            match (state.is_drained(chosen.address.ip), state.is_drained(rival.address.ip)) {
                (true, false) => {
                    return Err(format!("{} is chosen, on a drained host, not {}", chosen.name, rival.name));
                }
                (false, true) => continue,
                _ => {}
            }
            let more = rival.priority == chosen.priority && rival.offset > chosen_has && !chosen.link_up();
            if rival.priority < chosen.priority || more {
                return Err(format!(
                    "{} is chosen, priority {} and {chosen_has} bytes, not {}, priority {} and {} bytes",
                    chosen.name, chosen.priority, rival.name, rival.priority, rival.offset,
                ));
            }
        }
        Ok(())
    }
}

fn was_connected_to_the_end(scene: &dyn Scene, group: &Group, replica: &Server) -> bool {
    let fleet = scene.fleet();
    let both = fleet.at(replica.address).zip(fleet.member(group, group.primary));
    both.is_some_and(|(replica, primary)| fleet.in_sync_at(replica) >= fleet.in_sync_at(primary))
}

/// Whether a replica was in sync, has lost nothing but its primary, and the leader has read its INFO since.
fn in_good_standing(scene: &dyn Scene, leader: NodeId, group: &Group, server: &Server, known_ms: u64) -> bool {
    let (now, address): (u64, Address) = (scene.now(), server.address);
    let has_keys = scene.fleet().at(address).is_some_and(|who| scene.fleet().keys(who) > 0);
    // Without replication ids, the nodes have to see a new process, or a new copy, in sync themselves.
    let shows_it = !server.version.starts_with('2') || server.starts == 1 && server.last_full_sync.is_none();
    let is_copy = is_accepted(group, server) && has_keys && server.was_in_sync && shows_it && !server.is_stranger;
    let able = server.alive() && !server.hung(now) && !server.loading(now) && server.priority != 0;
    let cut_off = server.link_lost_at.is_some_and(|at| LOST_MS.contains(&(now - at)));
    let received = scene.received(leader, group.id, address);
    let known = received.info.zip(server.link_lost_at).is_some_and(|((at, info), lost_at)| {
        let same = info.run_id == server.run_id() && info.replica_offset == server.offset;
        received.is_answering && at >= lost_at && at + known_ms <= now && same
    });
    is_copy && able && cut_off && !server.is_primary() && !server.link_up() && !server.syncing() && known
}
