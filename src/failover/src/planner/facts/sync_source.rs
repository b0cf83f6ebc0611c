//! *Careful repair*: no replica is pointed at an instance that may have lost its data.

use std::collections::BTreeMap;

use cfgserver_model::{Address, Fork, Group, InstanceInfo, Relation, Role, Sighting, Timelines, Verdict};

/// Whether another instance may be pointed at the primary: it is the recorded process, a master,
/// not loading, and has not lost data that the other instance has. The caller checks that `primary`
/// is fresh.
pub(crate) fn is_safe_sync_source(group: &Group, primary: &InstanceInfo, copier: Option<&InstanceInfo>) -> bool {
    let Some(member) = group.primary_member() else {
        return false;
    };
    let is_recorded_master = primary.role == Role::Primary && member.run_id.as_ref() == Some(&primary.run_id);
    let has_data = !has_lost_data(group, primary, copier);
    is_recorded_master && has_data && !primary.loading && member.quarantine.is_none()
}

/// Whether the primary has lost keys: it has none, and the group or the other instance has some that clients did not delete.
pub(crate) fn has_lost_data(group: &Group, primary: &InstanceInfo, copier: Option<&InstanceInfo>) -> bool {
    let has_keys = group.primary_member().is_some_and(|member| member.non_empty);
    // A loading instance may have keys that INFO does not count yet.
    let others_have = has_keys || copier.is_some_and(|copier| copier.keys > 0 || copier.loading);
    let were_deleted = || copier.is_some_and(|copier| has_all_sent_data(group, primary, copier));
    primary.keys == 0 && others_have && !was_promoted(group, primary) && !were_deleted()
}

/// Whether this is the process that the last switch promoted. It has lost nothing since, so it is
/// authoritative even if it is empty.
fn was_promoted(group: &Group, primary: &InstanceInfo) -> bool {
    group.last_promotion().is_some_and(|last| match &last.to_run_id {
        Some(promoted) => *promoted == primary.run_id && promoted.is_real(),
        // Earlier releases did not record the promoted run id, so compare the forks.
        None => last.fork.is_some() && last.fork == Fork::of(primary),
    })
}

/// Whether an instance has keys, and the primary has lost all of its own.
pub(crate) fn has_keys_alone(group: &Group, primary: &InstanceInfo, instance: &InstanceInfo) -> bool {
    instance.keys > 0 && has_lost_data(group, primary, Some(instance))
}

/// Whether an instance is not repaired because it has keys and the primary has none. An operator
/// has to decide.
pub fn has_the_only_keys(group: &Group, seen: &BTreeMap<Address, Sighting>, address: Address) -> bool {
    let Some(info) = seen.get(&address).and_then(|sighting| sighting.last_info.as_deref()) else {
        return false;
    };
    let primary = seen.get(&group.primary).filter(|primary| primary.verdict == Verdict::Up);
    let primary = primary.and_then(|primary| primary.last_info.as_deref());
    let primary = primary.filter(|primary| primary.role == Role::Primary && !primary.loading);
    let is_trusted = group.members.get(&address).is_some_and(|member| member.quarantine.is_none());
    let source = group.upstream_replica(info).and_then(|source| seen.get(&source)?.last_info.as_deref());
    let gets_primarys_data = info.is_streaming() && source.is_none_or(|source| source.role == Role::Replica);
    let is_at_rest =
        group.failover.is_none() && group.outage.is_none() && !gets_primarys_data && !info.is_syncing_or_loading();
    let is_alone = address != group.primary && primary.is_some_and(|primary| has_keys_alone(group, primary, info));
    is_trusted && is_at_rest && is_alone
}

