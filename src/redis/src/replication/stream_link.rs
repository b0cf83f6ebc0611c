//! What a replica receives, byte by byte: the stream of an instance, or a copy of all its data.

use std::io;
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use cfgserver_io::net::Stream;
use cfgserver_model::resp::encode_request;
use tokio::io::AsyncWriteExt;

use crate::error::connected;
use crate::replication::ResyncError;
use crate::{Link, LinkError, request};

/// No line of the exchange is longer.
const LINE_BYTES_MAX: usize = 256;
/// The capability to receive a copy without a length.
const MARKED: &str = "eof";
const MARK_BYTES: usize = 40;

/// A connection on which an instance sends its history, and goes on with what it writes.
#[derive(Debug)]
pub struct StreamLink {
    stream: Stream,
    input: BytesMut,
    /// The present id of the history; `None` before Redis 4.0.
    pub replid: Option<String>,
}

impl StreamLink {
    /// Asks for the history `replid` from the byte `first` on. Ask only for what `INFO` shows in the backlog: an instance that has
    /// forgotten it begins a copy of all data.
    pub async fn begin(link: Link, replid: &str, first: u64) -> Result<Self, ResyncError> {
        let (reply, stream, input) = link.resync(&[request(["PING"])], replid, &first.to_string()).await?;
        if let Some(replid) = reply.strip_prefix("+CONTINUE") {
            let replid = Some(replid.trim()).filter(|replid| !replid.is_empty());
            let replid = replid.map(str::to_owned);
            return Ok(Self { stream, input, replid });
        }
        Err(refusal(&reply))
    }

    /// Waits for the next bytes. May be dropped while it waits, and called again.
    pub async fn next(&mut self) -> Result<Bytes, LinkError> {
        receive(&self.stream, &mut self.input).await
    }

    /// Ends the connection when the instance has not received what was sent for so long: its host is gone.
    pub fn limit_unreceived(&self, limit: Duration) -> Result<(), LinkError> {
        let limited = self.stream.limit_unreceived(limit);
        limited.map_err(|error| connected(&error))
    }

    /// Tells the instance that everything before this offset has arrived. One that hears nothing closes the connection after
    /// `repl-timeout`.
    pub async fn acknowledge(&mut self, next: u64) -> Result<(), LinkError> {
        acknowledge(&mut self.stream, next.saturating_sub(1)).await
    }
}

/// A connection on which an instance sends a copy of its data.
#[derive(Debug)]
pub struct CopyLink {
    stream: Stream,
    input: BytesMut,
    /// The history that the copy belongs to.
    pub replid: String,
    /// The last byte of the stream that is in the copy.
    pub offset: u64,
    end: Option<CopyEnd>,
}

/// How the end of a copy is found.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CopyEnd {
    /// So many bytes are left.
    Length(u64),
    /// It ends with these 40 bytes. The instance has written no file, and sends its stream only after the first acknowledgement.
    Mark(Bytes),
}

impl CopyLink {
    /// Asks for a copy. `version` is what the receiver says of itself: newer servers choose the format by that. `capabilities` are
    /// those that the receiver has announced.
    pub async fn begin(
        link: Link,
        version: Option<&str>,
        capabilities: impl Iterator<Item = &str>,
    ) -> Result<Self, ResyncError> {
        let mut preparing = vec![request(["PING"])];
        preparing.extend(version.map(|version| request(["REPLCONF", "version", version])));
        // Others would change how the copy comes.
        let known = capabilities.filter(|name| *name == MARKED);
        preparing.extend(known.take(1).map(|name| request(["REPLCONF", "capa", name])));
        let (reply, stream, input) = link.resync(&preparing, "?", "-1").await?;
        let words: Vec<&str> = reply.split(' ').collect();
        let ["+FULLRESYNC", replid, offset] = words.as_slice() else {
            return Err(refusal(&reply));
        };
        let Ok(offset) = offset.parse() else {
            return Err(refusal(&reply));
        };
        Ok(Self {
            stream,
            input,
            replid: (*replid).to_owned(),
            offset,
            end: None,
        })
    }

    /// Waits until the instance has prepared the copy; returns how its end is found. `None`: it is still busy, and the receiver
    /// should hear of that.
    pub async fn end(&mut self) -> Result<Option<CopyEnd>, ResyncError> {
        loop {
            if self.input.first() == Some(&b'\n') {
                self.input.advance(1);
                return Ok(None);
            }
            if let Some(end) = self.input.windows(2).position(|two| two == b"\r\n") {
                let line = self.input.split_to(end);
                self.input.advance(2);
                let line = String::from_utf8_lossy(&line).into_owned();
                self.end = CopyEnd::read(&line);
                return self.end.clone().map(Some).ok_or_else(|| refusal(&line));
            }
            if self.input.len() > LINE_BYTES_MAX {
                return Err(refusal("no length"));
            }
            wait(&self.stream, &mut self.input).await?;
        }
    }

    /// Waits for the next bytes of the copy; none are left after the last ones. With a mark, that is the end of them.
    pub async fn next(&mut self) -> Result<Option<Bytes>, LinkError> {
        match &mut self.end {
            None | Some(CopyEnd::Length(0)) => Ok(None),
            Some(CopyEnd::Length(left)) => {
                let mut bytes = receive(&self.stream, &mut self.input).await?;
                // The stream comes behind the copy.
                bytes.truncate(usize::try_from(*left).unwrap_or(usize::MAX));
                *left -= bytes.len() as u64;
                Ok(Some(bytes))
            }
            Some(CopyEnd::Mark(mark)) => {
                // So many bytes stay here that the mark is never cut in two.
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

impl CopyEnd {
    /// `$1234` or `$EOF:<40 bytes>`
    fn read(line: &str) -> Option<Self> {
        let text = line.strip_prefix('$')?;
        match text.strip_prefix("EOF:") {
            Some(mark) => (mark.len() == MARK_BYTES).then(|| Self::Mark(Bytes::copy_from_slice(mark.as_bytes()))),
            None => text.parse().ok().map(Self::Length),
        }
    }

    /// The line before the copy.
    pub fn line(&self) -> String {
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
        assert_eq!(CopyEnd::read("$99"), Some(CopyEnd::Length(99)));
        let marked = format!("$EOF:{mark}");
        assert_eq!(CopyEnd::read(&marked).unwrap().line(), format!("{marked}\r\n"));
        for other in ["99", "$EOF:short", "$", "-ERR"] {
            assert_eq!(CopyEnd::read(other), None, "{other}");
        }
    }
}
