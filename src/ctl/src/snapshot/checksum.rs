//! Checks the header, the end and the CRC-64 of an RDB while it passes in chunks.

use anyhow::{bail, ensure};
use cfgserver_state::keepers::rdb_version;
use crc_fast::{CrcAlgorithm, Digest};

/// Length of the header, such as `REDIS0012`.
const HEADER_BYTES: usize = 9;
/// An RDB ends with this opcode and its checksum.
const END_OPCODE: u8 = 0xff;
const TRAILER_BYTES: usize = 9;

pub(super) struct RdbChecker {
    digest: Digest,
    header: Vec<u8>,
    /// The last bytes so far.
    trailer: Vec<u8>,
    bytes: u64,
}

impl RdbChecker {
    pub(super) fn new() -> Self {
        Self { digest: Digest::new(CrcAlgorithm::Crc64Redis), header: Vec::new(), trailer: Vec::new(), bytes: 0 }
    }

    pub(super) fn update(&mut self, chunk: &[u8]) {
        self.digest.update(chunk);
        self.bytes += chunk.len() as u64;
        self.header.extend(chunk.iter().take(HEADER_BYTES - self.header.len()));
        self.trailer.extend(&chunk[chunk.len().saturating_sub(TRAILER_BYTES)..]);
        self.trailer.drain(..self.trailer.len().saturating_sub(TRAILER_BYTES));
    }

    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Returns the verified checksum, or `None` if the instance has `rdbchecksum no`, and so has written zero.
    pub(super) fn finish(&self) -> anyhow::Result<Option<u64>> {
        ensure!(rdb_version(&self.header).is_some(), "the data is not an RDB file");
        let Ok([END_OPCODE, checksum @ ..]) = <[u8; TRAILER_BYTES]>::try_from(self.trailer.as_slice()) else {
            bail!("the RDB file is incomplete");
        };
        let checksum = u64::from_le_bytes(checksum);
        if checksum == 0 {
            return Ok(None);
        }
        // The CRC of a message that is followed by its own CRC is zero.
        ensure!(self.digest.finalize() == 0, "the RDB file is damaged: its checksum does not match");
        Ok(Some(checksum))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The empty file that Redis 7.2 sends, with a checksum of its own.
    const FILE: &[u8] =
        b"REDIS0011\xfa\x09redis-ver\x057.2.0\xfa\x0aredis-bits\xc0\x40\xfa\x05ctime\xc2\x6d\x08\xbc\x65\
        \xfa\x08used-mem\xc2\xb0\xc4\x10\x00\xfa\x08aof-base\xc0\x00\xff\xf0\x6e\x3b\xfe\xc0\xff\x5a\xa2";

    fn check(file: &[u8], chunk_bytes: usize) -> Result<Option<u64>, String> {
        let mut checker = RdbChecker::new();
        file.chunks(chunk_bytes).for_each(|chunk| checker.update(chunk));
        checker.finish().map_err(|error| error.to_string())
    }

    #[test]
    fn a_file_is_verified_in_chunks_of_any_size() {
        for chunk_bytes in 1..=FILE.len() {
            assert_eq!(check(FILE, chunk_bytes), Ok(Some(0xa25a_ffc0_fe3b_6ef0)), "{chunk_bytes}");
        }
    }

    #[test]
    fn every_changed_byte_and_every_truncation_is_an_error() {
        for at in 0..FILE.len() {
            let mut changed = FILE.to_vec();
            changed[at] ^= 1;
            assert!(check(&changed, 16).is_err(), "byte {at}");
            assert!(check(&FILE[..at], 16).is_err(), "{at} bytes");
        }
    }

    #[test]
    fn a_checksum_of_zero_is_no_error() {
        assert_eq!(check(&[&FILE[..FILE.len() - 8], &[0; 8]].concat(), 16), Ok(None));
    }
}
