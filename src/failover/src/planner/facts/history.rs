//! Classifies replication ids and offsets: whose history an instance has, and which of two instances has more of it.
//!
//! Redis draws a new id at each promotion and restart, and reports the previous one as its second id.

use cfgserver_model::{DurationMs, Group, InstanceInfo, Lineage, Member, PING_BYTES, ReplicationPosition, Role};

use crate::planner::durations::SIMULTANEOUS_MS;

/// Default interval at which a primary sends PING to its replicas.
const PING_EVERY_MS: DurationMs = 10_000;

/// Whether a stream that grew by `bytes` in about `ms` has nothing but PINGs.
pub(crate) fn is_only_pings(bytes: u64, ms: DurationMs) -> bool {
    bytes.is_multiple_of(PING_BYTES) && bytes / PING_BYTES <= (ms + SIMULTANEOUS_MS) / PING_EVERY_MS
}

/// How the replication ids of two instances or records are related.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kinship {
    /// The current ids are the same.
    Same,
    /// The current ids differ, but one is the other's second id, or the second ids are the same.
    Branched,
    Unrelated,
    /// One side has no ids: Redis before 4.0, or a member that has not been recorded yet.
    NoIds,
}

impl Kinship {
    pub(crate) fn of(one: Option<&Lineage>, other: Option<&Lineage>) -> Self {
        match one.zip(other) {
            None => Self::NoIds,
            Some((one, other)) if one.replid == other.replid => Self::Same,
            Some((one, other)) if one.related(other) => Self::Branched,
            Some(_) => Self::Unrelated,
        }
    }

    pub(crate) fn between(one: &InstanceInfo, other: &InstanceInfo) -> Self {
        Self::of(one.lineage.as_ref(), other.lineage.as_ref())
    }

    /// Compares an instance with the record of a member.
    pub(crate) fn to_record(info: &InstanceInfo, record: &Member) -> Self {
        Self::of(info.lineage.as_ref(), record.lineage.as_ref())
    }

    /// Compares an instance with the record of the group's primary.
    pub(crate) fn to_group(info: &InstanceInfo, group: &Group) -> Self {
        let primary = group.primary_member();
        primary.map_or(Self::NoIds, |primary| Self::to_record(info, primary))
    }

    pub(crate) fn is_related(self) -> bool {
        matches!(self, Self::Same | Self::Branched)
    }
}

/// Where the group's record has a replication id of an instance. The first variant that fits applies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum History {
    /// The instance has the primary's current id.
    Current,
    /// One promotion or restart lies between the instance and the primary.
    Adjacent,
    /// An id of a former primary, which is also on this member's record: the member has missed several switches.
    LeftBehind,
    /// An id of a former primary, older than this member's record: the instance has loaded an old snapshot.
    Earlier,
    /// Only this member's record has the id, from a time when the member had the group's data; or this is the recorded process, and a master
    /// whose ids show no origin.
    OwnRecord,
    /// The id is on the record of another member with the group's data.
    OfPeer,
    /// The instance has no id that is on record: it is an unrelated server, has loaded an append-only file, has copied a process that no
    /// node saw, or reports no ids.
    Unknown,
}

impl History {
    pub(crate) fn of(group: &Group, record: &Member, info: &InstanceInfo) -> Self {
        match Kinship::to_group(info, group) {
            Kinship::Same => return Self::Current,
            Kinship::Branched => return Self::Adjacent,
            Kinship::Unrelated | Kinship::NoIds => {}
        }
        let is_own = record.synced && (Kinship::to_record(info, record).is_related() || hides_origin(record, info));
        let has_same_data = |peer: &Member| {
            let has_group_data = peer.synced && peer.quarantine.is_none();
            has_group_data && Kinship::to_record(info, peer).is_related()
        };
        match (group.shares_history_with(info), is_own) {
            (true, true) => Self::LeftBehind,
            (true, false) => Self::Earlier,
            (false, true) => Self::OwnRecord,
            _ if group.members.values().any(has_same_data) => Self::OfPeer,
            _ => Self::Unknown,
        }
    }

