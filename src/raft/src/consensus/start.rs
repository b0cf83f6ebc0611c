//! Starts a Raft node from its data directory.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use cfgserver_io::clock::Clock;
use cfgserver_io::runtime::Runtime;
use cfgserver_io::tasks::Tasks;
use cfgserver_io::tls::TlsClient;
use cfgserver_io::watch;
use cfgserver_model::{InitialDefaults, Node, NodeId, NodeProtection, NodeRole, NodeWarnings};
use tracing::{info, warn};

use super::elections::{Elections, restart_vote_delay};
use super::feed::{ApplyFeed, ApplySink};
use super::handle::RaftHandle;
use super::handover::Handovers;
use super::identity::{MembershipOrigin, NodeIdentity};
use super::leader_api::Leadership;
use super::log::LogStore;
use super::network::{NetworkFactory, RaftMetricsCell};
use super::preflight;
use super::sequences::{GroupNameLocks, RemovalTrackingSink};
use super::service::RaftService;
use super::shared::{ClusterJoinMode, ConsensusCore, Contacts};
use super::state_machine::{StateMachine, StoredStateMachine};
use super::stored_node::StoredNode;
use super::tuning::Tuning;
use super::types::RaftNode;
use crate::peers::{Acceptor, LinkParts, Links, LocalPeerIdentity, PeerNames, Secret};
use crate::storage::{MetaKey, Store};

/// Configuration and dependencies for starting a Raft node.
pub struct StartOptions {
    pub node_id: NodeId,
    /// The `host:port` at which peers and clients reach this node. A node that bootstraps with `--peers` uses its own
    /// entry there instead.
    pub advertise: String,
    /// How the node bootstraps or joins a cluster. Applies only to an empty data directory.
    pub bootstrap: RaftBootstrap,
    pub store: Arc<dyn Store>,
    /// Random id of the data directory; generated if `None`. Used only when the directory is new.
    pub incarnation: Option<String>,
    pub clock: Clock,
    pub tasks: Tasks,
    pub sink: Arc<dyn ApplySink>,
    pub secret: Option<Secret>,
    /// How to connect to other nodes by TLS; `None` for plain connections.
    pub tls: Option<TlsClient>,
    pub tuning: Tuning,
    pub protection: NodeProtection,
    /// The defaults for a cluster that this node bootstraps; `None` for the recommended ones.
    pub initial_defaults: Option<InitialDefaults>,
}

/// How an empty Raft node bootstraps or joins a cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RaftBootstrap {
    /// Bootstraps a single-node cluster.
    Alone,
    /// Bootstraps a cluster with these nodes, including itself.
    Peers(BTreeMap<NodeId, String>),
    /// Waits to be added; the address is a node of the cluster.
    Join(String),
}

#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error("the data directory cannot be read: {0}")]
    Store(#[from] io::Error),
    /// The data directory belongs to another node.
    #[error(
        "the data directory belongs to node {found}, not to node {asked}: start it with that node id, or choose another directory"
    )]
    OtherNode { found: NodeId, asked: NodeId },
    /// `--peers` does not name this node.
    #[error("--peers does not contain this node's own id, {0}")]
    NotAPeer(NodeId),
    /// A peer is not on loopback, and no cluster secret is set.
    #[error("a cluster that spans machines needs a cluster secret: {0} is not on this machine")]
    NoSecret(String),
    /// The node's data or start options conflict with its cluster.
    #[error("{0}")]
    Refused(String),
    #[error("cannot start raft: {0}")]
    Raft(String),
}

