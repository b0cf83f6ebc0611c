//! Per-host aggregates: instance counts, memory usage, and whether the primaries of a failed host
//! were replaced.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use cfgserver_model::{
    Address, DurationMs, Group, InstanceInfo, Instant, MemorySizes, RedisClusterSnapshot, Sighting, Verdict,
};

use super::down::DownCause;
use super::downtime::never_seen_up;
use super::{Downtime, MemoryUse, StatusInput, down_since};

#[derive(Debug, Default)]
pub(super) struct Hosts(Vec<(IpAddr, Host)>);

impl Hosts {
    pub(super) fn get(&self, ip: &IpAddr) -> Option<&Host> {
        let place = self.0.binary_search_by(|(other, _)| other.cmp(ip));
        place.ok().map(|place| &self.0[place].1)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&IpAddr, &Host)> {
        self.0.iter().map(|(ip, host)| (ip, host))
    }
}

/// Per-instance contributions to host totals, not yet merged.
#[derive(Debug, Default)]
pub(super) struct HostContributions(Vec<(IpAddr, Host)>);

impl HostContributions {
    pub(super) fn add(&mut self, sources: &StatusInput<'_>, group: &Group, seen: &BTreeMap<Address, Sighting>) {
        for address in group.members.keys() {
            let mut part = Host::of(seen.get(address), *address == group.primary);
            part.shows_life = part.down > 0 && DownCause::of(group, *address, seen) != DownCause::NoSignOfLife;
            self.0.push((address.ip, part));
        }
        let Some(switch) = group.switches.last().filter(|switch| switch.automatic) else {
            return;
        };
        let lost = seen.get(&switch.from).filter(|sighting| down_since(sighting).is_some());
        let replaced_ms = lost.and_then(|lost| {
            let silent_ms = sources.now.since(lost.ok_reply_at);
            // Ignore a failover from before the instance became unreachable: it had another cause.
            switch.at.0.checked_sub(sources.times.log.0.saturating_sub(silent_ms))
        });
        self.0.extend(replaced_ms.map(|replaced_ms| {
            let part = Host { replaced: 1, replaced_ms, ..Host::default() };
            (switch.from.ip, part)
        }));
    }

    pub(super) fn add_redis_cluster(&mut self, picture: &RedisClusterSnapshot) {
        for (id, node) in &picture.nodes {
            let is_primary = picture.is_primary(id);
            let mut part = Host { instances: 1, ..Host::default() };
            match (node.info(), node.down_ms()) {
                (Some(info), _) => {
                    part.add_running(is_primary, Some(info.memory));
                    part.add_release(info);
                }
                (None, Some(ms)) => {
                    (part.down, part.down_since, part.lost) = (1, picture.at.minus(ms), u64::from(is_primary));
                    part.never_seen_up = u64::from(Downtime::of_cluster_node(node, ms).never_seen_up);
                    let led = node.last.as_ref().is_some_and(|last| !last.view.own.slots.is_empty());
                    let successor = node.shard.and_then(|shard| picture.primary(shard));
                    if let Some((_, successor)) = successor.filter(|_| led && !is_primary) {
                        (part.replaced, part.replaced_ms) = (1, ms.saturating_sub(successor.role_ms));
                    }
                }
                (None, None) => part.unknown = 1,
            }
            self.0.push((node.address.ip, part));
        }
    }

    pub(super) fn append(&mut self, next: Self) {
        self.0.extend(next.0);
    }

    /// Merges the contributions into one entry per host.
    pub(super) fn merge(self) -> Hosts {
        let mut parts = self.0;
        parts.sort_by_key(|(ip, _)| *ip);
        parts.dedup_by(|(ip, part), (host_ip, host)| {
            let is_same = ip == host_ip;
            if is_same {
                host.merge(part);
            }
            is_same
        });
        Hosts(parts)
    }
}

#[derive(Clone, Debug, Default)]
pub(super) struct Host {
    pub(super) instances: u64,
    /// Instances that are down.
    pub(super) down: u64,
    /// Instances for which this node has no verdict yet.
    pub(super) unknown: u64,
    /// When the most recent instance went down.
    down_since: Instant,
    /// Instances that were down before this node could see it.
    never_seen_up: u64,
    /// Primaries that are up.
    pub(super) primaries: u64,
    /// Replicas that are up.
    pub(super) replicas: u64,
    /// Primaries that went down here, and that a replica elsewhere has replaced.
    pub(super) replaced: u64,
    /// Duration of the slowest replacement, measured from the old primary's last reply.
    pub(super) replaced_ms: DurationMs,
    /// Primaries that are down and have not been replaced.
    pub(super) lost: u64,
    /// The releases of the instances that are up.
    pub(super) releases: BTreeSet<String>,
    used: u64,
    allowed: u64,
    has_unlimited: bool,
    /// An instance counts as down, but is known to run.
    shows_life: bool,
    installed: u64,
}