    /// Whether the instance shares an id with the present primary.
    pub(crate) fn is_recent(self) -> bool {
        matches!(self, Self::Current | Self::Adjacent)
    }

    /// Whether the data descends from what the primary, or this member, was last recorded with.
    pub(crate) fn is_as_recorded(self) -> bool {
        self.is_recent() || matches!(self, Self::LeftBehind | Self::OwnRecord)
    }

    /// Whether the data descends from that of any recorded primary.
    pub(crate) fn is_of_a_primary(self) -> bool {
        self.is_recent() || matches!(self, Self::LeftBehind | Self::Earlier)
    }

    /// Whether any record of the group has the id.
    pub(crate) fn is_known(self) -> bool {
        self != Self::Unknown
    }
}

/// Whether the recorded process is a master whose ids do not reveal where its data came from. A restarted Redis draws a new id for its
/// first replica, as do Dragonfly and KeyDB on promotion, without a second id that shows the origin.
fn hides_origin(record: &Member, info: &InstanceInfo) -> bool {
    if info.role != Role::Primary || record.run_id.as_ref() != Some(&info.run_id) {
        return false;
    }
    let has_no_second_id = info.lineage.as_ref().is_none_or(|its| its.replid2.is_none());
    record.old.is_some() && has_no_second_id || !info.run_id.is_real() || record.lineage.is_none()
}

/// Where the record has the stream that an instance is in, if that is a former primary's.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct FormerStream {
    /// The present primary's stream has branched off it.
    pub(crate) is_parent: bool,
    /// The record lists it among the ids that the primary no longer has.
    pub(crate) is_listed: bool,
}

impl FormerStream {
    pub(crate) fn of(group: &Group, info: &InstanceInfo) -> Option<Self> {
        let own = &info.lineage.as_ref()?.replid;
        let is_parent = group.primary_lineage().is_some_and(|ids| ids.replid2.as_ref() == Some(own));
        let is_listed = group.histories.contains(own);
        (is_parent || is_listed).then_some(Self { is_parent, is_listed })
    }
}

/// Whether the group's primary is recorded with replication ids.
pub(crate) fn has_ids(group: &Group) -> bool {
    group.primary_lineage().is_some()
}

/// Whether the replica is in sync with the data of the group now.
pub fn in_sync(group: &Group, info: &InstanceInfo) -> bool {
    if info.role != Role::Replica || !info.primary_link_up || info.sync_in_progress {
        return false;
    }
    match Kinship::to_group(info, group) {
        Kinship::NoIds => info.primary == Some(group.primary),
        kinship => kinship.is_related(),
    }
}

/// Whether a replica receives the present primary's stream, by whatever address. A replica of the former primary has the older id.
pub(crate) fn streams_current_history(group: &Group, info: &InstanceInfo) -> bool {
    info.primary_link_up && Kinship::to_group(info, group) == Kinship::Same
}

/// Whether a member has resynced data that neither the primary nor the member is recorded with. A restarted master has a new id but
/// its own data; a master that is still the recorded process was promoted after such a resync.
pub(crate) fn has_other_data(group: &Group, record: &Member, info: &InstanceInfo) -> bool {
    let is_comparable =
        Kinship::to_record(info, record) != Kinship::NoIds || Kinship::to_group(info, group) != Kinship::NoIds;
    let may_have_resynced = info.role == Role::Replica || record.run_id.as_ref() == Some(&info.run_id);
    if !is_comparable || !may_have_resynced || History::of(group, record, info).is_as_recorded() {
        return false;
    }
    group.primary_member() != Some(record) || !is_copy_of_replica(group, info)
}

/// Whether the data was copied from a replica of the group, as after `REPLICAOF` on a primary.
fn is_copy_of_replica(group: &Group, info: &InstanceInfo) -> bool {
    // The source counts even if not marked as synced: it may have been promoted manually and then restarted, under an
    // id that the group never recorded.
    let source = group.upstream_replica(info);
    group.replicas().any(|(address, replica)| {
        let has_data = replica.synced || source == Some(*address);
        has_data && replica.quarantine.is_none() && Kinship::to_record(info, replica).is_related()
    })
}

