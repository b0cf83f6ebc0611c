//! Chained replication: replicas that replicate from their region's bridge or from a keeper instead
//! of the primary.

use crate::{Address, Group, HostName, InstanceInfo, Role};

impl Group {
    /// Returns the bridge that the member at `address` should replicate from instead of the
    /// primary, if its region has one. `region_of` returns an empty string for an address outside
    /// any region.
    pub fn bridge_for<'a>(&self, address: Address, region_of: impl Fn(Address) -> &'a str) -> Option<Address> {
        if self.bridges.is_empty() {
            return None;
        }
        let region = region_of(address);
        let is_trusted = |bridge: &Address| self.members.get(bridge).is_some_and(|member| member.quarantine.is_none());
        let is_its = |bridge: &&Address| **bridge != address && region_of(**bridge) == region && is_trusted(bridge);
        let is_abroad = !region.is_empty() && region != region_of(self.primary);
        self.bridges.iter().find(is_its).copied().filter(|_| is_abroad)
    }

    /// Returns the member that a replica replicates from, if that member is itself a replica.
    pub fn upstream_replica(&self, info: &InstanceInfo) -> Option<Address> {
        let followed = self.upstream(info)?;
        (followed != self.primary && self.members.contains_key(&followed)).then_some(followed)
    }

    /// Whether a replica is configured to replicate from the primary, regardless of link state.
    pub fn replicates_from_primary(&self, info: &InstanceInfo) -> bool {
        self.upstream(info) == Some(self.primary)
    }

    /// Whether a replica is linked to the primary at another address than the recorded one, as on a network for replication. The
    /// nodes need not know or reach that address: the replica then has the replication id of `of_primary`, the primary's INFO.
    pub fn is_linked_at_other_address(&self, info: &InstanceInfo, of_primary: &InstanceInfo) -> bool {
        let Some(source) = info.primary.filter(|source| *source != self.primary) else {
            return false;
        };
        let member = self.canonical_address(source);
        let is_chained = self.keeper == Some(source) || member != self.primary && self.members.contains_key(&member);
        let has_same_history = match (&info.lineage, &of_primary.lineage) {
            (Some(own), Some(primarys)) => own.replid == primarys.replid,
            _ => false,
        };
        let is_linked = info.role == Role::Replica && info.primary_link_up;
        is_linked && !is_chained && of_primary.role == Role::Primary && has_same_history
    }

    /// Returns the instance that a replica is configured to replicate from.
    pub fn upstream(&self, info: &InstanceInfo) -> Option<Address> {
        let named = || self.member_named(&HostName::new(&info.primary_host).ok()?, info.primary_port);
        info.primary.or_else(named).filter(|_| info.role == Role::Replica)
    }

    /// Returns the bridge that a replica replicates from, if any.
    pub fn upstream_bridge(&self, info: &InstanceInfo) -> Option<Address> {
        self.upstream_replica(info).filter(|followed| self.bridges.contains(followed))
    }

    /// Whether a replica is configured to replicate from the keeper, regardless of link state.
    pub fn replicates_from_keeper(&self, info: &InstanceInfo) -> bool {
        info.role == Role::Replica && self.keeper.is_some_and(|keeper| info.is_replicaof(keeper))
    }

    /// Returns the address that a replica is configured to replicate from, if it belongs to neither
    /// a member nor the current keeper. It may be that of a former keeper.
    pub fn external_upstream(&self, info: &InstanceInfo) -> Option<Address> {
        let is_present = |followed| self.has_address(followed) || self.keeper == Some(followed);
        info.primary.filter(|followed| !is_present(*followed))
    }

    /// Whether a replica receives the primary's writes, directly or through a bridge. `facts_of`
    /// returns the latest INFO of a member.
    pub fn is_linked<'a>(&self, info: &InstanceInfo, facts_of: impl Fn(Address) -> Option<&'a InstanceInfo>) -> bool {
        let bridge = self.upstream_bridge(info).and_then(facts_of);
        info.primary_link_up && bridge.is_none_or(|bridge| !bridge.is_link_down())
    }

    /// Returns a replica's replication lag in bytes as reported by the primary, or summed over both
    /// hops if it is behind a bridge. Only offsets from the same INFO reply are compared.
    pub fn replication_lag_bytes<'a>(
        &self,
        address: Address,
        facts_of: impl Fn(Address) -> Option<&'a InstanceInfo>,
    ) -> Option<u64> {
        let primary = facts_of(self.primary)?;
        let to = |source: &InstanceInfo, replica| {
            let has = self.acknowledged_offset(source, replica)?;
            Some(source.primary_offset.saturating_sub(has))
        };
        to(primary, address).or_else(|| {
            let mut bridges = self.bridges.iter();
            bridges.find_map(|bridge| Some(to(primary, *bridge)? + to(facts_of(*bridge)?, address)?))
        })
    }
}

