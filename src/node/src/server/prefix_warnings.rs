//! Warns once about group names that NetEase's twemproxy confuses.
//!
//! That proxy matches a `+switch-master` with the first of its groups whose name is a prefix of the message. It
//! compares a switch of `shard10` with the address of `shard1`, finds a difference, closes its connection, and refuses
//! its clients until the next heartbeat. No message prevents that, only other group names do.

use std::collections::BTreeSet;
use std::sync::Mutex;

use cfgserver_io::lock;
use cfgserver_model::GroupName;
use tracing::warn;

/// Limit on the warnings since the start, because each one is remembered.
const WARNINGS_MAX: usize = 1024;

/// The prefix warnings logged since startup, as (proxy host, shorter name, longer name).
#[derive(Default)]
pub(super) struct PrefixWarnings(Mutex<BTreeSet<(String, GroupName, GroupName)>>);

impl PrefixWarnings {
    /// Warns that the proxy at `peer` (`ip:port`) looked up two groups, and that the name `long` begins with `short`.
    pub(super) fn warn(&self, peer: &str, short: &GroupName, long: &GroupName) {
        if self.is_new(peer, short, long) {
            warn!(
                target: "cfgserver::server", proxy = peer, %short, %long,
                "proxy uses two groups, and one name is a prefix of the other: NetEase's twemproxy confuses their failovers and then \
                 refuses clients for one heartbeat; use names of equal length to avoid this"
            );
        }
    }

    /// Whether this is the first warning for this host and these names. The port is ignored: it changes when a proxy
    /// reconnects.
    fn is_new(&self, peer: &str, short: &GroupName, long: &GroupName) -> bool {
        let host = peer.rsplit_once(':').map_or(peer, |(host, _)| host);
        let mut warned = lock(&self.0);
        warned.len() < WARNINGS_MAX && warned.insert((host.to_owned(), short.clone(), long.clone()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_host_and_pair_of_names_is_logged_once_up_to_a_limit() {
        let warnings = PrefixWarnings::default();
        let [short, long] = ["shard1", "shard10"].map(|name| GroupName::new(name).unwrap());
        assert!(warnings.is_new("10.0.0.1:5000", &short, &long));
        assert!(!warnings.is_new("10.0.0.1:5001", &short, &long));
        let others =
            (2..5000).filter(|host| warnings.is_new(&format!("10.1.{}.{}:1", host / 250, host % 250), &short, &long));
        assert_eq!(others.count(), WARNINGS_MAX - 1);
    }
}
