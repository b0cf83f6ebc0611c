//! The reply to `CFG DRAIN`: a drain's moves and impact, or its blockers, and their text form.

use cfgserver_model::text::{count, count_have, count_with_verb, format_duration, format_large_size};
use cfgserver_model::{DurationMs, is_default};
use cfgserver_protocol::DrainRequest;
use serde::{Deserialize, Serialize};

/// Maximum number of rows shown per kind of blocker.
const ROWS_SHOWN: usize = 10;

/// The moves and impact of a drain, and any blockers.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", default)]
pub struct DrainPlan {
    pub hosts: Vec<String>,
    /// Blockers that the operator has not overridden.
    pub refused: Vec<DrainBlocker>,
    /// What does not block the drain, but should be mended first.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
    /// In a dry run: why the operation cannot start yet, if maintenance is disabled or paused.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub on_hold: Option<String>,
    /// The hosts without instances. Nothing shows that they were rebooted, so an operator must end
    /// their drains.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub hosts_without_instances: Vec<String>,
    /// Number of instances on the hosts.
    pub instances: u64,
    /// Number of primaries on the hosts.
    pub primaries: u64,
    /// Number of primaries that can move.
    pub moves: u64,
    /// How many primaries move concurrently.
    pub moves_at_once: u64,
    /// Number of groups left with a single copy of their data while the hosts are away.
    pub one_copy: u64,
    /// How many of the moves concern Redis Cluster shards.
    #[serde(skip_serializing_if = "is_default")]
    pub shard_moves: u64,
    /// Number of shards left with a single copy of their data while the hosts are away.
    #[serde(skip_serializing_if = "is_default")]
    pub one_copy_shards: u64,
    /// Number of proxies that use the affected groups.
    pub proxies: u64,
    /// How many of these proxies restart for a new primary.
    pub restarts: u64,
    /// How long the shortest-lasting replication backlog covers the writes; `None` if unknown.
    pub backlog_ms: Option<DurationMs>,
    /// Memory used by the instances on the hosts, which is what full resyncs would transfer.
    pub data_bytes: u64,
    /// The instances that need a full resync after any restart, each with the reason.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub full_resyncs: Vec<(String, String)>,
    /// The plan as text, if added later. The reply to `CFG DRAIN` omits it.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub lines: Vec<String>,
}

/// All blockers of one kind that prevent a drain.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct DrainBlocker {
    pub kind: DrainBlockerKind,
    /// The subject and the reason of each blocker.
    pub rows: Vec<(String, String)>,
}

/// Kinds of drain blockers, most severe first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum DrainBlockerKind {
    /// Planned work is off or paused, or no leader could carry it out.
    PlannedWork,
    /// No known instance or node runs on the host.
    UnknownHost,
    /// The host is named by a second address, at which not all of its instances are known.
    SecondAddress,
    /// The nodes of cfgserver would lose their majority.
    Majority,
    /// A Redis Cluster would lose the majority of its primaries.
    ShardMajority,
    /// No instance on another host has the data and is eligible to be the primary.
    NoReplica,
    /// Planned work may not touch the group, for example because another system manages it.
    LeftAlone,
    /// The primary would refuse writes without the host.
    MinReplicas,
    /// The next primary would refuse writes, because its last snapshot failed.
    FailedSnapshot,
    /// The next primary would reject clients that can authenticate at the current one.
    MissingUsers,
    /// The primary may refuse writes without the host: the nodes may not read its settings.
    UnreadSettings,
    /// A proxy's agent is unreachable, so the proxy would keep sending requests to the former
    /// primary.
    SilentProxy,
    /// A proxy has a server that tracks no group, and would stay with the former primary.
    UntrackedServer,
    /// A read pool would have no replica of a group.
    NoReadReplica,
    /// The primary's Redis version cannot pause writes during the switchover.
    OldRedis,
    /// An instance would need a full resync when it returns, which a setting could avoid.
    FullCopies,
}

impl DrainBlockerKind {
    /// Whether the request overrides this kind of blocker.
    pub(super) fn is_accepted(self, request: &DrainRequest) -> bool {
        match self {
            Self::ShardMajority | Self::NoReplica | Self::LeftAlone => request.partly,
            Self::OldRedis => request.write_loss,
            Self::FullCopies => request.full_copies,
            Self::PlannedWork
            | Self::UnknownHost
            | Self::SecondAddress
            | Self::Majority
            | Self::MinReplicas
            | Self::FailedSnapshot
            | Self::MissingUsers
            | Self::UnreadSettings
            | Self::SilentProxy
            | Self::UntrackedServer
            | Self::NoReadReplica => false,
        }
    }
}