/// Starts a Raft node. The acceptor must be served before a multi-node cluster can form.
/// [`RaftHandle::failed`] reports later failures.
pub async fn start(options: StartOptions) -> Result<(RaftHandle, Acceptor), StartError> {
    let stored = StoredNode::load(options.store.as_ref())?;
    let (waiting, advertise) = match stored {
        Some(_) => (ClusterJoinMode::Join, options.advertise.clone()),
        None => read_formation(&options)?,
    };
    let identity = own_identity(&options).await?;
    let runtime = Runtime::start("cfgserver-raft")?;
    let tasks = options.tasks.child();
    let local = LocalPeerIdentity::new(
        options.node_id,
        identity.incarnation.clone(),
        options.secret.clone(),
        identity.cluster.clone(),
    );
    local.set_trust_in_all_accounts(options.protection.explicit == Some(false));
    let local = Arc::new(local);
    let links = Links::new(LinkParts {
        presences: crate::peers::PeerPresences::new(options.clock.now()),
        local: local.clone(),
        clock: options.clock,
        tasks: tasks.clone(),
        runtime: runtime.handle().clone(),
        round_trip: options.tuning.round_trip,
        tls: options.tls.clone(),
        names: PeerNames::default(),
    });
    let node = Node {
        address: advertise,
        incarnation: identity.incarnation.clone(),
        my_id: identity.my_id.clone(),
        role: NodeRole::Learner,
        labels: BTreeMap::new(),
    };
    let loaded = StoredStateMachine::from(options.store.as_ref())?;
    let members = loaded.members();
    if members.len() > 1 {
        need_secret(&options, members.iter())?;
    }
    match &stored {
        Some(stored) => preflight::check_stored_node(&options, &links, stored).await?,
        None => preflight::check_new_node(&options, &links).await?,
    }
    let now = options.clock.now();
    let lately = Arc::new(Mutex::default());
    let noting = RemovalTrackingSink {
        sink: options.sink.clone(),
        lately: lately.clone(),
        clock: options.clock,
        before: Mutex::default(),
    };
    let feed = Arc::new(ApplyFeed::start(Arc::new(noting), loaded.state.clone(), loaded.index(), now));
    let round_trip = options.tuning.round_trip;
    let has_promised = options.store.get(MetaKey::Vote)?.is_some() && members.len() > 1;
    let bound = has_promised.then(|| restart_vote_delay(identity.round_trip(), round_trip));
    let bound_ms = bound.map_or(0, |bound| bound.as_millis() as u64);
    let elections = Arc::new(Elections::new(options.node_id, now.plus(bound_ms)));
    let log = LogStore::new(options.store.clone());
    let durable = log.durable()?;
    let machine = StateMachine::new(options.store.clone(), loaded, feed.clone(), options.clock)?;
    let pulse = machine.pulse();
    let raft = start_raft(&options, &runtime, &links, machine, elections.clone(), log).await?;
    let core = Arc::new(ConsensusCore {
        me: options.node_id,
        node,
        local: local.clone(),
        links,
        raft,
        store: options.store.clone(),
        feed,
        clock: options.clock,
        tasks: tasks.clone(),
        runtime,
        join_mode: waiting,
        round_trip,
        write_timeout: Duration::from_millis(options.tuning.write_ms),
        identity: tokio::sync::Mutex::new(identity),
        leader_api: OnceLock::new(),
        opinion_source: OnceLock::new(),
        leadership: watch::Sender::new(Leadership::default()),
        failure: watch::Sender::new(None),
        contacts: Contacts::default(),
        elections,
        durable,
        incoming: Mutex::default(),
        changing: tokio::sync::Mutex::new(()),
        complaints: Mutex::default(),
        options: OnceLock::new(),
        logins: Mutex::default(),
        members_by: Mutex::default(),
        handovers: Handovers::default(),
        protection: options.protection,
        agreed_defaults: Mutex::new(options.initial_defaults.clone().unwrap_or_else(InitialDefaults::recommended)),
        initial_defaults: options.initial_defaults,
        recent_names: lately,
        name_locks: GroupNameLocks::default(),
    });
    core.spawn_monitors(pulse);
    begin(&core).await?;
    let service = Arc::new(RaftService(core.clone()));
    let acceptor = Acceptor::new(local, service, core.runtime.handle().clone(), tasks);
    Ok((RaftHandle { core }, acceptor))
}

fn read_formation(options: &StartOptions) -> Result<(ClusterJoinMode, String), StartError> {
    let advertise = options.advertise.clone();
    match &options.bootstrap {
        RaftBootstrap::Alone => Ok((ClusterJoinMode::Alone, advertise)),
        RaftBootstrap::Join(address) => {
            need_secret(options, [address].into_iter())?;
            Ok((ClusterJoinMode::Join, advertise))
        }
        RaftBootstrap::Peers(peers) => {
            let own = peers.get(&options.node_id).ok_or(StartError::NotAPeer(options.node_id))?;
            if peers.len() == 1 {
                return Ok((ClusterJoinMode::Alone, own.clone()));
            }
            need_secret(options, peers.values())?;
            Ok((ClusterJoinMode::Bootstrap(peers.clone()), own.clone()))
        }
    }
}

/// Rejects non-loopback peers if no cluster secret is set.
fn need_secret<'a>(options: &StartOptions, mut nodes: impl Iterator<Item = &'a String>) -> Result<(), StartError> {
    let far = nodes.find(|address| !is_loopback(address));
    match far.filter(|_| options.secret.is_none()) {
        Some(far) => Err(StartError::NoSecret(far.clone())),
        None => Ok(()),
    }
}

fn is_loopback(address: &str) -> bool {
    match address.parse::<SocketAddr>() {
        Ok(address) => address.ip().to_canonical().is_loopback(),
        Err(_) => address.rsplit_once(':').is_some_and(|(host, _)| host == "localhost"),
    }
}

