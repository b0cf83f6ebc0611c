//! *More data wins*: orders the eligible replicas. "Ranking" in `docs/internals/failover-policy.md` lists the keys in this order.

use std::cmp::Reverse;

use cfgserver_model::defects::{self, Mutation};

use crate::planner::facts::age;
use crate::planner::facts::age::Gap;
use crate::planner::facts::group::Facts;
use crate::planner::facts::history::{Extent, Lead, has_ids};
use crate::planner::facts::member::{Link, MemberFacts};
use crate::planner::facts::promotion_risk::{ends_protection, promotion_risk, too_little_memory};
use crate::planner::rules::eligibility::DataGrade;
use crate::planner::rules::home;
use crate::planner::rules::purpose::SelectionPurpose;

/// An eligible replica.
pub(crate) struct Candidate<'f, 'a> {
    pub(crate) member: &'f MemberFacts<'a>,
    rank: Rank,
}

/// Sort key, compared field by field. The smallest is the best.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    data: DataRank,
    preferences: Preferences,
    amount: Amount,
    ties: TieBreakers,
}

/// What a promotion would lose. No preference outweighs it.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct DataRank {
    grade: DataGrade,
    /// A master from which the recorded primary replicates has its writes, and later ones. Others come after it.
    not_followed: bool,
    /// Among replicas that lack writes, the one that lacks the fewest wins.
    gap: Gap,
    /// A stray master may have different data, so it is a last resort.
    stray: bool,
    /// The replica would evict keys that the current primary keeps, so it is a last resort.
    evicts: bool,
    /// Zero for a replica with current data, unless the purpose asks for the most data.
    most: Reverse<Most>,
}

#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Most {
    extent: Extent,
    keys: u64,
}

/// Where operators want the primary.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Preferences {
    /// After the replica's promotion, no confirmed write would be protected and no automatic failover would follow.
    ends_protection: bool,
    drained: bool,
    /// The replica is outside the region where the primary should be.
    abroad: bool,
    /// While the primary is healthy: the replica would reject writes or evict keys once promoted.
    hindered: bool,
    /// While the primary is healthy: the number of instances too old to replicate from this one.
    left_behind: usize,
    priority: u32,
    /// In a switchover, which waits for the data: the replica would not bring the primary back to the pool's home region.
    stays_away: bool,
}

/// How far replicas with equally good data have got.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Amount {
    /// Extents compare within the primary's history only.
    other_history: bool,
    extent: Reverse<Extent>,
}

/// In a failover, the preferences that apply to a healthy primary only break ties.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct TieBreakers {
    hindered: bool,
    /// The replica has `min-replicas-to-write` set, to an unknown value.
    needs_replicas: bool,
    left_behind: usize,
    stays_away: bool,
    /// The region's bridge is preferred, since the others there already replicate from it.
    behind_bridge: bool,
    /// The replica is outside the old primary's zone, where the clients are.
    other_zone: bool,
    extent: Reverse<Extent>,
    run_id: String,
}

impl<'f, 'a> Candidate<'f, 'a> {
    pub(crate) fn new(
        facts: &Facts<'_>,
        purpose: SelectionPurpose,
        member: &'f MemberFacts<'a>,
        grade: DataGrade,
    ) -> Self {
        let extent = if defects::is_on(Mutation::OffsetIgnored) { Extent::default() } else { member.extent() };
        let ties = TieBreakers::of(facts, member, extent);
        let rank = Rank {
            data: DataRank::of(facts, purpose, member, grade, extent),
            preferences: Preferences::of(facts, purpose, member, &ties),
            amount: Amount::of(facts, purpose, member, extent),
            ties,
        };
        Self { member, rank }
    }

    pub(crate) fn grade(&self) -> DataGrade {
        self.rank.data.grade
    }
}

impl DataRank {
    fn of(
        facts: &Facts<'_>,
        purpose: SelectionPurpose,
        member: &MemberFacts<'_>,
        grade: DataGrade,
        extent: Extent,
    ) -> Self {
        let is_master = member.link == Link::Master;
        let source_of_primary = facts.demoted_primary().and_then(|primary| primary.info.primary);
        let primary = facts.primary().map(|primary| &*primary.info);
        let keys = member.info.keys;
        Self {
            grade,
            not_followed: !is_master || source_of_primary != Some(member.address),
            gap: match grade {
                DataGrade::Behind | DataGrade::Unverified | DataGrade::Stale => age::gap(facts, member),
                _ => Gap::None,
            },
            // An instance that restarted without its configuration is a master regardless of its data, so it ranks lower.
            // An externally promoted instance is exempt, because it has the most data.
            stray: is_master && !purpose.accepts_old_data() && !member.record.promoted,
            evicts: !purpose.prefers_most_data() && too_little_memory(&member.info, primary).is_some(),
            most: Reverse(match grade {
                DataGrade::Recent | DataGrade::Behind => Most { extent, keys: 0 },
                DataGrade::Current | DataGrade::Incomplete if !purpose.prefers_most_data() => Most::default(),
                _ => Most { extent, keys },
            }),
        }
    }
}

