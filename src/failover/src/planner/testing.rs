//! Literals for the unit tests of the planner.

use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock};

use cfgserver_model::testing::{ADDRESSES, group};
use cfgserver_model::{Address, ClockReading, Group, GroupId, GroupName, InstanceInfo, Member, RunId, Sighting};
use cfgserver_state::State;

use crate::detection::Tally;
use crate::planner::facts::group::Facts;
use crate::planner::facts::member::MemberFacts;
use crate::planner::fleet_lookup::FleetLookup;
use crate::planner::input::PlannerInput;

/// That group without sightings, votes or other groups, seen by node 1. Tests add what they need.
pub(crate) fn scene() -> PlannerInput<'static> {
    static SIGHTINGS: BTreeMap<Address, Sighting> = BTreeMap::new();
    static GROUP: LazyLock<Group> = LazyLock::new(group);
    static TALLY: LazyLock<Tally> = LazyLock::new(Tally::default);
    static ELSEWHERE: LazyLock<State> = LazyLock::new(State::default);
    PlannerInput {
        group: &GROUP,
        sightings: &SIGHTINGS,
        tally: &TALLY,
        fleet: &*ELSEWHERE,
        node: 1,
        times: ClockReading::default(),
    }
}

/// Another group with one address, one run id and one replication id.
pub(crate) struct OtherGroup;

impl FleetLookup for OtherGroup {
    fn address(&self, _: GroupId, address: Address) -> Option<GroupName> {
        (address == ADDRESSES[2]).then(|| GroupName::new("other").unwrap())
    }

    fn run_id(&self, _: GroupId, run_id: &RunId) -> Option<GroupName> {
        (run_id.as_str() == "theirs").then(|| GroupName::new("other").unwrap())
    }

    fn replid(&self, _: GroupId, replid: &str) -> Option<GroupName> {
        (replid == "their-data").then(|| GroupName::new("other").unwrap())
    }
}

/// Classifies an INFO that is not among the sightings.
pub(crate) fn classified<'a>(
    facts: &Facts<'a>,
    address: Address,
    record: &Member,
    info: &InstanceInfo,
) -> MemberFacts<'a> {
    let record = Box::leak(Box::new(record.clone()));
    facts.classify(address, record, Arc::new(info.clone()), facts.now)
}
