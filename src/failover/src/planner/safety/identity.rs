//! *Known identity*: detects instances that do not belong to the group, and compares replication ids.
//!
//! A restarted process stays a member. The failure to prevent is a reused address: an instance of another group, or an
//! unknown one, that appears at the address of a member must be reported and never ordered.

use cfgserver_model::{
    Address, Group, GroupName, IdentityPolicy, InstanceInfo, Lineage, Member, Quarantine, RedisCluster, Role, RunId,
};

use crate::planner::FleetLookup;

/// Returns why the instance at `address` does not belong to `group`, or `None` if there is no
/// evidence of that.
pub(crate) fn foreign_evidence(
    group: &Group,
    elsewhere: &dyn FleetLookup,
    address: Address,
    member: &Member,
    info: &InstanceInfo,
) -> Option<Quarantine> {
    if let Some(why) = claimed_elsewhere(group, elsewhere, address, info) {
        return Some(why);
    }
    if is_unknown_in_strict_group(group, address, member, &info.run_id) {
        return Some("unknown run id (SENTINEL SET name identity open accepts it)".into());
    }
    if let Some(other) = data_owner(group, elsewhere, address, member, info) {
        let why = format!("{} '{other}'", Quarantine::DATA_OF_GROUP);
        return Some(with_advice(group, address, &why));
    }
    // MONITOR named the primary, so its role, replicas and data are no evidence; other checks handle them.
    if address == group.primary || of_group_lineage(group, member, info) || group.shares_history_with(info) {
        return None;
    }
    let why = foreign_replication(group, elsewhere, address, info)?;
    Some(with_advice(group, address, &why))
}

/// Returns the reason if an instance belongs to another group or to a Redis Cluster. Not even an
/// operator's failover overrides this.
pub(crate) fn claimed_elsewhere(
    group: &Group,
    elsewhere: &dyn FleetLookup,
    address: Address,
    info: &InstanceInfo,
) -> Option<Quarantine> {
    if info.cluster_enabled {
        return Some(format!("it {}", RedisCluster::NO_GROUP).into());
    }
    if let Some(other) = elsewhere.address(group.id, address) {
        return Some(format!("its address belongs to group '{other}'").into());
    }
    let other = elsewhere.run_id(group.id, &info.run_id)?;
    Some(format!("its run id belongs to group '{other}'").into())
}

/// Builds a quarantine reason that ends with the `REPLICAOF` command with which an operator can add
/// the instance to the group.
pub(crate) fn with_advice(group: &Group, address: Address, why: &str) -> Quarantine {
    let (to, port) = (group.primary.ip, group.primary.port);
    let command = format!("redis-cli -h {} -p {} REPLICAOF {to} {port}", address.ip, address.port);
    format!(
        "{why}; if it belongs to {}, this deletes its keys and adds it: {command}",
        group.name
    )
    .into()
}

/// Whether the process is unknown in a group with `identity strict`. The first process at the address that MONITOR
/// named is trusted.
fn is_unknown_in_strict_group(group: &Group, address: Address, member: &Member, run_id: &RunId) -> bool {
    let vouched = address == group.primary && member.run_id.is_none();
    group.config.identity == IdentityPolicy::Strict && !vouched && member.run_id.as_ref() != Some(run_id)
}

/// Whether the data descends from that of the group, or from the recorded data of this member.
pub(crate) fn of_group_lineage(group: &Group, member: &Member, info: &InstanceInfo) -> bool {
    let own = member.lineage.as_ref().filter(|_| member.synced);
    let its = info.lineage.as_ref();
    related(its, group.primary_lineage()) || related(its, own) || member.synced && has_opaque_replid(member, info)
}

/// Returns the other group whose data the instance has, if a group has recorded that data.
pub(crate) fn data_owner(
    group: &Group,
    elsewhere: &dyn FleetLookup,
    address: Address,
    member: &Member,
    info: &InstanceInfo,
) -> Option<GroupName> {
    if of_group_lineage(group, member, info) {
        return None;
    }
    // The second id shows where the data of a restarted master comes from. That of a primary does not count: MONITOR may have named an
    // instance that was split off another group on purpose.
    let mut ids = info
        .lineage
        .as_ref()?
        .ids()
        .take(if address == group.primary { 1 } else { 2 });
    ids.find_map(|id| elsewhere.replid(group.id, id))
}

