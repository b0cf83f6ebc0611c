//! Reads the writes that only the keepers' archives have. They are put into a file of saved writes before the relay's first marks erase
//! where they were, and that file is removed once they are delivered.

use std::path::PathBuf;

use bytes::{Bytes, BytesMut};
use cfgserver_model::resp::{Reply, encode_request, request};
use cfgserver_redis::{InstanceTarget, Link};
use cfgserver_relay::{StrandedRange, StrandedWrites};
use cfgserver_state::keepers::{PairSide, SupersededWrites};

use super::super::Keeper;
use super::super::server::ARCHIVED_COMMAND;
use super::primary::{BULK_REPLY_TIMEOUT, REPLY_TIMEOUT};
use super::streams::{CommandSplitter, keeper_targets};
use super::{RelayStopReason, outdated};

/// The stranded writes of one side.
pub(super) struct Stranded {
    /// `None` if they cannot be delivered.
    pub(super) writes: Option<StrandedWrites>,
    pub(super) saved: SupersededWrites,
}

struct ArchiveReader<'a> {
    keeper: &'a Keeper,
    side: &'a PairSide,
    id: &'a str,
    next: u64,
    commands: CommandSplitter,
    writes: StrandedWrites,
    saved: SupersededWrites,
}

/// Reads a range from all keepers of a side, since each may have received another amount. Returns `None` if it has no writes.
pub(super) async fn read(
    keeper: &Keeper,
    side: &PairSide,
    range: &StrandedRange,
) -> Result<Option<Stranded>, RelayStopReason> {
    let at = keeper.clock.wall();
    let path = outdated::path_of(
        keeper,
        &side.group,
        &format!("{}-{}", at.date_and_time().0, range.after),
    );
    let mut reader = ArchiveReader {
        keeper,
        side,
        id: &range.id,
        next: range.after + 1,
        commands: CommandSplitter::after(range.after),
        writes: StrandedWrites::default(),
        saved: SupersededWrites {
            group: side.group.to_string(),
            at,
            keeper: keeper.config.address.to_string(),
            file: path.display().to_string(),
            ..SupersededWrites::default()
        },
    };
    // A relay that failed to start may have written the file already.
    remove(&reader.saved).await;
    let mut outcome = Err(String::new());
    for (address, target) in keeper_targets(side, &keeper.config.tls) {
        match reader.read_from(&target).await {
            Ok(()) => outcome = Ok(()),
            Err(why) => outcome = outcome.map_err(|_| format!("keeper {address}: {why}")),
        }
    }
    outcome.map_err(RelayStopReason::Fault)?;
    reader.save(true).await;
    let ArchiveReader { writes, saved, .. } = reader;
    let writes = (range.may_deliver && writes.can_be_delivered()).then_some(writes);
    Ok((saved.writes > 0).then_some(Stranded { writes, saved }))
}

pub(super) async fn remove(saved: &SupersededWrites) {
    let file = saved.file.clone();
    _ = tokio::task::spawn_blocking(move || std::fs::remove_file(file)).await;
}

impl ArchiveReader<'_> {
    async fn read_from(&mut self, target: &InstanceTarget) -> anyhow::Result<()> {
        let mut link = Link::connect_for_data(target, REPLY_TIMEOUT).await?;
        loop {
            let asked = request([
                ARCHIVED_COMMAND,
                self.side.group.as_str(),
                self.id,
                &self.next.to_string(),
            ]);
            let bytes = match link.call(&[asked], BULK_REPLY_TIMEOUT).await?.pop() {
                Some(Reply::Bulk(bytes)) => bytes,
                // A keeper before 0.6.0 replies with ERR.
                Some(Reply::Error(why)) if !why.starts_with("ERR") => anyhow::bail!("{why}"),
                _ => return Ok(()),
            };
            self.next += bytes.len() as u64;
            self.commands
                .push(&bytes, |command| self.writes.push(command.args, command.end))?;
            self.save(false).await;
        }
    }

    async fn save(&mut self, is_last: bool) {
        let (commands, mut bytes): (Vec<Vec<Bytes>>, _) = (self.writes.take_commands(is_last), BytesMut::new());
        commands.iter().for_each(|words| encode_request(words, &mut bytes));
        self.saved.writes += commands.len() as u64;
        if !commands.is_empty() && self.saved.fault.is_empty() {
            self.saved.fault = outdated::append_to(self.keeper, PathBuf::from(&self.saved.file), bytes).await;
        }
    }
}