impl DrainPlan {
    /// Formats the blockers, each with advice on how to resolve it. Empty if the hosts can be
    /// drained.
    pub fn refusal(&self) -> Vec<String> {
        let mut lines = Vec::new();
        for obstacle in &self.refused {
            lines.push(self.headline(obstacle));
            let rows = obstacle.rows.iter().filter(|(what, _)| !what.is_empty());
            lines.extend(rows.take(ROWS_SHOWN).map(|(what, why)| format!("  {what}  {why}")));
            if obstacle.rows.len() > ROWS_SHOWN {
                lines.push(format!("  and {} more (--json)", obstacle.rows.len() - ROWS_SHOWN));
            }
            lines.extend(self.way_out(obstacle.kind));
        }
        lines
    }

    /// Formats the blockers as a single line, for an error reply.
    pub fn refusal_line(&self) -> String {
        let lines = self.refusal();
        let lines: Vec<&str> = lines.iter().map(|line| line.trim().trim_end_matches('.')).collect();
        lines.join("; ")
    }

    fn headline(&self, obstacle: &DrainBlocker) -> String {
        let (hosts, number) = (self.hosts.join(", "), obstacle.rows.len() as u64);
        let is = |noun| count(number, noun);
        let why = match obstacle.kind {
            DrainBlockerKind::PlannedWork => obstacle.rows.iter().map(|(_, why)| why.as_str()).collect(),
            DrainBlockerKind::UnknownHost => "unknown host.".to_owned(),
            DrainBlockerKind::SecondAddress => {
                "some of the host's instances are known only at another address.".to_owned()
            }
            DrainBlockerKind::Majority => "the cfgserver nodes would lose their majority.".to_owned(),
            DrainBlockerKind::ShardMajority => format!("{} would have no majority.", is("Redis Cluster")),
            DrainBlockerKind::NoReplica if (self.primaries, number) == (1, 1) => {
                "its primary has no replica that can take over.".to_owned()
            }
            DrainBlockerKind::NoReplica if self.primaries >= number => {
                let verb = if number == 1 { "has" } else { "have" };
                let all = count(self.primaries, "primary");
                format!("{number} of its {all} {verb} no replica that can take over.")
            }
            DrainBlockerKind::NoReplica => format!("{} would have no primary.", is("group")),
            DrainBlockerKind::LeftAlone => format!("{} cannot be changed by maintenance operations.", is("group")),
            DrainBlockerKind::MinReplicas | DrainBlockerKind::FailedSnapshot => {
                format!("{} would refuse writes.", is("group"))
            }
            DrainBlockerKind::MissingUsers => format!("{} would refuse clients.", is("group")),
            DrainBlockerKind::UnreadSettings => format!("{} could refuse writes.", is("group")),
            DrainBlockerKind::SilentProxy => format!("{} would not pick up the change.", is("proxy")),
            DrainBlockerKind::UntrackedServer => {
                format!("{} in proxy configurations would not pick up the change.", is("server"))
            }
            DrainBlockerKind::NoReadReplica => format!("reads from {} would fail.", is("group")),
            DrainBlockerKind::OldRedis => format!("{} could lose acknowledged writes.", is("group")),
            DrainBlockerKind::FullCopies => format!("{} would need a full resync after a reboot.", is("instance")),
        };
        format!("{hosts} cannot be drained: {why}")
    }

    fn way_out(&self, kind: DrainBlockerKind) -> Option<String> {
        let text = match kind {
            DrainBlockerKind::PlannedWork | DrainBlockerKind::UnknownHost | DrainBlockerKind::ShardMajority => {
                return None;
            }
            DrainBlockerKind::Majority => {
                "Without a majority, no group can fail over. Wait until the other node is back, or add a node elsewhere first: \
                 cfgserver node add HOST"
            }
            DrainBlockerKind::NoReplica | DrainBlockerKind::LeftAlone if self.moves == 0 => return None,
            DrainBlockerKind::NoReplica | DrainBlockerKind::LeftAlone => {
                let others = count(self.moves, "primary");
                return Some(format!(
                    "To move only the {others} that can be moved: --partly. The host must not be rebooted in that case."
                ));
            }
            DrainBlockerKind::SecondAddress => "Name the host by that address, or by both.",
            DrainBlockerKind::MinReplicas => "Lower min-replicas-to-write on these instances first.",
            DrainBlockerKind::FailedSnapshot => {
                "Free some disk space, then run BGSAVE on these instances. Or: CONFIG SET stop-writes-on-bgsave-error no"
            }
            DrainBlockerKind::MissingUsers => {
                "Redis replicates neither users nor requirepass: set both on all instances (ACL SETUSER, CONFIG SET), or delete users that \
                 are not needed."
            }
            DrainBlockerKind::UnreadSettings => {
                "Grant +config|get to cfgserver's user on these instances, or set min-replicas-to-write to 0 there."
            }
            DrainBlockerKind::SilentProxy => {
                "Start its agent, or restart a BDRP that has none. If the proxy no longer exists: cfgserver forget-proxy ADDRESS. \
                 To drain anyway: --ignore-proxy ADDRESS"
            }
            DrainBlockerKind::UntrackedServer => {
                "Add its group to [groups] in agent.toml. To drain anyway: --ignore-proxy ADDRESS"
            }
            DrainBlockerKind::NoReadReplica => {
                "Add a replica, or set or-primary = true for the read pool in agent.toml. To drain anyway: --ignore-proxy ADDRESS"
            }
            DrainBlockerKind::OldRedis => "If losing the last writes is acceptable: --allow-write-loss",
            DrainBlockerKind::FullCopies => "If a full resync is acceptable: --full-copies",
        };
        Some(text.to_owned())
    }

