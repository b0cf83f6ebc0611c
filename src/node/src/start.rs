//! Starts a node and stops it: lower layers start first and stop last.

use std::io::ErrorKind;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use cfgserver_api::view::ListenerMode;
use cfgserver_io::clock::Clock;
use cfgserver_io::net::TlsPolicy;
use cfgserver_io::random;
use cfgserver_io::tasks::Tasks;
use cfgserver_io::tls::{AuthClients, Tls, TlsClient};
use cfgserver_model::runtime_settings::{DebugPeriod, RuntimeSetting, RuntimeSettings};
use cfgserver_model::{NodeOptions, ScriptPolicy};
use cfgserver_protocol::NodeStatus;
use cfgserver_raft::consensus::{
    self, ApplySink, NodeFailure, RaftBootstrap, RaftHandle, StartOptions, StoredNode, Tuning,
};
use cfgserver_raft::peers::Secret;
use cfgserver_raft::storage::Store;
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use super::config::{BootstrapMode, RunScripts, ServeConfig};
use super::first_setup::{FirstSetup, awaits_maintenance};
use super::local_key::StoredLocalKey;
use super::password_files::PasswordFiles;
use super::ports::{Port, Ports, unless_taken};
use super::status::{PartitionPauses, StatusUpdater};
use super::wiring::{HubPublisher, RaftVoteTransport};
use super::{protection, proxies, witness};
use crate::board::Board;
use crate::events::EventHub;
use crate::leader::{LeaderParts, LeaderService, RedisLinks, SystemResolver};
use crate::links::ConnectionLender;
use crate::probe::{Probe, ProbeParts, ProbeSettings};
use crate::script_runner::{ScriptRunner, ScriptRunnerParts};
use crate::server::{ConnectionLimit, HttpPort, SentinelPort, Server, ServerOptions, ServerParts};

/// Timeout for the leadership transfer when the leader stops. It takes four round trips between
/// nodes, of up to 200 ms each by default.
const HAND_OVER_TIMEOUT: Duration = Duration::from_millis(900);
/// Timeout for tasks to finish after client connections are closed.
const TASK_SHUTDOWN_TIMEOUT: Duration = Duration::from_millis(200);
/// Timeout for the whole shutdown. The process then exits anyway; as with `kill -9`, nothing
/// acknowledged is lost.
const STOP_TIMEOUT: Duration = Duration::from_millis(1_900);

/// The configuration and resources needed to start a node.
pub struct NodeParts {
    pub config: ServeConfig,
    pub ports: Ports,
    pub store: Arc<dyn Store>,
    /// Directory for the saved proxies, the local key and the protected-mode marker; `None` persists none.
    pub directory: Option<PathBuf>,
    /// Random id of the node's data directory.
    pub incarnation: String,
    /// Raft timeouts and limits. The write timeout and the round-trip time are taken from `config`
    /// instead.
    pub tuning: Tuning,
    /// Maximum number of over-limit connections waiting for their first request.
    pub over_limit_max: usize,
    /// Additional receiver of every applied entry, for simulations.
    pub apply_observer: Option<Arc<dyn ApplySink>>,
}

/// A running cfgserver node: Raft, the services and the server.
pub struct Node {
    clock: Clock,
    tasks: Tasks,
    board: Arc<Board>,
    handle: RaftHandle,
    server: Server,
}