/// Whether a replica is loading, as in a full resync. Its own data is already deleted then, though it still reports the old ids.
pub(crate) fn is_loading_resync(info: &InstanceInfo) -> bool {
    info.role == Role::Replica && info.loading
}

/// Returns where an instance's data ends in the stream of a primary, if it shows that. A restarted master has left that stream at its fork.
pub(crate) fn data_position(group: &Group, info: &InstanceInfo) -> Option<ReplicationPosition> {
    let mut positions = info.position().into_iter().chain(info.fork_position());
    positions.find(|at| group.has_history(&at.replid)).filter(|at| at.offset > InstanceInfo::NO_OFFSET)
}

/// How much of its history an instance has. Offsets continue across switches, so extents of related histories can be ordered.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Extent(u64);

impl Extent {
    /// The most that an instance reports without having received anything.
    pub(crate) const NOTHING: Self = Self(InstanceInfo::NO_OFFSET);
    /// Replication lag that a replica makes up almost immediately.
    const SMALL_LAG_BYTES: u64 = 16 << 20;

    pub(crate) fn of(info: &InstanceInfo) -> Self {
        Self(info.data_offset())
    }

    /// Returns the offset that an instance reports as a replica, even if it has lost its place, or is a master.
    pub(crate) fn received_by(info: &InstanceInfo) -> Self {
        Self(info.replica_offset)
    }

    /// Ignores small differences, such as those from reading INFO at different moments.
    pub(crate) fn roughly(self) -> Self {
        Self(self.0 - self.0 % Self::SMALL_LAG_BYTES)
    }

    pub(crate) fn bytes(self) -> u64 {
        self.0
    }
}

/// How an instance compares with another one in the same stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Lead {
    Ahead,
    Level,
    Behind,
    /// The instances are in different streams, or have no ids.
    Incomparable,
}

impl Lead {
    pub(crate) fn of(own: &InstanceInfo, other: &InstanceInfo) -> Self {
        if Kinship::between(own, other) != Kinship::Same {
            return Self::Incomparable;
        }
        match Extent::of(own).cmp(&Extent::of(other)) {
            std::cmp::Ordering::Greater => Self::Ahead,
            std::cmp::Ordering::Equal => Self::Level,
            std::cmp::Ordering::Less => Self::Behind,
        }
    }

    /// Whether the instance has everything that the other one has.
    pub(crate) fn has_all(self) -> bool {
        matches!(self, Self::Ahead | Self::Level)
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use cfgserver_model::testing::{ADDRESSES, group, healthy_info, member};

    use super::*;

    fn ids(replid: &str, replid2: Option<&str>) -> Option<Lineage> {
        Some(Lineage { replid: replid.into(), replid2: replid2.map(Into::into) })
    }

    #[test]
    fn the_closest_record_of_an_id_classifies_an_instance() {
        let recorded = |run_id, lineage| Member { lineage, ..member(run_id) };
        let history = |own: &str, lineage| {
            let (mut group, record) = (group(), recorded("b", ids(own, None)));
            group.histories = vec!["first".into(), "second".into()];
            group.members.insert(ADDRESSES[2], recorded("c", ids("peer", None)));
            History::of(&group, &record, &InstanceInfo { lineage, ..healthy_info("b", Role::Replica) })
        };
        assert_eq!(history("data", ids("data", None)), History::Current);
        assert_eq!(history("data", ids("promoted", Some("data"))), History::Adjacent);
        assert_eq!(history("second", ids("second", None)), History::LeftBehind);
        assert_eq!(history("second", ids("first", None)), History::Earlier);
        assert_eq!(history("unseen", ids("unseen", None)), History::OwnRecord);
        assert_eq!(history("data", ids("peer", None)), History::OfPeer);
        assert_eq!(history("data", ids("theirs", None)), History::Unknown);
        assert_eq!(history("data", None), History::Unknown);
    }
}
