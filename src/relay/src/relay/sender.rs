//! Sends the follower's writes to the decider. A delayed write waits until the decider's stream is
//! caught up, and is dropped if the decider has a newer write to the same data. A transaction that
//! loses a whole key in this way loses all its writes to that key.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use cfgserver_model::defects::{self, Mutation};
use cfgserver_model::writes::{AccessKind, KeyPart, KeyTouch, WriteCommand, WriteDependency};

use super::flights::{InFlightUnit, OutgoingItem, WriteOrigin};
use super::{HEARTBEAT_MS, Relay, RelayOrder, RelaySide};
use crate::batch::BatchStep;
use crate::noter::NOTE_INTERVAL_MS;
use crate::units::StreamUnit;

/// A write older than this counts as delayed.
pub(super) const DELAYED_AFTER_MS: u64 = 500;
/// The decider's stream counts as caught up if it contains a batch sent within this time.
const CURRENT_MS: u64 = 1_000;
/// Maximum interval between batches to the decider while something waits for its stream to be
/// caught up.
const PROBE_MS: u64 = 250;

/// Whether a delayed write is compared with the decider's newer ones.
fn can_lose(write: &WriteCommand) -> bool {
    write.reach == WriteDependency::Own && !defects::is_on(Mutation::OlderWriteWins)
}

fn replaces(touch: &KeyTouch) -> bool {
    matches!(touch.way, AccessKind::Replaces | AccessKind::Edits)
}

impl Relay {
    pub(super) fn is_current(&self) -> bool {
        self.last_echo
            .is_some_and(|(sent_ms, _)| self.now_ms.abs_diff(sent_ms) < CURRENT_MS)
    }

    pub(super) fn has_unsent(&self) -> bool {
        self.sent < self.flights.spilled_to() || self.flights.after(self.sent).next().is_some()
    }

    /// Whether any work is waiting for the decider's stream to be caught up.
    pub(super) fn needs_echoes(&self) -> bool {
        self.has_unsent() || self.hands_over || !self.watched.is_empty()
    }

    /// Returns the offset after which the follower's stream must be read again, while evicted
    /// writes remain unsent.
    pub fn backlog_start(&self) -> Option<u64> {
        (self.sent < self.flights.spilled_to()).then_some(self.sent)
    }

    /// Whether [`Relay::on_backlog_unit`] can accept a unit now.
    pub fn wants_backlog(&self) -> bool {
        let may_send = self.end.is_none() && self.is_current() && self.to_decider.has_room(self.limits.window_bytes);
        may_send && self.backlog_start().is_some()
    }

    /// Processes the next unit from the second read of the follower's stream.
    pub fn on_backlog_unit(&mut self, unit: StreamUnit) {
        if unit.end > self.sent {
            let flight = self.backlog.classify(unit, &self.ids[0], self.now_ms).flight;
            self.send_flight(&flight);
        }
    }

    pub(super) fn send(&mut self) {
        while self.backlog_start().is_none() && self.to_decider.has_room(self.limits.window_bytes) {
            let Some(flight) = self.flights.after(self.sent).next() else {
                (self.sent, self.backlog.seen) = (self.sent.max(self.scouted), self.scout.seen);
                break;
            };
            let is_old = |item: &OutgoingItem| self.held_since_ms(flight, item).is_some();
            if !self.is_current() && flight.items.iter().any(is_old) {
                break;
            }
            self.send_flight(&Arc::clone(flight));
        }
        let pause_ms = if self.needs_echoes() { PROBE_MS } else { HEARTBEAT_MS };
        let is_due = self.now_ms.abs_diff(self.to_decider.sent_ms) >= pause_ms;
        // Writes that were dropped are in flight until a batch has come back, too.
        let has_flights = self.flights.has_between(self.to_decider.mark.applied, self.sent);
        let is_first = self
            .began_at
            .is_some_and(|began_at| (self.to_decider.mark.applied + 1..=self.sent).contains(&began_at));
        if self.to_decider.has_steps()
            || has_flights
            || is_first
            || is_due && self.to_decider.has_room(self.limits.window_bytes)
        {
            self.flush_to_decider();
        }
    }

    fn flush_to_decider(&mut self) {
        let mark = &mut self.to_decider.mark;
        (mark.applied, mark.conflicts_checked, mark.confirmed) = (self.sent, self.echoed, self.backlog.seen);
        let batch = self.to_decider.close(Vec::new(), self.now_ms);
        self.orders.push(RelayOrder::Apply(RelaySide::Decider, batch));
    }

