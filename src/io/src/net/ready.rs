//! Non-blocking reads and writes. All connections of a thread share one read buffer, because
//! thousands of them are idle most of the time.

use std::cell::RefCell;
use std::io;

use bytes::{Buf, BytesMut};

use super::Stream;

const ARRIVED_BYTES_MAX: usize = 16 << 10;

thread_local! {
    static CHUNK: RefCell<Box<[u8; ARRIVED_BYTES_MAX]>> = RefCell::new(Box::new([0; ARRIVED_BYTES_MAX]));
}

/// Whether a connect failed because this machine or process ran out of file descriptors, memory or
/// local ports. Nothing was sent in that case, so the error must not count against the peer.
pub fn is_resource_exhaustion(error: &io::Error) -> bool {
    use rustix::io::Errno;
    let shortages = [Errno::MFILE, Errno::NFILE, Errno::NOBUFS, Errno::NOMEM, Errno::NOSPC, Errno::ADDRNOTAVAIL];
    Errno::from_io_error(error).is_some_and(|errno| shortages.contains(&errno))
}

/// Whether the operation can be retried (`WouldBlock` or `Interrupted`).
pub(super) fn is_temporary(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted)
}

impl Stream {
    /// Appends available bytes to `input` without blocking. Returns the byte count: `None` if no
    /// data is available, 0 at EOF.
    pub fn try_receive(&self, input: &mut BytesMut) -> io::Result<Option<usize>> {
        CHUNK.with_borrow_mut(|chunk| match self.try_read(chunk.as_mut_slice()) {
            Ok(count) => {
                input.extend_from_slice(&chunk[..count]);
                Ok(Some(count))
            }
            Err(error) if is_temporary(&error) => Ok(None),
            Err(error) => Err(error),
        })
    }

    /// Waits for data and appends it to `input`. Returns the byte count, 0 at EOF.
    pub async fn receive(&self, input: &mut BytesMut) -> io::Result<usize> {
        loop {
            match self.try_receive(input)? {
                Some(count) => return Ok(count),
                None => self.readable().await?,
            }
        }
    }

    /// Sends as much of `output` as possible without blocking. Returns the number of bytes sent.
    pub fn try_send(&self, output: &mut impl Buf) -> io::Result<usize> {
        let before = output.remaining();
        while output.has_remaining() {
            match self.try_write(output.chunk()) {
                Ok(count) => output.advance(count),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(before - output.remaining())
    }
}
