//! Chooses which primaries to move so that hosts and zones have equal numbers of them.
//!
//! Each group can have its primary on several hosts. The search looks for an augmenting path from a
//! host with too many primaries to one with too few, and moves each group on the path one host
//! further. If no such path exists, no other distribution is more even.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, VecDeque};
use std::net::IpAddr;

use cfgserver_model::Address;

/// A group, or a shard, whose primary can move.
#[derive(Clone, Debug)]
pub(super) struct Movable<K> {
    pub(super) group: K,
    pub(super) primary: Address,
    /// The replicas that could take over, best first.
    pub(super) others: Vec<Address>,
}

/// The old and new address of each primary that moves.
pub(super) type PrimaryMoves<K> = BTreeMap<K, (Address, Address)>;
/// Number of primaries on each host.
type PrimariesPerHost = BTreeMap<IpAddr, u64>;

/// The distribution of primaries over hosts during the search.
struct SpreadState<'a, K> {
    movable: &'a [Movable<K>],
    /// Current address of each movable group's primary.
    places: Vec<Address>,
    /// The movable groups of each host.
    on: BTreeMap<IpAddr, Vec<usize>>,
    /// Primaries per host, including those that cannot move.
    counts: PrimariesPerHost,
    zones: BTreeMap<IpAddr, &'a str>,
    in_zones: BTreeMap<&'a str, u64>,
}

/// Returns the moves, and the resulting number of primaries per host. `counts` must include the
/// primaries that cannot move.
pub(super) fn spread<'a, K: Ord + Clone>(
    movable: &'a [Movable<K>],
    mut counts: PrimariesPerHost,
    zone: impl Fn(IpAddr) -> &'a str,
) -> (PrimaryMoves<K>, PrimariesPerHost) {
    for replica in movable.iter().flat_map(|group| &group.others) {
        counts.entry(replica.ip).or_default();
    }
    let mut hosts = SpreadState {
        movable,
        places: movable.iter().map(|group| group.primary).collect(),
        on: BTreeMap::new(),
        zones: counts.keys().map(|host| (*host, zone(*host))).collect(),
        in_zones: BTreeMap::new(),
        counts,
    };
    for (index, group) in movable.iter().enumerate() {
        hosts.on.entry(group.primary.ip).or_default().push(index);
    }
    for (host, count) in &hosts.counts {
        *hosts.in_zones.entry(hosts.zones[host]).or_default() += count;
    }
    while hosts.even_out() {}
    let places = movable.iter().zip(hosts.places);
    let moved = places.filter(|(group, place)| group.primary != *place);
    let moved = moved.map(|(group, place)| (group.group.clone(), (group.primary, place)));
    (moved.collect(), hosts.counts)
}

