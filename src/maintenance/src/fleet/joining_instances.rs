//! Warns about settings of joining instances that would later break their group, unless the fleet
//! file overrides them.

use cfgserver_model::Address;
use cfgserver_model::text::count;
use cfgserver_state::State;

use super::plan::FleetPlanDraft;
use crate::planned_work::unread_users_warning;

const MIN_REPLICAS: &str = "min-replicas-to-write";
const PRIORITY: &str = "replica-priority";

/// Adds warnings for joining instances that could not serve as primaries. `after` is the state with
/// the whole change applied.
pub(super) fn warn(draft: &mut FleetPlanDraft<'_>, after: &State) {
    let (mut refusing, mut never, mut hiding_users) = (Vec::new(), Vec::new(), Vec::new());
    for (name, new) in &draft.change.members {
        let Some(group) = after.group_named(name.as_str()) else {
            continue;
        };
        let access = (draft.input.data)(group).access;
        if !new.joining.is_empty() && access.is_some_and(|access| access.denies_user_list) {
            hiding_users.push(name.to_string());
        }
        let stay = group.members.keys().filter(|address| !new.leaving.contains(address));
        let replicas = (stay.count() + new.joining.len()).saturating_sub(1) as u64;
        let wanted = after.desired_redis_settings(group);
        for address in new.joining.keys() {
            let Some(Ok(found)) = draft.input.joining_instances.get(address) else {
                continue;
            };
            if found.min_replicas > replicas && !wanted.contains_key(MIN_REPLICAS) && !group.manages_minimum() {
                refusing.push(*address);
            }
            if found.priority == Some(0) && !wanted.contains_key(PRIORITY) {
                never.push(*address);
            }
        }
    }
    draft.plan.mind.extend(match &hiding_users[..] {
        [] => None,
        [one] => Some(unread_users_warning(one)),
        [first, rest @ ..] => {
            let others = count(rest.len() as u64, "other group");
            Some(unread_users_warning(&format!("{first} and {others}")))
        }
    });
    let mut mind = |addresses: &[Address], setting: &str, then: &str| {
        let what = match addresses {
            [] => return,
            [one] => one.to_string(),
            several => count(several.len() as u64, "new instance"),
        };
        draft.plan.mind.push(format!("{what}: {setting}, {then}"));
    };
    let asks = format!("{MIN_REPLICAS} requires more replicas than there will be");
    mind(&refusing, &asks, "so a new primary would refuse all writes.");
    mind(&never, &format!("{PRIORITY} is 0"), "so the primary never moves there.");
}
