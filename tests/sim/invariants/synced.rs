//! Only the group's own data is promoted: keys that descend from what one of its primaries had.

use std::collections::{BTreeMap, BTreeSet};

use cfgserver_failover::planner::Order;
use cfgserver_model::GroupId;

use super::exemptions::Exemption;
use super::replaced::Replaced;
use super::{Invariant, Scene};
use crate::fact::Fact;

#[derive(Default)]
pub(super) struct Synced {
    /// The origins of all data sets that primaries of each group had.
    origins: BTreeMap<GroupId, BTreeSet<u32>>,
    replaced: Replaced,
}

impl Invariant for Synced {
    fn name(&self) -> &'static str {
        "only the group's own data is promoted"
    }

    fn check(&mut self, scene: &dyn Scene, fact: &Fact) -> Result<(), String> {
        self.replaced.note(scene, fact);
        let fleet = scene.fleet();
        match fact {
            Fact::Committed { .. } | Fact::Overwritten(_) => {
                for group in scene.state().groups() {
                    let Some(primary) = fleet.member(group, group.primary) else {
                        continue;
                    };
                    // Its replicas may have older data, from before the group was monitored.
                    let replicas =
                        (0..fleet.servers.len()).filter(|who| fleet.servers[*who].follows == Some(group.primary));
                    let origins = self.origins.entry(group.id);
                    let origins = origins.or_insert_with(|| replicas.map(|who| fleet.origin_of_data(who)).collect());
                    origins.insert(fleet.origin_of_data(primary));
                }
                Ok(())
            }
            Fact::OrderDone { group, server, order: Order::Promote, was_primary: false, keys: 1.., .. } => {
                scene.judges(self.name());
                let instance = &fleet.servers[*server];
                let origins = self.origins.get(group);
                let is_own = |who| origins.is_none_or(|own| own.contains(&fleet.origin_of_data(who)));
                if !instance.is_primary() || is_own(*server) {
                    return Ok(());
                }
                // A member that restarted empty and was written to has another disk. Redis before 4 shows nobody whose data it has.
                let is_all_gone = || (0..fleet.servers.len()).all(|who| !is_own(who) || fleet.keys(who) == 0);
                let has_new_keys = !fleet.descends_from_first_data(*server) && is_all_gone();
                // `foreign` judges whether an unrelated server could have been recognised.
                let looks_alike = instance.is_stranger || has_new_keys || instance.version.starts_with('2');
                if !Exemption::Lookalike.applies(scene, looks_alike)
                    && !Exemption::Race.applies(scene, self.replaced.too_late_to_know(scene, *server))
                {
                    return Err(format!("{} has other data than the group and was promoted", instance.name));
                }
                Ok(())
            }
            _ => Ok(()),
        }
    }
}
