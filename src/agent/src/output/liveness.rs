//! Detects a hung proxy: one whose process runs and listens, but does not answer clients.
//!
//! Whether the proxy runs at all is checked in `service` and `supervisor`. A proxy on a Unix socket
//! is not probed.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use cfgserver_io::tasks::Tasks;
use cfgserver_io::{lock, net};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::Notify;
use tracing::{info, warn};

use super::sockets::is_listening;

/// Interval between probes.
const PROBE_INTERVAL: Duration = Duration::from_secs(5);
const REPLY_TIMEOUT: Duration = Duration::from_secs(5);
/// Consecutive unanswered probes after which the proxy counts as hung. A single one may just have
/// hit a busy moment.
const UNANSWERED_MAX: u32 = 2;
/// The probe request. A proxy that does not support PING closes the connection, which also proves
/// that it is alive.
const PING: &[u8] = b"*1\r\n$4\r\nPING\r\n";

/// State shared with the task that probes the proxy.
#[derive(Debug, Default)]
pub(super) struct Liveness {
    /// The proxy's listen address; empty while unknown.
    listen: Mutex<String>,
    hangs: AtomicBool,
}

impl Liveness {
    /// Starts probing the proxy periodically until the tasks stop. Notifies `changed` when the
    /// proxy hangs and when it recovers.
    pub(super) fn start(tasks: &Tasks, changed: Arc<Notify>) -> Arc<Self> {
        let liveness = Arc::new(Self::default());
        tasks.spawn_until_stopped("liveness", liveness.clone().run(changed));
        liveness
    }

    /// Whether the proxy at `listen` is hung. Also makes `listen` the address to probe.
    pub(super) fn hangs(&self, listen: &str) -> bool {
        let mut known = lock(&self.listen);
        if *known != listen {
            listen.clone_into(&mut known);
            self.hangs.store(false, Ordering::Relaxed);
        }
        self.hangs.load(Ordering::Relaxed)
    }

    /// Returns an error message for the agent's status if the proxy is hung.
    pub(super) fn fault(&self) -> Option<String> {
        let is_hanging = self.hangs.load(Ordering::Relaxed);
        is_hanging.then(|| format!("the proxy is running but not responding to clients at {}", *lock(&self.listen)))
    }

    async fn run(self: Arc<Self>, changed: Arc<Notify>) {
        let mut unanswered = 0;
        loop {
            tokio::time::sleep(PROBE_INTERVAL).await;
            let listen = lock(&self.listen).clone();
            unanswered = match answers(&listen, REPLY_TIMEOUT).await {
                true => 0,
                false => unanswered + 1,
            };
            let hangs = unanswered >= UNANSWERED_MAX;
            if self.hangs.swap(hangs, Ordering::Relaxed) != hangs {
                match hangs {
                    true => warn!(target: "cfgserver::agent", listen, "the proxy is not responding to clients"),
                    false => info!(target: "cfgserver::agent", listen, "the proxy is responding to clients again"),
                }
                changed.notify_one();
            }
        }
    }
}

/// Whether the proxy replies or closes the connection. Also true if it does not listen on this
/// host with TCP, since nothing is known then.
pub(super) async fn answers(listen: &str, limit: Duration) -> bool {
    if listen.is_empty() || listen.starts_with('/') {
        return true;
    }
    let exchange = async {
        let mut stream = net::connect(listen, limit).await?;
        stream.write_all(PING).await?;
        stream.read(&mut [0]).await
    };
    match tokio::time::timeout(limit, exchange).await {
        Ok(Err(error)) if error.kind() == io::ErrorKind::TimedOut => !is_listening(listen),
        Ok(_) => true,
        Err(_) => !is_listening(listen),
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    const SOON: Duration = Duration::from_millis(200);

    #[tokio::test]
    async fn a_proxy_that_listens_and_is_silent_does_not_answer() {
        let listener = net::listen("127.0.0.1:0".parse().unwrap()).unwrap();
        let address = listener.local_addr().unwrap().to_string();
        assert!(!answers(&address, SOON).await, "nobody accepts the connection");
        let closes = async {
            // Accept twice: the first probe's connection is still in the backlog.
            for _ in 0..2 {
                drop(listener.accept().await.unwrap());
            }
        };
        let (answered, ()) = tokio::join!(answers(&address, SOON), closes);
        assert!(answered, "it closes connections with requests that it does not know");
        drop(listener);
        assert!(answers(&address, SOON).await, "without a listener this is not the question");
    }
}
