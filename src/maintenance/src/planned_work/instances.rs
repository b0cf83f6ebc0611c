//! Determines which instances of a group are in sync, and which are eligible to become its primary.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use cfgserver_failover::detection::Tally;
use cfgserver_failover::planner::{
    FleetLookup, Ineligible, PlannerInput, PlannerState, PromotionRisk, SelectionPurpose, ends_protection,
    missing_keys, needs_upgrade, promotion_blocker, promotion_risk, select, stranded_replica,
};
use cfgserver_model::{
    Address, ClockReading, Group, InstanceInfo, InstanceSetup, Instant, Member, MinimumProblem, Role, Sighting, Verdict,
};
use cfgserver_state::State;

use crate::planned_work::FleetObservations;
use crate::planned_work::placement::GroupSightings;

/// Maximum replication lag of a switchover target. Clients wait while it catches up.
const LAG_BYTES_MAX: u64 = 64 << 20;

/// A group's replicas, divided by their eligibility for a switchover.
#[derive(Debug, Default)]
pub(super) struct Successors {
    /// The eligible replicas, best first.
    pub(super) eligible: Vec<Address>,
    /// The ineligible replicas, each with the reason.
    pub(super) ineligible: BTreeMap<Address, String>,
}

impl Successors {
    /// Returns the best eligible replica that matches the predicate.
    pub(super) fn best_of(&self, is_wanted: impl Fn(&Address) -> bool) -> Option<Address> {
        self.eligible.iter().copied().find(is_wanted)
    }

    /// Formats why the ineligible replicas cannot take over.
    pub(super) fn describe_ineligible(&self) -> String {
        if self.ineligible.is_empty() {
            return "has no replica elsewhere".to_owned();
        }
        let each = self.ineligible.iter().map(|(address, why)| format!("{address} {why}"));
        each.collect::<Vec<_>>().join("; ")
    }
}

/// One node's observations of a group, used to choose a switchover target.
#[derive(Clone, Copy)]
pub(crate) struct GroupView<'a> {
    pub(super) state: &'a State,
    pub(super) group: &'a Group,
    pub(super) seen: &'a BTreeMap<Address, Sighting>,
    pub(super) times: ClockReading,
    pub(super) now: Instant,
    /// Source of the users that instances lack, if missing users are to count as a blocker.
    logins: Option<&'a dyn FleetObservations>,
    purpose: SelectionPurpose,
}

impl<'a> GroupView<'a> {
    pub(super) fn new(
        state: &'a State,
        group: &'a Group,
        seen: &'a GroupSightings,
        times: ClockReading,
        now: Instant,
    ) -> Self {
        Self { state, group, seen, times, now, logins: None, purpose: SelectionPurpose::Coordinated }
    }

    /// Returns a view for choosing the primary of the half that a split creates.
    pub(super) fn for_twin(self) -> Self {
        Self { purpose: SelectionPurpose::Twin, ..self }
    }

    /// Returns a view that also requires clients to be able to authenticate at the next primary.
    /// Used for moves that no operator has just requested.
    pub(super) fn with_user_check(self, seen: &'a dyn FleetObservations) -> Self {
        Self { logins: Some(seen), ..self }
    }

    /// Returns a blocker if clients of the current primary could not authenticate at this instance.
    fn lacks_users(self, address: Address) -> Option<String> {
        let users = InstanceSetup::locked_out_users(self.group, &self.logins?.setups(self.group)).remove(&address)?;
        let users = users.join(", ");
        Some(format!("lacks users of the primary, or has different passwords for them: {users}"))
    }

    /// Classifies the replicas by the rules of a switchover that loses no write.
    pub(super) fn successors(self) -> Successors {
        let selection = self.with_planner_input(|input, memory| select(input, memory, self.purpose, self.now));
        let unfit = selection.ineligible.iter().map(|(address, why)| (*address, why.to_string()));
        let mut successors = Successors { ineligible: unfit.collect(), ..Successors::default() };
        for address in selection.eligible {
            match self.lag(address).or_else(|| self.lacks_users(address)) {
                Some(why) => _ = successors.ineligible.insert(address, why),
                None => successors.eligible.push(address),
            }
        }
        // Rank the already chosen replica first: offsets keep changing, and the choice must hold while it sheds reads.
        let is_chosen = |address: &Address| {
            let reads = self.group.members.get(address).and_then(|member| member.reads.as_ref());
            reads.is_some_and(|reads| reads.is_active(self.times.wall) && reads.is_before_promotion())
        };
        successors.eligible.sort_by_key(|address| !is_chosen(address));
        successors
    }

