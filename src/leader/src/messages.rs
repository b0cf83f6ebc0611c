//! What the layers exchange: writes that only the leader can carry out, their replies and errors, and the status of a node.
//!
//! Writes and their replies travel between nodes: their names and fields are part of the format.

use std::net::{IpAddr, SocketAddr};

use cfgserver_model::access::Users;
use cfgserver_model::release::Release;
use cfgserver_model::{
    Address, Age, By, CertificateExpiry, Complaints, GroupName, Histogram, HostName, Instant, MyId, NodeId, Revision,
    Setting, Term,
};
use cfgserver_state::keepers::KeeperRequest;
use cfgserver_state::proxies::ProxyRequest;
use cfgserver_state::{Command, Outcome, Rejection};
use serde::{Deserialize, Serialize};

use crate::fleet::FleetRequest;
use crate::planned_work::PlannedRequest;
use crate::rollout::SettingsQuery;

/// Something only the leader can do. A follower forwards it, one hop.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Write {
    Command(Command),
    /// `SENTINEL REMOVE` right behind a lookup: one that was monitored after the client saw it stays. Between nodes it
    /// is a command with a condition, because older ones know only that.
    #[serde(skip)]
    RemoveSeen {
        name: GroupName,
        seen: Revision,
    },
    /// `SENTINEL FAILOVER`: the leader chooses the candidate.
    Failover {
        name: GroupName,
    },
    /// `SENTINEL FAILOVER` with COORDINATED or TO. A write of its own: a leader that does not know it must refuse it, not do
    /// the half that it knows.
    FailoverWith {
        name: GroupName,
        coordinated: bool,
        to: Option<Address>,
        /// ALLOW-OLD-DATA. A leader that does not know it refuses old data.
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
    /// `SENTINEL MONITOR` or `CFG MONITOR` of a host name: the leader finds out where that is.
    Monitor(Monitoring),
    /// `CFG EXPLAIN`: changes nothing; the leader knows the votes.
    Explain {
        name: GroupName,
    },
    /// `CFG PLAN` and `CFG APPLY`: the leader asks the instances of new groups.
    Fleet(Box<FleetRequest>),
    /// About proxies: changes nothing that is replicated.
    Proxies(Box<ProxyRequest>),
    /// About keepers: changes nothing that is replicated.
    Keeper(Box<KeeperRequest>),
    /// About planned work: the leader checks the instances.
    Planned(Box<PlannedRequest>),
    /// `CFG ROLLOUT` and `CFG CONFIG`: changes nothing; the leader asks the instances.
    RedisSettings(SettingsQuery),
}

/// On whose behalf a write is carried out. The default is the node itself.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Requester {
    /// The last change of users that was known when the write was permitted to a client. It is refused if users have changed
    /// since.
    pub users: Option<Revision>,
    /// By whom the write was asked for.
    pub by: By,
}

/// A group that is to be monitored by the host name of its primary.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Monitoring {
    pub name: GroupName,
    pub host: HostName,
    /// Its port, not 0.
    pub port: u16,
    /// Down votes that a failover asks for, at least 1.
    pub quorum: u32,
    pub settings: Vec<Setting>,
    /// It came as `CFG MONITOR`: the settings are those that the group is to have, not only to begin with.
    pub configures: bool,
}

