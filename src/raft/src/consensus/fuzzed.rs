//! Fuzz targets for data read from disk or from peers. Any input must yield an error or a complete
//! value, never a panic or a partial value.

mod directory;
mod samples;
#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::expect_used)]
mod tests;

use bytes::Bytes;
use cfgserver_model::{Member, RunId, Timestamp};
use cfgserver_protocol::{VoteAck, VoteReport, WriteError};
use cfgserver_state::{Command, CommandOutcome, Entry, State, SwitchProof, apply};
pub use directory::data_directory;
use openraft::EntryPayload;
use openraft::raft::{SnapshotResponse, VoteResponse};
use samples::{address, monitor, populated};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::formation::{BootstrapStatus, ClusterAssignment};
use super::records::{decode, encode};
use super::service::{ForwardBody, Forwarded};
use super::types::{LogEntry, TypeConfig};
use super::wire::{AppendBody, AppendReply, SnapshotChunk, TransferBody, VoteBody};

/// Decodes a value, and asserts that it round-trips through the encoding.
fn stays_itself<T: Serialize + DeserializeOwned>(bytes: &[u8]) -> Option<T> {
    let value = decode::<T>(bytes).ok()?;
    let written = encode(&value);
    let again = decode::<T>(&written).map(|value| encode(&value)).ok();
    assert_eq!(again, Some(written));
    Some(value)
}

/// Fuzz target: decodes a log entry and applies it to a populated state.
pub fn log_entry(bytes: &[u8]) {
    let Some(entry) = stays_itself::<LogEntry>(bytes) else {
        return;
    };
    if let EntryPayload::Normal(entry) = entry.payload {
        let mut state = populated().0.clone();
        let before = state.clone();
        let applied = apply(&mut state, &entry);
        if matches!(applied.outcome, CommandOutcome::Rejected(_)) {
            assert!(state.groups().eq(before.groups()));
        }
        assert_eq!(reread(&state), state);
    }
}

fn reread(state: &State) -> State {
    let pairs = state.all_records().into_iter().filter_map(|record| Some((record.key, record.value?)));
    State::from_records(pairs).unwrap_or_default()
}

/// Fuzz target: loads a state from its records, checks that none was lost, and applies commands to
/// it.
pub fn state_records(bytes: &[u8]) {
    let Some(records) = stays_itself::<Vec<(Bytes, Bytes)>>(bytes) else {
        return;
    };
    let count = records.len();
    let pairs = records.into_iter().map(|(key, value)| (key.to_vec(), value.to_vec()));
    let Ok(mut state) = State::from_records(pairs) else {
        return;
    };
    assert!(count == 0 || state.all_records().len() == count, "some records were lost");
    assert_eq!(reread(&state), state);
    for entry in commands(&state) {
        apply(&mut state, &entry);
    }
}

/// Returns commands that touch every group of a state.
fn commands(state: &State) -> Vec<Entry> {
    let at = Timestamp(u64::MAX);
    let mut commands = vec![monitor("new", 77)];
    for group in state.groups() {
        let (id, on) = (group.id, group.version);
        let members = [(address(78), Member::default())].into();
        commands.push(Command::Learn { group: id, on, members });
        if let Some((candidate, member)) = group.replicas().next() {
            let proof = SwitchProof {
                run_id: member.run_id.clone().unwrap_or_else(|| RunId::new("x")),
                lineage: None,
                fork: None,
            };
            let primary = *candidate;
            commands.push(Command::Adopt { group: id, on, primary, proof, why: None });
        }
        commands.push(Command::Remove { name: group.name.clone() });
    }
    commands.into_iter().map(|command| Entry::new(command, at)).collect()
}

/// Fuzz target: decodes a message from an authenticated peer. The first byte selects the message
/// type.
pub fn peer_body(bytes: &[u8]) {
    let Some((kind, body)) = bytes.split_first() else {
        return;
    };
    match kind % 14 {
        0 => drop(stays_itself::<AppendBody>(body)),
        1 => drop(stays_itself::<AppendReply>(body)),
        2 => drop(stays_itself::<VoteBody>(body)),
        3 => drop(stays_itself::<VoteResponse<TypeConfig>>(body)),
        4 => drop(stays_itself::<SnapshotChunk>(body)),
        5 => drop(stays_itself::<SnapshotResponse<TypeConfig>>(body)),
        6 => drop(stays_itself::<TransferBody>(body)),
        7 => drop(stays_itself::<ForwardBody>(body)),
        8 => drop(stays_itself::<Result<Forwarded, WriteError>>(body)),
        9 => drop(stays_itself::<VoteReport>(body)),
        10 => drop(stays_itself::<VoteAck>(body)),
        11 => drop(stays_itself::<BootstrapStatus>(body)),
        12 => drop(stays_itself::<ClusterAssignment>(body)),
        _ => drop(stays_itself::<Vec<(Bytes, Bytes)>>(body)),
    }
}
