//! Tracks when an instance's certificate expires. A probe's connection outlives certificates, so only a new handshake shows a renewed one.

use std::sync::Arc;
use std::time::Duration;

use cfgserver_model::{CertificateExpiry, Timestamp};
use cfgserver_redis::InstanceTarget;
use futures_util::future::BoxFuture;
use tokio::sync::Semaphore;

use super::connection::connect;

const USUAL_PERIOD: Duration = Duration::from_secs(3_600);
/// The time between handshakes while `status` reports the certificate as a problem.
const URGENT_PERIOD: Duration = Duration::from_secs(60);
const TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Default)]
pub(super) struct CertificateWatch {
    pub(super) end: Option<Timestamp>,
    check: Option<BoxFuture<'static, Option<Timestamp>>>,
}

impl CertificateWatch {
    /// Records the result of a handshake, and schedules the next one. A failed handshake leaves the last result.
    pub(super) fn record(
        &mut self,
        end: Option<Timestamp>,
        target: InstanceTarget,
        handshakes: Arc<Semaphore>,
        now: Timestamp,
    ) {
        if target.tls.is_none() {
            *self = Self::default();
            return;
        }
        self.end = end.or(self.end);
        let is_urgent = |end: Timestamp| end.0.saturating_sub(now.0) < CertificateExpiry::URGENT_MS;
        let period = if self.end.is_some_and(is_urgent) { URGENT_PERIOD } else { USUAL_PERIOD };
        self.check = Some(Box::pin(async move {
            tokio::time::sleep(period).await;
            connect(&target, TIMEOUT, &handshakes).await.ok()?.certificate_end()
        }));
    }

    /// Waits for the result of the scheduled handshake, forever without TLS. Cancellation safe.
    pub(super) async fn next_result(&mut self) -> Option<Timestamp> {
        let Some(check) = &mut self.check else {
            return std::future::pending().await;
        };
        let end = check.await;
        self.check = None;
        end
    }
}
