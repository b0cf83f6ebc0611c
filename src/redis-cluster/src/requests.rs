//! Operator requests for a Redis Cluster: preflight checks, the expected impact, and the resulting
//! work.

mod dead_primaries;

use cfgserver_model::text::{count, data_size};
use cfgserver_model::{
    Address, ClusterNodeId, ClusterWork, DesiredShardPrimary, DurationMs, MigrationOptions, NodeId,
    ObservedClusterNode, ShardNumber,
};
use cfgserver_protocol::ClusterAction;
use cfgserver_state::Zones;
pub use dead_primaries::way_out;
use serde::{Deserialize, Serialize};

use super::replace::retire;
use super::spares::{join_blocker, join_warnings};
use super::{
    ClusterDecision, ClusterInput, ShardMovePurpose, SlotFindings, UnreachableReports, choose_spare, primary,
    ranked_candidates, slots,
};

/// A requested promotion expires if it cannot begin within this time.
const WISH_MS: DurationMs = 10 * 60_000;

/// The reply to `CFG REDIS-CLUSTER`. Programs read the fields: they keep their names and meanings.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", default)]
pub struct ClusterPlan {
    pub name: String,
    /// All blockers; empty if the request can be carried out.
    pub refused: Vec<String>,
    /// In a dry run: why the operation cannot start yet, if maintenance is disabled or paused.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub on_hold: Option<String>,
    /// A description of the steps and their impact.
    pub lines: Vec<String>,
    /// Whether there is anything to do.
    pub changes: bool,
    /// Whether acknowledged writes may be lost.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub loses_writes: bool,
    /// The id of the node that is replaced or forgotten.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub node: String,
}

impl ClusterPlan {
    /// Turns the plan into that of a dry run, which disabled or paused maintenance does not block.
    pub fn make_dry_run(&mut self, input: &ClusterInput<'_>, work: &ClusterWork) {
        let hold = input.state.header().planned_work.blocker(input.times.wall);
        if let Some(at) = self.refused.iter().position(|why| Some(why.as_str()) == hold) {
            self.on_hold = Some(self.refused.remove(at));
            self.changes = self.refused.is_empty() && *work != input.cluster.work;
        }
    }
}

/// Runs the preflight checks for a request. Returns the plan, and the work that carries it out.
/// `witnesses` are the leader, and the other nodes' reports.
pub fn check_request(
    input: &ClusterInput<'_>,
    action: &ClusterAction,
    witnesses: (NodeId, &UnreachableReports),
    found: &SlotFindings,
) -> (ClusterPlan, ClusterWork) {
    let mut check = ClusterPreflight { input, witnesses, plan: ClusterPlan::default(), work: input.work() };
    match action {
        ClusterAction::Promote(address) => check.promote(*address),
        ClusterAction::Replace { old, by } => check.replace(*old, *by),
        ClusterAction::Takeover { at } => check.take_over(at),
        ClusterAction::Close { keep } => slots::close(&mut check, *keep, found),
        ClusterAction::Reshard(by) => slots::reshard(&mut check, *by, MigrationOptions::default(), found),
        ClusterAction::ReshardWith(by, migration) => slots::reshard(&mut check, *by, *migration, found),
        ClusterAction::ForcePromote(address) => check.force_promote(*address),
        ClusterAction::Abandon(address) => check.abandon(*address),
        ClusterAction::Forget(address) => check.forget(*address),
        ClusterAction::Release(address) => check.release(*address),
    }
    let ClusterPreflight { mut plan, work, .. } = check;
    plan.name = input.cluster.name.to_string();
    plan.changes = plan.refused.is_empty() && work != input.cluster.work;
    (plan, work)
}

/// Collects the blockers, the description and the work for one request.
pub(super) struct ClusterPreflight<'a> {
    pub(super) input: &'a ClusterInput<'a>,
    witnesses: (NodeId, &'a UnreachableReports),
    plan: ClusterPlan,
    pub(super) work: ClusterWork,
}

impl<'a> ClusterPreflight<'a> {
    pub(super) fn refuse(&mut self, why: impl IntoIterator<Item = String>) {
        self.plan.refused.extend(why);
    }

