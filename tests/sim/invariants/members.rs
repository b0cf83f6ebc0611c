//! A group keeps its copies while instances join and leave it by plan: one joins when it is in sync, one leaves when all others
//! are, and neither happens during a failover or while planned work is paused. Afterwards the group has the instances that are
//! wanted, or the reason is shown.

use cfgserver_failover::planner::Order;
use cfgserver_maintenance::planned_work::MembersPhase;
use cfgserver_model::{Group, GroupId, Lineage, Member, Membership, PlannedWorkMode};
use cfgserver_state::{Command, CommandOutcome, MembersChange, PlannedWorkChange, State};

use super::{Invariant, Scene};
use crate::fact::Fact;
use crate::redis::{Index, Replica, is_nowhere};

/// INFO may be as old as this when a step rests on it, its way and that of the step included.
const KNOWN_MS: u64 = 2_000 + 1_500;
/// A reason counts after so long without progress.
const PATIENCE_MS: u64 = 20_000;

#[derive(Default)]
pub(super) struct Members;

impl Invariant for Members {
    fn name(&self) -> &'static str {
        "a group keeps its copies while its instances change"
    }

    fn check(&mut self, scene: &dyn Scene, fact: &Fact) -> Result<(), String> {
        match fact {
            Fact::Committed { command, outcome: CommandOutcome::Done { .. }, before, took_ms, .. } => {
                match command.as_ref() {
                    Command::Planned { change: PlannedWorkChange::Members { group, change } } => {
                        self.changed(scene, before, (*group, change), *took_ms)
                    }
                    _ => Ok(()),
                }
            }
            Fact::VisitSent { visit, order: Order::ReplicaOf { primary, .. }, applied } if !is_nowhere(*primary) => {
                let group = applied.group(visit.group);
                if group.is_none_or(|group| group.failover.is_some()) {
                    return Err(format!("{} is sent to copy during a failover", visit.address));
                }
                // The end of a pause is judged by the wall clock of the leader.
                let is_off = matches!(applied.header().planned_work, PlannedWorkMode::Off | PlannedWorkMode::Paused);
                if is_off {
                    return Err(format!("{} is sent to copy while planned work is paused", visit.address));
                }
                Ok(())
            }
            _ => Ok(()),
        }
    }

    fn well(&self, scene: &dyn Scene) -> Result<(), String> {
        let state = scene.state();
        let mut memberships = state.memberships();
        if !memberships.any(|(_, membership)| membership.is_active()) {
            return Ok(());
        }
        let status = scene.planned_work().ok_or("nobody shows planned work")?;
        for row in &status.groups {
            let has_reason = row.phase == MembersPhase::Held || !row.waits.is_empty();
            if !has_reason || row.waits_ms < PATIENCE_MS {
                return Err(format!("{} changes since {} ms: {:?}", row.group, row.waits_ms, row));
            }
        }
        Ok(())
    }
}

impl Members {
    fn changed(
        &self,
        scene: &dyn Scene,
        before: &State,
        (id, change): (GroupId, &MembersChange),
        took_ms: u64,
    ) -> Result<(), String> {
        let Some((group, membership)) = before.group(id).zip(before.membership(id)) else {
            return Ok(());
        };
        let is_step = matches!(change, MembersChange::Joined { .. } | MembersChange::Left { .. });
        if is_step && group.failover.is_some() {
            return Err(format!("{}: {change:?} during a failover", group.name));
        }
        match change {
            MembersChange::Joined { address, member, .. } => {
                scene.judges(self.name());
                if has_other_history(scene, group, member) {
                    return Err(format!("{address} joins {} with other data", group.name));
                }
                match scene.fleet().at(*address) {
                    Some(who) if !is_apart(scene, group, who, took_ms) => Ok(()),
                    _ => Err(format!("{address} joins {} and is not in sync", group.name)),
                }
            }
            MembersChange::Left { address, .. } => {
                scene.judges(self.name());
                keeps_copies(scene, group, membership, took_ms)
                    .map_err(|why| format!("{address} leaves {}: {why}", group.name))
            }
            _ => Ok(()),
        }
    }
}

/// Whether the data of an instance has no common ancestor with that which the group has accepted as its primary's.
fn has_other_history(scene: &dyn Scene, group: &Group, joiner: &Member) -> bool {
    let root = |lineage: Option<&Lineage>| scene.fleet().lineages.root(&lineage?.replid);
    let roots = root(joiner.lineage.as_ref()).zip(root(group.primary_lineage()));
    roots.is_some_and(|(its, ours)| its != ours)
}

/// All remaining members are in sync. A replica that the primary has just listed does not count yet.
fn keeps_copies(scene: &dyn Scene, group: &Group, membership: &Membership, took_ms: u64) -> Result<(), String> {
    let stay = group
        .members
        .iter()
        .filter(|(address, member)| !membership.leaving.contains(address) && member.run_id.is_some());
    for who in stay.filter_map(|(address, _)| scene.fleet().at(*address)) {
        if is_apart(scene, group, who, took_ms) {
            return Err(format!("{} is not in sync", scene.fleet().servers[who].name));
        }
    }
    Ok(())
}

/// It did not copy the primary when the step was proposed, and had not for long enough to be known. What became of the primary itself is judged elsewhere.
fn is_apart(scene: &dyn Scene, group: &Group, who: Index, took_ms: u64) -> bool {
    let fleet = scene.fleet();
    let server = &fleet.servers[who];
    let since = match server.replica {
        _ if server.address == group.primary => None,
        // A link that has stalled looks well to Redis itself until its own timeout.
        Replica::Up { .. } => None,
        _ => server.link_lost_at.or(server.running.then_some(server.started_at)),
    };
    since.is_some_and(|since| scene.now() - since > KNOWN_MS + took_ms)
}
