//! Reads the replication streams of joined groups: from any keeper for a relay, and from the local
//! history for notes and checks.

use bytes::{Bytes, BytesMut};
use cfgserver_io::tls::Tls;
use cfgserver_model::Address;
use cfgserver_model::resp::request;
use cfgserver_redis::{CommandReader, Link, ResyncError, StreamCommand, StreamError, StreamLink, Target};
use cfgserver_relay::{Unit, Units};
use cfgserver_state::keepers::PairSide;

use super::super::kept::Kept;
use super::super::server::RELAY_OPTION;
use super::Halt;
use super::primary::REPLY_LIMIT;

/// Splits a replication stream into commands.
pub(super) struct Commands {
    reader: CommandReader,
    input: BytesMut,
}

impl Commands {
    /// Creates a splitter for the stream that starts after offset `byte`.
    pub(super) fn behind(byte: u64) -> Self {
        Self {
            reader: CommandReader::for_any_size(byte + 1),
            input: BytesMut::new(),
        }
    }

    /// Appends stream bytes, and calls `each` for every complete command.
    pub(super) fn take(&mut self, bytes: &[u8], mut each: impl FnMut(StreamCommand)) -> Result<(), StreamError> {
        self.input.extend_from_slice(bytes);
        while let Some(command) = self.reader.read(&mut self.input)? {
            each(command);
        }
        if self.input.is_empty() {
            // There may be thousands of quiet streams.
            self.input = BytesMut::new();
        }
        Ok(())
    }
}

/// One side's replication stream, read from a keeper.
pub(super) struct Feed {
    pub(super) keeper: Address,
    link: StreamLink,
    commands: Commands,
    units: Units,
}

/// Why a side's replication stream cannot be opened.
pub(super) enum NoFeed {
    /// No keeper in the region retains the requested offset; all have only later parts of this
    /// history.
    Gone,
    Fault(String),
}

impl Feed {
    /// Tries each of the side's keepers for the stream with replication ID `id`, starting after
    /// offset `behind`.
    pub(super) async fn open(side: &PairSide, id: &str, behind: u64, tls: &Tls) -> Result<Self, NoFeed> {
        let mut fault = side
            .keepers
            .is_empty()
            .then(|| format!("no keeper in {} is heard", side.region));
        for &keeper in &side.keepers {
            let mut target = Target::new(keeper, &side.login).with_tls(tls);
            target.login.renamed.clear();
            let opening = async {
                let mut link = Link::connect(&target, REPLY_LIMIT).await?;
                link.call(&[request(["REPLCONF", RELAY_OPTION, side.group.as_str()])], REPLY_LIMIT)
                    .await?;
                StreamLink::begin(link, id, behind + 1).await
            };
            let why = match tokio::time::timeout(REPLY_LIMIT, opening).await {
                Ok(Ok(link)) if link.replid.as_deref() == Some(id) => {
                    return Ok(Self {
                        keeper,
                        link,
                        commands: Commands::behind(behind),
                        units: Units::default(),
                    });
                }
                Ok(Ok(_)) => "it has another history".to_owned(),
                Ok(Err(ResyncError::Gone)) => continue,
                Ok(Err(error)) => error.to_string(),
                Err(_) => "no reply".to_owned(),
            };
            fault.get_or_insert(format!("keeper {keeper}: {why}"));
        }
        Err(fault.map_or(NoFeed::Gone, NoFeed::Fault))
    }

    /// Waits for the next bytes. Cancel safe.
    pub(super) async fn receive(&mut self) -> Result<(), Halt> {
        let keeper = self.keeper;
        let bytes = self
            .link
            .next()
            .await
            .map_err(|error| Halt::Fault(format!("keeper {keeper}: {error}")))?;
        let taken = self
            .commands
            .take(&bytes, |command| self.units.take(command.words, command.end));
        taken.map_err(|error| Halt::Fault(format!("keeper {keeper}: {error}")))
    }

    pub(super) fn next(&mut self, now_ms: u64) -> Option<Unit> {
        self.units.next(now_ms)
    }

    /// Whether received units are still waiting to be consumed.
    pub(super) fn is_waiting(&self) -> bool {
        self.units.is_waiting()
    }
}

/// A group's replication stream, read from this keeper's own history.
pub(super) struct OwnFeed<'a> {
    kept: &'a Kept,
    generation: u64,
    next: u64,
    commands: Commands,
}

impl<'a> OwnFeed<'a> {
    /// Starts reading after offset `byte`; `None` unless the keeper's history has replication ID
    /// `id`.
    pub(super) fn behind(kept: &'a Kept, id: &str, byte: u64) -> Option<Self> {
        let history = kept.history();
        (history.extent().ids.id == id).then(|| Self {
            kept,
            generation: history.generation,
            next: byte + 1,
            commands: Commands::behind(byte),
        })
    }

    /// Waits for the next bytes; `None` when the history has changed. Cancel safe.
    pub(super) async fn receive(&self) -> Option<Vec<Bytes>> {
        self.kept.read(self.generation, self.next).await
    }

    /// Advances past `parts`, and calls `each` for every complete command.
    pub(super) fn take(&mut self, parts: &[Bytes], mut each: impl FnMut(StreamCommand)) -> Result<(), StreamError> {
        for part in parts {
            self.next += part.len() as u64;
            self.commands.take(part, &mut each)?;
        }
        Ok(())
    }
}
