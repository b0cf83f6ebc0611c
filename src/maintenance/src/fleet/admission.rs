//! Decides whether a new group is admitted, for `group add`, `import`, `apply` and their dry runs.
//!
//! A group is refused only if the nodes could never manage it safely. A mistake that can be mended later is a warning, and so is an
//! instance that cannot be read. Existing groups are not judged again. `sentinels` decides the mode beside running Sentinels.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::mem::{Discriminant, discriminant};
use std::sync::Arc;

use cfgserver_failover::planner::FleetLookup;
use cfgserver_failover::successors;
use cfgserver_model::replies::{ConnectionRefusal, QueryError, setting_value};
use cfgserver_model::resp::Reply;
use cfgserver_model::text::count;
use cfgserver_model::{
    Address, Endpoint, Group, GroupId, GroupName, InstanceInfo, InstanceSetup, InstanceSetups, InstanceUsers, Member,
    RedisCluster, SetupFault, Sighting, means_own_host,
};
use cfgserver_protocol::{FleetGroup, FleetRequest};
use cfgserver_state::{Command, CommandOutcome, Entry, LEVEL, Rejection, State, apply};

use super::{FleetPlan, FleetRefusal, ObservedSentinels, RefusalCode, sentinels};

pub(crate) const LOOPBACK: &str = "is a loopback address, but the nodes are on several hosts, and each would look for the instance on its \
    own. Give an address that all nodes, replicas and clients reach";
const ACTIVE_REPLICA: &str = "runs with KeyDB's active-replica, whose replication a switchover would break while both instances \
    take writes. Set \"active-replica no\" in its configuration file, and restart it";

/// What an instance of a new group has told the leader.
#[derive(Clone, Debug)]
pub struct InstanceSurvey {
    pub info: Arc<InstanceInfo>,
    setup: Arc<InstanceSetup>,
    has_save_points: Option<bool>,
    is_active_replica: bool,
}

/// What the leader has found out about the instances of new groups.
#[derive(Debug, Default)]
pub struct NewInstances {
    pub surveys: BTreeMap<Address, Result<InstanceSurvey, QueryError>>,
    /// Whether the nodes are on several hosts.
    pub has_remote_peer: bool,
}

impl InstanceSurvey {
    /// Returns the settings whose replies to `CONFIG GET` [`Self::read`] parses.
    pub fn settings() -> impl Iterator<Item = &'static str> {
        InstanceSetup::NAMES.into_iter().chain(["save", "active-replica"])
    }

    /// Parses the replies for [`Self::settings`]. `users` is the reply to `ACL LIST`.
    pub fn read(info: InstanceInfo, settings: &[Reply], users: Option<&Reply>) -> Self {
        let value = |place: usize| settings.get(InstanceSetup::NAMES.len() + place).and_then(setting_value);
        let users = match users {
            Some(Reply::Array(lines)) => Some(InstanceUsers::parse(lines.iter().filter_map(Reply::as_text))),
            _ => None,
        };
        Self {
            // INFO shows the setting only while the instance replicates from another.
            is_active_replica: info.is_active_replica || value(1) == Some("yes"),
            has_save_points: value(0).map(|points| !points.is_empty()),
            setup: Arc::new(InstanceSetup::read(settings, users)),
            info: Arc::new(info),
        }
    }
}

fn refusal(group: &GroupName, lines: Vec<String>) -> Option<FleetRefusal> {
    if lines.is_empty() {
        return None;
    }
    let place = vec!["groups".to_owned(), group.to_string()];
    Some(FleetRefusal { code: RefusalCode::CannotJoin, place, lines, option: String::new() })
}

impl NewInstances {
    fn survey(&self, address: Address) -> Option<&InstanceSurvey> {
        self.surveys.get(&address)?.as_ref().ok()
    }

    /// Whether an address means another instance to each node.
    pub fn is_ambiguous(&self, address: Address) -> bool {
        self.has_remote_peer && means_own_host(address.ip)
    }

    /// Returns a warning for each member of a group whose address is ambiguous.
    pub fn loopback_warnings(&self, group: &Group) -> Vec<String> {
        let ambiguous = group.members.keys().filter(|address| self.is_ambiguous(**address));
        ambiguous.map(|address| format!("{address} {LOOPBACK}")).collect()
    }

