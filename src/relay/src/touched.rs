//! Per-key index of the stream offsets at which each part of a key was last written. Queries pass
//! the offset after which writes count, so nothing has to be removed when writes are confirmed.

use std::collections::BTreeMap;

use cfgserver_model::writes::{AccessKind, KeyPart, KeyTouch, MemberType, WriteCommand, WriteDependency};
use smallvec::SmallVec;

/// Minimum number of additions before a sweep.
const SWEEP_AFTER: usize = 1_024;

/// An owned key or member name; a slice of the stream would keep the whole receive buffer alive.
/// Typical names are stored inline in the map's nodes, so a lookup reads no other memory.
pub(super) type InlineName = SmallVec<[u8; 32]>;

#[derive(Clone, Copy, Debug, Default)]
struct Member {
    replaced: u64,
    added: u64,
    last: u64,
}

/// Stream offsets of the last writes to one key, by kind of write. 0 means none.
#[derive(Debug, Default)]
pub(super) struct KeyWrites {
    /// Any write.
    pub(super) written: u64,
    /// A write to the value.
    pub(super) value: u64,
    pub(super) time: u64,
    pub(super) deleted: u64,
    pub(super) expired: u64,
    /// An expiry that was not forwarded.
    pub(super) held_expiry: u64,
    /// A write that sent the key back to the decider after it expired there.
    pub(super) returned: u64,
    /// A write whose keys depend on each other.
    pub(super) linked: u64,
    /// A write that must not be replayed after a copy.
    pub(super) doubtful: u64,
    pub(super) replaced: u64,
    time_replaced: u64,
    /// A write to the whole key that depends on its previous value.
    changed: u64,
    /// A write that replaces the whole key only if it exists.
    edited: u64,
    /// A write that commutes with no other write.
    ordered: u64,
    kinds: [u64; 4],
    members: BTreeMap<InlineName, Member>,
}

/// How a write relates to the in-flight writes on the same key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum WriteOverlap {
    /// No write is in flight, or the order does not matter.
    Independent,
    /// The in-flight writes overwrite everything that this write changes.
    Covered,
    Conflict,
}

impl KeyWrites {
    /// Classifies how `touch` overlaps the writes after offset `since`.
    pub(super) fn overlap(&self, touch: &KeyTouch, since: u64) -> WriteOverlap {
        let is = |byte: u64| byte > since;
        let is_any = is(self.written) || is(self.ordered);
        let is_ordered = is(self.ordered) || is(self.expired);
        if is(self.replaced) && !is(self.linked) && !is(self.doubtful) {
            return WriteOverlap::Covered;
        }
        let (is_conflict, is_covered) = match (&touch.part, touch.way) {
            (KeyPart::Whole, AccessKind::Replaces) => (is_any, false),
            (KeyPart::Time, AccessKind::Replaces) => (is_ordered || is(self.replaced), is(self.time_replaced)),
            (KeyPart::Member(kind, name), AccessKind::Replaces | AccessKind::Adds) => {
                let member = self.members.get(&name[..]).copied().unwrap_or_default();
                let mut kinds = self.kinds.iter().enumerate();
                let has_other_kind = kinds.any(|(other, last)| other != *kind as usize && is(*last));
                let meets_sum = touch.way == AccessKind::Replaces && is(member.added) && !is(member.replaced);
                (
                    is_ordered || is(self.replaced) || has_other_kind || meets_sum,
                    is(member.replaced),
                )
            }
            _ => (is_any || is(self.expired), false),
        };
        match (is_conflict, is_covered) {
            (true, _) => WriteOverlap::Conflict,
            (false, true) => WriteOverlap::Covered,
            (false, false) => WriteOverlap::Independent,
        }
    }

    /// Returns the offset of the last write to the part that `touch` would replace. Changing only
    /// the expiry time does not count as a write to the value.
    pub(super) fn last_to(&self, touch: &KeyTouch) -> u64 {
        match &touch.part {
            KeyPart::Whole => self.value,
            KeyPart::Time => self.time.max(self.replaced),
            KeyPart::Member(kind, name) => {
                let member = self.members.get(&name[..]).map_or(0, |member| member.last);
                // A command such as `ZREMRANGEBYSCORE` is no write to the members that it has not met.
                let changed = if *kind == MemberType::String { self.changed } else { 0 };
                member.max(self.replaced).max(self.edited).max(changed)
            }
        }
    }

