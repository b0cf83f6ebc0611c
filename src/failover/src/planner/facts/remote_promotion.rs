//! Detects replicas that were promoted externally in a remote region, by an operator or by an
//! unreachable cluster that took that region over. The writes they have accepted since exist
//! nowhere else, so they are never demoted automatically.

use cfgserver_model::{Address, Group, InstanceInfo, Lineage, Member, Role, StaleReason, Timestamp};

use crate::planner::durations::LONG_AGO_MS;
use crate::planner::facts::history::FormerStream;
use crate::planner::fleet_lookup::FleetLookup;
use crate::planner::input::PlannerInput;

/// Whether this master was promoted outside the primary's region, other than by a failover of this
/// cluster. The result is recorded, because a restart of the primary or of the instance changes the
/// replication ids.
pub fn is_promoted_in_remote_region(
    group: &Group,
    elsewhere: &dyn FleetLookup,
    address: Address,
    info: &InstanceInfo,
    now: Timestamp,
) -> bool {
    let given_up = group.given_up.get(&address);
    let is_own = given_up.is_some_and(|at| now.0.saturating_sub(at.0) < LONG_AGO_MS);
    let member = group.members.get(&address).filter(|_| info.role == Role::Primary);
    let member = member.filter(|_| !was_replaced(group, info));
    elsewhere.are_apart(group.primary, address)
        && member.is_some_and(|member| stays_promoted(member, info) || !is_own && has_left(group, member, info))
}

/// Whether a member was promoted externally in another region, or replicates from one that was. Both are left alone.
pub(crate) fn is_in_remote_promotion(input: &PlannerInput<'_>, address: Address, info: &InstanceInfo) -> bool {
    let is_promoted = |address, info: &InstanceInfo| {
        is_promoted_in_remote_region(input.group, input.fleet, address, info, input.times.log)
    };
    if is_promoted(address, info) {
        return true;
    }
    let Some(source) = input.group.upstream_replica(info) else {
        return false;
    };
    let seen = input.sightings.get(&source).and_then(|seen| seen.last_info.as_deref());
    seen.is_some_and(|info| is_promoted(source, info))
}

/// Whether the primary continues this master's history. The master is then a former primary, even
/// if a restored record has it as a replica.
fn was_replaced(group: &Group, info: &InstanceInfo) -> bool {
    FormerStream::of(group, info).is_some_and(|former| former.is_parent)
}

/// A promoted instance that is restarted without its data has nothing to keep.
fn stays_promoted(member: &Member, info: &InstanceInfo) -> bool {
    let has_its_data = member.run_id.as_ref() == Some(&info.run_id) || info.keys > 0 || info.loading;
    member.promoted && has_its_data
}

