//! The status of a node, and its view of the others.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

use cfgserver_model::access::Users;
use cfgserver_model::release::Release;
use cfgserver_model::{
    Address, CertificateExpiry, DurationMs, Group, GroupId, Histogram, Instant, MyId, NodeId, NodeOptions,
    NodeWarnings, Term,
};
use cfgserver_state::StateHeader;
use cfgserver_state::logins::Client;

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
    /// The port of `sentinel-listen`.
    pub sentinel_port: Option<u16>,
    /// Whether the node has taken that port.
    pub has_sentinel_port: bool,
    pub process_id: u32,
    /// Configuration file; empty when there is none.
    pub config_file: String,
    pub executable: String,
    /// Whether clients are forbidden to configure scripts.
    pub denies_scripts: bool,
    /// Whether remote clients are read-only until they authenticate with a password.
    pub protected: bool,
    /// Whether the node has `--protected no`.
    pub is_opened: bool,
    /// Whether the node runs as root.
    pub is_root: bool,
    /// Whether all ports of the node are on loopback addresses.
    pub listens_on_loopback: bool,
    /// The clients because of which a cluster from an earlier release is not closed yet.
    pub awaited_logins: Arc<Vec<Client>>,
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
    /// The groups that have switched without this node, by its own probes.
    pub missed_switches: Arc<BTreeMap<GroupId, MissedSwitch>>,
    /// The primaries whose writes this node has paused.
    pub paused_primaries: PausedPrimaries,
    /// Whether an operator has declared the silent nodes down, since this node last had a leader.
    pub has_released: bool,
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
    /// The options of this node, and those that its peers have last reported.
    pub node_options: BTreeMap<NodeId, NodeOptions>,
}

/// A switch that a node without a leader has inferred from the instances.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MissedSwitch {
    /// The recorded primary, which has been replaced.
    pub from: Address,
    /// The present primary, if the node has proof. It equals `from` if the switch was undone.
    pub to: Option<Address>,
    /// When `to` last changed.
    pub noticed_at: Instant,
}

pub type PausedPrimaries = Arc<BTreeMap<GroupId, PausedPrimary>>;

/// A primary that may have been replaced behind a network partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PausedPrimary {
    pub primary: Address,
    /// A replica that may have been promoted.
    pub missing: Address,
    pub since: Instant,
}

impl NodeStatus {
    /// Returns the pause of a group's recorded primary.
    pub fn paused_primary(&self, group: &Group) -> Option<&PausedPrimary> {
        self.paused_primaries.get(&group.id).filter(|paused| paused.primary == group.primary)
    }

    /// Returns the switch away from a group's recorded primary, if this node has missed one.
    pub fn missed_switch(&self, group: &Group) -> Option<&MissedSwitch> {
        let missed = self.missed_switches.get(&group.id);
        missed.filter(|missed| missed.from == group.primary)
    }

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
        if id == self.id { Some(Release::CURRENT) } else { self.peers.iter().find(is_peer)?.release }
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

    /// Returns whom the operator has chosen to trust without credentials, if anybody.
    pub fn opening(&self, header: &StateHeader) -> Option<&'static str> {
        if header.shared.protect_local {
            None
        } else if self.is_opened {
            Some("--protected no gives every client all rights of the user default")
        } else if header.shared.trusts_local {
            Some("protect-local is off, which gives every account on a node's host all rights of the user default")
        } else {
            None
        }
    }

    /// Whether the nodes are on several hosts.
    pub fn has_remote_peer(&self) -> bool {
        self.peers.iter().any(|peer| peer.is_remote)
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
    /// Whether the peer's requests come from another host. Its address does not tell, because a host can have several.
    pub is_remote: bool,
    /// Whether the peer has been unreachable for too long. For one that never answered, the time
    /// counts from when this node learned of it.
    pub down: bool,
    /// Whether the peer answers, but cannot connect to this node. Its votes do not arrive here.
    pub cannot_call: bool,
    /// The peer's cfgserver version; `None` until it has reported one.
    pub release: Option<Release>,
    /// Whether the peer is low on disk space.
    pub lacks_room: bool,
    /// Problems that the peer reports about itself.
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
            let status = NodeStatus { listen, protected, ..NodeStatus::default() };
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
        let off = closed.preview_rules(&UserName::default(), &[AclRule::new(b"off").unwrap()], &PermissiveVocabulary);
        closed.put(UserName::default(), off.unwrap());
        assert_eq!(exposure("0.0.0.0:1", false, &closed), None);
    }
}
