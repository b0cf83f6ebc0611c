//! The state of all simulated instances: processes, replication and data. Pure: the caller provides time and ids.

use std::collections::BTreeMap;
use std::ops::{Range, RangeInclusive};
use std::sync::Arc;

use cfgserver_model::{Address, DurationMs, Instant};

use crate::layout::FakeFleetLayout;

/// Generates run ids and replication ids.
pub(super) type IdGenerator = dyn FnMut() -> Arc<str> + Send;

/// All simulated instances, sorted by group.
pub(super) struct FleetState {
    pub(super) layout: FakeFleetLayout,
    pub(super) instances: Vec<FakeInstance>,
    /// Address -> index in `instances`.
    indices: BTreeMap<Address, usize>,
    new_id: Box<IdGenerator>,
}

/// A fault to inject into simulated instances, or to clear, requested on the control port.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FaultAction {
    Kill,
    /// Stop replying, but keep the connections open.
    Hang,
    /// Continue hung processes, and start killed ones with their old data.
    Revive,
    /// Continue hung processes, and start killed ones without data.
    ReviveEmpty,
    /// Reject `CONFIG SET`.
    Refuse,
    /// Accept `CONFIG SET` again.
    Accept,
}

/// Selects by role the instances that a fault applies to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RoleFilter {
    /// Instances that report the primary role.
    Primaries,
    /// Instances that report the replica role.
    Replicas,
    All,
}

/// Number of instances and groups in each state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct FakeFleetCounts {
    pub(super) up: usize,
    pub(super) hung: usize,
    pub(super) killed: usize,
    /// Number of groups in which exactly one running instance reports the primary role.
    pub(super) one_primary: usize,
    /// Groups with one primary whose other running instances are all in sync with it.
    pub(super) healthy: usize,
}

impl FleetState {
    pub(super) fn new(layout: FakeFleetLayout, mut new_id: Box<IdGenerator>, now: Instant) -> Self {
        let mut instances = Vec::with_capacity(layout.instances());
        for number in layout.group_numbers() {
            let data = FakeDataset::filled(new_id());
            let primary = layout.address(number, 0);
            for member in 0..layout.members() {
                instances.push(FakeInstance {
                    address: layout.address(number, member),
                    process: ProcessState::Running,
                    since: now,
                    run_id: new_id(),
                    data: data.clone(),
                    primary: (member > 0).then_some(primary),
                    link_down_since: None,
                    settings: BTreeMap::new(),
                    refuses_settings: false,
                    epoch: 0,
                });
            }
        }
        let indices = instances.iter().enumerate().map(|(index, one)| (one.address, index));
        Self { indices: indices.collect(), layout, instances, new_id }
    }

    /// The replicas that are in sync with an instance.
    pub(super) fn replicas_of(&self, index: usize) -> impl Iterator<Item = &FakeInstance> {
        let address = self.instances[index].address;
        let in_sync = move |one: &&FakeInstance| {
            one.process == ProcessState::Running && one.primary == Some(address) && one.link_down_since.is_none()
        };
        self.instances[self.group_of(index)].iter().filter(in_sync)
    }

    /// Returns the indices of all instances in the same group as instance `index`.
    pub(super) fn group_of(&self, index: usize) -> Range<usize> {
        let members = self.layout.members();
        let first = index / members * members;
        first..first + members
    }

    /// Applies `SLAVEOF` to an instance. `None` means `NO ONE`.
    pub(super) fn set_primary(&mut self, index: usize, primary: Option<Address>, now: Instant) {
        let instance = &mut self.instances[index];
        if instance.primary == primary {
            return;
        }
        instance.primary = primary;
        instance.link_down_since = primary.map(|_| now);
        if primary.is_none() {
            instance.data.branch((self.new_id)());
        }
        self.update_links(index, now);
    }