/// Whether the recorded process has forked from the group's history as a master. False for a former
/// primary, and for an instance that restarted without its configuration.
fn has_left(group: &Group, member: &Member, info: &InstanceInfo) -> bool {
    // A master that has not been in sync since the last switch is a former primary, not a promoted replica.
    let switched_at = group.last_promotion().map_or(Timestamp(0), |switch| switch.at);
    let is_promoted = |member: &&Member| match member.old {
        Some(StaleReason::Restarted) => false,
        Some(StaleReason::Since(since)) => since > switched_at,
        None => true,
    };
    let left = info.lineage.as_ref().and_then(|lineage| lineage.replid2.as_ref());
    let is_left = |lineage: &Lineage| Some(&lineage.replid) == left;
    // A member that was recorded as a replica with this id was promoted, whatever has become of its primary.
    let had_it = member.synced && member.lineage.as_ref().is_some_and(is_left);
    let left_primary = group.primary_lineage().is_some_and(is_left) && is_promoted(&member);
    member.run_id.as_ref() == Some(&info.run_id) && (had_it || left_primary)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use cfgserver_model::testing::{ADDRESSES, group, healthy_info, member};

    use super::*;

    const NOW: Timestamp = Timestamp(1_000);

    struct Regions(&'static str);

    impl FleetLookup for Regions {
        fn region(&self, address: Address) -> &str {
            if address == ADDRESSES[0] { "bj" } else { self.0 }
        }
    }

    #[test]
    fn only_one_that_was_promoted_in_another_region_is_left_alone() {
        let mut group = group();
        group.members.insert(ADDRESSES[1], member("b"));
        let is_left_alone = |region, change: fn(&mut InstanceInfo)| {
            let mut promoted = healthy_info("b", Role::Primary);
            let lineage = promoted.lineage.as_mut().unwrap();
            (lineage.replid, lineage.replid2) = ("new".into(), Some("data".into()));
            change(&mut promoted);
            is_promoted_in_remote_region(&group, &Regions(region), ADDRESSES[1], &promoted, NOW)
        };
        assert!(is_left_alone("nj", |_| {}));
        assert!(!is_left_alone("bj", |_| {}));
        assert!(!is_left_alone("", |_| {}));
        let restarted = |info: &mut InstanceInfo| info.run_id = cfgserver_model::RunId::new("another");
        assert!(!is_left_alone("nj", restarted));
        // The backup predates two switches: the one that promoted this instance, and the one that replaced it.
        let mut since = group.clone();
        since.members.get_mut(&ADDRESSES[0]).unwrap().lineage =
            Some(Lineage { replid: "newest".into(), replid2: Some("new".into()) });
        for promoted in [false, true] {
            since.members.get_mut(&ADDRESSES[1]).unwrap().promoted = promoted;
            let mut replaced = healthy_info("b", Role::Primary);
            let lineage = replaced.lineage.as_mut().unwrap();
            (lineage.replid, lineage.replid2) = ("new".into(), Some("data".into()));
            assert!(!is_promoted_in_remote_region(&since, &Regions("nj"), ADDRESSES[1], &replaced, NOW));
        }
        let former = |info: &mut InstanceInfo| info.lineage.as_mut().unwrap().replid2 = Some("older".into());
        assert!(!is_left_alone("nj", former));
        let mut promoted = healthy_info("b", Role::Primary);
        let lineage = promoted.lineage.as_mut().unwrap();
        (lineage.replid, lineage.replid2) = ("new".into(), Some("data".into()));
        let mut is_left_alone = |old, given_up: &[Address]| {
            // Record the member with the lineage that it has as a master.
            let member = group.members.get_mut(&ADDRESSES[1]).unwrap();
            (member.old, member.lineage) = (old, promoted.lineage.clone());
            group.given_up = given_up.iter().map(|address| (*address, NOW)).collect();
            is_promoted_in_remote_region(&group, &Regions("nj"), ADDRESSES[1], &promoted, NOW)
        };
        assert!(is_left_alone(None, &[]));
        assert!(!is_left_alone(Some(StaleReason::Restarted), &[]));
        let never = Some(StaleReason::Since(Timestamp(0)));
        assert!(!is_left_alone(never, &[]), "not in sync since the last switch");
        assert!(!is_left_alone(None, &[ADDRESSES[1]]), "the order may be our own");
    }

    /// The record has what it followed until now, and then that it was promoted.
    #[test]
    fn it_is_left_alone_whatever_was_restarted_meanwhile() {
        let mut group = group();
        let replica = member("b");
        group.members.insert(ADDRESSES[1], replica.clone());
        let fresh = |replid: &str| Some(Lineage { replid: replid.into(), replid2: None });
        group.members.get_mut(&ADDRESSES[0]).unwrap().lineage = fresh("of the restarted primary");
        let mut promoted = healthy_info("b", Role::Primary);
        let lineage = promoted.lineage.as_mut().unwrap();
        (lineage.replid, lineage.replid2) = ("new".into(), Some("data".into()));
        let is_left_alone = |group: &Group, info: &InstanceInfo| {
            is_promoted_in_remote_region(group, &Regions("nj"), ADDRESSES[1], info, NOW)
        };
        assert!(is_left_alone(&group, &promoted));
        let recorded = Member { promoted: true, lineage: promoted.lineage.clone(), ..replica };
        group.members.insert(ADDRESSES[1], recorded);
        let mut restarted = promoted.clone();
        restarted.run_id = cfgserver_model::RunId::new("restarted");
        restarted.lineage = fresh("another");
        assert!(is_left_alone(&group, &restarted));
        restarted.keys = 0;
        assert!(!is_left_alone(&group, &restarted), "it has lost its data");
    }
}
