//! What the relay's scripts do on a primary. Tests with real servers hold the scripts themselves.

use bytes::Bytes;
use cfgserver_relay::{Batch, Mark, Question, Signal, Stamp, Step, UNSETTLED, Value};

use super::server::Server;

pub(super) const MARK: Bytes = Bytes::from_static(b"cfgserver:from:other");

impl Server {
    pub(super) fn mark(&self) -> Option<Mark> {
        Mark::parse(&self.data.get(&MARK)?.text())
    }

    fn set_mark(&mut self, mark: &Mark) {
        _ = self.run(&["SET".into(), MARK, mark.text()]);
    }

    fn signal(&mut self, signal: &Signal) {
        _ = self.run(&signal.command());
    }

    /// Returns the mark as it was.
    pub(super) fn claim(&mut self, relay: u64) -> Option<Mark> {
        let old = self.mark()?;
        self.set_mark(&Mark {
            stamp: Stamp { relay, batch: 0 },
            ..old.clone()
        });
        self.commit();
        Some(old)
    }

    pub(super) fn write_first_mark(&mut self, was_claimed: bool, mark: &Mark) -> bool {
        let claim = was_claimed.then_some(Stamp { batch: 0, ..mark.stamp });
        let is_ours = self.mark().map(|mark| mark.stamp) == claim;
        if is_ours {
            self.set_mark(mark);
            if mark.decides {
                _ = self.run(&["DEL".into(), UNSETTLED.into()]);
            }
            self.commit();
        }
        is_ours
    }

    pub(super) fn apply(&mut self, batch: &Batch) -> bool {
        if self.mark().map(|mark| mark.stamp) != Some(batch.behind) {
            return false;
        }
        self.set_mark(&batch.mark);
        for step in &batch.steps {
            match step {
                Step::Run(words) | Step::RunTimed(words) => match self.run(words) {
                    Err(()) => self.signal(&Signal::Differs(words[1].clone())),
                    Ok(true) if matches!(step, Step::RunTimed(_)) && self.get(&words[1]).is_none() => {
                        self.signal(&Signal::Gone(words[1].clone()));
                    }
                    Ok(_) => {}
                },
                Step::Probe(key) if self.get(key).is_some() => self.signal(&Signal::Differs(key.clone())),
                Step::Probe(_) => {}
                Step::Expire(key, _) if self.get(key).is_none_or(|entry| entry.expires.is_none()) => {
                    _ = self.run(&["DEL".into(), key.clone()]);
                }
                Step::Expire(key, basis) | Step::GiveBack(key, basis) => {
                    let value = self.value(key);
                    self.signal(&Signal::Own {
                        basis: *basis,
                        at_ms: 0,
                    });
                    match value {
                        Value::Absent => self.signal(&Signal::Deleted(key.clone())),
                        value => _ = self.run(&value.command(key).unwrap()),
                    }
                    self.signal(&Signal::End);
                }
            }
        }
        self.commit();
        true
    }

    fn value(&mut self, key: &Bytes) -> Value {
        self.get(key).map_or(Value::Absent, |entry| Value::Dump {
            dump: entry.dump(),
            expires_ms: entry.expires.unwrap_or(0),
        })
    }

    /// The values of at most `room` keys; a key with more than `items_max` items is big.
    pub(super) fn copy(&mut self, question: &Question, room: usize, items_max: usize) -> Option<Vec<Value>> {
        let Question { relay, number, .. } = *question;
        self.mark().filter(|mark| mark.stamp.relay == relay)?;
        let value = |key| match self.get(key).map(|entry| entry.items.len()) {
            Some(items) if items > items_max && !question.takes_big => Value::Big {
                elements: items as u64,
                bytes: 0,
            },
            _ => self.value(key),
        };
        let values = question.keys.iter().take(room).map(value).collect();
        self.signal(&Signal::Fence { relay, number });
        self.commit();
        Some(values)
    }
}