    /// Returns the replicas that have the data, in any region, including those that would refuse
    /// writes as the primary.
    pub(super) fn healthy_replicas(self) -> BTreeSet<Address> {
        let replicas = self.group.replicas().map(|(address, _)| *address);
        let is_whole = |address| self.fault(address).is_none_or(|fault| fault.has_good_data());
        let has_copy = |address: &Address| is_whole(*address) && self.lag(*address).is_none();
        replicas.filter(has_copy).collect()
    }

    /// Returns an eligible replica in a remote region, if none of the replicas matching the
    /// predicate is in the primary's region. The group then moves as a whole.
    pub(super) fn remote_successor(self, is_wanted: impl Fn(&Address) -> bool) -> Option<Address> {
        let home = self.state.region(self.group.primary);
        let mut wanted: Vec<Address> = self.group.replicas().map(|(address, _)| *address).collect();
        wanted.retain(is_wanted);
        let is_leaving = wanted.iter().all(|address| self.state.region(*address) != home);
        wanted.retain(|address| self.blocker(*address).is_none());
        wanted.first().copied().filter(|_| is_leaving)
    }

    /// Returns why a specific replica cannot take over, regardless of its region.
    pub(super) fn blocker(self, address: Address) -> Option<String> {
        let fault = self.fault(address).map(|fault| fault.to_string());
        fault.or_else(|| self.lag(address)).or_else(|| self.lacks_users(address))
    }

    /// Returns a blocker if another instance, including the current primary, runs too old a release
    /// to replicate from this replica.
    pub(super) fn left_behind(self, address: Address) -> Option<String> {
        let (other, _) = stranded_replica(self.group, self.seen, address, |other| !self.state.is_drained(other.ip))?;
        Some(format!(
            "{other} runs an older version than {address} and could not replicate from it: upgrade {other} first"
        ))
    }

    /// Returns why the failover planner considers a replica ineligible.
    fn fault(self, address: Address) -> Option<Ineligible> {
        self.with_planner_input(|input, memory| promotion_blocker(input, memory, self.purpose, address, self.now))
    }

    /// Calls `look` with the failover planner's input for this group, and a fresh planner state.
    pub(super) fn with_planner_input<T>(self, look: impl FnOnce(&PlannerInput<'_>, &PlannerState) -> T) -> T {
        let input = PlannerInput {
            group: self.group,
            sightings: self.seen,
            tally: &Tally::default(),
            fleet: self.state,
            node: 0,
            times: self.times,
        };
        look(&input, &PlannerState::new(self.now))
    }

    /// Returns why a replica would refuse writes or end their protection as the primary, if that is certain.
    pub(super) fn hindrance(self, address: Address) -> Option<String> {
        if self.with_planner_input(|input, _| ends_protection(input, address)) {
            return Some(PromotionRisk::DeniesConfig.to_string());
        }
        let info = |address: &Address| self.seen.get(address)?.last_info.as_deref();
        let found = promotion_risk(info(&address)?, info(&self.group.primary))?;
        found.is_certain().then(|| found.to_string())
    }

    /// Returns a blocker if a replica is disconnected or lags too far behind.
    fn lag(self, address: Address) -> Option<String> {
        let info = self.seen.get(&address)?.last_info.as_ref()?;
        if !info.primary_link_up {
            let link = || "its link to the primary is down".to_owned();
            return Some(needs_upgrade(self.group, self.seen, address).unwrap_or_else(link));
        }
        let behind =
            self.group.replication_lag_bytes(address, |address| self.seen.get(&address)?.last_info.as_deref())?;
        (behind > LAG_BYTES_MAX).then(|| format!("lags by {} MiB", behind >> 20))
    }
}

/// Returns why an instance is neither a healthy primary nor an in-sync replica; `None` if it is one
/// of them.
pub(super) fn out_of_sync(
    group: &Group,
    seen: &BTreeMap<Address, Sighting>,
    address: Address,
) -> Option<Cow<'static, str>> {
    let fault = fault(group, seen, address)?;
    Some(needs_upgrade(group, seen, address).map_or(fault.into(), Cow::Owned))
}

/// Returns why an instance does not hold the group's full data: it is out of sync, or has dropped
/// keys.
pub(super) fn incomplete_data_reason(
    group: &Group,
    seen: &BTreeMap<Address, Sighting>,
    address: Address,
) -> Option<Cow<'static, str>> {
    out_of_sync(group, seen, address).or_else(|| {
        let info = seen.get(&address)?.last_info.as_ref().filter(|_| address != group.primary)?;
        missing_keys(group, seen, address, info).map(|missing| missing.to_string().into())
    })
}

