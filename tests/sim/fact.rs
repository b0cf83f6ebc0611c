//! What really happened, for invariants: they see the whole world, not what a node believes.

use std::sync::Arc;

use cfgserver_failover::planner::Order;
use cfgserver_maintenance::planned_work::Visit;
use cfgserver_model::{Address, Event, FailoverKind, GroupId, GroupName, NodeId, RunId, Term};
use cfgserver_protocol::{Write, WriteReply};
use cfgserver_state::{Command, CommandOutcome, State};

use crate::redis::{Continued, Index, Overwritten, Position};

/// Something that happened.
#[derive(Debug)]
pub(crate) enum Fact {
    /// A node has begun to pause a primary that may have been replaced.
    PrimaryPaused {
        node: NodeId,
    },
    /// An entry was committed, and what it did.
    Committed {
        command: Arc<Command>,
        outcome: CommandOutcome,
        before: Arc<State>,
        after: Arc<State>,
        events: Arc<Vec<Event>>,
        /// How long it took from the proposal, where that is known.
        took_ms: u64,
    },
    /// A leader proposes to open a failover.
    Opening {
        node: NodeId,
        group: GroupId,
        kind: FailoverKind,
        votes: u32,
        candidate: Address,
        /// Its process, as the leader knows it.
        run_id: RunId,
        /// The state that the leader had applied.
        applied: Arc<State>,
    },
    /// A leader decides that a failover waits for writes on a disk.
    WaitsForDisk {
        group: GroupId,
        /// The state that the leader had applied.
        applied: Arc<State>,
    },
    /// Planned work begins to move a primary.
    PlannedMove {
        group: GroupId,
        /// Of the leader that begins it.
        term: Term,
        /// Writes are held back meanwhile.
        coordinated: bool,
        /// The state that the leader had applied.
        applied: Arc<State>,
    },
    /// A leader wants another node to lead: it reaches more. No operator asked for it.
    HandsOver {
        node: NodeId,
        term: Term,
        /// Since when it leads.
        led_since: u64,
    },
    /// A leader wrote an order to a socket.
    OrderSent {
        node: NodeId,
        term: Term,
        group: GroupId,
        address: Address,
        run_id: RunId,
        order: Order,
        /// The instance that this one was told to copy before.
        source: Option<Address>,
        /// The same order once more, in its bare form: it was decided when it was given first.
        repeated: bool,
        /// The state that the leader had applied.
        applied: Arc<State>,
    },
    /// An instance carried an order out.
    OrderDone {
        group: GroupId,
        server: Index,
        /// Of the leader that gave it.
        term: Term,
        /// The process that it was meant for.
        run_id: RunId,
        order: Order,
        /// It was a primary before.
        was_primary: bool,
        /// Keys that it had before.
        keys: u64,
    },
    /// A leader wrote an order to an instance that is no member.
    VisitSent {
        visit: Visit,
        order: Order,
        /// The state that the leader had applied.
        applied: Arc<State>,
    },
    /// Such an instance carried it out.
    VisitDone {
        group: GroupId,
        server: Index,
        order: Order,
        /// What it had before: keys, and a primary.
        keys: u64,
        followed: Option<Address>,
    },
    /// A connection was told an address, by an answer or by an event.
    Told {
        client: usize,
        connection: u64,
        group: GroupName,
        from: Option<Address>,
        to: Address,
        /// It listens for switches already.
        subscribed: bool,
        /// In a list of all groups.
        listed: bool,
    },
    /// A subscription to switches was confirmed, and what came with the confirmation was told.
    Subscribed {
        client: usize,
        connection: u64,
        /// The state that the node had applied.
        applied: Arc<State>,
    },
    /// An operator asks for a write.
    Asked(Write),
    /// An operator was told that a write is done.
    Acknowledged {
        write: Write,
        reply: WriteReply,
    },
    /// A node judged an instance Down for its silence.
    Silent {
        node: NodeId,
        address: Address,
        /// When the first PING or connection attempt without a reply left the node.
        asked_at: u64,
        down_after_ms: u64,
        /// For how long since then the node itself stood still.
        stalled_ms: u64,
    },
    /// `cfgserver run` starts its instance as a primary.
    StartedAsPrimary {
        server: Index,
        /// When it began to ask.
        asked_at: u64,
    },
    Overwritten(Overwritten),
    /// An operator has sent `REPLICAOF` to an instance.
    ByHand {
        server: Index,
    },
    /// An instance that clients were told is the primary has accepted a write.
    WriteAccepted {
        server: Index,
    },
    /// Such an instance has replied `NOREPLICAS`.
    WriteRefused {
        server: Index,
        /// No message, order or commit is late in this world.
        is_calm: bool,
    },
    /// `WAIT` has counted this many replicas for a write.
    WriteConfirmed {
        server: Index,
        write: Position,
        replicas: u32,
    },
    /// A keeper, or a replica behind one, goes on in a stream.
    Continued(Continued),
    /// An instance accepted a write of a key through a proxy.
    KeyWritten {
        server: Index,
        key: usize,
        value: u64,
    },
    /// An instance has accepted the increment or the deletion of a counter through a proxy.
    KeyChanged {
        server: Index,
        key: usize,
        /// What the client found there.
        found: Option<u64>,
        value: Option<u64>,
    },
    /// A client has flushed an instance of a pool.
    KeysFlushed {
        server: Index,
    },
    /// An instance has carried out an order of a merge.
    MergeOrderDone(Order),
    /// A group has deleted a key after a split.
    KeyDeleted {
        group: GroupId,
        server: Index,
        key: usize,
    },
    /// A proxy hung up, or ended itself.
    ProxyEnded {
        name: &'static str,
        /// `None`: it ended itself.
        cause: Option<Cause>,
        why: String,
    },
}

/// Why a proxy hung up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Cause {
    /// What a node sent.
    Sent,
    /// The node said that it has not caught up.
    Loading,
    /// The node said that there is no such group.
    Unknown,
    /// It was not ready in time: a primary that it was told does not say that it is one.
    Late,
}
