//! The replicated state, its records on disk, and its indexes.

mod identifiers;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use cfgserver_model::access::{User, Users};
use cfgserver_model::pools::{JoinedPoolsRecord, Merge, Pool, PoolName, Split};
use cfgserver_model::{
    Address, ClockReading, ClusterId, DesiredPrimary, Drain, Group, GroupConfig, GroupId, GroupName, InitialDefaults,
    Membership, Node, NodeId, NodeRole, OrderAuthority, PlannedWorkMode, RedisCluster, RedisClusterConfig,
    RedisClusterName, RegionTakeover, Revision, RunId, Timestamp, is_default, settings,
};
use identifiers::GroupsById;
use imbl::ordmap::DiffItem;
use imbl::{OrdMap, OrdSet};
use serde::{Deserialize, Serialize};

use crate::invariants::check_pools;
use crate::message_pack::pack;
use crate::record::{RecordKey, decode};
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
    // A single `Arc` lets a connection detect a change to any user by comparing pointers.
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
    // An id maps to a set of groups: *known identity* looks for groups that saw the same process or data.
    run_ids: GroupsById,
    replids: GroupsById,
    moves: OrdSet<(Revision, GroupId)>,
    wishes: OrdSet<GroupId>,
    // Indexes, derived from `pools`: those with splits or merges, and the pool of each alias.
    reshaped: OrdSet<PoolName>,
    aliases: OrdMap<GroupName, PoolName>,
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
    /// Whether remote clients are read-only until they authenticate, on nodes without `--protected`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub protected: bool,
    /// The lowest level of inherited settings. Kept apart from `fleet`, which every `apply` replaces.
    #[serde(default, skip_serializing_if = "is_default")]
    pub initial_defaults: InitialDefaults,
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

impl StateHeader {
    /// Whether clients without credentials are read-only by default. Only a cluster from an earlier release is not, until its clients
    /// [have logins](crate::logins).
    pub fn is_closed(&self) -> bool {
        self.cluster.is_none() || self.founded >= crate::CLOSING_LEVEL || self.shared.closed
    }

    /// Whether the operator has chosen to trust every account on a node's host. `is_opened` is the node's `--protected no`.
    pub fn trusts_all_accounts(&self, is_opened: bool) -> bool {
        !self.shared.protect_local && (self.shared.trusts_local || is_opened)
    }
}

impl State {
    /// Whether the cluster has ever had more than one node. One that was restored or recovered may have.
    pub fn has_had_several_nodes(&self) -> bool {
        let header = self.header();
        header.nodes.len() > 1 || !header.removed.is_empty() || header.generation > 0
    }

    pub fn header(&self) -> &StateHeader {
        &self.header
    }

    /// Returns `now` with its log time raised to the state's clock, so that a new entry is never
    /// older than the last one.
    pub fn times(&self, now: ClockReading) -> ClockReading {
        ClockReading { log: self.header.now.max(now.log), ..now }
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
        self.header.nodes.iter().filter(move |(_, node)| voter(node)).map(|(id, _)| *id)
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
        // Destructure exhaustively, so that a new kind of record does not compile until it is written.
        let DirtyRecords { groups, users, pools, applied, drains, memberships, redis_clusters, history, rollout } =
            touched;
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
        // Destructure exhaustively, so that a new field does not compile until it is stored or ignored as an index.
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
            reshaped: _,
            aliases: _,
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
            RecordKey::Header => Some(pack(&self.header)),
            RecordKey::Group(id) => self.groups.get(id).map(|group| pack(group.as_ref())),
            RecordKey::User(name) => self.users.record(name).map(|user| pack(user.as_ref())),
            RecordKey::Pool(name) => self.pools.get(name).map(|pool| pack(pool.as_ref())),
            RecordKey::Applied(id) => self.applied.get(id).map(|applied| pack(applied.as_ref())),
            RecordKey::Drain(host) => self.drains.get(host).map(|drain| pack(drain.as_ref())),
            RecordKey::Membership(id) => self.memberships.get(id).map(|known| pack(known.as_ref())),
            RecordKey::RedisCluster(name) => self.redis_clusters.get(name).map(|cluster| pack(cluster.as_ref())),
            RecordKey::History(revision) => self.history.get(*revision).map(|record| pack(record.as_ref())),
            RecordKey::Rollout => self.rollout.as_ref().map(|rollout| pack(rollout.as_ref())),
        };
        StateRecord { key: key.to_bytes(), value }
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
                        return Err(RecordError::Contradiction(format!("{} is not where it belongs", group.name)));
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
        state.check_whole(headers, addresses).map_err(RecordError::Contradiction)?;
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
            return Err(format!("group {last} is beyond the last one, {}", self.header.next_group));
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
    lineage.into_iter().flat_map(|lineage| [Some(lineage.replid.clone()), lineage.replid2.clone()]).flatten()
}

