//! Node placement: chooses the spares for new shards and replicas, and the surplus replicas to
//! remove.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::net::IpAddr;

use cfgserver_model::text::count;
use cfgserver_model::{Address, ClusterNodeId, ClusterNodeReport, JoiningNode, ShardNumber, SlotPlan};
use cfgserver_state::Zones;

use crate::{ClusterInput, settings_warning, spare_blocker};

/// The shards and replicas to add.
pub(super) struct NodesNeeded {
    /// Existing shards, listed once for each replica that they lack.
    pub(super) lacking: Vec<ShardNumber>,
    pub(super) new_shards: usize,
    /// Number of replicas for each new shard.
    pub(super) replicas: usize,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum SpareStrategy {
    /// Spread primaries over hosts, and each shard's nodes over zones.
    Spread,
    /// Hosts with many spares go first, so that the last ones do not share a host.
    Enough,
}

struct SpareSelection<'a> {
    input: &'a ClusterInput<'a>,
    care: SpareStrategy,
    free: Vec<(Address, &'a ClusterNodeReport)>,
    chosen: Vec<JoiningNode>,
}

/// Chooses the spares that join, each new primary before its replicas. No host gets two nodes of
/// one shard.
pub(super) fn choose(input: &ClusterInput<'_>, wanted: &NodesNeeded) -> Result<Vec<JoiningNode>, String> {
    let (mut free, mut faults) = (Vec::new(), Vec::new());
    for address in input.cluster.spares() {
        let drained = || input.is_drained(address).then(|| "is on a drained host".to_owned());
        match (spare_blocker(input, address, None).or_else(drained), input.outside(address)) {
            (None, Some(answers)) => free.push((address, answers)),
            (why, _) => faults.push(format!("; {address} {}", why.unwrap_or_default())),
        }
    }
    // Also use empty nodes without a shard, which were added manually or by an operation that a restore forgot.
    let idle =
        input.snapshot.reachable_nodes().filter(|(node, its)| node.shard.is_none() && its.instance_info.keys == 0);
    let idle = idle.filter(|(node, _)| !input.is_drained(node.address));
    free.extend(idle.map(|(node, answers)| (node.address, answers)));
    // Spares with weaker settings are taken only if the others are too few.
    let mut alike = free.clone();
    alike.retain(|(_, answers)| settings_warning(input, answers, None).is_none());
    let found = [&alike, &free]
        .into_iter()
        .flat_map(|free| [SpareStrategy::Spread, SpareStrategy::Enough].map(|care| (free, care)))
        .find_map(|(free, care)| {
            let choice = SpareSelection { input, care, free: free.clone(), chosen: Vec::new() };
            choice.all(wanted)
        });
    found.ok_or_else(|| {
        let needed = wanted.lacking.len() + wanted.new_shards * (1 + wanted.replicas);
        let hosts: BTreeSet<IpAddr> = free.iter().map(|(address, _)| address.ip).collect();
        format!(
            "this needs {}, and no host may have two nodes of the same shard; found {} on {}{}: add more to spares",
            count(needed as u64, "spare"),
            free.len(),
            count(hosts.len() as u64, "host"),
            faults.concat(),
        )
    })
}

impl<'a> SpareSelection<'a> {
    fn all(mut self, wanted: &NodesNeeded) -> Option<Vec<JoiningNode>> {
        let picture = self.input.snapshot;
        for shard in &wanted.lacking {
            let (id, primary) = picture.primary(*shard)?;
            let hosts = picture.replicas(*shard).map(|(_, node)| node.address.ip);
            let hosts = hosts.chain([primary.address.ip]).collect();
            let input = self.input;
            self.replica(id, hosts, |address, _| spare_blocker(input, address, Some(*shard)).is_none())?;
        }
        for _ in 0..wanted.new_shards {
            let (address, primary) = self.primary()?;
            for _ in 0..wanted.replicas {
                let fits = |_, spare: &ClusterNodeReport| {
                    spare.instance_info.release.can_replicate_from(&primary.instance_info.release)
                };
                self.replica(&primary.view.id, vec![address.ip], fits)?;
            }
        }
        Some(self.chosen)
    }

    fn spares_on(&self, host: IpAddr) -> Reverse<usize> {
        Reverse(self.free.iter().filter(|(other, _)| other.ip == host).count())
    }

    fn take(&mut self, place: usize, copies: Option<&ClusterNodeId>) -> (Address, &'a ClusterNodeReport) {
        let (address, answers) = self.free.remove(place);
        let (id, copies) = (answers.view.id.clone(), copies.cloned());
        self.chosen.push(JoiningNode { id, address, copies });
        (address, answers)
    }

    fn primary(&mut self) -> Option<(Address, &'a ClusterNodeReport)> {
        let present = self.input.snapshot.primaries().map(|(.., node)| node.address.ip);
        let new = self.chosen.iter().filter(|node| node.copies.is_none());
        let hosts: Vec<IpAddr> = present.chain(new.map(|node| node.address.ip)).collect();
        let zones = Zones::of(self.input.state);
        let primaries = (0..self.free.len()).filter(|place| self.free[*place].1.view.own.primary.is_none());
        let place = primaries.min_by_key(|place| {
            let (host, is_spare) = (self.free[*place].0.ip, self.free[*place].1.view.others.is_empty());
            let on_host = hosts.iter().filter(|other| **other == host).count();
            let in_zone = hosts.iter().filter(|other| zones.of_ip(**other) == zones.of_ip(host));
            let crowd = (self.care == SpareStrategy::Spread).then(|| (is_spare, on_host, in_zone.count()));
            (crowd, self.spares_on(host))
        })?;
        Some(self.take(place, None))
    }

