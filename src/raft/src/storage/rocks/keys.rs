//! The keys in the database.

use crate::storage::MetaKey;

/// Key of the [`DATABASE_FORMAT`], four big-endian bytes.
pub(super) const FORMAT: &[u8] = b"format";
/// Version of the column families and keys. Raise it when they change.
pub(super) const DATABASE_FORMAT: u32 = 1;
/// Key of the incarnation, which must be the same as in the marker file.
pub(super) const INCARNATION: &[u8] = b"incarnation";
/// Key of the first index of the log, eight big-endian bytes; 0 when absent.
pub(super) const LOG_START: &[u8] = b"log-start";

pub(super) fn meta(key: MetaKey) -> &'static [u8] {
    match key {
        MetaKey::Vote => b"vote",
        MetaKey::Committed => b"committed",
        MetaKey::Purged => b"purged",
        MetaKey::Applied => b"applied",
        MetaKey::Snapshot => b"snapshot",
        MetaKey::Identity => b"identity",
    }
}

/// The key of a log entry. Keys sort like indexes.
pub(super) fn entry(index: u64) -> [u8; 8] {
    index.to_be_bytes()
}

pub(super) fn index(key: &[u8]) -> Option<u64> {
    key.try_into().ok().map(u64::from_be_bytes)
}
