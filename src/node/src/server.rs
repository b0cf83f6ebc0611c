//! The network server: one port and one protocol for clients, operators and peers, plus optional
//! ports for Sentinel-aware proxies, for HTTP monitoring, and in place of a Sentinel.
//!
//! ```text
//! listener -> registry -> connection: bytes -> requests -> Effect -> bytes, one write per batch
//!     |    \-> over_limit                        writes -> WriteExecutor (Raft)
//!     |                                          RAFT.* -> PeerConnectionHandler
//!     |                                          events <- Subscription
//!     \-> http: path -> request -> Effect -> response
//! ```
//!
//! Each connection is served by one task on a dedicated client thread. It is never closed for being
//! idle or because the cluster changed. A connection is refused with an error reply to its first
//! request; one that has sent nothing is reset instead, which looks like a refused connect. Command
//! semantics are in `cfgserver_api::commands`, and the session filters events.

mod buffer_budget;
mod classify;
mod close_signal;
mod connection;
mod counters;
mod http;
mod http_port;
mod input;
mod listener;
mod local;
mod logged_hosts;
mod login_delays;
mod output;
mod over_limit;
mod pause;
mod prefix_warnings;
mod proxy_clients;
mod registry;
mod sentinel_port;
mod shared_replies;
mod socket;
mod survey;
mod threads;
mod topics;
mod users;
mod whole;

use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use buffer_budget::BufferBudget;
use bytes::BytesMut;
use cfgserver_api::view::{ListenerMode, Stats, View};
use cfgserver_io::clock::Clock;
use cfgserver_io::net::{Listener, Stream};
use cfgserver_io::runtime::Runtime;
use cfgserver_io::tasks::Tasks;
use cfgserver_io::watchdog::Pulse;
use cfgserver_model::resp::{Request, RequestLimits};
use cfgserver_model::{Instant, Networks};
use cfgserver_protocol::{NodeStatus, Requester, Write, WriteError, WriteReply};
use cfgserver_state::State;
use counters::Counters;
use futures_util::future::BoxFuture;
pub use http::CONNECTIONS_MAX as HTTP_CONNECTIONS_MAX;
pub use http_port::HttpPort;
use listener::Service;
use local::LocalFiles;
use logged_hosts::HostLogLimiter;
use login_delays::LoginDelays;
use over_limit::ConnectionSlots;
pub use over_limit::SLOTS_PER_WAITING;
use pause::Pauses;
use prefix_warnings::PrefixWarnings;
use proxy_clients::ProxyAllowlist;
use registry::ConnectionRegistry;
pub use sentinel_port::SentinelPort;
use shared_replies::SharedReplies;
pub use threads::ThreadCounts;
use threads::Threads;
use tokio_util::sync::CancellationToken;

use crate::board::Board;
use crate::events::EventHub;

/// Time allowed at shutdown for delivering the replies to requests already read.
const DRAIN_TIMEOUT: Duration = Duration::from_millis(1000);

/// Executes writes through the cluster: the Raft handle in a node, a fake in tests.
pub trait WriteExecutor: Send + Sync {
    /// Resolves when the write is applied on this node, was refused, or its outcome is unknown.
    fn write(&self, write: Write, requester: Requester) -> BoxFuture<'static, Result<WriteReply, WriteError>>;
}

/// Takes over inbound connections from other nodes.
pub trait PeerConnectionHandler: Send + Sync {
    /// Whether a request with this name opens a peer connection.
    fn is_peer_request(&self, name: &[u8]) -> bool;

    /// Serves `stream` until it closes. `first` and then `buffered` were already read from it.
    fn serve(&self, stream: Stream, buffered: BytesMut, first: Request) -> BoxFuture<'static, ()>;
}

/// Dependencies of the server.
pub struct ServerParts {
    /// The RESP listeners, each with its mode. They share all limits.
    pub listeners: Vec<(Listener, ListenerMode)>,
    pub http: Option<HttpPort>,
    pub sentinel: Option<SentinelPort>,
    /// Networks that may use the port for Sentinel-aware proxies; `None` allows all.
    pub proxy_allow: Option<Networks>,
    /// State, sightings and status that requests are answered from.
    pub board: Arc<Board>,
    pub hub: Arc<EventHub>,
    pub writes: Arc<dyn WriteExecutor>,
    /// Takes over the connections of other nodes.
    pub peers: Arc<dyn PeerConnectionHandler>,
    pub clock: Clock,
    /// The node's tasks; the server stops with them, or alone by [`Server::drain`].
    pub tasks: Tasks,
    pub options: ServerOptions,
}

