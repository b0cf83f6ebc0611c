//! The leader's order connections: one per instance that may need orders. Each runs one job at a
//! time and queues the rest.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use cfgserver_failover::planner::{OrderFailure, OrderLinkError};
use cfgserver_model::{Address, DurationMs, Group, GroupId, Instant};

use crate::leadership::{ConnectionEvent, ConnectionId, ConnectionJob, ConnectionOwner, LeaderAction};

/// Idle timeout of an order connection.
const IDLE_MS: DurationMs = 10_000;
/// Idle timeout of a connection borrowed from the probe. Until it is returned, this node cannot
/// observe the instance.
const BORROWED_IDLE_MS: DurationMs = 100;

#[derive(Debug, Default)]
pub(super) struct OrderConnections {
    slots: BTreeMap<(GroupId, Address), ConnectionEntry>,
    last_serial: u64,
    /// Serials of connections that were replaced while an order was in flight on them.
    replaced: BTreeSet<u64>,
}

/// State and job queue of one order connection.
#[derive(Debug)]
struct ConnectionEntry {
    serial: u64,
    /// The group as it was when the connection was opened, to detect changed credentials.
    group: Arc<Group>,
    /// Whether a job is in flight, or the connection is being opened.
    busy: bool,
    owner: ConnectionOwner,
    /// Jobs waiting behind the one in flight.
    queue: VecDeque<ConnectionJob>,
    used_at: Instant,
    /// Number of orders in flight or queued.
    orders: u32,
}

impl ConnectionEntry {
    /// Returns the idle deadline of the connection. `None` while its group is not at rest.
    fn ends_at(&self, at_rest: bool) -> Option<Instant> {
        match self.owner {
            ConnectionOwner::Probe if !self.busy => Some(self.used_at.plus(BORROWED_IDLE_MS)),
            ConnectionOwner::Probe | ConnectionOwner::Leader => at_rest.then(|| self.used_at.plus(IDLE_MS)),
        }
    }

    fn go_on<R>(&mut self, (group, address): (GroupId, Address), actions: &mut Vec<LeaderAction<R>>) {
        if self.busy {
            return;
        }
        if let Some(job) = self.queue.pop_front() {
            self.busy = true;
            let id = ConnectionId { group, address, serial: self.serial };
            actions.push(LeaderAction::Run { id, job });
        }
    }
}

impl OrderConnections {
    pub(super) fn have_orders(&self) -> bool {
        !self.replaced.is_empty() || self.slots.values().any(|slot| slot.orders > 0)
    }

    /// Forgets all connections. The driver has closed them, or will.
    pub(super) fn clear(&mut self) {
        self.slots.clear();
        self.replaced.clear();
    }

    /// Opens a connection, replacing any existing one. Returns whether that dropped a queued order.
    pub(super) fn open<R>(
        &mut self,
        group: &Arc<Group>,
        address: Address,
        now: Instant,
        actions: &mut Vec<LeaderAction<R>>,
    ) -> bool {
        self.last_serial += 1;
        let slot = ConnectionEntry {
            serial: self.last_serial,
            group: group.clone(),
            busy: true,
            owner: ConnectionOwner::Leader,
            queue: VecDeque::new(),
            used_at: now,
            orders: 0,
        };
        let id = ConnectionId { group: group.id, address, serial: slot.serial };
        let before = self.slots.insert((group.id, address), slot);
        let waiting = before.iter().flat_map(|slot| &slot.queue).filter(|job| is_order(job)).count();
        if let Some(before) = before {
            if !before.busy {
                actions.push(LeaderAction::Close(ConnectionId { serial: before.serial, ..id }));
            } else if before.orders as usize > waiting {
                self.replaced.insert(before.serial);
            }
        }
        actions.push(LeaderAction::Connect { id, group: group.clone(), may_borrow: group.failover.is_some() });
        waiting > 0
    }

    /// Queues a job on a connection. Returns `false` if there is no such connection.
    pub(super) fn enqueue<R>(
        &mut self,
        place: (GroupId, Address),
        job: ConnectionJob,
        actions: &mut Vec<LeaderAction<R>>,
    ) -> bool {
        let Some(slot) = self.slots.get_mut(&place) else {
            return false;
        };
        slot.orders += u32::from(is_order(&job));
        slot.queue.push_back(job);
        slot.go_on(place, actions);
        true
    }

