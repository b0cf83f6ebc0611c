//! Selects the replica to promote, and gives a reason for each ineligible one.
//!
//! The filters and their order are Redis Sentinel's (7.0), with those of *known identity* and *proven data* added. Each
//! filter gives its reason as a value, so that "no good replica" can be explained per replica in the log, the event and
//! the reply.

use std::collections::BTreeMap;
use std::sync::Arc;

use cfgserver_model::defects::{self, Mutation};
use cfgserver_model::text::format_duration;
use cfgserver_model::{
    Address, DurabilityCheck, DurationMs, InstanceInfo, Instant, LinkState, Member, Role, RunId, Timestamp, Verdict,
};

use crate::planner::adopt::primary_as_replica;
use crate::planner::candidates::eligibility::Ineligible;
use crate::planner::candidates::promotion_risk::{ends_protection, promotion_risk, too_little_memory};
use crate::planner::candidates::release::needs_upgrade;
use crate::planner::candidates::{home, leading};
use crate::planner::data::age::{self, Gap};
use crate::planner::data::{self, DataGrade, ObservedReplica, waiting};
use crate::planner::durability::witnesses;
use crate::planner::plan_builder::PlanBuilder;
use crate::planner::record_members::in_sync;
use crate::planner::safety::identity::{Identity, claimed_elsewhere, related, same_replid};
use crate::planner::{PlannerInput, PlannerState, same_process, stranded_clients};

/// A replica without an acceptable reply for this long is no candidate: five of Sentinel's ping periods.
const SILENCE_MS_MAX: DurationMs = 5_000;
/// Maximum age of INFO while the primary is down: five of Sentinel's ping periods.
const INFO_AGE_MS_OUTAGE: DurationMs = 5_000;
/// Maximum age of INFO in a healthy group: three of Sentinel's INFO periods.
const INFO_AGE_MS_PEACE: DurationMs = 30_000;
/// Replication lag that a replica makes up almost immediately.
const SMALL_LAG_BYTES: u64 = 16 << 20;

/// Priority of an instance that never reported one (the default of Redis).
pub(crate) const PRIORITY_DEFAULT: u32 = 100;

/// The situation for which a candidate is selected. Determines which checks apply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SelectionPurpose {
    /// An automatic failover: the primary is down.
    Outage,
    /// The primary is down, and an operator requests a failover now. The candidate may be in
    /// another region.
    Forced,
    /// A readiness check while the primary is up: could the replica take over?
    Standby,
    /// A switchover requested by an operator; the primary is up.
    Planned,
    /// A coordinated switchover: no write of the primary may be lost.
    Coordinated,
    /// Like `Coordinated`, for the primary of the new group in a split. Only that group's instances
    /// will replicate from it.
    Twin,
    /// An operator's failover that accepts stale data (`ALLOW-OLD-DATA`).
    OldData,
    /// `ALLOW-OLD-DATA` with an explicit target: any reachable member is accepted.
    Override,
    /// The primary is about to start without its data, as its parent reports.
    Emptied,
    /// The primary restarted with less data than a replica has. INFO from before `since` is
    /// ignored.
    Returned {
        /// When the data loss was detected.
        since: Instant,
    },
}

impl SelectionPurpose {
    /// Whether the replica with the most data wins, regardless of other preferences.
    pub(super) fn prefers_most_data(self) -> bool {
        matches!(self, Self::Returned { .. } | Self::Emptied) || self.accepts_old_data()
    }

    pub(crate) fn accepts_old_data(self) -> bool {
        matches!(self, Self::OldData | Self::Override)
    }

    /// Whether the primary must stay in its region. Other purposes may leave it, because a remote
    /// replica may hold the only copy of lost data.
    fn stays_home(self) -> bool {
        matches!(self, Self::Outage | Self::Standby) || self.is_switchover()
    }

