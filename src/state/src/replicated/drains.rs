//! Queries about drains, planned work, and what runs on a host.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use cfgserver_model::{Address, DesiredPrimary, Drain, Group, GroupId, Node, NodeRole};

use super::State;

impl State {
    pub fn drains(&self) -> impl Iterator<Item = (&IpAddr, &Arc<Drain>)> {
        self.drains.iter()
    }

    /// Returns a host's drain, including one that has ended and is moving primaries back.
    pub fn drain(&self, host: IpAddr) -> Option<&Arc<Drain>> {
        self.drains.get(&host)
    }

    /// Whether a drain is in force on a host, so that it should run no primary.
    pub fn is_drained(&self, host: IpAddr) -> bool {
        self.drains.get(&host).is_some_and(|drain| drain.is_active())
    }

    /// Whether a group's member runs on a drained host.
    pub fn is_on_drained_host(&self, group: &Group, member: Address) -> bool {
        group.is_on_host(member, |host| self.is_drained(host))
    }

    pub fn groups_on(&self, host: IpAddr) -> BTreeSet<GroupId> {
        let at = |port| Address { ip: host, port };
        self.addresses.range(at(0)..=at(u16::MAX)).map(|(_, id)| *id).collect()
    }

    pub fn primaries_on(&self, host: IpAddr) -> impl Iterator<Item = &Arc<Group>> {
        let groups = self.groups_on(host).into_iter().filter_map(|id| self.group(id));
        groups.filter(move |group| group.is_on_host(group.primary, |ip| ip == host))
    }

    /// Whether a host has the primary of a group or of a shard.
    pub fn has_primaries_on(&self, host: IpAddr) -> bool {
        self.primaries_on(host).next().is_some() || self.shard_primaries_on(host) > 0
    }

    /// Returns the groups whose primary should move, each with its placement goal.
    pub fn placement_goals(&self) -> impl Iterator<Item = (&Arc<Group>, &Arc<DesiredPrimary>)> {
        let groups = self.wishes.iter().filter_map(|id| self.group(*id));
        groups.filter_map(|group| Some((group, group.wish.as_ref()?)))
    }

    /// Whether there is any planned work to check, including records of instances that have left.
    pub fn has_planned_work(&self) -> bool {
        let is_idle = self.drains.is_empty() && self.memberships.is_empty() && self.wishes.is_empty();
        let spreads = self.redis_clusters().any(|cluster| !cluster.work.wishes.is_empty());
        !is_idle || spreads || self.splits().next().is_some()
    }

    /// Returns the groups affected by planned work: a drain, a placement goal, a membership change
    /// or a split.
    pub fn groups_with_planned_work(&self) -> BTreeSet<GroupId> {
        let drained = self
            .drains
            .iter()
            .flat_map(|(host, drain)| self.groups_of_drain(*host, drain));
        let changing = self.memberships().filter(|(_, membership)| membership.is_active());
        let wishes = self.wishes.iter().copied();
        let splits = self.splits().flat_map(|(_, name, split)| [name, &split.from]);
        let splits = splits.filter_map(|name| Some(self.group_named(name.as_str())?.id));
        let changing = changing.map(|(id, _)| *id);
        drained.chain(changing).chain(wishes).chain(splits).collect()
    }

    /// Returns the groups affected by a drain: those with an instance on the host, and those whose
    /// primary it moved away.
    pub fn groups_of_drain(&self, host: IpAddr, drain: &Drain) -> BTreeSet<GroupId> {
        let mut groups = self.groups_on(host);
        groups.extend(drain.primaries.keys());
        groups
    }

    /// Whether the cluster keeps its Raft majority without the nodes on the hosts that match
    /// `is_away`. A node addressed by host name never matches.
    pub fn keeps_majority(&self, is_away: impl Fn(IpAddr) -> bool) -> bool {
        self.keeps_majority_without(|node| {
            let ip = node.host().parse::<IpAddr>();
            ip.is_ok_and(|ip| is_away(ip.to_canonical()))
        })
    }

    /// Whether the cluster keeps its Raft majority without the nodes that match `is_away`.
    pub fn keeps_majority_without(&self, is_away: impl Fn(&Node) -> bool) -> bool {
        let voters = self.header.nodes.values().filter(|node| node.role == NodeRole::Voter);
        let (mut all, mut there) = (0_usize, 0);
        for node in voters {
            all += 1;
            there += usize::from(!is_away(node));
        }
        all == 0 || there > all / 2
    }

    pub(crate) fn put_drain(&mut self, host: IpAddr, drain: Drain) {
        self.drains.insert(host, Arc::new(drain));
    }

    pub(crate) fn take_drain(&mut self, host: IpAddr) {
        self.drains.remove(&host);
    }
}