impl Monitoring {
    /// The command, when the primary is at this IP address.
    pub fn at(self, ip: IpAddr) -> Command {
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
    /// As nodes of every version know it; and, for REMOVE, the revision at which the client saw the group.
    pub fn into_known(self) -> (Self, Option<Revision>) {
        match self {
            Self::RemoveSeen { name, seen } => (Self::Command(Command::Remove { name }), Some(seen)),
            known => (known, None),
        }
    }

    /// The group whose `+monitor` follows the reply on a connection that gets both. Sentinel publishes events while it
    /// carries out a request, and replies last; only MONITOR is answered first.
    pub fn monitors(&self) -> Option<&GroupName> {
        match self {
            Self::Command(Command::Monitor { name, .. }) => Some(name),
            Self::Monitor(monitoring) if !monitoring.configures => Some(&monitoring.name),
            _ => None,
        }
    }
}

/// A change of the cluster itself.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum AdminRequest {
    /// `CFG NODE ADD id host:port`
    AddNode {
        /// Its id; never used before.
        id: NodeId,
        /// `host:port` at which it waits, started with `--join`.
        address: String,
    },
    /// `CFG NODE REMOVE id`
    RemoveNode { id: NodeId },
    /// `CFG NODE MOVE id host:port`
    MoveNode {
        id: NodeId,
        /// `host:port` at which it runs now.
        address: String,
    },
    /// `CFG LEADER TRANSFER [id]`
    TransferLeader {
        /// The new leader; any caught-up voter when `None`.
        to: Option<NodeId>,
    },
}

/// A write that was carried out, and applied on this node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum WriteReply {
    /// The result of the replicated state.
    Outcome {
        /// Its answer; may be a rejection.
        outcome: Outcome,
        /// The state's revision after it.
        revision: Revision,
    },
    /// An order that needs no answer but that it was taken.
    Accepted,
    /// Lines for a person.
    Told(Vec<String>),
}

impl WriteReply {
    /// A document as JSON.
    pub fn document(document: &impl Serialize) -> Result<Self, WriteError> {
        let text = serde_json::to_string(document).map_err(|error| WriteError::Refused(error.to_string()))?;
        Ok(Self::Told(vec![text]))
    }

    /// Whether the replicated state has carried out a command.
    pub fn is_done(&self) -> bool {
        self.done_at().is_some()
    }

    /// The revision that a command has made, or found, if it was carried out.
    pub fn done_at(&self) -> Option<Revision> {
        match self {
            Self::Outcome {
                outcome: Outcome::Done { revision },
                ..
            } => Some(*revision),
            _ => None,
        }
    }

    /// Why the replicated state refused a command, if it did.
    pub fn rejection(&self) -> Option<&Rejection> {
        match self {
            Self::Outcome {
                outcome: Outcome::Rejected(rejection),
                ..
            } => Some(rejection),
            _ => None,
        }
    }
}

/// Why a write was not carried out, or why that is not known.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[serde(rename_all = "snake_case")]
pub enum WriteError {
    /// Nothing was done: the cluster has no leader, or it cannot be reached.
    #[error("no leader")]
    NoLeader,
    /// It may or may not have been done: the deadline passed, or the connection broke after it was sent.
    #[error("outcome unknown")]
    Unknown,
    /// FAILOVER: no replica may be promoted; per replica, why.
    #[error("no suitable replica to promote")]
    NoGoodReplica(Vec<(String, String)>),
    /// FAILOVER COORDINATED: the primary cannot take part; why, or nothing when its version says it.
    #[error("no suitable primary")]
    NoGoodPrimary(String),
    /// FAILOVER, RESET: a failover is in progress.
    #[error("failover already in progress")]
    InProgress,
    /// FAILOVER: no group of that name.
    #[error("no such group")]
    NoSuchGroup,
    /// MONITOR: the host name does not resolve, or none is taken.
    #[error("the host name cannot be resolved")]
    Unresolved,
    /// Refused, nothing was done; the text is for the client.
    #[error("{0}")]
    Refused(String),
    /// The same; the text begins with an error code of its own.
    #[error("{0}")]
    RefusedWithCode(String),
}

/// What a node does in Raft.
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