impl InstanceInfo {
    /// Whether the instance is connected to its primary, for the replication stream or a full resync.
    pub fn has_link(&self) -> bool {
        self.primary_link_up || self.sync_in_progress
    }

    /// Whether the instance is receiving a full resync or loading its dataset.
    pub fn is_syncing_or_loading(&self) -> bool {
        self.sync_in_progress || self.loading
    }

    /// Whether this is a replica that has finished its sync and is receiving the replication
    /// stream.
    pub fn is_streaming(&self) -> bool {
        self.role == Role::Replica && self.primary_link_up && !self.is_syncing_or_loading()
    }

    /// Whether the instance's `replicaof` setting points to `address`, regardless of link state.
    pub fn is_replicaof(&self, address: Address) -> bool {
        self.primary_host.parse() == Ok(address.ip) && self.primary_port == address.port
    }

    /// Whether this is a replica whose replication link is down.
    pub fn is_link_down(&self) -> bool {
        self.role == Role::Replica && !self.primary_link_up
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::testing::{ADDRESSES, group, healthy_info, member};
    use crate::{Lineage, ReplicaLine};

    const PRIMARY: Address = ADDRESSES[0];
    const BRIDGE: Address = ADDRESSES[1];
    const OTHER: Address = ADDRESSES[2];

    fn with_bridge() -> Group {
        let mut group = group();
        let abroad = [(BRIDGE, member("b")), (OTHER, member("c"))];
        group.members.extend(abroad);
        group.bridges = BTreeSet::from([BRIDGE]);
        group
    }

    #[test]
    fn replicas_copy_the_bridge_of_their_region() {
        let group = with_bridge();
        let region_of = |address| if address == PRIMARY { "bj" } else { "nj" };
        assert_eq!(group.bridge_for(OTHER, region_of), Some(BRIDGE));
        assert_eq!(group.bridge_for(BRIDGE, region_of), None, "it copies the primary");
        assert_eq!(group.bridge_for(OTHER, |_| "bj"), None, "the primary is there as well");
        assert_eq!(group.bridge_for(OTHER, |_| ""), None);
        let mut strange = group.clone();
        strange.members.get_mut(&BRIDGE).unwrap().quarantine = Some("has other data".into());
        assert_eq!(strange.bridge_for(OTHER, region_of), None);
    }

    #[test]
    fn a_replica_behind_a_bridge_lacks_what_either_lacks() {
        let group = with_bridge();
        let line = |address, offset| vec![ReplicaLine { address, offset }];
        let mut of_primary = healthy_info("a", Role::Primary);
        (of_primary.primary_offset, of_primary.replicas) = (1_000, line(BRIDGE, 900));
        let mut of_bridge = healthy_info("b", Role::Replica);
        (of_bridge.primary_offset, of_bridge.replicas) = (950, line(OTHER, 930));
        let facts_of =
            |address| [(PRIMARY, &of_primary), (BRIDGE, &of_bridge)].into_iter().find(|(at, _)| *at == address);
        let facts_of = |address| facts_of(address).map(|(_, info)| info);
        assert_eq!(group.replication_lag_bytes(BRIDGE, facts_of), Some(100));
        assert_eq!(group.replication_lag_bytes(OTHER, facts_of), Some(120));

        let mut behind_it = healthy_info("c", Role::Replica);
        behind_it.primary = Some(BRIDGE);
        assert!(group.is_linked(&behind_it, facts_of));
        let mut cut_off = of_bridge.clone();
        cut_off.primary_link_up = false;
        assert!(!group.is_linked(&behind_it, |_| Some(&cut_off)));
    }

    #[test]
    fn a_link_to_an_unknown_address_counts_only_with_the_history_of_the_primary() {
        let mut group = group();
        group.members.insert(ADDRESSES[2], member("c"));
        let second = Address { port: 1, ..group.primary };
        let of_primary = healthy_info("a", Role::Primary);
        let replica = InstanceInfo {
            primary: Some(second),
            lineage: of_primary.lineage.clone(),
            ..healthy_info("b", Role::Replica)
        };
        assert!(group.is_linked_at_other_address(&replica, &of_primary));

        let unrelated = Some(Lineage { replid: "unrelated".into(), replid2: None });
        for other in [
            InstanceInfo { lineage: unrelated, ..replica.clone() },
            InstanceInfo { primary_link_up: false, ..replica.clone() },
            InstanceInfo { primary: Some(ADDRESSES[2]), ..replica.clone() },
            InstanceInfo { primary: Some(group.primary), ..replica.clone() },
        ] {
            assert!(!group.is_linked_at_other_address(&other, &of_primary), "{other:?}");
        }
        // Right after a failover, the last INFO of the new primary still has the history of the old one.
        let not_promoted_yet = InstanceInfo { role: Role::Replica, ..of_primary };
        assert!(!group.is_linked_at_other_address(&replica, &not_promoted_yet));
    }
}