/// Queries about drains, planned work, and what runs on a host.
impl State {
    pub fn drains(&self) -> impl Iterator<Item = (&IpAddr, &Arc<Drain>)> {
        self.drains.iter()
    }

    /// Returns a host's drain, including one that has ended and is moving primaries back.
    pub fn drain(&self, host: IpAddr) -> Option<&Arc<Drain>> {
        self.drains.get(&host)
    }

    /// Whether a drain is in force on a host, so that it should run no primary.
    pub fn is_drained(&self, host: IpAddr) -> bool {
        self.drains.get(&host).is_some_and(|drain| drain.is_active())
    }

    /// Whether a group's member runs on a drained host.
    pub fn is_on_drained_host(&self, group: &Group, member: Address) -> bool {
        group.is_on_host(member, |host| self.is_drained(host))
    }

    pub fn groups_on(&self, host: IpAddr) -> BTreeSet<GroupId> {
        let at = |port| Address { ip: host, port };
        self.addresses.range(at(0)..=at(u16::MAX)).map(|(_, id)| *id).collect()
    }

    pub fn primaries_on(&self, host: IpAddr) -> impl Iterator<Item = &Arc<Group>> {
        let groups = self.groups_on(host).into_iter().filter_map(|id| self.group(id));
        groups.filter(move |group| group.is_on_host(group.primary, |ip| ip == host))
    }

    /// Whether a host has the primary of a group or of a shard.
    pub fn has_primaries_on(&self, host: IpAddr) -> bool {
        self.primaries_on(host).next().is_some() || self.shard_primaries_on(host) > 0
    }

    /// Returns the groups whose primary should move, each with its placement goal.
    pub fn placement_goals(&self) -> impl Iterator<Item = (&Arc<Group>, &Arc<DesiredPrimary>)> {
        let groups = self.wishes.iter().filter_map(|id| self.group(*id));
        groups.filter_map(|group| Some((group, group.wish.as_ref()?)))
    }

    /// Whether there is any planned work to check, including records of instances that have left.
    pub fn has_planned_work(&self) -> bool {
        let is_idle = self.drains.is_empty() && self.memberships.is_empty() && self.wishes.is_empty();
        let spreads = self.redis_clusters().any(|cluster| !cluster.work.wishes.is_empty());
        !is_idle || spreads || self.splits().next().is_some()
    }

    /// Returns the groups affected by planned work: a drain, a placement goal, a membership change,
    /// a split or a merge.
    pub fn groups_with_planned_work(&self) -> BTreeSet<GroupId> {
        let drained = self.drains.iter().flat_map(|(host, drain)| self.groups_of_drain(*host, drain));
        let changing = self.memberships().filter(|(_, membership)| membership.is_active());
        let wishes = self.wishes.iter().copied();
        let splits = self.splits().flat_map(|(_, name, split)| [name, &split.from]);
        let merges = self.merges().flat_map(|(_, source, merge)| [source, &merge.desired.into]);
        let reshaped = splits.chain(merges).filter_map(|name| Some(self.group_named(name.as_str())?.id));
        let changing = changing.map(|(id, _)| *id);
        drained.chain(changing).chain(wishes).chain(reshaped).collect()
    }

    /// Returns the groups affected by a drain: those with an instance on the host, and those whose
    /// primary it moved away.
    pub fn groups_of_drain(&self, host: IpAddr, drain: &Drain) -> BTreeSet<GroupId> {
        let mut groups = self.groups_on(host);
        groups.extend(drain.primaries.keys());
        groups
    }

    /// Whether the cluster keeps its Raft majority without the nodes on the hosts that match
    /// `is_away`. A node addressed by host name never matches.
    pub fn keeps_majority(&self, is_away: impl Fn(IpAddr) -> bool) -> bool {
        self.keeps_majority_without(|_, node| {
            let ip = node.host().parse::<IpAddr>();
            ip.is_ok_and(|ip| is_away(ip.to_canonical()))
        })
    }

