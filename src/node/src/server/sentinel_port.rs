//! The listener of `sentinel-listen`, which takes the port of a Sentinel that has stopped for good.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use std::{fs, io};

use cfgserver_api::view::ListenerMode;
use cfgserver_io::clock::Clock;
use cfgserver_io::net::{self, Listener, TlsPolicy};
use cfgserver_io::tls::Tls;
use cfgserver_model::{DurationMs, Instant};
use serde::{Deserialize, Serialize};
use tracing::{info, warn};

use super::ServerState;
use super::listener::{self, Service};
use crate::directory_file;

/// How long the port must stay free. A Sentinel that only restarts is back sooner.
const FREE_MS: DurationMs = 10_000;
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// The file in the data directory that holds the [`Takeover`].
const TAKEOVER_FILE: &str = "CFGSERVER.sentinel-port";
/// The time of a boot is computed from two clocks in whole seconds, so it varies by this much.
const BOOT_TOLERANCE_S: u64 = 2;

pub struct SentinelPort {
    pub address: SocketAddr,
    pub mode: ListenerMode,
    pub tls: Tls,
    pub policy: TlsPolicy,
    /// The data directory; `None` remembers no takeover.
    pub directory: Option<PathBuf>,
}

/// Records that the node has had the port, so that its clients need not wait again after a restart of the node.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct Takeover {
    address: SocketAddr,
    /// When the host was booted, in seconds since 1970.
    boot_s: u64,
}

impl Takeover {
    /// A takeover lasts only until the next boot, which starts a Sentinel that was stopped but is still enabled.
    fn is_same(self, other: Self) -> bool {
        self.address == other.address && self.boot_s.abs_diff(other.boot_s) <= BOOT_TOLERANCE_S
    }
}

impl SentinelPort {
    /// Accepts connections for ever, once the node has the port.
    pub(super) async fn serve(self, shared: Arc<ServerState>) {
        let open = match self.resume(shared.clock).await {
            Some(open) => open,
            None => self.await_free_port(shared.clock).await,
        };
        info!(target: "cfgserver::server", address = %self.address, "took the port of sentinel-listen");
        shared.board.has_sentinel_port.store(true, Ordering::Relaxed);
        let accepting =
            listener::accept(open.with_tls(&self.tls, self.policy), Service::Resp(self.mode), shared.clone());
        tokio::join!(accepting, self.record(self.takeover(shared.clock)));
    }

    /// Listens at once if the node has had the port since this boot, and no Sentinel has taken it back.
    async fn resume(&self, clock: Clock) -> Option<Listener> {
        let directory = self.directory.clone()?;
        let path = directory.join(TAKEOVER_FILE);
        let recorded: Takeover = on_disk(move || directory_file::get(&directory, TAKEOVER_FILE)).await.ok()??;
        if self.takeover(clock).is_some_and(|now| recorded.is_same(now))
            && let Ok(open) = net::listen(self.address)
        {
            return Some(open);
        }
        if let Err(error) = on_disk(move || fs::remove_file(path)).await {
            warn!(target: "cfgserver::server", %error, "cannot forget that this node had the port of sentinel-listen");
        }
        None
    }

    async fn await_free_port(&self, clock: Clock) -> Listener {
        let address = self.address;
        info!(target: "cfgserver::server", %address, free_ms = FREE_MS, "waiting until the port of sentinel-listen stays free");
        let mut free_since: Option<Instant> = None;
        let mut logged = None;
        loop {
            // A socket that is only bound does not keep Sentinel from listening: both set SO_REUSEADDR.
            let attempt = net::bind(address).and_then(|bound| {
                let since = *free_since.get_or_insert(clock.now());
                if clock.now().since(since) < FREE_MS { Ok(None) } else { bound.listen().map(Some) }
            });
            match attempt {
                Ok(Some(open)) => return open,
                Ok(None) => {}
                Err(error) => {
                    free_since = None;
                    if error.kind() != io::ErrorKind::AddrInUse && logged != Some(error.kind()) {
                        warn!(target: "cfgserver::server", %address, %error, "cannot listen on sentinel-listen, retrying");
                        logged = Some(error.kind());
                    }
                }
            }
            clock.sleep_until_tick(CHECK_INTERVAL).await;
        }
    }

    fn takeover(&self, clock: Clock) -> Option<Takeover> {
        Some(Takeover { address: self.address, boot_s: boot_s(clock)? })
    }

    async fn record(&self, takeover: Option<Takeover>) {
        let (Some(directory), Some(takeover)) = (self.directory.clone(), takeover) else {
            return;
        };
        if let Err(error) = on_disk(move || directory_file::put(&directory, TAKEOVER_FILE, &takeover)).await {
            warn!(target: "cfgserver::server", %error, "cannot record that this node has the port of sentinel-listen");
        }
    }
}

/// Runs file operations on another thread, so that a slow disk delays no client.
async fn on_disk<T: Send + 'static>(work: impl FnOnce() -> io::Result<T> + Send + 'static) -> io::Result<T> {
    tokio::task::spawn_blocking(work).await?
}

/// Returns when this host was booted. The kernel's boot id would be exact, but the packaged service cannot read it.
#[cfg(target_os = "linux")]
fn boot_s(clock: Clock) -> Option<u64> {
    let uptime_s = u64::try_from(rustix::system::sysinfo().uptime).ok()?;
    (clock.wall().0 / 1000).checked_sub(uptime_s)
}

#[cfg(not(target_os = "linux"))]
fn boot_s(_: Clock) -> Option<u64> {
    None
}
