//! Client connections: one port and one protocol for clients, operators and other nodes, and optionally a second port
//! for old proxies, and one for monitoring by HTTP.
//!
//! ```text
//! listener -> registry -> connection: bytes -> requests -> Effect -> bytes, one write per batch
//!     |    \-> over_limit                                    | Write -> Writes (Raft)    ^ events <- Subscription
//!     \-> http: a path -> request -> Effect -> response       | RAFT.* -> Peers (the whole connection)
//! ```
//!
//! A connection is one task at a time, on one of the threads that only serve clients. It is never closed because it is
//! idle or because the cluster changed. A refusal is an error reply to a request that was read; a connection on which
//! nothing arrived is reset instead, which looks like a refused connect.
//! What does not live here: what a request means (`cfgserver_api::commands`), and which events a session wants.

mod classify;
mod close_signal;
mod connection;
mod counters;
mod http;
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

use bytes::BytesMut;
use cfgserver_api::view::{ListenerMode, Stats, View};
use cfgserver_io::clock::Clock;
use cfgserver_io::net::{Listener, Stream};
use cfgserver_io::runtime::Runtime;
use cfgserver_io::tasks::Tasks;
use cfgserver_leader::messages::{NodeStatus, Requester, Write, WriteError, WriteReply};
use cfgserver_model::resp::{Limits, Request};
use cfgserver_model::{Instant, Networks};
use cfgserver_state::State;
use counters::Counters;
use futures_util::future::BoxFuture;
pub use http::CONNECTIONS_MAX as HTTP_CONNECTIONS_MAX;
use listener::Service;
use local::Disk;
use logged_hosts::LoggedHosts;
use login_delays::LoginDelays;
pub use over_limit::SLOTS_PER_WAITING;
use over_limit::Slots;
use pause::Pauses;
use prefix_warnings::PrefixWarnings;
use proxy_clients::ProxyClients;
use registry::Registry;
use shared_replies::SharedReplies;
pub use threads::ThreadCounts;
use threads::Threads;
use tokio_util::sync::CancellationToken;

use crate::board::Board;
use crate::events::Hub;

/// How long connections have at shutdown to receive the replies to requests that were read.
const DRAIN: Duration = Duration::from_millis(1000);

/// Carries out writes, which only the cluster can do: the Raft handle in a node, a fake in tests.
pub trait Writes: Send + Sync {
    /// Resolves when the write is applied on this node, was refused, or its outcome is unknown.
    fn write(&self, write: Write, requester: Requester) -> BoxFuture<'static, Result<WriteReply, WriteError>>;
}

/// Takes over the connections of other nodes.
pub trait Peers: Send + Sync {
    /// Whether a request of this name begins a connection between nodes.
    fn is_peer_request(&self, name: &[u8]) -> bool;

    /// Serves `stream` until it is closed. `first` was read from it, and then `buffered`.
    fn serve(&self, stream: Stream, buffered: BytesMut, first: Request) -> BoxFuture<'static, ()>;
}

pub struct ServerParts {
    /// Listeners, each with the way in which it treats its clients. They share all limits.
    pub listeners: Vec<(Listener, ListenerMode)>,
    pub http: Option<Listener>,
    /// Clients that may use the port for old proxies; `None`: all.
    pub proxy_allow: Option<Networks>,
    /// State, sightings and status that requests are answered from.
    pub board: Arc<Board>,
    pub hub: Arc<Hub>,
    pub writes: Arc<dyn Writes>,
    /// Takes over the connections of other nodes.
    pub peers: Arc<dyn Peers>,
    pub clock: Clock,
    /// The node's tasks; the server stops with them, or alone by [`Server::drain`].
    pub tasks: Tasks,
    pub options: ServerOptions,
}

/// The limits of a server. The size of a subscriber's event queue is a limit of the hub.
#[derive(Clone, Copy, Debug)]
pub struct ServerOptions {
    /// Connections, those of other nodes included.
    pub connections_max: usize,
    /// How many of them are kept for other nodes and operators; operators get at most half of these.
    pub reserve: usize,
    /// Connections beyond the limit whose first request is awaited; one more ends the oldest wait.
    pub over_limit_max: usize,
    /// How long such a connection may take to send its first request, in milliseconds.
    pub over_limit_ms: u64,
    /// How long a request may be incomplete, in milliseconds.
    pub half_frame_ms: u64,
    /// How long a client may take for a TLS handshake, in milliseconds.
    pub handshake_ms: u64,
    /// Unsent bytes of replies from which on a connection is not read and its events wait in the hub.
    pub output_bytes_high: usize,
    pub limits: Limits,
    pub threads: ThreadCounts,
}