    /// Chooses a spare as a replica of `of`. `hosts` already run nodes of the shard, besides those
    /// chosen so far.
    fn replica(
        &mut self,
        of: &ClusterNodeId,
        mut hosts: Vec<IpAddr>,
        fits: impl Fn(Address, &ClusterNodeReport) -> bool,
    ) -> Option<()> {
        let chosen = self.chosen.iter().filter(|node| node.copies.as_ref() == Some(of));
        hosts.extend(chosen.map(|node| node.address.ip));
        let zones = Zones::of(self.input.state);
        let free = self.free.iter().enumerate();
        let free = free.filter(|(_, (address, answers))| !hosts.contains(&address.ip) && fits(*address, answers));
        let (place, _) = free.min_by_key(|(_, (address, answers))| {
            let copies_it = answers.view.own.primary.as_ref() == Some(of);
            let shares_zone = hosts.iter().any(|host| zones.of_ip(*host) == zones.of_ip(address.ip));
            (!copies_it, shares_zone && self.care == SpareStrategy::Spread, self.spares_on(address.ip))
        })?;
        self.take(place, Some(of));
        Some(())
    }
}

/// Returns the shards of the nodes in `remove-first`, in that order. A mistyped address is an
/// error, because another shard would be emptied.
pub(super) fn named_to_leave(input: &ClusterInput<'_>) -> Result<Vec<ShardNumber>, String> {
    let (cluster, mut shards) = (input.cluster, Vec::new());
    for address in &cluster.config.remove_first {
        let node = input.snapshot.node_at(*address);
        let is_leaving = |id| cluster.work.slots.iter().any(|slots| slots.plan.leaving.contains_key(id));
        let has_left = cluster.work.freed.contains(address)
            || cluster.work.retired.iter().any(|(_, retired)| retired == address)
            || node.is_some_and(|(id, _)| is_leaving(id));
        match node.and_then(|(_, node)| node.shard) {
            Some(shard) => shards.push(shard),
            None if has_left => {}
            None => {
                return Err(format!("{address} in remove-first is not in any shard of {}", cluster.name));
            }
        }
    }
    Ok(shards)
}

/// Returns why a plan would leave a shard with fewer replicas than its nodes need to take writes.
pub(super) fn min_replicas_blocker(input: &ClusterInput<'_>, plan: &SlotPlan) -> Option<String> {
    let picture = input.snapshot;
    let joins =
        |primary: &ClusterNodeId| plan.joining.iter().filter(|node| node.copies.as_ref() == Some(primary)).count();
    let shrinking = picture.shards.values().filter_map(|shard| {
        let (surplus, staying): (Vec<_>, Vec<_>) =
            shard.replicas.iter().partition(|id| plan.leaving.get(id) == Some(&None));
        let nodes = staying.iter().copied().chain([&shard.primary]).filter_map(|id| picture.nodes.get(id));
        let nodes = Vec::from_iter(nodes.filter_map(|node| Some((node.address, node.report()?))));
        (!surplus.is_empty()).then_some((nodes, staying.len()))
    });
    let new = plan.joining.iter().filter(|node| node.copies.is_none()).filter_map(|node| {
        let report = input.joining_node(&node.id, node.address)?;
        Some((vec![(node.address, report)], joins(&node.id)))
    });
    shrinking.chain(new).find_map(|(nodes, left)| {
        let (address, its) = nodes.into_iter().find(|(_, its)| its.settings.min_replicas_to_write > left as u64)?;
        Some(format!(
            "{address} has min-replicas-to-write {}, and would refuse all writes with {}",
            its.settings.min_replicas_to_write,
            count(left as u64, "replica")
        ))
    })
}

/// Returns the replicas of a shard beyond `wanted`. Those stay that are in sync, are not about to be
/// switched off, can be elected, and are on other hosts and zones than the rest.
pub(super) fn surplus(input: &ClusterInput<'_>, shard: ShardNumber, wanted: usize) -> Vec<ClusterNodeId> {
    let (picture, zones) = (input.snapshot, Zones::of(input.state));
    let mut hosts = Vec::from_iter(picture.primary(shard).map(|(_, node)| node.address.ip));
    let mut left = Vec::from_iter(picture.replicas(shard));
    for _ in 0..wanted.min(left.len()) {
        left.sort_by_key(|(id, node)| {
            let host = node.address.ip;
            let shares_zone = hosts.iter().any(|other| zones.of_ip(*other) == zones.of_ip(host));
            let is_in_sync = picture.in_sync_replicas(shard).any(|(copy, _)| copy == *id);
            let abstains = node.report().is_some_and(|its| its.settings.replica_no_failover == Some(true));
            (input.is_drained(node.address), !is_in_sync, abstains, hosts.contains(&host), shares_zone)
        });
        hosts.push(left.remove(0).1.address.ip);
    }
    left.into_iter().map(|(id, _)| id.clone()).collect()
}
