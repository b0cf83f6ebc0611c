//! The zones of the fleet file: names for networks.

use std::net::IpAddr;
use std::sync::OnceLock;

use cfgserver_model::Network;

use crate::State;

/// Zones with their networks. They are read once for each file, because every decision about a group asks for them.
#[derive(Debug, Default)]
pub struct ReadZones(OnceLock<Vec<(String, Vec<Network>)>>);

/// A changed copy of the file may have other zones.
impl Clone for ReadZones {
    fn clone(&self) -> Self {
        Self::default()
    }
}

/// They follow from the file.
impl PartialEq for ReadZones {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for ReadZones {}

#[derive(Clone, Copy)]
pub struct Zones<'a>(&'a [(String, Vec<Network>)]);

impl<'a> Zones<'a> {
    /// The zones that the last `apply` set.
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
        self.0
            .iter()
            .map(|(name, networks)| (name.as_str(), networks.as_slice()))
    }

    /// The zone of an address; empty for none.
    pub fn of_ip(self, ip: IpAddr) -> &'a str {
        let has = |(_, networks): &&(String, Vec<Network>)| networks.iter().any(|network| network.contains(ip));
        self.0.iter().find(has).map_or("", |(name, _)| name)
    }

    /// The zone of a node; empty if it has none, or its address is a host name.
    pub fn of_host(self, host: &str) -> &'a str {
        host.parse::<IpAddr>().map_or("", |ip| self.of_ip(ip.to_canonical()))
    }
}