    /// Whether the cluster keeps its Raft majority without the nodes that match `is_away`.
    pub fn keeps_majority_without(&self, is_away: impl Fn(NodeId, &Node) -> bool) -> bool {
        let voters = self.header.nodes.iter().filter(|(_, node)| node.role == NodeRole::Voter);
        let (mut all, mut there) = (0_usize, 0);
        for (id, node) in voters {
            all += 1;
            there += usize::from(!is_away(*id, node));
        }
        all == 0 || there > all / 2
    }

    pub(crate) fn put_drain(&mut self, host: IpAddr, drain: Drain) {
        self.drains.insert(host, Arc::new(drain));
    }

    pub(crate) fn take_drain(&mut self, host: IpAddr) {
        self.drains.remove(&host);
    }
}

/// Queries about instances that are joining groups, leaving them, or have left.
impl State {
    /// Returns each group's record of joining, leaving and former instances.
    pub fn memberships(&self) -> impl Iterator<Item = (&GroupId, &Arc<Membership>)> {
        self.memberships.iter()
    }

    /// Returns a group's record of joining, leaving and former instances, if it has one.
    pub fn membership(&self, group: GroupId) -> Option<&Arc<Membership>> {
        self.memberships.get(&group)
    }

    /// Returns the groups whose membership record differs from an earlier state.
    pub fn memberships_changed_since<'a>(&'a self, before: &'a Self) -> impl Iterator<Item = GroupId> {
        before.memberships.diff(&self.memberships).map(|change| match change {
            DiffItem::Add(id, _) | DiffItem::Update { new: (id, _), .. } | DiffItem::Remove(id, _) => *id,
        })
    }

    /// Returns the group that the instance at this address is joining or has left. Such an instance
    /// is not a member, even if a primary lists it.
    pub fn joining_or_left_group(&self, address: Address) -> Option<GroupId> {
        self.outsiders.get(&address).copied()
    }

    pub(crate) fn put_membership(&mut self, group: GroupId, membership: Membership) {
        self.take_membership(group);
        for address in membership.joining.keys().chain(membership.left.keys()) {
            self.outsiders.insert(*address, group);
        }
        self.memberships.insert(group, Arc::new(membership));
    }

    pub(crate) fn take_membership(&mut self, group: GroupId) {
        let Some(known) = self.memberships.remove(&group) else {
            return;
        };
        for address in known.joining.keys().chain(known.left.keys()) {
            if self.outsiders.get(address) == Some(&group) {
                self.outsiders.remove(address);
            }
        }
    }
}

/// Queries about pools, their splits, and the groups' definitions in the last applied fleet file.
impl State {
    /// All pools in the order of their names.
    pub fn pools(&self) -> impl Iterator<Item = &Arc<Pool>> {
        self.pools.values()
    }

    pub fn pool_count(&self) -> usize {
        self.pools.len()
    }

    pub fn pool(&self, name: &str) -> Option<&Arc<Pool>> {
        self.pools.get(name)
    }

    /// Returns the pools that use each group, omitting groups without any. The map's identity
    /// changes whenever a pool's servers change.
    pub fn pools_by_group(&self) -> &OrdMap<GroupName, Vec<PoolName>> {
        &self.pools_of
    }

    pub fn pools_of(&self, group: &GroupName) -> &[PoolName] {
        self.pools_of.get(group).map(Vec::as_slice).unwrap_or_default()
    }

    /// Returns a group's definition in the last applied fleet file, if it has one.
    pub fn applied(&self, group: GroupId) -> Option<&Arc<AppliedGroup>> {
        self.applied.get(&group)
    }

    /// Returns all splits in progress, each with its pool and the name of the new group.
    pub fn splits(&self) -> impl Iterator<Item = (&Arc<Pool>, &GroupName, &Split)> {
        self.reshaped_pools().flat_map(|pool| pool.splits.iter().map(move |(name, split)| (pool, name, split)))
    }

    /// Returns the pools that have a split or a merge in progress.
    pub fn reshaped_pools(&self) -> impl Iterator<Item = &Arc<Pool>> {
        self.reshaped.iter().filter_map(|name| self.pool(name.as_str()))
    }

    /// Returns the names of all merged groups that still answer.
    pub(crate) fn alias_names(&self) -> impl Iterator<Item = &GroupName> {
        self.aliases.keys()
    }

    pub(crate) fn pool_with_alias(&self, name: &str) -> Option<&Arc<Pool>> {
        self.pool(self.aliases.get(name)?.as_str())
    }

