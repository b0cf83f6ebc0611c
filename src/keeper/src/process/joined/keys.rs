//! Scans all keys of a pair, for the follower's initial sync and for the periodic comparison of
//! both sides.

use std::convert::Infallible;
use std::time::Duration;

use bytes::Bytes;
use cfgserver_io::lock;
use cfgserver_model::DurationMs;
use cfgserver_model::resp::{Reply, request};
use cfgserver_relay::{DIGEST_SCRIPT, FillMode, KeyDump, Relay, is_relay_key, script_with_limits};
use tracing::{error, info};

use super::RelayStopReason;
use super::outdated::save;
use super::primary::{BULK_REPLY_TIMEOUT, FIRST_CURSOR, PrimaryConnection, arg, bulks};
use super::relay::{RelaySession, SharedRelay};

/// SCAN page size for the initial sync. A page costs a round trip, and blocks the instance for
/// about a microsecond per key.
const FILL_KEYS: usize = 4_000;
/// SCAN page size for the background comparison.
const COMPARED_KEYS: usize = 100;
/// SCAN page size for a comparison that an operator is waiting for.
const HURRIED_KEYS: usize = 1_000;
/// Time budget per compared key: all relays of a keeper together compare a thousand keys per
/// second.
const KEY_MS: DurationMs = 1;
/// Minimum time budget per page, so that a thousand empty groups are not compared continuously.
const PAGE_MS: DurationMs = 50;
/// Interval between two comparisons of a pair.
const COMPARE_INTERVAL_MS: DurationMs = 60_000;
const FIRST_COMPARE_DELAY_MS: DurationMs = 10_000;
/// Number of differing keys that are rechecked together.
const SUSPECTS_MAX: usize = 1_000;
/// Wait before rechecking differing keys. Longer than any write takes while the relay keeps up.
const SETTLE: Duration = Duration::from_millis(1_200);
/// Prefix of a digest that says nothing about the value.
const OPAQUE: &[u8] = b"?";
/// Prefix of a digest that covers only the size of a big key.
const SIZE_ONLY: &[u8] = b"#";
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Scans a pair's keys alongside a running relay, for the initial sync and for comparisons.
pub(super) struct KeyScanner<'a> {
    pub(super) session: &'a RelaySession<'a>,
    pub(super) shared: &'a SharedRelay,
    /// Index of the decider in the pair.
    pub(super) decider_index: usize,
    /// Whether the follower had keys when the relay started.
    pub(super) has_own_keys: bool,
}

/// Connections to the decider and to the follower.
type PrimaryPair = [PrimaryConnection; 2];