    /// Applies `action` to one instance; returns whether that changed anything.
    pub(super) fn act(&mut self, index: usize, action: FaultAction, now: Instant) -> bool {
        let instance = &mut self.instances[index];
        let before = instance.process;
        let after = match action {
            FaultAction::Kill => ProcessState::Killed,
            FaultAction::Hang if before == ProcessState::Killed => ProcessState::Killed,
            FaultAction::Hang => ProcessState::Hung,
            FaultAction::Revive | FaultAction::ReviveEmpty => ProcessState::Running,
            FaultAction::Refuse | FaultAction::Accept => {
                let refuses = action == FaultAction::Refuse;
                return std::mem::replace(&mut instance.refuses_settings, refuses) != refuses;
            }
        };
        if before == after {
            return false;
        }
        instance.process = after;
        instance.since = now;
        if before == ProcessState::Killed {
            instance.run_id = (self.new_id)();
            let replid = (self.new_id)();
            match action {
                FaultAction::ReviveEmpty => instance.data = FakeDataset::empty(replid),
                // A restarted primary begins a new replication history, a replica continues the old one.
                _ if instance.is_primary() => instance.data.branch(replid),
                _ => {}
            }
            if !instance.is_primary() {
                instance.link_down_since = Some(now);
            }
        }
        self.update_links(index, now);
        true
    }

    /// The indices of the selected instances in the groups `numbers`. Ignores numbers outside of this fleet.
    pub(super) fn select(&self, selection: RoleFilter, numbers: RangeInclusive<u32>) -> Vec<usize> {
        let members = self.layout.members();
        let first = self.layout.first_group;
        let is_selected = |index: &usize| {
            let number = first + (index / members) as u32;
            let is_primary = self.instances[*index].is_primary();
            numbers.contains(&number)
                && match selection {
                    RoleFilter::Primaries => is_primary,
                    RoleFilter::Replicas => !is_primary,
                    RoleFilter::All => true,
                }
        };
        (0..self.instances.len()).filter(is_selected).collect()
    }

    /// Updates the replication links of a group. Repeated for each member, because a link depends on the one before it in a
    /// chain of replicas.
    fn update_links(&mut self, index: usize, now: Instant) {
        for _ in self.group_of(index) {
            for member in self.group_of(index) {
                self.update_link(member, now);
            }
        }
    }

    fn update_link(&mut self, index: usize, now: Instant) {
        let instance = &self.instances[index];
        let Some(primary) = instance.primary else { return };
        if self.external_primary(index).is_some() {
            return;
        }
        let source = self.indices.get(&primary).map(|source| &self.instances[*source]);
        let source = source.filter(|source| source.address != instance.address);
        let stays_connected = source.is_some_and(|source| source.keeps_replicas(now));
        let reachable =
            source.is_some_and(|source| source.process == ProcessState::Running && source.link_down_since.is_none());
        let unlinked_since = match instance.link_down_since {
            None => (!stays_connected).then_some(now),
            Some(_) if reachable && instance.process == ProcessState::Running => None,
            since => since,
        };
        // A replica in sync has the data of its source, even if the source has lost all data.
        let data = source.filter(|_| unlinked_since.is_none() && reachable).map(|source| source.data.clone());
        let instance = &mut self.instances[index];
        instance.link_down_since = unlinked_since;
        if let Some(data) = data {
            instance.data = data;
        }
    }

    /// Returns the address outside the fleet that a running instance replicates from over a real
    /// connection, if any. Only loopback addresses count.
    pub(super) fn external_primary(&self, index: usize) -> Option<Address> {
        let instance = &self.instances[index];
        let is_outside = |primary: &Address| {
            let is_known = self.indices.contains_key(primary);
            !is_known && primary.ip.is_loopback() && primary.port > 0
        };
        let is_running = instance.process == ProcessState::Running;
        instance.primary.filter(|primary| is_running && is_outside(primary))
    }

    /// Returns an instance after updating its link, which can have timed out since the last call.
    pub(super) fn refreshed(&mut self, index: usize, now: Instant) -> &FakeInstance {
        self.update_link(index, now);
        &self.instances[index]
    }

