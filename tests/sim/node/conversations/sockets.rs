//! The network under conversations: requests arrive, wait until the network is whole, or are lost with their connection.

use std::collections::{BTreeMap, BTreeSet};

use cfgserver_failover::planner::Order;
use cfgserver_leader::conversations::Request;
use cfgserver_model::replies::LinkError;
use cfgserver_model::{Address, Fork, LossCount, RunId};
use cfgserver_redis::RedisReply as Reply;

use super::context::Waiting;
use super::wires::Open;
use super::{Purpose, TaskId};
use crate::core::Core;
use crate::event::{Event, Reached};
use crate::fact::Fact;
use crate::node::Node;
use crate::redis::{Index, Owner};

/// Longest time for a connection; what it is for has a shorter limit.
const CONNECT_MS: u64 = 5_000;
/// A node gives up reading a replication stream after this time.
const READ_STREAM_MS: u64 = 3_000;

/// The share of a merge's changes of keys that are late.
const LATE_CHANGES_PERMILLE: u64 = 30;

/// An open connection to a process.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Socket {
    pub(crate) server: Index,
    pub(crate) conn: u64,
    pub(crate) starts: u32,
}

/// The replies to one write.
pub(super) type ReplyAnswer = Waiting<Result<Vec<Reply>, LinkError>>;

/// An order, and what its leader went by.
#[derive(Clone, Debug)]
pub(crate) struct Given {
    pub(super) order: Order,
    /// The process that it is meant for.
    pub(super) process: RunId,
    /// The source that this process copied before.
    pub(super) source: Option<Address>,
    /// The same order once more, in its bare form.
    pub(super) repeated: bool,
}

/// Requests on their way to an instance.
#[derive(Debug)]
pub(crate) struct Sent {
    task: TaskId,
    purpose: Purpose,
    socket: Socket,
    requests: Vec<Request>,
    order: Option<Given>,
    answer: ReplyAnswer,
}

/// The connections of a leader's conversations, as its node knows them.
#[derive(Default)]
pub(crate) struct Sockets {
    /// The last write on each connection, and the task that waits for the replies.
    writing: BTreeMap<(Index, u64), (TaskId, ReplyAnswer)>,
    /// Connections that instances have closed.
    ended: BTreeSet<(Index, u64)>,
}

impl Node {
    pub(super) fn connect(
        &self,
        core: &mut Core,
        task: TaskId,
        address: Address,
        answer: Waiting<Result<Open, LinkError>>,
    ) {
        let owner = Owner { node: self.id, life: self.life };
        let (reached, ms) = core.reach(owner, address, CONNECT_MS);
        let opened = match reached {
            Reached::Open { server, conn } => {
                let starts = core.fleet.servers[server].starts;
                self.open(Socket { server, conn, starts }).ok_or(LinkError::Closed)
            }
            Reached::Refused => Err(LinkError::Refused),
            Reached::TimedOut => Err(LinkError::TimedOut),
        };
        let answer = answer.with(opened);
        core.after(ms, Event::TaskGoesOn { task, answer });
    }

    /// Reads an instance's replication stream, as a replica would, and counts the writes from `fork` on.
    pub(super) fn read_stream(
        &self,
        core: &mut Core,
        task: TaskId,
        address: Address,
        fork: &Fork,
        answer: Waiting<Result<LossCount, String>>,
    ) {
        let is_reachable = |server: &Index| {
            let instance = &core.fleet.servers[*server];
            let responds = instance.alive() && !instance.hung(core.now);
            responds && core.goes_to(self.id, *server) && core.comes_from(self.id, *server)
        };
        let (count, ms) = match core.server_at(address).filter(is_reachable) {
            Some(server) => (core.fleet.writes_since(server, fork), core.delay() + core.delay()),
            None => (Err(LinkError::TimedOut.to_string()), READ_STREAM_MS),
        };
        core.coverage.mark(match &count {
            Ok(LossCount { writes: 0, .. }) => "lost writes: none",
            Ok(_) => "lost writes: counted",
            Err(_) => "lost writes: unreadable",
        });
        let answer = answer.with(count);
        core.after(ms, Event::TaskGoesOn { task, answer });
    }