impl KeyScanner<'_> {
    pub(super) async fn run(&self) -> Result<Infallible, RelayStopReason> {
        let (clock, mut wanted) = (self.session.keeper.clock, self.session.desired.clone());
        // Only at its beginning does a relay find that it has to fill.
        self.until(Relay::is_caught_up).await;
        if lock(&self.shared.relay).filling() != FillMode::No {
            Box::pin(self.fill()).await?;
        }
        let mut rest_ms = FIRST_COMPARE_DELAY_MS;
        loop {
            let done = lock(self.session.account).compared_order();
            _ = tokio::time::timeout(
                Duration::from_millis(rest_ms),
                wanted.wait_for(|pair| pair.compare > done),
            )
            .await;
            let order = wanted.borrow().compare;
            let skipped = tokio::select! {
                compared = Box::pin(self.compare(order > done)) => compared?,
                _ = wanted.wait_for(|pair| pair.compare > order) => continue,
            };
            lock(self.session.account).record_comparison(order, skipped, clock.wall());
            rest_ms = COMPARE_INTERVAL_MS;
        }
    }

    async fn until(&self, holds: impl Fn(&Relay) -> bool) {
        let mut pause = POLL_INTERVAL;
        while !holds(&lock(&self.shared.relay)) {
            tokio::time::sleep(pause).await;
            pause = (pause + pause / 8).min(SETTLE / 4);
        }
    }

    async fn connect(&self) -> Result<PrimaryPair, RelayStopReason> {
        let connect = async |side| {
            let mut primary =
                PrimaryConnection::connect(self.session.pair, side, &self.session.keeper.config.tls).await?;
            // A key that is compared would count as used, and others be evicted in its place. Redis 7.0 refuses this.
            let requests = [request(["CLIENT", "NO-TOUCH", "ON"])];
            let replies = primary.link.call(&requests, BULK_REPLY_TIMEOUT).await;
            replies.map_err(RelayStopReason::of(primary.address))?;
            Ok::<_, RelayStopReason>(primary)
        };
        Ok(tokio::try_join!(connect(self.decider_index), connect(1 - self.decider_index))?.into())
    }

    async fn fill(&self) -> Result<(), RelayStopReason> {
        self.until(Relay::wants_keys).await;
        let (mut both, began_at) = (self.connect().await?, self.session.keeper.clock.now());
        let (is_saving, mut listed) = (lock(&self.shared.relay).filling() == FillMode::Saving, 0);
        for side in 0..1 + usize::from(self.has_own_keys) {
            let mut cursor = Some(arg(FIRST_CURSOR));
            while let Some(from) = cursor {
                let (keys, next) = both[side].scan(&["SCAN"], &from, FILL_KEYS).await?;
                if is_saving {
                    // The first round has just copied those that the decider has.
                    self.save_differing(&mut both, &keys, side == 1).await?;
                }
                self.until(Relay::wants_keys).await;
                lock(&self.shared.relay).on_scanned_keys(&keys);
                self.shared.wakeup.notify_one();
                (cursor, listed) = (next, listed + keys.len());
            }
        }
        lock(&self.shared.relay).finish_scan();
        self.shared.wakeup.notify_one();
        self.until(|relay| relay.filling() == FillMode::No).await;
        let big_left_out = lock(&self.shared.relay).big_count();
        let (pair, ms) = (self.session.pair, self.session.keeper.clock.now().since(began_at));
        info!(target: "cfgserver::keeper", joined = pair.joined, server = pair.server, keys = listed, big_left_out, ms, "all keys are copied");
        Ok(())
    }

    /// Saves the follower's values that the initial sync is about to overwrite.
    async fn save_differing(
        &self,
        both: &mut PrimaryPair,
        keys: &[Bytes],
        is_for_absent: bool,
    ) -> Result<(), RelayStopReason> {
        for keys in keys.chunks(HURRIED_KEYS) {
            let is_replaced = |[own, others]: [&Bytes; 2]| {
                let may_differ = own != others || others.starts_with(OPAQUE);
                may_differ && !others.is_empty() && (own.is_empty() || !is_for_absent)
            };
            let mut commands = Vec::new();
            for keys in by_digests(both, keys, is_replaced).await?.chunks(COMPARED_KEYS) {
                let requests = keys
                    .iter()
                    .flat_map(|key| ["DUMP", "PEXPIRETIME"].map(|name| vec![arg(name), key.clone()]));
                let replies = both[1].call(&Vec::from_iter(requests), BULK_REPLY_TIMEOUT).await?;
                commands.extend(keys.iter().zip(replies.chunks(2)).filter_map(|(key, replies)| {
                    match replies {
                        [Reply::Bulk(dump), Reply::Integer(at)] => KeyDump::Dump {
                            dump: dump.clone(),
                            expires_ms: (*at).max(0).unsigned_abs(),
                        }
                        .command(key),
                        _ => None,
                    }
                }));
            }
            let RelaySession {
                keeper, pair, account, ..
            } = self.session;
            save(keeper, &pair.sides[1 - self.decider_index].group, commands, account).await;
        }
        Ok(())
    }

    /// Compares all keys, and returns the number of those whose values could not be compared.
    async fn compare(&self, is_hurried: bool) -> Result<u64, RelayStopReason> {
        let count = if is_hurried { HURRIED_KEYS } else { COMPARED_KEYS };
        self.wait_for_turn(0, is_hurried).await;
        let (mut both, mut suspects, mut skipped) = (self.connect().await?, Vec::new(), 0);
        for side in 0..2 {
            let mut cursor = Some(arg(FIRST_CURSOR));
            while let Some(from) = cursor {
                self.until(Relay::is_caught_up).await;
                let (keys, next) = both[side].scan(&["SCAN"], &from, count).await?;
                let differs = |[own, other]: [&Bytes; 2]| {
                    skipped += u64::from(side == 0 && (own.starts_with(OPAQUE) || own.starts_with(SIZE_ONLY)));
                    own != other
                };
                suspects.extend(by_digests(&mut both, &keys, differs).await?);
                if suspects.len() >= SUSPECTS_MAX {
                    self.look_again(&mut both, std::mem::take(&mut suspects)).await?;
                }
                self.wait_for_turn(keys.len(), is_hurried).await;
                cursor = next;
            }
        }
        self.look_again(&mut both, suspects).await?;
        Ok(skipped)
    }

    async fn wait_for_turn(&self, keys: usize, is_hurried: bool) {
        if is_hurried {
            return;
        }
        let keeper = self.session.keeper;
        let turn = {
            let mut next = lock(&keeper.joined.compares_at);
            *next = (*next)
                .max(keeper.clock.now())
                .plus(PAGE_MS.max(keys as DurationMs * KEY_MS));
            *next
        };
        keeper.clock.sleep_until(turn).await;
    }

    /// Rechecks differing keys, most of which differ only because a write is in flight. Keys that
    /// still differ without any write are copied.
    async fn look_again(&self, both: &mut PrimaryPair, mut suspects: Vec<Bytes>) -> Result<(), RelayStopReason> {
        if suspects.is_empty() {
            return Ok(());
        }
        suspects.sort();
        suspects.dedup();
        lock(&self.shared.relay).watch(suspects.clone());
        self.shared.wakeup.notify_one();
        tokio::time::sleep(SETTLE).await;
        let still = by_digests(both, &suspects, |[own, other]| own != other).await?;
        lock(&self.shared.relay).probe_follower_stream();
        self.shared.wakeup.notify_one();
        tokio::time::sleep(SETTLE).await;
        let defects = lock(&self.shared.relay).repair(still);
        self.shared.wakeup.notify_one();
        if !defects.is_empty() {
            let RelaySession {
                keeper, pair, account, ..
            } = self.session;
            error!(target: "cfgserver::keeper", joined = pair.joined, server = pair.server, keys = defects.len(), "keys differed without a reason, copying them");
            lock(account).record_diverged_keys(&defects, &pair.server, keeper.clock.wall());
        }
        Ok(())
    }
}

