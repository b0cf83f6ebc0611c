//! The replicated state, its records on disk, and its indexes.

mod drains;
mod identifiers;
mod memberships;
mod pools;
mod redis_clusters;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use cfgserver_model::access::{User, Users};
use cfgserver_model::pools::{JoinedPoolsRecord, Pool, PoolName};
use cfgserver_model::{
    Address, ClockReading, ClusterId, Drain, Group, GroupId, GroupName, Membership, Node, NodeId, OrderAuthority,
    PlannedWorkMode, RedisCluster, RedisClusterName, RegionTakeover, Revision, RunId, Timestamp, is_default,
};
use identifiers::GroupsById;
use imbl::ordmap::DiffItem;
use imbl::{OrdMap, OrdSet};
use serde::{Deserialize, Serialize};

use crate::invariants::check_pools;
use crate::record::{RecordKey, decode, encode};
use crate::{
    AppliedFile, AppliedGroup, DirtyRecords, History, LostRevisions, RecordError, Rollout, SharedSettings, StateRecord,
    check,
};

/// Upper bound for stored counters. A higher value cannot come from counting, and a lower one
/// cannot overflow.
const COUNT_MAX: u64 = 1 << 62;

/// The replicated state: everything that the cluster has committed through Raft. Cloning copies
/// only a few pointers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct State {
    header: StateHeader,
    groups: OrdMap<GroupId, Arc<Group>>,
    // One pointer: a connection sees at once whether any user has changed.
    users: Arc<Users>,
    pools: OrdMap<PoolName, Arc<Pool>>,
    /// Each group's definition in the last applied fleet file.
    applied: OrdMap<GroupId, Arc<AppliedGroup>>,
    /// Hosts that are drained.
    drains: OrdMap<IpAddr, Arc<Drain>>,
    /// Per group, the instances that are joining, leaving or have left.
    memberships: OrdMap<GroupId, Arc<Membership>>,
    // An index, derived from `memberships`.
    outsiders: OrdMap<Address, GroupId>,
    redis_clusters: OrdMap<RedisClusterName, Arc<RedisCluster>>,
    history: History,
    /// The latest rollout of Redis settings.
    rollout: Option<Arc<Rollout>>,
    // An index, derived from `pools`.
    pools_of: OrdMap<GroupName, Vec<PoolName>>,
    // Indexes, derived from `groups`.
    names: OrdMap<GroupName, GroupId>,
    addresses: OrdMap<Address, GroupId>,
    // Several groups may have seen the same process or data: *known identity* looks for that.
    run_ids: GroupsById,
    replids: GroupsById,
    moves: OrdSet<(Revision, GroupId)>,
    wishes: OrdSet<GroupId>,
    // An index, derived from `pools`.
    splitting: OrdSet<PoolName>,
}

/// The cluster-wide part of the replicated state, stored as one record.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StateHeader {
    /// The cluster id, once the cluster is bootstrapped.
    pub cluster: Option<ClusterId>,
    /// The feature level that every node supports.
    pub level: u32,
    /// Feature level of the node that bootstrapped the cluster; 0 if that version did not record
    /// it.
    #[serde(default, skip_serializing_if = "is_default")]
    pub founded: u32,
    /// Incremented by every entry that changes the state.
    pub revision: Revision,
    /// Cluster time: the latest timestamp of any applied entry.
    pub now: Timestamp,
    pub next_group: u64,
    /// The nodes; those with role voter are the electorate.
    pub nodes: BTreeMap<NodeId, Node>,
    /// Ids of removed nodes, which must not be reused.
    #[serde(default)]
    pub removed: BTreeSet<NodeId>,
    /// Cluster-wide settings.
    #[serde(default, skip_serializing_if = "is_default")]
    pub shared: SharedSettings,
    /// The fleet-wide parts of the last applied fleet file.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fleet: Option<Arc<AppliedFile>>,
    /// Whether planned work is running, paused or off.
    #[serde(default, skip_serializing_if = "is_default")]
    pub planned_work: PlannedWorkMode,
    /// Raised by each restore or recovery, to its Unix time in milliseconds; 0 before the first.
    #[serde(default, skip_serializing_if = "is_default")]
    pub generation: u64,
    /// Whether this cluster sends orders or only observes, because another cluster may manage the
    /// same instances.
    #[serde(default, skip_serializing_if = "is_default")]
    pub standing: OrderAuthority,
    /// The revisions lost in the last restore; `None` if there was none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub forgotten: Option<LostRevisions>,
    /// Regions that operators have declared lost, each with the region that takes over.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub takeovers: BTreeMap<String, RegionTakeover>,
    /// The revision of the last change of any user; 0 when there was none.
    #[serde(default, skip_serializing_if = "is_default")]
    pub users_changed: Revision,
    /// The joined (active-active) pools.
    #[serde(default, skip_serializing_if = "is_default")]
    pub joins: Arc<JoinedPoolsRecord>,
}

