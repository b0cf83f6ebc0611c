//! Operator requests for a Redis Cluster: preflight checks, the expected impact, and the resulting
//! work.

use std::collections::{BTreeMap, BTreeSet};

use cfgserver_model::text::{count, count_are, data_size, format_duration};
use cfgserver_model::{
    Address, BalanceMetric, ClusterNodeId, ClusterWork, DesiredShardPrimary, DurationMs, NodeId, NodeReachability,
    ObservedClusterNode, RedisClusterName, RedisClusterRecovery, ShardNumber,
};
use cfgserver_state::Zones;
use serde::{Deserialize, Serialize};

use super::{
    ClusterDecision, ClusterInput, ShardMovePurpose, SlotFindings, UnreachableReports, choose_spare,
    misdirected_replicas, primary, ranked_candidates, recovery, slots, spare_blocker,
};

/// A requested promotion expires if it cannot begin within this time.
const WISH_MS: DurationMs = 10 * 60_000;
/// How long an operator's declaration that primaries are dead stays valid.
const RECOVERY_MS: DurationMs = 2 * 60_000;

/// An operator's request for work on a Redis Cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct ClusterRequest {
    pub name: RedisClusterName,
    pub action: ClusterAction,
    pub reason: String,
    /// Dry run: only report the plan.
    pub check: bool,
}

/// An operation that an operator can request for a Redis Cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ClusterAction {
    /// This replica becomes the primary of its shard.
    Promote(Address),
    /// A spare takes the place of a node.
    Replace { old: Address, by: Option<Address> },
    /// Replicas replace the dead primaries, and nodes with new addresses, listed in `at`, are
    /// introduced to each other.
    Takeover { at: BTreeSet<Address> },
    /// Open and disputed slots are closed. For keys that exist on two nodes, the values on `keep`
    /// win.
    Close { keep: Option<Address> },
    /// Slots move until the shards are balanced.
    Reshard(BalanceMetric),
}

/// A cfgserver node's report to the leader: the shard primaries that it cannot reach, and for how
/// long.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MissingReport {
    pub node: NodeId,
    pub missing: BTreeMap<ClusterNodeId, DurationMs>,
}

/// The reply to `CFG REDIS-CLUSTER`. Programs read the fields: they keep their names and meanings.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", default)]
pub struct ClusterPlan {
    pub name: String,
    /// All blockers; empty if the request can be carried out.
    pub refused: Vec<String>,
    /// A description of the steps and their impact.
    pub lines: Vec<String>,
    /// Whether there is anything to do.
    pub changes: bool,
}

/// Runs the preflight checks for a request. Returns the plan, and the work that carries it out.
/// `me` is the leader.
pub fn check_request(
    input: &ClusterInput<'_>,
    action: &ClusterAction,
    (me, witnesses): (NodeId, &UnreachableReports),
    found: &SlotFindings,
) -> (ClusterPlan, ClusterWork) {
    let mut check = ClusterPreflight {
        input,
        plan: ClusterPlan::default(),
        work: input.work(),
    };
    match action {
        ClusterAction::Promote(address) => check.promote(*address),
        ClusterAction::Replace { old, by } => check.replace(*old, *by),
        ClusterAction::Takeover { at } => check.take_over(at, me, witnesses),
        ClusterAction::Close { keep } => slots::close(&mut check, *keep, found),
        ClusterAction::Reshard(by) => slots::reshard(&mut check, *by, found),
    }
    let ClusterPreflight { mut plan, work, .. } = check;
    plan.name = input.cluster.name.to_string();
    plan.changes = plan.refused.is_empty() && work != input.cluster.work;
    (plan, work)
}

