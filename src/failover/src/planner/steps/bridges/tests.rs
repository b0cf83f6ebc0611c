//! Which replica is the bridge, and how the others come to follow it.

use cfgserver_model::testing::{ADDRESSES, group, healthy_info, member, up_sighting};
use cfgserver_model::{Group, ServerRelease, Sighting, Switch, Timestamp};

use super::*;
use crate::planner::facts::group::Facts;
use crate::planner::fleet_lookup::FleetLookup;
use crate::planner::state::PlannerState;
use crate::planner::testing::scene;

const NOW: Instant = Instant(100_000);
const PRIMARY: Address = ADDRESSES[0];
const BRIDGE: Address = ADDRESSES[1];
const OTHER: Address = ADDRESSES[2];

/// The primary is in bj, and the others are in nj.
struct Regions;

impl FleetLookup for Regions {
    fn region(&self, address: Address) -> &str {
        if address == PRIMARY { "bj" } else { "nj" }
    }
}

struct Fleet {
    group: Group,
    seen: BTreeMap<Address, Sighting>,
    memory: PlannerState,
}

impl Fleet {
    fn new(bridges: &[Address]) -> Self {
        let mut group = group();
        group.members.extend([(BRIDGE, member("b")), (OTHER, member("c"))]);
        group.bridges = bridges.iter().copied().collect();
        let seen = [
            (PRIMARY, healthy_info("a", Role::Primary)),
            (BRIDGE, healthy_info("b", Role::Replica)),
            (OTHER, healthy_info("c", Role::Replica)),
        ];
        Self {
            group,
            seen: seen.into_iter().map(|(at, info)| (at, up_sighting(info, NOW))).collect(),
            memory: PlannerState::new(Instant(0)),
        }
    }

    fn change(&mut self, address: Address, change: impl FnOnce(&mut InstanceInfo)) {
        let seen = self.seen.get_mut(&address).unwrap();
        change(Arc::make_mut(seen.last_info.as_mut().unwrap()));
    }

    fn actions(&self) -> Vec<Action> {
        let input = PlannerInput { group: &self.group, sightings: &self.seen, fleet: &Regions, ..scene() };
        let facts = Facts::new(&input, &self.memory, NOW);
        let mut builder = PlanBuilder::new(&facts);
        plan(&mut builder);
        builder.finish().actions
    }

    /// The bridges that are proposed; `None` if they stay.
    fn proposed(&self) -> Option<Vec<Address>> {
        self.actions().into_iter().find_map(|action| match action {
            Action::Propose(Command::Bridge { bridges, .. }) => Some(bridges.into_iter().collect()),
            _ => None,
        })
    }

    /// The order to the other replica, on a connection on which its present INFO was read.
    fn order(&mut self) -> Option<Order> {
        for address in [BRIDGE, OTHER] {
            let info = self.seen[&address].last_info.as_deref().unwrap().clone();
            self.memory.info_read(address, Ok(info), NOW);
        }
        self.actions().into_iter().find_map(|action| match action {
            Action::Order { address, order, .. } => {
                assert_eq!(address, OTHER);
                Some(order)
            }
            _ => None,
        })
    }
}

#[test]
fn a_region_with_several_replicas_gets_a_bridge() {
    let mut fleet = Fleet::new(&[]);
    assert_eq!(fleet.proposed(), Some(vec![BRIDGE]));
    fleet.change(OTHER, |info| info.replica_offset += 1);
    assert_eq!(fleet.proposed(), Some(vec![OTHER]), "it has more");
    fleet.change(PRIMARY, |info| info.needs_replicas = true);
    assert_eq!(fleet.proposed(), None, "the primary counts its replicas");
    let mut alone = Fleet::new(&[]);
    alone.group.members.remove(&OTHER);
    assert_eq!(alone.proposed(), None);
}

#[test]
fn a_bridge_that_is_away_is_replaced() {
    let mut fleet = Fleet::new(&[BRIDGE]);
    let down = |ms| Verdict::Down { since: NOW.minus(ms) };
    fleet.seen.get_mut(&BRIDGE).unwrap().verdict = down(AWAY_MS - 1);
    assert_eq!(fleet.proposed(), None);
    fleet.seen.get_mut(&BRIDGE).unwrap().verdict = down(AWAY_MS);
    assert_eq!(fleet.proposed(), Some(vec![OTHER]));
    fleet.change(OTHER, |info| info.primary_link_up = false);
    assert_eq!(fleet.proposed(), Some(Vec::new()), "the other one copies the primary itself");
    fleet.change(OTHER, |info| info.primary = Some(BRIDGE));
    assert_eq!(fleet.proposed(), Some(vec![OTHER]), "it was cut off with the bridge");
}