    /// Returns the given instances and the replicas that they list, which the nodes would discover.
    pub fn with_replicas(&self, given: &[Address]) -> BTreeSet<Address> {
        let surveys = given.iter().filter_map(|address| self.survey(*address));
        let replicas = surveys.flat_map(|survey| &survey.info.replicas).map(|line| line.address);
        replicas.chain(given.iter().copied()).collect()
    }

    /// Returns the refusals of the new groups that their addresses and the surveys give.
    pub fn refuse_all(&self, groups: &BTreeMap<GroupName, FleetGroup>) -> Vec<FleetRefusal> {
        groups.iter().filter_map(|(name, wanted)| refusal(name, self.refusals(wanted))).collect()
    }

    /// Returns the reasons against a new group, each with an instance as its subject.
    pub(super) fn refusals(&self, wanted: &FleetGroup) -> Vec<String> {
        let mut reasons = Vec::new();
        for place in wanted.endpoints() {
            if self.is_ambiguous(place.address) {
                reasons.push(format!("{place} {LOOPBACK}"));
            }
        }
        for address in self.with_replicas(&wanted.instances) {
            let Some(survey) = self.survey(address) else { continue };
            if survey.info.cluster_enabled {
                reasons.push(format!("{address} {}", RedisCluster::NO_GROUP));
            } else if survey.is_active_replica {
                reasons.push(format!("{address} {ACTIVE_REPLICA}"));
            }
        }
        reasons
    }

    /// Returns a reason for each given instance that another group knows at a second address.
    pub(super) fn duplicates(&self, state: &State, wanted: &FleetGroup) -> Vec<String> {
        let duplicate = |address: &Address| {
            // A group that has this very address is refused for that. No group has the greatest id.
            let owner = state.group_at(*address).map_or(GroupId(u64::MAX), |group| group.id);
            let other = FleetLookup::run_id(state, owner, &self.survey(*address)?.info.run_id)?;
            Some(format!("{address} is an instance of group {other} under a different address"))
        };
        wanted.instances.iter().filter_map(duplicate).collect()
    }

    /// Adds the warnings about a new group. `after` is the state that has the group.
    fn warn(&self, after: &State, group: &Group, warnings: &mut Warnings) {
        let given: Vec<Address> = group.members.keys().copied().collect();
        let mut group = group.clone();
        let mut seen = BTreeMap::new();
        let mut setups = InstanceSetups::new();
        let mut faults = Vec::new();
        for address in self.with_replicas(&given) {
            match self.surveys.get(&address) {
                _ if self.is_ambiguous(address) => warnings.add(Topic::Loopback, address, &group.name, LOOPBACK),
                Some(Ok(survey)) => {
                    if !given.contains(&address) {
                        let member = Member { priority: survey.info.priority, ..Member::default() };
                        group.members.insert(address, member);
                    }
                    let last_info = Some(survey.info.clone());
                    let has_save_points = survey.has_save_points;
                    seen.insert(address, Sighting { last_info, has_save_points, ..Sighting::default() });
                    setups.insert(address, survey.setup.clone());
                }
                Some(Err(error)) => match refusal_of(error) {
                    Some(refusal) => faults.push((address, SetupFault::Refuses(refusal))),
                    None => {
                        let text = format!("was not checked, because it {}", error.predicate());
                        warnings.add(Topic::Unchecked, address, &group.name, &text);
                    }
                },
                None => {}
            }
        }
        faults.extend(SetupFault::of_access(&group, &seen, &setups));
        faults.extend(SetupFault::of_trade_offs(&group, &seen, &setups));
        let rolled_out = after.desired_redis_settings(&group);
        for (address, fault) in faults {
            if !is_mended(&fault, |setting| rolled_out.contains_key(setting)) {
                warnings.add(Topic::Setup(discriminant(&fault)), address, &group.name, &fault.describe(&group.name));
            }
        }
        for difference in successors::compare(after, &group, &seen, &setups) {
            if !rolled_out.contains_key(difference.topic) {
                warnings.add(Topic::Difference(difference.topic), difference.successor, &group.name, &difference.text);
            }
        }
    }