impl Host {
    /// Whether all of the host's instances are down.
    pub(super) fn is_unreachable(&self) -> bool {
        self.down == self.instances && self.instances > 0
    }

    /// Whether the host itself appears to be down. A single failed instance is no evidence of that.
    pub(super) fn is_down(&self) -> bool {
        self.is_unreachable() && self.instances > 1 && !self.shows_life
    }

    /// Returns the time since the most recent instance went down.
    pub(super) fn downtime(&self, now: Instant) -> Downtime {
        Downtime { ms: now.since(self.down_since), never_seen_up: self.never_seen_up == self.down }
    }

    pub(super) fn memory(&self) -> MemoryUse {
        let allowed = if self.has_unlimited { self.installed } else { self.allowed };
        let memory_limit = match self.installed {
            0 => allowed,
            installed => allowed.min(installed),
        };
        MemoryUse { memory_used: self.used, memory_limit }
    }

    /// Adds another instance's or host's totals.
    pub(super) fn merge(&mut self, other: &Self) {
        self.instances += other.instances;
        self.down += other.down;
        self.unknown += other.unknown;
        self.down_since = self.down_since.max(other.down_since);
        self.never_seen_up += other.never_seen_up;
        self.primaries += other.primaries;
        self.replicas += other.replicas;
        self.replaced += other.replaced;
        self.replaced_ms = self.replaced_ms.max(other.replaced_ms);
        self.lost += other.lost;
        self.releases.extend(other.releases.iter().cloned());
        self.used += other.used;
        self.allowed += other.allowed;
        self.shows_life |= other.shows_life;
        self.has_unlimited |= other.has_unlimited;
        self.installed = self.installed.max(other.installed);
    }

    /// Returns the contribution of a running instance with this memory usage.
    pub(super) fn running(memory: MemorySizes) -> Self {
        let mut part = Self::default();
        part.add_running(false, Some(memory));
        part
    }

    /// Returns the contribution of one instance.
    fn of(sighting: Option<&Sighting>, is_primary: bool) -> Self {
        let mut part = Self { instances: 1, ..Self::default() };
        part.unknown = u64::from(sighting.is_none_or(|sighting| sighting.verdict == Verdict::Unknown));
        if let Some(since) = sighting.and_then(down_since) {
            part.down = 1;
            part.down_since = since;
            part.never_seen_up = u64::from(sighting.is_some_and(never_seen_up));
            part.lost = u64::from(is_primary);
        }
        let Some(sighting) = sighting.filter(|sighting| sighting.verdict == Verdict::Up) else {
            return part;
        };
        part.add_running(is_primary, sighting.last_info.as_ref().map(|info| info.memory));
        if let Some(info) = &sighting.last_info {
            part.add_release(info);
        }
        part
    }

    fn add_release(&mut self, info: &InstanceInfo) {
        let label = info.release.label();
        if !label.is_empty() {
            self.releases.insert(label);
        }
    }

    fn add_running(&mut self, is_primary: bool, memory: Option<MemorySizes>) {
        self.primaries = u64::from(is_primary);
        self.replicas = u64::from(!is_primary);
        if let Some(memory) = memory.filter(|memory| memory.used > 0) {
            self.used = memory.used;
            self.allowed = memory.limit;
            self.has_unlimited = memory.limit == 0;
            self.installed = memory.installed;
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::sync::Arc;

    use cfgserver_model::testing::healthy_info;
    use cfgserver_model::{MemorySizes, Role};

    use super::*;

    fn host(sizes: &[MemorySizes]) -> Host {
        let mut host = Host::default();
        for memory in sizes {
            let mut info = healthy_info("a", Role::Replica);
            info.memory = *memory;
            let sighting = Sighting { verdict: Verdict::Up, last_info: Some(Arc::new(info)), ..Sighting::default() };
            host.merge(&Host::of(Some(&sighting), false));
        }
        host
    }

    #[test]
    fn instances_may_use_their_maxmemory_but_not_more_than_the_host_has() {
        let limits = |sizes: &[MemorySizes]| {
            let memory = host(sizes).memory();
            (memory.memory_used, memory.memory_limit)
        };
        let sizes = |used, limit, installed| MemorySizes { used, limit, installed, ..MemorySizes::default() };
        let limited = sizes(10, 40, 100);
        assert_eq!(limits(&[limited, limited]), (20, 80));
        assert_eq!(limits(&[limited, limited, limited]), (30, 100));
        assert_eq!(limits(&[limited, sizes(10, 0, 100)]), (20, 100));
        assert_eq!(limits(&[sizes(10, 0, 0)]), (10, 0));
        assert_eq!(limits(&[MemorySizes::default()]), (0, 0));
    }
}