    /// Whether the writes after offset `since` overwrite part of what `touch` writes.
    pub(super) fn overwrites(&self, touch: &KeyTouch, since: u64) -> bool {
        match touch.way {
            AccessKind::Reads => false,
            AccessKind::Replaces | AccessKind::Edits if touch.part == KeyPart::Whole => self.written > since,
            _ => self.last_to(touch) > since && (touch.part != KeyPart::Whole || self.replaced > since),
        }
    }

    fn add(&mut self, touch: &KeyTouch, end: u64) {
        if !matches!(touch.way, AccessKind::Replaces | AccessKind::Adds) {
            self.ordered = end;
        }
        match (&touch.part, touch.way) {
            (_, AccessKind::Reads) => return,
            (KeyPart::Time, AccessKind::Replaces) => (self.time, self.time_replaced) = (end, end),
            (KeyPart::Time, _) => self.time = end,
            (KeyPart::Whole, AccessKind::Replaces) => (self.value, self.replaced) = (end, end),
            (KeyPart::Whole, AccessKind::Edits) => (self.value, self.edited) = (end, end),
            (KeyPart::Whole, _) => (self.value, self.changed) = (end, end),
            (KeyPart::Member(kind, name), way) => {
                (self.value, self.kinds[*kind as usize]) = (end, end);
                let member = self.members.entry(InlineName::from_slice(name)).or_default();
                member.last = end;
                match way {
                    AccessKind::Replaces => member.replaced = end,
                    AccessKind::Adds => member.added = end,
                    _ => {}
                }
            }
        }
        self.written = end;
    }

    pub(super) fn last(&self) -> u64 {
        self.written.max(self.ordered).max(self.expired)
    }
}

/// The offsets of recent writes in a stream, by key.
#[derive(Debug, Default)]
pub(super) struct WriteIndex {
    keys: BTreeMap<InlineName, Box<KeyWrites>>,
    /// Highest offset of any write.
    last: u64,
    /// Number of entries that survived the last sweep. `added` counts the additions since.
    left: usize,
    added: usize,
}

impl WriteIndex {
    /// Returns the writes to `key`, if any is after offset `since`.
    pub(super) fn get(&self, key: &[u8], since: u64) -> Option<&KeyWrites> {
        let writes = self.keys.get(key).filter(|writes| writes.last() > since)?;
        Some(writes)
    }

    pub(super) fn has_any(&self, since: u64) -> bool {
        self.last > since
    }

    pub(super) fn overlap(&self, touch: &KeyTouch, since: u64) -> WriteOverlap {
        let writes = self.get(&touch.key, since);
        writes.map_or(WriteOverlap::Independent, |writes| writes.overlap(touch, since))
    }

    /// Returns the entry of `key`, for recording a write that ends at offset `end`.
    pub(super) fn entry(&mut self, key: &[u8], end: u64) -> &mut KeyWrites {
        (self.last, self.added) = (self.last.max(end), self.added + 1);
        self.keys.entry(InlineName::from_slice(key)).or_default()
    }

    pub(super) fn add_touch(&mut self, touch: &KeyTouch, end: u64) {
        self.entry(&touch.key, end).add(touch, end);
    }

    pub(super) fn add(&mut self, write: &WriteCommand, end: u64) {
        let is_deletion = write.is_deletion();
        for touch in &write.touches {
            let writes = self.entry(&touch.key, end);
            writes.add(touch, end);
            // Within one unit the last write counts.
            writes.deleted = if is_deletion { end } else { 0 };
            if write.reach != WriteDependency::Own {
                writes.linked = end;
            }
        }
    }

    /// Frees entries without a write after offset `since`, once enough were added to justify the
    /// cost.
    pub(super) fn sweep(&mut self, since: u64) {
        if self.last <= since {
            *self = Self::default();
        } else if self.added > self.left.max(SWEEP_AFTER) {
            self.left = 0;
            self.keys.retain(|_, writes| {
                writes.members.retain(|_, member| member.last > since);
                self.left += usize::from(writes.last() > since) + writes.members.len();
                writes.last() > since
            });
            self.added = 0;
        }
    }
}
