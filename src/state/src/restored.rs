//! Turns the state from a backup or a surviving node into the initial state of a new single-node
//! cluster.

use std::collections::BTreeSet;
use std::sync::Arc;

use cfgserver_model::pools::Pool;
use cfgserver_model::{
    Address, Group, Member, Membership, NodeId, PlannedWorkMode, RequestedBy, Revision, StaleReason, Timestamp,
};
use serde::{Deserialize, Serialize};

use crate::apply::ApplyContext;
use crate::{ChangedValue, HistoryEvent, HistoryRecord, LEVEL, ObjectKind, OperatorChange, State, durability};

/// Converts a time to a revision. No cluster makes a change every microsecond, so the result
/// exceeds all revisions that the former cluster made after the backup, and those of an earlier
/// restore.
const REVISIONS_PER_MS: u64 = 1_000;
/// Cap on the time that is converted to a revision, which keeps it below the counters' limit.
const MS_MAX: u64 = 1 << 50;

/// The range of revisions unknown to a restored cluster: the former cluster may have made them
/// after the backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LostRevisions {
    /// The revision of the backup.
    pub after: Revision,
    /// The first revision of the restored cluster.
    pub until: Revision,
}

impl State {
    /// Whether a pool is still as in the backup, with no fleet file applied to it since the
    /// restore.
    pub fn is_from_backup(&self, pool: &Pool) -> bool {
        let forgotten = self.header().forgotten;
        forgotten.is_some_and(|forgotten| pool.changed == forgotten.until)
    }

    /// Whether this pool version was made after the backup, so that a proxy running it may have a
    /// newer ring than the cluster.
    pub fn is_version_lost(&self, pool: &Pool, version: Revision) -> bool {
        let forgotten = self.header().forgotten.filter(|_| self.is_from_backup(pool));
        forgotten.is_some_and(|forgotten| forgotten.after < version && version < forgotten.until)
    }

    /// Converts a backup's state into the initial state of a cluster whose only node is `node`.
    /// Pauses planned work, and records the restore in the audit log.
    #[must_use]
    pub fn restored(self, node: NodeId, taken: Timestamp, now: Timestamp, by: RequestedBy) -> Self {
        // A cluster that was still open may have clients without logins, which a restore must not lock out.
        let founded = if self.header().is_closed() { LEVEL } else { crate::CLOSING_LEVEL - 1 };
        let mut state = self.rebootstrapped(node, now);
        let header = state.header_mut();
        header.founded = founded;
        header.nodes.clear();
        header.shared.announced.clear();
        header.shared.outside.clear();
        // Reusing the node id is safe: the former node is still refused, because its data directory has another id.
        header.removed.remove(&node);
        if header.planned_work != PlannedWorkMode::Off {
            header.planned_work = PlannedWorkMode::Paused;
        }
        let (date, time) = taken.date_and_time();
        let value = ChangedValue {
            kind: ObjectKind::Cluster,
            option: "restored-from-backup-of".into(),
            before: None,
            after: Some(format!("{date} {time} UTC").into()),
            names: vec![ObjectKind::CLUSTER.into()],
        };
        let changed = OperatorChange { values: vec![value], left_out: 0 };
        let (revision, what) = (state.revision(), HistoryEvent::Changed(changed));
        state.history_mut().put(revision, HistoryRecord { at: now, date: None, by, what });
        state
    }

