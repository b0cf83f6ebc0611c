//! Redis as far as a failover controller can tell: processes, roles, replication, INFO, connections, orders.
//!
//! Replication costs no events while nothing changes: offsets are computed from what the primary had written one lag
//! ago. What does not live here: the network between nodes and instances, and anything that decides.

mod commands;
mod disks;
mod facts;
mod info;
mod keeping;
mod keys;
mod ledger;
mod lineages;
mod minimum;
mod names;
mod process;
mod replication;
mod server;
mod workload;

use std::collections::BTreeMap;

use cfgserver_model::Address;
pub(crate) use disks::Acknowledged;
pub(crate) use keeping::{Continued, Keeping};
pub(crate) use ledger::{Position, Span};
pub(crate) use lineages::Lineages;
pub(crate) use minimum::Minimum;
pub(crate) use server::{Conn, Files, Owner, Replica, Server};
pub(crate) use workload::{Keys, Workload};

use crate::pool::KEYS;

/// Place of an instance in the fleet.
pub(crate) type Index = usize;

/// An instance that has left its group follows this.
pub(crate) const NOWHERE: Address = Address { ip: std::net::IpAddr::V4(std::net::Ipv4Addr::LOCALHOST), port: 0 };

/// Whether an instance that is to follow this address copies nobody.
pub(crate) fn is_nowhere(primary: Address) -> bool {
    primary.port == NOWHERE.port
}

/// An old primary follows this until its successor is promoted.
pub(crate) const STEPPED_DOWN: Address = Address { ip: std::net::IpAddr::V4(std::net::Ipv4Addr::UNSPECIFIED), port: 0 };

/// What SLAVEOF names, or the error. Nothing listens at port 0.
pub(crate) fn named_primary(host: &str, port: &str) -> Result<Address, &'static str> {
    match (host.parse(), port) {
        (Ok(ip), "0") => Ok(Address { ip, port: 0 }),
        _ => Address::parse(host, port).map_err(|_| "ERR Invalid master port"),
    }
}

/// All instances.
#[derive(Default)]
pub(crate) struct Fleet {
    pub(crate) servers: Vec<Server>,
    by_address: BTreeMap<Address, Index>,
    pub(crate) lineages: Lineages,
    pub(crate) next_conn: u64,
    /// Pairs of instances that do not reach each other.
    pub(crate) cut: Vec<(Index, Index)>,
    /// Things that begin later: (when, who, generation).
    pub(crate) later: Vec<(u64, Index, u32)>,
    /// Connections that have just ended, with the time at which their owner may learn it.
    pub(crate) ended: Vec<(Index, u64, Owner)>,
    /// Data that was thrown away because of an order: instance, what it had, what its source had.
    pub(crate) overwritten: Vec<Overwritten>,
    /// Who went on in a stream that came through a keeper.
    pub(crate) continued: Vec<Continued>,
    /// What was reached.
    pub(crate) marks: Vec<&'static str>,
    pub(crate) workload: Workload,
    /// INFO shows the lag of replicas, which only `confirming-replicas` needs. Without it, more replies are the same as the last one.
    pub(crate) shows_lag: bool,
    /// Keys that requests have deleted, and that were not looked at yet.
    pub(crate) deleted: Vec<usize>,
    /// The writes of each single key, oldest first.
    key_writes: [Vec<keys::KeyWrite>; KEYS.len()],
    ledger: ledger::Ledger,
    /// The offset and the time up to which each stream was that of a primary in service.
    served: BTreeMap<u32, (u64, u64)>,
    /// The present, for those.
    pub(crate) now: u64,
    /// What was parsed last of each.
    parsed: Vec<Option<facts::Parsed>>,
}

/// An instance threw its data away to copy another's.
#[derive(Clone, Debug)]
pub(crate) struct Overwritten {
    pub(crate) who: Index,
    pub(crate) source: Index,
    /// It had keys.
    pub(crate) had_keys: bool,
    /// What it copies has keys, or had them until clients deleted them.
    pub(crate) source_has_keys: bool,
    /// The acknowledged writes that no other instance has.
    pub(crate) last_copies: Option<Span>,
    /// Those of them that its files had, oldest first.
    pub(crate) last_copies_on_disk: Vec<Acknowledged>,
    /// It copies because an order of cfgserver said so.
    pub(crate) ordered: bool,
}

impl Fleet {
    pub(crate) fn add(&mut self, server: Server) -> Index {
        let index = self.servers.len();
        self.by_address.insert(server.address, index);
        self.servers.push(server);
        index
    }

    pub(crate) fn at(&self, address: Address) -> Option<Index> {
        self.by_address.get(&address).copied()
    }

    /// The two can talk, as far as the network goes.
    pub(crate) fn reaches(&self, one: Index, other: Index) -> bool {
        let host_up = self.servers[one].host_up && self.servers[other].host_up;
        host_up && !self.cut.contains(&(one.min(other), one.max(other)))
    }
}
