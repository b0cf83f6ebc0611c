//! Which instances of a group are in sync, and which could become its primary.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use cfgserver_failover::detection::Tally;
use cfgserver_failover::planner::{
    FleetLookup, PlannerInput, PlannerState, Purpose, Unfit, hindrance, left_behind, missing_keys, needs_upgrade,
    replica_fault, select,
};
use cfgserver_model::{Address, Group, InstanceInfo, Instant, Member, Role, Sighting, Times, Verdict};
use cfgserver_state::State;

use crate::planned_work::Observed;
use crate::planned_work::placement::Seen;

/// How far a replica may be behind to take over by plan: clients wait while it catches up.
const BEHIND_BYTES_MAX: u64 = 64 << 20;

/// The replicas that could take over.
#[derive(Debug, Default)]
pub(super) struct Successors {
    /// Those that could, the best first.
    pub(super) fit: Vec<Address>,
    /// The others, and why they could not.
    pub(super) unfit: BTreeMap<Address, String>,
}

impl Successors {
    /// The best one among those that are wanted.
    pub(super) fn best_of(&self, is_wanted: impl Fn(&Address) -> bool) -> Option<Address> {
        self.fit.iter().copied().find(is_wanted)
    }

    /// What speaks against the others.
    pub(super) fn against(&self) -> String {
        if self.unfit.is_empty() {
            return "has no replica elsewhere".to_owned();
        }
        let each = self.unfit.iter().map(|(address, why)| format!("{address} {why}"));
        each.collect::<Vec<_>>().join("; ")
    }
}

/// What one node sees of a group, to choose a replica by.
#[derive(Clone, Copy)]
pub(crate) struct GroupView<'a> {
    pub(super) state: &'a State,
    pub(super) group: &'a Group,
    pub(super) seen: &'a BTreeMap<Address, Sighting>,
    pub(super) times: Times,
    pub(super) now: Instant,
    /// Who knows which users its instances lack, if that speaks against one.
    logins: Option<&'a dyn Observed>,
    purpose: Purpose,
}

impl<'a> GroupView<'a> {
    pub(super) fn new(state: &'a State, group: &'a Group, seen: &'a Seen, times: Times, now: Instant) -> Self {
        Self {
            state,
            group,
            seen,
            times,
            now,
            logins: None,
            purpose: Purpose::Coordinated,
        }
    }

    /// The same for the primary of the half that a split parts.
    pub(super) fn for_twin(self) -> Self {
        Self {
            purpose: Purpose::Twin,
            ..self
        }
    }

    /// The same for a move that nobody has just asked for: clients must be able to log in at the next primary.
    pub(super) fn minding_logins(self, seen: &'a dyn Observed) -> Self {
        Self {
            logins: Some(seen),
            ..self
        }
    }

    /// Why clients of the present primary could not log in at another instance.
    fn lacks_users(self, address: Address) -> Option<String> {
        let users = self.logins?.lacking_logins(self.group).remove(&address)?;
        let users = users.join(", ");
        Some(format!(
            "lacks users of the primary, or knows them by other passwords: {users}"
        ))
    }

    /// The replicas that could take over, by the rules of a failover that loses no write.
    pub(super) fn successors(self) -> Successors {
        let selection = self.with_scene(|scene, memory| select(scene, memory, self.purpose, self.now));
        let unfit = selection.unfit.iter().map(|(address, why)| (*address, why.to_string()));
        let mut successors = Successors {
            unfit: unfit.collect(),
            ..Successors::default()
        };
        for address in selection.fit {
            match self.lag(address).or_else(|| self.lacks_users(address)) {
                Some(why) => _ = successors.unfit.insert(address, why),
                None => successors.fit.push(address),
            }
        }
        successors
    }

    /// The replicas that have the data, in any region, also those that would refuse writes as the primary.
    pub(super) fn copies(self) -> BTreeSet<Address> {
        let replicas = self.group.replicas().map(|(address, _)| *address);
        let is_whole = |address| self.fault(address).is_none_or(|fault| fault.is_good_copy());
        let has_copy = |address: &Address| is_whole(*address) && self.lag(*address).is_none();
        replicas.filter(has_copy).collect()
    }

    /// The next primary if no wanted replica stands in the region of the present one: then the group itself moves away.
    pub(super) fn abroad(self, is_wanted: impl Fn(&Address) -> bool) -> Option<Address> {
        let home = self.state.region(self.group.primary);
        let mut wanted: Vec<Address> = self.group.replicas().map(|(address, _)| *address).collect();
        wanted.retain(is_wanted);
        let is_leaving = wanted.iter().all(|address| self.state.region(*address) != home);
        wanted.retain(|address| self.against(*address).is_none());
        wanted.first().copied().filter(|_| is_leaving)
    }

    /// What speaks against a replica that is named, in whatever region it stands.
    pub(super) fn against(self, address: Address) -> Option<String> {
        let fault = self.fault(address).map(|fault| fault.to_string());
        fault
            .or_else(|| self.lag(address))
            .or_else(|| self.lacks_users(address))
    }

    /// Why another instance could not follow a replica as the primary: its release is older. The present primary counts, too.
    pub(super) fn left_behind(self, address: Address) -> Option<String> {
        let (other, _) = left_behind(self.group, self.seen, address, |other| !self.state.is_drained(other.ip))?;
        Some(format!(
            "{other} runs an older release than {address}, and could not follow it: upgrade {other} first"
        ))
    }