/// Collects the blockers, the description and the work for one request.
pub(super) struct ClusterPreflight<'a> {
    pub(super) input: &'a ClusterInput<'a>,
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
        let found = found.and_then(|(id, node)| Some((id, node, node.shard?)));
        let name = &self.input.cluster.name;
        self.refuse(found.is_none().then(|| format!("{address} is in no shard of {name}")));
        found
    }

    /// Adds the blockers that currently apply to all planned work.
    pub(super) fn refuse_if_busy(&mut self) {
        let (input, work) = (self.input, &self.input.cluster.work);
        let is_busy = work.is_pending() || work.moving.is_some();
        let name = &input.cluster.name;
        let busy = is_busy
            .then(|| format!("other work is under way in {name}: it may go when cfgserver changes --watch ends"));
        self.refuse(
            [input.planned_work_blocker(), busy, input.instability()]
                .into_iter()
                .flatten(),
        );
    }

    fn promote(&mut self, address: Address) {
        let input = self.input;
        let Some((id, node, shard)) = self.node_at(address) else {
            return;
        };
        if input.snapshot.is_primary(id) {
            return self.add_line(format!("{address} is the primary of shard {shard} already"));
        }
        self.refuse_if_busy();
        let against = primary::ineligibility(input, shard, id, ShardMovePurpose::Stay);
        self.refuse(against.map(|why| format!("{address} {why}: it may go when that is over")));
        let from = input
            .snapshot
            .primary(shard)
            .map_or(address, |(_, primary)| primary.address);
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
        // The operator's choice stays when a drained host is back.
        self.work.taken.remove(&shard);
    }

    fn replace(&mut self, old: Address, by: Option<Address>) {
        let (input, picture) = (self.input, self.input.snapshot);
        let Some((id, _, shard)) = self.node_at(old) else {
            return;
        };
        self.refuse_if_busy();
        self.refuse(input.unknown_node_blocker());
        if picture.is_primary(id) {
            let replicas = ranked_candidates(input, shard, ShardMovePurpose::Leave);
            match replicas.first() {
                Some((_, next, None)) => {
                    self.add_line(format!("shard {shard}: the primary moves to {} first", next.address))
                }
                _ => self.refuse([format!(
                    "{old} is a primary, and cannot move: {}",
                    primary::describe_blockers(&replicas)
                )]),
            }
        }
        let spare = match by {
            Some(by) if input.is_drained(by) => Err(format!("{by} stands on a drained host")),
            Some(by) => spare_blocker(input, by, Some(shard)).map_or(Ok(by), |why| Err(format!("{by} {why}"))),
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
        let reset = if runs {
            ", which is emptied and becomes a spare"
        } else {
            ""
        };
        self.add_line(format!(
            "shard {shard}: {spare} ({zone}empty) copies {size}; then {others} forget {old}{reset}"
        ));
        self.work.replacing = input.replacement(id, spare, true);
    }

    fn take_over(&mut self, at: &BTreeSet<Address>, me: NodeId, witnesses: &UnreachableReports) {
        let (input, picture) = (self.input, self.input.snapshot);
        self.refuse(input.orders_blocker());
        for address in at {
            let why = match picture.outside.get(address) {
                Some(Ok(answers)) if picture.nodes.contains_key(&answers.view.id) => continue,
                Some(Err(why)) => why.to_string(),
                _ => format!("is no node of {}", input.cluster.name),
            };
            self.refuse([format!("{address} {why}")]);
        }
        let lost = recovery::readdressed_nodes(picture);
        let strayed = misdirected_replicas(picture).count() as u64;
        if !lost.is_empty() {
            self.add_line(format!(
                "{} with new addresses are introduced to each other",
                count(lost.len() as u64, "node")
            ));
        } else if strayed > 0 {
            self.add_line(format!(
                "{} get the present addresses of their primaries",
                count(strayed, "replica")
            ));
        }
        let mut dead = BTreeSet::new();
        // Nodes that have lost each other take each other for dead: first they meet, then it shows who is missing.
        if lost.is_empty() && (strayed == 0 || !picture.has_majority()) {
            dead = self.dead_primaries(me, witnesses);
        }
        self.work.recovery = Some(RedisClusterRecovery {
            dead,
            at: at.clone(),
            until: input.log_time_in(RECOVERY_MS.max(10 * input.election_ms())),
            promoted_at: None,
        });
    }

    /// Returns the primaries to declare dead, and describes the resulting data loss.
    fn dead_primaries(&mut self, me: NodeId, witnesses: &UnreachableReports) -> BTreeSet<ClusterNodeId> {
        let (input, picture) = (self.input, self.input.snapshot);
        let (name, all) = (&input.cluster.name, picture.shards.len());
        let missing: Vec<_> = picture
            .primaries()
            .filter(|(.., node)| node.unreachable_ms().is_some())
            .collect();
        let answering = all - missing.len();
        if picture.reachable_nodes().next().is_none() {
            let how = "start its nodes. If they have new addresses: --at HOST:PORT,...";
            self.refuse([format!("no node of {name} answers: {how}")]);
            return BTreeSet::new();
        }
        if answering > all / 2 {
            self.refuse([format!("{answering} of {all} primaries answer: Redis elects by itself")]);
            return BTreeSet::new();
        }
        self.add_line(format!(
            "{} of {all} primaries are dead: {name} cannot elect others",
            missing.len()
        ));
        let mut dead = BTreeSet::new();
        for (shard, id, node) in missing {
            if self.describe_dead(shard, node) {
                dead.insert(id.clone());
            }
        }
        if answering + dead.len() <= all / 2 {
            self.refuse([
                "too few of the dead primaries have a replica to bring a majority back: start them".to_owned(),
            ]);
        }
        self.ask_witnesses(&dead, me, witnesses);
        let needed = (all / 2 + 1 - answering) as u64;
        self.add_line(format!(
            "{} promoted without a vote; then the other shards elect",
            count_are(needed, "replica")
        ));
        self.add_line(
            "Starting the dead nodes is better: writes that only they have are lost after a takeover.".to_owned(),
        );
        dead
    }

    /// Returns whether a replica can take the place of a dead primary.
    fn describe_dead(&mut self, shard: ShardNumber, primary: &ObservedClusterNode) -> bool {
        let picture = self.input.snapshot;
        let (address, silent) = (primary.address, format_duration(primary.unreachable_ms().unwrap_or(0)));
        let best = recovery::best_replica(picture, shard).map(|(id, _)| id);
        if matches!(primary.presence, NodeReachability::Unreachable(_)) {
            self.refuse([format!(
                "other nodes of the Redis Cluster have not given {address} up: it may live"
            )]);
        }
        let no_replica = best.is_none().then(|| {
            format!(
                ": no replica has its data, {} stay unserved",
                count(primary.slots.count(), "slot")
            )
        });
        self.add_line(format!(
            "shard {shard}: {address} is silent for {silent}{}",
            no_replica.unwrap_or_default()
        ));
        for (id, replica) in picture.replicas(shard) {
            let lag = match (replica.info(), &primary.last) {
                (None, _) => "does not answer".to_owned(),
                (Some(_), None) => "may lack any number of writes: this node never saw the primary".to_owned(),
                (Some(info), Some(last)) => {
                    let behind = data_size(last.instance_info.primary_offset.saturating_sub(info.replica_offset));
                    format!(
                        "is {behind} behind the primary as it was last seen, {} ago",
                        format_duration(picture.at.since(last.at))
                    )
                }
            };
            let chosen = if Some(id) == best { ": it takes over" } else { "" };
            self.add_line(format!("  {} {lag}{chosen}", replica.address));
        }
        best.is_some()
    }

    /// Checks that no cfgserver node reaches the dead primaries. One that only some nodes cannot
    /// reach may be alive, and accept writes alongside its successor.
    fn ask_witnesses(&mut self, dead: &BTreeSet<ClusterNodeId>, me: NodeId, witnesses: &UnreachableReports) {
        let (input, picture) = (self.input, self.input.snapshot);
        let own = picture
            .nodes
            .iter()
            .filter_map(|(id, node)| Some((id.clone(), node.unreachable_ms()?)));
        let own: BTreeMap<ClusterNodeId, DurationMs> = own.collect();
        let needed_ms = 2 * picture.node_timeout_ms;
        let (mut voters, mut reports, mut shortest_ms) = (0, 0, DurationMs::MAX);
        for node in input.state.electorate() {
            voters += 1;
            let Some(missing) = Some(&own).filter(|_| node == me).or(witnesses.of(node, picture.at)) else {
                self.add_line(format!("node {node} of cfgserver has not said what it sees"));
                continue;
            };
            reports += 1;
            let reached = dead.iter().filter(|id| !missing.contains_key(id));
            let reached: Vec<String> = reached
                .filter_map(|id| Some(picture.nodes.get(id)?.address.to_string()))
                .collect();
            if !reached.is_empty() {
                self.refuse([format!("node {node} of cfgserver reaches {}", reached.join(", "))]);
            } else if let Some(ms) = dead.iter().filter_map(|id| missing.get(id)).min() {
                self.add_line(format!(
                    "node {node} of cfgserver has reached none of them for {}",
                    format_duration(*ms)
                ));
                shortest_ms = shortest_ms.min(*ms);
            }
        }
        if reports <= voters / 2 {
            self.refuse(["too few nodes of cfgserver have said what they see: try again".to_owned()]);
        }
        if shortest_ms < needed_ms {
            let left = format_duration((needed_ms - shortest_ms).max(1_000));
            self.refuse([format!(
                "primaries count as dead after twice the cluster-node-timeout: try again in {left}"
            )]);
        }
    }
}