    /// Whether this is a planned switchover from a healthy primary.
    pub(crate) fn is_switchover(self) -> bool {
        self == Self::Planned || self.is_coordinated()
    }

    /// Whether the primary steps down once the candidate has all of its writes.
    pub(crate) fn is_coordinated(self) -> bool {
        matches!(self, Self::Coordinated | Self::Twin)
    }

    /// Whether the current primary is healthy.
    pub(crate) fn has_healthy_primary(self) -> bool {
        self == Self::Standby || self.is_switchover()
    }
}

/// The result of candidate selection: the best replica, and why others are ineligible.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Selection {
    /// The candidate's address and run id.
    pub chosen: Option<(Address, RunId)>,
    /// The replicas that can be promoted, best first.
    pub eligible: Vec<Address>,
    /// The reason for each replica that cannot be promoted.
    pub ineligible: BTreeMap<Address, Ineligible>,
    /// Number of replicas that have the group's data, even if they are otherwise ineligible.
    pub replicas_with_data: u64,
}

impl Selection {
    /// Returns the instance that a failover is waiting for, and the deadline (`None` if only an
    /// operator can end the wait).
    pub fn wait(&self) -> Option<(Address, Option<Timestamp>)> {
        let mut unfit = self.ineligible.values().filter(|_| self.chosen.is_none());
        unfit.find_map(|why| match why {
            Ineligible::Waiting { on, until, .. } => Some((*on, *until)),
            _ => None,
        })
    }

    /// Describes for operators when the wait ends.
    pub fn countdown(&self, now: Timestamp) -> Option<String> {
        let (on, until) = self.wait()?;
        let gaps = self.ineligible.values().filter_map(|why| match why {
            Ineligible::Waiting { gap_ms, .. } => *gap_ms,
            _ => None,
        });
        let gap = gaps.min().map_or_else(String::new, |ms| {
            format!(", as the best replica lacks {} of writes", format_duration(ms))
        });
        Some(match until {
            Some(until) => {
                let left_s = until.0.saturating_sub(now.0).div_ceil(1_000);
                format!("in {left_s} s, unless {on} is back by then{gap} (accept-loss-after-milliseconds)")
            }
            None => format!("when {on} is back{gap} (accept-loss-after-milliseconds is never)"),
        })
    }

    /// Returns the reasons for ineligibility as text. They contain no ages, so that a text changes
    /// only with its reason.
    pub fn reasons(&self) -> BTreeMap<Address, Arc<str>> {
        self.ineligible
            .iter()
            .map(|(address, unfit)| (*address, unfit.to_string().into()))
            .collect()
    }
}

/// Sort key of eligible replicas, compared field by field. The smallest is the best.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    /// Worse data is promoted only if there is no other candidate.
    grade: DataGrade,
    /// A master from which the recorded primary replicates has its writes, and later ones. Others come after it.
    not_followed: bool,
    /// Among replicas that lack writes, the one that lacks the fewest wins, whatever its priority.
    gap: Gap,
    /// A stray master may have different data, so it is a last resort.
    stray: bool,
    /// The replica would evict keys that the current primary keeps, so it is a last resort.
    evicts: bool,
    /// Offset and key count, if the replica with the most data is preferred.
    most: std::cmp::Reverse<(u64, u64)>,
    /// After the replica's promotion, no confirmed write would be protected and no automatic failover would follow.
    ends_protection: bool,
    /// An instance on a drained host is promoted only if there is no other candidate.
    drained: bool,
    /// The replica is outside the region where the primary should be.
    abroad: bool,
    /// While the primary is healthy: the replica would reject writes or evict keys once promoted.
    hindered_by_plan: bool,
    /// While the primary is healthy: the number of instances too old to replicate from this one.
    left_behind_by_plan: usize,
    priority: u32,
    /// In a switchover: the replica would not bring the primary back to the pool's home region.
    /// This outranks the offset because a switchover waits for the data.
    stays_away_by_plan: bool,
    /// Offsets compare within one lineage only.
    other_lineage: bool,
    /// The offset; for a coordinated switchover in units of `SMALL_LAG_BYTES`.
    data: std::cmp::Reverse<u64>,
    /// The replica would reject writes or evict keys once promoted. In a failover this only breaks
    /// ties between equal data.
    hindered: bool,
    /// The replica has `min-replicas-to-write` set, to an unknown value.
    needs_replicas: bool,
    left_behind: usize,
    stays_away: bool,
    /// The replica replicates from its region's bridge. The bridge is preferred, since the others
    /// there already replicate from it.
    behind_bridge: bool,
    /// The replica is outside the old primary's zone, where the clients are.
    other_zone: bool,
    offset: std::cmp::Reverse<u64>,
    run_id: String,
}

