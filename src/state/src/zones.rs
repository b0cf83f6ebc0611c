//! Zones, which the fleet file defines as named sets of networks.

use std::net::IpAddr;
use std::sync::OnceLock;

use cfgserver_model::Network;

use crate::State;

/// Lazily parsed zones and their networks. They are parsed once per fleet file, because every
/// decision about a group needs them.
#[derive(Debug, Default)]
pub struct ZoneCache(OnceLock<Vec<(String, Vec<Network>)>>);

/// A clone starts empty, because a modified copy of the file may have different zones.
impl Clone for ZoneCache {
    fn clone(&self) -> Self {
        Self::default()
    }
}

/// Always equal, because the cache is derived from the file.
impl PartialEq for ZoneCache {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for ZoneCache {}

/// Maps IP addresses to the zones of the fleet file.
#[derive(Clone, Copy)]
pub struct Zones<'a>(&'a [(String, Vec<Network>)]);

impl<'a> Zones<'a> {
    /// Returns the zones of the last applied fleet file.
    pub fn of(state: &'a State) -> Self {
        let Some(file) = state.header().fleet.as_deref() else {
            return Self(&[]);
        };
        let read = || {
            let zone = |(name, prefixes): (&String, &Vec<String>)| {
                let networks = prefixes.iter().filter_map(|prefix| prefix.parse().ok());
                (name.clone(), networks.collect())
            };
            file.zones.iter().map(zone).collect()
        };
        Self(file.read_zones.0.get_or_init(read))
    }

    pub fn names(self) -> impl Iterator<Item = &'a str> {
        self.0.iter().map(|(name, _)| name.as_str())
    }

    pub fn networks(self) -> impl Iterator<Item = (&'a str, &'a [Network])> {
        self.0.iter().map(|(name, networks)| (name.as_str(), networks.as_slice()))
    }

    /// Returns the zone of an IP address; empty if it is in none.
    pub fn of_ip(self, ip: IpAddr) -> &'a str {
        let has = |(_, networks): &&(String, Vec<Network>)| networks.iter().any(|network| network.contains(ip));
        self.0.iter().find(has).map_or("", |(name, _)| name)
    }

    /// Returns the zone of a node's host; empty if it is in none, or is a host name.
    pub fn of_host(self, host: &str) -> &'a str {
        host.parse::<IpAddr>().map_or("", |ip| self.of_ip(ip.to_canonical()))
    }
}