fn foreign_replication(
    group: &Group,
    elsewhere: &dyn FleetLookup,
    address: Address,
    info: &InstanceInfo,
) -> Option<String> {
    match info.role {
        Role::Replica => {
            let primary = info.primary?;
            // Redis before 4 has no replication ids: a replica that follows a member of the group is accepted.
            // A replica that was restarted still has the address of its keeper.
            (!is_source_of(group, elsewhere, primary)).then(|| format!("follows {primary}, which is not in this group"))
        }
        // Clients use it again after a restart with the configuration from before the failover, so its replicas are no
        // more evidence than those of the primary. Its keys are still checked.
        Role::Primary
            if was_primary(group, address) && info.replicas.iter().any(|line| line.address == group.primary) =>
        {
            None
        }
        Role::Primary => {
            let is_known =
                |address| group.members.contains_key(address) || elsewhere.outsiders(group.id).contains(address);
            let unknown = info.replicas.iter().find(|line| !is_known(&line.address))?;
            Some(format!("has replica {}, which is not in this group", unknown.address))
        }
    }
}

/// Whether an address is a replication source of this group: a member, a former primary, or a
/// keeper.
pub(crate) fn is_source_of(group: &Group, elsewhere: &dyn FleetLookup, address: Address) -> bool {
    group.has_address(address) || was_primary(group, address) || elsewhere.is_keeper(address)
}

/// Whether the address was the primary of this group, as far as the remembered switches show. A group that was just split off has none.
pub(crate) fn was_primary(group: &Group, address: Address) -> bool {
    let is_being_replaced = group.failover.as_ref().is_some_and(|open| open.old_primary == address);
    address == group.primary || is_being_replaced || group.switches_from(address).next().is_some()
}

/// Whether both lineages are known and have the same current replication id.
pub(crate) fn same_replid(one: Option<&Lineage>, other: Option<&Lineage>) -> bool {
    one.zip(other).is_some_and(|(one, other)| one.replid == other.replid)
}

/// Whether the recorded process is a master whose replication id does not reveal where its data
/// came from. A restarted Redis generates a new id for its first replica, as do Dragonfly and KeyDB
/// on promotion, without a second id that shows the origin.
pub(crate) fn has_opaque_replid(member: &Member, info: &InstanceInfo) -> bool {
    let same_process = member.run_id.as_ref() == Some(&info.run_id);
    let has_no_origin = member.old.is_some() && info.lineage.as_ref().is_none_or(|its| its.replid2.is_none());
    info.role == Role::Primary && same_process && (has_no_origin || !info.run_id.is_real() || member.lineage.is_none())
}

/// Whether the instance has resynced data that is neither the group's nor its own recorded data. A
/// restarted master has a new id but its own data; a master that is still the recorded process was
/// promoted after such a resync.
pub(crate) fn synced_foreign_data(group: &Group, member: Option<&Member>, info: &InstanceInfo) -> bool {
    if member.is_some_and(|member| has_opaque_replid(member, info)) {
        return false;
    }
    let known = [
        member.and_then(|member| member.lineage.as_ref()),
        group.primary_lineage(),
    ];
    let its = info.lineage.as_ref();
    let is_primary = member.is_some() && member == group.primary_member();
    let kept = known.into_iter().any(|known| related(its, known)) || is_primary && is_copy_of_replica(group, info);
    let on_record = member.is_some_and(|member| member.run_id.as_ref() == Some(&info.run_id));
    let copies = info.role == Role::Replica || on_record;
    copies && its.is_some() && known.iter().any(Option::is_some) && !kept
}

/// Whether the data was copied from a replica of the group, as after `REPLICAOF` on a primary.
fn is_copy_of_replica(group: &Group, info: &InstanceInfo) -> bool {
    // Its source may have been promoted by hand and restarted since, under an id that the group never had on record.
    let source = group.upstream_replica(info);
    let has_data =
        |address, replica: &Member| (replica.synced || source == Some(address)) && replica.quarantine.is_none();
    let mut sources = group
        .replicas()
        .filter(|(address, replica)| has_data(**address, replica));
    sources.any(|(_, replica)| related(info.lineage.as_ref(), replica.lineage.as_ref()))
}

/// Whether a replica is loading, as in a full resync. Its own data is already deleted then, though
/// it still reports the old lineage.
pub(crate) fn is_loading_resync(info: &InstanceInfo) -> bool {
    info.role == Role::Replica && info.loading
}

/// Whether both lineages are known and share a replication id.
pub(crate) fn related(one: Option<&Lineage>, other: Option<&Lineage>) -> bool {
    one.zip(other).is_some_and(|(one, other)| one.related(other))
}

#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::expect_used)]
mod tests;
