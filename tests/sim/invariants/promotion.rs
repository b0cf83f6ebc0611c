//! No promotion without a committed decision for that very process; never an instance that is empty, or that is not the
//! group's own. A switch is committed only after the candidate became a master.

use std::collections::BTreeSet;

use cfgserver_failover::planner::Order;
use cfgserver_model::{Address, FailoverStage, GroupId, RunId};
use cfgserver_state::Command;

use super::replaced::Replaced;
use super::{Invariant, Scene};
use crate::fact::Fact;
use crate::redis::Server;

#[derive(Default)]
pub(super) struct Promotion {
    /// Decided, once: group, instance, process.
    decided: BTreeSet<(GroupId, Address, RunId)>,
    replaced: Replaced,
}

impl Invariant for Promotion {
    fn name(&self) -> &'static str {
        "only the committed candidate is promoted"
    }

    fn check(&mut self, scene: &dyn Scene, fact: &Fact) -> Result<(), String> {
        self.replaced.note(scene, fact);
        match fact {
            Fact::Committed { command, after, before, .. } => {
                for group in after.groups() {
                    if let Some(failover) =
                        group.failover.as_ref().filter(|failover| failover.stage == FailoverStage::Promote)
                    {
                        self.decided.insert((group.id, failover.candidate, failover.candidate_run_id.clone()));
                        let twin = failover.twin.iter();
                        let twin = twin.map(|twin| (group.id, twin.address, twin.run_id.clone()));
                        self.decided.extend(twin);
                    }
                }
                self.completed(scene, command, before, after)
            }
            Fact::OrderSent { group, address, run_id, order: Order::Promote, applied, .. } => {
                // Not only once: a candidate that was given up is left alone.
                let open = applied.group(*group).and_then(|group| group.failover.as_ref());
                let decided = open.is_some_and(|open| {
                    let twin = open.twin.as_ref().map(|twin| (twin.address, &twin.run_id));
                    let processes = [Some((open.candidate, &open.candidate_run_id)), twin];
                    open.stage == FailoverStage::Promote && processes.contains(&Some((*address, run_id)))
                });
                if decided && self.decided.contains(&(*group, *address, run_id.clone())) {
                    Ok(())
                } else {
                    Err(format!("{address} is ordered to be a primary, which nobody decided"))
                }
            }
            Fact::OrderDone { group, server, order: Order::Promote, keys, was_primary, .. } => {
                scene.judges(self.name());
                self.carried_out(scene, *group, *server, *keys, *was_primary)
            }
            _ => Ok(()),
        }
    }
}

impl Promotion {
    fn carried_out(
        &self,
        scene: &dyn Scene,
        group: GroupId,
        server: usize,
        keys: u64,
        was_primary: bool,
    ) -> Result<(), String> {
        let instance = &scene.fleet().servers[server];
        if !self.decided.contains(&(group, instance.address, instance.run_id())) {
            return Err(format!("{} was promoted, which nobody decided", instance.name));
        }
        let (fleet, state) = (scene.fleet(), scene.state());
        // Once clients have written to a primary that came back empty, the keys from before are stale.
        let primary = state.group(group).and_then(|group| fleet.at(group.primary));
        let is_unwritten = primary.is_some_and(|primary| fleet.has_nothing(primary));
        let has_keys = |(who, other): (usize, &Server)| {
            let is_candidate = other.alive() && other.was_in_sync && other.priority > 0 && other.home == instance.home;
            let is_member = state.group(group).is_some_and(|group| group.has_address(other.address));
            // What a stray master took after it had copied the empty primary is not the group's data. `last_copy` demands its report.
            let is_from_before =
                primary.is_none_or(|primary| fleet.origin_of_data(who) != fleet.origin_of_data(primary));
            is_candidate && is_member && is_from_before && fleet.keys(who) > 0 && !fleet.has_only_deleted_keys(who)
        };
        let other = fleet.servers.iter().enumerate().find(|other| is_unwritten && has_keys(*other));
        let promoted = instance.is_primary() && !was_primary;
        if let Some((_, other)) =
            other.filter(|_| keys == 0 && promoted && self.replaced.known_to_be_lost(scene, server))
        {
            return Err(format!("{} has no data and was promoted, while {} has keys", instance.name, other.name));
        }
        Ok(())
    }

    /// The candidate is, or has been since, a master.
    fn completed(
        &self,
        scene: &dyn Scene,
        command: &Command,
        before: &cfgserver_state::State,
        after: &cfgserver_state::State,
    ) -> Result<(), String> {
        let (Command::CompletePromotion { group, .. } | Command::CompleteSplit { group, .. }) = command else {
            return Ok(());
        };
        let primary = |state: &cfgserver_state::State| state.group(*group).map(|group| group.primary);
        let (Some(from), Some(to)) = (primary(before), primary(after)) else {
            return Ok(());
        };
        if from == to {
            return Ok(());
        }
        let instance = scene.server_at(to);
        let Some(instance) = instance else {
            return Err(format!("{to} is nobody"));
        };
        let recorded = after.group(*group).and_then(|group| group.primary_member()?.run_id.clone());
        let same = recorded.as_ref() == Some(&instance.run_id());
        if same && instance.running && !instance.is_primary() && instance.ordered_to_follow_at.is_some() {
            return Ok(());
        }
        if same && instance.running && !instance.is_primary() {
            return Err(format!("{} is announced and is no master", instance.name));
        }
        Ok(())
    }
}
