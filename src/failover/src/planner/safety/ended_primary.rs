//! Replaces a primary whose process has ended, without waiting for down-after or for its successor process to load.
//!
//! A closed port alone proves nothing, because a firewall looks the same, and a restarted primary may have the only copy of the last
//! writes. So no replica may still have a link, and an eligible one must have been connected to the end. Otherwise down-after applies,
//! and a primary that loads is awaited.

use std::collections::BTreeSet;
use std::fmt;

use cfgserver_model::{Address, DurationMs, GroupConfig, InstanceInfo, Instant, Verdict};

use crate::planner::candidates::selection::{SelectionPurpose, select};
use crate::planner::data::freshness::has_replicated;
use crate::planner::data::{DataGrade, ObservedReplica, age, grade_data};
use crate::planner::durability::witnesses::answer;
use crate::planner::plan_builder::PlanBuilder;
use crate::planner::stages::no_failover::{self, FRESH_INFO_MS};

/// How often replicas are read while one still shows a link.
const POLL_MS: DurationMs = 250;
/// A failover rests on INFO that was requested at most this long ago: the primary may have finished loading since.
const RECENT_MS: DurationMs = 2_000;
/// A replica notices within this time that the primary has closed its link.
const NOTICE_MS: DurationMs = 500;
/// A replica that is merely busy answers within this time.
const SLOW_REPLY_MS: DurationMs = 1_000;

/// What this leader has observed since it saw the primary's process end.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct EndedPrimary {
    address: Address,
    since: Instant,
    /// Replicas that were paused or cut off at the end. They notice it only when they return, and then look as if they had been
    /// connected throughout.
    pub(crate) absent: BTreeSet<Address>,
}

impl EndedPrimary {
    pub(crate) fn observe(builder: &PlanBuilder<'_>) -> Option<Box<Self>> {
        let address = builder.group.primary;
        if !builder.input.primary_is_vacant() {
            return None;
        }
        let known = builder.state.ended_primary.clone();
        let mut ended = known.filter(|known| known.address == address).unwrap_or_else(|| {
            Box::new(Self {
                address,
                since: builder.now,
                absent: BTreeSet::new(),
            })
        });
        for (replica, _) in builder.group.replicas() {
            if was_unresponsive(builder, *replica, ended.since) || has_dead_link(builder, *replica, ended.since) {
                ended.absent.insert(*replica);
            }
        }
        Some(ended)
    }
}

/// Whether a replica had stopped answering this node when the primary's process ended.
fn was_unresponsive(builder: &PlanBuilder<'_>, replica: Address, ended_at: Instant) -> bool {
    let primary = builder.sighting(builder.group.primary);
    let served_until = primary.and_then(|seen| seen.continuity.served_until);
    builder.sighting(replica).is_some_and(|seen| {
        // Every node remembers a return from Down, so this holds on a new leader too.
        let has_returned = served_until.is_some_and(|until| seen.continuity.ready_at > until);
        let was_down = has_returned || matches!(seen.verdict, Verdict::Down { since } if since <= ended_at);
        let asked_at = seen.ping_sent_at.filter(|at| *at <= ended_at);
        was_down || asked_at.is_some_and(|at| builder.now.since(at) > SLOW_REPLY_MS)
    })
}

/// Whether a replica's link has outlived the primary's process, and had fallen silent while the primary still served.
fn has_dead_link(builder: &PlanBuilder<'_>, replica: Address, ended_at: Instant) -> bool {
    let Some((info, read_at)) = builder.info(replica) else {
        return false;
    };
    let primary = builder.sighting(builder.group.primary);
    let served_at = primary.and_then(|seen| seen.continuity.served_at);
    let has_outlived = read_at >= ended_at.plus(NOTICE_MS) && is_linked_to_primary(builder, &info);
    has_outlived && info.received_until(read_at) < served_at
}

/// Why a primary whose process seems to have ended is not replaced early.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Doubt {
    StillLinked(Address),
    NoCompleteReplica,
}

impl fmt::Display for Doubt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::StillLinked(replica) => write!(f, "{replica} is still connected to it"),
            Self::NoCompleteReplica => f.write_str("no eligible replica was connected to it to the end"),
        }
    }
}

