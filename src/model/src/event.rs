//! Pub/Sub events for subscribers. Only `sentinel::events` knows their wire format.

use std::sync::Arc;

use crate::{Address, Epoch, GroupId, GroupName, MyId, Revision, WriteLoss};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Event {
    /// Revision of the replicated state that caused the event. `None`: an observation of this node, not from the log.
    pub revision: Option<Revision>,
    /// The group of the event; `None` for events of the whole node.
    pub group: Option<GroupId>,
    pub kind: EventKind,
}

impl Event {
    /// Creates an event for a local observation that does not come from the Raft log.
    pub fn local(group: Option<GroupId>, kind: EventKind) -> Self {
        let revision = None;
        Self { revision, group, kind }
    }
}

/// The subject of an event, rendered as Sentinel's `%@`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum InstanceRef {
    /// `master <name> <ip> <port>`
    Primary { group: GroupName, address: Address },
    /// `slave <ip:port> <ip> <port> @ <name> <primary ip> <primary port>`
    Replica { group: GroupName, address: Address, primary: Address },
    /// `sentinel <id> <ip> <port> @ <name> <primary ip> <primary port>`
    Node { group: GroupName, my_id: MyId, host: Arc<str>, port: Arc<str>, primary: Address },
}

/// The type and payload of an event. Each variant's comment gives its Pub/Sub channel.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum EventKind {
    /// `+monitor`
    Monitor { primary: InstanceRef, quorum: u32 },
    /// `-monitor`
    Unmonitor(InstanceRef),
    /// `+reset-master`
    Reset(InstanceRef),
    /// `+set`
    Set {
        primary: InstanceRef,
        option: Arc<str>,
        /// New value; secrets are already masked.
        value: Arc<str>,
    },
    /// `+sdown`
    Down(InstanceRef),
    /// `-sdown`
    NotDown(InstanceRef),
    /// `+odown`
    Outage {
        primary: InstanceRef,
        /// Down votes.
        votes: u32,
        quorum: u32,
    },
    /// `-odown`
    OutageOver(InstanceRef),
    /// `+new-epoch`
    NewEpoch(Epoch),
    /// `+try-failover`
    TryFailover(InstanceRef),
    /// `+coordinated-failover`
    CoordinatedFailover(InstanceRef),
    /// `+elected-leader`
    ElectedLeader(InstanceRef),
    /// `+failover-state-select-slave`
    SelectReplica(InstanceRef),
    /// `-failover-abort-no-good-slave`
    AbortNoGoodReplica(InstanceRef),
    /// `+selected-slave`
    SelectedReplica(InstanceRef),
    /// `+failover-state-send-slaveof-noone`
    SendPromote(InstanceRef),
    /// `+failover-state-wait-promotion`
    WaitPromotion(InstanceRef),
    /// `-failover-abort-slave-timeout`
    AbortReplicaTimeout(InstanceRef),
    /// `-failover-abort-master-timeout`
    AbortPrimaryTimeout(InstanceRef),
    /// `+promoted-slave`
    Promoted(InstanceRef),
    /// `+failover-state-reconf-slaves`
    ReconfReplicas(InstanceRef),
    /// `+switch-master`
    Switch { group: GroupName, from: Address, to: Address },
    /// `+slave`
    Replica(InstanceRef),
    /// `+slave-reconf-sent`
    ReconfSent(InstanceRef),
    /// `+slave-reconf-inprog`
    ReconfInProgress(InstanceRef),
    /// `+slave-reconf-done`
    ReconfDone(InstanceRef),
    /// `-slave-reconf-sent-timeout`
    ReconfTimeout(InstanceRef),
    /// `+failover-end-for-timeout`
    FailoverEndForTimeout(InstanceRef),
    /// `+failover-end`
    FailoverEnd(InstanceRef),
    /// `+sentinel`
    NodeAdded(InstanceRef),
    /// `+sentinel-address-switch`
    NodeMoved {
        primary: InstanceRef,
        my_id: MyId,
        /// The node's new host.
        host: Arc<str>,
        /// The node's new port.
        port: Arc<str>,
    },
    /// `+reboot`
    Reboot(InstanceRef),
    /// `+unreadable`, `-unreadable` (cfgserver extension): a replica begins or ceases to reply `LOADING` or `MASTERDOWN`.
    Unreadable { instance: InstanceRef, is_over: bool },
    /// `+role-change` (`agrees`) or `-role-change`
    RoleChange {
        instance: InstanceRef,
        /// Whether the instance now reports `role:master`.
        to_primary: bool,
        /// Whether the new role matches the replicated state.
        agrees: bool,
    },
    /// `+convert-to-slave`
    ConvertToReplica(InstanceRef),
    /// `+fix-slave-config`
    FixReplica(InstanceRef),
    /// `+lost-writes`: an instance had, or may have had, unreplicated writes when it became a
    /// replica.
    LostWrites { instance: InstanceRef, loss: WriteLoss },
    /// `-script-error`: a script failed permanently, or could not be started.
    ScriptError {
        path: Arc<str>,
        /// The signal that killed the script; 0 for none, 99 if the process could not be spawned.
        signal: i32,
        /// Its exit code; 0 after a signal.
        code: i32,
    },
    /// `-script-timeout`: a script ran for too long and is killed.
    ScriptTimeout { path: Arc<str>, process: u32 },
    /// `+topology`: a pool's topology document, which proxies route by, has a new version. Not a
    /// Sentinel event.
    Topology { pool: Arc<str>, version: Revision },
    /// `+reads`: the set of replicas that may serve a pool's reads has changed.
    Reads {
        pool: Arc<str>,
        /// Version of the set of read replicas.
        version: Revision,
    },
    /// `+tilt` (this node stalled) or `-tilt`
    Tilt {
        /// `true` for `+tilt`, `false` for `-tilt`.
        entered: bool,
    },
}
