//! Entry point of the state machine: applies one committed log entry.

use std::net::IpAddr;
use std::sync::Arc;

use cfgserver_model::access::{User, UserName};
use cfgserver_model::defects::{self, Mutation};
use cfgserver_model::pools::{Pool, PoolName};
use cfgserver_model::{
    Address, Drain, DurabilityCheck, Epoch, Event, EventKind, Failover, FailoverKind, Group, GroupId, GroupMode,
    HostName, InstanceRef, Membership, OriginalMonitorArgs, RedisClusterName, RequestedBy, Revision, Timestamp,
};

use super::{joined, redis_clusters};
use crate::config_files;
use crate::diff::pool_events;
use crate::halves::{self, HALVES_LEVEL};
use crate::inherit::{self, AffectedGroups};
use crate::{
    AppliedGroup, ApplyOutput, Command, CommandOutcome, DirtyRecords, Entry, HISTORIES_LEVEL, HISTORY_LEVEL, Rejection,
    Rollout, State, aliases, bridges, credentials, durability, failover, fleet, groups, history, hosts, invariants,
    lost_writes, migration, nodes, order_authority, other_addresses, outside, planned, reads, relocate, restored,
    rollout, users,
};

/// Applies one committed entry to `state`. Never panics: an invalid entry yields a rejection and
/// changes nothing but the state's clock.
pub fn apply(state: &mut State, entry: &Entry) -> ApplyOutput {
    let header = state.header_mut();
    header.now = header.now.max(entry.at);
    let before = state.clone();
    let mut change = ApplyContext::new(state, entry.by.clone());
    let result = run(&mut change, &entry.command);
    inherit::refresh(&mut change);
    let ApplyContext { mut events, mut touched, changed, revision, .. } = change;
    if changed {
        state.header_mut().revision = revision;
    }
    let result = result.and_then(|outcome| {
        match entry.command {
            // A fleet file can join pools or set Redis values without changing a group's record.
            Command::ApplyFleet { .. } => durability::check(state, state.groups()),
            _ => durability::check(state, touched.groups.iter().filter_map(|id| state.group(*id))),
        }
        .and_then(|()| durability::check_pending_splits(state, &entry.command))
        .and_then(|()| outside::check(&before, state, &entry.command, &touched))
        .map(|()| outcome)
    });
    let result = result.and_then(|outcome| match invariants::check(state, &touched) {
        Ok(()) => Ok(outcome),
        Err(reason) => Err(Rejection::Broken(reason.into())),
    });
    // Publish pool events last, so that a client that fetches the topology on such an event has already received the
    // switches that caused it.
    let pools = touched.pools.iter().filter_map(|name| state.pool(name.as_str()));
    events.extend(pools.flat_map(|pool| pool_events(&before, state, pool)));
    if changed && result.is_ok() {
        history::record(&before, state, &events, entry, &mut touched);
    }
    match result {
        Ok(CommandOutcome::Done { .. }) => {
            ApplyOutput { outcome: CommandOutcome::Done { revision: state.revision() }, events, touched }
        }
        Ok(outcome) => ApplyOutput { outcome, events, touched },
        Err(rejection) => {
            *state = before;
            ApplyOutput {
                outcome: CommandOutcome::Rejected(rejection),
                events: Vec::new(),
                touched: DirtyRecords::default(),
            }
        }
    }
}

