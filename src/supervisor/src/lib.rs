//! `cfgserver run`: the parent of one stock Redis or Valkey process, in a container or a service.
//!
//! ```text
//! startup    asks the nodes for the role, before Redis listens
//! process    starts Redis, and passes on signals and the exit code
//! monitor    tracks the group --> forward: TCP to the primary
//! isolation  the same without nodes  --> health:  /ready and /live
//! upkeep     watches Redis, and passes on renewed certificates and passwords
//! handover   moves the primary away: before SIGTERM, and after a crash
//! ```
//!
//! The leader decides the roles, with three exceptions: this crate chooses the primary of a group that the nodes do not have, attaches a
//! replica that they do not know, and finds its role alone if they lack or deny `CFG START`. It keeps no state of its own.

mod forward;
mod group;
mod handover;
mod health;
mod instance;
mod isolation;
mod monitor;
mod nodes;
mod password;
mod process;
mod redis_config;
mod redis_files;
mod startup;
mod upkeep;

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::Context;
use cfgserver_client::login::ClusterClient;
use cfgserver_io::clock::Clock;
use cfgserver_io::net;
use cfgserver_io::tasks::Tasks;
use cfgserver_io::tls::TlsClient;
use cfgserver_io::watch;
use cfgserver_model::{DurationMs, GroupName, HostPort, StartReport};
pub use password::Password;
pub use redis_config::RedisCommand;
use tokio::sync::Mutex;
use tracing::info;

use crate::health::Health;
use crate::nodes::Nodes;
use crate::process::{RedisProcess, Signals};
use crate::upkeep::Upkeep;

/// The target of this crate's log lines.
const LOG: &str = "cfgserver::run";
const TERMINATE_AGAIN: Duration = Duration::from_secs(5);

/// The validated options of `cfgserver run`.
#[derive(Debug)]
pub struct RunConfig {
    pub group: GroupName,
    pub nodes: ClusterClient,
    pub node_password: Password,
    /// The address at which nodes and other instances reach this instance.
    pub name: HostPort,
    /// The instance that creates the group if the nodes do not have it.
    pub first: Option<HostPort>,
    /// Where other instances of the group may be running although the nodes do not have the group.
    pub members: Vec<HostPort>,
    /// Group settings, as for `SENTINEL SET`.
    pub settings: Vec<(String, String)>,
    pub announces_hostnames: bool,
    /// How long the name of a dead replica must be missing from DNS before it is forgotten.
    pub forget_after_ms: Option<DurationMs>,
    /// Credentials for the instances of the group. An empty user is the default one.
    pub user: String,
    pub password: Password,
    /// TLS for the instances of the group.
    pub tls: Option<TlsClient>,
    pub primary_listen: Option<SocketAddr>,
    pub connections_max: usize,
    pub http_listen: Option<SocketAddr>,
    /// Time between SIGTERM and SIGKILL.
    pub grace_ms: DurationMs,
    pub redis: RedisCommand,
}

/// Runs Redis until it exits, and returns its exit code.
pub async fn run(config: &RunConfig) -> anyhow::Result<u8> {
    let (clock, tasks, health) = (Clock::start(), Tasks::default(), Health::default());
    let mut signals = Signals::new()?;
    let (primary, forwarded) = watch::channel(None);
    let listen = |address| net::listen(address).with_context(|| format!("cannot listen on {address}"));
    if let Some(listener) = config.http_listen.map(listen).transpose()? {
        tasks.spawn("health", health.clone().serve(listener, tasks.clone()));
    }
    if let Some(listener) = config.primary_listen.map(listen).transpose()? {
        let forwarding = forward::serve(listener, forwarded, config.connections_max, tasks.clone());
        tasks.spawn("forward", forwarding);
    }
    if let Some(tls) = config.tls.as_ref().or(config.nodes.login.tls.as_ref()) {
        tasks.spawn(
            "certificates",
            tls.certificates().clone().watch_files(clock, tasks.stopping()),
        );
    }
    config.redis.check_acl_file(config.password.initial.is_some())?;
    // All requests share one connection, which still works while DNS does not.
    let nodes = Mutex::new(Nodes::new(config));
    let (me, role) = tokio::select! {
        () = signals.stop() => return Ok(0),
        found = startup::find_role(config, &nodes, &health, clock) => found,
    };
    let mut upkeep = Upkeep::new(config);
    let mut redis = RedisProcess::start(config, &role, clock).await?;
    let stopping = async {
        signals.forward_until_stop(redis.pid).await;
        info!(target: LOG, "stopping");
        health.set_stopping();
        let settings = handover::SavedSettings::new(&config.redis);
        tokio::select! {
            () = handover::prepare_to_stop(config, &me, &nodes, &settings, clock) => {}
            () = signals.forward_until_stop(redis.pid) => {}
        }
        // Restore the settings now rather than on drop: this process may be killed while Redis saves its data.
        settings.restore();
        loop {
            process::terminate(redis.pid);
            // Redis refuses to stop while it writes its first append-only file, as after a full resync, and does not try again.
            _ = tokio::time::timeout(TERMINATE_AGAIN, signals.forward_until_stop(redis.pid)).await;
        }
    };
    let ended = tokio::select! {
        status = redis.child.wait() => Ok(status?),
        fault = upkeep.run(&health, clock) => Err(fault),
        never = stopping => never,
        never = monitor::track_group(config, &nodes, &primary, &health, clock) => match never {},
    };
    let was_stopping = health.set_stopping();
    let status = match ended {
        Ok(status) => status,
        Err(fault) => {
            process::terminate(redis.pid);
            redis.child.wait().await?;
            return Err(fault);
        }
    };
    let code = redis.finish(status);
    if !was_stopping {
        let report = StartReport {
            ended: upkeep.run_id.take(),
            ..me.clone()
        };
        handover::report_exit(config, &report, &nodes, clock).await;
    }
    let files = config.redis.clone();
    if !status.success()
        && let Err(error) = tokio::task::spawn_blocking(move || files.discard_snapshot_copy()).await?
    {
        tracing::warn!(target: LOG, %error, "cannot remove the append-only copy of the snapshot");
    }
    Ok(code)
}

async fn sleep_ms(ms: DurationMs) {
    tokio::time::sleep(Duration::from_millis(ms)).await;
}