    pub(super) fn count(&self) -> FakeFleetCounts {
        let mut count = FakeFleetCounts::default();
        for instance in &self.instances {
            match instance.process {
                ProcessState::Running => count.up += 1,
                ProcessState::Hung => count.hung += 1,
                ProcessState::Killed => count.killed += 1,
            }
        }
        for group in self.instances.chunks(self.layout.members()) {
            let running = || group.iter().filter(|one| one.process == ProcessState::Running);
            let mut primaries = running().filter(|one| one.is_primary());
            let (Some(primary), None) = (primaries.next(), primaries.next()) else {
                continue;
            };
            count.one_primary += 1;
            let in_sync = |one: &FakeInstance| one.primary == Some(primary.address) && one.link_down_since.is_none();
            count.healthy += usize::from(running().all(|one| one.is_primary() || in_sync(one)));
        }
        count
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ProcessState {
    Running,
    /// Keeps its connections open, but does not reply.
    Hung,
    /// Terminated: connections are refused.
    Killed,
}

/// One simulated Redis instance.
#[derive(Clone, Debug)]
pub(super) struct FakeInstance {
    pub(super) address: Address,
    pub(super) process: ProcessState,
    /// When `process` changed last.
    pub(super) since: Instant,
    pub(super) run_id: Arc<str>,
    pub(super) data: FakeDataset,
    /// Address of the instance it replicates from; `None` for a primary.
    pub(super) primary: Option<Address>,
    /// When the replication link to `primary` went down; `None` if the instance is in sync or a
    /// primary.
    pub(super) link_down_since: Option<Instant>,
    pub(super) settings: BTreeMap<String, String>,
    pub(super) refuses_settings: bool,
    /// In a Redis Cluster: the epoch of its last promotion.
    pub(super) epoch: u64,
}

/// The properties of a simulated dataset that `INFO` reports.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct FakeDataset {
    pub(super) replid: Arc<str>,
    pub(super) replid2: Option<Arc<str>>,
    pub(super) offset: u64,
    /// Redis's `second_repl_offset`: the first offset not covered by `replid2`, or -1 without one.
    pub(super) second_offset: i64,
    pub(super) keys: u64,
}

impl FakeDataset {
    /// Number of keys that every group starts with.
    const KEYS: u64 = 1_000;
    const OFFSET: u64 = 1_000;

    pub(super) fn filled(replid: Arc<str>) -> Self {
        Self { replid, replid2: None, offset: Self::OFFSET, second_offset: -1, keys: Self::KEYS }
    }

    pub(super) fn empty(replid: Arc<str>) -> Self {
        Self { offset: 0, keys: 0, ..Self::filled(replid) }
    }

    /// Begins a new replication history with the same data.
    pub(super) fn branch(&mut self, replid: Arc<str>) {
        self.second_offset = i64::try_from(self.offset + 1).unwrap_or(i64::MAX);
        self.replid2 = Some(std::mem::replace(&mut self.replid, replid));
    }
}

impl FakeInstance {
    /// Time after which replicas disconnect from an unresponsive primary (`repl-timeout`).
    const REPL_TIMEOUT_MS: DurationMs = 60_000;

    pub(super) fn is_primary(&self) -> bool {
        self.primary.is_none()
    }

    /// Whether replicas stay connected to this instance: it is running, or has been hung for less
    /// than `repl-timeout`.
    pub(super) fn keeps_replicas(&self, now: Instant) -> bool {
        match self.process {
            ProcessState::Running => true,
            ProcessState::Hung => now.since(self.since) < Self::REPL_TIMEOUT_MS,
            ProcessState::Killed => false,
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::expect_used)]
pub(super) mod tests {
    use super::*;
    use crate::layout::tests::layout;

    const START: Instant = Instant(1_000_000);