/// Limits and timeouts of the server. The subscriber queue limit belongs to the event hub.
#[derive(Clone, Copy, Debug)]
pub struct ServerOptions {
    /// Maximum number of connections, including those from peers.
    pub connections_max: usize,
    /// Number of connections reserved for peers and operators. Operators get at most half of them.
    pub reserve: usize,
    /// Maximum number of over-limit connections waiting for their first request. One more evicts
    /// the oldest.
    pub over_limit_max: usize,
    /// Timeout for an over-limit connection to send its first request, in milliseconds.
    pub over_limit_timeout_ms: u64,
    /// Timeout for the rest of a partially received request, in milliseconds.
    pub partial_request_timeout_ms: u64,
    /// Timeout for a client's TLS handshake, in milliseconds.
    pub handshake_ms: u64,
    /// High watermark for unsent output. At or above it, a connection is not read and its events
    /// stay in the hub.
    pub output_bytes_high: usize,
    /// Bound on the buffers of all restricted clients together.
    pub restricted_bytes_max: usize,
    /// Size limits for RESP requests.
    pub limits: RequestLimits,
    pub threads: ThreadCounts,
}

impl Default for ServerOptions {
    fn default() -> Self {
        Self {
            connections_max: 10_000,
            reserve: 64,
            over_limit_max: 256,
            over_limit_timeout_ms: 5_000,
            partial_request_timeout_ms: 60_000,
            handshake_ms: 10_000,
            output_bytes_high: 256 << 10,
            restricted_bytes_max: 64 << 20,
            limits: RequestLimits::CLIENT,
            threads: ThreadCounts::of_this_machine(),
        }
    }
}

struct ServerState {
    board: Arc<Board>,
    hub: Arc<EventHub>,
    writes: Arc<dyn WriteExecutor>,
    peers: Arc<dyn PeerConnectionHandler>,
    clock: Clock,
    /// The server's own tasks, which end when it drains.
    tasks: Tasks,
    threads: Threads,
    /// The thread that renders expensive replies.
    surveys: Runtime,
    /// Tasks of the node: connections of other nodes continue while clients are drained.
    node_tasks: Tasks,
    options: ServerOptions,
    counters: Counters,
    /// The memory of restricted clients.
    budget: Arc<BufferBudget>,
    /// Rate limiter for warnings about connections that exceed the budget.
    budget_warnings: HostLogLimiter,
    registry: Arc<ConnectionRegistry>,
    over_limit_slots: Arc<ConnectionSlots>,
    http_slots: Arc<ConnectionSlots>,
    is_http_on_loopback: bool,
    /// Fleet status replies shared between concurrent requests. The web UI polls them every two
    /// seconds.
    fleet_statuses: SharedReplies,
    prefix_warnings: PrefixWarnings,
    /// Rate limiter for warnings about failed TLS connections.
    tls_warnings: HostLogLimiter,
    proxy_clients: ProxyAllowlist,
    pauses: Pauses,
    login_delays: Mutex<LoginDelays>,
    stop_requested: CancellationToken,
    disk: LocalFiles,
}

impl ServerState {
    /// Returns the node's current status and state. The status is loaded first, so that a ready
    /// status always comes with the state that made the node ready.
    fn present(&self) -> (Arc<NodeStatus>, Arc<State>) {
        let node = self.board.status();
        (node, self.board.state())
    }

    /// Calls `with` on a view without the counters, which take a lock to read.
    fn with_access_view<T>(&self, with: impl FnOnce(&View<'_>) -> T) -> T {
        let (node, state) = self.present();
        with(&self.view(state, &node, &Stats::default(), self.clock.now()))
    }

    /// Builds the view from which requests are answered.
    fn view<'a>(&'a self, state: Arc<State>, node: &'a NodeStatus, stats: &'a Stats, now: Instant) -> View<'a> {
        View {
            state,
            knowledge: &*self.board,
            node,
            clients: &*self.registry,
            runtime_settings: self.board.runtime_settings(),
            scripts: self.board.scripts(),
            files: &self.disk,
            stats,
            now,
            times: self.clock.times(),
        }
    }
}

/// The running server for RESP and HTTP connections. Dropping it stops its tasks.
pub struct Server {
    shared: Arc<ServerState>,
    addresses: Vec<SocketAddr>,
}

