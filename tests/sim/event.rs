//! What comes at its time.

use std::sync::Arc;

use cfgserver_failover::detection::PingReply;
use cfgserver_failover::probing::ProbeRequest;
use cfgserver_model::resp::Reply;
use cfgserver_model::{Address, GroupId, InstanceInfo, NodeId, Term};
use cfgserver_protocol::{VoteAck, VoteReport, Write, WriteError, WriteReply};
use cfgserver_state::proxies::{ObservedProxy, ProxyUpdate};

use crate::clients::Step;
use crate::faults::{Fault, FaultKind};
use crate::node::{Answer as TaskAnswer, Sent, TaskId};
use crate::redis::Index;

/// What came of a connection attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reached {
    Open { server: Index, conn: u64 },
    Refused,
    TimedOut,
}

/// An open connection of a probe.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ProbeLink {
    pub(crate) node: NodeId,
    pub(crate) life: u32,
    pub(crate) group: GroupId,
    pub(crate) address: Address,
    pub(crate) attempt: u64,
    pub(crate) server: Index,
    pub(crate) conn: u64,
}

impl ProbeLink {
    /// An answer that comes back over it.
    pub(crate) fn answered(self, answer: ProbeAnswer) -> Event {
        Event::ProbeAnswered {
            node: self.node,
            life: self.life,
            group: self.group,
            address: self.address,
            attempt: self.attempt,
            answer,
        }
    }
}

/// Something that will have happened at its time.
#[derive(Debug)]
pub(crate) enum Event {
    // Instances.
    Replicate {
        who: Index,
        generation: u32,
    },
    /// A connection of a node was closed by the instance.
    ConnEnded {
        node: NodeId,
        life: u32,
        server: Index,
        conn: u64,
    },
    WriterTurn {
        group: usize,
    },
    /// A client's `WAIT` looks at the acknowledgements again.
    Waiting(crate::clients::Waiter),

    // Probes.
    ProbeWake {
        node: NodeId,
        life: u32,
        group: GroupId,
        address: Address,
        serial: u64,
    },
    ProbeConnected {
        node: NodeId,
        life: u32,
        group: GroupId,
        address: Address,
        attempt: u64,
        reached: Reached,
    },
    Pinged(ProbeLink),
    InfoAsked(ProbeLink),
    /// A request that changes the instance arrives.
    ProbeOrders(ProbeLink, ProbeRequest),
    ProbeAnswered {
        node: NodeId,
        life: u32,
        group: GroupId,
        address: Address,
        attempt: u64,
        answer: ProbeAnswer,
    },

    // Votes.
    VoterDue {
        node: NodeId,
        life: u32,
    },
    Report {
        to: NodeId,
        from: NodeId,
        life: u32,
        serial: u64,
        report: Box<VoteReport>,
    },
    Acked {
        node: NodeId,
        life: u32,
        serial: u64,
        ack: Option<VoteAck>,
    },

    // The leader.
    LeaderWake {
        node: NodeId,
        life: u32,
        term: Term,
    },
    HandedOver {
        node: NodeId,
        life: u32,
        term: Term,
    },

    /// A node sends the leader the proxies that it knows.
    ProxiesDue {
        node: NodeId,
        life: u32,
    },
    ProxiesSeen {
        to: NodeId,
        from: NodeId,
        proxies: Vec<ObservedProxy>,
    },
    /// A node asks the leader what it does not know.
    ProxiesAsked {
        to: NodeId,
        from: NodeId,
    },
    ProxiesTold {
        to: NodeId,
        news: Box<ProxyUpdate>,
    },
    /// Requests of a conversation arrive at an instance.
    Sent(Box<Sent>),
    /// Something that a conversation waits for has happened.
    TaskGoesOn {
        task: TaskId,
        answer: TaskAnswer,
    },

    /// A look at the change of the membership.
    ChangeLook {
        node: NodeId,
        life: u32,
        term: Term,
    },

