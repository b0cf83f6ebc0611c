//! Decides what a delayed write may still do on the decider, so that a key gets the value that it would have had if the write had arrived
//! in time.
//!
//! | the decider's newer writes | the delayed write |
//! |---|---|
//! | have reset what it writes | is dropped |
//! | build on what it resets | is applied, and they are repeated on top of it |
//! | the same, but cannot be repeated | is dropped and saved, with the writes that build on it |
//! | anything else | is applied |

use bytes::Bytes;
use cfgserver_model::defects::{self, Mutation};
use cfgserver_model::writes::{KeyPart, KeyTouch, WriteCommand, WriteDependency};

use super::Relay;
use super::flights::WriteOrigin;
use super::sender::WriteContext;
use crate::signal::KeyExpiry;
use crate::touched::KeyWrites;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Fate {
    Applied,
    AppliedUnderNewer,
    Dropped,
}

impl Relay {
    /// Whether the decider wrote offset `byte` after the follower's delayed write.
    pub(super) fn is_newer(&self, byte: u64, context: WriteContext) -> bool {
        // What the decider has written since its fork is newer than what it lost there, whatever the clocks say.
        let is_later = |at_ms| context.origin == WriteOrigin::FormerDecider || self.decider_wrote_ms(byte) > at_ms;
        byte > context.seen && context.held_ms.is_some_and(is_later)
    }

    fn has_newer(&self, key: &[u8], context: WriteContext, last: impl FnOnce(&KeyWrites) -> u64) -> bool {
        let rivals = self.rivals.get(key, context.seen);
        rivals.is_some_and(|rivals| self.is_newer(last(rivals), context))
    }

    /// Whether a newer write of the decider would have left nothing of this access on a single Redis either.
    pub(super) fn is_replaced(&self, touch: &KeyTouch, context: WriteContext) -> bool {
        self.rivals.get(&touch.key, context.seen).is_some_and(|rivals| {
            let last = rivals.last_reset_of(touch);
            // The value may have moved to another key first.
            let has_moved =
                self.flights.is_linked_from(&touch.key, context.end) || self.is_newer(rivals.linked, context);
            !has_moved && last != rivals.won && self.is_newer(last, context)
        })
    }

    fn fate(&self, touch: &KeyTouch, context: WriteContext) -> Fate {
        let has_newer = |last: &dyn Fn(&KeyWrites) -> u64| self.has_newer(&touch.key, context, last);
        let last_undone = |rivals: &KeyWrites| match touch.part {
            KeyPart::Whole => rivals.written,
            _ => rivals.last_to(touch),
        };
        if has_newer(&|rivals| rivals.last_reset_of(touch)) {
            Fate::Dropped
        } else if has_newer(&last_undone) && self.can_repeat_newer(touch, context) {
            Fate::AppliedUnderNewer
        } else if has_newer(&|rivals| rivals.last_rival_of(touch)) {
            Fate::Dropped
        } else {
            Fate::Applied
        }
    }

    fn can_repeat_newer(&self, touch: &KeyTouch, context: WriteContext) -> bool {
        // The relay's own writes send back what the decider had; they reset nothing.
        !matches!(context.origin, WriteOrigin::Relay { .. })
            && !defects::is_on(Mutation::NewerWritesNotRepeated)
            && self.rival_log.can_repeat(touch, |end| self.is_newer(end, context))
    }

