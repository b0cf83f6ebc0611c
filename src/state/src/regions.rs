//! The regions of the fleet file: names for zones.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use cfgserver_model::GroupName;
use cfgserver_model::pools::RegionNetworks;

use crate::{State, Zones};

/// The regions that the last `apply` set. A zone that is in none is one by itself.
#[derive(Clone, Copy)]
pub struct Regions<'a> {
    zones: Zones<'a>,
    regions: &'a BTreeMap<String, Vec<String>>,
}

impl<'a> Regions<'a> {
    /// `None` if the fleet has no regions.
    pub fn of(state: &'a State) -> Option<Self> {
        let regions = &state.header().fleet.as_ref()?.regions;
        let zones = Zones::of(state);
        (!regions.is_empty()).then_some(Self { zones, regions })
    }

    /// The regions of a fleet, if `wanted` is one of them.
    pub fn with(state: &'a State, wanted: &str) -> Result<Self, String> {
        let Some(regions) = Self::of(state) else {
            return Err("the fleet has no regions: name them in the fleet file, under [regions]".to_owned());
        };
        let names: BTreeSet<&str> = regions.names().collect();
        if names.contains(wanted) {
            return Ok(regions);
        }
        let names: Vec<&str> = names.into_iter().collect();
        Err(format!("there is no region {wanted}, but {}", names.join(", ")))
    }

    /// The names of all regions, also of zones that are one by themselves. A name can come twice.
    pub fn names(self) -> impl Iterator<Item = &'a str> {
        self.zones.names().map(move |zone| self.of_zone(zone))
    }

    /// The region of an address; empty if that is in no zone.
    pub fn of_ip(self, ip: IpAddr) -> &'a str {
        self.of_zone(self.zones.of_ip(ip))
    }

    /// The region of a node; empty if its address is a host name, or in no zone.
    pub fn of_host(self, host: &str) -> &'a str {
        self.of_zone(self.zones.of_host(host))
    }

    /// The networks of each zone, in the order in which an address is looked up.
    pub fn networks(self) -> impl Iterator<Item = RegionNetworks> {
        self.zones.networks().map(move |(zone, networks)| RegionNetworks {
            region: self.of_zone(zone).to_owned(),
            networks: networks.iter().map(ToString::to_string).collect(),
        })
    }

    fn of_zone(self, zone: &'a str) -> &'a str {
        let mut regions = self.regions.iter();
        let region = regions.find(|(_, zones)| zones.iter().any(|known| known == zone));
        region.map_or(zone, |(name, _)| name)
    }
}

impl State {
    /// The homes of the pools that use a group. `plan` refuses different ones.
    pub fn homes_of(&self, group: &GroupName) -> impl Iterator<Item = &str> + use<'_> {
        let pools = self.pools_of(group).iter().filter_map(|pool| self.pool(pool.as_str()));
        pools
            .map(|pool| pool.config.home.as_str())
            .filter(|home| !home.is_empty())
    }

    /// The region in which the primary of a group belongs.
    pub fn home_of(&self, group: &GroupName) -> Option<&str> {
        self.homes_of(group).next()
    }
}