impl Preferences {
    fn of(facts: &Facts<'_>, purpose: SelectionPurpose, member: &MemberFacts<'_>, ties: &TieBreakers) -> Self {
        let is_planned = purpose.has_healthy_primary();
        let may_leave_home = !purpose.stays_home() || home::taken_over_by(facts).is_some();
        Self {
            ends_protection: ends_protection(facts.input, member.address),
            drained: facts.input.fleet.is_drained(member.address),
            abroad: may_leave_home && home::is_abroad(facts, member.address),
            hindered: is_planned && ties.hindered,
            left_behind: if is_planned { ties.left_behind } else { 0 },
            priority: member.priority(),
            stays_away: purpose.is_switchover() && ties.stays_away,
        }
    }
}

impl Amount {
    fn of(facts: &Facts<'_>, purpose: SelectionPurpose, member: &MemberFacts<'_>, extent: Extent) -> Self {
        // A restarted primary is recorded only after its replicas, so also accept the history that it reports now.
        let primary_continues = facts.primary().is_some_and(|primary| primary.history.is_recent());
        let is_ours = member.history.is_recent() || primary_continues && member.to_primary.is_related();
        Self {
            other_history: has_ids(facts.group) && !is_ours,
            // A coordinated failover waits for the candidate to catch up.
            extent: Reverse(if purpose.is_coordinated() { extent.roughly() } else { extent }),
        }
    }
}

impl TieBreakers {
    fn of(facts: &Facts<'_>, member: &MemberFacts<'_>, extent: Extent) -> Self {
        let (group, info) = (facts.group, &*member.info);
        // During a rolling upgrade the newest release is promoted last: older ones would lose their data in a full resync from it.
        let others = facts.primary().into_iter().chain(facts.replicas());
        let too_old = others.filter(|other| !other.info.release.can_replicate_from(&info.release));
        Self {
            hindered: promotion_risk(info, facts.primary().map(|primary| &*primary.info)).is_some(),
            needs_replicas: info.needs_replicas,
            left_behind: too_old.count(),
            stays_away: !home::leads_back(facts, member.address),
            behind_bridge: group.upstream_bridge(info).is_some(),
            other_zone: !facts.input.fleet.share_zone(member.address, group.primary),
            extent: Reverse(extent),
            run_id: info.run_id.as_str().to_ascii_lowercase(),
        }
    }
}

/// Sorts the candidates, the best first.
pub(crate) fn sort(candidates: &mut [Candidate<'_, '_>]) {
    align_grades(candidates);
    align_gaps(candidates);
    candidates.sort_unstable_by(|one, other| (&one.rank, one.member.address).cmp(&(&other.rank, other.member.address)));
}

/// Corrects the grades of two replicas if the one with more of the same stream has the worse grade. Writes that it is known to lack, the
/// other lacks too; and what is only unknown about it, the other settles.
fn align_grades(candidates: &mut [Candidate<'_, '_>]) {
    for more in 0..candidates.len() {
        for less in 0..candidates.len() {
            let (ahead, behind) = (&candidates[more], &candidates[less]);
            // A linked replica may have received more since its INFO, and a full resync may flush the data at any moment.
            let is_final = !behind.member.info.primary_link_up && !ahead.member.info.sync_in_progress;
            if !is_final || ahead.member.lead_over(behind.member) != Lead::Ahead || ahead.grade() <= behind.grade() {
                continue;
            }
            let (place, model, most) = match (ahead.grade(), behind.grade()) {
                (DataGrade::Behind, _) => {
                    let extent = behind.member.extent();
                    (less, &ahead.rank.data, Reverse(Most { extent, keys: 0 }))
                }
                (DataGrade::Recent | DataGrade::Uncertain, DataGrade::Current) => {
                    (more, &behind.rank.data, behind.rank.data.most)
                }
                _ => continue,
            };
            let (grade, gap) = (model.grade, model.gap);
            let corrected = &mut candidates[place].rank.data;
            (corrected.grade, corrected.gap, corrected.most) = (grade, gap, most);
        }
    }
}

/// Ranks no replica below one that has less of the same stream: gaps are estimates, and a full sync drops the second replication id.
/// A lead is exact.
fn align_gaps(candidates: &mut [Candidate<'_, '_>]) {
    for place in 0..candidates.len() {
        let own = &candidates[place];
        let (mut gap, mut other_history) = (own.rank.data.gap, own.rank.amount.other_history);
        for other in candidates.iter() {
            if other.grade() == own.grade() && own.member.lead_over(other.member).has_all() {
                gap = gap.min(other.rank.data.gap);
                other_history &= other.rank.amount.other_history;
            }
        }
        let rank = &mut candidates[place].rank;
        (rank.data.gap, rank.amount.other_history) = (gap, other_history);
    }
}
