//! What `CFG CHANGES` replies: as JSON, and as lines for people. Programs read the fields: they keep their names and meanings.

use std::net::IpAddr;

use cfgserver_model::text::{count, span, until};
use cfgserver_model::{Age, Drain, DrainStage, PlannedWork, Timestamp, is_default};
use cfgserver_redis_cluster::Pictures;
use cfgserver_state::State;
use serde::{Deserialize, Serialize};

use super::balance::balance_row;
use super::shards::{ClusterRow, cluster_rows};
use super::split::split_rows;
use super::{
    BalanceRow, MembersPhase, MembersRow, SplitPhase, SplitRow, UnusedRow, Waits, group_lines, members_rows,
    unused_rows,
};

/// A drain that has waited for so long is held: somebody has to look.
pub const HELD_MS: Age = 60_000;

/// Planned work that is left to do.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", default)]
pub struct PlannedStatus {
    /// Whether it goes on.
    pub planned_work: PlannedWork,
    /// The cluster was restored or recovered and only watches: nodes of another one act on the instances, at these hosts.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub others: Option<String>,
    /// Hosts that are drained, or get their primaries back.
    pub drains: Vec<DrainRow>,
    /// Primaries that are spread over hosts and zones.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub balance: Option<BalanceRow>,
    /// Redis Clusters in which primaries move or nodes are replaced.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub redis_clusters: Vec<ClusterRow>,
    /// Groups that become two.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub splits: Vec<SplitRow>,
    /// Groups that became two, and still have some keys twice.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub unsure: Vec<SplitRow>,
    /// Groups whose instances change.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub groups: Vec<MembersRow>,
    /// How long the copies that are left will take; `None` while none was measured.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub copies_left_ms: Option<Age>,
    /// Instances that have left their groups, and keep their memory until their owner stops them.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub unused: Vec<UnusedRow>,
}

/// A host that is drained, or gets its primaries back.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", default)]
pub struct DrainRow {
    /// Its IP address.
    pub host: String,
    /// How far it is.
    pub phase: DrainPhase,
    /// None of its instances answers.
    #[serde(skip_serializing_if = "is_default")]
    pub down: bool,
    /// When it is expected back: milliseconds since 1970.
    pub until_ms: Timestamp,
    /// Why it is drained.
    pub reason: String,
    /// The primaries that it had and has not got back.
    pub primaries: u64,
    /// The primaries that are left to move.
    pub left: u64,
    /// What the next step waits for.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub waits: Vec<String>,
    /// For how long nothing has moved on.
    pub waits_ms: Age,
    /// The longest time for which a move held writes back; 0 while that is not known.
    pub longest_pause_ms: Age,
}

impl DrainRow {
    const PROXY: &str = "proxy ";

    /// A proxy as the subject of a line in [`waits`](Self::waits). Part of the wire format.
    pub(super) fn proxy(address: &str) -> String {
        format!("{}{address}", Self::PROXY)
    }

    /// Whether the next step waits for a proxy. Nodes of every release send only the text.
    pub fn waits_for_proxy(&self) -> bool {
        self.waits.iter().any(|why| why.starts_with(Self::PROXY))
    }
}

/// How far a drain is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum DrainPhase {
    /// The primaries move away.
    #[default]
    Moving,
    /// The host may be rebooted.
    Ready,
    /// The host gets its primaries back.
    Returning,
}

impl DrainPhase {
    /// How far the drain of a host is.
    pub fn of(state: &State, host: IpAddr, drain: &Drain) -> Self {
        match drain.stage {
            DrainStage::Moving => Self::Moving,
            // A failover has used the host: it is not ready any more.
            DrainStage::Ready { .. } if state.has_primaries_on(host) => Self::Moving,
            DrainStage::Ready { .. } => Self::Ready,
            DrainStage::Returning => Self::Returning,
        }
    }
}

/// What all kinds of planned work have in common that wait for something, each in its own row of [`PlannedStatus`].
pub trait PlannedRow {
    fn line(&self, wall: Timestamp) -> String;
    /// What the next step waits for, and for how long nothing has moved on.
    fn waits(&self) -> (&[String], Age);
    /// Leaves out the figures that only grow or shrink.
    fn without_progress(&mut self);

