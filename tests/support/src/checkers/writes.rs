//! What a writer knows about its writes, and which of them are missing afterwards. Pure.

use std::collections::BTreeSet;
use std::net::{Ipv4Addr, SocketAddr};

use serde::Serialize;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub enum Outcome {
    /// Acknowledged, and a replica has it. Only some writers ask for that.
    Confirmed,
    Acknowledged,
    /// Replied with an error: not done.
    Refused,
    /// No reply: done or not.
    Unknown,
}

impl Outcome {
    pub fn is_done(self) -> bool {
        matches!(self, Self::Confirmed | Self::Acknowledged)
    }
}

/// One write of a unique number.
#[derive(Clone, Copy, Debug)]
pub struct Write {
    pub number: u32,
    /// When it ended.
    pub at: u64,
    /// Where it went.
    pub to: SocketAddr,
    pub outcome: Outcome,
}

/// A row of acknowledged writes to one instance that are gone.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Loss {
    pub group: String,
    pub instance: Ipv4Addr,
    pub count: u32,
    /// When the first and the last of them were acknowledged.
    pub from_ms: u64,
    pub to_ms: u64,
}

/// The numbers that were acknowledged and are not there, and the rows that they form.
pub fn missing(group: &str, writes: &[Write], found: &BTreeSet<u32>) -> (BTreeSet<u32>, Vec<Loss>) {
    let mut gone = BTreeSet::new();
    let mut rows: Vec<Loss> = Vec::new();
    let mut unbroken = false;
    for write in writes.iter().filter(|write| write.outcome.is_done()) {
        if found.contains(&write.number) {
            unbroken = false;
            continue;
        }
        gone.insert(write.number);
        match rows.last_mut() {
            Some(row) if unbroken && row.instance == ip(write.to) => {
                row.count += 1;
                row.to_ms = write.at;
            }
            _ => rows.push(Loss {
                group: group.to_owned(),
                instance: ip(write.to),
                count: 1,
                from_ms: write.at,
                to_ms: write.at,
            }),
        }
        unbroken = true;
    }
    (gone, rows)
}

/// A row of writes to one instance that were not acknowledged.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Failure {
    pub instance: Ipv4Addr,
    pub outcome: Outcome,
    pub count: u32,
    pub from_ms: u64,
    pub to_ms: u64,
}

/// What was not acknowledged, in rows of one kind.
pub fn failures(writes: &[Write]) -> Vec<Failure> {
    let mut rows: Vec<Failure> = Vec::new();
    for write in writes.iter().filter(|write| !write.outcome.is_done()) {
        match rows.last_mut() {
            Some(row) if row.instance == ip(write.to) && row.outcome == write.outcome => {
                row.count += 1;
                row.to_ms = write.at;
            }
            _ => rows.push(Failure {
                instance: ip(write.to),
                outcome: write.outcome,
                count: 1,
                from_ms: write.at,
                to_ms: write.at,
            }),
        }
    }
    rows
}

/// The longest time between two acknowledged writes from `from` to `to`, both ends counted as writes.
pub fn longest_gap_ms(writes: &[Write], from: u64, to: u64) -> u64 {
    let acknowledged = writes.iter().filter(|write| write.outcome.is_done());
    let times = acknowledged.map(|write| write.at).filter(|at| (from..to).contains(at));
    let mut last = from;
    let mut longest = 0;
    for at in times.chain([to]) {
        longest = longest.max(at - last);
        last = at;
    }
    longest
}

/// The host in an address: all that is simulated has IPv4 addresses.
pub fn ip(address: SocketAddr) -> Ipv4Addr {
    match address {
        SocketAddr::V4(address) => *address.ip(),
        SocketAddr::V6(_) => Ipv4Addr::UNSPECIFIED,
    }
}
