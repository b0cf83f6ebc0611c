//! A partial resync: an instance sends its history from one byte on, as to a replica that was away.

use bytes::BytesMut;
use cfgserver_io::net::Stream;

use crate::replication::stream_link::wait;
use crate::replication::{CommandReader, StreamCommand, StreamError};
use crate::{Link, LinkError, request};

/// A connection on which an instance sends its history. It sends no acknowledgement, so `WAIT` does not count it.
#[derive(Debug)]
pub struct HistoryLink {
    stream: Stream,
    input: BytesMut,
    reader: CommandReader,
}

/// Why an instance does not send its history from some byte on.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ResyncError {
    #[error(transparent)]
    Link(#[from] LinkError),
    /// It has forgotten that part.
    #[error("it would send a copy of all data")]
    WholeCopy,
    /// A keeper has only later parts of this history.
    #[error("{}", Self::GONE)]
    Gone,
    /// Its error text.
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

impl HistoryLink {
    /// Asks for the history with the replication id `replid` from the byte `first` on; `database` is the one that is selected
    /// there. Ask only for what `INFO` shows in the backlog: an instance that has forgotten it begins a copy of all data.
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

    /// Waits for all bytes up to the offset `last`, and returns them as they are.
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