impl Server {
    pub fn start(parts: ServerParts) -> io::Result<Self> {
        let listeners = parts.listeners.into_iter();
        let listeners = listeners.map(|(listener, listener_mode)| (listener, Service::Resp(listener_mode)));
        let http_address = parts.http.as_ref().map(|http| http.address);
        let listeners: Vec<_> = listeners.collect();
        let addresses = listeners.iter().map(|(listener, _)| listener.local_addr());
        let addresses = addresses.collect::<io::Result<_>>()?;
        let shared = Arc::new(ServerState {
            disk: LocalFiles(parts.board.clone()),
            board: parts.board,
            hub: parts.hub,
            writes: parts.writes,
            peers: parts.peers,
            clock: parts.clock,
            tasks: parts.tasks.child(),
            threads: Threads::start(parts.options.threads)?,
            surveys: Runtime::start("cfgserver-survey")?,
            node_tasks: parts.tasks,
            options: parts.options,
            counters: Counters::default(),
            budget: Arc::new(BufferBudget::new(parts.options.restricted_bytes_max)),
            budget_warnings: HostLogLimiter::default(),
            registry: Arc::new(ConnectionRegistry::new(parts.clock, parts.options)),
            over_limit_slots: Arc::new(ConnectionSlots::new(parts.options.over_limit_max)),
            http_slots: Arc::new(ConnectionSlots::new(http::CONNECTIONS_MAX)),
            is_http_on_loopback: http_address.is_some_and(|address| address.ip().to_canonical().is_loopback()),
            fleet_statuses: SharedReplies::default(),
            prefix_warnings: PrefixWarnings::default(),
            tls_warnings: HostLogLimiter::default(),
            proxy_clients: ProxyAllowlist::new(parts.proxy_allow),
            pauses: Pauses::default(),
            login_delays: Mutex::default(),
            stop_requested: CancellationToken::new(),
        });
        let tasks = shared.tasks.clone();
        for thread in shared.threads.all() {
            let waking = tasks.until_stopped(shared.hub.run_thread_waker());
            tasks.spawn_on("wake-subscribers", thread.handle(), waking);
            let pulse = Pulse::new("client thread", shared.clock);
            tasks.spawn_on("pulse", thread.handle(), tasks.until_stopped(pulse.watch_thread()));
        }
        for (listener, service) in listeners {
            let accepting = tasks.until_stopped(listener::accept(listener, service, shared.clone()));
            tasks.spawn_on("listener", shared.threads.first().handle(), accepting);
        }
        if let Some(sentinel) = parts.sentinel {
            let serving = tasks.until_stopped(sentinel.serve(shared.clone()));
            tasks.spawn_on("listener", shared.threads.first().handle(), serving);
        }
        tasks.spawn_until_stopped("counters", counters::sample(shared.clone()));
        tasks.spawn_until_stopped("users", users::watch_users(shared.clone()));
        tasks.spawn_until_stopped("load", shared.clone().record_load_history());
        if let Some(http) = parts.http {
            let serving = tasks.until_stopped(http.serve(shared.clone()));
            tasks.spawn_on("listener", shared.threads.first().handle(), serving);
            tasks.spawn_until_stopped("metrics", shared.clone().prerender_metrics());
        }
        let (stopping, registry) = (tasks.stopping(), shared.registry.clone());
        tasks.spawn("server-stop", async move {
            stopping.cancelled().await;
            registry.drain();
        });
        Ok(Self { shared, addresses })
    }

    /// Returns the addresses of the RESP listeners, in order.
    pub fn addresses(&self) -> &[SocketAddr] {
        &self.addresses
    }

    /// Returns a handle for changing the connection limit at runtime.
    pub fn connection_limit(&self) -> ConnectionLimit {
        ConnectionLimit(self.shared.registry.clone())
    }

    /// Resolves when a client has sent SHUTDOWN.
    pub async fn stop_requested(&self) {
        self.shared.stop_requested.cancelled().await;
    }

    /// Stops accepting, answers the requests that were read, and closes the connections of clients. Takes at most
    /// a second. Connections of other nodes stay open.
    pub async fn drain(&self) {
        self.shared.tasks.shut_down(DRAIN_TIMEOUT).await;
    }
}

/// Handle for changing a running server's connection limit.
pub struct ConnectionLimit(Arc<ConnectionRegistry>);

impl ConnectionLimit {
    /// Sets the limit to `count` connections, of which `reserve` are reserved for peers and
    /// operators. Open connections stay open.
    pub fn set(&self, count: usize, reserve: usize) {
        self.0.set_limit(count, reserve);
    }
}

/// Stops the tasks, because their threads end with the server.
impl Drop for Server {
    fn drop(&mut self) {
        self.shared.tasks.stop();
    }
}