    /// Formats the drain's moves and impact.
    pub fn summary(&self) -> Vec<String> {
        let (hosts, instances) = (self.hosts.join(", "), count(self.instances, "instance"));
        let mut lines = vec![match self.primaries {
            0 if self.instances == 0 => format!("{hosts}: no Redis instances"),
            0 if self.instances == 1 => format!("{hosts}: {instances}, a replica"),
            1 if self.instances == 1 => format!("{hosts}: {instances}, a primary"),
            0 => format!("{hosts}: {instances}, none of them a primary"),
            1 => format!("{hosts}: {instances}, one of them a primary"),
            some => format!("{hosts}: {instances}, {some} of them primaries"),
        }];
        if self.moves > 0 {
            let steps = (self.moves - self.shard_moves).div_ceil(self.moves_at_once.max(1));
            let proxies = match self.proxies {
                0 => String::new(),
                some => {
                    let steps = count(steps, "step");
                    format!("; {} in {steps}{}", proxies_follow(some), by_restarts(self.restarts))
                }
            };
            let shards = in_redis_clusters(self.shard_moves);
            lines.push(format!(
                "  {} to move, {} at a time, clients wait up to 0.1 s each{proxies}{shards}",
                count(self.moves, "primary"),
                self.moves_at_once
            ));
        }
        match self.one_copy {
            0 => {}
            1 => lines.push("  1 group has no healthy replica until the host is back".to_owned()),
            some => lines.push(format!("  {} no healthy replica until the host is back", count_have(some, "group"))),
        }
        if self.one_copy_shards > 0 {
            lines.push(format!(
                "  {} no healthy replica until the host is back",
                count_have(self.one_copy_shards, "shard")
            ));
        }
        if let Some((address, why)) = self.full_resyncs.first() {
            let number = self.full_resyncs.len() as u64;
            let size = match format_large_size(self.data_bytes) {
                Some(size) if number == self.instances => format!(" ({size})"),
                _ => String::new(),
            };
            let example = if number > 1 { "for example, " } else { "" };
            lines.push(format!(
                "  {} a full resync after the reboot{size}: {example}{address} {why}",
                count_with_verb(number, "instance", ["needs", "need"])
            ));
        }
        if let Some(ms) = self.backlog_ms
            && (self.full_resyncs.len() as u64) < self.instances
        {
            let size = format_large_size(self.data_bytes).map_or_else(String::new, |size| format!(" ({size})"));
            lines.push(format!(
                "  the backlogs cover about {}; a longer downtime means a full resync of {instances}{size}",
                format_duration(ms)
            ));
        }
        lines.extend(self.warnings.iter().take(ROWS_SHOWN).map(|warning| format!("! {warning}")));
        if self.warnings.len() > ROWS_SHOWN {
            lines.push(format!("! and {} more (--json)", self.warnings.len() - ROWS_SHOWN));
        }
        lines.extend(on_hold_line(self.on_hold.as_deref()));
        lines
    }

    /// Makes disabled or paused maintenance a blocker, for a drain that is to start now.
    pub fn refuse_if_on_hold(&mut self) {
        if let Some(why) = self.on_hold.take() {
            let (kind, rows) = (DrainBlockerKind::PlannedWork, vec![(String::new(), why)]);
            self.refused.insert(0, DrainBlocker { kind, rows });
        }
    }
}

/// Formats the last line of a dry run whose operation cannot start yet.
pub fn on_hold_line(on_hold: Option<&str>) -> Option<String> {
    on_hold.map(|why| format!("! cannot start yet: {why}"))
}

/// Formats a sentence suffix that says how many of the moves concern Redis Cluster shards.
pub(super) fn in_redis_clusters(moves: u64) -> String {
    match moves {
        0 => String::new(),
        some => format!("; {some} of them in Redis Clusters, one at a time in each"),
    }
}

/// Formats a count such as `2 proxies follow`.
pub(super) fn proxies_follow(proxies: u64) -> String {
    count_with_verb(proxies, "proxy", ["is updated", "are updated"])
}

/// Formats a sentence suffix that says how many proxies restart, making their clients reconnect.
pub(super) fn by_restarts(restarts: u64) -> String {
    match restarts {
        0 => String::new(),
        1 => ", one with a restart: its clients reconnect".to_owned(),
        some => format!(", {some} with a restart: their clients reconnect"),
    }
}