impl Node {
    /// Starts Raft, then the services, and accepts clients last.
    pub async fn start(parts: NodeParts) -> anyhow::Result<Self> {
        let config = &parts.config;
        let clock = Clock::start();
        let tasks = Tasks::default();
        let tls = Tls::load(config.tls.files.clone())?;

        let board = Arc::new(Board::new(NodeStatus::default()));
        board.set_runtime_settings(runtime_settings(config));
        if let Some(folder) = &config.lost_writes {
            match folder.prepare() {
                Ok(()) => {}
                // A node with a full disk must still start.
                Err(error) if matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded) => {
                    warn!(target: "cfgserver::app", %error, "cannot save lost writes until the disk has room");
                }
                Err(error) => {
                    return Err(error)
                        .with_context(|| format!("cannot write to lost-writes-dir {}", folder.path.display()));
                }
            }
            board.set_lost_writes_dir(folder.clone());
        }
        match parts.directory.as_deref().map(StoredLocalKey::create) {
            Some(Ok(key)) => _ = board.local_key.set(key),
            // A node with a full disk must still start.
            Some(Err(error)) => {
                warn!(target: "cfgserver::app", %error, "cannot write the local key: root may need a password")
            }
            None => {}
        }
        let hub = Arc::new(EventHub::with_queue_limit(board.clone(), config.limits.subscriber_queue_bytes));
        let is_added = match StoredNode::load(parts.store.as_ref()).context("the data directory cannot be read")? {
            Some(stored) => stored.is_added,
            None => matches!(config.bootstrap, BootstrapMode::Join(_)),
        };
        let protection = protection::of_node(config, is_added, parts.store.as_ref(), parts.directory.as_deref())
            .context("cannot record in the data directory that the new cluster is protected")?;
        let options = StartOptions {
            node_id: config.node_id,
            advertise: config.advertise.to_string(),
            bootstrap: formation(config),
            store: parts.store,
            incarnation: Some(parts.incarnation),
            clock,
            tasks: tasks.clone(),
            sink: Arc::new(HubPublisher::new(hub.clone(), parts.apply_observer)),
            secret: cluster_secret(config),
            tls: config.tls.to_peers.then(|| TlsClient::new(tls.clone(), "")),
            tuning: Tuning {
                round_trip: config.limits.round_trip,
                write_ms: config.limits.write_timeout.as_millis() as u64,
                ..parts.tuning
            },
            protection,
            initial_defaults: config.initial_defaults.clone(),
        };
        let (handle, acceptor) = consensus::start(options).await?;
        handle.set_options(reported_options(config));
        let my_id = handle.identity().await.my_id;

        let base = NodeStatus {
            id: config.node_id,
            my_id: my_id.clone(),
            run_id: random::hex::<20>()?,
            listen: config.listen.to_string(),
            sentinel_port: config.sentinel_listen.map(|address| address.port()),
            started: clock.now(),
            process_id: std::process::id(),
            config_file: config.config_file.as_ref().map_or_else(String::new, |path| path.display().to_string()),
            executable: std::env::current_exe().map_or_else(|_| String::new(), |path| path.display().to_string()),
            is_opened: config.protected == Some(false),
            is_root: rustix::process::geteuid().is_root(),
            listens_on_loopback: listens_on_loopback(config),
            denies_scripts: config.deny_scripts_reconfig,
            write_ms: config.limits.write_timeout.as_millis() as u64,
            ..NodeStatus::default()
        };
        let status = handle.status(&base);
        let first_setup = FirstSetup::of(config, is_added);
        let needs_password = first_setup.awaits_user();
        let needs_maintenance = first_setup.enables_maintenance();
        let ready = status.ready && !needs_password && !(needs_maintenance && awaits_maintenance(&board.state()));
        board.set_status(NodeStatus { ready, ..status });
        // Boxed, because each wrapper of these large futures would copy them on the stack.
        let setting = Box::pin(first_setup.run(board.clone(), handle.clone()));
        let adding = Box::pin(PasswordFiles::of(config).run(board.clone(), handle.clone(), clock));
        // In this order: any user makes the cluster count as set up.
        let setting = async move {
            setting.await;
            adding.await;
        };
        tasks.spawn("first setup", until(tasks.stopping(), setting));