async fn own_identity(options: &StartOptions) -> Result<NodeIdentity, StartError> {
    let round_trip = options.tuning.round_trip;
    match NodeIdentity::load(options.store.as_ref())? {
        Some(identity) if identity.node_id == options.node_id => {
            if identity.round_trip() >= round_trip {
                return Ok(identity);
            }
            // Persist the longer round trip before granting a lease based on it, so that the lease survives a restart.
            let longer = identity.with_round_trip(round_trip);
            longer.save(options.store.as_ref()).await?;
            Ok(longer)
        }
        Some(identity) if options.bootstrap != RaftBootstrap::Alone && has_no_peers(options)? => {
            Err(StartError::Refused(format!(
                "the data directory belongs to node {}, not to node {}. That node is a cluster of one{}",
                identity.node_id,
                options.node_id,
                NodeWarnings::STARTED_ALONE
            )))
        }
        Some(identity) => Err(StartError::OtherNode { found: identity.node_id, asked: options.node_id }),
        None => {
            let identity =
                NodeIdentity::generate(options.node_id, options.incarnation.clone())?.with_round_trip(round_trip);
            identity.save(options.store.as_ref()).await?;
            info!(target: "cfgserver::raft", node = identity.node_id, my_id = %identity.my_id, "new data directory");
            Ok(identity)
        }
    }
}

/// Whether the data is that of a cluster which has only ever had one node.
fn has_no_peers(options: &StartOptions) -> Result<bool, StartError> {
    let loaded = StoredStateMachine::from(options.store.as_ref())?;
    Ok(loaded.members().len() == 1 && !loaded.state.has_had_several_nodes())
}

async fn start_raft(
    options: &StartOptions,
    runtime: &Runtime,
    links: &Links,
    machine: StateMachine,
    elections: Arc<Elections>,
    log: LogStore,
) -> Result<RaftNode, StartError> {
    let failed = |error: &dyn std::fmt::Display| StartError::Raft(error.to_string());
    let config = Arc::new(options.tuning.config().map_err(|error| failed(&error))?);
    let pulse = RaftMetricsCell::default();
    let network = NetworkFactory::new(links.clone(), pulse.clone(), elections);
    let id = options.node_id;
    let node = RaftNode::new(id, config, network, log, machine);
    let started = runtime.run(&options.tasks, "raft-start", node);
    let started = started.await.ok_or_else(|| failed(&"its thread exited"))?;
    let raft = started.map_err(|error| failed(&error))?;
    _ = pulse.set(raft.metrics());
    Ok(raft)
}

/// Rejects a changed bootstrap mode on a node that has a cluster id but no log yet. It may already
/// be a member, so it must not bootstrap another cluster under the same id.
async fn check_origin(core: &ConsensusCore) -> Result<(), StartError> {
    let identity = core.identity.lock().await;
    let (expected, how) = match &core.join_mode {
        ClusterJoinMode::Alone => (MembershipOrigin::Alone, "alone"),
        ClusterJoinMode::Bootstrap(_) => (MembershipOrigin::Founded, "with --peers"),
        ClusterJoinMode::Join => (MembershipOrigin::Adopted, "with --join"),
    };
    match (&identity.cluster, identity.origin) {
        (Some(cluster), origin) if origin != Some(expected) => Err(StartError::Refused(format!(
            "this node had begun to join cluster {cluster} in a different way and cannot continue {how}"
        ))),
        _ => Ok(()),
    }
}

/// Bootstraps or joins a cluster if the node has none. A sole voter elects itself immediately.
async fn begin(core: &Arc<ConsensusCore>) -> Result<(), StartError> {
    let failed = |error: &dyn std::fmt::Display| StartError::Raft(error.to_string());
    if core.raft.is_initialized().await.map_err(|error| failed(&error))? {
        let membership = core.metrics().membership_config;
        let known = membership.get_node(&core.me).map(|node| node.address.clone());
        let moved_from = known.filter(|address| *address != core.node.address);
        let voters: Vec<NodeId> = membership.voter_ids().collect();
        if voters == [core.me] {
            core.raft.trigger().elect(false).await.map_err(|error| failed(&error))?;
            if moved_from.is_some() {
                let own = core.clone();
                let update = core.tasks.until_stopped(async move { own.update_own_address().await });
                core.tasks.spawn_on("raft-address", core.runtime.handle(), update);
            }
        } else if let Some(known) = moved_from {
            let (id, address) = (core.me, &core.node.address);
            warn!(
                target: "cfgserver::raft", known, started_at = address,
                "the cluster expects this node at a different address: start it there, or run on another node: cfgserver node move {id} {address}"
            );
        }
        return Ok(());
    }
    check_origin(core).await?;
    match core.join_mode.clone() {
        ClusterJoinMode::Alone => core.bootstrap_alone().await.map_err(|error| failed(&error)),
        ClusterJoinMode::Bootstrap(founders) => {
            let founding = core.tasks.until_stopped(core.clone().bootstrap(founders));
            core.tasks.spawn_on("raft-founding", core.runtime.handle(), founding);
            Ok(())
        }
        ClusterJoinMode::Join => {
            info!(target: "cfgserver::raft", node = core.me, address = core.node.address, "waiting to be added: on a member, run cfgserver node add");
            Ok(())
        }
    }
}
