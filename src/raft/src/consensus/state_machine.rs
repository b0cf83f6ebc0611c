//! openraft's state machine on `cfgserver_state::apply` and a [`Store`].
//!
//! ```text
//! committed entries -> apply -> one unsynced batch (changed records, last applied, membership)
//!                   -> ApplyFeed -> replies
//! ```
//!
//! Command semantics are in `cfgserver_state`, and `feed` publishes the results.

use std::io;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use cfgserver_io::clock::Clock;
use cfgserver_io::watchdog::Pulse;
use cfgserver_io::{Guard, lock};
use cfgserver_model::Event;
use cfgserver_protocol::WriteReply;
use cfgserver_state::{DirtyRecords, State, StateRecord, apply};
use futures_util::{Stream, StreamExt};
use openraft::storage::{EntryResponder, RaftSnapshotBuilder, RaftStateMachine};
use openraft::{EntryPayload, OptionalSend};
use serde::{Deserialize, Serialize};

use super::feed::{AppliedEntry, ApplyFeed};
use super::records::{decode, decode_some, encode, put_durable};
use super::types::{LogEntry, LogId, Snapshot, SnapshotMeta, StoredMembership, TypeConfig};
use crate::storage::{MetaKey, Store};

/// The last applied log id and membership, stored atomically with the state.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct AppliedRecord {
    pub(super) last: Option<LogId>,
    pub(super) membership: StoredMembership,
}

#[derive(Serialize, Deserialize)]
pub(super) struct SnapshotRecord {
    pub(super) meta: SnapshotMeta,
    pub(super) data: Bytes,
}

pub(crate) struct StateMachine {
    store: Arc<dyn Store>,
    state: State,
    applied: AppliedRecord,
    feed: Arc<ApplyFeed>,
    clock: Clock,
    pulse: Pulse,
    snapshot: Arc<CurrentSnapshot>,
}

/// The state and its applied position, as loaded from the store.
pub(crate) struct StoredStateMachine {
    pub(super) state: State,
    pub(super) applied: AppliedRecord,
}

impl StoredStateMachine {
    pub(super) fn from(store: &dyn Store) -> io::Result<Self> {
        let applied = decode_some(store.get(MetaKey::Applied)?)?.unwrap_or_default();
        let state = State::from_records(store.state()?).map_err(io::Error::other)?;
        Ok(Self { state, applied })
    }

    /// Returns the addresses of the members.
    pub(super) fn members(&self) -> Vec<String> {
        let nodes = self.applied.membership.nodes();
        nodes.map(|(_, node)| node.address.clone()).collect()
    }

    /// Index of the last applied entry; 0 when there is none.
    pub(super) fn index(&self) -> u64 {
        self.applied.last.map_or(0, |last| last.index)
    }
}

impl StateMachine {
    pub(super) fn new(
        store: Arc<dyn Store>,
        loaded: StoredStateMachine,
        feed: Arc<ApplyFeed>,
        clock: Clock,
    ) -> io::Result<Self> {
        let current = decode_some::<SnapshotRecord>(store.get(MetaKey::Snapshot)?)?;
        if let Some(snapshot) = &current {
            // Refuse to start with a corrupt snapshot, which could otherwise be sent to a follower.
            unpack(&snapshot.data)?;
        }
        clock.advance_to(loaded.state.header().now);
        Ok(Self {
            store,
            state: loaded.state,
            applied: loaded.applied,
            feed,
            clock,
            pulse: Pulse::waiting_for_disk("apply loop", clock),
            snapshot: Arc::new(CurrentSnapshot(Mutex::new(current.map(SnapshotRecord::into_snapshot)))),
        })
    }

    pub(super) fn pulse(&self) -> Pulse {
        self.pulse.clone()
    }

    fn apply_entry(&mut self, entry: LogEntry, batch: &mut Batch) -> WriteReply {
        self.pulse.beat();
        self.applied.last = Some(entry.log_id);
        let (index, term) = (entry.log_id.index, entry.log_id.leader_id.term);
        let witness = |command, state| {
            self.feed.entry(AppliedEntry { index, term, command, state });
        };
        match entry.payload {
            EntryPayload::Blank => {
                witness(None, &self.state);
                WriteReply::Accepted
            }
            EntryPayload::Membership(membership) => {
                self.applied.membership = StoredMembership::new(Some(entry.log_id), membership);
                witness(None, &self.state);
                WriteReply::Accepted
            }
            EntryPayload::Normal(command) => {
                let applied = apply(&mut self.state, &command);
                witness(Some((&command, &applied)), &self.state);
                batch.events.extend(applied.events);
                batch.touched.merge(applied.touched);
                WriteReply::Outcome { outcome: applied.outcome, revision: self.state.revision() }
            }
        }
    }
}

