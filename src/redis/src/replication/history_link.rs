//! A partial resync: the instance sends its backlog from a given offset, as it would to a
//! reconnecting replica.

use bytes::BytesMut;
use cfgserver_io::net::Stream;

use crate::replication::stream_link::wait;
use crate::replication::{CommandReader, StreamCommand, StreamError};
use crate::{Link, LinkError, request};

/// A connection that reads an instance's replication backlog as commands. It sends no
/// acknowledgements, so `WAIT` does not count it.
#[derive(Debug)]
pub struct BacklogLink {
    stream: Stream,
    input: BytesMut,
    reader: CommandReader,
}

/// Why an instance does not send its replication stream from the requested offset.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ResyncError {
    #[error(transparent)]
    Link(#[from] LinkError),
    /// The offset is no longer in the backlog, so the instance would do a full resync.
    #[error("it would send a copy of all data")]
    WholeCopy,
    /// A keeper has only later parts of this stream.
    #[error("{}", Self::GONE)]
    Gone,
    /// The instance replied with this error.
    #[error("{0}")]
    Refused(String),
    #[error("unexpected bytes in its replication stream: {0}")]
    Stream(#[from] StreamError),
}

impl ResyncError {
    /// The error reply for [`Gone`](Self::Gone). Part of the wire format between keepers.
    pub const GONE: &str = "NOMASTERLINK that part of the history is gone";

    /// Decodes an error reply to `PSYNC`.
    pub(super) fn refused(reply: &str) -> Self {
        match reply {
            Self::GONE => Self::Gone,
            _ => Self::Refused(reply.to_owned()),
        }
    }
}

impl BacklogLink {
    /// Requests the stream `replid` from offset `first`; `database` is the one selected at that
    /// offset. Request only offsets that `INFO` shows in the backlog, or the instance starts a full
    /// resync.
    pub async fn begin(link: Link, replid: &str, first: u64, database: Option<u32>) -> Result<Self, ResyncError> {
        let (reply, stream, input) = link.resync(&[request(["PING"])], replid, &first.to_string()).await?;
        if reply.starts_with("+CONTINUE") {
            let reader = CommandReader::new(first, database);
            return Ok(Self { stream, input, reader });
        }
        Err(match reply.strip_prefix('-') {
            Some(refusal) => ResyncError::refused(refusal),
            None => ResyncError::WholeCopy,
        })
    }

    /// Waits for the next command.
    pub async fn next(&mut self) -> Result<StreamCommand, ResyncError> {
        loop {
            if let Some(command) = self.reader.read(&mut self.input)? {
                return Ok(command);
            }
            self.wait().await?;
        }
    }

    /// Waits for all bytes up to offset `last`, and returns them unparsed.
    pub(super) async fn bytes(mut self, first: u64, last: u64) -> Result<BytesMut, ResyncError> {
        let length = usize::try_from(last + 1 - first).unwrap_or(usize::MAX);
        while self.input.len() < length {
            self.wait().await?;
        }
        self.input.truncate(length);
        Ok(self.input)
    }

    async fn wait(&mut self) -> Result<(), ResyncError> {
        Ok(wait(&self.stream, &mut self.input).await?)
    }
}
