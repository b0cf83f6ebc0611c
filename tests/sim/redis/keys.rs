//! Single keys, for which writers wait: what each instance has of them follows from its history.

use super::{Fleet, Index};

/// Bytes of a write of one key.
const WRITE_BYTES: u64 = 50;

/// A write of one key, at its place in the stream.
#[derive(Clone, Copy, Debug)]
pub(super) struct KeyWrite {
    key: usize,
    lineage: u32,
    offset: u64,
    /// `None`: the key was deleted.
    value: Option<u64>,
}

impl Fleet {
    /// A client writes a key, or deletes it; false if the instance refuses.
    pub(crate) fn write_key(&mut self, who: Index, key: usize, value: Option<u64>, now: u64) -> bool {
        if !self.write(who, WRITE_BYTES, now) {
            return false;
        }
        let (lineage, offset) = (self.servers[who].lineage, self.offset(who, now));
        self.key_writes.push(KeyWrite { key, lineage, offset, value });
        true
    }

    /// What an instance has of a key.
    pub(crate) fn value(&self, who: Index, key: usize) -> Option<u64> {
        let end = (self.servers[who].lineage, self.offset(who, self.now));
        let has = |write: &&KeyWrite| {
            write.key == key && self.lineages.common(end, (write.lineage, write.offset)) >= write.offset
        };
        self.key_writes.iter().rev().find(has)?.value
    }
}