fn run(change: &mut ApplyContext<'_>, command: &Command) -> Result<CommandOutcome, Rejection> {
    match command {
        Command::Noop => {}
        Command::Monitor { name, primary, host, quorum, settings } => {
            groups::monitor(change, name, &monitored(*primary, host, *quorum), settings)?
        }
        Command::Share { settings } => nodes::set_shared(change, settings)?,
        Command::Remove { name } => groups::remove(change, name)?,
        Command::Set { name, settings } => groups::set(change, name, settings)?,
        Command::Reset { groups } => return groups::reset(change, groups),
        Command::Learn { group, on, members } => groups::learn(change.group_at_version(*group, *on)?, change, members),
        Command::Outage { group, on, votes, silent_ms, replicas } => {
            let outage = failover::NewOutage { votes: *votes, silent_ms: *silent_ms };
            failover::outage(change.idle_group(*group, *on)?, change, outage, replicas);
        }
        Command::OutageOver { group, on } => failover::outage_over(change.idle_group(*group, *on)?, change),
        Command::OpenFailover { group, on, kind, votes, silent_ms, candidate, run_id, check, gap_ms, cutoffs, why } => {
            let opening = failover::FailoverOpening {
                kind: *kind,
                check: *check,
                gap_ms: *gap_ms,
                cutoffs: cutoffs.clone(),
                outage: failover::NewOutage { votes: *votes, silent_ms: *silent_ms },
                candidate: *candidate,
                run_id,
                twin: None,
                why: why.clone(),
            };
            failover::open(change.idle_group(*group, *on)?, change, &opening)?;
        }
        Command::OpenSplit { group, on, candidate, run_id, twin, why } => {
            let opening = failover::FailoverOpening {
                kind: FailoverKind::Coordinated,
                check: DurabilityCheck::default(),
                gap_ms: None,
                cutoffs: Default::default(),
                outage: failover::NewOutage::default(),
                candidate: *candidate,
                run_id,
                twin: Some(twin),
                why: why.clone(),
            };
            failover::open(change.idle_group(*group, *on)?, change, &opening)?;
        }
        Command::CompleteSplit { group, on, epoch, proof, twin } => {
            failover::complete(change.in_failover(*group, *on, *epoch)?, change, proof, Some(twin))?
        }
        Command::CompletePromotion { group, on, epoch, proof } => {
            failover::complete(change.in_failover(*group, *on, *epoch)?, change, proof, None)?
        }
        Command::AbortFailover { group, on, epoch, fault } => {
            failover::abort(change.in_failover(*group, *on, *epoch)?, change, fault)?
        }
        Command::UndoFailover { group, on, epoch, fault } => {
            failover::undo(change.in_failover(*group, *on, *epoch)?, change, fault)?
        }
        Command::Reconfigured { group, on, epoch, steps } => {
            failover::reconfigured(change.in_failover(*group, *on, *epoch)?, change, steps)?
        }
        Command::EndFailover { group, on, epoch, timed_out } => {
            failover::end(change.in_failover(*group, *on, *epoch)?, change, *timed_out)?
        }
        Command::Adopt { group, on, primary, proof, .. } => {
            failover::adopt(change.idle_group(*group, *on)?, change, *primary, proof)?
        }
        Command::Repaired { group, on, member, was_primary } => {
            failover::repaired(change.group_at_version(*group, *on)?, change, *member, *was_primary)
        }
        Command::Bridge { group, on, bridges } => bridges::put(change.idle_group(*group, *on)?, change, bridges),
        Command::Keep { keepers } => bridges::assign_keepers(change, keepers),
        Command::LoseWrites { group, lost } => lost_writes::lose(change, *group, lost)?,
        Command::ApplyFleet { change: wanted } => fleet::apply(change, wanted)?,
        Command::SetReadable { pools } => reads::set(change, pools),
        Command::OverrideReads { name, address, reads } => reads::override_reads(change, name, *address, reads)?,
        Command::Planned { change: wanted } => planned::apply(change, wanted)?,
        Command::RedisCluster { name, change: wanted } => redis_clusters::apply(change, name, wanted)?,
        Command::Joined(wanted) => joined::apply(change, wanted)?,
        Command::RollOut(news) => rollout::report(change, news)?,
        Command::Nodes { nodes: all } => nodes::set(change, all),
        Command::Found { cluster, level, protected, defaults } => {
            nodes::bootstrap(change, cluster, *level, defaults);
            // Do not create a revision: older nodes would not, and revisions must match on all nodes.
            change.state.header_mut().protected |= protected;
        }
        Command::Raise { level } => nodes::raise_level(change, *level),
        Command::Configure { name, primary, host, quorum, settings } => {
            groups::configure(change, name, &monitored(*primary, host, *quorum), settings)?
        }
        Command::Name { group, on, hosts } => hosts::name(change.group_at_version(*group, *on)?, change, hosts),
        Command::Prove { group, on } => restored::confirm_primary(change.group_at_version(*group, *on)?, change),
        Command::Stand { on, next } => order_authority::stand(change, on, next)?,
        Command::CountOnce { group, on, address, others } => {
            other_addresses::merge_addresses(change.group_at_version(*group, *on)?, change, *address, others)?
        }
        Command::Readdress { group, on, from, to } => {
            hosts::readdress(change.idle_group(*group, *on)?, change, *from, *to)?
        }
        Command::Relocate { groups } => relocate::apply(change, groups)?,
        Command::SetUser { name, rules } => users::set(change, name, rules)?,
        Command::DeleteUsers { names } => return users::delete(change, names),
        Command::Durability { group, on, record } => {
            durability::put(change.group_at_version(*group, *on)?, change, record)
        }
        Command::Rewritten { group, process, error } => {
            config_files::record_rewrite(change, *group, process, error.as_ref())?
        }
        Command::Supervised { group } => config_files::record_supervised(change, *group)?,
        Command::SetCredentials { updates } => credentials::apply(change, updates)?,
        Command::NoteInstances { groups } => config_files::record_notes(change, groups),
        Command::NoticeLines { name, lines } => migration::record(change, name, lines)?,
    }
    Ok(CommandOutcome::Done { revision: change.revision })
}

