//! Byte-level replication connections: an instance's replication stream, or a full resync.

use std::io;
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use cfgserver_io::net::Stream;
use cfgserver_model::resp::encode_request;
use tokio::io::AsyncWriteExt;

use crate::error::connected;
use crate::replication::ResyncError;
use crate::{Link, LinkError, request};

/// Maximum length of a line in the handshake.
const LINE_BYTES_MAX: usize = 256;
/// The `REPLCONF capa` for receiving an RDB that ends with a marker instead of having a length.
const MARKED: &str = "eof";
const MARK_BYTES: usize = 40;

/// A connection that receives an instance's backlog and then its live replication stream, as raw
/// bytes.
#[derive(Debug)]
pub struct StreamLink {
    stream: Stream,
    input: BytesMut,
    /// The instance's current replication id; `None` before Redis 4.0.
    pub replid: Option<String>,
}

impl StreamLink {
    /// Requests the stream `replid` from offset `first`. Request only offsets that `INFO` shows in
    /// the backlog, or the instance starts a full resync.
    pub async fn begin(link: Link, replid: &str, first: u64) -> Result<Self, ResyncError> {
        let (reply, stream, input) = link.resync(&[request(["PING"])], replid, &first.to_string()).await?;
        if let Some(replid) = reply.strip_prefix("+CONTINUE") {
            let replid = Some(replid.trim()).filter(|replid| !replid.is_empty());
            let replid = replid.map(str::to_owned);
            return Ok(Self { stream, input, replid });
        }
        Err(refusal(&reply))
    }

    /// Waits for the next bytes. Cancel safe.
    pub async fn next(&mut self) -> Result<Bytes, LinkError> {
        receive(&self.stream, &mut self.input).await
    }

    /// Fails the connection if sent data stays unacknowledged for `limit`, which means that the
    /// instance's host is gone.
    pub fn set_user_timeout(&self, limit: Duration) -> Result<(), LinkError> {
        let limited = self.stream.set_user_timeout(limit);
        limited.map_err(|error| connected(&error))
    }

    /// Acknowledges everything before offset `next` with `REPLCONF ACK`. An instance that gets no
    /// acknowledgements closes the connection after `repl-timeout`.
    pub async fn acknowledge(&mut self, next: u64) -> Result<(), LinkError> {
        acknowledge(&mut self.stream, next.saturating_sub(1)).await
    }
}

/// A connection that receives the RDB of a full resync.
#[derive(Debug)]
pub struct FullSyncLink {
    stream: Stream,
    input: BytesMut,
    /// The replication id that the RDB belongs to.
    pub replid: String,
    /// Offset of the last stream byte included in the RDB.
    pub offset: u64,
    end: Option<RdbFraming>,
}

/// How the end of an RDB transfer is delimited.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RdbFraming {
    /// This many bytes remain.
    Length(u64),
    /// The RDB ends with this 40-byte marker. The sync is diskless, and the instance sends its
    /// stream only after the first acknowledgement.
    Mark(Bytes),
}

impl FullSyncLink {
    /// Requests a full resync. `version` is the version that the receiver announced, by which newer
    /// servers choose the RDB format. `capabilities` are those that the receiver announced.
    pub async fn begin(
        link: Link,
        version: Option<&str>,
        capabilities: impl Iterator<Item = &str>,
    ) -> Result<Self, ResyncError> {
        let mut preparing = vec![request(["PING"])];
        preparing.extend(version.map(|version| request(["REPLCONF", "version", version])));
        // Pass on only the `eof` capability: others would change how the RDB is transferred.
        let known = capabilities.filter(|name| *name == MARKED);
        preparing.extend(known.take(1).map(|name| request(["REPLCONF", "capa", name])));
        Self::begin_after(link, &preparing).await
    }

    /// Requests only the RDB, as `redis-cli --rdb` does. From Redis 6.2 on, the instance buffers no writes for this connection.
    /// `version` is the instance's own: Valkey otherwise chooses an old RDB format, which cannot hold all kinds of keys.
    pub async fn begin_rdb_only(link: Link, version: &str) -> Result<Self, ResyncError> {
        let options = [("version", version), ("capa", MARKED), ("rdb-only", "1")];
        Self::begin_after(link, &options.map(|(name, value)| request(["REPLCONF", name, value]))).await
    }

    async fn begin_after(link: Link, preparing: &[Vec<Bytes>]) -> Result<Self, ResyncError> {
        let (reply, stream, input) = link.resync(preparing, "?", "-1").await?;
        let words: Vec<&str> = reply.split(' ').collect();
        let ["+FULLRESYNC", replid, offset] = words.as_slice() else {
            return Err(refusal(&reply));
        };
        let Ok(offset) = offset.parse() else {
            return Err(refusal(&reply));
        };
        Ok(Self { stream, input, replid: (*replid).to_owned(), offset, end: None })
    }