/// Selects the replica to promote.
pub fn select(input: &PlannerInput<'_>, memory: &PlannerState, purpose: SelectionPurpose, now: Instant) -> Selection {
    let builder = PlanBuilder::new(input, memory, now);
    let mut selection = Selection::default();
    let mut fit: Vec<(Rank, Address, Arc<InstanceInfo>)> = Vec::new();
    for (address, member) in input.group.replicas() {
        selection.replicas_with_data += u64::from(has_copy(&builder, *address, member));
        match fitness_by_place(&builder, purpose, *address, member) {
            Err(unfit) => _ = selection.ineligible.insert(*address, explained(input, *address, unfit)),
            Ok((info, grade)) => fit.push((
                rank(&builder, purpose, (*address, member), &info, grade),
                *address,
                info,
            )),
        }
    }
    align_grades(&mut fit);
    align_with_offsets(&mut fit);
    fit.sort_unstable_by(|one, other| (&one.0, one.1).cmp(&(&other.0, other.1)));
    // If the best replica has to wait, all replicas wait: otherwise one with worse data would be promoted.
    let best = fit
        .first()
        .map(|(rank, address, info)| (observed(&builder, *address, info), rank.grade));
    if let Some(wait) = best.and_then(|(best, grade)| waiting::awaited(&builder, purpose, best, grade)) {
        for (_, address, info) in fit.drain(..) {
            let why = waiting_reason(&builder, purpose, observed(&builder, address, &info), wait);
            selection.ineligible.insert(address, why);
        }
    }
    selection.eligible = fit.iter().map(|(_, address, _)| *address).collect();
    selection.chosen = fit.first().map(|(_, address, info)| (*address, info.run_id.clone()));
    selection
}

fn observed<'a>(builder: &PlanBuilder<'a>, address: Address, info: &'a InstanceInfo) -> ObservedReplica<'a> {
    let member = &builder.group.members[&address];
    ObservedReplica { address, member, info }
}

fn waiting_reason(
    builder: &PlanBuilder<'_>,
    purpose: SelectionPurpose,
    replica: ObservedReplica<'_>,
    (on, until): (Address, Option<Timestamp>),
) -> Ineligible {
    let why = data::objection(builder, purpose, replica)
        .map_or(Ineligible::Behind, |(_, why)| why)
        .into();
    let gap_ms = age::known_gap_ms(builder, replica);
    Ineligible::Waiting { on, until, gap_ms, why }
}

/// Corrects the grades of two replicas if the one with more of the same stream has the worse grade. Writes that it is known to lack, the
/// other lacks too; and what is only unknown about it, the other settles.
fn align_grades(fit: &mut [(Rank, Address, Arc<InstanceInfo>)]) {
    let count = fit.len();
    for (more, less) in (0..count).flat_map(|more| (0..count).map(move |less| (more, less))) {
        let ((rank, _, info), (other, _, its)) = (&fit[more], &fit[less]);
        // A linked replica's offset may have grown since its INFO, and a full resync may flush the data at any moment.
        let is_final = !its.primary_link_up && !info.sync_in_progress;
        let has_more =
            same_replid(its.lineage.as_ref(), info.lineage.as_ref()) && its.data_offset() < info.data_offset();
        if !is_final || !has_more || rank.grade <= other.grade {
            continue;
        }
        let (place, grade, gap, most) = match rank.grade {
            DataGrade::Behind => (less, rank.grade, rank.gap, std::cmp::Reverse((its.data_offset(), 0))),
            DataGrade::Recent | DataGrade::Uncertain if other.grade == DataGrade::Current => {
                (more, other.grade, other.gap, other.most)
            }
            _ => continue,
        };
        let corrected = &mut fit[place].0;
        (corrected.grade, corrected.gap, corrected.most) = (grade, gap, most);
    }
}