/// Returns why an out-of-sync instance blocks the drain of its host. One that needs an upgrade to
/// load the primary's data does not block: it cannot sync before that, and the drain may be for
/// that upgrade.
pub(super) fn drain_blocker(
    group: &Group,
    seen: &BTreeMap<Address, Sighting>,
    address: Address,
) -> Option<Cow<'static, str>> {
    let is_cured = needs_upgrade(group, seen, address).is_some() && fault(group, seen, group.primary).is_none();
    out_of_sync(group, seen, address).filter(|_| !is_cured)
}

/// Whether the protection of `confirming-replicas` is about to rise, because it does not count every replica that is in sync yet. A
/// replica that is down is no reason to wait. Nor is what only an operator can end: denied `CONFIG`, a sync tool, doubt after a restore.
pub(super) fn is_protection_pending(group: &Group, seen: &BTreeMap<Address, Sighting>) -> bool {
    let Some(record) = group
        .active_durability()
        .filter(|record| record.problem != Some(MinimumProblem::Denied) && record.unidentified == 0 && !group.unproven)
    else {
        return false;
    };
    let in_sync = Vec::from_iter(
        group
            .replicas()
            .filter(|(address, member)| member.quarantine.is_none() && fault(group, seen, **address).is_none()),
    );
    let reachable = in_sync.len().min(group.config.confirming_replicas as usize);
    let is_counted = |(address, member): &(&Address, &Member)| record.confirmers.get(address) == Some(&member.run_id);
    group.failover.is_some() || (record.required as usize) < reachable || !in_sync.iter().all(is_counted)
}

/// Whether an instance is down. One that rejects the nodes' credentials does not count: it answers,
/// and may well serve other clients.
pub(super) fn is_dead(sighting: &Sighting) -> bool {
    sighting.verdict.is_down() && !sighting.locked_out
}

fn fault(group: &Group, seen: &BTreeMap<Address, Sighting>, address: Address) -> Option<&'static str> {
    let sighting = seen.get(&address);
    match sighting.map(|sighting| sighting.verdict) {
        _ if sighting.is_some_and(|sighting| sighting.locked_out) => {
            return Some(Sighting::LOCKED);
        }
        Some(Verdict::Up) => {}
        Some(Verdict::Down { .. }) => return Some("down"),
        Some(Verdict::Unknown) | None => return Some("not seen yet"),
    }
    let Some(info) = sighting.and_then(|sighting| sighting.last_info.as_ref()) else {
        return Some("no INFO reply yet");
    };
    let named = group.canonicalize_info(info);
    let info = named.as_ref().unwrap_or(info);
    if info.loading {
        Some("loading its data")
    } else if address == group.primary {
        // A restarted primary may have lost its data. Until that is decided, any replica may hold the last copy.
        let recorded = group.primary_member().and_then(|member| member.run_id.as_ref());
        (recorded != Some(&info.run_id)).then_some("was restarted")
    } else if info.role != Role::Replica || !follows_group(group, info) {
        Some("does not replicate from the primary yet")
    } else if info.sync_in_progress {
        Some("is syncing from the primary")
    } else if !group.is_linked(info, |address| seen.get(&address)?.last_info.as_deref()) {
        Some("its link to the primary is down")
    } else {
        None
    }
}

/// Whether a bridge is still needed: another replica replicates from it, and could take its place.
/// Without a bridge, the region needs a full resync.
pub(super) fn is_needed_as_bridge(
    state: &State,
    group: &Group,
    seen: &BTreeMap<Address, Sighting>,
    address: Address,
) -> bool {
    let follows = |(other, member): (&Address, &Member)| {
        let info = seen.get(other).filter(|sighting| sighting.verdict == Verdict::Up);
        let follows = info.and_then(|sighting| group.upstream_replica(sighting.last_info.as_ref()?)) == Some(address);
        follows && member.has_current_data() && member.quarantine.is_none() && !state.is_drained(other.ip)
    };
    !group.bridges.is_empty() && group.replicas().any(follows)
}

/// Whether a replica replicates from the primary, directly or through a bridge.
fn follows_group(group: &Group, info: &InstanceInfo) -> bool {
    let is_source = |followed| followed == group.primary || group.bridges.contains(&followed);
    info.primary.is_some_and(is_source)
}