    /// Whether somebody has to look.
    fn is_held(&self) -> bool {
        let (waits, waits_ms) = self.waits();
        waits_ms >= HELD_MS && !waits.is_empty()
    }

    /// How long it has waited, by what that means.
    fn rounded_wait(&self) -> Age {
        if self.is_held() { HELD_MS } else { 0 }
    }
}

impl PlannedRow for DrainRow {
    fn waits(&self) -> (&[String], Age) {
        (&self.waits, self.waits_ms)
    }

    fn without_progress(&mut self) {
        self.waits_ms = self.rounded_wait();
    }

    fn line(&self, wall: Timestamp) -> String {
        let (host, left) = (&self.host, self.left);
        let text = match self.phase {
            DrainPhase::Moving if left == 0 => format!("{host} has no primary left, and is checked"),
            DrainPhase::Moving => {
                let all = count(self.primaries.max(left), "primary");
                format!("{host} is drained: {left} of {all} left to move")
            }
            DrainPhase::Ready => format!("{host} may be rebooted"),
            DrainPhase::Returning if self.down => {
                let left = count(left, "primary");
                format!(
                    "{host} is down: {left} left to return; to leave them where they are: cfgserver undrain {host} --forget"
                )
            }
            DrainPhase::Returning if left == 0 => format!("{host} has no primary left to return, and is checked"),
            DrainPhase::Returning => format!("{host} gets its primaries back: {left} left to return"),
        };
        let end = match self.phase {
            DrainPhase::Returning => String::new(),
            _ if self.until_ms < wall => format!(", expected back {} ago", span(wall.0 - self.until_ms.0)),
            _ => format!(", {}", until(self.until_ms, wall)),
        };
        let reason = match self.reason.as_str() {
            "" => String::new(),
            reason => format!(" ({reason})"),
        };
        format!("{text}{end}{reason}")
    }
}

impl PlannedStatus {
    /// What every node knows: without what the leader sees.
    pub fn recorded(state: &State, wall: Timestamp) -> Self {
        Self {
            planned_work: state.header().planned_work.at(wall),
            others: state.header().standing.others().map(str::to_owned),
            drains: drain_rows(state),
            balance: balance_row(state),
            redis_clusters: cluster_rows(state),
            splits: split_rows(state),
            unsure: Vec::new(),
            groups: members_rows(state),
            copies_left_ms: None,
            unused: unused_rows(state),
        }
    }

    /// What the leader has seen, for the present state: a drain may have begun or moved on since.
    #[must_use]
    pub fn updated(self, state: &State, wall: Timestamp) -> Self {
        let mut status = Self::recorded(state, wall);
        for row in &mut status.drains {
            if let Some(known) = self.drains.iter().find(|known| known.host == row.host) {
                row.waits.clone_from(&known.waits);
                (row.waits_ms, row.longest_pause_ms) = (known.waits_ms, known.longest_pause_ms);
                row.down = known.down;
            }
        }
        if let (Some(row), Some(known)) = (&mut status.balance, self.balance) {
            (row.waits, row.waits_ms) = (known.waits, known.waits_ms);
        }
        for row in &mut status.splits {
            // On record, one that only waits for proxies still deletes keys.
            let phase = |known: &SplitRow| match known.phase {
                SplitPhase::Unsure => SplitPhase::Cleaning,
                phase => phase,
            };
            let is_same = |known: &&SplitRow| (&known.group, phase(known)) == (&row.group, row.phase);
            if let Some(known) = self.splits.iter().find(is_same) {
                *row = known.clone();
            }
        }
        status.unsure = status
            .splits
            .extract_if(.., |row| row.phase == SplitPhase::Unsure)
            .collect();
        status.copies_left_ms = self.copies_left_ms;
        for row in &mut status.groups {
            let is_same = |known: &&MembersRow| (&known.group, known.revision) == (&row.group, row.revision);
            if let Some(known) = self.groups.iter().find(is_same) {
                *row = known.clone();
            }
        }
        status
    }

    /// Adds what the leader sees of Redis Clusters.
    #[must_use]
    pub fn with_pictures(mut self, state: &State, pictures: Pictures<'_>) -> Self {
        let rows = state
            .redis_clusters()
            .map(|cluster| ClusterRow::of(cluster, pictures(&cluster.name).as_deref()));
        self.redis_clusters = rows.flatten().collect();
        self
    }