    // Raft.
    TryCommit {
        term: Term,
    },
    Election {
        number: u64,
    },
    LearnLeader {
        node: NodeId,
        life: u32,
        term: Term,
        leader: NodeId,
    },
    Apply {
        node: NodeId,
        life: u32,
    },
    PartitionLook {
        node: NodeId,
        life: u32,
    },
    FeedTick {
        node: NodeId,
        life: u32,
    },
    Proposed {
        node: NodeId,
        life: u32,
        proposal: u64,
        result: Result<WriteReply, WriteError>,
    },
    ProposalLimit {
        node: NodeId,
        life: u32,
        proposal: u64,
    },

    // Clients.
    ClientTurn {
        client: usize,
        connection: u64,
    },
    OperatorTurn {
        operator: usize,
    },
    WriteAt {
        node: NodeId,
        life: u32,
        request: u64,
        from: NodeId,
        write: Box<Write>,
    },
    WriteDone {
        request: u64,
        result: Box<Result<(WriteReply, usize), WriteError>>,
    },
    WriteRetry {
        request: u64,
    },
    WriteLimit {
        request: u64,
    },
    Proxy {
        proxy: usize,
        connection: u64,
        step: Box<Step>,
    },

    /// An agent looks for news.
    AgentTurn {
        proxy: usize,
    },
    /// A client writes a key.
    KeyTurn,
    /// The operator looks at a pool that is merged and split in turn.
    ReshapeTurn,

    /// A keeper asks a node.
    KeeperTurn {
        who: Index,
        group: usize,
    },

    // The world.
    /// A fault that was drawn before the run. The fault model may postpone it.
    Accident(&'static FaultKind),
    Fault(Fault),
    NodeResumed {
        node: NodeId,
    },
    NodeStarts {
        node: NodeId,
    },
    ParentAsks(crate::clients::Parent),
    Quiet,
    Look,
}

/// What an instance answered to a probe.
#[derive(Debug)]
pub(crate) enum ProbeAnswer {
    /// The kernel of the instance has acknowledged all requests at this time.
    Acknowledged(u64),
    Ping(PingReply),
    Info(Arc<InstanceInfo>),
    /// The reply to any other request.
    Other(ProbeRequest, Reply),
}

impl Event {
    /// The node at which it happens: one that stands still comes to it later.
    pub(crate) fn node(&self) -> Option<NodeId> {
        match self {
            Self::ConnEnded { node, .. }
            | Self::ProbeWake { node, .. }
            | Self::ProbeConnected { node, .. }
            | Self::ProbeAnswered { node, .. }
            | Self::VoterDue { node, .. }
            | Self::Acked { node, .. }
            | Self::LeaderWake { node, .. }
            | Self::HandedOver { node, .. }
            | Self::ChangeLook { node, .. }
            | Self::LearnLeader { node, .. }
            | Self::Apply { node, .. }
            | Self::FeedTick { node, .. }
            | Self::PartitionLook { node, .. }
            | Self::Proposed { node, .. }
            | Self::ProposalLimit { node, .. }
            | Self::ProxiesDue { node, .. }
            | Self::TaskGoesOn { task: TaskId { node, .. }, .. }
            | Self::WriteAt { node, .. } => Some(*node),
            Self::Report { to, .. }
            | Self::ProxiesSeen { to, .. }
            | Self::ProxiesAsked { to, .. }
            | Self::ProxiesTold { to, .. } => Some(*to),
            _ => None,
        }
    }

    /// The life of the node for which it was meant.
    pub(crate) fn life(&self) -> Option<u32> {
        match self {
            Self::ConnEnded { life, .. }
            | Self::ProbeWake { life, .. }
            | Self::ProbeConnected { life, .. }
            | Self::ProbeAnswered { life, .. }
            | Self::VoterDue { life, .. }
            | Self::Acked { life, .. }
            | Self::LeaderWake { life, .. }
            | Self::HandedOver { life, .. }
            | Self::ChangeLook { life, .. }
            | Self::LearnLeader { life, .. }
            | Self::Apply { life, .. }
            | Self::FeedTick { life, .. }
            | Self::PartitionLook { life, .. }
            | Self::Proposed { life, .. }
            | Self::ProposalLimit { life, .. }
            | Self::ProxiesDue { life, .. }
            | Self::TaskGoesOn { task: TaskId { life, .. }, .. }
            | Self::WriteAt { life, .. } => Some(*life),
            _ => None,
        }
    }
}
