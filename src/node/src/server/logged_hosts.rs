//! Rate-limits log lines about clients to one per minute and host.

use std::collections::BTreeMap;
use std::sync::Mutex;

use cfgserver_io::lock;
use cfgserver_model::{DurationMs, Instant};

/// Minimum interval between log lines about the same host.
const EVERY_MS: DurationMs = 60_000;
/// Maximum number of hosts tracked. Further hosts are not logged until an entry expires.
const HOSTS_MAX: usize = 1024;

/// Per-host log rate limiter: records when each host was last logged.
#[derive(Default)]
pub(super) struct HostLogLimiter(Mutex<BTreeMap<String, Instant>>);

impl HostLogLimiter {
    /// Whether a line about this host may be logged now.
    pub(super) fn is_due(&self, host: &str, now: Instant) -> bool {
        let mut hosts = lock(&self.0);
        hosts.retain(|_, at| now.since(*at) < EVERY_MS);
        if hosts.contains_key(host) || hosts.len() >= HOSTS_MAX {
            return false;
        }
        hosts.insert(host.to_owned(), now);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_is_named_once_a_minute() {
        let hosts = HostLogLimiter::default();
        let start = Instant(1_000_000);
        let due = |host: &str, ms| hosts.is_due(host, start.plus(ms));
        assert!(due("10.0.0.1", 0) && !due("10.0.0.1", 59_999) && due("10.0.0.2", 59_999));
        assert!(due("10.0.0.1", 60_000) && !due("10.0.0.2", 60_000));
        let others = (0..2 * HOSTS_MAX).filter(|host| due(&format!("host-{host}"), 70_000));
        assert_eq!(others.count(), HOSTS_MAX - 2);
    }
}
