//! The output of the planner: plans, actions and orders.

use std::fmt;

use cfgserver_model::{Address, DurationMs, Host, HostName, InstanceInfo, Instant, NodeId, Role, RunId};
use cfgserver_state::Command;

use crate::planner::case::Case;

/// The next actions for a group, and when to plan again if nothing changes before.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FailoverPlan {
    /// Actions, in the order in which to start them.
    pub actions: Vec<Action>,
    pub wake_at: Option<Instant>,
    /// The cases of the rules that have decided about the primary: its problem first, then the remedy. Empty for a healthy group.
    pub cases: Vec<Case>,
    /// Describes a forbidden action that was planned and dropped. This is a planner bug and is
    /// logged as an error. The node keeps running, since the next leader would plan the same.
    pub defect: Option<String>,
}

/// An action for the executor of plans.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Propose a command for the log. At most one in a plan, and none while one is outstanding.
    Propose(Command),
    /// Send an order, on a connection on which `run_id` was read.
    Order { address: Address, run_id: RunId, order: Order },
    /// Open a connection for orders, and read INFO on it.
    OpenLink(Address),
    /// Read INFO again on an open order connection.
    ReadInfo(Address),
    /// Resolve a host name. If the result is not the address of the member, also read INFO there. Of an IP address, only read INFO.
    ResolveHost {
        host: Host,
        port: u16,
        /// The recorded address of the member with this name.
        known: Option<Address>,
    },
    /// Request INFO of all members from the probe.
    RefreshInfo,
    /// Hand leadership to a node that reaches a candidate.
    HandOver(NodeId),
}

/// An order to an instance. Idempotent: sending it twice has the same effect as once.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Order {
    /// Become a master, and close client connections, so that clients look up the primary again.
    Promote,
    /// Become a replica of `primary`.
    ReplicaOf {
        primary: Address,
        /// The primary's host name, if instances are configured with names instead of addresses.
        host: Option<HostName>,
        /// Close client connections, so that clients look up the primary again. For an instance that was a master.
        disconnect_clients: bool,
    },
    /// Stay a replica but stop replicating, until the bridge that will be the new source has caught
    /// up.
    Hold,
    /// Pause writes (`CLIENT PAUSE WRITE`, Redis 6.2 and later).
    Pause {
        /// Maximum duration of the pause.
        ms: DurationMs,
    },
    /// Resume writes.
    Unpause,
    /// Become a replica without a source before the candidate is promoted.
    ///
    /// Pointing at the candidate would not work yet: as a replica it would refuse the PSYNC, and
    /// the next attempt comes a second later. An attempt in progress could also be cut by the
    /// promotion closing connections, and Redis before 7.0 then does a full resync. The next
    /// [`Order::ReplicaOf`] sets the candidate as the source, and only that is written to the
    /// configuration file.
    StepDown { to: Address },
    /// Hand over the role with Redis's own `FAILOVER` (6.2), which pauses writes and waits for the
    /// candidate.
    Yield {
        to: Address,
        /// The host name that the candidate has announced to the primary, which then knows it by no other name.
        host: Option<HostName>,
        /// Timeout of the `FAILOVER` command.
        ms: DurationMs,
    },
    /// Become a master that accepts writes again: undoes `Pause`, `StepDown` and `Yield`.
    TakeBack,
    /// Become a replica of nobody, which sends no acknowledgements and accepts no writes. Keeps data, id and offset.
    Disconnect,
    /// Refuse writes without this many replicas (`min-replicas-to-write`).
    Require { replicas: u32 },
    /// Close the client connections of a former primary, so that clients look up the primary again.
    CloseClients,
    /// Pause the writes of a former primary that cannot be demoted yet (`CLIENT PAUSE WRITE`).
    BlockWrites {
        /// The pause ends by itself after this time.
        ms: DurationMs,
    },
    /// Save the configuration as that of a replica of nobody, and return to the present role, all in one step.
    SaveFence(ResumedRole),
}

/// The role that an instance has before and after it saves its start fence.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ResumedRole {
    Primary,
    Replica { primary: Address, host: Option<HostName> },
    Disconnected,
}

