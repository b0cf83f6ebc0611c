//! Truncates the torn writes that a power loss leaves at the end of the write-ahead logs: missing
//! or incomplete records, or zeros.
//!
//! They were never acknowledged, and must be removed before RocksDB reads the logs, because it
//! tolerates an incomplete record only at the very end of a file. Corruption in synced records is
//! left alone, so that RocksDB rejects it. The two are told apart by the last synced sequence
//! number, which the file `SYNCED` and each later batch record (see `signature`).

use std::fs::{self, OpenOptions};
use std::io;
use std::path::{Path, PathBuf};

use rustix::fs::{FlockOperation, fcntl_lock};
use tracing::warn;

use crate::storage::rocks::error::OpenError;
use crate::storage::rocks::frames::{BLOCK_BYTES, HEADER_BYTES};
use crate::storage::rocks::signature::{self, Signature};

/// Header of a batch: its first sequence number and its number of changes.
const BATCH_HEAD_BYTES: usize = 12;

/// Truncates everything after the last complete record, provided none of it was synced. `synced` is
/// a sequence number known to be synced.
pub(super) fn truncate(dir: &Path, database_dir: &Path, signature: &Signature, synced: u64) -> Result<(), OpenError> {
    let failed = |error: io::Error| OpenError::from_io(dir, &error);
    let look = || -> io::Result<Option<WalTruncation>> {
        let logs = logs(database_dir)?;
        Ok(find(&logs, signature, synced))
    };
    if look().map_err(failed)?.is_none() {
        return Ok(());
    }
    // Lock the database: another process may be writing to it. Closing the file releases the lock for RocksDB.
    let lock =
        OpenOptions::new().write(true).create(true).truncate(false).open(database_dir.join("LOCK")).map_err(failed)?;
    if fcntl_lock(&lock, FlockOperation::NonBlockingLockExclusive).is_err() {
        return Err(OpenError::InUse { dir: dir.to_owned() });
    }
    let Some(cut) = look().map_err(failed)? else {
        return Ok(());
    };
    for (path, length) in cut.lengths {
        let file = OpenOptions::new().write(true).open(&path).map_err(failed)?;
        let found = file.metadata().map_err(failed)?.len();
        file.set_len(length).and_then(|()| file.sync_all()).map_err(failed)?;
        warn!(
            target: "cfgserver::store", file = %path.display(), bytes = found - length,
            "dropped an incomplete write that was never acknowledged"
        );
    }
    Ok(())
}

struct Log {
    path: PathBuf,
    bytes: Vec<u8>,
}

/// The new lengths of the files to truncate.
#[derive(Debug, PartialEq, Eq)]
struct WalTruncation {
    lengths: Vec<(PathBuf, u64)>,
}

/// The write-ahead logs, oldest first.
fn logs(database_dir: &Path) -> io::Result<Vec<Log>> {
    let mut found = Vec::new();
    if database_dir.is_dir() {
        for entry in fs::read_dir(database_dir)? {
            let path = entry?.path();
            let number = path.file_stem().and_then(|stem| stem.to_str()?.parse::<u64>().ok());
            if let Some(number) = number.filter(|_| path.extension().is_some_and(|extension| extension == "log")) {
                found.push((number, path));
            }
        }
    }
    found.sort();
    let read = |(_, path): (u64, PathBuf)| {
        let bytes = fs::read(&path)?;
        Ok(Log { path, bytes })
    };
    found.into_iter().map(read).collect()
}

/// Finds the first position without a complete record. Returns `None` if there is none, or if
/// anything after it was synced.
fn find(logs: &[Log], signature: &Signature, synced: u64) -> Option<WalTruncation> {
    let mut kept = None;
    for (place, log) in logs.iter().enumerate() {
        let mut reader = Reader::new(&log.bytes);
        let end = loop {
            match reader.next() {
                Step::Record(record) => kept = last_sequence(&record).or(kept),
                Step::End => break None,
                Step::Broken(begin) => break Some(begin),
            }
        };
        let Some(end) = end else { continue };
        let behind = BatchesAfterDamage::read(reader, &logs[place + 1..], signature);
        let lost_only_unsynced = match kept {
            Some(kept) => kept >= synced.max(behind.synced) && !behind.unmarked,
            // No record precedes the damage. Whether the tables have all synced changes is checked after opening.
            None => behind.batches == 0,
        };
        if !lost_only_unsynced {
            return None;
        }
        let rest = logs[place + 1..].iter().map(|log| (log, 0));
        let cut = std::iter::once((log, end)).chain(rest);
        let lengths = cut.filter(|(log, length)| *length < log.bytes.len());
        let lengths = lengths.map(|(log, length)| (log.path.clone(), length as u64)).collect();
        return Some(WalTruncation { lengths });
    }
    None
}

/// Summary of the batches that are still readable after the first damage.
#[derive(Default)]
struct BatchesAfterDamage {
    batches: usize,
    /// The highest synced sequence number that a batch records.
    synced: u64,
    /// There is a batch of an earlier version, which does not record that number.
    unmarked: bool,
}

