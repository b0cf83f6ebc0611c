//! Problems and notes for one Redis Cluster.

use cfgserver_maintenance::planned_work::STUCK_AFTER_MS;
use cfgserver_model::text::{count, format_duration, shell};
use cfgserver_model::{
    ClusterNodeId, ClusterSettings, DurationMs, GroupMode, NodeReachability, ObservedClusterNode, ShardNumber,
};
use cfgserver_redis_cluster::{
    ClusterInput, choose_spare, misdirected_replicas, readdressed_nodes, spare_blocker, way_out,
};

use super::places;
use crate::status::drains::is_downtime_expected;
use crate::status::{Downtime, Finding, Kind, StatusInput};

/// How long all nodes must be unresponsive before that is reported. No reachable node is left to
/// confirm that the others are down.
const ALL_SILENT_MS: DurationMs = 1_000;

pub(super) struct Findings<'a> {
    pub(super) sources: &'a StatusInput<'a>,
    pub(super) input: &'a ClusterInput<'a>,
    problems: Vec<Finding>,
    notes: Vec<Finding>,
}

/// Returns a Redis Cluster's problems, worst first, and its notes.
pub(super) fn collect_findings(sources: &StatusInput<'_>, input: &ClusterInput<'_>) -> (Vec<Finding>, Vec<Finding>) {
    let mut found = Findings { sources, input, problems: Vec::new(), notes: Vec::new() };
    found.majority();
    found.slots();
    found.slot_work();
    found.nodes();
    found.data();
    input.snapshot.shards.keys().for_each(|shard| found.shard(*shard));
    places::add(&mut found);
    found.outsiders();
    found.settings();
    found.problems.sort_by(|one, other| one.kind.cmp(&other.kind));
    (found.problems, found.notes)
}