impl Default for ServerOptions {
    fn default() -> Self {
        Self {
            connections_max: 10_000,
            reserve: 64,
            over_limit_max: 256,
            over_limit_ms: 5_000,
            half_frame_ms: 60_000,
            handshake_ms: 10_000,
            output_bytes_high: 256 << 10,
            limits: Limits::CLIENT,
            threads: ThreadCounts::of_this_machine(),
        }
    }
}

struct ServerState {
    board: Arc<Board>,
    hub: Arc<Hub>,
    writes: Arc<dyn Writes>,
    peers: Arc<dyn Peers>,
    clock: Clock,
    /// Tasks of the server: a drain ends them.
    tasks: Tasks,
    threads: Threads,
    /// The thread for replies that take long.
    surveys: Runtime,
    /// Tasks of the node: connections of other nodes continue while clients are drained.
    node_tasks: Tasks,
    options: ServerOptions,
    counters: Counters,
    registry: Arc<Registry>,
    over_limit_slots: Arc<Slots>,
    http_slots: Arc<Slots>,
    /// What web pages ask for every two seconds.
    fleet_statuses: SharedReplies,
    prefix_warnings: PrefixWarnings,
    /// Clients with which there was no TLS connection.
    tls_warnings: LoggedHosts,
    proxy_clients: ProxyClients,
    pauses: Pauses,
    login_delays: Mutex<LoginDelays>,
    stop_requested: CancellationToken,
    disk: Disk,
}

impl ServerState {
    /// The status and the state of this node. A node that is ready has published the state that made it so: the status is
    /// loaded first.
    fn present(&self) -> (Arc<NodeStatus>, Arc<State>) {
        let node = self.board.status();
        (node, self.board.state())
    }

    /// What requests are answered from.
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

pub struct Server {
    shared: Arc<ServerState>,
    addresses: Vec<SocketAddr>,
}

impl Server {
    pub fn start(parts: ServerParts) -> io::Result<Self> {
        let listeners = parts.listeners.into_iter();
        let listeners = listeners.map(|(listener, listener_mode)| (listener, Service::Resp(listener_mode)));
        let has_http = parts.http.is_some();
        let http = parts.http.map(|listener| (listener, Service::Http));
        let listeners: Vec<_> = listeners.chain(http).collect();
        let addresses = listeners.iter().map(|(listener, _)| listener.local_addr());
        let addresses = addresses.collect::<io::Result<_>>()?;
        let shared = Arc::new(ServerState {
            disk: Disk(parts.board.clone()),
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
            registry: Arc::new(Registry::new(parts.clock, parts.options)),
            over_limit_slots: Arc::new(Slots::new(parts.options.over_limit_max)),
            http_slots: Arc::new(Slots::new(http::CONNECTIONS_MAX)),
            fleet_statuses: SharedReplies::default(),
            prefix_warnings: PrefixWarnings::default(),
            tls_warnings: LoggedHosts::default(),
            proxy_clients: ProxyClients::new(parts.proxy_allow),
            pauses: Pauses::default(),
            login_delays: Mutex::default(),
            stop_requested: CancellationToken::new(),
        });
        let tasks = shared.tasks.clone();
        for thread in shared.threads.all() {
            let waking = tasks.until_stopped(shared.hub.wake_here());
            tasks.spawn_on("wake-subscribers", thread.handle(), waking);
        }
        for (listener, service) in listeners {
            let accepting = tasks.until_stopped(listener::accept(listener, service, shared.clone()));
            tasks.spawn_on("listener", shared.threads.first().handle(), accepting);
        }
        tasks.spawn_until_stopped("counters", counters::sample(shared.clone()));
        tasks.spawn_until_stopped("users", users::follow(shared.clone()));
        tasks.spawn_until_stopped("load", shared.clone().keep_load());
        if has_http {
            tasks.spawn_until_stopped("metrics", shared.clone().keep_metrics());
        }
        let (stopping, registry) = (tasks.stopping(), shared.registry.clone());
        tasks.spawn("server-stop", async move {
            stopping.cancelled().await;
            registry.drain();
        });
        Ok(Self { shared, addresses })
    }

    /// The addresses of its listeners, in their order, that for monitoring last.
    pub fn addresses(&self) -> &[SocketAddr] {
        &self.addresses
    }

    /// Changes the number of connections while the server runs.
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
        self.shared.tasks.shut_down(DRAIN).await;
    }
}

pub struct ConnectionLimit(Arc<Registry>);

impl ConnectionLimit {
    /// Accepts up to `count` connections from now on, and keeps `reserve` of them for other nodes and operators. Open
    /// connections stay open.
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