impl BatchesAfterDamage {
    fn read(rest: Reader<'_>, newer: &[Log], signature: &Signature) -> Self {
        let mut behind = Self::default();
        let readers = std::iter::once(rest).chain(newer.iter().map(|log| Reader::new(&log.bytes)));
        for mut reader in readers {
            loop {
                match reader.next() {
                    Step::Record(record) if last_sequence(&record).is_some() => {
                        behind.batches += 1;
                        match signature::synced_before(&record[BATCH_HEAD_BYTES..], signature) {
                            Some(synced) => behind.synced = behind.synced.max(synced),
                            None => behind.unmarked = true,
                        }
                    }
                    Step::Record(_) | Step::Broken(_) => {}
                    Step::End => break,
                }
            }
        }
        behind
    }
}

/// The last sequence number of a batch.
fn last_sequence(record: &[u8]) -> Option<u64> {
    let first = u64::from_le_bytes(record.get(..8)?.try_into().ok()?);
    let count = u32::from_le_bytes(record.get(8..BATCH_HEAD_BYTES)?.try_into().ok()?);
    (count > 0).then(|| first.saturating_add(u64::from(count) - 1))
}

/// Result of reading the next record.
#[derive(Debug, PartialEq, Eq)]
enum Step {
    /// A complete record; empty for RocksDB's internal records.
    Record(Vec<u8>),
    /// There is no complete record at this offset.
    Broken(usize),
    /// The file ends after a complete record.
    End,
}

/// Reads the records of a log. A log has blocks with frames, and a record is one frame or several.
struct Reader<'a> {
    bytes: &'a [u8],
    at: usize,
}

impl<'a> Reader<'a> {
    fn new(bytes: &'a [u8]) -> Self {
        Self { bytes, at: 0 }
    }

    /// Reads the next record. After damage it continues at the next position where a frame can begin.
    fn next(&mut self) -> Step {
        let mut begin = None;
        let mut record = Vec::new();
        loop {
            let left = BLOCK_BYTES - self.at % BLOCK_BYTES;
            if left < HEADER_BYTES {
                self.at += left;
            }
            if self.at >= self.bytes.len() {
                return begin.map_or(Step::End, Step::Broken);
            }
            let frame_at = self.at;
            let start = *begin.get_or_insert(frame_at);
            let Some((kind, payload)) = self.frame() else {
                return Step::Broken(start);
            };
            let is_first = frame_at == start;
            match kind {
                FULL if is_first => return Step::Record(payload.to_vec()),
                FIRST if is_first => record.extend(payload),
                MIDDLE if !is_first => record.extend(payload),
                LAST if !is_first => {
                    record.extend(payload);
                    return Step::Record(record);
                }
                _ if is_first && OWN.contains(&kind) => return Step::Record(Vec::new()),
                // A new record begins before this one is complete.
                FULL | FIRST => {
                    self.at = frame_at;
                    return Step::Broken(start);
                }
                _ => return Step::Broken(start),
            }
        }
    }

    /// Reads the frame at the current position; `None` if it is incomplete or damaged. Moves behind it, or to the next
    /// position where a frame can begin.
    fn frame(&mut self) -> Option<(u8, &'a [u8])> {
        let block_end = self.at - self.at % BLOCK_BYTES + BLOCK_BYTES;
        let header_end = self.at + HEADER_BYTES;
        let header = self.bytes.get(self.at..header_end);
        let length = header.map_or(0, |header| usize::from(u16::from_le_bytes([header[4], header[5]])));
        let end = header_end + length;
        let is_empty = header.is_none_or(|header| header[6] == 0);
        if is_empty || end > block_end || end > self.bytes.len() {
            self.at = block_end;
            return None;
        }
        let frame = &self.bytes[self.at..end];
        self.at = end;
        let expected = u32::from_le_bytes([frame[0], frame[1], frame[2], frame[3]]);
        (masked(crc32c::crc32c(&frame[6..])) == expected).then(|| (frame[6], &frame[HEADER_BYTES..]))
    }
}

const FULL: u8 = 1;
const FIRST: u8 = 2;
const MIDDLE: u8 = 3;
const LAST: u8 = 4;
/// Internal records of RocksDB: compression, size of timestamps, reference to the log before.
const OWN: [u8; 3] = [9, 10, 130];

/// Converts a checksum to the form that RocksDB stores.
fn masked(checksum: u32) -> u32 {
    checksum.rotate_right(15).wrapping_add(0xa282_ead8)
}

#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::expect_used)]
mod tests {
    use super::*;

    const OURS: Signature = [7; 16];

    /// A batch as the store writes it, with one entry.
    fn batch(sequence: u64, synced: Option<u64>, size: usize) -> Vec<u8> {
        let mut batch = [&sequence.to_le_bytes()[..], &1_u32.to_le_bytes()].concat();
        let note = signature::note(&OURS, synced.unwrap_or(0));
        let note = &note[..synced.map_or(OURS.len(), |_| note.len())];
        batch.extend([3, note.len() as u8]);
        batch.extend(note);
        batch.resize(batch.len() + size, 1);
        batch
    }

