//! Scans all keys of a pair, for the periodic comparison of
//! both sides, and the members of big keys that may differ.

use std::convert::Infallible;
use std::time::Duration;

use bytes::Bytes;
use cfgserver_io::lock;
use cfgserver_model::pools::is_relay_key;
use cfgserver_model::replies::parse_info;
use cfgserver_model::resp::{Reply, request};
use cfgserver_model::writes::MemberType;
use cfgserver_model::{DurationMs, InstanceInfo};
use cfgserver_relay::{DIGEST_SCRIPT, FillMode, MEMBER_TYPES, Relay, script_with_limits};
use tracing::error;

use super::RelayStopReason;
use super::primary::{BULK_REPLY_TIMEOUT, FIRST_CURSOR, PrimaryConnection, arg, bulks};
use super::relay::{RelaySession, SharedRelay};

/// SCAN page size for the background comparison.
pub(super) const COMPARED_KEYS: usize = 100;
/// SCAN page size for a comparison that an operator is waiting for.
pub(super) const HURRIED_KEYS: usize = 1_000;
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
pub(super) const SETTLE: Duration = Duration::from_millis(1_200);
/// Prefix of a digest that says nothing about the value.
pub(super) const OPAQUE: &[u8] = b"?";
/// Prefix of a digest that covers only the size of a big key.
const SIZE_ONLY: &[u8] = b"#";
/// Page size for the members of a big key.
const SCANNED_MEMBERS: usize = 1_000;
/// Minimum pause after the scan of a big key. Otherwise it is as long as the scan was.
const MEMBER_SCAN_PAUSE_MS: DurationMs = 1_000;
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Scans a pair's keys alongside a running relay, for the initial sync and for comparisons.
pub(super) struct KeyScanner<'a> {
    pub(super) session: &'a RelaySession<'a>,
    pub(super) shared: &'a SharedRelay,
    /// Index of the decider in the pair.
    pub(super) decider_index: usize,
}

/// Connections to the decider and to the follower.
pub(super) type PrimaryPair = [PrimaryConnection; 2];

