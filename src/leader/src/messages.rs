//! Messages between the API, the leader and consensus: leader-only writes, their replies and
//! errors, and node status.
//!
//! Writes and their replies are sent between nodes, so their names and fields are part of the wire
//! format.

use std::net::{IpAddr, SocketAddr};

use cfgserver_model::StartReport;
use cfgserver_model::access::Users;
use cfgserver_model::release::Release;
use cfgserver_model::{
    Address, CertificateExpiry, DurationMs, GroupName, Histogram, HostName, Instant, MyId, NodeId, NodeWarnings,
    RequestedBy, Revision, Setting, Term,
};
use cfgserver_state::keepers::KeeperRequest;
use cfgserver_state::proxies::ProxyRequest;
use cfgserver_state::{Command, CommandOutcome, Rejection};
use serde::{Deserialize, Serialize};

use crate::fleet::FleetRequest;
use crate::planned_work::PlannedRequest;
use crate::rollout::SettingsQuery;

/// A request that only the leader can carry out. A follower forwards it, at most one hop.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Write {
    Command(Command),
    /// `SENTINEL REMOVE` directly after a lookup. A group that was created after that lookup is not
    /// removed. Between nodes it is sent as a conditional command, the only form that older nodes
    /// understand.
    #[serde(skip)]
    RemoveSeen {
        name: GroupName,
        seen: Revision,
    },
    /// `SENTINEL FAILOVER`: the leader chooses the candidate.
    Failover {
        name: GroupName,
    },
    /// `SENTINEL FAILOVER` with `COORDINATED` or `TO`. A separate variant, so that an older leader
    /// rejects the request instead of ignoring the options.
    FailoverWith {
        name: GroupName,
        coordinated: bool,
        to: Option<Address>,
        /// `ALLOW-OLD-DATA`. An older leader ignores it, and so refuses to promote stale data.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        old_data: bool,
    },
    /// `SENTINEL RESET`: the leader knows which replicas are unreachable.
    Reset {
        /// Glob over group names.
        pattern: Vec<u8>,
    },
    /// `CFG`: membership and leadership.
    Admin(AdminRequest),
    /// `SENTINEL MONITOR` or `CFG MONITOR` with a host name, which the leader resolves.
    Monitor(MonitorByHostName),
    /// `CFG EXPLAIN`. Read-only, but only the leader has the votes.
    Explain {
        name: GroupName,
    },
    /// `CFG PLAN` and `CFG APPLY`. The leader queries the instances of new groups.
    Fleet(Box<FleetRequest>),
    /// A request about proxies. Changes no replicated state.
    Proxies(Box<ProxyRequest>),
    /// A request about keepers. Changes no replicated state.
    Keeper(Box<KeeperRequest>),
    /// A request about planned work. The leader runs the preflight checks.
    Planned(Box<PlannedRequest>),
    /// `CFG ROLLOUT` and `CFG CONFIG`. Read-only; the leader queries the instances.
    RedisSettings(SettingsQuery),
    /// `CFG START`: an instance asks for its role. The reply is a [`StartRole`](cfgserver_model::StartRole) as JSON, or the result of
    /// opening a failover.
    Start {
        name: GroupName,
        report: Box<StartReport>,
    },
}

/// The client on whose behalf a write is carried out. The default is the node itself.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Requester {
    /// Revision of the last change to users when the write was authorized. The write is refused if
    /// users have changed since.
    pub users: Option<Revision>,
    /// The author of the write.
    pub by: RequestedBy,
}

/// A request to monitor a group whose primary is given by host name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MonitorByHostName {
    pub name: GroupName,
    pub host: HostName,
    /// The primary's port; never 0.
    pub port: u16,
    /// Number of Down votes that a failover requires; at least 1.
    pub quorum: u32,
    pub settings: Vec<Setting>,
    /// Whether the request came as `CFG MONITOR`, whose settings also apply to an existing group
    /// instead of only being initial values.
    pub configures: bool,
}

impl MonitorByHostName {
    /// Converts the request into a command, with the primary resolved to `ip`.
    pub fn into_command(self, ip: IpAddr) -> Command {
        let primary = Address {
            ip: ip.to_canonical(),
            port: self.port,
        };
        let Self {
            name, quorum, settings, ..
        } = self;
        let host = Some(self.host);
        if self.configures {
            Command::Configure {
                name,
                primary,
                host,
                quorum,
                settings,
            }
        } else {
            Command::Monitor {
                name,
                primary,
                host,
                quorum,
                settings,
            }
        }
    }
}

impl Write {
    /// Converts the write to a form that nodes of every version understand. For `REMOVE`, also
    /// returns the revision at which the client saw the group.
    pub fn into_wire_form(self) -> (Self, Option<Revision>) {
        match self {
            Self::RemoveSeen { name, seen } => (Self::Command(Command::Remove { name }), Some(seen)),
            known => (known, None),
        }
    }

