//! Memory allocation for the arguments of decoded requests.

use bytes::{Buf, Bytes, BytesMut};

/// Arguments from this size on stay in the read buffer; smaller ones are copied, so that a stored name does not keep
/// the buffer alive.
const COPY_BELOW: usize = 16 << 10;
/// Size of a shared block: small enough for the allocator's fast path.
const BLOCK_BYTES: usize = 960;
/// Longest argument stored in a shared block. A longer one would leave much of a block unused.
const SHARED_BYTES_MAX: usize = BLOCK_BYTES / 4;

/// Arguments that start nearly every client request. They are static and need no allocation.
const USUAL: [&[u8]; 6] =
    [b"SENTINEL", b"sentinel", b"GET-MASTER-ADDR-BY-NAME", b"get-master-addr-by-name", b"PING", b"INFO"];

/// The allocation strategy for request arguments.
#[derive(Debug)]
pub(super) enum ArgAllocator {
    /// Each argument has its own allocation.
    Own,
    /// Short arguments share blocks, and each keeps its whole block alive. Holds the unused rest of
    /// the last block.
    Shared(BytesMut),
}

impl ArgAllocator {
    /// Copies an argument. `unread` is the number of bytes in the read buffer, including this
    /// argument, so a quiet stream gets small blocks.
    pub(super) fn copy(&mut self, text: &[u8], unread: usize) -> Bytes {
        match self {
            Self::Shared(block) if text.len() <= SHARED_BYTES_MAX => {
                if block.capacity() < text.len() {
                    *block = BytesMut::with_capacity(unread.min(BLOCK_BYTES));
                }
                block.extend_from_slice(text);
                block.split().freeze()
            }
            _ => {
                let usual = USUAL.into_iter().find(|usual| *usual == text);
                usual.map_or_else(|| Bytes::copy_from_slice(text), Bytes::from_static)
            }
        }
    }

    /// Takes an argument of `length` bytes out of the buffer.
    pub(super) fn take(&mut self, buffer: &mut BytesMut, length: usize) -> Bytes {
        if length >= COPY_BELOW {
            return buffer.split_to(length).freeze();
        }
        let copy = self.copy(&buffer[..length], buffer.len());
        buffer.advance(length);
        copy
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn words_that_share_blocks_keep_their_bytes() {
        let texts = Vec::from_iter((0..2 * SHARED_BYTES_MAX).map(|length| vec![length as u8; length]));
        let mut words = ArgAllocator::Shared(BytesMut::new());
        for unread in [|length| length, |_| usize::MAX] as [fn(usize) -> usize; 2] {
            let copies = Vec::from_iter(texts.iter().map(|text| words.copy(text, unread(text.len()))));
            assert_eq!(copies, texts);
        }
    }
}
