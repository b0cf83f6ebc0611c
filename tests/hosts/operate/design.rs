//! What the fleet of a run is made of: zones in two regions, pools, and groups of several releases.

use std::net::{Ipv4Addr, SocketAddr};

use cfgserver_test_support::checkers::writes::ip;

use super::fleet::{Group, NODE_NETWORK};
use super::proxies;
use super::releases::Release;
use crate::regions::Region;

/// Zones with the networks of their hosts, two in each.
pub(crate) const ZONES: [(&str, u8, Region); 3] =
    [("a", 21, Region::East), ("b", 22, Region::East), ("c", 23, Region::West)];
/// Nodes and proxies by their numbers: the third node stands in neither region.
pub(crate) const NODE_ZONES: [&str; 3] = ["a", "c", "d"];
pub(crate) const PROXY_ZONES: [&str; 3] = ["b", "c", "b"];
/// How many hosts are in the east; those in the west follow.
const EAST_HOSTS: usize = 4;
const WEST_HOSTS: usize = 2;

/// Pools, the way they spread keys, and how the names of their groups begin.
pub(crate) const POOLS: [(&str, &str); 3] = [("orders", "ketama"), ("sessions", "ketama"), (SPLIT_POOL, "modula")];
/// The pool whose servers are split. Its clients write through proxies only: each key has its server.
pub(crate) const SPLIT_POOL: &str = "sigma";

/// The group setting that limits the wait for instances with more data, and its value where the wait is short.
pub(crate) const ACCEPT_LOSS: &str = "accept-loss-after-milliseconds";
pub(crate) const ACCEPT_LOSS_MS: u64 = 10_000;

/// The group setting that protects the writes that `WAIT` has confirmed.
pub(crate) const CONFIRMING_REPLICAS: &str = "confirming-replicas";

/// The timings of the few groups that do not inherit the cluster's.
pub(crate) const OWN_TIMINGS: [(&str, u64); 2] =
    [("down-after-milliseconds", 1_500), ("refused-after-milliseconds", 0)];

/// What a group is made of.
pub(crate) struct Design {
    pub(crate) name: &'static str,
    pub(crate) release: Release,
    pub(crate) size: usize,
    pub(crate) is_secret: bool,
    pub(crate) has_tls: bool,
    pub(crate) has_log: bool,
    /// Its instances announce host names, and the fleet file lists them by these.
    pub(crate) has_names: bool,
    /// A failover waits only [`ACCEPT_LOSS_MS`] for instances with more data.
    pub(crate) has_short_wait: bool,
    /// The group has [`OWN_TIMINGS`].
    pub(crate) has_own_timings: bool,
    /// It has [`CONFIRMING_REPLICAS`] 1. Not with a short wait: a replica that is given up must not return behind a partition.
    pub(crate) protects_writes: bool,
    /// Its instances run under `cfgserver run`, and its client writes through their forwarders.
    pub(crate) is_supervised: bool,
    /// The group has `config-rewrite no`, so its instances restart with files from a template.
    pub(crate) keeps_files: bool,
}

const fn design(name: &'static str, release: Release, size: usize) -> Design {
    Design {
        name,
        release,
        size,
        is_secret: false,
        has_tls: false,
        has_log: false,
        has_names: false,
        has_short_wait: false,
        has_own_timings: false,
        protects_writes: false,
        is_supervised: false,
        keeps_files: false,
    }
}

pub(crate) const DESIGNS: [Design; 14] = [
    design("orders-1", Release::Redis6, 2),
    Design { has_names: true, has_short_wait: true, ..design("orders-2", Release::Redis7, 3) },
    Design { has_names: true, protects_writes: true, ..design("orders-3", Release::Redis8, 2) },
    Design { has_short_wait: true, has_own_timings: true, ..design("orders-4", Release::Valkey8, 3) },
    Design { is_secret: true, ..design("sessions-1", Release::Valkey9, 2) },
    Design {
        is_secret: true,
        protects_writes: true,
        has_own_timings: true,
        ..design("sessions-2", Release::Redis6, 3)
    },
    Design { is_secret: true, ..design("sessions-3", Release::Redis7, 2) },
    Design { has_tls: true, ..design("ledger", Release::Redis7, 3) },
    Design {
        is_secret: true,
        has_tls: true,
        is_supervised: true,
        keeps_files: true,
        ..design("vault", Release::Redis7, 2)
    },
    Design {
        has_log: true,
        has_names: true,
        protects_writes: true,
        is_secret: true,
        is_supervised: true,
        ..design("stock", Release::Redis8, 3)
    },
    Design { has_log: true, is_secret: true, has_own_timings: true, ..design("carts", Release::Valkey8, 2) },
    Design { has_short_wait: true, ..design("search", Release::Redis6, 3) },
    Design { protects_writes: true, ..design("sigma-s1", Release::Redis7, 3) },
    design("sigma-s2", Release::Redis8, 2),
];

/// The hosts of a new group: the last one is in the west, or the first one, which then has the primary.
pub(crate) fn places(number: usize, size: usize) -> Vec<usize> {
    let east = (1..size).map(|member| (number + 2 * (member - 1)) % EAST_HOSTS);
    let mut places: Vec<usize> = east.chain([EAST_HOSTS + number % WEST_HOSTS]).collect();
    if number % 4 == 3 {
        places.reverse();
    }
    places
}

/// The region in which a host stands, if any.
pub(crate) fn region_of(ip: Ipv4Addr) -> Option<Region> {
    let [.., network, number] = ip.octets();
    let number = usize::from(number).saturating_sub(1);
    let zone = match network {
        NODE_NETWORK => NODE_ZONES.get(number),
        proxies::NETWORK => PROXY_ZONES.get(number),
        _ => None,
    };
    let is_there = |(name, own, _): &&(&str, u8, Region)| *own == network || Some(name) == zone;
    ZONES.iter().find(is_there).map(|(.., region)| *region)
}

/// The name of a host in the enclosure's `/etc/hosts`.
pub(crate) fn host_name(ip: Ipv4Addr) -> String {
    let [.., network, number] = ip.octets();
    format!("host-{network}-{number}.fleet.test")
}

/// The group whose writer is beyond a NAT: it asks the outside ports, and can use only outside addresses.
pub(crate) const OUTSIDE_GROUP: &str = "carts";
const OUTSIDE_NETWORK: u8 = 78;

/// The address at which the NAT offers an instance or a node.
pub(crate) fn outside_ip(inside: Ipv4Addr) -> Ipv4Addr {
    let [first, _, network, number] = inside.octets();
    Ipv4Addr::new(first, OUTSIDE_NETWORK, network, number)
}

/// Where the NAT forwards a connection; `None` for an inside address, to which the writer has no route.
pub(crate) fn through_nat(address: SocketAddr) -> Option<SocketAddr> {
    let [first, side, network, number] = ip(address).octets();
    (side == OUTSIDE_NETWORK).then(|| (Ipv4Addr::new(first, 77, network, number), address.port()).into())
}

/// Whether clients write to the group without a proxy.
pub(crate) fn has_writer(group: &Group) -> bool {
    !group.name.starts_with(SPLIT_POOL)
}

/// Groups of one pool have the same: a proxy knows one.
pub(crate) fn password(group: &str) -> String {
    let pool = group.split('-').next().unwrap_or(group);
    format!("secret-of-{pool}")
}
