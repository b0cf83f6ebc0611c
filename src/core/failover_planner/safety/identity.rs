//! *Known identity*: detects instances that do not belong to the group, and compares replication ids.
//!
//! A restarted process stays a member. The failure to prevent is a reused address: an instance of another group, or an
//! unknown one, that appears at the address of a member must be reported and never ordered.

use std::collections::BTreeSet;

use crate::core::failover_planner::Holder;
use crate::core::model::{
    Address, Facts, Group, GroupId, GroupName, Identity, Lineage, Member, Naming, Quarantine, RedisCluster, Revision,
    Role, RunId, Timestamp,
};
use crate::core::state::{ChangedValue, Happened, NAMES_LEVEL, OTHER_ADDRESSES, ObjectKind, Regions, State, Zones};

/// What the planner needs of other groups, and of the settings that all groups share.
pub trait Elsewhere {
    /// The other group that has an instance at this address; or any group that this instance joins or has left by plan.
    fn address(&self, _group: GroupId, _address: Address) -> Option<GroupName> {
        None
    }
    /// Another group in which this process was seen.
    fn run_id(&self, _group: GroupId, _run_id: &RunId) -> Option<GroupName> {
        None
    }
    /// Another group whose primary has, or had, this replication id.
    fn replid(&self, _group: GroupId, _replid: &str) -> Option<GroupName> {
        None
    }
    /// Whether the host of this instance is drained: it is to have no primary.
    fn is_drained(&self, _address: Address) -> bool {
        false
    }
    /// Whether two instances are in one zone, as far as zones are known.
    fn share_zone(&self, _one: Address, _other: Address) -> bool {
        true
    }
    /// The region of an address; empty if that is not known, or there are none.
    fn region(&self, _address: Address) -> &str {
        ""
    }
    /// Whether two instances are in different regions, as far as regions are known.
    fn are_apart(&self, one: Address, other: Address) -> bool {
        let (one, other) = (self.region(one), self.region(other));
        one != other && !one.is_empty() && !other.is_empty()
    }
    /// Which region takes over the groups that have their primary at an address, if operators have given its own up.
    fn taken_over_by(&self, _primary: Address, _now: Timestamp) -> Option<&str> {
        None
    }
    /// Whether two instances are to be in the new group of one split.
    fn part_together(&self, _one: Address, _other: Address) -> bool {
        false
    }
    /// The region in which the primary of a group belongs, by its pool.
    fn home(&self, _group: &GroupName) -> Option<&str> {
        None
    }
    /// The instances that join this group or have left it by plan.
    fn outsiders(&self, _group: GroupId) -> BTreeSet<Address> {
        BTreeSet::new()
    }
    /// Whether the last `apply` named this address as one of the group.
    fn is_given(&self, _group: GroupId, _address: Address) -> bool {
        false
    }
    /// Whether this process joins the group by plan.
    fn joins(&self, _group: GroupId, _run_id: &RunId) -> bool {
        false
    }
    /// Whether every node knows that a process may answer at several addresses.
    fn keeps_other_addresses(&self) -> bool {
        false
    }
    /// Whether every node understands the records of this [`LEVEL`](crate::core::state::LEVEL).
    fn has_level(&self, _level: u32) -> bool {
        true
    }
    /// Whether a keeper passes writes on from this address, or did.
    fn is_keeper(&self, _address: Address) -> bool {
        false
    }
    fn resolves_names(&self) -> bool {
        false
    }
    /// The record that has an address, in any group.
    fn holder(&self, _address: Address) -> Option<Holder<'_>> {
        None
    }
    /// Whether every node knows that an address may pass from one member to another.
    fn relocates(&self) -> bool {
        false
    }
    /// Whether the state may be older than the fleet: the cluster was restored or recovered.
    fn may_be_from_backup(&self) -> bool {
        false
    }
    /// Whether instances get addresses or host names of others.
    fn naming(&self) -> Naming {
        Naming::Addresses
    }
}

impl Elsewhere for State {
    fn address(&self, group: GroupId, address: Address) -> Option<GroupName> {
        if let Some(other) = self.group_at(address) {
            return (other.id != group).then(|| other.name.clone());
        }
        // One that joins or has left by plan is no member, whatever a primary lists.
        let other = self.group(self.outsider(address)?)?;
        Some(other.name.clone())
    }

    fn run_id(&self, group: GroupId, run_id: &RunId) -> Option<GroupName> {
        if !run_id.is_drawn() {
            return None;
        }
        let other = self.groups_of_run_id(run_id).find(|id| *id != group)?;
        self.group(other).map(|other| other.name.clone())
    }

    fn replid(&self, group: GroupId, replid: &str) -> Option<GroupName> {
        let other = self.groups_of_replid(replid).find(|id| *id != group)?;
        self.group(other).map(|other| other.name.clone())
    }

    fn is_drained(&self, address: Address) -> bool {
        match self.group_at(address) {
            Some(group) => self.has_drained(group, address),
            None => Self::is_drained(self, address.ip),
        }
    }