    /// Converts this state into that of a cluster whose only node is `node`. The latest changes may
    /// be missing: a backup predates them, and a surviving node may have been partitioned from the
    /// others.
    ///
    /// Clients of the former cluster accept the result, because the cluster id stays and all
    /// versions are higher than before. Work in progress is aborted, because the fleet may have
    /// changed.
    #[must_use]
    pub fn rebootstrapped(mut self, node: NodeId, now: Timestamp) -> Self {
        let known = self.revision();
        let revision = known.max(now.0.min(MS_MAX) * REVISIONS_PER_MS) + 1;
        self.forget_other_nodes(node);
        self.begin_generation(now);
        let after = match self.header().forgotten {
            // Extend the earlier restore's range: proxies may still run pool versions that were lost then.
            Some(forgotten) if self.pools().any(|pool| self.is_from_backup(pool)) => forgotten.after,
            _ => known,
        };
        let header = self.header_mut();
        header.forgotten = Some(LostRevisions { after, until: revision });
        header.revision = revision;
        header.now = header.now.max(now);
        for group in self.groups().cloned().collect::<Vec<_>>() {
            let mut group = Arc::unwrap_or_clone(group);
            forget_since_when(&mut group);
            durability::after_restore(&mut group);
            self.put(Group {
                failover: None,
                outage: None,
                wish: None,
                is_closing: false,
                // The primary in the restored state may have been replaced since, so it must be observed again.
                unproven: group.primary_member().is_some_and(|member| member.run_id.is_some()),
                version: revision,
                ..group
            });
        }
        if let Some(file) = self.header_mut().fleet.as_mut().filter(|file| !file.splits.is_empty()) {
            // Forget that these splits were started, or the next `apply` would treat them as cancelled by an operator.
            Arc::make_mut(file).splits.clear();
        }
        self.forget_copies_for_splits();
        self.take_former_primaries_back();
        for pool in self.pools().map(|pool| pool.restored(revision)).collect::<Vec<_>>() {
            self.replace_pool(pool);
        }
        self.give_up_planned_work(revision);
        self
    }

    /// Removes all other nodes. Their ids are never reused, so that none can rejoin with its old
    /// data.
    fn forget_other_nodes(&mut self, than: NodeId) {
        let header = self.header_mut();
        header.removed.extend(header.nodes.keys().filter(|id| **id != than));
        header.nodes.retain(|id, _| *id == than);
        header.shared.outside.retain(|id, _| *id == than);
        header.shared.announced.retain(|id, _| *id == than);
    }

    /// Removes the replicas of pending splits, which may belong to the new group by now. If not,
    /// they are discovered again through the primary.
    fn forget_copies_for_splits(&mut self) {
        let pending = self.splits().filter(|(_, _, split)| split.is_pending());
        let pending: Vec<_> = pending.map(|(_, _, split)| (split.from.clone(), split.instances.clone())).collect();
        for (from, instances) in pending {
            if let Some(group) = self.group_named(from.as_str()) {
                let mut group = Group::clone(group);
                let primary = group.primary;
                let stays = |address: &Address| *address == primary || !instances.contains(address);
                group.members.retain(|address, _| stays(address));
                group.hosts.retain(|address, _| stays(address));
                self.put(group);
            }
        }
    }

    /// Makes pre-split primaries members again. Each was kept out until the proxies had picked up
    /// the split, and by now is a replica again or will become one.
    fn take_former_primaries_back(&mut self) {
        let parted = self.splits().filter(|(_, _, split)| !split.is_pending());
        let parted: BTreeSet<_> = parted.map(|(_, _, split)| split.from.clone()).collect();
        for from in parted {
            let Some(group) = self.group_named(from.as_str()).cloned() else {
                continue;
            };
            let known = self.membership(group.id).map(|known| Membership::clone(known));
            let (Some(mut membership), Some(former)) = (known, self.former_primary(&group)) else {
                continue;
            };
            let (left, joining) = (membership.left.remove(&former), membership.joining.remove(&former));
            let (run_id, lineage, since) = match (left, joining) {
                (Some(left), _) => (left.run_id, left.lineage, left.at),
                // The former primary is resyncing from its half, or is about to, so its replication ids are unknown.
                (None, Some(joining)) => (Some(joining.run_id), None, membership.since),
                (None, None) => continue,
            };
            let member = Member {
                run_id,
                lineage,
                synced: true,
                non_empty: true,
                old: Some(StaleReason::Since(since)),
                ..Member::default()
            };
            self.put_membership(group.id, membership);
            let mut group = Group::clone(&group);
            group.members.insert(former, member);
            self.put(group);
        }
    }