    /// Returns the latest possible write time of a delayed item, or `None` if it was not delayed.
    fn held_since_ms(&self, flight: &InFlightUnit, item: &OutgoingItem) -> Option<u64> {
        let at_ms = match item {
            OutgoingItem::Write(_, WriteOrigin::Relay { at_ms, .. }) => *at_ms,
            _ => self.follower_times.latest_ms(flight.end).unwrap_or(flight.written_ms),
        };
        let is_of_earlier_time =
            self.began_at.is_none_or(|began_at| flight.end < began_at) || flight.end <= self.flights.spilled_to();
        (is_of_earlier_time || self.now_ms.saturating_sub(at_ms) > DELAYED_AFTER_MS).then_some(at_ms)
    }

    /// Returns the keys for which a delayed transaction has lost as a whole against newer writes of
    /// the decider. Its other writes to such a key build on the one that is dropped.
    ///
    /// Losing one member or the expiry time is not enough: `INCR` with `EXPIRE` in both regions
    /// must still add up.
    fn lost_keys<'a>(&self, flight: &'a InFlightUnit) -> BTreeSet<(WriteOrigin, &'a Bytes)> {
        let mut keys = BTreeSet::new();
        for item in flight.items.iter().filter(|_| flight.items.len() > 1) {
            let (write, origin, seen) = match item {
                OutgoingItem::Write(write, origin @ WriteOrigin::Client) => (write, origin, flight.seen),
                OutgoingItem::Write(write, origin @ WriteOrigin::Relay { basis, .. }) => (write, origin, *basis),
                // A batch that the decider has lost holds many transactions.
                _ => continue,
            };
            let Some(at_ms) = self.held_since_ms(flight, item).filter(|_| can_lose(write)) else {
                continue;
            };
            let has_lost = |touch: &&KeyTouch| {
                self.rivals.get(&touch.key, seen).is_some_and(|rivals| {
                    let last = if touch.part == KeyPart::Whole {
                        rivals.value
                    } else {
                        rivals.replaced
                    };
                    replaces(touch) && self.is_younger(last, seen, at_ms)
                })
            };
            keys.extend(write.touches.iter().filter(has_lost).map(|touch| (*origin, &touch.key)));
        }
        keys
    }

    /// Whether the decider wrote offset `byte` after a write that the follower made at `at_ms`, when
    /// it had the decider's stream up to `seen`.
    fn is_younger(&self, byte: u64, seen: u64, at_ms: u64) -> bool {
        byte > seen && self.decider_wrote_ms(byte) > at_ms
    }

    /// Drops and saves the parts of a write that `is_lost` selects, or all of a write that cannot be
    /// split. Returns the rest.
    fn without(&mut self, write: &WriteCommand, end: u64, is_lost: impl Fn(&KeyTouch) -> bool) -> Option<WriteCommand> {
        let lost = write.filter(&is_lost).unwrap_or_else(|| write.clone());
        lost.keys().for_each(|key| self.drop_write(key, end));
        self.orders.push(RelayOrder::Save(RelaySide::Follower, lost.args));
        write.filter(|touch| !is_lost(touch))
    }

    fn send_flight(&mut self, flight: &InFlightUnit) {
        let lost_keys = self.lost_keys(flight);
        for item in &flight.items {
            let held_ms = self.held_since_ms(flight, item);
            match item {
                OutgoingItem::Write(write, WriteOrigin::FormerDecider) if self.has_kept(flight, write) => {}
                OutgoingItem::Write(write, origin) => {
                    let seen = match origin {
                        WriteOrigin::Relay { basis, .. } => *basis,
                        _ => flight.seen,
                    };
                    let is_lost = |touch: &KeyTouch| lost_keys.contains(&(*origin, &touch.key));
                    if !write.touches.iter().any(is_lost) {
                        self.send_write(write, flight.end, seen, held_ms);
                    } else if let Some(rest) = self.without(write, flight.end, is_lost) {
                        self.send_write(&rest, flight.end, seen, held_ms);
                    }
                }
                OutgoingItem::Expiry(key) if defects::is_on(Mutation::ExpiryPassedOn) => {
                    self.to_decider.push_write(&WriteCommand::deletion(key.clone()));
                }
                OutgoingItem::Expiry(key) => self.to_decider.push(BatchStep::Probe(key.clone())),
                // As an expiry it must not remove what the decider has written meanwhile.
                OutgoingItem::Unnoted(key) if self.rivals.get(key, flight.seen).is_some() => self.unsettle(key),
                OutgoingItem::Unnoted(key) => {
                    self.send_write(&WriteCommand::deletion(key.clone()), flight.end, flight.seen, held_ms)
                }
            }
        }
        (self.sent, self.backlog.seen) = (flight.end, flight.seen);
        if self.to_decider.is_full(self.limits.batch_bytes) {
            self.flush_to_decider();
        }
    }

    /// Whether the decider still has this write of the partly lost batch. Commands on a key have
    /// the same order on both sides, so counting them is enough. A command that had no effect on
    /// the follower makes one more write count as kept, so none is applied twice.
    fn has_kept(&mut self, flight: &InFlightUnit, write: &WriteCommand) -> bool {
        let Some(straddled) = self.straddled.as_mut().filter(|straddled| straddled.end == flight.end) else {
            return false;
        };
        let Some(commands) = &mut straddled.commands else {
            return true;
        };
        let left = commands.get_mut(&write.touches[0].key[..]).filter(|left| **left > 0);
        left.map(|left| *left -= 1).is_some()
    }

    /// Forwards a write, except delayed parts that lose against newer decider writes. When it was
    /// made, the follower had the decider's stream up to offset `seen`.
    fn send_write(&mut self, write: &WriteCommand, end: u64, seen: u64, held_ms: Option<u64>) {
        let Some(at_ms) = held_ms.filter(|_| can_lose(write)) else {
            return self.pass_to_decider(write, end);
        };
        let is_younger = |byte: u64| self.is_younger(byte, seen, at_ms);
        let rivals = |touch: &KeyTouch| self.rivals.get(&touch.key, seen).filter(|_| replaces(touch));
        let is_late = |touch: &KeyTouch| rivals(touch).is_some_and(|rivals| is_younger(rivals.last_to(touch)));
        let first = &write.touches[0];
        let has_late_time = write.is("SET")
            && first.part == KeyPart::Whole
            && rivals(first).is_some_and(|rivals| is_younger(rivals.time));
        let (late, mut rest) = (write.filter(is_late), write.filter(|touch| !is_late(touch)));
        if let Some(late) = late {
            late.keys().for_each(|key| self.drop_write(key, end));
            self.orders.push(RelayOrder::Save(RelaySide::Follower, late.args));
        }
        if has_late_time && rest.is_some() {
            let options = [&b"KEEPTTL"[..], b"XX"].map(Bytes::from_static);
            rest = WriteCommand::of([&write.args[..3], &options].concat());
            self.drop_write(&first.key, end);
        }
        if let Some(rest) = rest {
            let replacing = rest.touches.iter().filter(|touch| replaces(touch));
            replacing.for_each(|touch| self.sent_old.add_touch(touch, end));
            self.pass_to_decider(&rest, end);
        }
    }

    /// Unsettles `key` because the decider will not receive a write as the follower applied it.
    fn drop_write(&mut self, key: &[u8], end: u64) {
        let writes = self.flights.touched.entry(key, end);
        writes.doubtful = writes.doubtful.max(end);
        self.unsettle(key);
    }

    fn pass_to_decider(&mut self, write: &WriteCommand, end: u64) {
        if self.to_decider.push_write(write) {
            self.counts.forwarded[0] += 1;
        } else {
            write.keys().for_each(|key| self.drop_write(key, end));
            self.orders
                .push(RelayOrder::Save(RelaySide::Follower, write.args.clone()));
        }
    }

    /// Returns the earliest time at which the decider can have written offset `byte`.
    pub(super) fn decider_wrote_ms(&self, byte: u64) -> u64 {
        let by_echo = match self.last_echo {
            Some((sent_ms, place)) if byte > place => sent_ms,
            // An earlier write would have its note by now.
            Some((sent_ms, _)) if self.decider_times.latest_ms(byte).is_none() => {
                sent_ms.saturating_sub(2 * NOTE_INTERVAL_MS)
            }
            _ => 0,
        };
        self.decider_times.earliest_ms(byte).max(by_echo)
    }
}
