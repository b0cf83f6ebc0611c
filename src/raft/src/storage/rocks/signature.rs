//! Signs the write-ahead logs of a data directory.
//!
//! RocksDB checks the database id of tables and the manifest, but not of write-ahead logs: it would
//! accept a log from another directory with the same number and length. Every batch therefore
//! starts with its directory's signature, and a log without it is rejected. The signature is
//! followed by the last synced sequence number at the time of writing, which distinguishes
//! corruption from a torn write (`torn_tail`).

use std::fs::{self, File};
use std::io::{self, Read};
use std::path::Path;

use rocksdb::WriteBatch;
use sha2::{Digest, Sha256};

use crate::storage::rocks::error::OpenError;

const BYTES: usize = 16;
/// Length of a batch's prefix: the signature and a sequence number.
const NOTE_BYTES: usize = BYTES + 8;
/// RocksDB's tag for data that is only written to the log.
const LOG_DATA: u8 = 3;
/// The first batch of a log begins within this number of bytes.
const FRONT_BYTES: u64 = 1024;
/// Maximum size of a log without a batch, which holds only a reference to the previous log.
const EMPTY_BYTES_MAX: u64 = 64;

/// Identifies the data directory of a write-ahead log.
pub(super) type Signature = [u8; BYTES];

/// Derives the signature from a data directory's incarnation.
pub(super) fn of(incarnation: &str) -> Signature {
    let digest = Sha256::new().chain_update(b"cfgserver log of ").chain_update(incarnation).finalize();
    std::array::from_fn(|place| digest[place])
}

/// A new batch with the signature and the last synced sequence number.
pub(super) fn batch(signature: &Signature, synced: u64) -> WriteBatch {
    let mut batch = WriteBatch::default();
    batch.put_log_data(note(signature, synced));
    batch
}

/// The log data at the beginning of each batch.
pub(super) fn note(signature: &Signature, synced: u64) -> [u8; NOTE_BYTES] {
    let mut note = [0; NOTE_BYTES];
    note[..BYTES].copy_from_slice(signature);
    note[BYTES..].copy_from_slice(&synced.to_be_bytes());
    note
}

/// The sequence number up to which the disk was synced when a batch was written. `body` is the batch without its
/// header.
pub(super) fn synced_before(body: &[u8], signature: &Signature) -> Option<u64> {
    let note = body.strip_prefix(&[LOG_DATA, NOTE_BYTES as u8])?.get(..NOTE_BYTES)?;
    let synced = note.strip_prefix(signature)?;
    Some(u64::from_be_bytes(synced.try_into().ok()?))
}

/// Checks that every write-ahead log begins with the signature of this directory.
pub(super) fn check(dir: &Path, database_dir: &Path, incarnation: &str) -> Result<(), OpenError> {
    let foreign = foreign_log(database_dir, &of(incarnation)).map_err(|error| OpenError::from_io(dir, &error))?;
    match foreign {
        None => Ok(()),
        Some(name) => {
            let reason = format!("{name} is not readable or belongs to another directory");
            Err(OpenError::damaged(dir, reason))
        }
    }
}

fn foreign_log(database_dir: &Path, signature: &Signature) -> io::Result<Option<String>> {
    for entry in fs::read_dir(database_dir)? {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        if !name.ends_with(".log") || entry.metadata()?.len() <= EMPTY_BYTES_MAX {
            continue;
        }
        let mut front = Vec::new();
        File::open(entry.path())?.take(FRONT_BYTES).read_to_end(&mut front)?;
        if !front.windows(BYTES).any(|window| window == signature) {
            return Ok(Some(name));
        }
    }
    Ok(None)
}
