//! Decides from a pool's options how twemproxy follows a new primary in host-name mode.
//!
//! The agent acts on this, `agent check` prints it, and the report to the cluster's preflight checks derives from it.
//! `auto_eject_hosts` is not among the options, because the agent turns it off.

use crate::proxy_file::Template;

/// How the servers of a pool get to a new primary.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FollowMethod {
    /// By host name. If the former primary hangs, up to `hung_connections_max` connections to it are left to the pool's
    /// `timeout`; more than that restart the proxy.
    Name { hung_connections_max: Option<usize> },
    /// By a restart, because the servers are in a YAML flow sequence, where no comment can hold their address.
    Restart,
}

impl FollowMethod {
    pub(super) fn of(template: &Template, pool: &str) -> Self {
        if !template.supports_host_names(pool) {
            return Self::Restart;
        }
        let number = |name| template.setting(pool, name).and_then(|text| text.parse::<u64>().ok());
        // twemproxy uses its server connections round-robin, so every hung connection makes one request time out.
        let hung_connections_max = match (number("timeout"), number("server_connections")) {
            (None | Some(0), _) => Some(0),
            (_, Some(2..)) => Some(1),
            _ => None,
        };
        Self::Name { hung_connections_max }
    }

    /// Whether this many connections to a former primary that does not respond need a restart.
    pub(super) fn restarts_for_hung(self, connections: usize) -> bool {
        match self {
            Self::Name { hung_connections_max } => hung_connections_max.is_some_and(|max| connections > max),
            Self::Restart => true,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ProxyKind;

    #[test]
    fn a_hung_primary_costs_at_most_one_timeout() {
        let restarts = |options: &str| {
            let text = format!("p:\n  listen: 127.0.0.1:1\n{options}  servers:\n   - 10.0.0.1:6379:1 a\n");
            let method = FollowMethod::of(&Template::parse(&text, ProxyKind::Nutcracker).unwrap(), "p");
            [1, 2].map(|connections| method.restarts_for_hung(connections))
        };
        assert_eq!(restarts("  timeout: 400\n"), [false, false]);
        assert_eq!(restarts("  timeout: 400\n  server_connections: 20\n"), [false, true]);
        assert_eq!(restarts(""), [true, true]);
    }
}