/// This node and its place in the cluster.
#[derive(Clone, Debug, Default)]
pub struct NodeStatus {
    pub id: NodeId,
    /// Its `SENTINEL MYID`.
    pub my_id: MyId,
    /// Its run id: another one at each start, 40 hex digits.
    pub run_id: String,
    /// Where it listens: `ip:port`.
    pub listen: String,
    pub process_id: u32,
    /// Configuration file; empty when there is none.
    pub config_file: String,
    pub executable: String,
    /// Clients may not set scripts.
    pub denies_scripts: bool,
    /// Clients on other machines may only read until they have logged in with a password.
    pub protected: bool,
    /// How long a change may wait for a leader.
    pub write_ms: Age,
    pub role: RaftRole,
    /// The leader, as far as it knows.
    pub leader: Option<NodeId>,
    pub term: Term,
    /// Index of the last applied entry; 0 when there is none.
    pub last_applied: u64,
    /// Index of the last entry in the log.
    pub last_log: u64,
    /// Milliseconds since a majority was known to be in contact with the leader: on the leader its own, on a
    /// follower the time since the leader's last message. `None`: never.
    pub contact_ms: Option<Age>,
    /// The other nodes, as far as this one knows them. Acks are known on the leader only.
    pub peers: Vec<PeerStatus>,
    /// Lookups may be answered: the node has applied the commit index that the first leader reported, or no leader has
    /// reported one for the grace period.
    pub ready: bool,
    /// Lookups are refused since this moment: the operator wants none answered while no majority is known to be in
    /// contact.
    pub out_of_contact: Option<Instant>,
    /// No majority is known to be in contact with a leader: the state may be old.
    pub cut_off: bool,
    /// This node has stalled lately and does not judge (`sentinel_tilt`), since this moment.
    pub stalled_since: Option<Instant>,
    /// How long instances took to answer PING, since the start.
    pub probe_latency: Histogram,
    /// When the process started.
    pub started: Instant,
    pub certificates: CertificateExpiry,
    /// Free space for the data directory, in bytes; `None` while it is not known.
    pub disk_free: Option<u64>,
    /// That is too little: it takes no changes of clients, or not even entries of the log.
    pub lacks_room: bool,
    pub complaints: Complaints,
}

impl NodeStatus {
    /// Whether it leads, with a majority: without one it can change nothing.
    pub fn leads(&self) -> bool {
        self.role == RaftRole::Leader && self.leader == Some(self.id)
    }

    /// Lookups are answered now.
    pub fn answers(&self) -> bool {
        self.ready && self.out_of_contact.is_none()
    }

    /// The version of a node's program, this one included; `None` while it has not reported one.
    pub fn release_of(&self, id: NodeId) -> Option<Release> {
        let is_peer = |peer: &&PeerStatus| peer.id == id;
        if id == self.id {
            Some(Release::THIS)
        } else {
            self.peers.iter().find(is_peer)?.release
        }
    }

    /// What clients on other machines may do without a password, as a warning: `None` while they cannot connect, or need one.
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

    /// Every other node has answered, or has been silent for too long.
    pub fn knows_peers(&self) -> bool {
        self.peers.iter().all(|peer| peer.contact_ms.is_some() || peer.down)
    }
}

/// Another node as this node sees it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PeerStatus {
    /// Its number.
    pub id: NodeId,
    /// Index of the last entry it is known to have; leader only.
    pub matched: Option<u64>,
    /// Milliseconds since its last message; `None`: never.
    pub contact_ms: Option<Age>,
    /// It has been silent for too long. A node that never answered has been silent since this node knows it.
    pub down: bool,
    /// The version of its program; `None` while it has not reported one.
    pub release: Option<Release>,
    /// Its disk has too little free space.
    pub lacks_room: bool,
    /// What it says of itself; nothing from versions before 0.4.0.
    pub complaints: Complaints,
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use cfgserver_model::access::{AnyVersion, Rule, UserName};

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
        let off = closed.after(&UserName::default(), &[Rule::new(b"off").unwrap()], &AnyVersion);
        closed.put(UserName::default(), off.unwrap());
        assert_eq!(exposure("0.0.0.0:1", false, &closed), None);
    }
}