        let lender = Arc::new(ConnectionLender::default());
        let leader_api = LeaderService::start(LeaderParts {
            board: board.clone(),
            proposals: Arc::new(handle.clone()),
            links: Arc::new(RedisLinks::new(my_id.clone(), lender.clone(), tls.clone()).with_board(board.clone())),
            resolver: Arc::new(SystemResolver),
            clock,
            tasks: tasks.clone(),
            node: config.node_id,
        });
        handle.set_leader_api(leader_api);
        ScriptRunner::start(ScriptRunnerParts {
            hub: hub.clone(),
            board: board.clone(),
            leadership: handle.leadership(),
            clock,
            tasks: tasks.clone(),
            policy: runs(config),
        });
        let probe = Probe::start(ProbeParts {
            board: board.clone(),
            clock,
            tasks: tasks.clone(),
            node: config.node_id,
            my_id,
            votes: Arc::new(RaftVoteTransport::start(handle.clone(), &tasks)),
            announce: Arc::new(HubPublisher::new(hub.clone(), None)),
            lender,
            tls: tls.clone(),
            settings: probe_settings(config),
        })
        .context("cannot start the probe thread")?;
        tasks.spawn(
            "status",
            StatusUpdater {
                board: board.clone(),
                handle: handle.clone(),
                hub: hub.clone(),
                probe,
                pauses: PartitionPauses::start(
                    board.clone(),
                    handle.clone(),
                    parts.directory.clone(),
                    clock,
                    tasks.clone(),
                ),
                base,
                policy: config.read_policy,
                needs_password,
                needs_maintenance,
                tls: tls.clone(),
                clock,
                tasks: tasks.clone(),
            }
            .run(),
        );
        if let Some(dir) = parts.directory.clone() {
            proxies::restore(&board, &dir, clock);
            let saving = proxies::save(board.clone(), dir, clock);
            tasks.spawn("saved proxies", until(tasks.stopping(), saving));
        }
        let closing =
            Box::pin(crate::closing::close_when_safe(board.clone(), handle.clone(), parts.directory.clone(), clock));
        tasks.spawn("closing", until(tasks.stopping(), closing));
        let sending = proxies::sync_with_leader(board.clone(), handle.clone(), config.node_id, clock);
        tasks.spawn("proxies", until(tasks.stopping(), sending));
        let sending = witness::report_unreachable_primaries(board.clone(), handle.clone(), config.node_id, clock);
        tasks.spawn("witness", until(tasks.stopping(), sending));
        let polling = crate::status::opinions::exchange(board.clone(), handle.clone(), clock);
        tasks.spawn("opinions", until(tasks.stopping(), polling));
        if let Some(address) = &config.outside_address {
            let storing = crate::outside_address::store(board.clone(), handle.clone(), address.to_string(), clock);
            tasks.spawn("outside address", until(tasks.stopping(), storing));
        }
        let listener_mode = if config.strict_sentinel { ListenerMode::StrictSentinel } else { ListenerMode::Default };
        tasks.spawn("certificates", tls.clone().watch_files(clock, tasks.stopping()));
        let policy = if config.tls.is_required { TlsPolicy::Required } else { TlsPolicy::Accepted };
        let ports = parts.ports;
        let mut listeners = vec![(ports.main.listen()?.with_tls(&tls, policy), listener_mode)];
        if let Some(port) = ports.tls {
            listeners.push((port.listen()?.with_tls(&tls, TlsPolicy::Required), listener_mode));
        }
        if let Some(port) = ports.outside {
            let policy = if config.tls.listen.is_some() { TlsPolicy::Required } else { policy };
            listeners.push((port.listen()?.with_tls(&tls, policy), ListenerMode::Outside));
        }
        if let Some(port) = ports.proxy {
            listeners.push((port.listen()?, ListenerMode::LegacyProxy));
        }
        let open = unless_taken(ports.http.map(Port::listen).transpose())?.flatten();
        let http = config.http_listen.map(|address| HttpPort { address, open, tls: tls.clone(), policy });
        let sentinel = config.sentinel_listen.map(|address| SentinelPort {
            address,
            mode: listener_mode,
            tls: tls.clone(),
            policy,
            directory: parts.directory,
        });
        let server = Server::start(ServerParts {
            listeners,
            http,
            sentinel,
            proxy_allow: config.proxy_allow.clone(),
            board: board.clone(),
            hub,
            writes: Arc::new(handle.clone()),
            peers: Arc::new(acceptor),
            clock,
            tasks: tasks.clone(),
            options: ServerOptions { over_limit_max: parts.over_limit_max, ..server_options(config) },
        })?;
        // Log the addresses as they were configured: with only `--tls-listen`, `config.listen` is the TLS address.
        let plain = (!config.tls.is_required).then_some(config.listen);
        let tls = config.tls.listen.or(config.tls.is_required.then_some(config.listen));
        info!(
            target: "cfgserver::app", node = config.node_id, listen = shown(plain),
            tls_listen = shown(tls), proxy_listen = shown(config.proxy_listen), http_listen = shown(config.http_listen), data_dir = %config.data_dir.display(),
            version = env!("CARGO_PKG_VERSION"), "serving"
        );
        Ok(Self { clock, tasks, board, handle, server })
    }

    pub fn clock(&self) -> Clock {
        self.clock
    }

    pub fn board(&self) -> &Arc<Board> {
        &self.board
    }

    /// Returns a handle for changing the connection limit at runtime.
    pub fn connection_limit(&self) -> ConnectionLimit {
        self.server.connection_limit()
    }

    /// Returns the node's Raft handle.
    pub fn handle(&self) -> &RaftHandle {
        &self.handle
    }

    /// Resolves when the node cannot continue and the process must end.
    pub async fn failed(&self) -> NodeFailure {
        self.handle.failed().await
    }

    /// Resolves when a client has sent SHUTDOWN.
    pub async fn stop_requested(&self) {
        self.server.stop_requested().await;
    }

    /// Shuts down gracefully: transfers leadership, answers the requests already read, and stops
    /// all tasks.
    pub async fn stop(self) {
        let down = async {
            if self.handle.leadership().borrow().is_leader {
                // Stop even if no other node takes over: the cluster may then have no leader until this node returns.
                let _ = tokio::time::timeout(HAND_OVER_TIMEOUT, self.handle.hand_over(None)).await;
            }
            self.server.drain().await;
            self.tasks.shut_down(TASK_SHUTDOWN_TIMEOUT).await;
            self.handle.shut_down().await;
        };
        if tokio::time::timeout(STOP_TIMEOUT, down).await.is_err() {
            info!(target: "cfgserver::app", "not all tasks finished in time");
        }
        info!(target: "cfgserver::app", "stopped");
    }
}