impl KeyScanner<'_> {
    pub(super) async fn run(&self) -> Result<Infallible, RelayStopReason> {
        let (clock, mut wanted) = (self.session.keeper.clock, self.session.desired.clone());
        // Check for an initial sync only once: a relay decides that at startup.
        self.until(Relay::is_caught_up).await;
        if lock(&self.shared.relay).filling() != FillMode::No {
            Box::pin(self.fill()).await?;
        }
        let mut rest_ms = FIRST_COMPARE_DELAY_MS;
        loop {
            // Stop watching the suspect keys of a comparison that a new request has interrupted.
            lock(&self.shared.relay).watch(Vec::new());
            let done = lock(self.session.account).compared_order();
            _ = tokio::time::timeout(Duration::from_millis(rest_ms), wanted.wait_for(|pair| pair.compare > done)).await;
            let order = wanted.borrow().compare;
            let skipped = tokio::select! {
                compared = Box::pin(self.compare(order > done)) => compared?,
                _ = wanted.wait_for(|pair| pair.compare > order) => continue,
            };
            if let Some(skipped) = skipped {
                lock(self.session.account).record_comparison(order, skipped, clock.wall());
            }
            rest_ms = COMPARE_INTERVAL_MS;
        }
    }

    /// Lists the members of big keys for the relay, whenever it needs them.
    pub(super) async fn scan_big_keys(&self) -> Result<Infallible, RelayStopReason> {
        let clock = self.session.keeper.clock;
        loop {
            self.shared.member_scan.notified().await;
            let (scan, began_at) = (lock(&self.shared.relay).begin_member_scan(), clock.now());
            let Some((key, kind)) = scan else { continue };
            let has_same_type = Box::pin(self.scan_members(&key, kind)).await?;
            lock(&self.shared.relay).finish_member_scan(&key, has_same_type);
            self.shared.wakeup.notify_one();
            let pause_ms = clock.now().since(began_at).max(MEMBER_SCAN_PAUSE_MS);
            tokio::time::sleep(Duration::from_millis(pause_ms)).await;
        }
    }

    /// Returns `false` if the key has another type on the follower.
    async fn scan_members(&self, key: &Bytes, kind: MemberType) -> Result<bool, RelayStopReason> {
        let Some((_, _, command)) = MEMBER_TYPES.iter().find(|(its, ..)| *its == kind) else {
            return Ok(false);
        };
        let step = if kind == MemberType::Set { 1 } else { 2 };
        for (side, mut primary) in self.connect().await?.into_iter().enumerate().rev() {
            let mut cursor = Some(arg(FIRST_CURSOR));
            while let Some(from) = cursor {
                let (words, next) = match primary.scan(&[arg(command), key.clone()], &from, SCANNED_MEMBERS).await {
                    // If the decider's key has changed type, the relay finds out from its next request for members.
                    Err(RelayStopReason::Fault(why)) if why.contains("WRONGTYPE") => return Ok(side == 0),
                    page => page?,
                };
                self.until(|relay| relay.wants_members(key)).await;
                let names = words.iter().step_by(step).map(|name| Bytes::copy_from_slice(name));
                lock(&self.shared.relay).on_scanned_members(key, names.collect());
                self.shared.wakeup.notify_one();
                cursor = next;
            }
        }
        Ok(true)
    }

    pub(super) async fn until(&self, holds: impl Fn(&Relay) -> bool) {
        let mut pause = POLL_INTERVAL;
        while !holds(&lock(&self.shared.relay)) {
            tokio::time::sleep(pause).await;
            pause = (pause + pause / 8).min(SETTLE / 4);
        }
    }

    pub(super) async fn connect(&self) -> Result<PrimaryPair, RelayStopReason> {
        let connect = async |side| {
            let mut primary =
                PrimaryConnection::connect(self.session.pair, side, &self.session.keeper.config.tls).await?;
            // Comparing a key must not count as using it, or Redis would evict other keys instead.
            // Redis 7.0 rejects NO-TOUCH, which is ignored.
            let requests = [request(["CLIENT", "NO-TOUCH", "ON"])];
            let replies = primary.link.call(&requests, BULK_REPLY_TIMEOUT).await;
            replies.map_err(RelayStopReason::of(primary.address))?;
            Ok::<_, RelayStopReason>(primary)
        };
        Ok(tokio::try_join!(connect(self.decider_index), connect(1 - self.decider_index))?.into())
    }

    /// Compares all keys, and returns the number of those whose values could not be compared.
    /// Without a request, a cache is left alone if the comparison would count as a use of each key.
    /// A comparison also has no result if a side begins to evict meanwhile.
    async fn compare(&self, is_hurried: bool) -> Result<Option<u64>, RelayStopReason> {
        let count = if is_hurried { HURRIED_KEYS } else { COMPARED_KEYS };
        self.wait_for_turn(0, is_hurried).await;
        let (mut both, mut suspects, mut skipped) = (self.connect().await?, Vec::new(), 0);
        let infos = read_infos(&mut both).await?;
        if !is_hurried && infos.iter().any(|info| is_evicting(info) && !info.release.has_no_touch()) {
            return Ok(None);
        }
        let evicts = infos.each_ref().map(is_evicting);
        for side in 0..2 {
            let mut cursor = Some(arg(FIRST_CURSOR));
            while let Some(from) = cursor {
                self.until(Relay::is_caught_up).await;
                let (keys, next) = both[side].scan(&[arg("SCAN")], &from, count).await?;
                let differs = |[own, other]: [&Bytes; 2]| {
                    let is_evicted = own != other && (own.is_empty() && evicts[0] || other.is_empty() && evicts[1]);
                    let is_opaque = side == 0 && (own.starts_with(OPAQUE) || own.starts_with(SIZE_ONLY));
                    skipped += u64::from(is_evicted || is_opaque);
                    own != other && !is_evicted
                };
                suspects.extend(by_digests(&mut both, &keys, differs).await?);
                if suspects.len() >= SUSPECTS_MAX
                    && !self.look_again(&mut both, std::mem::take(&mut suspects), evicts).await?
                {
                    return Ok(None);
                }
                self.wait_for_turn(keys.len(), is_hurried).await;
                cursor = next;
            }
        }
        let is_valid = self.look_again(&mut both, suspects, evicts).await?;
        Ok(is_valid.then_some(skipped))
    }

    async fn wait_for_turn(&self, keys: usize, is_hurried: bool) {
        if is_hurried {
            return;
        }
        let keeper = self.session.keeper;
        let turn = {
            let mut next = lock(&keeper.joined.compares_at);
            *next = (*next).max(keeper.clock.now()).plus(PAGE_MS.max(keys as DurationMs * KEY_MS));
            *next
        };
        keeper.clock.sleep_until(turn).await;
    }

    /// Rechecks differing keys, most of which differ only because a write is in flight. Keys that
    /// still differ without any write are copied. That is no defect where a side `evicts`: a counter
    /// that it has evicted begins again there. Returns `false`, and copies nothing, if another side
    /// has begun to evict: the suspects then include its evicted keys.
    async fn look_again(
        &self,
        both: &mut PrimaryPair,
        mut suspects: Vec<Bytes>,
        evicts: [bool; 2],
    ) -> Result<bool, RelayStopReason> {
        if suspects.is_empty() {
            return Ok(true);
        }
        suspects.sort();
        suspects.dedup();
        lock(&self.shared.relay).watch(suspects.clone());
        self.shared.wakeup.notify_one();
        tokio::time::sleep(SETTLE).await;
        let still = by_digests(both, &suspects, |[own, other]| own != other).await?;
        if read_infos(both).await?.iter().zip(evicts).any(|(info, evicted)| is_evicting(info) && !evicted) {
            return Ok(false);
        }
        lock(&self.shared.relay).probe_follower_stream();
        self.shared.wakeup.notify_one();
        tokio::time::sleep(SETTLE).await;
        let defects = lock(&self.shared.relay).repair(still);
        self.shared.wakeup.notify_one();
        if !defects.is_empty() && evicts == [false; 2] {
            let RelaySession { keeper, pair, account, .. } = self.session;
            error!(target: "cfgserver::keeper", joined = pair.joined, server = pair.server, keys = defects.len(), "keys diverged for no known reason, copying them");
            lock(account).record_diverged_keys(&defects, &pair.server, keeper.clock.wall());
        }
        Ok(true)
    }
}

