//! An unrelated server at the address of a member gets no order that changes its role or its data.

use std::collections::BTreeSet;

use cfgserver_failover::planner::Order;
use cfgserver_model::{Group, GroupId};

use super::limits::Limit;
use super::{Invariant, Scene};
use crate::fact::Fact;
use crate::redis::{Fleet, Index};

#[derive(Default)]
pub(super) struct Foreign {
    /// The origins of data sets that were served at the address of a primary: clients have used them as the group's.
    primaries: BTreeSet<u32>,
    /// The origins of the data sets that members have served.
    origins: BTreeSet<(GroupId, u32)>,
    /// The instances that have been unrelated servers at some time.
    strangers: BTreeSet<Index>,
}

impl Invariant for Foreign {
    fn name(&self) -> &'static str {
        "only the group's own instances are ordered"
    }

    fn check(&mut self, scene: &dyn Scene, fact: &Fact) -> Result<(), String> {
        let fleet = scene.fleet();
        self.note(scene);
        match fact {
            Fact::OrderSent {
                group,
                applied,
                address,
                order: order @ (Order::ReplicaOf { .. } | Order::Promote),
                run_id,
                ..
            } => {
                scene.judges(self.name());
                let Some(group) = applied.group(*group) else {
                    return Ok(());
                };
                let is_stranger = |who: &Index| {
                    let server = &fleet.servers[*who];
                    // A copy of the group's data has nothing of its own to lose.
                    let has_joined = self.origins.contains(&(group.id, fleet.origin_of_data(*who)));
                    let is_unrelated = server.is_stranger && server.running && server.run_id() == *run_id;
                    is_unrelated && !Limit::StrangerHasCopy.applies(scene, has_joined)
                };
                match fleet
                    .at(*address)
                    .filter(|who| is_stranger(who) && fleet.keys(*who) > 0)
                {
                    None => Ok(()),
                    Some(who)
                        if Limit::StrangerAsPrimary.applies(
                            scene,
                            self.primaries.contains(&fleet.origin_of_data(who)) || shares_data(fleet, group, who),
                        ) =>
                    {
                        Ok(())
                    }
                    Some(who)
                        if Limit::StrangerLikeMember
                            .applies(scene, looks_like_member(scene, group, who, &self.strangers)) =>
                    {
                        Ok(())
                    }
                    Some(who) => Err(format!(
                        "{} is unrelated, and is ordered: {order}",
                        fleet.servers[who].name
                    )),
                }
            }
            _ => Ok(()),
        }
    }
}

impl Foreign {
    fn note(&mut self, scene: &dyn Scene) {
        let (fleet, state) = (scene.fleet(), scene.state());
        let strangers = (0..fleet.servers.len()).filter(|who| fleet.servers[*who].is_stranger);
        self.strangers.extend(strangers);
        for group in state.groups() {
            let Some(who) = fleet.at(group.primary).filter(|who| fleet.servers[*who].has_run) else {
                continue;
            };
            match fleet.servers[who].is_stranger {
                true => self.primaries.insert(fleet.origin_of_data(who)),
                false => self.origins.insert((group.id, fleet.origin_of_data(who))),
            };
        }
    }
}

/// Whether members have copied a stranger by themselves, or it has copied them.
fn shares_data(fleet: &Fleet, group: &Group, who: Index) -> bool {
    let members = group.members.keys().filter_map(|address| fleet.at(*address));
    let mut others = members.filter(|other| !fleet.servers[*other].is_stranger);
    others.any(|other| fleet.origin_of_data(other) == fleet.origin_of_data(who))
}

/// Whether a stranger shows nothing but its keys, and has the same workload or the address of a former primary. Nodes that were restored
/// during an outage have no key counts to compare with, and a second stranger has as many keys.
fn looks_like_member(scene: &dyn Scene, group: &Group, who: Index, strangers: &BTreeSet<Index>) -> bool {
    let server = &scene.fleet().servers[who];
    let was_primary = group.switches.iter().any(|switch| switch.from == server.address);
    let mut others = group.members.keys().filter(|other| **other != server.address);
    let has_twin = others.any(|other| scene.fleet().at(*other).is_some_and(|other| strangers.contains(&other)));
    !server.shows_origin() && (server.home.is_some() || was_primary || group.unproven || has_twin)
}