/// Runs `work` until `stop` is cancelled.
async fn until(stop: CancellationToken, work: impl Future<Output = ()>) {
    stop.run_until_cancelled(work).await;
}

/// The address for the log, or `none`.
fn shown(listen: Option<SocketAddr>) -> String {
    listen.map_or_else(|| "none".to_owned(), |listen| listen.to_string())
}

fn listens_on_loopback(config: &ServeConfig) -> bool {
    let ports = [
        Some(config.listen),
        config.tls.listen,
        config.sentinel_listen,
        config.proxy_listen,
        config.outside_listen,
        config.http_listen,
    ];
    ports.iter().flatten().all(|address| address.ip().to_canonical().is_loopback())
}

fn formation(config: &ServeConfig) -> RaftBootstrap {
    match &config.bootstrap {
        BootstrapMode::SingleNode => RaftBootstrap::Alone,
        BootstrapMode::Peers(peers) => {
            RaftBootstrap::Peers(peers.iter().map(|(id, address)| (*id, address.to_string())).collect())
        }
        BootstrapMode::Join(seed) => RaftBootstrap::Join(seed.to_string()),
    }
}

/// Returns the cluster secret, together with the previous one.
fn cluster_secret(config: &ServeConfig) -> Option<Secret> {
    let secrets = [&config.secret, &config.previous_secret].into_iter().flatten();
    secrets.map(|secret| Secret::new(secret.bytes())).reduce(Secret::with_previous)
}

fn probe_settings(config: &ServeConfig) -> ProbeSettings {
    ProbeSettings {
        min_interval_ms: config.limits.probe_interval_min.as_millis() as u64,
        info_every_ms: config.limits.info_interval.as_millis() as u64,
        stall_ms: config.limits.stall_threshold.as_millis() as u64,
        probing: config.probed_by,
    }
}

fn runtime_settings(config: &ServeConfig) -> RuntimeSettings {
    let ms = |period: Duration| period.as_millis() as u64;
    let mut runtime_settings = RuntimeSettings::default()
        .with_configured_period(DebugPeriod::Info, ms(config.limits.info_interval))
        .with_configured_period(DebugPeriod::TiltTrigger, ms(config.limits.stall_threshold));
    runtime_settings.set(RuntimeSetting::Log(config.log_level.to_sentinel_level()));
    runtime_settings
}

/// Returns when this node runs scripts. A node that refuses to set scripts does not run them
/// either: they are replicated settings, so a client could have set them on another node.
fn runs(config: &ServeConfig) -> ScriptPolicy {
    match config.run_scripts {
        _ if config.deny_scripts_reconfig => ScriptPolicy::Never,
        RunScripts::Leader => ScriptPolicy::WhenLeading,
        RunScripts::Always => ScriptPolicy::Always,
    }
}

fn reported_options(config: &ServeConfig) -> NodeOptions {
    let files = &config.tls.files;
    NodeOptions {
        scripts: runs(config),
        accepts_tls: files.server.is_some(),
        has_ca: files.ca.is_some(),
        requires_client_certificates: files.auth_clients == AuthClients::Yes,
        http_listen: config.http_listen,
    }
}

fn server_options(config: &ServeConfig) -> ServerOptions {
    ServerOptions {
        connections_max: config.limits.connections_max,
        reserve: config.limits.connections_reserve,
        partial_request_timeout_ms: config.limits.partial_request_timeout.as_millis() as u64,
        ..ServerOptions::default()
    }
}