async fn read_infos([decider, follower]: &mut PrimaryPair) -> Result<[InstanceInfo; 2], RelayStopReason> {
    Ok([read_info(decider).await?, read_info(follower).await?])
}

async fn read_info(primary: &mut PrimaryConnection) -> Result<InstanceInfo, RelayStopReason> {
    let reply = primary.query(request(["INFO"]), BULK_REPLY_TIMEOUT).await?;
    parse_info(reply.as_text().unwrap_or_default().as_bytes()).map_err(|_| primary.unexpected_reply())
}

fn is_evicting(info: &InstanceInfo) -> bool {
    // Check memory too: a promoted replica's `evicted_keys` omits the evictions of its former primary.
    let is_full = info.memory.evicts && info.memory.limit > 0 && info.memory.used > info.memory.limit / 10 * 9;
    info.evicted_keys > 0 || is_full
}

/// Returns the keys for which `counts` accepts the digests from the decider and the follower. An
/// absent key has an empty digest.
pub(super) async fn by_digests(
    both: &mut PrimaryPair,
    keys: &[Bytes],
    mut counts: impl FnMut([&Bytes; 2]) -> bool,
) -> Result<Vec<Bytes>, RelayStopReason> {
    let keys = Vec::from_iter(keys.iter().filter(|key| !is_relay_key(key)).cloned());
    let [decider, follower] = both;
    let (own, others) = tokio::try_join!(digests(decider, &keys), digests(follower, &keys))?;
    let all = keys.into_iter().zip(own.iter().zip(&others));
    Ok(all.filter(|(_, (own, other))| counts([own, other])).map(|(key, _)| key).collect())
}

async fn digests(primary: &mut PrimaryConnection, keys: &[Bytes]) -> Result<Vec<Bytes>, RelayStopReason> {
    let first = script_with_limits(DIGEST_SCRIPT);
    let mut parts: Vec<(&[Bytes], Vec<Bytes>)> = keys.chunks(HURRIED_KEYS).map(|keys| (keys, Vec::new())).collect();
    // The script returns early when it has done too much work, so repeat it for the remaining keys.
    loop {
        let open: Vec<_> = parts.iter_mut().filter(|(keys, found)| found.len() < keys.len()).collect();
        if open.is_empty() {
            return Ok(parts.into_iter().flat_map(|(_, found)| found).collect());
        }
        let requests: Vec<_> = open.iter().map(|(keys, found)| [&first, &keys[found.len()..]].concat()).collect();
        for ((_, found), reply) in open.into_iter().zip(primary.call(&requests, BULK_REPLY_TIMEOUT).await?) {
            match reply {
                Reply::Array(digests) if !digests.is_empty() => found.extend(bulks(&digests)),
                _ => return Err(primary.unexpected_reply()),
            }
        }
    }
}