/// Ranks no replica below one that has less of the same stream: gaps are estimates, and a full sync drops the second replication id.
/// Offsets are exact.
fn align_with_offsets(fit: &mut [(Rank, Address, Arc<InstanceInfo>)]) {
    for place in 0..fit.len() {
        let (rank, _, info) = &fit[place];
        let has_less = |(other, _, its): &&(Rank, Address, Arc<InstanceInfo>)| {
            let is_comparable = other.grade == rank.grade && same_replid(its.lineage.as_ref(), info.lineage.as_ref());
            is_comparable && its.data_offset() <= info.data_offset()
        };
        let least = fit.iter().filter(has_less).map(|(other, ..)| other.gap).min();
        let other_lineage = rank.other_lineage && fit.iter().filter(has_less).all(|(other, ..)| other.other_lineage);
        (fit[place].0.gap, fit[place].0.other_lineage) = (least.unwrap_or(rank.gap), other_lineage);
    }
}

/// Whether a replica can be promoted: [`select`] without the order and the reasons.
pub fn has_candidate(input: &PlannerInput<'_>, memory: &PlannerState, purpose: SelectionPurpose, now: Instant) -> bool {
    if !purpose.has_healthy_primary() {
        return select(input, memory, purpose, now).chosen.is_some();
    }
    let builder = PlanBuilder::new(input, memory, now);
    let mut replicas = input.group.replicas();
    replicas.any(|(address, member)| fitness_by_place(&builder, purpose, *address, member).is_ok())
}

/// Checks a replica that was not named explicitly, including the region rules.
fn fitness_by_place(
    builder: &PlanBuilder<'_>,
    purpose: SelectionPurpose,
    address: Address,
    member: &Member,
) -> Result<(Arc<InstanceInfo>, DataGrade), Ineligible> {
    let fit = fitness(builder, purpose, address, member);
    if fit.is_ok() && purpose.stays_home() && !may_return(builder, purpose, address) {
        home::check(builder, address)?;
    }
    fit
}

/// Whether a failover may return to a replica in the pool's home region. A primary that is
/// unreachable along with its whole region may only be partitioned and still accept writes, so a
/// replica in that region must be eligible too.
fn may_return(builder: &PlanBuilder<'_>, purpose: SelectionPurpose, address: Address) -> bool {
    let (group, elsewhere) = (builder.group, builder.input.fleet);
    let is_candidate_beside = |(other, member): (&Address, &Member)| {
        elsewhere.region(*other) == elsewhere.region(group.primary) && fitness(builder, purpose, *other, member).is_ok()
    };
    home::leads_back(builder, address) && (purpose.is_switchover() || group.replicas().any(is_candidate_beside))
}

/// Returns why a given replica cannot be promoted, ignoring the region rules.
pub fn promotion_blocker(
    input: &PlannerInput<'_>,
    memory: &PlannerState,
    purpose: SelectionPurpose,
    address: Address,
    now: Instant,
) -> Option<Ineligible> {
    let fault = check_candidate(input, memory, purpose, address, now).err()?;
    Some(explained(input, address, fault))
}