    /// Records as RocksDB lays them into blocks.
    fn log(name: &str, records: &[Vec<u8>]) -> Log {
        let mut bytes = Vec::new();
        for record in records {
            let mut rest = &record[..];
            let mut is_first = true;
            loop {
                let left = BLOCK_BYTES - bytes.len() % BLOCK_BYTES;
                if left < HEADER_BYTES {
                    bytes.resize(bytes.len() + left, 0);
                    continue;
                }
                let (part, behind) = rest.split_at(rest.len().min(left - HEADER_BYTES));
                let kind = match (is_first, behind.is_empty()) {
                    (true, true) => FULL,
                    (true, false) => FIRST,
                    (false, false) => MIDDLE,
                    (false, true) => LAST,
                };
                let checked = [&[kind], part].concat();
                bytes.extend(masked(crc32c::crc32c(&checked)).to_le_bytes());
                bytes.extend((part.len() as u16).to_le_bytes());
                bytes.extend(checked);
                (rest, is_first) = (behind, false);
                if rest.is_empty() {
                    break;
                }
            }
        }
        Log { path: name.into(), bytes }
    }

    fn cut(logs: &[Log], synced: u64) -> Option<Vec<(String, u64)>> {
        let name = |(path, length): (PathBuf, u64)| (path.display().to_string(), length);
        find(logs, &OURS, synced).map(|cut| cut.lengths.into_iter().map(name).collect())
    }

    #[test]
    fn a_complete_log_is_not_changed() {
        let records: Vec<_> = (1..=40).map(|n| batch(n, Some(n - 1), 3_000)).collect();
        assert_eq!(cut(&[log("a", &records)], 40), None);
        assert_eq!(cut(&[log("a", &[]), log("b", &records)], 0), None);
    }

    #[test]
    fn unfinished_writes_behind_the_last_sync_are_cut_off() {
        let kept = log("a", &[batch(1, Some(0), 50), batch(2, Some(1), 40_000)]).bytes;
        let whole = log("a", &[batch(1, Some(0), 50), batch(2, Some(1), 40_000), batch(3, Some(2), 9_000)]).bytes;
        let end = kept.len();
        let torn = |change: &dyn Fn(&mut Vec<u8>)| {
            let mut bytes = whole.clone();
            change(&mut bytes);
            vec![Log { path: "a".into(), bytes }]
        };
        let expected = Some(vec![("a".to_owned(), end as u64)]);
        for part in [1, 6, 7, 300] {
            assert_eq!(cut(&torn(&|bytes| bytes.truncate(end + part)), 2), expected, "{part} bytes of it");
            let zeros = |bytes: &mut Vec<u8>| {
                bytes.truncate(end + part);
                bytes.resize(end + 70_000, 0);
            };
            assert_eq!(cut(&torn(&zeros), 2), expected, "{part} bytes of it, then zeros");
        }
        assert_eq!(cut(&torn(&|bytes| bytes[end + 5_000] ^= 1), 2), expected);
        assert_eq!(cut(&torn(&|bytes| bytes[end + 6] = 5), 2), expected, "a type that is never written");
    }

    #[test]
    fn damage_to_synced_records_is_not_cut_off() {
        let records: Vec<_> = (1..=9).map(|n| batch(n, Some(n - 1), 9_000)).collect();
        let mut logs = [log("a", &records)];
        logs[0].bytes[30_000] ^= 1;
        assert_eq!(cut(&logs, 9), None);
        assert_eq!(cut(&logs, 0), None, "later batches record what was synced before them");
        let unmarked: Vec<_> = (1..=9).map(|n| batch(n, None, 9_000)).collect();
        let mut logs = [log("a", &unmarked)];
        logs[0].bytes[30_000] ^= 1;
        assert_eq!(cut(&logs, 0), None, "it may have been synced");
    }

    #[test]
    fn a_missing_page_is_cut_off_with_the_unsynced_records_behind_it() {
        let records: Vec<_> = (1..=9).map(|n| batch(n, Some(1), 9_000)).collect();
        let mut logs = [log("a", &records[..5]), log("b", &records[5..])];
        let end = log("a", &records[..2]).bytes.len();
        logs[0].bytes[end..end + 4_096].fill(0);
        let expected = vec![("a".to_owned(), end as u64), ("b".to_owned(), 0)];
        assert_eq!(cut(&logs, 2), Some(expected));
        assert_eq!(cut(&logs, 3), None);
    }

    #[test]
    fn a_log_without_any_record_is_emptied() {
        let logs = [Log { path: "a".into(), bytes: vec![0; 5_000] }];
        assert_eq!(cut(&logs, 77), Some(vec![("a".to_owned(), 0)]));
    }
}