impl<K> SpreadState<'_, K> {
    /// Moves groups along one path; returns whether there was one.
    fn even_out(&mut self) -> bool {
        let mut fullest: Vec<(u64, IpAddr)> = self.counts.iter().map(|(host, count)| (*count, *host)).collect();
        fullest.sort_unstable_by(|one, other| other.cmp(one));
        let path = fullest.into_iter().find_map(|(_, host)| self.path_from(host));
        for (group, to) in path.iter().flatten().copied() {
            let from = std::mem::replace(&mut self.places[group], to);
            self.on.entry(from.ip).or_default().retain(|one| *one != group);
            self.on.entry(to.ip).or_default().push(group);
            *self.counts.entry(from.ip).or_default() -= 1;
            *self.counts.entry(to.ip).or_default() += 1;
            *self.in_zones.entry(self.zones[&from.ip]).or_default() -= 1;
            *self.in_zones.entry(self.zones[&to.ip]).or_default() += 1;
        }
        path.is_some()
    }

    /// Whether moving one primary from `from` to `to` improves the balance. Hosts count first, then
    /// zones.
    fn is_better(&self, from: IpAddr, to: IpAddr) -> bool {
        let [(one, in_one), (other, in_other)] =
            [from, to].map(|host| (self.counts[&host], self.in_zones[self.zones[&host]]));
        one > other + 1 || one == other + 1 && in_one >= in_other + 2
    }

    /// Finds the shortest chain of moves from `start` to a host that should gain a primary. Returns
    /// each moving group with its destination.
    fn path_from(&self, start: IpAddr) -> Option<Vec<(usize, Address)>> {
        let mut paths = BTreeMap::from([(start, Vec::new())]);
        let mut next = VecDeque::from([start]);
        while let Some(host) = next.pop_front() {
            let path = paths[&host].clone();
            if self.is_better(start, host) {
                return Some(path);
            }
            for group in self.on.get(&host).into_iter().flatten() {
                let movable = &self.movable[*group];
                for other in movable.others.iter().chain([&movable.primary]) {
                    if let Entry::Vacant(place) = paths.entry(other.ip) {
                        let step = [(*group, *other)];
                        place.insert(path.iter().copied().chain(step).collect());
                        next.push_back(other.ip);
                    }
                }
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::{Address, IpAddr, spread};

    type Movable = super::Movable<u64>;
    type Moved = super::PrimaryMoves<u64>;

    fn address(host: u8) -> Address {
        let ip = IpAddr::from([10, 1, 0, host]);
        Address { ip, port: 6379 }
    }

    fn group(id: u64, host: u8, others: &[u8]) -> Movable {
        Movable { group: id, primary: address(host), others: others.iter().map(|host| address(*host)).collect() }
    }

    fn counts(movable: &[Movable], moved: &Moved, hosts: &[u8]) -> Vec<u64> {
        let place = |group: &Movable| moved.get(&group.group).map_or(group.primary, |(_, to)| *to);
        let on = |host: &u8| movable.iter().filter(|group| place(group) == address(*host)).count() as u64;
        hosts.iter().map(on).collect()
    }

    fn even(movable: &[Movable], hosts: &[u8], zones: &[(u8, &str)]) -> (Vec<u64>, usize) {
        let now = counts(movable, &Moved::new(), hosts);
        let now = hosts.iter().map(|host| address(*host).ip).zip(now);
        let zone = |ip| {
            let mut zones = zones.iter();
            zones.find(|(host, _)| address(*host).ip == ip).map_or("", |(_, zone)| *zone)
        };
        let (moved, then) = spread(movable, now.collect(), zone);
        let places = counts(movable, &moved, hosts);
        assert!(hosts.iter().zip(&places).all(|(host, count)| then[&address(*host).ip] == *count));
        (places, moved.len())
    }

    #[test]
    fn primaries_of_a_host_that_was_away_come_back() {
        let groups: Vec<Movable> = (0..6).map(|id| group(id, 1, &[2])).collect();
        assert_eq!(even(&groups, &[1, 2], &[]), (vec![3, 3], 3));
        assert_eq!(even(&groups[..1], &[1, 2], &[]), (vec![1, 0], 0), "nothing would be more even");
    }

    /// No group of host 1 has a replica on host 3.
    #[test]
    fn a_third_host_is_reached_over_a_second_one() {
        let groups = [group(1, 1, &[2]), group(2, 1, &[2]), group(3, 2, &[3])];
        assert_eq!(even(&groups, &[1, 2, 3], &[]), (vec![1, 1, 1], 2));
    }

    #[test]
    fn zones_decide_between_equal_hosts() {
        let groups = [group(1, 1, &[3]), group(2, 2, &[4])];
        let zones = [(1, "east"), (2, "east"), (3, "west"), (4, "west")];
        assert_eq!(even(&groups, &[1, 2, 3, 4], &zones).1, 1);
        assert_eq!(even(&groups, &[1, 2, 3, 4], &[]).1, 0);
    }

    /// Compared with every distribution that there is.
    #[test]
    fn no_distribution_is_more_even() {
        let mut seed = 7_u64;
        let mut draw = |below: u64| {
            seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            (seed >> 33) % below
        };
        for _ in 0..300 {
            let groups: Vec<Movable> = (0..1 + draw(6))
                .map(|id| {
                    let host = draw(4) as u8;
                    let others: Vec<u8> = (0..4).filter(|other| *other != host && draw(2) == 0).collect();
                    group(id, host, &others)
                })
                .collect();
            let cost = |counts: &[u64]| counts.iter().map(|count| count * count).sum::<u64>();
            let (found, _) = even(&groups, &[0, 1, 2, 3], &[]);
            let mut best = u64::MAX;
            let choices: Vec<usize> = groups.iter().map(|group| group.others.len() + 1).collect();
            for mut choice in 0..choices.iter().product::<usize>() {
                let mut moved = Moved::new();
                for (group, number) in groups.iter().zip(&choices) {
                    if let Some(other) = group.others.get(choice % number) {
                        moved.insert(group.group, (group.primary, *other));
                    }
                    choice /= number;
                }
                best = best.min(cost(&counts(&groups, &moved, &[0, 1, 2, 3])));
            }
            assert_eq!(cost(&found), best, "{groups:?}");
        }
    }
}