    pub(super) fn add_line(&mut self, line: String) {
        self.plan.lines.push(line);
    }

    fn node_at(&mut self, address: Address) -> Option<(&'a ClusterNodeId, &'a ObservedClusterNode, ShardNumber)> {
        let found = self.input.snapshot.node_at(address);
        let hint = found.map(|_| format!(". To remove it: cfgserver redis-cluster forget {address}"));
        let found = found.and_then(|(id, node)| Some((id, node, self.input.shard_to_fill(id)?)));
        let (name, hint) = (&self.input.cluster.name, hint.unwrap_or_default());
        self.refuse(found.is_none().then(|| format!("{address} is not in any shard of {name}{hint}")));
        found
    }

    /// Adds the blockers that currently apply to all planned work.
    pub(super) fn refuse_if_busy(&mut self) {
        let (input, work) = (self.input, &self.input.cluster.work);
        let is_busy = work.is_pending() || work.moving.is_some();
        let name = &input.cluster.name;
        let busy = is_busy.then(|| {
            format!("another operation is in progress in {name}: try again when cfgserver maintenance --watch exits")
        });
        self.refuse([input.planned_work_blocker(), busy, input.instability()].into_iter().flatten());
    }

    fn force_promote(&mut self, address: Address) {
        let picture = self.input.snapshot;
        let replica = picture.node_at(address).filter(|(id, _)| !picture.is_primary(id));
        let orphan = replica.and_then(|(id, node)| {
            picture.primary(node.shard?)?.1.down_ms()?;
            Some((node.shard?, id))
        });
        match orphan {
            Some((shard, id)) => self.force(shard, id, address),
            None => self.promote(address),
        }
    }

    fn promote(&mut self, address: Address) {
        let input = self.input;
        let Some((id, node, shard)) = self.node_at(address) else {
            return;
        };
        if input.snapshot.is_primary(id) {
            return self.add_line(format!("{address} is already the primary of shard {shard}"));
        }
        if input.is_stuck(shard) {
            return self.refuse([format!("the primary of shard {shard} is down: {}", way_out(input, shard))]);
        }
        self.refuse_if_busy();
        let against = primary::ineligibility(input, shard, id, ShardMovePurpose::Stay);
        self.refuse(against.map(|why| format!("{address} {why}: try again once that is resolved")));
        let from = input.snapshot.primary(shard).map_or(address, |(_, primary)| primary.address);
        self.add_line(format!(
            "shard {shard}: the primary moves from {from} to {address}; clients wait up to 0.1 s, and no write is lost"
        ));
        match primary::reason_to_wait(input, shard, node) {
            Some(ClusterDecision::InProgress(why)) => self.add_line(why),
            Some(ClusterDecision::Blocked(why)) => self.refuse([why]),
            _ => {}
        }
        let wish = DesiredShardPrimary {
            to: id.clone(),
            until: input.log_time_in(WISH_MS.max(primary::cooldown_ms(input, shard, node) * 2)),
            spreads: false,
        };
        self.work.wishes.insert(shard, wish);
        // The operator's choice is final: do not move the primary back when a drained host returns.
        self.work.taken.remove(&shard);
    }