#[derive(Default)]
struct Batch {
    touched: DirtyRecords,
    events: Vec<Event>,
}

impl RaftStateMachine<TypeConfig> for StateMachine {
    type SnapshotData = Bytes;
    type SnapshotBuilder = StateSnapshotBuilder;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        Ok((self.applied.last, self.applied.membership.clone()))
    }

    async fn apply<Strm>(&mut self, mut entries: Strm) -> io::Result<()>
    where
        Strm: Stream<Item = Result<EntryResponder<TypeConfig>, io::Error>> + Unpin + OptionalSend,
    {
        let mut batch = Batch::default();
        let mut answers = Vec::new();
        while let Some(item) = entries.next().await {
            let (entry, responder) = item?;
            let reply = self.apply_entry(entry, &mut batch);
            answers.extend(responder.map(|responder| (responder, reply)));
        }
        let meta = vec![(MetaKey::Applied, encode(&self.applied))];
        self.store.write_state(&self.state.records(&batch.touched), meta)?;
        let index = self.applied.last.map_or(0, |last| last.index);
        self.clock.advance_to(self.state.header().now);
        self.feed.applied(index, self.state.clone(), batch.events);
        for (responder, reply) in answers {
            responder.send(reply);
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> StateSnapshotBuilder {
        StateSnapshotBuilder {
            store: self.store.clone(),
            state: self.state.clone(),
            applied: self.applied.clone(),
            current: self.snapshot.clone(),
        }
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMeta, data: Bytes) -> io::Result<()> {
        let (state, records) = unpack(&data)?;
        let applied = AppliedRecord { last: meta.last_log_id, membership: meta.last_membership.clone() };
        let snapshot = SnapshotRecord { meta: meta.clone(), data };
        let kept = vec![(MetaKey::Applied, encode(&applied)), (MetaKey::Snapshot, encode(&snapshot))];
        let records: Vec<StateRecord> = records.into_iter().map(record).collect();
        let mut current = self.snapshot.lock();
        self.store.replace_state(&records, kept)?;
        *current = Some(snapshot.into_snapshot());
        drop(current);
        self.state = state;
        self.applied = applied;
        let index = self.applied.last.map_or(0, |last| last.index);
        self.clock.advance_to(self.state.header().now);
        self.feed.replaced(index, self.state.clone());
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<Snapshot>> {
        Ok(self.snapshot.lock().clone())
    }
}

/// Decodes snapshot data into a state and its records.
fn unpack(data: &[u8]) -> io::Result<(State, Vec<(Bytes, Bytes)>)> {
    let records: Vec<(Bytes, Bytes)> = decode(data)?;
    let pairs = records.iter().map(|(key, value)| (key.to_vec(), value.to_vec()));
    let state = State::from_records(pairs).map_err(io::Error::other)?;
    Ok((state, records))
}

fn record((key, value): (Bytes, Bytes)) -> StateRecord {
    StateRecord { key: key.to_vec(), value: Some(value.to_vec()) }
}

/// The latest snapshot. Its lock orders the writes of [`MetaKey::Snapshot`].
struct CurrentSnapshot(Mutex<Option<Snapshot>>);

impl CurrentSnapshot {
    fn lock(&self) -> Guard<'_, Option<Snapshot>> {
        lock(&self.0)
    }
}

impl SnapshotRecord {
    /// Builds the snapshot of a state at its applied position.
    pub(super) fn of(state: &State, applied: &AppliedRecord) -> Self {
        Self {
            meta: SnapshotMeta { last_log_id: applied.last, last_membership: applied.membership.clone() },
            data: encode(&state.key_values()).into(),
        }
    }

    fn into_snapshot(self) -> Snapshot {
        Snapshot { meta: self.meta, snapshot: self.data }
    }
}

/// Serializes a point-in-time copy of the state while entries continue to be applied.
pub(crate) struct StateSnapshotBuilder {
    store: Arc<dyn Store>,
    state: State,
    applied: AppliedRecord,
    current: Arc<CurrentSnapshot>,
}

impl RaftSnapshotBuilder<TypeConfig> for StateSnapshotBuilder {
    type SnapshotData = Bytes;

    async fn build_snapshot(&mut self) -> io::Result<Snapshot> {
        let record = SnapshotRecord::of(&self.state, &self.applied);
        let bytes = encode(&record);
        let snapshot = record.into_snapshot();
        let durable = {
            let mut current = self.current.lock();
            if current.as_ref().is_some_and(|newer| newer.meta.last_log_id > snapshot.meta.last_log_id) {
                return Ok(snapshot);
            }
            let durable = put_durable(self.store.as_ref(), MetaKey::Snapshot, bytes)?;
            *current = Some(snapshot.clone());
            durable
        };
        durable.await?;
        Ok(snapshot)
    }
}