/// Whether the primary has all data that the other instance ever received from it. Missing keys were then deleted, not
/// lost.
fn has_all_sent_data(group: &Group, primary: &InstanceInfo, copier: &InstanceInfo) -> bool {
    // Compare a master at its fork from the primary's timeline: later writes are its own, not received ones.
    let left = copier.fork_position().filter(|_| copier.role == Role::Primary);
    let left = left.filter(|fork| primary.lineage.as_ref().is_some_and(|ours| ours.replid == fork.replid));
    let Some((received, sent)) = left.or_else(|| copier.position()).zip(primary.position()) else {
        return false;
    };
    let relation = Timelines::of(group, [primary, copier]).compare(&received, &sent);
    sent.offset > 0 && matches!(relation, Relation::Related { own: 0, .. })
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use cfgserver_model::testing::{ADDRESSES, group, healthy_info, member, up_sighting};
    use cfgserver_model::{Instant, Lineage, RunId, Switch, Timestamp};

    use super::*;

    fn may_be_copied(change: impl FnOnce(&mut InstanceInfo, &mut InstanceInfo)) -> bool {
        let (mut primary, mut copier) = (healthy_info("a", Role::Primary), healthy_info("b", Role::Replica));
        change(&mut primary, &mut copier);
        is_safe_sync_source(&group(), &primary, Some(&copier))
    }

    #[test]
    fn only_the_recorded_process_as_a_master_may_be_copied() {
        assert!(may_be_copied(|_, _| {}));
        assert!(!may_be_copied(|primary, _| primary.run_id = cfgserver_model::RunId::new("other")));
        assert!(!may_be_copied(|primary, _| primary.role = Role::Replica));
        assert!(!may_be_copied(|primary, _| primary.loading = true));
    }

    /// The loss of data was recorded already, and the replicas were loading the last copy.
    #[test]
    fn an_instance_that_is_loading_is_not_sent_to_an_empty_primary() {
        let mut group = group();
        group.members.values_mut().for_each(|member| member.non_empty = false);
        let (mut primary, mut copier) = (healthy_info("a", Role::Primary), healthy_info("b", Role::Replica));
        primary.keys = 0;
        primary.lineage.as_mut().unwrap().replid = "fresh".into();
        copier.keys = 0;
        assert!(is_safe_sync_source(&group, &primary, Some(&copier)), "no instance has keys");
        copier.loading = true;
        assert!(!is_safe_sync_source(&group, &primary, Some(&copier)));
        primary.keys = 1;
        assert!(is_safe_sync_source(&group, &primary, Some(&copier)));
    }

    #[test]
    fn an_empty_primary_is_copied_only_by_replicas_whose_keys_it_deleted() {
        assert!(may_be_copied(|primary, _| primary.keys = 0), "deleted: same stream, same offset");
        assert!(!may_be_copied(|primary, copier| {
            primary.keys = 0;
            copier.replica_offset = primary.primary_offset + 1;
        }));
        assert!(!may_be_copied(|primary, _| {
            primary.keys = 0;
            primary.lineage = Some(Lineage { replid: "fresh".into(), replid2: None });
        }));
        assert!(
            !may_be_copied(|primary, copier| {
                primary.keys = 0;
                primary.lineage = None;
                copier.lineage = None;
            }),
            "without replication ids a deletion cannot be proved"
        );
    }

    /// The workers of a queue keep up, and the producer still writes to the primary that hung.
    #[test]
    fn a_promoted_process_is_copied_even_if_it_is_empty() {
        let may_be_copied = |promoted: &str| {
            let mut group = group();
            group.switches.push(Switch {
                revision: 1,
                from: ADDRESSES[1],
                from_host: None,
                to: group.primary,
                epoch: 1,
                at: Timestamp(1),
                automatic: true,
                fork: None,
                from_run_id: None,
                to_run_id: Some(RunId::new(promoted)),
                to_replid: None,
            });
            let (mut primary, mut former) = (healthy_info("a", Role::Primary), healthy_info("b", Role::Primary));
            (primary.keys, former.lineage) = (0, None);
            is_safe_sync_source(&group, &primary, Some(&former))
        };
        assert!(may_be_copied("a"));
        assert!(!may_be_copied("before its restart"));
    }

    /// A former primary with writes stayed a master beside a new primary without keys, and `status` did not show it.
    #[test]
    fn an_instance_that_alone_has_keys_is_left_to_an_operator() {
        let mut group = group();
        let former = ADDRESSES[1];
        group.members.insert(former, member("b"));
        let is_left = |primary_keys, role| {
            let mut primary = healthy_info("a", Role::Primary);
            primary.keys = primary_keys;
            primary.lineage.as_mut().unwrap().replid = "restarted without data".into();
            let seen = [(group.primary, primary), (former, healthy_info("b", role))];
            let seen = seen.map(|(address, info)| (address, up_sighting(info, Instant(0))));
            has_the_only_keys(&group, &BTreeMap::from(seen), former)
        };
        assert!(is_left(0, Role::Primary));
        assert!(!is_left(1, Role::Primary), "it is repaired");
        assert!(!is_left(0, Role::Replica), "it follows, and has the same soon");
    }
}
