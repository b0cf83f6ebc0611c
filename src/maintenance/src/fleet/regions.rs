//! Validates the regions of a fleet file, and describes their effect on failovers.

use std::collections::BTreeMap;

use cfgserver_model::FailoverRegion;
use cfgserver_model::text::count_with_verb;
use cfgserver_state::{Regions, State};

use super::RefusalCode;
use super::plan::FleetPlanDraft;

/// Refuses invalid regions: unknown zones, a zone in two regions, or a region named after a zone
/// outside it.
pub(super) fn check(draft: &mut FleetPlanDraft<'_>) {
    let fleet = &draft.request.fleet;
    let mut owners: BTreeMap<&str, &str> = BTreeMap::new();
    let mut refused = Vec::new();
    for (name, zones) in &fleet.regions {
        for zone in zones {
            if !fleet.zones.contains_key(zone) {
                refused.push((name.clone(), format!("region {name}: there is no zone {zone}")));
            } else if let Some(other) = owners.insert(zone, name) {
                refused.push((name.clone(), format!("zone {zone} is in two regions, {other} and {name}")));
            }
        }
        if fleet.zones.contains_key(name) && !zones.contains(name) {
            let line = format!("region {name} has the same name as a zone outside it");
            refused.push((name.clone(), line));
        }
    }
    for (name, line) in refused {
        draft.refuse(RefusalCode::Invalid, &[&"regions", &name], vec![line]);
    }
}

/// Warns how changed zones or regions affect automatic failovers. `after` is the state with the
/// whole change applied.
pub(super) fn warn(draft: &mut FleetPlanDraft<'_>, after: &State) {
    let lists = |state: &State| {
        let file = state.header().fleet.as_ref();
        file.map(|file| (file.zones.clone(), file.regions.clone()))
    };
    let Some(regions) = Regions::of(after).filter(|_| lists(after) != lists(draft.state)) else {
        return;
    };
    let (mut stay, mut leave) = (0, 0);
    for group in after.groups() {
        let home = regions.of_ip(group.primary.ip);
        let (here, abroad): (Vec<_>, Vec<_>) =
            group.replicas().map(|(address, _)| regions.of_ip(address.ip)).partition(|region| *region == home);
        if abroad.is_empty() {
            continue;
        }
        match group.config.failover_region {
            FailoverRegion::Same => stay += 1,
            FailoverRegion::Auto if !here.is_empty() => stay += 1,
            FailoverRegion::Auto | FailoverRegion::Any => leave += 1,
        }
    }
    if stay > 0 {
        let groups_stay = count_with_verb(stay, "group", ["stays", "stay"]);
        let line = format!("{groups_stay} in the primary's region during an automatic failover (failover-region).");
        draft.plan.mind.push(line);
    }
    if leave > 0 {
        let groups_have = count_with_verb(leave, "group", ["has", "have"]);
        draft.plan.mind.push(format!("{groups_have} no other instance there, and may fail over to another region."));
    }
}
