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
use cfgserver_model::pools::{Joins, Pool, PoolName};
use cfgserver_model::{
    Address, ClusterId, Drain, Group, GroupId, GroupName, Membership, Node, NodeId, PlannedWork, RedisCluster,
    RedisClusterName, Revision, RunId, Standing, Takeover, Times, Timestamp, is_default,
};
use identifiers::Identifiers;
use imbl::ordmap::DiffItem;
use imbl::{OrdMap, OrdSet};
use serde::{Deserialize, Serialize};

use crate::invariants::check_pools;
use crate::record::{RecordKey, decode, encode};
use crate::{
    AppliedFile, AppliedGroup, Forgotten, History, Record, RecordError, Rollout, SharedSettings, Touched, check,
};

/// Counters beyond this were not counted. Below it no entry can bring one to its end.
const COUNT_MAX: u64 = 1 << 62;

/// Everything that the cluster has agreed on. Cloning costs a few pointers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct State {
    header: Header,
    groups: OrdMap<GroupId, Arc<Group>>,
    // One pointer: a connection sees at once whether any user has changed.
    users: Arc<Users>,
    pools: OrdMap<PoolName, Arc<Pool>>,
    /// What the last `apply` set of groups.
    applied: OrdMap<GroupId, Arc<AppliedGroup>>,
    /// Hosts that are drained.
    drains: OrdMap<IpAddr, Arc<Drain>>,
    /// Instances that join or have left groups by plan.
    memberships: OrdMap<GroupId, Arc<Membership>>,
    // An index, derived from `memberships`.
    outsiders: OrdMap<Address, GroupId>,
    redis_clusters: OrdMap<RedisClusterName, Arc<RedisCluster>>,
    history: History,
    /// The last roll-out of Redis settings.
    rollout: Option<Arc<Rollout>>,
    // An index, derived from `pools`.
    pools_of: OrdMap<GroupName, Vec<PoolName>>,
    // Indexes, derived from `groups`.
    names: OrdMap<GroupName, GroupId>,
    addresses: OrdMap<Address, GroupId>,
    // Several groups may have seen the same process or data: *known identity* looks for that.
    run_ids: Identifiers,
    replids: Identifiers,
    moves: OrdSet<(Revision, GroupId)>,
    wishes: OrdSet<GroupId>,
    // An index, derived from `pools`.
    splitting: OrdSet<PoolName>,
}

/// What is not a group: one record.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Header {
    /// The cluster, once it is formed.
    pub cluster: Option<ClusterId>,
    /// Semantics that every node supports.
    pub level: u32,
    /// The level of the node that founded the cluster; 0 if that was a node of an earlier version.
    #[serde(default, skip_serializing_if = "is_default")]
    pub founded: u32,
    /// Counts changes.
    pub revision: Revision,
    /// The latest time of any entry.
    pub now: Timestamp,
    pub next_group: u64,
    /// The nodes; those with role voter are the electorate.
    pub nodes: BTreeMap<NodeId, Node>,
    /// Node ids that are used up.
    #[serde(default)]
    pub removed: BTreeSet<NodeId>,
    /// Settings that are not of one group.
    #[serde(default, skip_serializing_if = "is_default")]
    pub shared: SharedSettings,
    /// What the last `apply` set besides pools and groups.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fleet: Option<Arc<AppliedFile>>,
    /// Whether planned work goes on.
    #[serde(default, skip_serializing_if = "is_default")]
    pub planned_work: PlannedWork,
    /// Rises with each restore and recovery: the time of the last one, in milliseconds since 1970; 0 before the first.
    #[serde(default, skip_serializing_if = "is_default")]
    pub generation: u64,
    /// Whether the cluster gives orders, beside others that may act on the same instances.
    #[serde(default, skip_serializing_if = "is_default")]
    pub standing: Standing,
    /// What a restore has forgotten; `None` before the first one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub forgotten: Option<Forgotten>,
    /// Regions that operators have given up.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub takeovers: BTreeMap<String, Takeover>,
    /// The revision of the last change of any user; 0 when there was none.
    #[serde(default, skip_serializing_if = "is_default")]
    pub users_changed: Revision,
    #[serde(default, skip_serializing_if = "is_default")]
    pub joins: Arc<Joins>,
}

