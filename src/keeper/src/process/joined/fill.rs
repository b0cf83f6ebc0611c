//! Lists the keys for an initial sync, and saves the values that it would overwrite.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use cfgserver_io::lock;
use cfgserver_model::DurationMs;
use cfgserver_model::resp::Reply;
use cfgserver_relay::{FillMode, KeyDump, Relay, ScanPosition};
use tracing::info;

use super::RelayStopReason;
use super::keys::{COMPARED_KEYS, HURRIED_KEYS, KeyScanner, OPAQUE, PrimaryPair, SETTLE, by_digests};
use super::outdated::save;
use super::primary::{BULK_REPLY_TIMEOUT, FIRST_CURSOR, arg};
use super::relay::RelaySession;

/// How long a write takes to reach the other side, beyond the relay's lag.
const ARRIVAL_MS: DurationMs = 200;
/// A key that is being written gets this many chances to be equal on both sides.
const RECHECKS_MAX: usize = 3;

/// The follower's digests of the values that the sync would overwrite, by key.
type Overwritten = BTreeMap<Bytes, Bytes>;

impl KeyScanner<'_> {
    pub(super) async fn fill(&self) -> Result<(), RelayStopReason> {
        self.until(Relay::wants_keys).await;
        let mut both = self.connect().await?;
        let is_saving = lock(&self.shared.relay).filling() == FillMode::Saving;
        let checkpoint = lock(&self.shared.relay).fill_checkpoint().clone();
        let mut position = checkpoint
            .position
            .unwrap_or_else(|| ScanPosition { cursor: arg(FIRST_CURSOR), ..ScanPosition::default() });
        let has_own_keys = checkpoint.sizes[1] > 0;
        if has_own_keys && checkpoint.has_only_new_keys && position.listed == 0 {
            self.keep_new_keys(&mut both).await?;
        }
        while position.finished_sides <= usize::from(has_own_keys) {
            let side = position.finished_sides;
            let page_keys = lock(&self.shared.relay).page_keys();
            let (keys, next) = both[side].scan(&[arg("SCAN")], &position.cursor, page_keys).await?;
            if is_saving {
                // In the follower's pass, skip keys that the decider has: the first pass has just copied them.
                self.save_differing(&mut both, &keys, side == 1).await?;
            }
            position.listed += keys.len() as u64;
            position.finished_sides += usize::from(next.is_none());
            position.cursor = next.unwrap_or_else(|| arg(FIRST_CURSOR));
            self.until(Relay::wants_keys).await;
            lock(&self.shared.relay).on_scanned_keys(keys, position.clone());
            self.shared.wakeup.notify_one();
        }
        lock(&self.shared.relay).finish_scan();
        self.shared.wakeup.notify_one();
        self.until(|relay| relay.filling() == FillMode::No).await;
        let big_left_out = lock(&self.shared.relay).big_count();
        let pair = self.session.pair;
        let keys = position.listed;
        let ms = self.session.keeper.clock.wall().0.saturating_sub(checkpoint.began_ms);
        info!(target: "cfgserver::keeper", joined = pair.joined, server = pair.server, keys, big_left_out, ms, "initial sync complete");
        Ok(())
    }

    /// Sends the follower's new writes to the decider before the initial sync would overwrite them:
    /// keys that the decider lacks, and strings. A counter or a collection that the decider has was
    /// begun again from nothing, and is only saved.
    async fn keep_new_keys(&self, both: &mut PrimaryPair) -> Result<(), RelayStopReason> {
        let mut cursor = Some(arg(FIRST_CURSOR));
        while let Some(from) = cursor {
            let (keys, next) = both[1].scan(&[arg("SCAN")], &from, HURRIED_KEYS).await?;
            let mut new = by_digests(both, &keys, |[own, other]| own.is_empty() && !other.is_empty()).await?;
            let is_replaced = |[own, other]: [&Bytes; 2]| own != other && !own.is_empty() && !other.starts_with(OPAQUE);
            let replaced = by_digests(both, &keys, is_replaced).await?;
            let starts = Vec::from_iter(replaced.iter().map(|key| vec![arg("GETRANGE"), key.clone(), arg(0), arg(20)]));
            let replies = both[1].link.call(&starts, BULK_REPLY_TIMEOUT).await;
            let is_whole_value = |reply: &Reply| match reply {
                Reply::Bulk(start) => String::from_utf8_lossy(start).parse::<f64>().is_err(),
                _ => false,
            };
            let replies = replies.map_err(RelayStopReason::of(both[1].address))?;
            new.extend(
                replaced.into_iter().zip(replies).filter(|(_, reply)| is_whole_value(reply)).map(|(key, _)| key),
            );
            self.until(Relay::wants_keys).await;
            lock(&self.shared.relay).send_back(&new);
            self.shared.wakeup.notify_one();
            cursor = next;
        }
        Ok(())
    }

    fn drop_replaced(&self, suspects: &mut Overwritten) {
        let relay = lock(&self.shared.relay);
        suspects.retain(|key, _| !relay.was_replaced(key));
    }

    /// Saves the follower's values that the initial sync is about to overwrite.
    async fn save_differing(
        &self,
        both: &mut PrimaryPair,
        keys: &[Bytes],
        is_for_absent: bool,
    ) -> Result<(), RelayStopReason> {
        let mut suspects = overwritten(both, keys, is_for_absent).await?;
        lock(&self.shared.relay).watch_replacements(suspects.keys().cloned());
        // A key also differs while a write to it is on its way.
        let mut before = Overwritten::new();
        for _ in 0..RECHECKS_MAX {
            if suspects.is_empty() {
                return Ok(());
            }
            let lag_ms = lock(&self.shared.relay).lag_ms();
            tokio::time::sleep(Duration::from_millis(2 * lag_ms + ARRIVAL_MS).min(SETTLE)).await;
            let keys: Vec<Bytes> = suspects.keys().cloned().collect();
            before = std::mem::replace(&mut suspects, overwritten(both, &keys, is_for_absent).await?);
            self.drop_replaced(&mut suspects);
            if suspects.iter().all(|(key, digest)| before.get(key) == Some(digest)) {
                break;
            }
        }
        // A key that keeps changing differs by the writes on their way. Its saved value would be outdated at once.
        if lock(&self.shared.relay).fill_checkpoint().is_resync {
            suspects.retain(|key, digest| before.get(key) == Some(digest));
        }
        let keys: Vec<&Bytes> = suspects.keys().collect();
        for keys in keys.chunks(COMPARED_KEYS) {
            let requests: Vec<_> = keys
                .iter()
                .flat_map(|key| ["DUMP", "PEXPIRETIME"].map(|name| vec![arg(name), Bytes::clone(key)]))
                .collect();
            let replies = both[1].call(&requests, BULK_REPLY_TIMEOUT).await?;
            let commands = keys
                .iter()
                .zip(replies.chunks(2))
                .filter_map(|(key, replies)| saved_value(replies)?.command(key))
                .collect();
            let RelaySession { keeper, pair, account, .. } = self.session;
            save(keeper, &pair.sides[1 - self.decider_index].group, commands, account).await;
        }
        Ok(())
    }
}

/// Reads the replies to `DUMP` and `PEXPIRETIME`.
fn saved_value(replies: &[Reply]) -> Option<KeyDump> {
    let [Reply::Bulk(dump), Reply::Integer(at)] = replies else {
        return None;
    };
    Some(KeyDump::Dump { dump: dump.clone(), expires_ms: (*at).max(0).unsigned_abs() })
}

/// With `is_for_absent`, only keys that the decider lacks count.
async fn overwritten(
    both: &mut PrimaryPair,
    keys: &[Bytes],
    is_for_absent: bool,
) -> Result<Overwritten, RelayStopReason> {
    let mut digests = Vec::new();
    let is_replaced = |[own, other]: [&Bytes; 2]| {
        let may_differ = own != other || other.starts_with(OPAQUE);
        let counts = may_differ && !other.is_empty() && (own.is_empty() || !is_for_absent);
        if counts {
            digests.push(other.clone());
        }
        counts
    };
    let keys = by_digests(both, keys, is_replaced).await?;
    Ok(keys.into_iter().zip(digests).collect())
}
