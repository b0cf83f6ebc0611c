//! The readiness of the instance, in the log and over HTTP: `/ready` and `/live`.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use cfgserver_io::lock;
use cfgserver_io::net::{Listener, Stream};
use cfgserver_io::tasks::Tasks;
use cfgserver_model::split_http_target;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::Semaphore;
use tracing::{info, warn};

use crate::{LOG, sleep_ms};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
const REQUEST_BYTES_MAX: usize = 8 << 10;
/// Further connections wait in the listen queue.
const CONNECTIONS_MAX: usize = 64;

#[derive(Default)]
struct Readiness {
    /// `Err` has the reason why the instance is not ready; `None` before the first check.
    state: Option<Result<(), String>>,
    is_stopping: bool,
    /// Why the last answer of the nodes no longer holds.
    isolation: Option<String>,
    /// Why Redis should be restarted.
    hang: Option<String>,
}

#[derive(Clone, Default)]
pub(crate) struct Health(Arc<Mutex<Readiness>>);

impl Health {
    /// Records the readiness, and logs it if it has changed.
    pub(crate) fn set(&self, state: Result<(), String>) {
        let mut readiness = lock(&self.0);
        if readiness.is_stopping || readiness.state.as_ref() == Some(&state) {
            return;
        }
        match &state {
            Ok(()) => info!(target: LOG, "ready"),
            Err(reason) => info!(target: LOG, "not ready: {reason}"),
        }
        readiness.state = Some(state);
    }

    pub(crate) fn is_stopping(&self) -> bool {
        lock(&self.0).is_stopping
    }

    /// Returns whether the instance was stopping already.
    pub(crate) fn set_stopping(&self) -> bool {
        let mut readiness = lock(&self.0);
        readiness.state = Some(Err("stopping".to_owned()));
        std::mem::replace(&mut readiness.is_stopping, true)
    }

    pub(crate) fn set_isolation(&self, reason: Option<String>) {
        let before = std::mem::replace(&mut lock(&self.0).isolation, reason.clone());
        match (before, reason) {
            (None, Some(reason)) => warn!(target: LOG, "not ready, and not forwarding: {reason}"),
            (Some(_), None) => info!(target: LOG, "forwarding again"),
            _ => {}
        }
    }

    pub(crate) fn set_hang(&self, reason: Option<String>) {
        let before = std::mem::replace(&mut lock(&self.0).hang, reason.clone());
        if let (None, Some(reason)) = (before, reason) {
            warn!(target: LOG, "not live: {reason}");
        }
    }

    pub(crate) async fn serve(self, listener: Listener, tasks: Tasks) {
        let slots = Arc::new(Semaphore::new(CONNECTIONS_MAX));
        while let Ok(slot) = slots.clone().acquire_owned().await {
            let Ok((client, _)) = listener.accept().await else {
                sleep_ms(100).await;
                continue;
            };
            let health = self.clone();
            tasks.spawn("probe", async move {
                _ = tokio::time::timeout(REQUEST_TIMEOUT, health.answer(client)).await;
                drop(slot);
            });
        }
    }

    async fn answer(&self, mut client: Stream) -> anyhow::Result<()> {
        let mut input = Vec::new();
        let response = loop {
            let is_open = client.read_buf(&mut input).await? > 0;
            anyhow::ensure!(is_open && input.len() <= REQUEST_BYTES_MAX, "incomplete request");
            let mut headers = [httparse::EMPTY_HEADER; 64];
            let mut request = httparse::Request::new(&mut headers);
            if request.parse(&input)?.is_complete() {
                break self.response(request.method.unwrap_or_default(), request.path.unwrap_or_default());
            }
        };
        Ok(client.write_all(response.as_bytes()).await?)
    }

    /// Like a node's probes, these depend on no header: neither on `Host` nor on credentials.
    fn response(&self, method: &str, target: &str) -> String {
        let (_, target) = split_http_target(target);
        let readiness = lock(&self.0);
        let unready = || readiness.state.clone().unwrap_or(Err("starting".to_owned())).err();
        let answer = |fault: Option<String>, word: &str| match fault {
            Some(reason) => ("503 Service Unavailable", reason),
            None => ("200 OK", word.to_owned()),
        };
        let (status, body) = match target.split('?').next().unwrap_or_default() {
            "/live" => answer(readiness.hang.clone(), "live"),
            "/ready" => answer(readiness.isolation.clone().or_else(unready), "ready"),
            _ => ("404 Not Found", "the paths are /ready and /live".to_owned()),
        };
        let length = body.len() + 1;
        let head =
            format!("HTTP/1.1 {status}\r\nContent-Type: text/plain\r\nContent-Length: {length}\r\nConnection: close");
        match method {
            "HEAD" => format!("{head}\r\n\r\n"),
            _ => format!("{head}\r\n\r\n{body}\n"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn probes_of_load_balancers_get_the_status_of_the_path() {
        let health = Health::default();
        assert!(health.response("OPTIONS", "/ready").starts_with("HTTP/1.1 503 "));
        health.set(Ok(()));
        let ready = health.response("GET", "/ready");
        assert!(ready.starts_with("HTTP/1.1 200 "), "{ready}");
        assert_eq!(health.response("OPTIONS", "http://shop-0:9122/ready?a"), ready);
        assert_eq!(health.response("HEAD", "/ready") + "ready\n", ready);
    }

    #[test]
    fn isolation_fails_only_readiness_and_a_hang_only_liveness() {
        let health = Health::default();
        let passes = || ["/ready", "/live"].map(|path| health.response("GET", path).starts_with("HTTP/1.1 200 "));
        health.set(Ok(()));
        health.set_isolation(Some("cut off".to_owned()));
        assert_eq!(passes(), [false, true]);
        health.set_isolation(None);
        health.set_hang(Some("silent".to_owned()));
        assert_eq!(passes(), [true, false]);
    }
}
