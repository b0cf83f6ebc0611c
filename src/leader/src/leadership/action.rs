//! What the engine wants done, and what came of work on order connections, as values.

use std::sync::Arc;

use cfgserver_failover::planner::{LinkFault, Order, OrderFault};
use cfgserver_model::{Address, Group, GroupId, Host, InstanceInfo, RunId};
use cfgserver_state::Command;

use crate::messages::{WriteError, WriteReply};
use crate::planned_work::{CleanOrder, Visit};

/// Something that the driver is to do, in the order in which it comes. `R` is the way back to an operator.
#[derive(Debug, PartialEq, Eq)]
pub enum LeaderAction<R> {
    /// Put a command into the log. The result goes to [`LeaderEngine::proposed`](super::LeaderEngine::proposed).
    Propose {
        /// The group that it is about, as it was planned.
        group: Arc<Group>,
        command: Command,
    },
    /// Put a command of planned work into the log. Its result is not needed: the state shows it.
    Commit(Command),
    /// Open an order connection, and read INFO on it. The result goes to [`LeaderEngine::done`](super::LeaderEngine::done).
    Connect {
        /// Its name from now on.
        id: ConnectionId,
        /// The group, with the settings to log in with.
        group: Arc<Group>,
        /// An order of a failover waits for it: where no new connection is let in, the probe lends its own.
        may_borrow: bool,
    },
    /// Do a job on an open connection. The result goes to [`LeaderEngine::done`](super::LeaderEngine::done).
    Run { id: ConnectionId, job: Job },
    /// Close a connection. No job is under way on it.
    Close(ConnectionId),
    /// Resolve a host. If that is not where the member is, or the host is an IP address, also read INFO there. The result goes to
    /// [`LeaderEngine::looked`](super::LeaderEngine::looked).
    Look {
        /// The group that has the name.
        group: Arc<Group>,
        host: Host,
        /// The port behind it.
        port: u16,
        /// Where the member that has it is, by what is known.
        known: Option<Address>,
    },
    /// Do something at an instance that is no member. The result goes to [`LeaderEngine::visited`](super::LeaderEngine::visited).
    Visit(Visit),
    /// Delete keys that another group has. The result goes to [`LeaderEngine::cleaned`](super::LeaderEngine::cleaned).
    Clean(CleanOrder),
    /// Have the probe read INFO of all members of a group now.
    RefreshInfo(GroupId),
    Answer {
        reply: R,
        result: Result<WriteReply, WriteError>,
    },
    /// Refuse an operator's request for a reason that only holds while this node leads: without the lease the reply is
    /// [`WriteError::NoLeader`], because another node may know better.
    Refuse { reply: R, why: WriteError },
}

/// One order connection. A later one to the same instance has another serial.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ConnectionId {
    pub group: GroupId,
    pub address: Address,
    /// Unique in the leadership.
    pub serial: u64,
}

/// Whose connection the leader uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Owner {
    /// Its own.
    Leader,
    /// The probe has lent it, and waits for it.
    Probe,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Job {
    /// Read INFO again.
    Read,
    /// Give an order to the process with this run id.
    Order {
        /// To which process.
        run_id: RunId,
        order: Order,
    },
}

/// What came of work on an order connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum News {
    /// It was opened and INFO was read, or not.
    Opened(Result<InstanceInfo, LinkFault>),
    /// INFO was read again, or not.
    Read(Result<InstanceInfo, LinkFault>),
    /// An order was answered, or not. INFO after it, if it could be read.
    Answered(Result<Option<InstanceInfo>, OrderFault>),
}

impl News {
    /// Whether the connection is still of use. The driver drops one that is not.
    pub fn keeps_connection(&self) -> bool {
        match self {
            Self::Opened(result) | Self::Read(result) => result.is_ok(),
            Self::Answered(Ok(facts)) => facts.is_some(),
            Self::Answered(Err(fault)) => match fault {
                OrderFault::LeaseLost | OrderFault::Refused(_) => true,
                OrderFault::OtherProcess | OrderFault::Unreachable | OrderFault::Unknown => false,
            },
        }
    }
}