    pub(crate) fn put_pool(&mut self, pool: Pool) {
        self.take_pool(&pool.name);
        self.aliases.extend(pool.aliases.keys().map(|alias| (alias.clone(), pool.name.clone())));
        for server in &pool.config.servers {
            let mut pools = self.pools_of.get(&server.group).cloned().unwrap_or_default();
            if let Err(place) = pools.binary_search(&pool.name) {
                pools.insert(place, pool.name.clone());
                self.pools_of.insert(server.group.clone(), pools);
            }
        }
        self.replace_pool(pool);
    }

    pub(crate) fn take_pool(&mut self, name: &PoolName) -> Option<Arc<Pool>> {
        let pool = self.pools.remove(name)?;
        self.reshaped.remove(name);
        for alias in pool.aliases.keys() {
            self.aliases.remove(alias);
        }
        for server in &pool.config.servers {
            let Some(mut pools) = self.pools_of.get(&server.group).cloned() else {
                continue;
            };
            pools.retain(|other| other != name);
            if pools.is_empty() {
                self.pools_of.remove(&server.group);
            } else {
                self.pools_of.insert(server.group.clone(), pools);
            }
        }
        Some(pool)
    }

    /// Stores a pool whose servers and aliases are unchanged, so that their indexes stay valid.
    pub(crate) fn replace_pool(&mut self, pool: Pool) {
        if pool.splits.is_empty() && !pool.merges.values().any(Merge::is_active) {
            self.reshaped.remove(&pool.name);
        } else {
            self.reshaped.insert(pool.name.clone());
        }
        self.pools.insert(pool.name.clone(), Arc::new(pool));
    }

    pub(crate) fn put_applied(&mut self, group: GroupId, applied: Arc<AppliedGroup>) {
        self.applied.insert(group, applied);
    }

    pub(crate) fn take_applied(&mut self, group: GroupId) {
        self.applied.remove(&group);
    }
}

/// Queries about Redis Clusters and the hosts that they run on.
impl State {
    /// All Redis Clusters in the order of their names.
    pub fn redis_clusters(&self) -> impl Iterator<Item = &Arc<RedisCluster>> {
        self.redis_clusters.values()
    }

    pub fn redis_cluster(&self, name: &str) -> Option<&Arc<RedisCluster>> {
        self.redis_clusters.get(name)
    }

    /// The Redis Cluster that has a node at this address.
    pub fn redis_cluster_at(&self, address: Address) -> Option<&Arc<RedisCluster>> {
        self.redis_clusters().find(|cluster| cluster.node_at(address).is_some())
    }

    /// The Redis Clusters with a node on a host.
    pub fn redis_clusters_on(&self, host: IpAddr) -> impl Iterator<Item = &Arc<RedisCluster>> {
        self.redis_clusters().filter(move |cluster| cluster.nodes_on(host).next().is_some())
    }

    /// Returns the Redis Clusters with a node on any of these hosts.
    pub fn redis_clusters_on_any<'a>(
        &'a self,
        hosts: &'a BTreeSet<IpAddr>,
    ) -> impl Iterator<Item = &'a Arc<RedisCluster>> {
        self.redis_clusters().filter(|cluster| cluster.nodes.values().any(|node| hosts.contains(&node.address.ip)))
    }

    /// Returns the number of shard primaries on a host, as last observed by the leader.
    pub fn shard_primaries_on(&self, host: IpAddr) -> usize {
        let nodes = self.redis_clusters().flat_map(|cluster| cluster.nodes_on(host));
        nodes.filter(|(_, node)| node.is_primary).count()
    }

    /// Returns the number of shard primaries that a drain has moved off a host.
    pub fn shards_taken_from(&self, host: IpAddr) -> usize {
        self.redis_clusters().flat_map(|cluster| cluster.shards_drained_from(host)).count()
    }

    /// Returns the effective credentials, TLS settings and mode of a Redis Cluster: its own
    /// settings over the fleet defaults.
    pub fn inherited_by(&self, config: &RedisClusterConfig) -> GroupConfig {
        let defaults = self.defaults().map(|defaults| defaults.settings.as_slice());
        let levels = defaults.into_iter().chain([config.settings.as_slice()]);
        settings::inherited(&GroupConfig::default(), levels)
    }

    pub(crate) fn put_redis_cluster(&mut self, cluster: RedisCluster) {
        self.redis_clusters.insert(cluster.name.clone(), Arc::new(cluster));
    }

    pub(crate) fn take_redis_cluster(&mut self, name: &RedisClusterName) {
        self.redis_clusters.remove(name);
    }
}
