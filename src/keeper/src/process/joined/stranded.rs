//! Reads the writes that only the keepers' archives have. They are put into a file of saved writes before the relay's first marks erase
//! where they were, and that file is removed once they are delivered.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use bytes::{Bytes, BytesMut};
use cfgserver_model::resp::{Reply, encode_request, request};
use cfgserver_redis::{InstanceTarget, Link};
use cfgserver_relay::{StrandedRange, StrandedWrites};
use cfgserver_state::keepers::{PairSide, ReplicationIds, SupersededWrites};
use tracing::warn;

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
/// Fails if a keeper does, unless that `may_fail`.
pub(super) async fn read(
    keeper: &Keeper,
    side: &PairSide,
    range: &StrandedRange,
    may_fail: bool,
) -> Result<Option<Stranded>, RelayStopReason> {
    let at = keeper.clock.wall();
    let path = outdated::stranded_path(keeper, &side.group, range, at);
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
    let (mut answered, mut faults) = (BTreeSet::new(), BTreeMap::new());
    for (address, target) in keeper_targets(side, &keeper.config.tls) {
        match reader.read_from(&target).await {
            Ok(()) => _ = answered.insert(address),
            Err(why) => _ = faults.insert(address, format!("keeper {address}: {why}")),
        }
    }
    for (_, why) in faults.into_iter().filter(|(address, _)| !answered.contains(address)) {
        if !may_fail {
            return Err(RelayStopReason::Fault(why));
        }
        warn!(target: "cfgserver::keeper", group = %side.group, why, "going on without the writes that only this keeper may have");
    }
    reader.save(true).await;
    let ArchiveReader { writes, saved, .. } = reader;
    let writes = (range.may_deliver && writes.can_be_delivered()).then_some(writes);
    Ok((saved.writes > 0).then_some(Stranded { writes, saved }))
}

/// Saves the writes of the histories that a side has begun and lost after that of `range`, as in a second power cut. They are not
/// delivered, because nothing shows how much of them the side still has. `ids` are its current ones.
pub(super) async fn save_later_histories(
    keeper: &Keeper,
    side: &PairSide,
    range: &StrandedRange,
    ids: &ReplicationIds,
) -> Vec<SupersededWrites> {
    let mut firsts = BTreeMap::<String, u64>::new();
    for (_, target) in keeper_targets(side, &keeper.config.tls) {
        // Reading `range` has already waited for a keeper that fails.
        for (id, first) in list_later(&target, side, &range.id).await.unwrap_or_default() {
            firsts
                .entry(id)
                .and_modify(|known| *known = first.min(*known))
                .or_insert(first);
        }
    }
    firsts.remove(&ids.id);
    let mut files = Vec::new();
    for (id, first) in firsts {
        let fork = ids.former.as_ref().filter(|(former, _)| *former == id);
        let lost = StrandedRange {
            after: fork.map_or(first, |(_, next)| *next).saturating_sub(1),
            id,
            may_deliver: false,
        };
        let read = read(keeper, side, &lost, true).await;
        files.extend(read.ok().flatten().map(|stranded| stranded.saved));
    }
    files
}

async fn list_later(target: &InstanceTarget, side: &PairSide, id: &str) -> Option<Vec<(String, u64)>> {
    let mut link = Link::connect_for_data(target, REPLY_TIMEOUT).await.ok()?;
    let asked = request([ARCHIVED_COMMAND, side.group.as_str(), id]);
    let Reply::Array(entries) = link.call(&[asked], BULK_REPLY_TIMEOUT).await.ok()?.pop()? else {
        return None;
    };
    let entry = |entry: &Reply| {
        let (id, first) = entry.as_text()?.split_once(' ')?;
        Some((id.to_owned(), first.parse().ok()?))
    };
    entries.iter().map(entry).collect()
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
