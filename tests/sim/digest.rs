//! A hash that is the same on every machine and with every compiler (FNV-1a), to compare runs.

use std::fmt::{self, Debug, Write};

use crate::fact::Fact;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Digest(pub(crate) u64);

impl Default for Digest {
    fn default() -> Self {
        Self(0xcbf2_9ce4_8422_2325)
    }
}

impl Digest {
    pub(crate) fn add_bytes(&mut self, bytes: &[u8]) {
        for byte in bytes {
            self.0 = (self.0 ^ u64::from(*byte)).wrapping_mul(0x0000_0100_0000_01b3);
        }
    }

    /// Adds a committed entry or an order, and ignores other facts.
    pub(crate) fn add_decision(&mut self, now: u64, fact: &Fact) {
        match fact {
            Fact::Committed { command, .. } => self.add((now, command)),
            Fact::OrderSent { address, order, .. } => self.add((now, address, order)),
            Fact::VisitSent { visit, order, .. } => self.add((now, &visit.address, order)),
            Fact::KeyDeleted { group, server, key } => self.add((now, group, server, key)),
            Fact::MergeOrderDone(order) => self.add((now, order)),
            _ => {}
        }
    }

    pub(crate) fn add(&mut self, value: impl Debug) {
        write!(self, "{value:?}").unwrap();
    }
}

impl Write for Digest {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        self.add_bytes(text.as_bytes());
        Ok(())
    }
}
