//! The first writes that the decider has lost at a fork. The follower's stream has them too, but in a batch that may also have writes
//! from before the fork, and that does not show where the fork is.

use std::ops::Range;

use bytes::Bytes;
use cfgserver_model::writes::WriteCommand;

use crate::relay::RelaySide;
use crate::units::{StreamItem, UnitAssembler};

/// More writes than a batch holds.
const WRITES_MAX: usize = 10_000;

/// Collects the first writes of clients from a range of an archived history.
#[derive(Debug)]
pub struct WritesAfterFork {
    /// The replication id of the archive.
    pub id: String,
    /// From the fork to the offset that the follower has applied.
    pub range: Range<u64>,
    units: UnitAssembler,
    read_to: u64,
    writes: Vec<(WriteCommand, u64)>,
}

impl WritesAfterFork {
    pub fn new(id: &str, range: Range<u64>) -> Self {
        Self {
            id: id.to_owned(),
            read_to: range.start,
            range,
            units: UnitAssembler::for_side(RelaySide::Decider),
            writes: Vec::new(),
        }
    }

    pub fn wants_more(&self) -> bool {
        self.read_to < self.range.end && self.writes.len() < WRITES_MAX
    }

    /// Adds the next command, which ends at offset `end`.
    pub fn push(&mut self, words: Vec<Bytes>, end: u64) {
        self.units.push(words, end);
        self.read_to = end;
        self.take_units(false);
    }

    fn take_units(&mut self, is_last: bool) {
        while let Some(unit) = self.units.next_archived(is_last) {
            if unit.mark().is_some() {
                continue;
            }
            for item in unit.items {
                let write = match item {
                    StreamItem::Write(write) | StreamItem::PartialWrite(write, ..) => write.detached(),
                    StreamItem::AmbiguousDeletion(key, _) => WriteCommand::deletion(key).detached(),
                    _ => None,
                };
                self.writes.extend(write.map(|write| (write, unit.end)));
            }
        }
    }

    /// Returns the writes up to `offset`, if the archive reaches that far.
    pub(crate) fn into_writes_until(mut self, offset: u64) -> Option<Vec<WriteCommand>> {
        self.take_units(true);
        let writes = self.writes.into_iter().take_while(|(_, end)| *end <= offset);
        (offset <= self.read_to).then(|| writes.map(|(write, _)| write).collect())
    }
}