    /// Forwards a delayed write, as far as newer writes of the decider leave it any effect.
    pub(super) fn send_late_write(&mut self, write: &WriteCommand, context: WriteContext) {
        let end = context.end;
        if write.is("RENAME") && self.has_newer(&write.args[2], context, |rivals| rivals.value) {
            self.without(write, context, |_, _| true);
            return self.send_late_write(&WriteCommand::deletion(write.args[1].clone()), context);
        }
        if write.reach != WriteDependency::Own || defects::is_on(Mutation::OlderWriteWins) {
            return self.pass_to_decider(write, context);
        }
        let first = &write.touches[0];
        let has_late_time = write.is("SET")
            && first.part == KeyPart::Whole
            && first.overwrites()
            && self.fate(first, context) == Fate::Applied
            && self.has_newer(&first.key, context, |rivals| rivals.time);
        let is_dropped = |relay: &Self, touch: &KeyTouch| relay.fate(touch, context) == Fate::Dropped;
        let mut rest = self.without(write, context, is_dropped);
        for touch in &write.touches {
            let is_returned = matches!(context.origin, WriteOrigin::Relay { at_ms: 0, .. });
            let is_replaced = self.has_newer(&touch.key, context, |rivals| rivals.replaced);
            if touch.replaces_key() && !is_returned && !is_replaced && is_dropped(self, touch) {
                // The following writes build on the dropped one, so the winner beats them as if it had replaced the key.
                let rivals = self.rivals.entry(&touch.key, 0);
                rivals.replaced = rivals.value;
                rivals.won = rivals.value;
            }
        }
        if has_late_time {
            let options = [&b"KEEPTTL"[..], b"XX"].map(Bytes::from_static);
            rest = WriteCommand::of([&write.args[..3], &options].concat());
            self.drop_write(&first.key, end);
        }
        // A later reset will undo the same writes, so repeating them now would only use up their budget.
        let is_superseded = |touch: &KeyTouch| {
            let later = self.flights.touched.get(&touch.key, end);
            later.is_some_and(|writes| writes.last_reset_of(touch) > end && writes.linked < end)
                && self.fate(touch, context) == Fate::AppliedUnderNewer
        };
        let Some(whole) = rest else { return };
        let (superseded, rest) = (whole.filter(is_superseded), whole.filter(|touch| !is_superseded(touch)));
        superseded.iter().flat_map(WriteCommand::keys).for_each(|key| self.drop_write(key, end));
        let Some(rest) = rest else { return };
        let is_under = |touch: &&KeyTouch| self.fate(touch, context) == Fate::AppliedUnderNewer;
        let undone = |touch| (touch, self.rival_log.undone_by(touch, |end| self.is_newer(end, context)));
        let undone = Vec::from_iter(rest.touches.iter().filter(is_under).map(undone));
        let replacing = rest.touches.iter().filter(|touch| touch.overwrites());
        replacing.for_each(|touch| self.sent_old.add_touch(touch, end));
        self.pass_to_decider(&rest, context);
        for (touch, places) in undone {
            self.drop_write(&touch.key, end);
            self.rival_log.mark_undone(&touch.key, places);
        }
    }

    /// Repeats the undone writes to `key` that come before the follower's write of `context`; without one, all of them.
    pub(super) fn repeat_undone(&mut self, key: &[u8], context: Option<WriteContext>) {
        let is_due = |relay: &Self, end| context.is_none_or(|context| !relay.is_newer(end, context));
        while self.rival_log.first_undone(key).is_none_or(|end| is_due(self, end))
            && let Some((write, expiry)) = self.rival_log.take_undone(key)
        {
            self.to_decider.push_write(&write, expiry);
        }
    }

    /// Records a write of the decider that may be newer than in-flight writes. `expiry` is as for [`Relay::take_write`].
    pub(super) fn add_rival(&mut self, write: &WriteCommand, expiry: Option<KeyExpiry>, end: u64) {
        let mut previous = None;
        for touch in &write.touches {
            let key = &touch.key;
            let applied = self.applied.get(key, self.judged);
            if applied.is_none_or(|writes| writes.may_return <= self.judged) && !self.flights.has(key, self.echoed) {
                continue;
            }
            self.rivals.add_touch(touch, end);
            if write.reach != WriteDependency::Own {
                self.rivals.entry(key, end).linked = end;
            }
            if previous.replace(key) == Some(key) {
                continue;
            }
            let (flying, is_spilled) = (self.flights.touched.get(key, self.echoed), self.flights.may_have_written(key));
            let is_needed = is_spilled || flying.is_some_and(|writes| writes.overwritten > self.echoed);
            // A write that the follower restores would be applied twice. An earlier relay may have had it restored.
            let is_restored = match end <= self.first[1].applied {
                true => is_spilled || flying.is_some_and(|writes| writes.restored > 0),
                false => write.touches.iter().any(|touch| self.is_overwritten(touch, end)),
            };
            match is_needed && !is_restored {
                true => self.rival_log.add(write, key, expiry, end),
                false => self.rival_log.add_gap(key, end),
            }
        }
    }
}