    /// Handles a finished job or a newly opened connection. Starts the next queued job, or fails
    /// all queued jobs if the connection is lost. Returns the events for the group's planner state.
    pub(super) fn done<R>(
        &mut self,
        id: ConnectionId,
        news: ConnectionEvent,
        owner: ConnectionOwner,
        now: Instant,
        actions: &mut Vec<LeaderAction<R>>,
    ) -> Vec<ConnectionEvent> {
        let place = (id.group, id.address);
        let (usable, answered) = (news.keeps_connection(), matches!(news, ConnectionEvent::Answered(_)));
        let Some(slot) = self.slots.get_mut(&place).filter(|slot| slot.serial == id.serial) else {
            // The connection was replaced or closed meanwhile, so only the result of an order still matters.
            self.replaced.remove(&id.serial);
            if usable {
                actions.push(LeaderAction::Close(id));
            }
            return answered.then_some(news).into_iter().collect();
        };
        (slot.used_at, slot.busy, slot.owner) = (now, false, owner);
        slot.orders = slot.orders.saturating_sub(u32::from(answered));
        if usable {
            slot.go_on(place, actions);
            return vec![news];
        }
        let waiting = self.slots.remove(&place).map(|slot| slot.queue).unwrap_or_default();
        let lost = waiting.into_iter().map(|job| match job {
            ConnectionJob::Read => ConnectionEvent::Read(Err(OrderLinkError::Failed)),
            ConnectionJob::Order { .. } => ConnectionEvent::Answered(Err(OrderFailure::Unknown)),
        });
        std::iter::once(news).chain(lost).collect()
    }

    /// Closes a group's connections that were opened with outdated credentials or command renames,
    /// unless they have pending orders.
    pub(super) fn close_outdated<R>(&mut self, group: &Group, actions: &mut Vec<LeaderAction<R>>) -> Vec<Address> {
        self.close(
            group.id,
            |_, slot| {
                let (old, new) = (&slot.group.config, &group.config);
                (old.connection_params(), &old.renamed) != (new.connection_params(), &new.renamed)
            },
            actions,
        )
    }

    /// Closes a group's connections, except those with pending orders.
    pub(super) fn close_all_of<R>(&mut self, group: GroupId, actions: &mut Vec<LeaderAction<R>>) {
        self.close(group, |_, _| true, actions);
    }

    /// Closes a group's connections that are no longer `wanted`, or whose idle timeout has expired.
    pub(super) fn close_idle<R>(
        &mut self,
        group: GroupId,
        at_rest: bool,
        now: Instant,
        wanted: impl Fn(Address) -> bool,
        actions: &mut Vec<LeaderAction<R>>,
    ) -> Vec<Address> {
        let ended = |slot: &ConnectionEntry| slot.ends_at(at_rest).is_some_and(|at| at <= now);
        self.close(group, |address, slot| !wanted(address) || ended(slot), actions)
    }

    /// Returns the earliest idle deadline among a group's connections, for
    /// [`close_idle`](Self::close_idle).
    pub(super) fn next_end(&self, group: GroupId, at_rest: bool) -> Option<Instant> {
        let idle = self.of(group).filter(|(_, slot)| slot.orders == 0);
        idle.filter_map(|(_, slot)| slot.ends_at(at_rest)).min()
    }

    fn of(&self, group: GroupId) -> impl Iterator<Item = (Address, &ConnectionEntry)> {
        let slots = self.slots.range((group, Address::MIN)..);
        let own = slots.take_while(move |((id, _), _)| *id == group);
        own.map(|((_, address), slot)| (*address, slot))
    }

    fn close<R>(
        &mut self,
        group: GroupId,
        which: impl Fn(Address, &ConnectionEntry) -> bool,
        actions: &mut Vec<LeaderAction<R>>,
    ) -> Vec<Address> {
        let without_orders = self.of(group).filter(|(_, slot)| slot.orders == 0);
        let closing = without_orders.filter(|(address, slot)| which(*address, slot));
        let closing: Vec<Address> = closing.map(|(address, _)| address).collect();
        for address in &closing {
            // A busy connection is closed later, when its open or read completes.
            if let Some(slot) = self.slots.remove(&(group, *address)).filter(|slot| !slot.busy) {
                actions.push(LeaderAction::Close(ConnectionId { group, address: *address, serial: slot.serial }));
            }
        }
        closing
    }
}