    /// Aborts all planned work. Instances that were to join or leave stay as they are, and records
    /// of former members are kept.
    fn give_up_planned_work(&mut self, revision: Revision) {
        for host in self.drains().map(|(host, _)| *host).collect::<Vec<_>>() {
            self.take_drain(host);
        }
        // Drop requests for an initial sync: one may have been carried out since, and must not run again.
        for joined in Arc::make_mut(&mut self.header_mut().joins).pools.values_mut() {
            joined.fill = None;
        }
        for known in self.redis_clusters().cloned().collect::<Vec<_>>() {
            let mut cluster = Arc::unwrap_or_clone(known);
            cluster.work.cancel();
            cluster.work.taken.clear();
            // Marks the record as unconfirmed, so that the members are read again.
            cluster.nodes.values_mut().for_each(|node| node.run_id = None);
            (cluster.work.moving, cluster.version) = (None, revision);
            self.put_redis_cluster(cluster);
        }
        let memberships: Vec<_> = self.memberships().map(|(id, known)| (*id, known.clone())).collect();
        for (id, known) in memberships {
            self.take_membership(id);
            // Roll back the applied instances, so that the next `apply` restarts the move. Otherwise a leaving instance
            // would count as attached by hand, and stay.
            if let Some(mut applied) = self.applied(id).cloned().filter(|_| !known.leaving.is_empty()) {
                let instances = &mut Arc::make_mut(&mut applied).instances;
                instances.retain(|address| !known.joining.contains_key(address) && !known.leaving.contains(address));
                instances.extend(&known.leaving);
                self.put_applied(id, applied);
            }
            if !known.left.is_empty() {
                let left = known.left.clone();
                let kept = Membership { version: revision, left, ..Membership::default() };
                self.put_membership(id, kept);
            }
        }
    }
}

/// Marks the data of former primaries as being of unknown age. One may have resynced since, or an
/// unrelated instance may have its address, so the time of the switch says nothing about a master
/// found there.
fn forget_since_when(group: &mut Group) {
    for address in Vec::from_iter(group.members.keys().copied()) {
        let replaced_at = group.switches_from(address).next_back().map(|switch| switch.at);
        let is_of_switch = |old: &StaleReason| match old {
            StaleReason::Since(since) => replaced_at.is_some_and(|at| *since <= at),
            StaleReason::Restarted => false,
        };
        if let Some(member) = group.members.get_mut(&address)
            && member.old.as_ref().is_some_and(is_of_switch)
        {
            member.old = Some(StaleReason::Restarted);
        }
    }
}

