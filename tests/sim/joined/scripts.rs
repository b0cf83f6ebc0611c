//! What the relay's scripts do on a primary. Tests with real servers hold the scripts themselves.

use bytes::Bytes;
use cfgserver_relay::{Batch, BatchStamp, BatchStep, CopyRequest, KeyDump, RelayMark, RelaySignal, UNSETTLED_SET_KEY};

use super::server::Server;

pub(super) const MARK: Bytes = Bytes::from_static(b"cfgserver:from:other");

impl Server {
    pub(super) fn mark(&self) -> Option<RelayMark> {
        RelayMark::parse(&self.data.get(&MARK)?.text())
    }

    fn set_mark(&mut self, mark: &RelayMark) {
        _ = self.run(&["SET".into(), MARK, mark.text()]);
    }

    fn signal(&mut self, signal: &RelaySignal) {
        _ = self.run(&signal.command());
    }

    /// Returns the mark as it was.
    pub(super) fn claim(&mut self, relay: u64) -> Option<RelayMark> {
        let old = self.mark()?;
        self.set_mark(&RelayMark {
            stamp: BatchStamp { relay, batch: 0 },
            ..old.clone()
        });
        self.commit();
        Some(old)
    }

    pub(super) fn write_first_mark(&mut self, was_claimed: bool, mark: &RelayMark) -> bool {
        let claim = was_claimed.then_some(BatchStamp { batch: 0, ..mark.stamp });
        let is_ours = self.mark().map(|mark| mark.stamp) == claim;
        if is_ours {
            self.set_mark(mark);
            if mark.is_decider {
                _ = self.run(&["DEL".into(), UNSETTLED_SET_KEY.into()]);
            }
            self.commit();
        }
        is_ours
    }

    pub(super) fn apply(&mut self, batch: &Batch) -> bool {
        if self.mark().map(|mark| mark.stamp) != Some(batch.expected_stamp) {
            return false;
        }
        self.set_mark(&batch.mark);
        for step in &batch.steps {
            match step {
                BatchStep::Run(words) | BatchStep::RunWithExpiry(words) => match self.run(words) {
                    Err(()) => self.signal(&RelaySignal::Differs(words[1].clone())),
                    Ok(true) if matches!(step, BatchStep::RunWithExpiry(_)) && self.get(&words[1]).is_none() => {
                        self.signal(&RelaySignal::Gone(words[1].clone()));
                    }
                    Ok(_) => {}
                },
                BatchStep::Probe(key) if self.get(key).is_some() => self.signal(&RelaySignal::Differs(key.clone())),
                BatchStep::Probe(_) => {}
                BatchStep::Expire(key, _) if self.get(key).is_none_or(|entry| entry.expires.is_none()) => {
                    _ = self.run(&["DEL".into(), key.clone()]);
                }
                BatchStep::Expire(key, basis) | BatchStep::SendBack(key, basis) => {
                    let value = self.value(key);
                    self.signal(&RelaySignal::Own {
                        basis: *basis,
                        at_ms: 0,
                    });
                    match value {
                        KeyDump::Absent => self.signal(&RelaySignal::Deleted(key.clone())),
                        value => _ = self.run(&value.command(key).unwrap()),
                    }
                    self.signal(&RelaySignal::End);
                }
            }
        }
        self.commit();
        true
    }

    fn value(&mut self, key: &Bytes) -> KeyDump {
        self.get(key).map_or(KeyDump::Absent, |entry| KeyDump::Dump {
            dump: entry.dump(),
            expires_ms: entry.expires.unwrap_or(0),
        })
    }

    /// The values of at most `room` keys; a key with more than `items_max` items is big.
    pub(super) fn copy(&mut self, question: &CopyRequest, room: usize, items_max: usize) -> Option<Vec<KeyDump>> {
        let CopyRequest { relay, number, .. } = *question;
        self.mark().filter(|mark| mark.stamp.relay == relay)?;
        let value = |key| match self.get(key).map(|entry| entry.items.len()) {
            Some(items) if items > items_max && !question.includes_big => KeyDump::Big {
                elements: items as u64,
                bytes: 0,
            },
            _ => self.value(key),
        };
        let values = question.keys.iter().take(room).map(value).collect();
        self.signal(&RelaySignal::Fence { relay, number });
        self.commit();
        Some(values)
    }
}
