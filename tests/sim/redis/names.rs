//! Instances with host names, as in containers: a new process may get another address, and replicas follow the name.

use std::collections::BTreeMap;
use std::net::IpAddr;

use cfgserver_model::{Address, Group};

use super::{Fleet, Index};

impl Fleet {
    pub(crate) fn named(&self, host: &str) -> Option<Index> {
        let mut hosts = self.servers.iter().map(|server| server.host.as_deref());
        hosts.position(|known| known == Some(host))
    }

    /// The instance that a member is: the one with its name, if it has one.
    pub(crate) fn member(&self, group: &Group, address: Address) -> Option<Index> {
        match group.hosts.get(&address) {
            Some(host) => self.named(host.as_str()),
            None => self.at(address),
        }
    }

    /// The records of the DNS. The name of a stopped container does not resolve.
    pub(crate) fn dns(&self) -> BTreeMap<String, IpAddr> {
        let running = self.servers.iter().filter(|server| server.running);
        let records = running.filter_map(|server| Some((server.host.clone()?, server.address.ip)));
        records.collect()
    }

    /// The host of an address in INFO.
    pub(super) fn host_text(&self, address: Address) -> String {
        let host = self.at(address).and_then(|who| self.servers[who].host.clone());
        host.unwrap_or_else(|| address.ip.to_string())
    }

    /// Gives a stopped instance another address. A stopped instance that had it gets the former one.
    pub(crate) fn readdress(&mut self, who: Index, to: Address) {
        let from = self.servers[who].address;
        let swap = |address: &mut Address| match *address {
            known if known == from => *address = to,
            known if known == to => *address = from,
            _ => {}
        };
        for server in &mut self.servers {
            swap(&mut server.address);
            server.follows.iter_mut().chain(&mut server.saved_follows).for_each(swap);
        }
        self.by_address = self.servers.iter().map(|server| server.address).zip(0..).collect();
    }
}