    /// Returns the group whose `+monitor` event must be sent after the reply, on a connection that
    /// gets both. Sentinel normally publishes a request's events before its reply; only `MONITOR`
    /// is answered first.
    pub fn monitors(&self) -> Option<&GroupName> {
        match self {
            Self::Command(Command::Monitor { name, .. }) => Some(name),
            Self::Monitor(monitoring) if !monitoring.configures => Some(&monitoring.name),
            _ => None,
        }
    }
}

/// A change to the cfgserver cluster's own membership or leadership.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum AdminRequest {
    /// `CFG NODE ADD id host:port`
    AddNode {
        /// The new node's id, which must never have been used before.
        id: NodeId,
        /// The `host:port` at which the node, started with `--join`, is waiting.
        address: String,
    },
    /// `CFG NODE REMOVE id`
    RemoveNode { id: NodeId },
    /// `CFG NODE MOVE id host:port`
    MoveNode {
        id: NodeId,
        /// The node's new `host:port`.
        address: String,
    },
    /// `CFG LEADER TRANSFER [id]`
    TransferLeader {
        /// The new leader; any caught-up voter when `None`.
        to: Option<NodeId>,
    },
}

/// The reply to a write that was carried out, and applied on this node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum WriteReply {
    /// The result of applying a command to the replicated state.
    Outcome {
        /// The state machine's result, which may be a rejection.
        outcome: CommandOutcome,
        /// The state's revision after the command.
        revision: Revision,
    },
    /// The request was accepted, and has no further result.
    Accepted,
    /// Lines of text, or a single JSON document.
    Told(Vec<String>),
}

impl WriteReply {
    /// Builds a reply that holds `document` as JSON.
    pub fn document(document: &impl Serialize) -> Result<Self, WriteError> {
        let text = serde_json::to_string(document).map_err(|error| WriteError::Refused(error.to_string()))?;
        Ok(Self::Told(vec![text]))
    }

    /// Whether the reply is that of a command which the state machine accepted.
    pub fn is_done(&self) -> bool {
        self.done_at().is_some()
    }

    /// Returns the revision that an accepted command produced, or found already in place.
    pub fn done_at(&self) -> Option<Revision> {
        match self {
            Self::Outcome {
                outcome: CommandOutcome::Done { revision },
                ..
            } => Some(*revision),
            _ => None,
        }
    }

    /// Returns why the state machine rejected the command, if it did.
    pub fn rejection(&self) -> Option<&Rejection> {
        match self {
            Self::Outcome {
                outcome: CommandOutcome::Rejected(rejection),
                ..
            } => Some(rejection),
            _ => None,
        }
    }
}

/// Why a write failed, or why its outcome is unknown.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[serde(rename_all = "snake_case")]
pub enum WriteError {
    /// Nothing was done: the cluster has no leader, or it cannot be reached.
    #[error("no leader")]
    NoLeader,
    /// The write may or may not have been applied: it timed out, or the connection broke after it
    /// was sent.
    #[error("outcome unknown")]
    Unknown,
    /// `FAILOVER`: no replica is eligible for promotion. Holds each replica's address and reason.
    #[error("no suitable replica to promote")]
    NoGoodReplica(Vec<(String, String)>),
    /// `FAILOVER COORDINATED`: the primary cannot take part. Holds the reason, which is empty if
    /// its Redis version is too old.
    #[error("no suitable primary")]
    NoGoodPrimary(String),
    /// FAILOVER, RESET: a failover is in progress.
    #[error("failover already in progress")]
    InProgress,
    /// FAILOVER: no group of that name.
    #[error("no such group")]
    NoSuchGroup,
    /// `MONITOR`: the host name does not resolve, or host name resolution is disabled.
    #[error("the host name cannot be resolved")]
    Unresolved,
    /// The write was refused and nothing changed. Holds the message for the client.
    #[error("{0}")]
    Refused(String),
    /// Like `Refused`, but the message starts with its own error code.
    #[error("{0}")]
    RefusedWithCode(String),
}

/// A node's role in Raft.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum RaftRole {
    Leader,
    /// Follows a leader, or waits for one.
    #[default]
    Follower,
    Candidate,
    /// Receives the log without a vote.
    Learner,
}