    fn share_zone(&self, one: Address, other: Address) -> bool {
        let zones = Zones::of(self);
        zones.of_ip(one.ip) == zones.of_ip(other.ip)
    }

    fn region(&self, address: Address) -> &str {
        Regions::of(self).map_or("", |regions| regions.of_ip(address.ip))
    }

    fn taken_over_by(&self, primary: Address, now: Timestamp) -> Option<&str> {
        if self.header().takeovers.is_empty() {
            return None;
        }
        let takeover = self.header().takeovers.get(self.region(primary))?;
        (takeover.until > now).then_some(takeover.to.as_str())
    }

    fn part_together(&self, one: Address, other: Address) -> bool {
        let mut halves = self.splits().map(|(.., split)| &split.instances);
        halves.any(|half| half.contains(&one) && half.contains(&other))
    }

    fn home(&self, group: &GroupName) -> Option<&str> {
        self.home_of(group)
    }

    fn outsiders(&self, group: GroupId) -> BTreeSet<Address> {
        let known = self.membership(group).into_iter();
        let outsiders = known.flat_map(|known| known.joining.keys().chain(known.left.keys()));
        outsiders.copied().collect()
    }

    fn is_given(&self, group: GroupId, address: Address) -> bool {
        let applied = self.applied(group);
        applied.is_some_and(|applied| applied.instances.contains(&address))
    }

    fn joins(&self, group: GroupId, run_id: &RunId) -> bool {
        let mut joining = self
            .membership(group)
            .into_iter()
            .flat_map(|known| known.joining.values());
        joining.any(|joining| joining.run_id == *run_id)
    }

    fn keeps_other_addresses(&self) -> bool {
        self.header().level >= OTHER_ADDRESSES
    }

    fn has_level(&self, level: u32) -> bool {
        self.header().level >= level
    }

    fn is_keeper(&self, address: Address) -> bool {
        let name = address.to_string();
        let is_it =
            |value: &ChangedValue| value.kind == ObjectKind::Keeper && value.names.iter().any(|known| **known == *name);
        let mut records = self.history().before(Revision::MAX);
        let mut was_one = || {
            records.any(|(_, record)| match &record.what {
                Happened::Changed(changed) => changed.values.iter().any(is_it),
                Happened::Switched(_) => false,
            })
        };
        self.groups().any(|group| group.keeper == Some(address)) || was_one()
    }

    fn resolves_names(&self) -> bool {
        self.header().shared.resolve_hostnames
    }

    fn holder(&self, address: Address) -> Option<Holder<'_>> {
        Holder::of(self, address)
    }

    fn relocates(&self) -> bool {
        self.header().level >= NAMES_LEVEL
    }

    fn may_be_from_backup(&self) -> bool {
        self.header().generation > 0
    }

    fn naming(&self) -> Naming {
        self.header().shared.naming()
    }
}

/// Why the instance at `address` does not belong to `group`; `None` without evidence.
pub(in crate::core::failover_planner) fn evidence(
    group: &Group,
    elsewhere: &dyn Elsewhere,
    address: Address,
    member: &Member,
    facts: &Facts,
) -> Option<Quarantine> {
    if let Some(why) = claimed_elsewhere(group, elsewhere, address, facts) {
        return Some(why);
    }
    if is_unknown_in_strict_group(group, address, member, &facts.run_id) {
        return Some("unknown run id (SENTINEL SET name identity open accepts it)".into());
    }
    if let Some(other) = data_owner(group, elsewhere, address, member, facts) {
        let why = format!("its data belongs to group '{other}'");
        return Some(with_advice(group, address, &why));
    }
    // MONITOR named the primary, so its role, replicas and data are no evidence; other checks handle them.
    if address == group.primary || of_group_lineage(group, member, facts) || group.has_history_of(facts) {
        return None;
    }
    let why = foreign_replication(group, elsewhere, facts)?;
    Some(with_advice(group, address, &why))
}

/// Why an instance belongs to another group or to a Redis Cluster. Not even an operator's failover takes it from there.
pub(in crate::core::failover_planner) fn claimed_elsewhere(
    group: &Group,
    elsewhere: &dyn Elsewhere,
    address: Address,
    facts: &Facts,
) -> Option<Quarantine> {
    if facts.cluster_enabled {
        return Some(format!("it {}", RedisCluster::NO_GROUP).into());
    }
    if let Some(other) = elsewhere.address(group.id, address) {
        return Some(format!("its address belongs to group '{other}'").into());
    }
    let other = elsewhere.run_id(group.id, &facts.run_id)?;
    Some(format!("its run id belongs to group '{other}'").into())
}

/// A reason against an instance, and what makes it one of the group all the same: it is one as soon as it follows the primary.
pub(in crate::core::failover_planner) fn with_advice(group: &Group, address: Address, why: &str) -> Quarantine {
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
    group.config.identity == Identity::Strict && !vouched && member.run_id.as_ref() != Some(run_id)
}

/// Whether the data descends from that of the group, or from the recorded data of this member.
pub(in crate::core::failover_planner) fn of_group_lineage(group: &Group, member: &Member, facts: &Facts) -> bool {
    let own = member.lineage.as_ref().filter(|_| member.synced);
    related(facts.lineage.as_ref(), group.primary_lineage()) || related(facts.lineage.as_ref(), own)
}

