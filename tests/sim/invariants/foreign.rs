//! An unrelated server at the address of a member gets no order that changes its role or its data.

use std::collections::BTreeSet;

use cfgserver_core::core::failover_planner::Order;
use cfgserver_core::core::model::Group;

use super::limits::Limit;
use super::{Invariant, Scene};
use crate::fact::Fact;
use crate::redis::{Fleet, Index};

#[derive(Default)]
pub(super) struct Foreign {
    /// The origins of data sets that were served at the address of a primary: clients have used them as the group's.
    primaries: BTreeSet<u32>,
}

impl Invariant for Foreign {
    fn name(&self) -> &'static str {
        "only the group's own instances are ordered"
    }

    fn check(&mut self, scene: &dyn Scene, fact: &Fact) -> Result<(), String> {
        match fact {
            Fact::Committed { before, .. } => {
                let fleet = scene.fleet();
                let primaries = before.groups().filter_map(|group| fleet.at(group.primary));
                let strangers = primaries.filter(|who| fleet.servers[*who].is_stranger && fleet.servers[*who].running);
                self.primaries.extend(strangers.map(|who| fleet.origin_of_data(who)));
                Ok(())
            }
            Fact::OrderSent {
                group,
                applied,
                address,
                order: order @ (Order::Follow { .. } | Order::Promote),
                run_id,
                ..
            } => {
                scene.judges(self.name());
                let fleet = scene.fleet();
                let Some(group) = applied.group(*group) else {
                    return Ok(());
                };
                let is_stranger = |who: &Index| {
                    let server = &fleet.servers[*who];
                    server.is_stranger && server.running && server.run_id() == *run_id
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
                    Some(who) if Limit::StrangerLikeMember.applies(scene, looks_like_member(scene, group, who)) => {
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

/// Whether members have copied a stranger by themselves, or it has copied them.
fn shares_data(fleet: &Fleet, group: &Group, who: Index) -> bool {
    let members = group.members.keys().filter_map(|address| fleet.at(*address));
    let mut others = members.filter(|other| !fleet.servers[*other].is_stranger);
    others.any(|other| fleet.origin_of_data(other) == fleet.origin_of_data(who))
}

/// Whether a stranger shows nothing but its keys, and has the same workload or the address of a former primary. Nodes that were restored
/// during an outage have no key counts to compare with, and a second stranger has as many keys.
fn looks_like_member(scene: &dyn Scene, group: &Group, who: Index) -> bool {
    let server = &scene.fleet().servers[who];
    let was_primary = group.switches.iter().any(|switch| switch.from == server.address);
    let mut others = group.members.keys().filter(|other| **other != server.address);
    let has_twin = others.any(|other| scene.server_at(*other).is_some_and(|other| other.is_stranger));
    !server.shows_origin() && (server.home.is_some() || was_primary || group.unproven || has_twin)
}
