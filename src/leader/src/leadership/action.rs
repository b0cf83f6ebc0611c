//! The actions that the engine emits, and the results of jobs on order connections.

use std::sync::Arc;

use cfgserver_failover::planner::{Order, OrderFailure, OrderLinkError};
use cfgserver_maintenance::planned_work::{CleanupBatch, Visit};
use cfgserver_model::{Address, Group, GroupId, Host, InstanceInfo, RunId, StartRole};
use cfgserver_protocol::{WriteError, WriteReply};
use cfgserver_state::Command;

/// An action for the driver to carry out, in the order emitted. `R` is the handle for replying to
/// an operator.
#[derive(Debug, PartialEq, Eq)]
pub enum LeaderAction<R> {
    /// Proposes a command to the log. The result goes to
    /// [`LeaderEngine::on_proposal_result`](super::LeaderEngine::on_proposal_result).
    Propose {
        /// The affected group, as it was when the command was planned.
        group: Arc<Group>,
        command: Command,
    },
    /// Proposes a planned-work command to the log. The result is not reported back, since the state
    /// shows it.
    Commit(Command),
    /// Opens an order connection and reads INFO on it. The result goes to
    /// [`LeaderEngine::on_job_done`](super::LeaderEngine::on_job_done).
    Connect {
        /// The id of the new connection.
        id: ConnectionId,
        /// The group, whose configuration has the credentials.
        group: Arc<Group>,
        /// Whether the probe's connection may be borrowed if the instance accepts no new one. Set
        /// while a failover is open.
        may_borrow: bool,
    },
    /// Runs a job on an open connection. The result goes to
    /// [`LeaderEngine::on_job_done`](super::LeaderEngine::on_job_done).
    Run { id: ConnectionId, job: ConnectionJob },
    /// Closes a connection that has no job in flight.
    Close(ConnectionId),
    /// Resolves a host. Also reads INFO there if the result differs from the member's address, or
    /// the host is an IP address. The result goes to
    /// [`LeaderEngine::on_host_resolved`](super::LeaderEngine::on_host_resolved).
    Look {
        /// The group that uses the host name.
        group: Arc<Group>,
        host: Host,
        /// The instance's port.
        port: u16,
        /// The last known address of the member with this name.
        known: Option<Address>,
    },
    /// Polls or reconfigures a non-member instance. The result goes to
    /// [`LeaderEngine::on_visit_result`](super::LeaderEngine::on_visit_result).
    Visit(Visit),
    /// Deletes keys that belong to another group after a split. The result goes to
    /// [`LeaderEngine::on_cleanup_result`](super::LeaderEngine::on_cleanup_result).
    Clean(CleanupBatch),
    /// Makes the probe read INFO from all members of a group immediately.
    RefreshInfo(GroupId),
    /// Sends the result of a request to the operator.
    Answer { reply: R, result: Result<WriteReply, WriteError> },
    /// Refuses an operator's request for a reason that is only valid while this node is the leader.
    /// Without the lease the reply is [`WriteError::NoLeader`], because another node may have newer
    /// state.
    Refuse { reply: R, why: WriteError },
    /// Tells an instance its role. Like a refusal this needs the lease, or a former leader could start a second primary.
    Tell { reply: R, role: StartRole },
}

/// Identifies one order connection. A later connection to the same instance has a different serial.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ConnectionId {
    pub group: GroupId,
    pub address: Address,
    /// Unique within one leadership.
    pub serial: u64,
}

/// The owner of a connection that the leader uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConnectionOwner {
    /// The leader opened the connection itself.
    Leader,
    /// The connection is borrowed from the probe, which is waiting to get it back.
    Probe,
}

/// A job to run on an order connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ConnectionJob {
    /// Rereads INFO.
    Read,
    /// Sends an order to one specific process.
    Order {
        /// Run id of the target process.
        run_id: RunId,
        order: Order,
    },
}

/// The result of opening an order connection, or of running a job on it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ConnectionEvent {
    /// Result of opening the connection and reading INFO.
    Opened(Result<InstanceInfo, OrderLinkError>),
    /// Result of rereading INFO.
    Read(Result<InstanceInfo, OrderLinkError>),
    /// Result of an order, with the INFO after it if that could be read.
    Answered(Result<Option<InstanceInfo>, OrderFailure>),
}

impl ConnectionEvent {
    /// Whether the connection is still usable. If not, the driver drops it.
    pub fn keeps_connection(&self) -> bool {
        match self {
            Self::Opened(result) | Self::Read(result) => result.is_ok(),
            Self::Answered(Ok(info)) => info.is_some(),
            Self::Answered(Err(fault)) => match fault {
                OrderFailure::LeaseLost | OrderFailure::Refused(_) => true,
                OrderFailure::OtherProcess
                | OrderFailure::Unreachable
                | OrderFailure::Unknown
                | OrderFailure::Unsaved => false,
            },
        }
    }
}