    /// What the failover planner has against it.
    fn fault(self, address: Address) -> Option<Unfit> {
        self.with_scene(|scene, memory| replica_fault(scene, memory, self.purpose, address, self.now))
    }

    /// Lets the failover planner look at the group.
    pub(super) fn with_scene<T>(self, look: impl FnOnce(&PlannerInput<'_>, &PlannerState) -> T) -> T {
        let scene = PlannerInput {
            group: self.group,
            sightings: self.seen,
            tally: &Tally::default(),
            elsewhere: self.state,
            node: 0,
            times: self.times,
        };
        look(&scene, &PlannerState::new(self.now))
    }

    /// Why a replica would refuse writes as the primary, as far as that is certain.
    pub(super) fn hindrance(self, address: Address) -> Option<String> {
        let facts = |address: &Address| self.seen.get(address)?.facts.as_deref();
        let found = hindrance(facts(&address)?, facts(&self.group.primary))?;
        found.is_certain().then(|| found.to_string())
    }

    /// Why a replica is too far behind, if it is.
    fn lag(self, address: Address) -> Option<String> {
        let facts = self.seen.get(&address)?.facts.as_ref()?;
        if !facts.primary_link_up {
            let link = || "its link to the primary is down".to_owned();
            return Some(needs_upgrade(self.group, self.seen, address).unwrap_or_else(link));
        }
        let behind = self
            .group
            .behind(address, |address| self.seen.get(&address)?.facts.as_deref())?;
        (behind > BEHIND_BYTES_MAX).then(|| format!("is {} MiB behind", behind >> 20))
    }
}

/// Why an instance is neither the primary nor a replica in sync; `None` if it is one of them.
pub(super) fn out_of_sync(
    group: &Group,
    seen: &BTreeMap<Address, Sighting>,
    address: Address,
) -> Option<Cow<'static, str>> {
    let fault = fault(group, seen, address)?;
    Some(needs_upgrade(group, seen, address).map_or(fault.into(), Cow::Owned))
}

/// Why the data of an instance cannot stand for that of the group: it is not in sync, or has dropped keys.
pub(super) fn is_no_copy(
    group: &Group,
    seen: &BTreeMap<Address, Sighting>,
    address: Address,
) -> Option<Cow<'static, str>> {
    out_of_sync(group, seen, address).or_else(|| {
        let facts = seen
            .get(&address)?
            .facts
            .as_ref()
            .filter(|_| address != group.primary)?;
        missing_keys(group, seen, address, facts).map(|missing| missing.to_string().into())
    })
}

/// What speaks against a drain of the host of an instance that is not in sync. An instance that needs its upgrade to load the data
/// of the primary is no copy before that, and the drain may be for that upgrade.
pub(super) fn holds_host(
    group: &Group,
    seen: &BTreeMap<Address, Sighting>,
    address: Address,
) -> Option<Cow<'static, str>> {
    let is_cured = needs_upgrade(group, seen, address).is_some() && fault(group, seen, group.primary).is_none();
    out_of_sync(group, seen, address).filter(|_| !is_cured)
}

/// Whether an instance is down. One that refuses the login of the nodes answers, and may well serve others.
pub(super) fn is_dead(sighting: &Sighting) -> bool {
    sighting.verdict.is_down() && !sighting.locked
}

fn fault(group: &Group, seen: &BTreeMap<Address, Sighting>, address: Address) -> Option<&'static str> {
    let sighting = seen.get(&address);
    match sighting.map(|sighting| sighting.verdict) {
        _ if sighting.is_some_and(|sighting| sighting.locked) => {
            return Some(Sighting::LOCKED);
        }
        Some(Verdict::Up) => {}
        Some(Verdict::Down { .. }) => return Some("down"),
        Some(Verdict::Unknown) | None => return Some("not seen yet"),
    }
    let Some(facts) = sighting.and_then(|sighting| sighting.facts.as_ref()) else {
        return Some("no INFO reply yet");
    };
    let named = group.with_names_found(facts);
    let facts = named.as_ref().unwrap_or(facts);
    if facts.loading {
        Some("loading its data")
    } else if address == group.primary {
        // It may have lost its data: until that is decided, every other instance may have the last copy.
        let recorded = group.primary_member().and_then(|member| member.run_id.as_ref());
        (recorded != Some(&facts.run_id)).then_some("was restarted")
    } else if facts.role != Role::Replica || !follows_group(group, facts) {
        Some("does not follow the primary yet")
    } else if facts.sync_in_progress {
        Some("copies the data of the primary")
    } else if !group.is_linked(facts, |address| seen.get(&address)?.facts.as_deref()) {
        Some("its link to the primary is down")
    } else {
        None
    }
}

/// Whether a bridge is still needed: another replica copies it, and can take its place. Without a bridge, a region copies anew.
pub(super) fn passes_on(state: &State, group: &Group, seen: &BTreeMap<Address, Sighting>, address: Address) -> bool {
    let follows = |(other, member): (&Address, &Member)| {
        let facts = seen.get(other).filter(|sighting| sighting.verdict == Verdict::Up);
        let follows = facts.and_then(|sighting| group.followed_replica(sighting.facts.as_ref()?)) == Some(address);
        follows && member.has_copy() && member.quarantine.is_none() && !state.is_drained(other.ip)
    };
    !group.bridges.is_empty() && group.replicas().any(follows)
}

/// Whether a replica copies the primary, itself or through a bridge.
fn follows_group(group: &Group, facts: &InstanceInfo) -> bool {
    let is_source = |followed| followed == group.primary || group.bridges.contains(&followed);
    facts.primary.is_some_and(is_source)
}