/// Bundles the arguments of `MONITOR`.
fn monitored(address: Address, host: &Option<HostName>, quorum: u32) -> OriginalMonitorArgs {
    let host = host.clone();
    OriginalMonitorArgs { address, host, quorum }
}

/// Context for applying one entry: the state, and the events and modified records so far.
pub(super) struct ApplyContext<'a> {
    pub(super) state: &'a mut State,
    /// The revision that this entry creates if it changes anything.
    pub(super) revision: Revision,
    /// The groups whose inherited settings must be recomputed.
    pub(super) heirs: AffectedGroups,
    by: RequestedBy,
    events: Vec<Event>,
    touched: DirtyRecords,
    changed: bool,
}

impl<'a> ApplyContext<'a> {
    fn new(state: &'a mut State, by: RequestedBy) -> Self {
        let revision = state.revision() + 1;
        Self {
            state,
            revision,
            heirs: AffectedGroups::default(),
            by,
            events: Vec::new(),
            touched: DirtyRecords::default(),
            changed: false,
        }
    }

    pub(super) fn now(&self) -> Timestamp {
        self.state.header().now
    }

    /// Returns the cluster's feature level, which every node supports.
    pub(super) fn level(&self) -> u32 {
        self.state.header().level
    }

    /// Returns who requested the entry. `None` below the feature level at which every node records
    /// authors.
    pub(super) fn author(&self) -> RequestedBy {
        let keeps = self.level() >= HISTORY_LEVEL;
        self.by.clone().filter(|_| keeps)
    }

    /// Returns a copy of the group, or rejects the entry if its version is no longer `on`.
    pub(super) fn group_at_version(&self, id: GroupId, on: Revision) -> Result<Group, Rejection> {
        let group = self.state.group(id).ok_or(Rejection::NoSuchGroup)?;
        if group.version != on && !defects::is_on(Mutation::MovedIsApplied) {
            return Err(Rejection::Moved);
        }
        Ok(group.as_ref().clone())
    }

    /// Returns a copy of the group if its version is still `on`, and neither a failover nor a merge is changing its primary.
    pub(super) fn idle_group(&self, id: GroupId, on: Revision) -> Result<Group, Rejection> {
        let group = self.group_at_version(id, on)?;
        if group.failover.is_some() || group.is_closing { Err(Rejection::InProgress) } else { Ok(group) }
    }

    /// Returns the group and its open failover, if the version is still `on` and the failover has
    /// this epoch.
    fn in_failover(&self, id: GroupId, on: Revision, epoch: Epoch) -> Result<(Group, Failover), Rejection> {
        let group = self.group_at_version(id, on)?;
        let failover = group.failover.clone().filter(|failover| failover.epoch == epoch);
        let failover = failover.ok_or(Rejection::NoSuchFailover)?;
        Ok((group, failover))
    }

    /// Stores a modified group under a new version. If its primary changed, its pools get a new
    /// version too; doing that here means that no command can forget it.
    pub(super) fn put(&mut self, mut group: Group) {
        group.version = self.revision;
        if group.config.mode == GroupMode::Manage {
            group.noticed_lines.clear();
        }
        let members = &group.members;
        let is_other = |other: &Address, its: &Address| members.contains_key(its) && !members.contains_key(other);
        group.other_addresses.retain(|other, its| is_other(other, its));
        let primary = group.primary;
        let is_replica = |address: &Address| *address != primary && members.contains_key(address);
        group.bridges.retain(is_replica);
        let keeps_primary = self.level() >= HALVES_LEVEL;
        group.given_up.retain(|address, _| is_replica(address) || keeps_primary && *address == primary);
        self.touched.groups.insert(group.id);
        self.changed = true;
        let before = self.state.group(group.id);
        if let Some(before) = before {
            outside::follow_members(before, &mut group);
        }
        durability::follow_setting(self.state, before.map(Arc::as_ref), &mut group);
        if let Some(before) = before.filter(|_| self.level() >= HISTORIES_LEVEL) {
            group.carry_over_histories(before);
        }
        if before.is_some_and(|before| before.primary != group.primary) {
            for name in self.state.pools_of(&group.name).to_vec() {
                if let Some(pool) = self.state.pool(name.as_str()) {
                    let pool = pool.after_primary_change(&group.name, group.primary, self.revision);
                    self.state.replace_pool(pool);
                }
                self.touched.pools.insert(name);
            }
        }
        self.forget_leaving(&group);
        halves::track_history(self, &group);
        self.state.put(group);
    }

    /// Removes the leave records of instances that are no longer members.
    fn forget_leaving(&mut self, group: &Group) {
        let stays = |address: &Address| group.members.contains_key(address);
        let known = self.state.membership(group.id);
        if let Some(known) = known.filter(|known| !known.leaving.iter().all(stays)) {
            let mut membership = known.as_ref().clone();
            membership.leaving.retain(stays);
            self.put_membership(group.id, membership);
        }
    }

