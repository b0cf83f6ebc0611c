//! The addresses at which clients beyond a NAT reach a group's instances. Only replies and events use them.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::{Address, Endpoint, Group, HostName};

const ENTRIES_MAX: usize = 256;

/// Outside addresses by instance, both in their canonical text. An instance need not be a member yet. In a change, an empty address
/// removes the entry.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct OutsideAddresses(pub BTreeMap<String, String>);

/// Parses an address that clients can connect to.
pub fn parse_outside_address(text: &str) -> Result<Endpoint, String> {
    let endpoint: Endpoint =
        text.trim().to_ascii_lowercase().parse().map_err(|_| format!("'{}' is not HOST:PORT", text.escape_debug()))?;
    if endpoint.host.is_none() && (endpoint.address.ip.is_unspecified() || endpoint.address.ip.is_multicast()) {
        return Err(format!("no client can connect to {endpoint}"));
    }
    Ok(endpoint)
}

impl OutsideAddresses {
    /// Parses `INSTANCE=OUTSIDE`, joined by commas.
    pub fn parse(text: &str) -> Result<Self, String> {
        let mut addresses = Self::default();
        for pair in text.split(',').filter(|pair| !pair.trim().is_empty()) {
            let (instance, outside) =
                pair.split_once('=').ok_or("expected INSTANCE=OUTSIDE, such as 10.0.1.1:6379=db.example.com:7001")?;
            addresses.add(instance, outside)?;
        }
        Ok(addresses)
    }

    pub fn add(&mut self, instance: &str, outside: &str) -> Result<(), String> {
        let instance = parse_outside_address(instance)?;
        let outside = match outside.trim() {
            "" => String::new(),
            text => parse_outside_address(text)?.to_string(),
        };
        if self.0.insert(instance.to_string(), outside).is_some() {
            return Err(format!("{instance} is given twice"));
        }
        if self.0.len() > ENTRIES_MAX {
            return Err(format!("a group can have at most {ENTRIES_MAX} outside addresses"));
        }
        Ok(())
    }

    /// Applies a change. Returns `None` if there would be too many entries.
    pub(crate) fn update(&mut self, change: &Self) -> Option<()> {
        self.0.extend(change.0.clone());
        self.0.retain(|_, outside| !outside.is_empty());
        (self.0.len() <= ENTRIES_MAX).then_some(())
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the outside address of an instance, by its host name or else its address.
    pub fn get(&self, address: Address, host: Option<&HostName>) -> Option<Endpoint> {
        if self.is_empty() {
            return None;
        }
        let named = host.and_then(|host| self.0.get(&Self::key(host, address.port)));
        named.or_else(|| self.0.get(&address.to_string()))?.parse().ok()
    }

    /// Returns the key of an instance with a host name.
    pub fn key(host: &HostName, port: u16) -> String {
        format!("{host}:{port}").to_ascii_lowercase()
    }
}

impl fmt::Display for OutsideAddresses {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        crate::settings::SettingDisplayValue::Pairs(&self.0).fmt(f)
    }
}

impl Group {
    pub fn outside_address(&self, member: Address) -> Option<Endpoint> {
        let outside = &self.config.outside;
        outside.get(member, self.hosts.get(&member)).or_else(|| {
            let mut others = self.other_addresses.iter().filter(|(_, its)| **its == member);
            others.find_map(|(other, _)| outside.get(*other, None))
        })
    }

    /// Returns the instances that have an outside address, but are no members: mistyped, still to come, or gone.
    pub fn unused_outside_entries(&self) -> impl Iterator<Item = &str> {
        let is_used = |outside: &str| {
            let mut used = self.members.keys().filter_map(|member| self.outside_address(*member));
            used.any(|its| its.to_string() == outside)
        };
        self.config
            .outside
            .0
            .iter()
            .filter(move |(_, outside)| !is_used(outside))
            .map(|(instance, _)| instance.as_str())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spellings_do_not_matter_and_mistakes_are_named() {
        let read = |text| OutsideAddresses::parse(text).map_or_else(|why| why, |addresses| addresses.to_string());
        assert_eq!(read(" Redis-1:6379 = DB.example:7001, [::1]:1=,"), "[::1]:1=,redis-1:6379=db.example:7001");
        for (text, why) in [
            ("db:7001", "INSTANCE=OUTSIDE"),
            ("a:1=db", "'db' is not HOST:PORT"),
            ("a:1=db:0", "not HOST:PORT"),
            ("a:1=d b:1", "not HOST:PORT"),
            ("a:1=0.0.0.0:1", "0.0.0.0:1"),
            ("a:1=b:1,A:1=b:2", "twice"),
        ] {
            assert!(OutsideAddresses::parse(text).is_err() && read(text).contains(why), "{text}: {}", read(text));
        }
    }
}