/// Opens a failover if the rule applies. Returns whether other planning has to wait.
pub(crate) fn plan(builder: &mut PlanBuilder<'_>) -> bool {
    let Some(due) = overdue_since(builder) else {
        return false;
    };
    match doubt(builder) {
        Some(Doubt::StillLinked(_)) => {
            builder.refresh_info_since(due.max(builder.now.minus(POLL_MS - 1)));
            builder.wake_by(builder.now.plus(POLL_MS));
            false
        }
        Some(Doubt::NoCompleteReplica) => false,
        None => {
            builder.open_links_early();
            if has_recent_info(builder, due) {
                no_failover::outage(builder);
            }
            true
        }
    }
}

/// Returns when the primary is to be replaced, if the nodes agree that its process has ended.
pub(crate) fn due_at(builder: &PlanBuilder<'_>) -> Option<Instant> {
    let ended = builder.state.ended_primary.as_ref()?;
    let due = ended.since.plus(patience_ms(&builder.group.config));
    // The failure detector has counted the refusals itself, perhaps since before this node became the leader.
    let due = if builder.sees_down(ended.address) {
        ended.since
    } else {
        due
    };
    builder.input.end_agreed().then_some(due)
}

/// Like [`due_at`], but only once that time has come. Until then, schedules a planning run for it.
pub(crate) fn overdue_since(builder: &mut PlanBuilder<'_>) -> Option<Instant> {
    let due = due_at(builder)?;
    builder.is_due(due).then_some(due)
}

fn patience_ms(config: &GroupConfig) -> DurationMs {
    match config.refused_after_ms {
        0 => config.effective_down_after_ms(),
        ms => ms.min(config.effective_down_after_ms()),
    }
}

pub(crate) fn doubt(builder: &PlanBuilder<'_>) -> Option<Doubt> {
    if let Some(replica) = linked_replica(builder) {
        return Some(Doubt::StillLinked(replica));
    }
    let selection = select(builder.input, builder.state, SelectionPurpose::Outage, builder.now);
    // A replica that ranks above a complete one has at least its data.
    let mut eligible = selection.eligible.iter();
    let is_complete = eligible.any(|replica| was_connected_to_the_end(builder, *replica));
    (!is_complete).then_some(Doubt::NoCompleteReplica)
}

/// Returns a replica that answers, and still has a link to the primary.
pub(crate) fn linked_replica(builder: &PlanBuilder<'_>) -> Option<Address> {
    let members = builder
        .group
        .replicas()
        .filter(|(_, member)| member.quarantine.is_none());
    let mut addresses = members.map(|(address, _)| *address);
    addresses.find(|address| answer(builder, *address).is_some_and(|info| is_linked_to_primary(builder, &info)))
}

/// A link to another replica or to a keeper outlives the primary, so it does not count.
fn is_linked_to_primary(builder: &PlanBuilder<'_>, info: &InstanceInfo) -> bool {
    info.has_link() && builder.group.upstream_replica(info).is_none() && !builder.group.replicates_from_keeper(info)
}

fn was_connected_to_the_end(builder: &PlanBuilder<'_>, address: Address) -> bool {
    let Some((member, (info, _))) = builder.group.members.get(&address).zip(builder.info(address)) else {
        return false;
    };
    let info = &*info;
    let replica = ObservedReplica { address, member, info };
    let is_current = grade_data(builder, SelectionPurpose::Outage, replica) == Ok(DataGrade::Current);
    // The grade tolerates some lag, but the primary's files may have those writes.
    is_current && has_replicated(info) && age::lag_ms(builder, replica) == 0
}

/// Whether the members have answered a recent request for INFO, or had the time to. Otherwise asks them, or waits.
fn has_recent_info(builder: &mut PlanBuilder<'_>, due: Instant) -> bool {
    let since = due.max(builder.now.minus(RECENT_MS));
    let Some(asked_at) = builder.state.info_asked_at.filter(|at| *at >= since) else {
        builder.refresh_info_since(since);
        builder.wake_by(builder.now.plus(FRESH_INFO_MS));
        return false;
    };
    let (primary, deadline) = (builder.group.primary, asked_at.plus(FRESH_INFO_MS));
    // A process that has finished loading answers at once; one that is still loading may not.
    let awaits_primary = builder.sees_up(primary) && builder.info(primary).is_none_or(|(_, at)| at < asked_at);
    if awaits_primary && !builder.is_due(deadline) {
        return false;
    }
    !no_failover::waits_for_info(builder, asked_at, deadline)
}