    /// Stores the record of a group's joining and leaving instances under a new version.
    pub(super) fn put_membership(&mut self, group: GroupId, mut membership: Membership) {
        membership.version = self.revision;
        membership.forget_unused_names();
        self.touched.memberships.insert(group);
        self.changed = true;
        if membership.is_empty() {
            self.state.take_membership(group);
        } else {
            self.state.put_membership(group, membership);
        }
    }

    pub(super) fn put_pool(&mut self, mut pool: Pool) {
        aliases::follow_servers(self.state, &mut pool, self.revision);
        let before = self.state.pool(pool.name.as_str()).cloned();
        for pool in before.as_deref().into_iter().chain([&pool]) {
            self.pass_on(pool);
        }
        self.touched.pools.insert(pool.name.clone());
        self.changed = true;
        self.state.put_pool(pool);
    }

    /// Marks the groups of a pool for recomputing their inherited settings.
    fn pass_on(&mut self, pool: &Pool) {
        if !pool.own.settings.is_empty() {
            self.heirs.add(pool.config.servers.iter().map(|server| &server.group));
        }
    }

    /// Stores a modified pool whose server list is unchanged.
    pub(super) fn replace_pool(&mut self, pool: Pool) {
        self.touched.pools.insert(pool.name.clone());
        self.changed = true;
        self.state.replace_pool(pool);
    }

    pub(super) fn take_pool(&mut self, name: &PoolName) {
        if let Some(pool) = self.state.take_pool(name) {
            self.pass_on(&pool);
            self.touched.pools.insert(name.clone());
            self.changed = true;
        }
    }

    /// Stores a drain under a new version.
    pub(super) fn put_drain(&mut self, host: IpAddr, mut drain: Drain) {
        drain.version = self.revision;
        self.touched.drains.insert(host);
        self.changed = true;
        self.state.put_drain(host, drain);
    }

    pub(super) fn take_drain(&mut self, host: IpAddr) {
        self.touched.drains.insert(host);
        self.changed = true;
        self.state.take_drain(host);
    }

    pub(super) fn mark_redis_cluster(&mut self, name: &RedisClusterName) {
        self.touched.redis_clusters.insert(name.clone());
        self.changed = true;
    }

    /// Records what the last fleet file `apply` set for a group.
    pub(super) fn put_applied(&mut self, group: GroupId, applied: AppliedGroup) {
        self.touched.applied.insert(group);
        self.changed = true;
        self.state.put_applied(group, Arc::new(applied));
    }

    /// Replaces the current rollout of Redis settings.
    pub(super) fn put_rollout(&mut self, rollout: Rollout) {
        self.touched.rollout = true;
        self.changed = true;
        self.state.put_rollout(rollout);
    }

    /// Stores a group without raising its version, for fields that older nodes do not know. Those
    /// nodes would count no change, and would then reject as stale the entries that other nodes
    /// apply.
    pub(super) fn put_unversioned(&mut self, group: Group) {
        self.touched.groups.insert(group.id);
        self.state.put(group);
    }

    pub(super) fn take(&mut self, id: GroupId) -> Option<Arc<Group>> {
        let group = self.state.take(id)?;
        self.touched.groups.insert(id);
        if self.state.applied(id).is_some() {
            self.state.take_applied(id);
            self.touched.applied.insert(id);
        }
        if self.state.membership(id).is_some() {
            self.state.take_membership(id);
            self.touched.memberships.insert(id);
        }
        self.changed = true;
        Some(group)
    }

    /// Stores a modified user.
    pub(super) fn put_user(&mut self, name: &UserName, user: User) {
        self.mark_user(name);
        self.state.users_mut().put(name.clone(), user);
    }

    pub(super) fn take_user(&mut self, name: &UserName) {
        self.mark_user(name);
        self.state.users_mut().remove(name);
    }

    fn mark_user(&mut self, name: &UserName) {
        self.touched.users.insert(name.clone());
        self.changed = true;
        self.state.header_mut().users_changed = self.revision;
    }

    /// Marks the entry as changing the header or other visible state, so that it creates a
    /// revision.
    pub(super) fn mark_changed(&mut self) {
        self.changed = true;
    }

    /// Emits an event about a group.
    pub(super) fn emit(&mut self, group: GroupId, kind: EventKind) {
        self.events.push(Event { revision: Some(self.revision), group: Some(group), kind });
    }
}

/// Returns the reference to a group's primary that events use.
pub(super) fn primary_of(group: &Group) -> InstanceRef {
    InstanceRef::Primary { group: group.name.clone(), address: group.primary }
}

/// Returns the reference to a group's replica that events use.
pub(super) fn replica_of(group: &Group, address: Address) -> InstanceRef {
    InstanceRef::Replica { group: group.name.clone(), address, primary: group.primary }
}