    pub(crate) fn fleet(groups: u32, replicas: u32) -> FleetState {
        let mut next = 0_u64;
        let new_id = Box::new(move || {
            next += 1;
            Arc::from(format!("{next:040x}"))
        });
        FleetState::new(layout(groups, replicas), new_id, START)
    }

    /// Number of groups with one primary, and of healthy groups.
    fn groups(fleet: &FleetState) -> (usize, usize) {
        let count = fleet.count();
        (count.one_primary, count.healthy)
    }

    #[test]
    fn a_new_fleet_is_healthy() {
        let fleet = fleet(3, 2);
        assert_eq!(groups(&fleet), (3, 3));
        assert_eq!(fleet.count().up, 9);
        assert_eq!(fleet.replicas_of(0).count(), 2);
        assert_eq!(fleet.replicas_of(1).count(), 0);
    }

    #[test]
    fn a_promotion_keeps_the_data_and_begins_a_new_history() {
        let mut fleet = fleet(1, 1);
        let before = fleet.instances[1].data.clone();
        assert!(fleet.act(0, FaultAction::Kill, START));
        assert!(!fleet.act(0, FaultAction::Kill, START));
        assert_eq!(fleet.instances[1].link_down_since, Some(START));
        fleet.set_primary(1, None, START);
        let after = &fleet.instances[1].data;
        assert_eq!((after.offset, after.keys), (before.offset, before.keys));
        assert_eq!(after.replid2.as_ref(), Some(&before.replid));
        // The old primary restarts as a primary with a new run id, and is then made a replica.
        let run_id = fleet.instances[0].run_id.clone();
        fleet.act(0, FaultAction::Revive, START);
        assert_ne!(fleet.instances[0].run_id, run_id);
        assert_eq!(groups(&fleet), (0, 0));
        let new = fleet.instances[1].address;
        fleet.set_primary(0, Some(new), START);
        assert_eq!(groups(&fleet), (1, 1));
        assert_eq!(fleet.instances[0].data, fleet.instances[1].data);
    }

    #[test]
    fn replicas_of_an_emptied_primary_are_emptied() {
        let mut fleet = fleet(1, 1);
        fleet.act(0, FaultAction::Kill, START);
        assert_eq!(fleet.instances[1].data.keys, FakeDataset::filled("x".into()).keys);
        fleet.act(0, FaultAction::ReviveEmpty, START);
        assert_eq!((fleet.instances[0].data.keys, fleet.instances[1].data.keys), (0, 0));
    }

    #[test]
    fn replicas_disconnect_from_a_hung_primary_after_the_timeout() {
        let mut fleet = fleet(1, 1);
        fleet.act(0, FaultAction::Hang, START);
        assert_eq!(fleet.refreshed(1, START.plus(59_000)).link_down_since, None);
        let timeout = START.plus(60_000);
        assert_eq!(fleet.refreshed(1, timeout).link_down_since, Some(timeout));
        let run_id = fleet.instances[0].run_id.clone();
        fleet.act(0, FaultAction::Revive, timeout);
        assert_eq!(fleet.instances[0].run_id, run_id);
        assert_eq!(groups(&fleet), (1, 1));
    }

    #[test]
    fn instances_are_selected_by_role_and_group() {
        let fleet = fleet(10, 2);
        assert_eq!(fleet.select(RoleFilter::Primaries, 2..=4), [6, 9, 12]);
        assert_eq!(fleet.select(RoleFilter::Replicas, 0..=0), [1, 2]);
        assert_eq!(fleet.select(RoleFilter::All, 9..=99).len(), 3);
        assert_eq!(fleet.select(RoleFilter::All, 10..=99), Vec::<usize>::new());
    }

    #[test]
    fn a_replica_of_itself_or_of_an_unknown_address_is_not_in_sync() {
        let mut fleet = fleet(1, 1);
        let own = fleet.instances[1].address;
        for primary in [own, "127.9.9.9:1".parse().unwrap()] {
            fleet.set_primary(1, Some(primary), START);
            assert_eq!(fleet.instances[1].link_down_since, Some(START));
        }
    }
}