    fn replace(&mut self, old: Address, by: Option<Address>) {
        let (input, picture) = (self.input, self.input.snapshot);
        let Some((id, _, shard)) = self.node_at(old) else {
            return;
        };
        self.refuse_if_busy();
        self.refuse(input.unknown_node_blocker());
        if input.is_stuck(shard) {
            return self.refuse([format!("shard {shard} has no primary: {}", way_out(input, shard))]);
        }
        if picture.is_primary(id) {
            let replicas = ranked_candidates(input, shard, ShardMovePurpose::Leave);
            match replicas.first() {
                Some((_, next, None)) => {
                    self.add_line(format!("shard {shard}: the primary moves to {} first", next.address))
                }
                _ => self.refuse([format!(
                    "{old} is a primary, and no switchover is possible: {}",
                    primary::describe_blockers(&replicas)
                )]),
            }
        }
        let spare = match by {
            Some(by) if input.is_drained(by) => Err(format!("{by} is on a drained host")),
            Some(by) => join_blocker(input, by, Some(shard)).map_or(Ok(by), |why| Err(format!("{by} {why}"))),
            None => choose_spare(input, shard, id),
        };
        let spare = match spare {
            Ok(spare) => spare,
            Err(why) => return self.refuse([why]),
        };
        let zone = match Zones::of(input.state).of_ip(spare.ip) {
            "" => String::new(),
            zone => format!("zone {zone}, "),
        };
        let last = picture.primary(shard).and_then(|(_, primary)| primary.last.as_ref());
        let size = last.map_or("the data".to_owned(), |last| data_size(last.instance_info.memory.used));
        let others = count(picture.nodes.len() as u64, "node");
        let runs = picture.nodes.get(id).is_some_and(ObservedClusterNode::is_up);
        let reset = if runs { ", which is emptied and becomes a spare" } else { "" };
        self.add_line(format!("shard {shard}: {spare} ({zone}empty) syncs {size}; then {others} forget {old}{reset}"));
        let warnings = join_warnings(input, &[spare], Some(shard));
        warnings.into_iter().for_each(|line| self.add_line(format!("warning: {line}")));
        self.plan.node = id.to_string();
        self.work.replacing = input.replacement(id, spare, true);
    }

    /// Has the nodes forget one that is dead or idle or, without an address, all that are dead.
    fn forget(&mut self, address: Option<Address>) {
        let (input, picture) = (self.input, self.input.snapshot);
        let name = &input.cluster.name;
        self.refuse(
            [input.planned_work_blocker(), input.unknown_node_blocker(), input.instability()].into_iter().flatten(),
        );
        let there = picture.nodes.iter().filter(|(_, node)| address.is_none_or(|address| node.address == address));
        let (dead, running): (Vec<_>, Vec<_>) = there.partition(|(_, node)| node.down_ms().is_some());
        let named = if dead.is_empty() && address.is_some() { running } else { dead };
        for (id, node) in named {
            let at = node.address;
            let has_no_primary =
                |shard: &ShardNumber| picture.primary(*shard).is_some_and(|(_, primary)| !primary.is_up());
            let mut routes = input.cluster.work.slots.iter().filter_map(|slots| slots.batch.as_ref()?.route.as_ref());
            let needed = match node.shard.filter(has_no_primary) {
                Some(shard) => Some(format!("{at} may have the last copy of shard {shard}: {}", way_out(input, shard))),
                None => {
                    routes.any(|route| route.to == *id).then(|| format!("{at} may have keys of open slots: start it"))
                }
            };
            if let Some(why) = needed {
                match address {
                    Some(_) => self.refuse([why]),
                    None => self.add_line(why),
                }
            } else if node.is_up() && (node.shard.is_some() || node.info().is_some_and(|info| info.keys > 0)) {
                self.refuse([format!(
                    "{at} is running and has a shard or keys: stop it, or run: cfgserver redis-cluster replace {at}"
                )]);
            } else {
                let shard =
                    node.shard.map_or("not in any shard".to_owned(), |shard| format!("a replica of shard {shard}"));
                self.add_line(format!(
                    "{at}, {shard}, will be forgotten. When it is running, it will be emptied and become a spare"
                ));
                retire(&mut self.work, id, at);
                self.plan.node = id.to_string();
            }
        }
        for id in picture.ghosts().filter(|_| address.is_none()) {
            self.add_line(format!("node {id}, which has no address, will be forgotten"));
            self.work.forgotten.insert(id.clone());
        }
        if self.work == input.cluster.work && self.plan.refused.is_empty() {
            self.add_line(format!("{name} has no such node to forget"));
        }
    }

    fn release(&mut self, spare: Address) {
        let cluster = self.input.cluster;
        let name = &cluster.name;
        if cluster.node_at(spare).is_some() || cluster.work.claimed_spares().any(|(_, address)| address == spare) {
            self.refuse([format!("{spare} is a node of {name}, or is becoming one")]);
        } else if cluster.config.spares.contains(&spare) {
            self.refuse([format!("{spare} is in the fleet file: remove it from spares in [redis-clusters.{name}]")]);
        } else {
            self.add_line(format!("{spare} is no longer a spare of {name}. It keeps running"));
            self.work.freed.remove(&spare);
        }
    }
}
