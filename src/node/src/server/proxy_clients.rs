//! The allowlist of the port for Sentinel-aware proxies.

use std::net::IpAddr;

use cfgserver_model::{Instant, Networks};
use tracing::warn;

use super::logged_hosts::HostLogLimiter;

/// Checks clients against `proxy-allow`.
pub(super) struct ProxyAllowlist {
    /// Allowed networks; `None` allows all.
    allowed: Option<Networks>,
    logged: HostLogLimiter,
}

impl ProxyAllowlist {
    pub(super) fn new(allowed: Option<Networks>) -> Self {
        Self { allowed, logged: HostLogLimiter::default() }
    }

    /// Whether a client may connect. Logs a refused one.
    pub(super) fn admits(&self, client: IpAddr, now: Instant) -> bool {
        let client = client.to_canonical();
        let admitted = self.allowed.as_ref().is_none_or(|allowed| allowed.contains(client));
        if !admitted && self.logged.is_due(&client.to_string(), now) {
            warn!(target: "cfgserver::server", %client, "connection to proxy-listen refused: not in proxy-allow");
        }
        admitted
    }
}