    /// The same without the figures that only grow or shrink: while it stays equal, no step is taken.
    #[must_use]
    pub fn steps(&self) -> Self {
        let mut steps = self.clone();
        steps.copies_left_ms = None;
        let drains = steps.drains.iter_mut().map(|row| row as &mut dyn PlannedRow);
        let balance = steps.balance.iter_mut().map(|row| row as &mut dyn PlannedRow);
        let splits = steps.splits.iter_mut().map(|row| row as &mut dyn PlannedRow);
        let clusters = steps.redis_clusters.iter_mut().map(|row| row as &mut dyn PlannedRow);
        let rows = drains.chain(balance).chain(clusters).chain(splits);
        rows.for_each(PlannedRow::without_progress);
        for row in &mut steps.groups {
            (row.waits_ms, row.copied_bytes, row.total_bytes, row.loaded_percent) = (0, 0, 0, None);
        }
        steps
    }

    pub fn copies(&self) -> bool {
        self.groups.iter().any(|row| row.phase == MembersPhase::Copying)
    }

    pub fn is_done(&self) -> bool {
        self.rows().next().is_none() && self.groups.is_empty()
    }

    /// All that is left to do, but for groups whose instances change: those are summed up.
    fn rows(&self) -> impl Iterator<Item = &dyn PlannedRow> {
        let drains = self.drains.iter().map(|row| row as &dyn PlannedRow);
        let balance = self.balance.iter().map(|row| row as &dyn PlannedRow);
        drains
            .chain(balance)
            .chain(self.redis_clusters.iter().map(|row| row as &dyn PlannedRow))
            .chain(self.splits.iter().map(|row| row as &dyn PlannedRow))
    }

    /// The same for people, at `wall`.
    pub fn lines(&self, wall: Timestamp) -> Vec<String> {
        let mut lines: Vec<String> = paused(self.planned_work, wall).into_iter().collect();
        if self.planned_work == PlannedWork::Off {
            lines.push(Waits::Off.to_string());
        }
        for row in self.rows() {
            lines.push(row.line(wall));
            lines.extend(waiting_lines(row.waits()));
        }
        lines.extend(group_lines(&self.groups, self.copies_left_ms));
        lines.extend(self.unsure.iter().map(|row| row.line(wall)));
        if self.is_done() {
            lines.push("nothing is left to do".to_owned());
        }
        lines
    }
}

fn waiting_lines((waits, waits_ms): (&[String], Age)) -> impl Iterator<Item = String> {
    let mark = match waits_ms >= HELD_MS {
        true => format!("HELD {}", span(waits_ms)),
        false => "waits".to_owned(),
    };
    waits.iter().map(move |why| format!("  {mark}: {why}"))
}

/// The drains as they are committed, in the order of their hosts.
pub(super) fn drain_rows(state: &State) -> Vec<DrainRow> {
    let rows = state.drains().map(|(host, drain)| {
        let phase = DrainPhase::of(state, *host, drain);
        let taken = drain.primaries.len() + state.shards_taken_from(*host);
        let left = match phase {
            DrainPhase::Moving | DrainPhase::Ready => {
                state.primaries_on(*host).count() + state.shard_primaries_on(*host)
            }
            DrainPhase::Returning => taken,
        };
        DrainRow {
            host: host.to_string(),
            phase,
            until_ms: drain.until,
            reason: drain.reason.to_string(),
            primaries: (taken
                + if drain.is_in_force() {
                    state.shard_primaries_on(*host)
                } else {
                    0
                }) as u64,
            left: left as u64,
            ..DrainRow::default()
        }
    });
    rows.collect()
}

/// That an operator has paused planned work, and how it goes on; `None` if none has.
pub fn paused(planned_work: PlannedWork, wall: Timestamp) -> Option<String> {
    let end = match planned_work.at(wall) {
        PlannedWork::Off | PlannedWork::On => return None,
        PlannedWork::Paused => String::new(),
        PlannedWork::PausedUntil(end) => format!(" {}", until(end, wall)),
    };
    Some(format!("planned work is paused{end}: cfgserver changes resume"))
}