    /// Waits until the instance has prepared the RDB, and returns its framing. Returns `None` on a
    /// keepalive newline, which should be passed on to the receiver.
    pub async fn read_header(&mut self) -> Result<Option<RdbFraming>, ResyncError> {
        loop {
            if self.input.first() == Some(&b'\n') {
                self.input.advance(1);
                return Ok(None);
            }
            if let Some(end) = self.input.windows(2).position(|two| two == b"\r\n") {
                let line = self.input.split_to(end);
                self.input.advance(2);
                let line = String::from_utf8_lossy(&line).into_owned();
                self.end = RdbFraming::read(&line);
                return self.end.clone().map(Some).ok_or_else(|| refusal(&line));
            }
            if self.input.len() > LINE_BYTES_MAX {
                return Err(refusal("no length"));
            }
            wait(&self.stream, &mut self.input).await?;
        }
    }

    /// Waits for the next chunk of the RDB. Returns `None` after the last one. If there is an end
    /// marker, it is the last chunk.
    pub async fn next(&mut self) -> Result<Option<Bytes>, LinkError> {
        match &mut self.end {
            None | Some(RdbFraming::Length(0)) => Ok(None),
            Some(RdbFraming::Length(left)) => {
                let mut bytes = receive(&self.stream, &mut self.input).await?;
                // Discard the bytes after the RDB: they are the start of the replication stream.
                bytes.truncate(usize::try_from(*left).unwrap_or(usize::MAX));
                *left -= bytes.len() as u64;
                Ok(Some(bytes))
            }
            Some(RdbFraming::Mark(mark)) => {
                // Hold back one marker's length of bytes, so that the marker is never split between chunks.
                while self.input.len() <= mark.len() {
                    if self.input == *mark {
                        self.end = None;
                        return Ok(Some(self.input.split().freeze()));
                    }
                    wait(&self.stream, &mut self.input).await?;
                }
                let ready = self.input.len() - mark.len();
                Ok(Some(self.input.split_to(ready).freeze()))
            }
        }
    }
}

impl RdbFraming {
    /// `$1234` or `$EOF:<40 bytes>`
    fn read(line: &str) -> Option<Self> {
        let text = line.strip_prefix('$')?;
        match text.strip_prefix("EOF:") {
            Some(mark) => (mark.len() == MARK_BYTES).then(|| Self::Mark(Bytes::copy_from_slice(mark.as_bytes()))),
            None => text.parse().ok().map(Self::Length),
        }
    }

    /// Returns the header line that precedes the RDB.
    pub fn header_line(&self) -> String {
        match self {
            Self::Length(length) => format!("${length}\r\n"),
            Self::Mark(mark) => format!("$EOF:{}\r\n", String::from_utf8_lossy(mark)),
        }
    }
}

fn refusal(reply: &str) -> ResyncError {
    match reply.strip_prefix('-') {
        Some(refusal) => ResyncError::refused(refusal),
        None if reply.starts_with("+FULLRESYNC") => ResyncError::WholeCopy,
        None => ResyncError::Refused(format!("unexpected reply: {reply}")),
    }
}

async fn receive(stream: &Stream, input: &mut BytesMut) -> Result<Bytes, LinkError> {
    if input.is_empty() {
        wait(stream, input).await?;
    }
    Ok(input.split().freeze())
}

pub(super) async fn wait(stream: &Stream, input: &mut BytesMut) -> Result<(), LinkError> {
    match stream.receive(input).await {
        Ok(0) => Err(LinkError::Closed),
        Ok(_) => Ok(()),
        Err(error) => Err(connected(&error)),
    }
}

async fn acknowledge(stream: &mut Stream, last: u64) -> Result<(), LinkError> {
    let mut output = BytesMut::new();
    encode_request(&request(["REPLCONF", "ACK", &last.to_string()]), &mut output);
    let lost = |error: io::Error| connected(&error);
    stream.write_all(&output).await.map_err(lost)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn a_copy_ends_after_a_length_or_with_a_mark() {
        let mark = "0123456789abcdef0123456789abcdef01234567";
        assert_eq!(RdbFraming::read("$99"), Some(RdbFraming::Length(99)));
        let marked = format!("$EOF:{mark}");
        assert_eq!(RdbFraming::read(&marked).unwrap().header_line(), format!("{marked}\r\n"));
        for other in ["99", "$EOF:short", "$", "-ERR"] {
            assert_eq!(RdbFraming::read(other), None, "{other}");
        }
    }
}
