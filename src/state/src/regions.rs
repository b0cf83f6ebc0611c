//! Regions, which the fleet file defines as named sets of zones.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use cfgserver_model::GroupName;
use cfgserver_model::pools::RegionNetworks;

use crate::{State, Zones};

/// Maps addresses to the regions of the last applied fleet file. A zone in no region is its own
/// region.
#[derive(Clone, Copy)]
pub struct Regions<'a> {
    zones: Zones<'a>,
    regions: &'a BTreeMap<String, Vec<String>>,
}

impl<'a> Regions<'a> {
    /// Returns the fleet's regions, or `None` if it defines none.
    pub fn of(state: &'a State) -> Option<Self> {
        let regions = &state.header().fleet.as_ref()?.regions;
        let zones = Zones::of(state);
        (!regions.is_empty()).then_some(Self { zones, regions })
    }

    /// Returns the fleet's regions if `wanted` is one of them, and otherwise an error message for
    /// the operator.
    pub fn containing(state: &'a State, wanted: &str) -> Result<Self, String> {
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

    /// Returns the region name of each zone, so names may repeat.
    pub fn names(self) -> impl Iterator<Item = &'a str> {
        self.zones.names().map(move |zone| self.of_zone(zone))
    }

    /// Returns the region of an IP address; empty if it is in no zone.
    pub fn of_ip(self, ip: IpAddr) -> &'a str {
        self.of_zone(self.zones.of_ip(ip))
    }

    /// Returns the region of a node's host; empty if that is a host name, or in no zone.
    pub fn of_host(self, host: &str) -> &'a str {
        self.of_zone(self.zones.of_host(host))
    }

    /// Returns the networks and region of each zone, in lookup order.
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
    /// Returns the home regions of the pools that use a group. `plan` rejects conflicting ones.
    pub fn homes_of(&self, group: &GroupName) -> impl Iterator<Item = &str> + use<'_> {
        let pools = self.pools_of(group).iter().filter_map(|pool| self.pool(pool.as_str()));
        pools.map(|pool| pool.config.home.as_str()).filter(|home| !home.is_empty())
    }

    /// Returns the home region of a group, where its primary should run.
    pub fn home_of(&self, group: &GroupName) -> Option<&str> {
        self.homes_of(group).next()
    }
}