/// Replaces a missing-data reason with `TooOld` if the replica needs an upgrade before it can
/// resync.
fn explained(input: &PlannerInput<'_>, address: Address, unfit: Ineligible) -> Ineligible {
    // A replica that is too old to load the primary's RDB loses its data and resyncs in a loop, with these symptoms.
    let is_without_copy = matches!(
        unfit,
        Ineligible::NeverInSync
            | Ineligible::NothingReceived
            | Ineligible::NotConnected
            | Ineligible::Resyncing
            | Ineligible::Loading
            | Ineligible::Empty
            | Ineligible::MissingKeys(_)
    );
    let too_old = needs_upgrade(input.group, input.sightings, address).filter(|_| is_without_copy);
    too_old.map_or(unfit, |why| Ineligible::NeedsUpgrade(why.into()))
}

/// Returns a replica's run id if it can be promoted, or the reason why not.
pub(crate) fn check_candidate(
    input: &PlannerInput<'_>,
    memory: &PlannerState,
    purpose: SelectionPurpose,
    address: Address,
    now: Instant,
) -> Result<RunId, Ineligible> {
    let member = input.group.members.get(&address).ok_or(Ineligible::NotProbed)?;
    let builder = PlanBuilder::new(input, memory, now);
    let (info, grade) = fitness(&builder, purpose, address, member)?;
    let replica = observed(&builder, address, &info);
    match waiting::awaited(&builder, purpose, replica, grade) {
        Some(wait) => Err(waiting_reason(&builder, purpose, replica, wait)),
        None => Ok(info.run_id.clone()),
    }
}

/// Returns the replica priority. A master reports none, so the last reported one applies.
pub(crate) fn priority(member: &Member, info: &InstanceInfo) -> u32 {
    info.priority.or(member.priority).unwrap_or(PRIORITY_DEFAULT)
}

fn rank(
    builder: &PlanBuilder<'_>,
    purpose: SelectionPurpose,
    (address, member): (Address, &Member),
    info: &InstanceInfo,
    grade: DataGrade,
) -> Rank {
    let input = builder.input;
    let lineage = input.group.primary_lineage();
    let offset = if defects::is_on(Mutation::OffsetIgnored) {
        0
    } else {
        info.data_offset()
    };
    // A coordinated failover waits for the candidate to catch up, so ignore small offset differences, which arise from
    // reading INFO at different moments.
    let data = match purpose {
        SelectionPurpose::Coordinated | SelectionPurpose::Twin => offset / SMALL_LAG_BYTES,
        _ => offset,
    };
    let left_behind = left_behind(builder, info);
    let primary = builder.info(builder.group.primary);
    let primary = primary.as_ref().map(|(info, _)| &**info);
    // A restarted primary is recorded only after its replicas, so also accept the lineage that it reports now.
    let continued = primary.and_then(|primary| primary.lineage.as_ref());
    let its = info.lineage.as_ref();
    let is_ours = related(lineage, its) || related(lineage, continued) && related(continued, its);
    let is_hindered = promotion_risk(info, primary).is_some();
    let is_planned = purpose.has_healthy_primary();
    let stays_away = !home::leads_back(builder, address);
    let most = match grade {
        DataGrade::Recent | DataGrade::Behind => (offset, 0),
        _ if purpose.prefers_most_data() || grade > DataGrade::Behind => (offset, info.keys),
        _ => (0, 0),
    };
    let has_gap = matches!(grade, DataGrade::Behind | DataGrade::Unverified | DataGrade::Stale);
    Rank {
        grade,
        not_followed: info.role != Role::Primary
            || primary_as_replica(builder).is_none_or(|primary| primary.primary != Some(address)),
        gap: if has_gap {
            age::gap(builder, ObservedReplica { address, member, info })
        } else {
            Gap::None
        },
        // An instance that restarted without its configuration is a master regardless of its data, so it ranks lower.
        // An externally promoted instance is exempt, because it has the most data.
        stray: info.role == Role::Primary && !purpose.accepts_old_data() && !member.promoted,
        evicts: !purpose.prefers_most_data() && too_little_memory(info, primary).is_some(),
        most: std::cmp::Reverse(most),
        ends_protection: ends_protection(input, address),
        drained: input.fleet.is_drained(address),
        abroad: (!purpose.stays_home() || home::taken_over_by(builder).is_some()) && home::is_abroad(builder, address),
        hindered_by_plan: is_planned && is_hindered,
        left_behind_by_plan: if is_planned { left_behind } else { 0 },
        priority: priority(member, info),
        stays_away_by_plan: purpose.is_switchover() && stays_away,
        other_lineage: lineage.is_some() && !is_ours,
        data: std::cmp::Reverse(data),
        hindered: is_hindered,
        needs_replicas: info.needs_replicas,
        left_behind,
        stays_away,
        behind_bridge: input.group.upstream_bridge(info).is_some(),
        other_zone: !input.fleet.share_zone(address, input.group.primary),
        offset: std::cmp::Reverse(offset),
        run_id: info.run_id.as_str().to_ascii_lowercase(),
    }
}

