//! Assigns which nodes probe which instances closely while a group is healthy. `docs/internals/failover-policy.md`
//! explains why this is safe.

use cfgserver_model::macros::named_enum;
use cfgserver_model::{GroupId, NodeId, Role, Verdict};

use super::{FailureDetector, ProbeLevel};

/// From this many groups on, PINGs take most of a node's CPU time, and healthy groups get fewer.
const LARGE_FLEET_GROUPS: usize = 500;

named_enum! {
    /// How many nodes probe a primary closely while its group is healthy.
    #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Deserialize)]
    #[serde(rename_all = "lowercase")]
    pub enum Probing {
        #[default]
        All = "all",
        /// Quorum plus one nodes, including the leader, and at least a majority.
        Few = "few",
    }

    /// The value as it is written in settings.
    pub fn as_str;
}

/// How closely a node probes the members of a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProbeLevels {
    pub primary: ProbeLevel,
    pub replicas: ProbeLevel,
}

impl ProbeLevels {
    /// The levels of a node that probes the whole group at the normal rate.
    pub const ALL: Self = Self { primary: ProbeLevel::Calm, replicas: ProbeLevel::Calm };

    /// Returns the levels of `node` for a group. Without a leader every node probes everything,
    /// because any of them may lead next.
    pub fn of(
        probing: Probing,
        node: NodeId,
        leader: Option<NodeId>,
        electorate: &[NodeId],
        (group, quorum): (GroupId, u32),
    ) -> Self {
        let Some(leader) = leader.filter(|leader| *leader != node) else {
            return Self::ALL;
        };
        match probing {
            Probing::All => Self { primary: ProbeLevel::Calm, replicas: ProbeLevel::Distant },
            Probing::Few if watches(node, leader, electorate, (group, quorum)) => {
                Self { primary: ProbeLevel::Calm, replicas: ProbeLevel::Remote }
            }
            Probing::Few => Self { primary: ProbeLevel::Remote, replicas: ProbeLevel::Remote },
        }
    }

    /// Returns the levels in a fleet of so many groups.
    #[must_use]
    pub fn in_fleet_of(self, groups: usize) -> Self {
        let [primary, replicas] = [self.primary, self.replicas].map(|level| match level {
            ProbeLevel::Calm if Self::is_large_fleet(groups) => ProbeLevel::Sparse,
            other => other,
        });
        Self { primary, replicas }
    }

    pub fn is_large_fleet(groups: usize) -> bool {
        groups >= LARGE_FLEET_GROUPS
    }

    /// Returns the probe level for an instance with this recorded role while its group is healthy.
    pub fn level_for(self, recorded: Role, detector: &FailureDetector, connected: bool) -> ProbeLevel {
        if detector.verdict() != Verdict::Up || detector.is_rebooting() || !connected {
            return ProbeLevel::Near;
        }
        match recorded {
            Role::Primary => self.primary,
            Role::Replica => self.replicas,
        }
    }
}

/// Whether a non-leader node is among those that probe the primary closely. The selection differs
/// per group.
fn watches(node: NodeId, leader: NodeId, electorate: &[NodeId], (group, quorum): (GroupId, u32)) -> bool {
    let majority = electorate.len() / 2 + 1;
    // The leader is a close prober too, unless it is being removed. At least a majority probes closely, so that old Up
    // votes of the other nodes cannot outweigh new Down votes.
    let wanted = (quorum as usize).saturating_add(1).max(majority);
    let others = wanted - usize::from(electorate.contains(&leader));
    let rank = rank(node, group);
    let before =
        electorate.iter().filter(|other| **other != leader && **other != node && self::rank(**other, group) < rank);
    electorate.contains(&node) && before.count() < others
}

/// The rank of a node among those that may probe a group; the same on every node.
fn rank(node: NodeId, group: GroupId) -> (u64, NodeId) {
    // The finaliser of SplitMix64 spreads neighbouring ids.
    let mut bits = (node << 32) ^ group.0;
    for multiplier in [0xbf58_476d_1ce4_e5b9, 0x94d0_49bb_1331_11eb] {
        bits = (bits ^ (bits >> 30)).wrapping_mul(multiplier);
    }
    (bits ^ (bits >> 31), node)
}

#[cfg(test)]
mod tests {
    use super::*;

    const NODES: [NodeId; 5] = [1, 2, 3, 4, 5];

    fn groups() -> impl Iterator<Item = GroupId> {
        (1..=100).map(GroupId)
    }

    /// The levels of a node for a group while node 2 leads.
    fn levels(probing: Probing, node: NodeId, group: GroupId, quorum: u32) -> ProbeLevels {
        ProbeLevels::of(probing, node, Some(2), &NODES, (group, quorum))
    }

    /// How many nodes probe each primary closely.
    fn watchers(quorum: u32, probing: Probing) -> Vec<usize> {
        let probes = |group, node: &NodeId| levels(probing, *node, group, quorum).primary == ProbeLevel::Calm;
        let count = |group| NODES.iter().filter(|node| probes(group, node)).count();
        groups().map(count).collect()
    }

    #[test]
    fn one_node_more_than_the_quorum_and_at_least_a_majority_probes_each_primary() {
        assert_eq!(watchers(2, Probing::Few), [3; 100]);
        assert_eq!(watchers(3, Probing::Few), [4; 100]);
        assert_eq!(watchers(1, Probing::Few), [3; 100], "the others are no majority");
        assert_eq!(watchers(u32::MAX, Probing::Few), [5; 100]);
        assert_eq!(watchers(2, Probing::All), [5; 100]);
    }

    #[test]
    fn groups_are_spread_evenly_over_the_nodes() {
        let watches = |node, group: &GroupId| levels(Probing::Few, node, *group, 2).primary == ProbeLevel::Calm;
        let work = NODES.map(|node| groups().filter(|group| watches(node, group)).count());
        assert_eq!(work[1], 100, "the leader watches all");
        assert_eq!(work.iter().sum::<usize>(), 300);
        assert!(work.iter().all(|groups| *groups >= 30), "{work:?}");
    }

    #[test]
    fn the_leader_probes_the_replicas_and_without_a_leader_every_node_does() {
        let replicas = |leader| {
            let levels = |node| ProbeLevels::of(Probing::Few, node, leader, &NODES, (GroupId(1), 2));
            NODES.map(|node| levels(node).replicas)
        };
        let remote = ProbeLevel::Remote;
        assert_eq!(replicas(Some(2)), [remote, ProbeLevel::Calm, remote, remote, remote]);
        assert_eq!(replicas(None), [ProbeLevel::Calm; 5]);
    }

    #[test]
    fn a_node_outside_the_electorate_probes_nothing_closely() {
        assert_eq!(levels(Probing::Few, 9, GroupId(1), 5).primary, ProbeLevel::Remote);
    }
}