/// Marks the primary of a restored group as confirmed by observation, so that lookups return it.
pub(super) fn confirm_primary(mut group: Group, change: &mut ApplyContext<'_>) {
    if !group.unproven {
        return;
    }
    group.unproven = false;
    // Give the group's pools a new version, so that clients that were refused the topology fetch it again.
    for name in change.state.pools_of(&group.name).to_vec() {
        if let Some(pool) = change.state.pool(name.as_str()).cloned() {
            change.replace_pool(pool.with_version(change.revision));
        }
    }
    change.put(group);
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::collections::BTreeMap;

    use cfgserver_model::pools::{PoolConfig, PoolName, PoolServer, ServerName};
    use cfgserver_model::ring::RingConfig;
    use cfgserver_model::testing::{ADDRESSES, group, member};
    use cfgserver_model::{Address, SettingOverrides, Switch};

    use super::*;
    use crate::{Command, CommandOutcome, Entry, FleetChange, NewGroup, PoolChange, apply};

    const NEW: Address = ADDRESSES[2];

    fn done(state: &mut State, command: Command) -> bool {
        let applied = apply(state, &Entry::new(command, Timestamp(9)));
        !matches!(applied.outcome, CommandOutcome::Rejected(_))
    }

    /// A group whose primary was seen, from a backup.
    fn restored() -> State {
        let (mut state, known) = (State::default(), group());
        done(
            &mut state,
            Command::Monitor { name: known.name, primary: known.primary, host: None, quorum: 1, settings: Vec::new() },
        );
        let group = state.group_named("g").unwrap().clone();
        let learn = Command::Learn {
            group: group.id,
            on: group.version,
            members: BTreeMap::from([(known.primary, member("a"))]),
        };
        assert!(done(&mut state, learn));
        state.restored(1, Timestamp(5), Timestamp(9), None)
    }

    /// A server of others may have its address since.
    #[test]
    fn a_former_primary_is_not_known_by_the_time_of_the_switch_after_a_restore() {
        let mut group = group();
        group.switches.push(Switch {
            revision: 1,
            from: NEW,
            from_host: None,
            to: group.primary,
            epoch: 1,
            at: Timestamp(5),
            automatic: true,
            fork: None,
            from_run_id: None,
            to_run_id: None,
            to_replid: None,
        });
        let mut mark = |at| {
            let old = Some(StaleReason::Since(Timestamp(at)));
            group.members.insert(NEW, Member { old, ..member("b") });
            forget_since_when(&mut group);
            group.members[&NEW].old
        };
        assert_eq!(mark(5), Some(StaleReason::Restarted));
        assert_eq!(mark(6), Some(StaleReason::Since(Timestamp(6))), "it had followed, and was cut off");
    }

    fn form() -> Command {
        let new = NewGroup { primary: NEW, instances: vec![(NEW, None)], quorum: 1, own: SettingOverrides::default() };
        let change = FleetChange { groups: BTreeMap::from([(group().name, new)]), ..FleetChange::default() };
        Command::ApplyFleet { change: Box::new(change) }
    }

    #[test]
    fn a_restore_closes_no_cluster_that_was_open() {
        for (founded, is_closed) in [(crate::CLOSING_LEVEL - 1, false), (crate::CLOSING_LEVEL, true)] {
            let mut state = State::default();
            state.header_mut().cluster = Some(cfgserver_model::ClusterId("c".into()));
            state.header_mut().founded = founded;
            let mut state = state.restored(1, Timestamp(1), Timestamp(2), None);
            state.header_mut().cluster = Some(cfgserver_model::ClusterId("d".into()));
            assert_eq!(state.header().is_closed(), is_closed);
        }
    }

    #[test]
    fn a_group_that_has_moved_since_its_backup_gets_the_instances_of_the_file() {
        let mut state = restored();
        let id = state.group_named("g").unwrap().id;
        assert!(state.group(id).unwrap().unproven);
        assert!(done(&mut state, form()));
        let group = state.group(id).unwrap();
        assert_eq!((group.primary, group.members.len(), group.unproven), (NEW, 1, false));
    }

    #[test]
    fn a_group_whose_primary_was_seen_keeps_its_instances() {
        let mut state = restored();
        let group = state.group_named("g").unwrap().clone();
        let (id, on) = (group.id, group.version);
        assert!(done(&mut state, Command::Prove { group: id, on }));
        assert!(!state.group(id).unwrap().unproven);
        assert!(!done(&mut state, form()));
        assert_eq!(state.group(id).unwrap().primary, group.primary);
    }

    fn put_pool(state: &mut State, weight: u32) {
        let server = PoolServer { name: ServerName::new("s").unwrap(), weight, group: group().name };
        let change = PoolChange {
            on: state.pool("p").map_or(0, |pool| pool.changed),
            config: Some(PoolConfig::new(RingConfig::default(), vec![server]).into()),
        };
        let change =
            FleetChange { pools: BTreeMap::from([(PoolName::new("p").unwrap(), change)]), ..FleetChange::default() };
        let change = Box::new(change);
        assert!(done(state, Command::ApplyFleet { change }));
    }

    #[test]
    fn what_came_after_a_backup_is_forgotten_until_a_file_is_applied() {
        let mut state = restored();
        put_pool(&mut state, 1);
        let known = state.revision();
        let restore = |state: State, now| state.restored(1, Timestamp(5), Timestamp(now), None);
        let forgets = |state: &State, version| state.is_version_lost(state.pool("p").unwrap(), version);
        let mut state = restore(state, 1_000);
        let first = state.revision();
        let versions = [known, known + 1, first - 1, first];
        assert_eq!(versions.map(|version| forgets(&state, version)), [false, true, true, false]);
        // Restore again, from a backup made before any fleet file was applied.
        state = restore(state, 2_000);
        assert!(forgets(&state, known + 1) && forgets(&state, first + 1));
        put_pool(&mut state, 2);
        assert!(!forgets(&state, known + 1));
        let applied = state.revision();
        state = restore(state, 3_000);
        assert!(!forgets(&state, applied) && forgets(&state, applied + 1));
    }
}