/// The replicas of a region come back one after the other when its link does.
#[test]
fn a_bridge_is_not_replaced_by_one_that_was_away_as_well() {
    let mut fleet = Fleet::new(&[BRIDGE]);
    fleet.seen.get_mut(&BRIDGE).unwrap().verdict = Verdict::Down { since: NOW.minus(AWAY_MS) };
    fleet.memory.back_at.insert(OTHER, Some(NOW.minus(AWAY_MS - 1)));
    assert_eq!(fleet.proposed(), None);
    fleet.memory.back_at.insert(OTHER, Some(NOW.minus(AWAY_MS)));
    assert_eq!(fleet.proposed(), Some(vec![OTHER]));
}

#[test]
fn a_former_primary_that_is_back_is_the_bridge_of_those_that_follow_it() {
    let mut fleet = Fleet::new(&[]);
    fleet.change(BRIDGE, |info| (info.role, info.primary) = (Role::Primary, None));
    fleet.change(OTHER, |info| info.primary = Some(BRIDGE));
    assert_eq!(fleet.proposed(), None, "nobody there gets the writes of the group");
    fleet.group.switches.push(Switch {
        revision: 1,
        from: BRIDGE,
        from_host: None,
        to: PRIMARY,
        epoch: 1,
        at: Timestamp(0),
        automatic: true,
        fork: None,
        from_run_id: None,
        to_run_id: None,
        to_replid: None,
    });
    assert_eq!(fleet.proposed(), Some(vec![BRIDGE]));
}

#[test]
fn a_bridge_gives_way_to_one_whose_copy_all_can_load() {
    let mut fleet = Fleet::new(&[BRIDGE]);
    fleet.change(BRIDGE, |info| info.release = ServerRelease::redis("8.2.0"));
    assert_eq!(fleet.proposed(), Some(vec![OTHER]));
}

#[test]
fn only_a_replica_that_could_not_reach_its_bridge_stays_with_the_primary() {
    for (followed, next) in [(None, Some(Order::Hold)), (Some(BRIDGE), None)] {
        let mut fleet = Fleet::new(&[BRIDGE]);
        fleet.change(OTHER, |info| info.primary = followed);
        let input = PlannerInput { group: &fleet.group, sightings: &fleet.seen, fleet: &Regions, ..scene() };
        let repair = Action::Order {
            address: OTHER,
            run_id: healthy_info("c", Role::Replica).run_id,
            order: Order::ReplicaOf { primary: PRIMARY, host: None, disconnect_clients: false },
        };
        let repaired = Action::Propose(Command::Repaired {
            group: fleet.group.id,
            on: fleet.group.version,
            member: OTHER,
            was_primary: false,
        });
        for action in [repair, repaired] {
            fleet.memory.on_action_started(&input, &action, NOW);
        }
        fleet.change(OTHER, |info| info.primary = Some(PRIMARY));
        assert_eq!(fleet.order(), next, "it followed {followed:?}");
    }
}

#[test]
fn a_replica_waits_until_the_bridge_has_as_much() {
    let mut fleet = Fleet::new(&[BRIDGE]);
    assert_eq!(fleet.order(), Some(Order::Hold));
    fleet.change(OTHER, |info| (info.primary, info.primary_link_up) = (None, false));
    fleet.change(OTHER, |info| info.replica_offset += 1);
    assert_eq!(fleet.order(), None, "the bridge has less");
    fleet.change(BRIDGE, |info| info.replica_offset += 1);
    let follow = Order::ReplicaOf { primary: BRIDGE, host: None, disconnect_clients: false };
    assert_eq!(fleet.order(), Some(follow));
    fleet.change(OTHER, |info| (info.primary, info.primary_link_up) = (Some(BRIDGE), true));
    assert_eq!(fleet.order(), None);
}

#[test]
fn a_replica_stays_with_a_bridge_that_is_about_to_serve_it() {
    let mut fleet = Fleet::new(&[BRIDGE]);
    fleet.change(OTHER, |info| {
        info.primary = Some(BRIDGE);
        info.primary_link_up = false;
        info.primary_link_down_ms = None;
    });
    let is_refused = |fleet: &Fleet| {
        let input = PlannerInput { group: &fleet.group, sightings: &fleet.seen, fleet: &Regions, ..scene() };
        let mut wrong_since = BTreeMap::new();
        crate::planner::steps::repair::observe(&input, &BTreeMap::new(), &mut wrong_since, NOW);
        wrong_since.contains_key(&OTHER)
    };
    assert!(is_refused(&fleet));
    fleet.change(BRIDGE, |info| info.role = Role::Primary);
    assert!(!is_refused(&fleet), "the bridge has returned as a master");
    fleet.change(BRIDGE, |info| {
        info.role = Role::Replica;
        info.replicas = vec![cfgserver_model::ReplicaLine { address: OTHER, offset: 0 }];
    });
    assert!(!is_refused(&fleet), "the bridge rewrites its append-only file first");
}