fn is_order(job: &ConnectionJob) -> bool {
    matches!(job, ConnectionJob::Order { .. })
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use cfgserver_failover::planner::Order;
    use cfgserver_model::replies::parse_info;
    use cfgserver_model::{GroupName, InstanceInfo, RunId, Setting, Timestamp};
    use cfgserver_state::{Command, Entry, State, apply};

    use super::*;

    type Actions = Vec<LeaderAction<()>>;

    const NOW: Instant = Instant(1_000);

    fn group(settings: Vec<Setting>) -> Arc<Group> {
        let mut state = State::default();
        let command = Command::Monitor {
            host: None,
            name: GroupName::new("g").unwrap(),
            primary: address(),
            quorum: 1,
            settings,
        };
        let at = Timestamp(1);
        apply(&mut state, &Entry::new(command, at));
        state.group_named("g").unwrap().clone()
    }

    fn address() -> Address {
        Address::new([10, 0, 0, 1].into(), 6379).unwrap()
    }

    fn facts() -> InstanceInfo {
        parse_info(b"run_id:a\r\nrole:master\r\n").unwrap()
    }

    fn order() -> ConnectionJob {
        ConnectionJob::Order { run_id: RunId::new("a"), order: Order::Promote }
    }

    fn opened(group: &Arc<Group>, owner: ConnectionOwner) -> (OrderConnections, ConnectionId) {
        let (mut connections, mut actions) = (OrderConnections::default(), Actions::new());
        assert!(!connections.open(group, address(), NOW, &mut actions));
        let Some(LeaderAction::Connect { id, .. }) = actions.pop() else {
            panic!("it is not opened");
        };
        connections.done(id, ConnectionEvent::Opened(Ok(facts())), owner, NOW, &mut actions);
        assert_eq!(actions, []);
        (connections, id)
    }

    #[test]
    fn jobs_on_a_connection_are_done_one_after_the_other() {
        let group = group(Vec::new());
        let (mut connections, id) = opened(&group, ConnectionOwner::Leader);
        let (place, mut actions) = ((group.id, address()), Actions::new());
        assert!(connections.enqueue(place, ConnectionJob::Read, &mut actions));
        assert!(connections.enqueue(place, order(), &mut actions));
        assert_eq!(actions, [LeaderAction::Run { id, job: ConnectionJob::Read }]);
        actions.clear();
        connections.done(id, ConnectionEvent::Read(Ok(facts())), ConnectionOwner::Leader, NOW, &mut actions);
        assert_eq!(actions, [LeaderAction::Run { id, job: order() }]);
        assert!(connections.have_orders());
    }

    #[test]
    fn what_waits_behind_a_job_fails_with_the_connection() {
        let group = group(Vec::new());
        let (mut connections, id) = opened(&group, ConnectionOwner::Leader);
        let (place, mut actions) = ((group.id, address()), Actions::new());
        connections.enqueue(place, ConnectionJob::Read, &mut actions);
        connections.enqueue(place, order(), &mut actions);
        let news = connections.done(
            id,
            ConnectionEvent::Read(Err(OrderLinkError::Failed)),
            ConnectionOwner::Leader,
            NOW,
            &mut actions,
        );
        let lost = ConnectionEvent::Answered(Err(OrderFailure::Unknown));
        assert_eq!(news, [ConnectionEvent::Read(Err(OrderLinkError::Failed)), lost]);
        assert!(!connections.have_orders());
        assert!(!connections.enqueue(place, order(), &mut actions), "there is no connection");
    }

    /// Leadership must not be handed over while an order may still land.
    #[test]
    fn an_order_on_a_connection_that_was_replaced_still_counts() {
        let group = group(Vec::new());
        let (mut connections, id) = opened(&group, ConnectionOwner::Leader);
        let mut actions = Actions::new();
        connections.enqueue((group.id, address()), order(), &mut actions);
        assert!(!connections.open(&group, address(), NOW, &mut actions), "none waited");
        assert!(connections.have_orders());
        actions.clear();
        let answer = ConnectionEvent::Answered(Ok(Some(facts())));
        assert_eq!(connections.done(id, answer.clone(), ConnectionOwner::Leader, NOW, &mut actions), [answer]);
        assert_eq!(actions, [LeaderAction::Close(id)]);
        assert!(!connections.have_orders());
    }

    #[test]
    fn a_connection_is_closed_when_its_group_is_at_rest_and_a_borrowed_one_at_once() {
        let group = group(Vec::new());
        let closes = |owner, at_rest, ms| {
            let (mut connections, _) = opened(&group, owner);
            let (now, mut actions) = (NOW.plus(ms), Actions::new());
            let closed = connections.close_idle(group.id, at_rest, now, |_| true, &mut actions);
            !closed.is_empty()
        };
        let (at_rest, busy) = (true, false);
        assert!(closes(ConnectionOwner::Leader, at_rest, IDLE_MS));
        assert!(!closes(ConnectionOwner::Leader, at_rest, IDLE_MS - 1));
        assert!(!closes(ConnectionOwner::Leader, busy, IDLE_MS));
        assert!(closes(ConnectionOwner::Probe, busy, BORROWED_IDLE_MS));
        assert!(!closes(ConnectionOwner::Probe, at_rest, BORROWED_IDLE_MS - 1));
        let (connections, _) = opened(&group, ConnectionOwner::Leader);
        assert_eq!(connections.next_end(group.id, at_rest), Some(NOW.plus(IDLE_MS)));
        assert_eq!(connections.next_end(group.id, busy), None);
    }

    #[test]
    fn a_connection_with_another_login_is_closed_when_no_order_is_on_it() {
        let group = group(Vec::new());
        let changed = self::group(vec![Setting::AuthUser("other".to_owned())]);
        let (mut connections, id) = opened(&group, ConnectionOwner::Leader);
        let mut actions = Actions::new();
        assert_eq!(connections.close_outdated(&group, &mut actions), []);
        connections.enqueue((group.id, address()), order(), &mut actions);
        assert_eq!(connections.close_outdated(&changed, &mut actions), []);
        connections.done(id, ConnectionEvent::Answered(Ok(Some(facts()))), ConnectionOwner::Leader, NOW, &mut actions);
        assert_eq!(connections.close_outdated(&changed, &mut actions), [address()]);
        assert_eq!(actions.pop(), Some(LeaderAction::Close(id)));
    }
}