    /// Returns the warnings about these new groups of the state `after`.
    pub(super) fn warnings<'a>(&self, after: &State, names: impl Iterator<Item = &'a GroupName>) -> Vec<String> {
        let mut warnings = Warnings::default();
        for group in names.filter_map(|name| after.group_named(name.as_str())) {
            self.warn(after, group, &mut warnings);
        }
        warnings.lines()
    }
}

fn refusal_of(error: &QueryError) -> Option<ConnectionRefusal> {
    if error.lacks_password {
        return Some(ConnectionRefusal::Password);
    }
    ConnectionRefusal::of(&error.to_string())
}

/// Whether the fleet file sets the Redis settings that a fault is about.
fn is_mended(fault: &SetupFault, is_set: impl Fn(&str) -> bool) -> bool {
    match fault {
        SetupFault::NoPersistence => is_set("appendonly") || is_set("save"),
        SetupFault::NoFullSyncDelay(lines) => lines.iter().filter_map(|line| line.split(' ').next()).all(is_set),
        _ => false,
    }
}

#[derive(PartialEq)]
enum Topic {
    Loopback,
    Unchecked,
    Setup(Discriminant<SetupFault>),
    Difference(&'static str),
}

/// One line for each topic, so that the plan for a thousand groups with the same `redis.conf` stays short.
#[derive(Default)]
struct Warnings(Vec<Warning>);

struct Warning {
    topic: Topic,
    first: String,
    others: u64,
}

impl Warnings {
    fn add(&mut self, topic: Topic, instance: impl Display, group: &GroupName, text: &str) {
        match self.0.iter_mut().find(|known| known.topic == topic) {
            Some(known) => known.others += 1,
            None => self.0.push(Warning { topic, first: format!("{instance} of {group} {text}"), others: 0 }),
        }
    }

    fn lines(self) -> Vec<String> {
        let line = |warning: Warning| match warning.others {
            0 => format!("{}.", warning.first),
            others => format!("{}. Likewise {}.", warning.first, count(others, "other instance")),
        };
        self.0.into_iter().map(line).collect()
    }
}

/// Returns a copy of the state in which the groups of an [admission request](FleetRequest::admission) are monitored, and the groups that
/// the state rejects. A group replaces one of the same name.
pub fn state_with_candidates(state: &State, request: &FleetRequest) -> (State, BTreeMap<GroupName, Rejection>) {
    let mut after = state.clone();
    let at = after.header().now;
    let mut rejected = BTreeMap::new();
    apply(&mut after, &Entry::new(Command::Raise { level: LEVEL }, at));
    for (name, wanted) in &request.fleet.groups {
        let Some(Endpoint { address, host }) = wanted.endpoints().into_iter().next() else { continue };
        if after.group_named(name.as_str()).is_some() {
            apply(&mut after, &Entry::new(Command::Remove { name: name.clone() }, at));
        }
        let settings = wanted.own.settings.clone();
        let command = Command::Configure { name: name.clone(), primary: address, host, quorum: 1, settings };
        if let CommandOutcome::Rejected(rejection) = apply(&mut after, &Entry::new(command, at)).outcome {
            rejected.insert(name.clone(), rejection);
        }
    }
    (after, rejected)
}

/// Answers an [admission request](FleetRequest::admission). `after` and `rejected` are the result of [`state_with_candidates`].
pub fn admit(
    request: &FleetRequest,
    (after, rejected): (&State, &BTreeMap<GroupName, Rejection>),
    found: &NewInstances,
    seen: &BTreeMap<Address, ObservedSentinels>,
) -> FleetPlan {
    let mut plan = FleetPlan::default();
    let mut unresolved = Warnings::default();
    let mut admitted = Vec::new();
    for (name, wanted) in &request.fleet.groups {
        let mut lines = found.refusals(wanted);
        lines.extend(found.duplicates(after, wanted));
        lines.extend(rejected.get(name).map(ToString::to_string));
        if let Some(refusal) = refusal(name, lines) {
            plan.refused.push(refusal);
            continue;
        }
        for place in wanted.endpoints().iter().filter(|place| place.address.is_unresolved()) {
            unresolved.add(Topic::Unchecked, place, name, "was not checked, because its host name does not resolve");
        }
        sentinels::note_group(&mut plan, name, seen, &found.with_replicas(&wanted.instances));
        admitted.push(name);
    }
    plan.mind = found.warnings(after, admitted.into_iter());
    plan.mind.extend(unresolved.lines());
    plan
}