/// Returns the keys for which `counts` accepts the digests from the decider and the follower. An
/// absent key has an empty digest.
async fn by_digests(
    both: &mut PrimaryPair,
    keys: &[Bytes],
    mut counts: impl FnMut([&Bytes; 2]) -> bool,
) -> Result<Vec<Bytes>, RelayStopReason> {
    let keys = Vec::from_iter(keys.iter().filter(|key| !is_relay_key(key)).cloned());
    let [decider, follower] = both;
    let (own, others) = tokio::try_join!(digests(decider, &keys), digests(follower, &keys))?;
    let all = keys.into_iter().zip(own.iter().zip(&others));
    Ok(all
        .filter(|(_, (own, other))| counts([own, other]))
        .map(|(key, _)| key)
        .collect())
}

async fn digests(primary: &mut PrimaryConnection, keys: &[Bytes]) -> Result<Vec<Bytes>, RelayStopReason> {
    let first = script_with_limits(DIGEST_SCRIPT);
    let mut all = Vec::new();
    // The script ends early when it has worked for long.
    while all.len() < keys.len() {
        match primary
            .query([&first, &keys[all.len()..]].concat(), BULK_REPLY_TIMEOUT)
            .await?
        {
            Reply::Array(digests) if !digests.is_empty() => all.extend(bulks(&digests)),
            _ => return Err(primary.unexpected_reply()),
        }
    }
    Ok(all)
}
