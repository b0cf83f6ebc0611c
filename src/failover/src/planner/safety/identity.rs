//! *Known identity*: the process at a member's address is that member, unless something proves otherwise. Also compares replication ids.
//!
//! An unrelated server at a reused address must never be ordered, but a member that restarted from its append-only file shows no
//! replication id of the group either. So an unknown id, a `replicaof` without a link, uptime and the number of keys prove nothing.

use std::net::IpAddr;

use cfgserver_model::{
    Address, DataDir, Group, GroupName, IdentityPolicy, InstanceFiles, InstanceInfo, Lineage, Member, Quarantine,
    QuarantineKind, RedisCluster, Role, RunId,
};

use crate::planner::FleetLookup;

const NEVER_FOLLOWED: &str = "is a master, and was never seen as a replica of this group";

/// What the process at a member's address is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Identity {
    Member,
    /// The process seems unrelated, but the record is from a backup and may be stale. It is neither recorded nor quarantined.
    Undecided,
    Unrelated(Quarantine),
}

impl Identity {
    pub(crate) fn is_unrelated(&self) -> bool {
        matches!(self, Self::Unrelated(_))
    }
}

/// Judges a process by the record and its own replies, so that a new leader judges like the old one.
pub(crate) fn identify(
    group: &Group,
    elsewhere: &dyn FleetLookup,
    (address, member): (Address, &Member),
    info: &InstanceInfo,
    dir: &DataDir,
) -> Identity {
    let unrelated = |why: &str| Identity::Unrelated(with_advice(group, address, why));
    if let Some(why) = claimed_elsewhere(group, elsewhere, address, info) {
        return Identity::Unrelated(why);
    }
    if is_unknown_in_strict_group(group, address, member, &info.run_id) {
        return Identity::Unrelated("unknown run id (cfgserver group set GROUP identity=open accepts it)".into());
    }
    if let Some(other) = data_owner(group, elsewhere, address, member, info) {
        return unrelated(&format!("{} '{other}'", Quarantine::DATA_OF_GROUP));
    }
    // Quarantine cannot protect the group from a process at the primary's address: replicas resync from it anyway.
    if address == group.primary
        || info
            .primary
            .is_some_and(|source| is_source_of(group, elsewhere, source))
    {
        return Identity::Member;
    }
    match (
        foreign_data(group, (address, member), info, dir),
        foreign_link(group, elsewhere, (address, member), info),
    ) {
        (Some(why), _) if !group.unproven => unrelated(why),
        (_, Some(why)) => unrelated(&why),
        (Some(_), None) => Identity::Undecided,
        (None, None) => Identity::Member,
    }
}

/// Returns why the data of an instance that follows no member is not the group's.
fn foreign_data(
    group: &Group,
    (address, member): (Address, &Member),
    info: &InstanceInfo,
    dir: &DataDir,
) -> Option<&'static str> {
    let known = member.quarantine.as_ref().map(|why| why.kind);
    if member.promoted && !member.was_restarted(info) {
        return None;
    }
    let (has_keys, is_master) = (info.keys > 0 || info.loading, info.role == Role::Primary);
    // The group's id alone is no proof: any server gets it by loading an empty snapshot that a dead replica left.
    let shows_id = shows_group_id(group, member, info);
    let had_foreign_keys = known == Some(QuarantineKind::ForeignKeys) && (!shows_id || info.loaded_nothing());
    if has_keys && (had_foreign_keys || member.joining && is_master) {
        return Some(Quarantine::FOREIGN_KEYS);
    }
    if shows_id {
        return None;
    }
    if is_master && member.run_id.is_none() && !was_primary(group, address) {
        return Some(NEVER_FOLLOWED);
    }
    let had_keys = has_keys || known == Some(QuarantineKind::ForeignFiles);
    (had_keys && has_foreign_files(group, member, info, dir)).then_some(Quarantine::FOREIGN_FILES)
}

/// Describes the link between a server outside the group and an instance that follows no member and shows no id of the group.
fn foreign_link(
    group: &Group,
    elsewhere: &dyn FleetLookup,
    (address, member): (Address, &Member),
    info: &InstanceInfo,
) -> Option<String> {
    if shows_group_id(group, member, info) {
        return None;
    }
    if info.role == Role::Primary {
        let is_known = |address| group.has_address(address) || elsewhere.outsiders(group.id).contains(&address);
        // A former primary may still have replicas that were never discovered, so they prove nothing.
        let mut listed = info.replicas.iter().filter(|_| !was_primary(group, address));
        let unknown = listed.find(|line| !is_known(line.address))?;
        return Some(format!("has replica {}, which is not in this group", unknown.address));
    }
    let (host, port) = (&info.primary_host, info.primary_port);
    let source = match info.primary {
        Some(source) if info.has_link() || member.run_id.is_none() => source.to_string(),
        // An unknown host name may resolve to the primary. Only a foreign replication id after the sync disproves that.
        None if host.parse::<IpAddr>().is_err() && info.is_streaming() && info.keys > 0 => {
            info.lineage.as_ref().and(group.primary_lineage())?;
            format!("{host}:{port}")
        }
        _ => return None,
    };
    Some(format!("follows {source}, which is not in this group"))
}

/// Whether a process has neither the configuration file nor the folder of any member. False while those of this member, or its own, are
/// unknown.
pub(crate) fn has_foreign_files(group: &Group, member: &Member, info: &InstanceInfo, dir: &DataDir) -> bool {
    let mut known = group.members.values().filter_map(|other| other.files.as_deref());
    let files = InstanceFiles::of(info, dir).filter(|_| member.files.is_some());
    files.is_some_and(|files| !known.any(|known| known.overlaps(&files)))
}

/// Whether an instance has a current or former replication id of the primary, or the id of a member with the group's data.
pub(crate) fn shows_group_id(group: &Group, member: &Member, info: &InstanceInfo) -> bool {
    let mut others = group
        .members
        .values()
        .filter(|other| other.synced && other.quarantine.is_none());
    of_group_lineage(group, member, info)
        || group.shares_history_with(info)
        || others.any(|other| related(info.lineage.as_ref(), other.lineage.as_ref()))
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
fn with_advice(group: &Group, address: Address, why: &str) -> Quarantine {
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
    // The second id shows where a restarted master's data comes from. Ignore it for the primary: MONITOR may have named
    // an instance that was deliberately split off another group.
    let mut ids = info
        .lineage
        .as_ref()?
        .ids()
        .take(if address == group.primary { 1 } else { 2 });
    ids.find_map(|id| elsewhere.replid(group.id, id))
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
fn has_opaque_replid(member: &Member, info: &InstanceInfo) -> bool {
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
    // The source counts even if not marked as synced: it may have been promoted manually and then restarted, under an
    // id that the group never recorded.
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