impl Findings<'_> {
    pub(super) fn problem(&mut self, kind: Kind, what: String, text: String) {
        self.problems.push(Finding::new(kind, what, text));
    }

    pub(super) fn note(&mut self, kind: Kind, what: String, text: String) {
        self.notes.push(Finding { brief: String::new(), ..Finding::new(kind, what, text) });
    }

    /// Whether a node's downtime is expected because its host is drained.
    fn is_announced(&self, node: &ObservedClusterNode) -> bool {
        is_downtime_expected(self.sources, node.address.ip)
    }

    fn majority(&mut self) {
        let (picture, name) = (self.input.snapshot, &self.input.cluster.name);
        let lost = readdressed_nodes(picture);
        let is_silent = |node: &ObservedClusterNode| node.unreachable_ms().is_some_and(|ms| ms >= ALL_SILENT_MS);
        if picture.nodes.values().all(is_silent) {
            let text = format!(
                "are unreachable: start them. If they have new addresses: cfgserver redis-cluster takeover {}",
                shell::operand_with(name, "--at HOST:PORT,...")
            );
            let found = Finding::new(Kind::ClusterNoMajority, "all nodes".to_owned(), text);
            self.problems.push(Finding { brief: "no node is reachable".to_owned(), ..found });
        } else if let Some(first) = lost.first() {
            let text = format!(
                "reachable at a different address than the other nodes know, such as {first}: cfgserver redis-cluster takeover {}",
                shell::operand(name)
            );
            self.problem(Kind::ClusterNewAddresses, count(lost.len() as u64, "node"), text);
        } else if !picture.has_majority() {
            let down = picture.primaries().filter(|(.., node)| node.down_ms().is_some()).count();
            let what = format!("{down} of {} primaries", picture.shards.len());
            let text = format!(
                "are down, and the rest cannot elect new ones: start them, or run cfgserver redis-cluster takeover {}",
                shell::operand(name)
            );
            self.problem(Kind::ClusterNoMajority, what, text);
        }
    }

    fn nodes(&mut self) {
        let (input, picture) = (self.input, self.input.snapshot);
        let silence_ms = input.state.config_of(input.cluster).effective_down_after_ms();
        let is_any_up = picture.reachable_nodes().next().is_some();
        for (id, node) in &picture.nodes {
            let what = format!("node {}", node.address);
            match &node.presence {
                NodeReachability::Unknown(why) => self.problem(Kind::ClusterNodeUnknown, what, why.to_string()),
                NodeReachability::Unreachable(ms) if *ms >= silence_ms && is_any_up && !self.is_announced(node) => {
                    let text = format!(
                        "has not replied to this node for {}, but its peers can still reach it",
                        format_duration(*ms)
                    );
                    self.problem(Kind::ClusterNodeUnknown, what, text);
                }
                NodeReachability::Unreachable(ms) if is_any_up => self.note(
                    Kind::ClusterNodeSilent,
                    what,
                    format!("has not replied for {}", Downtime::of_cluster_node(node, *ms)),
                ),
                NodeReachability::Down(ms) if self.is_announced(node) && !picture.is_primary(id) => {
                    self.note(
                        Kind::ClusterNodeDrained,
                        what,
                        format!("down for {}: its host is drained", Downtime::of_cluster_node(node, *ms)),
                    );
                }
                NodeReachability::Down(ms) if !picture.is_primary(id) => {
                    let role = node.shard.map_or("in no shard".to_owned(), |shard| format!("replica of shard {shard}"));
                    let text =
                        format!("down for {}: {role}{}", Downtime::of_cluster_node(node, *ms), self.fate(id, node));
                    self.problem(Kind::ClusterNodeDown, what, text);
                }
                NodeReachability::Up
                    if node.shard.is_none() && picture.uncovered.is_empty() && input.cluster.work.slots.is_none() =>
                {
                    self.note(
                        Kind::ClusterNodeIdle,
                        what,
                        "has no slots and does not replicate from a node that has any".to_owned(),
                    );
                }
                _ => {}
            }
        }
        if let Some(why) = input.unresolved_name() {
            let what = count(picture.unresolved_names().count() as u64, "node");
            self.problem(Kind::ClusterNodeUnknown, what, format!("cannot be reached: {why}"));
        }
        let ghosts = picture.ghosts().count() as u64;
        if ghosts > 0 {
            let name = shell::operand(&input.cluster.name);
            let text = format!("dead, with no address: cfgserver redis-cluster forget {name}");
            self.note(Kind::ClusterNodeIdle, count(ghosts, "node"), text);
        }
        for (replica, _, primary) in misdirected_replicas(picture) {
            let asks = replica.info().map(|info| format!("{}:{}", info.primary_host, info.primary_port));
            let text = format!(
                "tries to replicate from {}, but its primary is at {}",
                asks.unwrap_or_default(),
                primary.address
            );
            self.problem(Kind::ClusterReplicaStrayed, format!("node {}", replica.address), text);
        }
        let refusing = picture.primaries().find(|(.., node)| node.report().is_some_and(|answers| !answers.info.is_ok));
        let is_explained = self.problems.iter().any(|problem| problem.kind < Kind::ClusterRefusesClients)
            || picture.primaries().any(|(.., node)| node.down_ms().is_some());
        if let Some((.., node)) = refusing.filter(|_| !is_explained) {
            let text = "refuses clients with CLUSTERDOWN: it has just started or cannot reach its peers".to_owned();
            self.problem(Kind::ClusterRefusesClients, format!("node {}", node.address), text);
        }
    }

    /// Describes whether and when a down replica will be replaced, as a suffix for its finding.
    fn fate(&self, id: &ClusterNodeId, node: &ObservedClusterNode) -> String {
        let input = self.input;
        if let Some(replacing) = input.cluster.work.replacing.as_ref().filter(|replacing| replacing.old == *id) {
            return format!("; {} is replacing it", replacing.spare_address);
        }
        let address = node.address;
        let take_back = format!("; an empty instance is now running there: cfgserver redis-cluster replace {address}");
        let take_back = input.is_taken_over(node).then_some(take_back);
        let Some((ms, shard)) = input.replaced_in_ms(id).zip(input.shard_to_fill(id)) else {
            let forget =
                node.shard.is_none().then(|| format!("; to remove it: cfgserver redis-cluster forget {address}"));
            return take_back.or(forget).unwrap_or_default();
        };
        let no_source = || input.is_stuck(shard).then(|| format!("shard {shard} has no primary"));
        let blocker = input.planned_work_blocker().or_else(no_source);
        let blocker = blocker.or_else(|| input.instability().filter(|_| ms == 0));
        match blocker.map_or_else(|| choose_spare(input, shard, id), Err) {
            Ok(spare) if spare == address => {
                format!("{}, or wait for {}", take_back.unwrap_or_default(), format_duration(ms.max(1_000)))
            }
            Ok(spare) => format!("; {spare} replaces it in {}", format_duration(ms.max(1_000))),
            Err(why) => format!("; it is not being replaced: {why}"),
        }
    }

    fn shard(&mut self, shard: ShardNumber) {
        let picture = self.input.snapshot;
        let Some((_, primary)) = picture.primary(shard) else {
            return;
        };
        let (what, replicas) =
            (format!("shard {shard}"), Vec::from_iter(picture.replicas(shard).map(|(_, node)| node)));
        if let Some(ms) = primary.down_ms() {
            let fate = way_out(self.input, shard);
            let unserved = count(primary.slots.count(), "slot");
            let text = format!(
                "has no primary: {} has been down for {}, {unserved} not served; {fate}",
                primary.address,
                Downtime::of_cluster_node(primary, ms)
            );
            return self.problem(Kind::ClusterPrimaryDown, what, text);
        }
        // Do not report a missing replica while a node's state is unknown, or while a switchover briefly interrupts
        // replication.
        let is_unknown = |node: &&ObservedClusterNode| !node.is_up() && node.down_ms().is_none();
        let is_moving = self.input.cluster.work.moving.as_ref().is_some_and(|moving| moving.shard == shard);
        let wanted = self.input.cluster.config.shape.replicas.map_or(0, usize::from);
        if (1..wanted).contains(&replicas.len()) && !self.input.cluster.work.is_pending() {
            let text = format!(
                "has {} of the {wanted} in the fleet file: cfgserver apply --overwrite FILE",
                count(replicas.len() as u64, "replica")
            );
            self.problem(Kind::ClusterTooFewReplicas, what.clone(), text);
        }
        if !primary.is_up()
            || is_moving
            || replicas.iter().any(is_unknown)
            || picture.in_sync_replicas(shard).next().is_some()
        {
            return;
        }
        let why = match replicas.first() {
            None => "none exists".to_owned(),
            Some(node) if node.is_up() => format!("{} is not in sync", node.address),
            Some(node) => format!("{} is down", node.address),
        };
        let text = format!("has no healthy replica: {why}");
        match replicas.iter().any(|node| self.is_announced(node)) {
            _ if self.input.cluster.config.shape.replicas == Some(0) => self.note(Kind::ClusterOneCopy, what, text),
            true => self.note(Kind::ClusterOneCopy, what, text + ", on a drained host"),
            false => self.problem(Kind::ClusterOneCopy, what, text),
        }
    }

    /// Reports ineligible spares, retired nodes that still run, and blocked planned work.
    fn outsiders(&mut self) {
        let (input, cluster) = (self.input, self.input.cluster);
        let is_joining = |address| {
            cluster.work.replacing.as_ref().is_some_and(|one| one.spare_address == address)
                || cluster.work.joining().any(|other| other == address)
        };
        for spare in cluster.spares().filter(|spare| !is_joining(*spare)) {
            if let Some(why) = spare_blocker(input, spare, None) {
                self.note(Kind::ClusterSpareUnfit, format!("spare {spare}"), why);
            }
        }
        for (id, address) in &cluster.work.retired {
            let answers = input.snapshot.outside.get(address).and_then(|result| result.as_ref().ok());
            let leaves = cluster.work.slots.iter().any(|slots| slots.plan.leaving.contains_key(id));
            if answers.is_some_and(|answers| answers.view.id == *id) && !leaves {
                let text =
                    "was replaced but is still running: it will be reset once it is a replica in a shard with another healthy \
                     replica. Or stop it"
                        .to_owned();
                self.problem(Kind::ClusterFormerNode, format!("node {address}"), text);
            }
        }
        if let Some(why) = input
            .snapshot
            .waits
            .first()
            .filter(|_| input.snapshot.waits_ms >= STUCK_AFTER_MS && cluster.work.is_pending())
        {
            let (waited, name) = (format_duration(input.snapshot.waits_ms), shell::operand(&cluster.name));
            let text =
                format!("has been waiting for {waited}: {why}. To cancel it: cfgserver maintenance cancel {name}");
            self.note(Kind::ClusterWorkHeld, "work".to_owned(), text);
        }
    }

    /// Reports Redis settings that interfere with failovers or spares.
    fn settings(&mut self) {
        let (input, picture) = (self.input, self.input.snapshot);
        let has_spares = input.cluster.spares().next().is_some();
        type Has<'a> = &'a dyn Fn(&ClusterSettings) -> bool;
        let rules: [(&str, &str, Has<'_>); 4] = [
            (
                "cluster-allow-replica-migration yes",
                "Redis moves replicas between shards automatically, ignoring hosts and spares",
                &|settings| has_spares && settings.allow_replica_migration == Some(true),
            ),
            (
                "cluster-replica-validity-factor 0",
                "a replica can be elected no matter how stale its data is",
                &|settings| settings.validity_factor == Some(0),
            ),
            ("cluster-require-full-coverage yes", "losing one shard stops all the others", &|settings| {
                settings.require_full_coverage == Some(true) && picture.shards.len() > 1
            }),
            ("cluster-replica-no-failover yes", "such a replica does not fail over automatically", &|settings| {
                settings.replica_no_failover == Some(true)
            }),
        ];
        for (setting, effect, has) in rules {
            let nodes = picture.reachable_nodes().filter(|(_, answers)| has(&answers.settings)).count() as u64;
            if nodes > 0 {
                self.note(Kind::ClusterSetting, count(nodes, "node"), format!("{setting}: {effect}"));
            }
        }
        if input.state.config_of(input.cluster).mode == GroupMode::Observe {
            self.note(Kind::Observed, "mode".to_owned(), "observe: this Redis Cluster is not reconfigured".to_owned());
        }
    }
}