impl State {
    pub fn header(&self) -> &Header {
        &self.header
    }

    /// The moment `now` as this state knows it: an entry that is proposed now is not older than the last one.
    pub fn times(&self, now: Times) -> Times {
        Times {
            log: self.header.now.max(now.log),
            ..now
        }
    }

    /// Counts changes.
    pub fn revision(&self) -> Revision {
        self.header.revision
    }

    pub fn nodes(&self) -> &BTreeMap<NodeId, Node> {
        &self.header.nodes
    }

    /// The nodes whose verdicts count.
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

    /// The groups that are not as they were in an earlier state; `None` for those that are gone. It costs what has changed,
    /// not what there is.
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

    /// The groups whose primary got its address after `revision`, in that order.
    pub fn moved_since(&self, revision: Revision) -> impl Iterator<Item = &Arc<Group>> {
        let later = (Bound::Excluded((revision, GroupId(u64::MAX))), Bound::Unbounded);
        self.moves.range(later).filter_map(|(_, id)| self.groups.get(id))
    }

    /// The group that has an instance at this address.
    pub fn group_at(&self, address: Address) -> Option<&Arc<Group>> {
        self.addresses.get(&address).and_then(|id| self.groups.get(id))
    }

    /// The groups in which a process was seen, in the order of their ids.
    pub fn groups_of_run_id<'a>(&'a self, run_id: &'a RunId) -> impl Iterator<Item = GroupId> + 'a {
        self.run_ids.groups(run_id.as_str())
    }

    /// The groups whose primary has, or had, this replication id, in the order of their ids.
    pub fn groups_of_replid<'a>(&'a self, replid: &'a str) -> impl Iterator<Item = GroupId> + 'a {
        self.replids.groups(replid)
    }

    /// The last roll-out of Redis settings; `None` before the first.
    pub fn rollout(&self) -> Option<&Arc<Rollout>> {
        self.rollout.as_ref()
    }

    pub(super) fn put_rollout(&mut self, rollout: Rollout) {
        self.rollout = Some(Arc::new(rollout));
    }

    /// The users. The pointer is another one whenever one of them has changed.
    pub fn users(&self) -> &Arc<Users> {
        &self.users
    }

    pub(super) fn users_mut(&mut self) -> &mut Users {
        Arc::make_mut(&mut self.users)
    }

    /// Who changed what, when and why.
    pub fn history(&self) -> &History {
        &self.history
    }

    pub(super) fn history_mut(&mut self) -> &mut History {
        &mut self.history
    }

    pub(super) fn header_mut(&mut self) -> &mut Header {
        &mut self.header
    }

    /// Puts a group in place of its former self and keeps the indexes true.
    pub(super) fn put(&mut self, group: Group) {
        let id = group.id;
        self.take(id);
        self.names.insert(group.name.clone(), id);
        self.moves.insert((group.moved_at(), id));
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
        self.moves.remove(&(group.moved_at(), id));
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

    /// The records that entries changed, as they are written.
    pub fn records(&self, touched: &Touched) -> Vec<Record> {
        // Taken apart: a new kind of record does not compile until it is written.
        let Touched {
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

    /// All records: a snapshot.
    pub fn all_records(&self) -> Vec<Record> {
        self.records(&self.everything())
    }

    /// Keys and values of all records, as snapshots and backups have them.
    pub fn pairs(&self) -> Vec<(Bytes, Bytes)> {
        let pair = |record: Record| Some((record.key.into(), record.value?.into()));
        self.all_records().into_iter().filter_map(pair).collect()
    }

    /// Everything that is stored.
    fn everything(&self) -> Touched {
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
        Touched {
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

    fn record(&self, key: &RecordKey) -> Record {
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
        Record {
            key: key.to_bytes(),
            value,
        }
    }

    /// A state from its stored records; no records are the empty state. Records that could not have been written
    /// together are refused: a part of a state must not pass for the whole.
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

/// The replication ids by which other groups recognise this group's data: those of its primary.
fn replids(group: &Group) -> impl Iterator<Item = Arc<str>> + '_ {
    let lineage = group.primary_member().and_then(|member| member.lineage.as_ref());
    lineage
        .into_iter()
        .flat_map(|lineage| [Some(lineage.replid.clone()), lineage.replid2.clone()])
        .flatten()
}