/// Counts the group's instances that cannot replicate from the candidate's release. During a
/// rolling upgrade the newest release is promoted last: older ones would lose their data in a full
/// resync from it.
fn left_behind(builder: &PlanBuilder<'_>, candidate: &InstanceInfo) -> usize {
    let info = builder
        .group
        .members
        .keys()
        .filter_map(|address| builder.info(*address));
    info.filter(|(other, _)| !other.release.can_replicate_from(&candidate.release))
        .count()
}

fn fitness(
    builder: &PlanBuilder<'_>,
    purpose: SelectionPurpose,
    address: Address,
    member: &Member,
) -> Result<(Arc<InstanceInfo>, DataGrade), Ineligible> {
    if purpose == SelectionPurpose::Override {
        return reachable_member(builder, address).map(|info| (info, DataGrade::Unproven));
    }
    if let Some(why) = &member.quarantine {
        return Err(Ineligible::Quarantined(why.clone()));
    }
    let (info, facts_at) = check_replies(builder, address)?;
    check_age(builder, purpose, facts_at)?;
    if priority(member, &info) == 0 && !defects::is_on(Mutation::PriorityZeroChosen) {
        return Err(Ineligible::PriorityZero);
    }
    if info.is_detached() {
        return Err(Ineligible::Detached);
    }
    if info.loading {
        return Err(Ineligible::Loading);
    }
    if purpose.has_healthy_primary() && same_process::is_primary_itself(builder.group, &info.run_id) {
        return Err(Ineligible::IsPrimary);
    }
    if purpose.is_coordinated() && info.role == Role::Primary {
        return Err(Ineligible::Master);
    }
    if member.run_id.as_ref() != Some(&info.run_id) {
        return Err(Ineligible::Restarted);
    }
    // The latest INFO may prove the instance unrelated before its quarantine is recorded.
    if let Identity::Unrelated(why) = builder.identify(address, member, &info) {
        return Err(Ineligible::Quarantined(why));
    }
    if let Some(failed) = builder.excluded_candidate(address, &info.run_id) {
        return Err(Ineligible::Failed(failed.why.clone()));
    }
    let replica = ObservedReplica {
        address,
        member,
        info: &info,
    };
    let grade = data::grade_data(builder, purpose, replica);
    // Continue despite missing keys, so that a refused switchover reports all its blockers at once.
    if matches!(grade, Ok(_) | Err(Ineligible::MissingKeys(_))) {
        leading::check(builder, purpose, address, &info)?;
    }
    let grade = grade?;
    if witnesses::check_for(builder, purpose) == DurabilityCheck::All {
        witnesses::check(builder, address).map_err(Ineligible::Unconfirmed)?;
    }
    Ok((info, grade))
}

