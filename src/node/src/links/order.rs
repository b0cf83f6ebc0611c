//! The client name of a leader's connection to an instance.

use std::fmt;

use cfgserver_model::{Address, MyId, NODE_CHARS, OwnCluster, Term};

/// The client name of a leader's connection to an instance. A later leader finds the connection by
/// this name in `CLIENT LIST`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LeaderConnectionName {
    /// `SENTINEL MYID` of the leader.
    pub node: MyId,
    /// The leader's Raft term.
    pub term: Term,
    /// The address that the leader connected to.
    pub instance: Address,
    pub cluster: OwnCluster,
}

/// `cfgserver-<first 8 characters of the id>/<address>/<side>-leader-<term>`
impl fmt::Display for LeaderConnectionName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "cfgserver-{}-leader-{}", self.place_part(), self.term)
    }
}

impl LeaderConnectionName {
    /// Returns the name of the settings connection, which is open alongside the one for orders.
    pub(super) fn for_settings(&self) -> String {
        format!("cfgserver-{}/settings-leader-{}", self.place_part(), self.term)
    }

    pub(super) fn node_part(&self) -> &str {
        self.node.0.get(..NODE_CHARS).unwrap_or(&self.node.0)
    }

    pub(super) fn place_part(&self) -> String {
        let place = format!("{}/{}", self.node_part(), self.instance);
        match self.cluster.side.cluster.as_ref() {
            "" => place,
            _ => format!("{place}/{}", self.cluster.side),
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::expect_used)]
mod tests {
    use super::*;

    #[test]
    fn a_connection_is_named_after_leader_address_and_term() {
        let name = |node: &str| {
            LeaderConnectionName {
                node: MyId(node.into()),
                term: 12,
                instance: "[fd00::1]:6380".parse().unwrap(),
                cluster: OwnCluster::default(),
            }
            .to_string()
        };
        assert_eq!(name("0123456789abcdef"), "cfgserver-01234567/[fd00::1]:6380-leader-12");
        assert_eq!(name("ab"), "cfgserver-ab/[fd00::1]:6380-leader-12");
    }
}
