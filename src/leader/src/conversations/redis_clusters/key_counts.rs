//! Counts and lists the keys of slots, in every database of a node.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use cfgserver_model::replies::{keys_per_database, parse_keys, reply_as_u64};
use cfgserver_model::resp::Reply;
use cfgserver_model::{Address, Slots};

use super::calls::{Database, SlotClient, SlotJobError, command_with_args, in_database, of_database, refusal, refused};
use crate::conversations::Request;

/// The keys of one slot in one database.
pub(super) type SlotPart = (u16, Database);

/// How many keys a node holds in some slots, whether or not it owns them. Omits empty parts.
#[derive(Debug, Default)]
pub(super) struct KeyCounts(pub(super) BTreeMap<SlotPart, u64>);

impl KeyCounts {
    pub(super) fn of_slot(&self, slot: u16) -> u64 {
        self.0.range((slot, 0)..=(slot, Database::MAX)).map(|(_, keys)| keys).sum()
    }

    pub(super) fn total(&self) -> u64 {
        self.0.values().sum()
    }

    /// The slots that have keys.
    pub(super) fn slots(&self) -> Slots {
        Slots::of(self.0.keys().map(|(slot, _)| *slot))
    }
}

pub(super) async fn count_keys(
    calls: SlotClient<'_>,
    address: Address,
    slots: &Slots,
) -> Result<KeyCounts, SlotJobError> {
    Ok(count_keys_and_ask(calls, address, slots, &[]).await?.0)
}

/// Counts keys, and then sends `after` in the same pipeline. Returns the counts, and those replies.
pub(super) async fn count_keys_and_ask(
    calls: SlotClient<'_>,
    address: Address,
    slots: &Slots,
    after: &[Request],
) -> Result<(KeyCounts, Vec<Reply>), SlotJobError> {
    let request = |slot| command_with_args(&format!("CLUSTER COUNTKEYSINSLOT {slot}"), []);
    let mut databases = BTreeSet::from([0]);
    loop {
        let parts = databases.iter().map(|database| in_database(*database, slots.iter().map(request).collect()));
        let parts = Vec::from_iter(parts);
        // List the databases after counting, so that a database that got its first key meanwhile is not missed.
        let requests = [&parts.concat(), &[command_with_args("INFO keyspace", [])][..], after].concat();
        let mut replies = calls.ask(address, &requests).await?.into_iter();
        let mut counts = KeyCounts::default();
        for (database, part) in databases.iter().zip(&parts) {
            let own = Vec::from_iter(replies.by_ref().take(part.len()));
            for (slot, reply) in slots.iter().zip(of_database(address, *database, &own)?) {
                let why = || refused(address, "CLUSTER COUNTKEYSINSLOT", refusal(reply).unwrap_or_default());
                let keys = reply_as_u64(reply).ok_or_else(why)?;
                counts.0.extend((keys > 0).then_some(((slot, *database), keys)));
            }
        }
        let keyspace = replies.next();
        let why = || refused(address, "INFO", keyspace.as_ref().and_then(refusal).unwrap_or_default());
        let counted = databases.len();
        databases.extend(keys_per_database(keyspace.as_ref().and_then(Reply::as_text).ok_or_else(why)?).into_keys());
        if databases.len() == counted {
            return Ok((counts, replies.collect()));
        }
    }
}

/// Lists up to the given number of keys of each part.
pub(super) async fn key_names(
    calls: SlotClient<'_>,
    address: Address,
    wanted: &[(SlotPart, u64)],
) -> Result<BTreeMap<SlotPart, Vec<Bytes>>, SlotJobError> {
    let request =
        |((slot, _), keys): &(SlotPart, u64)| command_with_args(&format!("CLUSTER GETKEYSINSLOT {slot} {keys}"), []);
    let mut names = BTreeMap::new();
    for database in BTreeSet::from_iter(wanted.iter().map(|((_, database), _)| *database)) {
        let own = || wanted.iter().filter(move |((_, other), _)| *other == database);
        let replies = calls.ask_in((address, database), own().map(request).collect()).await?;
        if let Some(why) = replies.iter().find_map(refusal) {
            return Err(refused(address, "CLUSTER GETKEYSINSLOT", why));
        }
        names.extend(own().map(|(part, _)| *part).zip(replies.iter().map(parse_keys)));
    }
    Ok(names)
}