/// The other group whose data the instance has, if a group has recorded that data.
pub(in crate::core::failover_planner) fn data_owner(
    group: &Group,
    elsewhere: &dyn Elsewhere,
    address: Address,
    member: &Member,
    facts: &Facts,
) -> Option<GroupName> {
    if of_group_lineage(group, member, facts) {
        return None;
    }
    // The second id shows where the data of a restarted master comes from. That of a primary does not count: MONITOR may have named an
    // instance that was split off another group on purpose.
    let mut ids = facts
        .lineage
        .as_ref()?
        .ids()
        .take(if address == group.primary { 1 } else { 2 });
    ids.find_map(|id| elsewhere.replid(group.id, id))
}

fn foreign_replication(group: &Group, elsewhere: &dyn Elsewhere, facts: &Facts) -> Option<String> {
    match facts.role {
        Role::Replica => {
            let primary = facts.primary?;
            // Redis before 4 has no replication ids: a replica that follows a member of the group is accepted.
            // A replica that was restarted still has the address of its keeper.
            (!is_source_of(group, elsewhere, primary)).then(|| format!("follows {primary}, which is not in this group"))
        }
        Role::Primary => {
            let is_known =
                |address| group.members.contains_key(address) || elsewhere.outsiders(group.id).contains(address);
            let unknown = facts.replicas.iter().find(|line| !is_known(&line.address))?;
            Some(format!("has replica {}, which is not in this group", unknown.address))
        }
    }
}

/// Whether who follows an address gets the data of this group there: from a member, a former primary, or a keeper.
pub(in crate::core::failover_planner) fn is_source_of(
    group: &Group,
    elsewhere: &dyn Elsewhere,
    address: Address,
) -> bool {
    group.has_address(address) || was_primary(group, address) || elsewhere.is_keeper(address)
}

/// Whether the address was the primary of this group, as far as the remembered switches show.
pub(in crate::core::failover_planner) fn was_primary(group: &Group, address: Address) -> bool {
    address == group.primary || group.switches_from(address).next().is_some()
}

/// Whether both are known and have the same first replication id now.
pub(in crate::core::failover_planner) fn same_replid(one: Option<&Lineage>, other: Option<&Lineage>) -> bool {
    one.zip(other).is_some_and(|(one, other)| one.replid == other.replid)
}

/// Whether the replication id of a master says nothing about the origin of its data. Dragonfly and active replicas of
/// KeyDB draw a new one at the start or the promotion, without a second one that shows the origin.
pub(in crate::core::failover_planner) fn has_id_of_its_own(member: &Member, facts: &Facts) -> bool {
    let same_process = member.run_id.as_ref() == Some(&facts.run_id);
    facts.role == Role::Primary && same_process && (!facts.run_id.is_drawn() || member.lineage.is_none())
}

/// Whether the instance copied data that is neither the group's nor its own recorded data. A restarted master has a new
/// id and its own data; a master that is still the recorded process was promoted after such a copy.
pub(in crate::core::failover_planner) fn copied_other_data(
    group: &Group,
    member: Option<&Member>,
    facts: &Facts,
) -> bool {
    if member.is_some_and(|member| has_id_of_its_own(member, facts)) {
        return false;
    }
    let known = [
        member.and_then(|member| member.lineage.as_ref()),
        group.primary_lineage(),
    ];
    let its = facts.lineage.as_ref();
    let is_primary = member.is_some() && member == group.primary_member();
    let kept = known.into_iter().any(|known| related(its, known)) || is_primary && is_copy_of_replica(group, facts);
    let on_record = member.is_some_and(|member| member.run_id.as_ref() == Some(&facts.run_id));
    let copies = facts.role == Role::Replica || on_record;
    copies && its.is_some() && known.iter().any(Option::is_some) && !kept
}

/// Whether the data was copied from a replica of the group, as after `REPLICAOF` on a primary.
fn is_copy_of_replica(group: &Group, facts: &Facts) -> bool {
    // Its source may have been promoted by hand and restarted since, under an id that the group never had on record.
    let has_data =
        |address, replica: &Member| (replica.synced || facts.primary == Some(address)) && replica.quarantine.is_none();
    let mut sources = group
        .replicas()
        .filter(|(address, replica)| has_data(**address, replica));
    sources.any(|(_, replica)| related(facts.lineage.as_ref(), replica.lineage.as_ref()))
}

/// Whether the instance is loading a copy. Its own data is deleted then, though its lineage is still the old one.
pub(in crate::core::failover_planner) fn is_loading_copy(facts: &Facts) -> bool {
    facts.role == Role::Replica && facts.loading
}

/// Whether both are known and share a replication id.
pub(in crate::core::failover_planner) fn related(one: Option<&Lineage>, other: Option<&Lineage>) -> bool {
    one.zip(other).is_some_and(|(one, other)| one.related(other))
}

#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::expect_used)]
mod tests;