    fn open(&self, socket: Socket) -> Option<Open> {
        let wishes = self.leader.as_ref()?.context.wishes();
        Some(Open { socket, wishes })
    }

    pub(super) fn write(
        &mut self,
        core: &mut Core,
        (task, purpose): (TaskId, Purpose),
        socket: Socket,
        (requests, order): (Vec<Request>, Option<Given>),
        answer: ReplyAnswer,
    ) {
        let changes_keys = is_change_of_merge(&purpose, &requests);
        let late_ms =
            if changes_keys { delay_of_change(core) } else { self.note_order(core, &purpose, order.as_ref()) };
        let place = (socket.server, socket.conn);
        let Some(leader) = &mut self.leader else { return };
        if leader.sockets.ended.contains(&place) {
            let answer = answer.with(Err(LinkError::Closed));
            return core.after(0, Event::TaskGoesOn { task, answer });
        }
        leader.sockets.writing.insert(place, (task, answer.clone()));
        let is_order = order.is_some();
        let event = Event::Sent(Box::new(Sent { task, purpose, socket, requests, order, answer }));
        if core.goes_to(self.id, socket.server) {
            let ms = core.delay() + late_ms;
            core.after(ms, event);
        } else if is_order || changes_keys {
            core.hold(event);
        } else {
            return;
        }
        core.is_on_the_way(socket.server, socket.conn);
    }

    /// Notes that an order leaves. Returns by how much it is late.
    fn note_order(&self, core: &mut Core, purpose: &Purpose, given: Option<&Given>) -> u64 {
        let Some(given) = given else { return 0 };
        let (order, applied) = (given.order.clone(), self.state.clone());
        core.coverage.mark(order_name(&order));
        if given.repeated {
            core.coverage.mark("order: parts left out");
        }
        match purpose {
            Purpose::Orders(id) => {
                core.tell_node(self.id, || format!("orders {}: {order}", id.address));
                core.fact(Fact::OrderSent {
                    node: self.id,
                    term: self.view.term,
                    group: id.group,
                    address: id.address,
                    run_id: given.process.clone(),
                    order,
                    source: given.source,
                    repeated: given.repeated,
                    applied,
                });
            }
            Purpose::Visit(visit) => {
                core.tell_node(self.id, || format!("orders {}, which is no member: {order}", visit.address));
                let visit = visit.clone();
                core.fact(Fact::VisitSent { visit, order, applied });
            }
            Purpose::Cleaning(_) | Purpose::Merges | Purpose::Other => {}
        }
        if core.quiet || !core.chance.permille(core.settings.late_order_permille) {
            return 0;
        }
        core.coverage.mark("fault: order delivered late");
        core.chance.within(200, 6_000)
    }

    /// An instance closed a connection of a conversation.
    pub(crate) fn socket_ended(&mut self, core: &mut Core, server: Index, conn: u64) {
        let Some(leader) = &mut self.leader else { return };
        leader.sockets.ended.insert((server, conn));
        if let Some((task, answer)) = leader.sockets.writing.remove(&(server, conn)) {
            self.task_goes_on(core, task, Some(answer.with(Err(LinkError::Closed))));
        }
    }
}