/// Status of this node, and its view of the cluster.
#[derive(Clone, Debug, Default)]
pub struct NodeStatus {
    pub id: NodeId,
    /// The id returned by `SENTINEL MYID`.
    pub my_id: MyId,
    /// The node's run id: 40 hex digits, new at each start.
    pub run_id: String,
    /// The listen address, as `ip:port`.
    pub listen: String,
    pub process_id: u32,
    /// Configuration file; empty when there is none.
    pub config_file: String,
    pub executable: String,
    /// Whether clients are forbidden to configure scripts.
    pub denies_scripts: bool,
    /// Whether remote clients are read-only until they authenticate with a password.
    pub protected: bool,
    /// How long a write may wait for a leader.
    pub write_ms: DurationMs,
    pub role: RaftRole,
    /// The current leader, if this node knows one.
    pub leader: Option<NodeId>,
    pub term: Term,
    /// Whether this node is Raft's leader, but may send no orders right now.
    pub lacks_lease: bool,
    /// Index of the last applied entry; 0 when there is none.
    pub last_applied: u64,
    /// Index of the last entry in the log.
    pub last_log: u64,
    /// Milliseconds since the leader was last known to be in contact with a majority. On a
    /// follower, this is the time since the leader's last message. `None` if never.
    pub contact_ms: Option<DurationMs>,
    /// The other nodes, as far as this one knows them. Acks are known on the leader only.
    pub peers: Vec<PeerStatus>,
    /// Whether the node is ready for lookups: it has applied the commit index that the first leader
    /// reported, or no leader has reported one within the grace period.
    pub ready: bool,
    /// Since when lookups have been refused, because the node is configured not to answer without
    /// contact to a majority.
    pub out_of_contact: Option<Instant>,
    /// Whether the node knows of no leader with a majority, so that its state may be stale.
    pub cut_off: bool,
    /// Since when this node has withheld verdicts after a recent stall (`sentinel_tilt`).
    pub stalled_since: Option<Instant>,
    /// Latency of the instances' PING replies since this node started.
    pub probe_latency: Histogram,
    /// When the process started.
    pub started: Instant,
    pub certificates: CertificateExpiry,
    /// Free space for the data directory, in bytes; `None` while unknown.
    pub disk_free: Option<u64>,
    /// Whether disk space is too low, so that the node refuses client writes, or even log entries.
    pub lacks_room: bool,
    pub complaints: NodeWarnings,
}

impl NodeStatus {
    /// Whether this node is the leader and has a majority, without which it can change nothing.
    pub fn leads(&self) -> bool {
        self.role == RaftRole::Leader && self.leader == Some(self.id)
    }

    /// Whether this node currently answers lookups.
    pub fn answers(&self) -> bool {
        self.ready && self.out_of_contact.is_none()
    }

    /// Returns the cfgserver version of a node, including this one; `None` until it has reported
    /// one.
    pub fn release_of(&self, id: NodeId) -> Option<Release> {
        let is_peer = |peer: &&PeerStatus| peer.id == id;
        if id == self.id {
            Some(Release::CURRENT)
        } else {
            self.peers.iter().find(is_peer)?.release
        }
    }

    /// Returns a warning about what remote clients may do without a password. `None` if they cannot
    /// connect or must authenticate.
    pub fn exposure(&self, users: &Users) -> Option<&'static str> {
        let listen = self.listen.parse::<SocketAddr>();
        let is_reachable = listen.is_ok_and(|listen| !listen.ip().to_canonical().is_loopback());
        if !is_reachable || !users.default_user().is_open() {
            return None;
        }
        Some(if self.protected {
            "clients on other machines can read without a password"
        } else {
            "clients on other machines can do all that the user 'default' may do, without a password"
        })
    }

    /// Whether every peer has either answered or been marked down.
    pub fn knows_peers(&self) -> bool {
        self.peers.iter().all(|peer| peer.contact_ms.is_some() || peer.down)
    }
}

/// Another node as this node sees it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PeerStatus {
    /// The peer's node id.
    pub id: NodeId,
    /// Index of the last log entry that the peer is known to have. Set on the leader only.
    pub matched: Option<u64>,
    /// Milliseconds since the peer's last message; `None` if it never sent one.
    pub contact_ms: Option<DurationMs>,
    /// Whether the peer has been unreachable for too long. For one that never answered, the time
    /// counts from when this node learned of it.
    pub down: bool,
    /// Whether the peer answers, but cannot connect to this node. Its votes do not arrive here.
    pub cannot_call: bool,
    /// The peer's cfgserver version; `None` until it has reported one.
    pub release: Option<Release>,
    /// Whether the peer is low on disk space.
    pub lacks_room: bool,
    /// Problems that the peer reports about itself. Empty for versions before 0.4.0.
    pub complaints: NodeWarnings,
    /// Whether the peer is in protected mode; `None` until it has reported that.
    pub protected: Option<bool>,
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use cfgserver_model::access::{AclRule, PermissiveVocabulary, UserName};

    use super::*;

    #[test]
    fn a_port_is_exposed_to_other_machines_as_long_as_no_password_is_needed() {
        let exposure = |listen: &str, protected, users: &Users| {
            let listen = listen.to_owned();
            let status = NodeStatus {
                listen,
                protected,
                ..NodeStatus::default()
            };
            status.exposure(users).map(|warning| warning.contains("can read"))
        };
        let open = Users::default();
        for (listen, exposed) in [
            ("127.0.0.1:1", None),
            ("[::1]:1", None),
            ("0.0.0.0:1", Some(false)),
            ("10.0.0.1:1", Some(false)),
            ("[::]:1", Some(false)),
        ] {
            assert_eq!(exposure(listen, false, &open), exposed, "{listen}");
        }
        assert_eq!(exposure("0.0.0.0:1", true, &open), Some(true));
        let mut closed = Users::default();
        let off = closed.preview_rules(
            &UserName::default(),
            &[AclRule::new(b"off").unwrap()],
            &PermissiveVocabulary,
        );
        closed.put(UserName::default(), off.unwrap());
        assert_eq!(exposure("0.0.0.0:1", false, &closed), None);
    }
}