impl State {
    pub fn header(&self) -> &StateHeader {
        &self.header
    }

    /// Returns `now` with its log time raised to the state's clock, so that a new entry is never
    /// older than the last one.
    pub fn times(&self, now: ClockReading) -> ClockReading {
        ClockReading {
            log: self.header.now.max(now.log),
            ..now
        }
    }

    /// Returns the state's revision, which every change increments.
    pub fn revision(&self) -> Revision {
        self.header.revision
    }

    pub fn nodes(&self) -> &BTreeMap<NodeId, Node> {
        &self.header.nodes
    }

    /// Returns the voting nodes, whose verdicts count.
    pub fn electorate(&self) -> impl Iterator<Item = NodeId> + '_ {
        let voter = |node: &Node| node.role == cfgserver_model::NodeRole::Voter;
        self.header
            .nodes
            .iter()
            .filter(move |(_, node)| voter(node))
            .map(|(id, _)| *id)
    }

    /// All groups in the order of their ids.
    pub fn groups(&self) -> impl Iterator<Item = &Arc<Group>> {
        self.groups.values()
    }

    /// Returns the groups that differ from an earlier state, with `None` for removed ones. The cost
    /// is proportional to the changes, not to the number of groups.
    pub fn groups_changed_since<'a>(
        &'a self,
        before: &'a Self,
    ) -> impl Iterator<Item = (GroupId, Option<&'a Arc<Group>>)> {
        before.groups.diff(&self.groups).map(|change| match change {
            DiffItem::Add(id, group) | DiffItem::Update { new: (id, group), .. } => (*id, Some(group)),
            DiffItem::Remove(id, _) => (*id, None),
        })
    }

    pub fn group_count(&self) -> usize {
        self.groups.len()
    }

    /// All groups in the order of their names.
    pub fn groups_by_name(&self) -> impl Iterator<Item = &Arc<Group>> {
        self.names.values().filter_map(|id| self.groups.get(id))
    }

    pub fn group(&self, id: GroupId) -> Option<&Arc<Group>> {
        self.groups.get(&id)
    }

    pub fn group_named(&self, name: &str) -> Option<&Arc<Group>> {
        self.names.get(name).and_then(|id| self.groups.get(id))
    }

    /// Returns the groups whose primary address changed after `revision`, oldest change first.
    pub fn moved_since(&self, revision: Revision) -> impl Iterator<Item = &Arc<Group>> {
        let later = (Bound::Excluded((revision, GroupId(u64::MAX))), Bound::Unbounded);
        self.moves.range(later).filter_map(|(_, id)| self.groups.get(id))
    }

    /// Returns the group that has an instance at this address.
    pub fn group_at(&self, address: Address) -> Option<&Arc<Group>> {
        self.addresses.get(&address).and_then(|id| self.groups.get(id))
    }

    /// Returns the groups with a member that has this run id, ordered by group id.
    pub fn groups_of_run_id<'a>(&'a self, run_id: &'a RunId) -> impl Iterator<Item = GroupId> + 'a {
        self.run_ids.groups(run_id.as_str())
    }

    /// Returns the groups whose primary has this current or previous replication id, ordered by
    /// group id.
    pub fn groups_of_replid<'a>(&'a self, replid: &'a str) -> impl Iterator<Item = GroupId> + 'a {
        self.replids.groups(replid)
    }

    /// Returns the latest rollout of Redis settings, if any.
    pub fn rollout(&self) -> Option<&Arc<Rollout>> {
        self.rollout.as_ref()
    }

    pub(super) fn put_rollout(&mut self, rollout: Rollout) {
        self.rollout = Some(Arc::new(rollout));
    }

    /// Returns the users. The pointer changes whenever any user changes.
    pub fn users(&self) -> &Arc<Users> {
        &self.users
    }

    pub(super) fn users_mut(&mut self) -> &mut Users {
        Arc::make_mut(&mut self.users)
    }

    /// Returns the audit log: who changed what, when and why.
    pub fn history(&self) -> &History {
        &self.history
    }

    pub(super) fn history_mut(&mut self) -> &mut History {
        &mut self.history
    }

    pub(super) fn header_mut(&mut self) -> &mut StateHeader {
        &mut self.header
    }

    /// Inserts or replaces a group, and updates the indexes.
    pub(super) fn put(&mut self, group: Group) {
        let id = group.id;
        self.take(id);
        self.names.insert(group.name.clone(), id);
        self.moves.insert((group.primary_changed_at(), id));
        if group.wish.is_some() {
            self.wishes.insert(id);
        }
        for address in group.addresses() {
            self.addresses.insert(*address, id);
        }
        for member in group.members.values() {
            if let Some(run_id) = &member.run_id {
                self.run_ids.insert(run_id.shared(), id);
            }
        }
        for replid in replids(&group) {
            self.replids.insert(replid, id);
        }
        self.groups.insert(id, Arc::new(group));
    }

    pub(super) fn take(&mut self, id: GroupId) -> Option<Arc<Group>> {
        let group = self.groups.remove(&id)?;
        self.names.remove(&group.name);
        self.moves.remove(&(group.primary_changed_at(), id));
        self.wishes.remove(&id);
        for address in group.addresses() {
            if self.addresses.get(address) == Some(&id) {
                self.addresses.remove(address);
            }
        }
        for member in group.members.values() {
            if let Some(run_id) = &member.run_id {
                self.run_ids.remove(run_id.as_str(), id);
            }
        }
        for replid in replids(&group) {
            self.replids.remove(&replid, id);
        }
        Some(group)
    }

    /// Encodes the header and the records in `touched` for storage.
    pub fn records(&self, touched: &DirtyRecords) -> Vec<StateRecord> {
        // Taken apart: a new kind of record does not compile until it is written.
        let DirtyRecords {
            groups,
            users,
            pools,
            applied,
            drains,
            memberships,
            redis_clusters,
            history,
            rollout,
        } = touched;
        let mut keys = vec![RecordKey::Header];
        keys.extend(groups.iter().copied().map(RecordKey::Group));
        keys.extend(users.iter().cloned().map(RecordKey::User));
        keys.extend(pools.iter().cloned().map(RecordKey::Pool));
        keys.extend(applied.iter().copied().map(RecordKey::Applied));
        keys.extend(drains.iter().copied().map(RecordKey::Drain));
        keys.extend(memberships.iter().copied().map(RecordKey::Membership));
        keys.extend(redis_clusters.iter().cloned().map(RecordKey::RedisCluster));
        keys.extend(history.iter().copied().map(RecordKey::History));
        keys.extend(rollout.then_some(RecordKey::Rollout));
        keys.iter().map(|key| self.record(key)).collect()
    }

    /// Encodes all records, for a snapshot.
    pub fn all_records(&self) -> Vec<StateRecord> {
        self.records(&self.everything())
    }

    /// Returns the keys and values of all records, as stored in snapshots and backups.
    pub fn key_values(&self) -> Vec<(Bytes, Bytes)> {
        let pair = |record: StateRecord| Some((record.key.into(), record.value?.into()));
        self.all_records().into_iter().filter_map(pair).collect()
    }

    /// Returns the keys of all stored records.
    fn everything(&self) -> DirtyRecords {
        // Taken apart: a new field does not compile until it is stored, or known as an index.
        let Self {
            header: _,
            groups,
            users,
            pools,
            applied,
            drains,
            memberships,
            outsiders: _,
            redis_clusters,
            history,
            rollout,
            pools_of: _,
            names: _,
            addresses: _,
            run_ids: _,
            replids: _,
            moves: _,
            wishes: _,
            splitting: _,
        } = self;
        DirtyRecords {
            groups: groups.keys().copied().collect(),
            users: users.records().map(|(name, _)| name.clone()).collect(),
            pools: pools.keys().cloned().collect(),
            applied: applied.keys().copied().collect(),
            drains: drains.keys().copied().collect(),
            memberships: memberships.keys().copied().collect(),
            redis_clusters: redis_clusters.keys().cloned().collect(),
            history: history.revisions().collect(),
            rollout: rollout.is_some(),
        }
    }

    fn record(&self, key: &RecordKey) -> StateRecord {
        let value = match key {
            RecordKey::Header => Some(encode(&self.header)),
            RecordKey::Group(id) => self.groups.get(id).map(|group| encode(group.as_ref())),
            RecordKey::User(name) => self.users.record(name).map(|user| encode(user.as_ref())),
            RecordKey::Pool(name) => self.pools.get(name).map(|pool| encode(pool.as_ref())),
            RecordKey::Applied(id) => self.applied.get(id).map(|applied| encode(applied.as_ref())),
            RecordKey::Drain(host) => self.drains.get(host).map(|drain| encode(drain.as_ref())),
            RecordKey::Membership(id) => self.memberships.get(id).map(|known| encode(known.as_ref())),
            RecordKey::RedisCluster(name) => self.redis_clusters.get(name).map(|cluster| encode(cluster.as_ref())),
            RecordKey::History(revision) => self.history.get(*revision).map(|record| encode(record.as_ref())),
            RecordKey::Rollout => self.rollout.as_ref().map(|rollout| encode(rollout.as_ref())),
        };
        StateRecord {
            key: key.to_bytes(),
            value,
        }
    }

    /// Rebuilds a state from its stored records; no records yield the empty state. Rejects records
    /// that cannot have been written together, so that a partial state is never taken for a
    /// complete one.
    pub fn from_records(records: impl IntoIterator<Item = (Vec<u8>, Vec<u8>)>) -> Result<Self, RecordError> {
        let mut state = Self::default();
        let (mut headers, mut addresses) = (0, 0);
        for (key, value) in records {
            match RecordKey::parse(&key) {
                Some(RecordKey::Header) => {
                    state.header = decode(&key, &value)?;
                    headers += 1;
                }
                Some(RecordKey::Group(id)) => {
                    let group: Group = decode(&key, &value)?;
                    if group.id != id || state.groups.contains_key(&group.id) {
                        return Err(RecordError::Contradiction(format!(
                            "{} is not where it belongs",
                            group.name
                        )));
                    }
                    addresses += group.addresses().count();
                    state.put(group);
                }
                Some(RecordKey::User(name)) => {
                    let user: User = decode(&key, &value)?;
                    state.users_mut().put(name, user);
                }
                Some(RecordKey::Pool(name)) => {
                    let pool: Pool = decode(&key, &value)?;
                    if pool.name != name {
                        let reason = format!("pool {name} is not where it belongs");
                        return Err(RecordError::Contradiction(reason));
                    }
                    state.put_pool(pool);
                }
                Some(RecordKey::Applied(id)) => state.put_applied(id, Arc::new(decode(&key, &value)?)),
                Some(RecordKey::Drain(host)) => state.put_drain(host, decode(&key, &value)?),
                Some(RecordKey::Membership(id)) => state.put_membership(id, decode(&key, &value)?),
                Some(RecordKey::RedisCluster(name)) => {
                    let cluster: RedisCluster = decode(&key, &value)?;
                    if cluster.name != name {
                        let reason = format!("Redis Cluster {name} is not where it belongs");
                        return Err(RecordError::Contradiction(reason));
                    }
                    state.put_redis_cluster(cluster);
                }
                Some(RecordKey::History(revision)) => state.history.put(revision, decode(&key, &value)?),
                Some(RecordKey::Rollout) => state.put_rollout(decode(&key, &value)?),
                None => return Err(RecordError::Key(key)),
            }
        }
        state
            .check_whole(headers, addresses)
            .map_err(RecordError::Contradiction)?;
        Ok(state)
    }

    fn check_whole(&self, headers: usize, addresses: usize) -> Result<(), String> {
        let is_empty = self.groups.is_empty() && self.users.is_empty();
        if headers > 1 || (headers == 0 && !is_empty) {
            return Err(format!("{headers} headers"));
        }
        if self.names.len() != self.groups.len() || self.addresses.len() != addresses {
            return Err("two groups have one name or one address".to_owned());
        }
        let last = self.groups.get_max().map_or(0, |(id, _)| id.0);
        if last > self.header.next_group {
            return Err(format!(
                "group {last} is beyond the last one, {}",
                self.header.next_group
            ));
        }
        let epoch = self.groups.values().map(|group| group.epoch).max().unwrap_or(0);
        if self.header.revision.max(self.header.next_group).max(epoch) > COUNT_MAX {
            return Err("a counter is near its end".to_owned());
        }
        check(self, &self.everything())?;
        check_pools(self)
    }
}

/// Returns the replication ids of a group's primary, by which its data is recognised in other
/// groups.
fn replids(group: &Group) -> impl Iterator<Item = Arc<str>> + '_ {
    let lineage = group.primary_member().and_then(|member| member.lineage.as_ref());
    lineage
        .into_iter()
        .flat_map(|lineage| [Some(lineage.replid.clone()), lineage.replid2.clone()])
        .flatten()
}