impl crate::world::Simulation {
    /// Requests of a conversation arrive at an instance.
    pub(crate) fn sent(&mut self, sent: Box<Sent>) {
        let (now, core) = (self.core.now, &mut self.core);
        let Socket { server, conn, starts } = sent.socket;
        let instance = &core.fleet.servers[server];
        if !instance.alive() || instance.starts != starts || !instance.conns.contains_key(&conn) {
            if sent.order.is_some() {
                core.coverage.mark("order: lost with its connection");
            } else if instance.starts == starts && instance.alive() && is_change_of_merge(&sent.purpose, &sent.requests)
            {
                core.coverage.mark("merge: a delayed change finds its connection closed");
            }
            return;
        }
        if instance.hung(now) {
            // The leader gives up, and the instance still reads the requests.
            let at = instance.hung_until;
            return core.push(at, Event::Sent(sent));
        }
        let (keys, followed, was_primary) = (core.fleet.keys(server), instance.follows, instance.is_primary());
        let replies = core.fleet.execute(server, conn, &sent.requests, now);
        core.has_arrived(server, conn);
        if let Some(given) = &sent.order {
            let name = core.fleet.servers[server].name.clone();
            let (node, order) = (sent.task.node, &given.order);
            core.tell(&name, || {
                format!("is ordered by node {node}: {order}, answers {:?}", &replies[..replies.len() - 1])
            });
        }
        if is_change_of_merge(&sent.purpose, &sent.requests) {
            let name = core.fleet.servers[server].name.clone();
            core.tell(&name, || format!("gets from node {}: {:?}", sent.task.node, sent.requests));
        }
        match (sent.purpose, sent.order) {
            (Purpose::Orders(id), Some(given)) => core.fact(Fact::OrderDone {
                group: id.group,
                server,
                term: sent.task.term,
                run_id: given.process,
                order: given.order,
                was_primary,
                keys,
            }),
            (Purpose::Visit(visit), Some(given)) => {
                core.fact(Fact::VisitDone { group: visit.group, server, order: given.order, keys, followed })
            }
            (Purpose::Cleaning(group), _) => {
                for key in std::mem::take(&mut core.fleet.deleted) {
                    core.fact(Fact::KeyDeleted { group, server, key });
                }
            }
            (Purpose::Merges, Some(given)) => core.fact(Fact::MergeOrderDone(given.order)),
            _ => core.fleet.deleted.clear(),
        }
        if core.comes_from(sent.task.node, server) {
            let (ms, answer) = (core.delay(), sent.answer.with(Ok(replies)));
            let task = sent.task;
            core.after(ms, Event::TaskGoesOn { task, answer });
        }
    }
}

/// Whether these are the requests with which a merge changes the keys of its target.
fn is_change_of_merge(purpose: &Purpose, requests: &[Request]) -> bool {
    let is_change = |request: &Request| request[0] == "RESTORE" || request[0] == "UNLINK";
    matches!(purpose, Purpose::Merges) && requests[0][0] == "SELECT" && requests.iter().any(is_change)
}

/// By how much such requests are late. Some arrive after their leader has given up, and a later attempt has ended.
fn delay_of_change(core: &mut Core) -> u64 {
    if core.quiet || !core.chance.permille(LATE_CHANGES_PERMILLE) {
        return 0;
    }
    core.coverage.mark("merge: a change of keys is delayed");
    let longest_ms = *core.chance.pick(&[200, 3_000, 25_000]);
    core.chance.within(longest_ms / 2, longest_ms)
}

fn order_name(order: &Order) -> &'static str {
    match order {
        Order::Promote => "order: promote",
        Order::ReplicaOf { disconnect_clients: true, .. } => "order: follow, disconnect clients",
        Order::ReplicaOf { .. } => "order: follow",
        Order::Hold => "order: hold",
        Order::Pause { .. } => "order: pause",
        Order::Unpause => "order: unpause",
        Order::CloseClients => "order: disconnect clients",
        Order::BlockWrites { .. } => "order: block writes",
        Order::StepDown { .. } => "order: step down",
        Order::Yield { .. } => "order: fail over",
        Order::TakeBack => "order: take back",
        Order::Disconnect => "order: disconnect",
        Order::SaveFence(_) => "order: save the start fence",
        Order::Require { replicas: 0 } => "order: require no replica",
        Order::Require { .. } => "order: require replicas",
    }
}