/// Checks only that a member is reachable, is not loading, and is neither another group's instance
/// nor the primary at another address.
fn reachable_member(builder: &PlanBuilder<'_>, address: Address) -> Result<Arc<InstanceInfo>, Ineligible> {
    let (info, facts_at) = check_replies(builder, address)?;
    check_age(builder, SelectionPurpose::Override, facts_at)?;
    if let Some(why) = claimed_elsewhere(builder.group, builder.input.fleet, address, &info) {
        return Err(Ineligible::Quarantined(why));
    }
    if address != builder.group.primary && same_process::is_primary_itself(builder.group, &info.run_id) {
        return Err(Ineligible::IsPrimary);
    }
    if info.loading {
        Err(Ineligible::Loading)
    } else {
        Ok(info)
    }
}

/// Whether a replica's data is as good as a candidate's has to be.
fn has_copy(builder: &PlanBuilder<'_>, address: Address, member: &Member) -> bool {
    let Ok((info, _)) = check_replies(builder, address) else {
        return false;
    };
    let is_known = member.run_id.as_ref() == Some(&info.run_id) || in_sync(builder.group, &info);
    let is_ours = || !builder.identify(address, member, &info).is_unrelated();
    let is_another = !same_process::is_primary_itself(builder.group, &info.run_id);
    let is_there = member.quarantine.is_none() && !info.is_detached() && !info.loading && is_another;
    let info = &info;
    let replica = ObservedReplica { address, member, info };
    is_there && is_known && is_ours() && data::grade_data(builder, SelectionPurpose::Planned, replica).is_ok()
}

/// Checks that the replica is Up and replied to this node recently.
fn check_replies(builder: &PlanBuilder<'_>, address: Address) -> Result<(Arc<InstanceInfo>, Instant), Ineligible> {
    let sighting = builder.sighting(address).ok_or(Ineligible::NotProbed)?;
    match sighting.verdict {
        Verdict::Unknown => return Err(Ineligible::NotProbed),
        Verdict::Down { .. } if sighting.locked_out => return Err(Ineligible::Locked),
        // A recorded primary that answers as a replica is Down for its role alone.
        Verdict::Down { .. } if address == builder.group.primary && builder.accepts_commands(address) => {}
        Verdict::Down { .. } => return Err(Ineligible::Down),
        Verdict::Up => {}
    }
    // A refused connection no longer counts once the replica has replied again: it has restarted since.
    let refused_at = builder.state.link_refused_at(address);
    if refused_at.is_some_and(|at| sighting.ok_reply_at <= at) {
        return Err(Ineligible::Disconnected);
    }
    let (info, facts_at) = builder.info(address).ok_or(Ineligible::NoInfo)?;
    let replied_at = sighting.ok_reply_at.max(facts_at);
    if builder.now.since(replied_at) > SILENCE_MS_MAX {
        return Err(Ineligible::Unresponsive);
    }
    let linked = sighting.link == LinkState::Connected || builder.state.link_is_open(address);
    if linked || stranded_clients::may_have_closed_probe(builder, address) {
        Ok((info, facts_at))
    } else {
        Err(Ineligible::Disconnected)
    }
}

fn check_age(builder: &PlanBuilder<'_>, purpose: SelectionPurpose, facts_at: Instant) -> Result<(), Ineligible> {
    let age = builder.now.since(facts_at);
    let good = match purpose {
        SelectionPurpose::Outage | SelectionPurpose::Forced | SelectionPurpose::Emptied => age <= INFO_AGE_MS_OUTAGE,
        SelectionPurpose::Standby
        | SelectionPurpose::Planned
        | SelectionPurpose::Coordinated
        | SelectionPurpose::Twin
        | SelectionPurpose::OldData
        | SelectionPurpose::Override => age <= INFO_AGE_MS_PEACE,
        SelectionPurpose::Returned { since } => facts_at >= since,
    };
    if good { Ok(()) } else { Err(Ineligible::InfoTooOld) }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::expect_used)]
mod tests;
