//! Spreads the primaries of a Redis Cluster. Protecting its own majority takes precedence over
//! fleet-wide balance.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use cfgserver_failover::planner::FleetLookup;
use cfgserver_model::{Address, ShardNumber};
use cfgserver_redis_cluster::{ClusterInput, ShardMovePurpose, ranked_candidates};
use cfgserver_state::Zones;

use super::spread::{Movable, spread};

/// Returns each shard with the replicas that are eligible to become its primary.
fn movable(input: &ClusterInput<'_>) -> Vec<Movable<ShardNumber>> {
    let shards = input.snapshot.primaries().map(|(shard, _, primary)| {
        let home = input.state.region(primary.address);
        let fit = ranked_candidates(input, shard, ShardMovePurpose::Stay).into_iter();
        let fit = fit.filter(|(_, node, against)| against.is_none() && input.state.region(node.address) == home);
        Movable { group: shard, primary: primary.address, others: fit.map(|(_, node, _)| node.address).collect() }
    });
    shards.collect()
}

/// Returns the address of each shard's primary if this Redis Cluster alone were spread evenly.
pub fn spread_shards(input: &ClusterInput<'_>) -> BTreeMap<ShardNumber, Address> {
    let (movable, zones) = (movable(input), Zones::of(input.state));
    let mut counts: BTreeMap<IpAddr, u64> = BTreeMap::new();
    movable.iter().for_each(|shard| *counts.entry(shard.primary.ip).or_default() += 1);
    let (moved, _) = spread(&movable, counts, |host| zones.of_ip(host));
    let place = |shard: &Movable<_>| moved.get(&shard.group).map_or(shard.primary, |(_, to)| *to);
    movable.iter().map(|shard| (shard.group, place(shard))).collect()
}

/// Returns the shards at their evenly spread addresses, each with the alternatives that keep its
/// Redis Cluster just as even. No two shards are offered the same host, or the same other zone.
pub(super) fn evened_out(input: &ClusterInput<'_>) -> Vec<Movable<ShardNumber>> {
    let (places, zones) = (spread_shards(input), Zones::of(input.state));
    let on_host = |host: IpAddr| places.values().filter(|place| place.ip == host).count();
    let in_zone = |zone: &str| places.values().filter(|place| zones.of_ip(place.ip) == zone).count();
    let (mut offered_hosts, mut offered_zones) = (BTreeSet::new(), BTreeSet::new());
    let mut shards = movable(input);
    for shard in &mut shards {
        let place = places.get(&shard.group).copied().unwrap_or(shard.primary);
        shard.others.push(std::mem::replace(&mut shard.primary, place));
        shard.others.retain(|other| {
            let (from, to) = (zones.of_ip(place.ip), zones.of_ip(other.ip));
            let fits_host = on_host(other.ip) < on_host(place.ip) && !offered_hosts.contains(&other.ip);
            let fits_zone = from == to || in_zone(to) < in_zone(from) && !offered_zones.contains(to);
            if fits_host && fits_zone {
                offered_hosts.insert(other.ip);
                offered_zones.extend((from != to).then_some(to));
            }
            fits_host && fits_zone
        });
    }
    shards
}