/// Whether an order that changes the role or the minimum also rewrites the configuration file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConfigFile {
    Rewrite,
    /// The file has a start fence, which a rewrite would remove, or another tool owns it.
    Keep,
}

impl ConfigFile {
    /// Returns what becomes of a file without a start fence.
    pub fn of(instance: &cfgserver_model::InstanceConnectInfo) -> Self {
        if instance.rewrites_config { Self::Rewrite } else { Self::Keep }
    }
}

impl Order {
    /// Whether the order is meant for instances that are already replicas. Other instances may hold
    /// unreplicated writes.
    pub fn is_for_replicas(&self) -> bool {
        let keeps_clients = matches!(self, Self::ReplicaOf { disconnect_clients, .. } if !disconnect_clients);
        keeps_clients || *self == Self::Hold
    }

    /// Whether the order closes the client connections of an instance that is not the primary.
    pub(crate) fn sends_clients_away(&self) -> bool {
        matches!(self, Self::CloseClients | Self::ReplicaOf { disconnect_clients: true, .. })
    }

    /// Whether INFO shows that the order took effect. Always false for orders whose effect INFO does not show.
    pub fn is_confirmed_by(&self, info: &InstanceInfo) -> bool {
        match self {
            Self::Promote => info.role == Role::Primary,
            Self::ReplicaOf { primary, host, .. } => {
                info.role == Role::Replica && follows(info, *primary, host.as_ref())
            }
            Self::Hold | Self::Disconnect | Self::StepDown { .. } => info.has_stepped_down(),
            Self::Yield { to, host, .. } => info.failing_over == Some(true) || follows(info, *to, host.as_ref()),
            Self::Pause { .. }
            | Self::Unpause
            | Self::TakeBack
            | Self::Require { .. }
            | Self::CloseClients
            | Self::BlockWrites { .. }
            | Self::SaveFence(_) => false,
        }
    }
}

impl fmt::Display for Order {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Promote => f.write_str("promote"),
            Self::ReplicaOf { primary, host, disconnect_clients } => {
                write!(f, "follow {primary}")?;
                if let Some(host) = host {
                    write!(f, " as {host}")?;
                }
                f.write_str(if *disconnect_clients { ", disconnect clients" } else { "" })
            }
            Self::Hold => f.write_str("hold"),
            Self::Pause { ms } => write!(f, "pause writes {ms} ms"),
            Self::Unpause => f.write_str("unpause"),
            Self::StepDown { to } => write!(f, "step down for {to}"),
            Self::Yield { to, host: None, ms } => write!(f, "fail over to {to} within {ms} ms"),
            Self::Yield { to, host: Some(host), ms } => write!(f, "fail over to {to} as {host} within {ms} ms"),
            Self::TakeBack => f.write_str("take back"),
            Self::Disconnect => f.write_str("disconnect from the primary"),
            Self::Require { replicas } => write!(f, "set min-replicas-to-write {replicas}"),
            Self::CloseClients => f.write_str("disconnect clients"),
            Self::BlockWrites { ms } => write!(f, "block writes {ms} ms"),
            Self::SaveFence(_) => f.write_str("save the start fence"),
        }
    }
}

fn follows(info: &InstanceInfo, primary: Address, host: Option<&HostName>) -> bool {
    let same_host = |host: &HostName| host.as_str().eq_ignore_ascii_case(&info.primary_host);
    let by_name = host.is_some_and(same_host) && info.primary_port == primary.port;
    // `canonicalize_info` sets `info.primary` to the primary for a replica that is linked to the keeper.
    by_name || info.is_replicaof(primary) || info.primary == Some(primary)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn a_failover_of_redis_itself_is_recognised_by_its_state_or_by_the_host_name() {
        let order = Order::Yield { to: "10.0.0.2:6379".parse().unwrap(), host: HostName::new("redis-b").ok(), ms: 70 };
        let mut info = cfgserver_model::replies::parse_info(b"role:slave\r\nrun_id:a\r\n").unwrap();
        (info.primary_host, info.primary_port) = ("Redis-B".to_owned(), 6379);
        assert!(order.is_confirmed_by(&info));
        info.primary_port = 6380;
        assert!(!order.is_confirmed_by(&info));
    }
}
