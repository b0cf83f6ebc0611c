//! Moves keys with `MIGRATE`, and runs the preflight checks before each batch of slots.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use cfgserver_model::defects::{self, Mutation};
use cfgserver_model::replies::{missing_libraries, parse_libraries};
use cfgserver_model::resp::Reply;
use cfgserver_model::text::{count, data_size};
use cfgserver_model::{MigrationRate, SlotBatch, Slots};
use cfgserver_redis_cluster::{big_key_bytes, eviction_blocker, format_blocker, free_memory, memory_blocker};

use super::calls::{Database, SlotJobError, command_with_args, in_database, of_database, refusal, refused};
use super::kept_keys::{Fate, Portion, Urgency};
use super::key_counts::{SlotPart, count_keys};
use super::sizes::{KEYS_OF_SLOT, SizedKeys, sized_keys};
use super::slot_run::{JOB_MS, SlotRun};
use super::slot_views::{KeyCopy, SLOTS_AT_ONCE, SlotViews, named_key};
use crate::conversations::key_scan::portions;
use crate::conversations::{Fence, Request};

/// Maximum number of keys per `MIGRATE`; the next constant limits its bytes. Both nodes block their
/// clients while it runs.
const KEYS_AT_ONCE: usize = 100;
const BYTES_AT_ONCE: u64 = 1 << 20;
/// What is read of each key before it moves.
const READS: [&str; 2] = ["DUMP", "PTTL"];
/// Once this many keys of a slot conflict on both nodes, the slot is left to an operator without
/// checking the rest.
const DOUBLES_MAX: usize = 100;

/// Under a rate limit, one `MIGRATE` has the keys of so long, and one batch those of `BATCH_MS`.
const PORTION_MS: u64 = 100;
const BATCH_MS: u64 = 2_000;

/// The source and target of keys, as indexes of primaries, and their slot and database.
#[derive(Clone, Copy)]
struct KeyRoute {
    from: usize,
    to: usize,
    part: SlotPart,
    /// The source does not own the slot, so it serves a key only after `ASKING`.
    needs_asking: bool,
}

/// The slots of a batch that cannot move, and the reason.
type PinnedSlots = Option<(Slots, String)>;

impl SlotRun<'_> {
    /// Runs the preflight checks, and commits either the batch or the slots that cannot move. No
    /// slot is opened that could not be closed again.
    pub(super) async fn begin(&mut self, mut batch: SlotBatch) -> Result<(), SlotJobError> {
        let (Some(from), Some(to)) = self.ends_of(&batch) else {
            return Err(SlotJobError::Later("a shard has no primary".to_owned()));
        };
        if self.end_receivers().await? {
            return Ok(());
        }
        self.secure(from, to).await?;
        self.copy_functions(from, to).await?;
        let mut pinned = None;
        if !batch.is_atomic {
            batch.slots = self.list(from, &batch.slots).await?;
            pinned = self.with_big_keys();
        }
        if let Some((slots, why)) = pinned.or(self.with_strays(from, &batch.slots).await?) {
            return self.commit(|work| work.pin(&slots, why)).await;
        }
        if batch.is_atomic {
            return self.commit(|work| work.batch = Some(batch)).await;
        }
        let bytes = self.listed.values().flatten().map(|(_, bytes)| bytes).sum();
        self.reserve((from, to), bytes).await?;
        self.room.clear();
        self.try_out(from, to).await?;
        self.commit(|work| work.batch = Some(batch)).await?;
        self.continue_batch().await
    }

    /// Loads the source's function libraries that the target lacks. Fails if a library differs
    /// between them.
    async fn copy_functions(&mut self, from: usize, to: usize) -> Result<(), SlotJobError> {
        let mut libraries = Vec::new();
        for (address, answers) in [from, to].map(|place| self.primaries.nodes[place]) {
            let requests = Vec::from_iter(
                answers.instance_info.release.has_functions().then(|| command_with_args("FUNCTION LIST WITHCODE", [])),
            );
            let replies = self.calls.ask(address, &requests).await?;
            if let Some(why) = replies.iter().find_map(refusal) {
                return Err(refused(address, "FUNCTION LIST", why));
            }
            libraries.push(replies.iter().flat_map(parse_libraries).collect::<BTreeMap<_, _>>());
        }
        let [giver, taker] = [from, to].map(|place| self.primaries.nodes[place].0);
        let missing = missing_libraries(&libraries[0], &libraries[1]).map_err(|name| {
            SlotJobError::Fault(format!("{giver} and {taker} have different code for library {name}"))
        })?;
        for code in &missing {
            self.asked_at = self.calls.context.now();
            let replies = self.order(to, &[command_with_args("FUNCTION LOAD", [code])], Fence::ORDER_TIMEOUT).await?;
            if let Some(why) = replies.iter().find_map(refusal) {
                return Err(refused(taker, "FUNCTION LOAD", why));
            }
        }
        Ok(())
    }

    fn rate(&self) -> Option<MigrationRate> {
        let work = self.cluster.work.slots.as_ref()?;
        // Lift the limit once the work is ending: clients miss keys during a rollback, and wait for a cancellation.
        work.migration(self.cluster.config.migration).rate.filter(|_| work.ends.is_none())
    }

    /// Returns how many bytes the rate limit allows in this time.
    fn bytes_in(&self, ms: u64) -> u64 {
        self.rate().map_or(u64::MAX, |rate| rate.bytes_per_second().saturating_mul(ms) / 1_000)
    }

    /// Lists and measures the keys of the first slots, and returns those slots.
    async fn list(&mut self, from: usize, slots: &Slots) -> Result<Slots, SlotJobError> {
        let (address, slots) = (self.primaries.nodes[from].0, slots.lowest(SLOTS_AT_ONCE));
        let counts = count_keys(self.calls, address, &slots).await?.0;
        self.listed = sized_keys(self.calls, address, &first_keys(counts.clone())).await?;
        let (bytes_max, mut bytes) = (self.bytes_in(BATCH_MS), 0);
        self.listed.retain(|_, keys| {
            let is_first = bytes == 0;
            bytes += keys.iter().map(|(_, bytes)| bytes).sum::<u64>();
            is_first || bytes <= bytes_max
        });
        let last = self.listed.keys().next_back().map(|(slot, _)| *slot);
        let end = counts.keys().map(|(slot, _)| *slot).find(|slot| Some(*slot) > last);
        Ok(Slots::of(slots.iter().take_while(|slot| end.is_none_or(|end| *slot < end))))
    }

    fn big_key(&self, part: SlotPart, keys: &[(Bytes, u64)]) -> Option<String> {
        let (key, bytes) = keys.iter().find(|(_, bytes)| *bytes > big_key_bytes(self.picture))?;
        let (key, size) = (named_key(key, part), data_size(*bytes));
        Some(format!("{key} is {size} and would block both nodes"))
    }

    fn with_big_keys(&self) -> PinnedSlots {
        let mut listed = self.listed.iter();
        listed.find_map(|(part, keys)| Some((Slots::of([part.0]), self.big_key(*part, keys)?)))
    }

    /// Checks that a target can take so many more bytes without evicting keys. Its memory is read
    /// again before half of what was free is used. Open slots go on if the source could not load
    /// their keys again: there was room for them when they were opened.
    async fn reserve(&mut self, (from, to): (usize, usize), bytes: u64) -> Result<(), SlotJobError> {
        let (batch, [source, (address, known)]) = (self.batch(), [from, to].map(|place| self.primaries.nodes[place]));
        let is_one_way =
            || !batch.slots.is_empty() && format_blocker(self.picture, (address, known), source, []).is_some();
        if known.instance_info.memory.limit == 0 || batch.turns_back || is_one_way() {
            return Ok(());
        }
        if let Some(left) = self.room.get(&to).and_then(|room| room.checked_sub(bytes)) {
            self.room.insert(to, left);
            return Ok(());
        }
        let info = self.calls.info(address).await?;
        let evicts = eviction_blocker(address, batch.evicted_keys.unwrap_or(known.instance_info.evicted_keys), &info);
        if let Some(why) = evicts.or_else(|| memory_blocker(address, &info, bytes.max(BYTES_AT_ONCE / 4))) {
            return Err(SlotJobError::TurnBack(why));
        }
        let half = free_memory(&info).map_or(u64::MAX, |free| free / 2);
        self.room.insert(to, half.saturating_sub(bytes));
        Ok(())
    }

    /// Waits until the rate limit allows so many bytes. Returns `false` if that takes longer than a job may.
    async fn pace(&self, bytes: u64) -> bool {
        let Some(rate) = self.rate() else { return true };
        let signed = |bytes: u64| i64::try_from(bytes).unwrap_or(i64::MAX);
        let (now, (ahead, at)) = (self.calls.context.now(), *self.calls.kept.sent_ahead());
        // Catch up on time spent in other steps, but by at most one portion, to avoid a burst.
        let ahead = ahead.saturating_sub(signed(self.bytes_in(now.since(at)))).max(-signed(self.bytes_in(PORTION_MS)));
        let wait_ms = rate.ms_for(u64::try_from(ahead).unwrap_or(0));
        let is_due = wait_ms <= JOB_MS;
        *self.calls.kept.sent_ahead() = (ahead.saturating_add(if is_due { signed(bytes) } else { 0 }), now);
        if wait_ms > 0 {
            self.calls.sleep(wait_ms.min(JOB_MS)).await;
        }
        is_due
    }

    /// Finds slots with stray keys on a node other than the owner. A move would expose or delete
    /// those keys.
    async fn with_strays(&self, owner: usize, slots: &Slots) -> Result<PinnedSlots, SlotJobError> {
        for (_, (address, _)) in self.primaries.nodes.iter().enumerate().filter(|(at, _)| *at != owner) {
            let counts = count_keys(self.calls, *address, slots).await?;
            if let Some(slot) = counts.slots().first() {
                let keys = count(counts.of_slot(slot), "key");
                let why = format!("{address} has {keys} in slot {slot}, which it does not own");
                return Ok(Some((counts.slots(), why)));
            }
        }
        Ok(None)
    }

    /// Dry run: migrates a copy of one key before the target imports the slot. The reply is a
    /// redirection only if connectivity, credentials and all permissions are correct.
    async fn try_out(&mut self, from: usize, to: usize) -> Result<(), SlotJobError> {
        let keys = self.listed.iter().flat_map(|((_, database), keys)| keys.iter().map(move |key| (*database, key)));
        let smallest = keys.min_by_key(|(_, (_, bytes))| *bytes);
        let none = (0, Bytes::from_static(b"cfgserver:no-such-key"));
        let (database, key) = smallest.map_or(none, |(database, (key, _))| (database, key.clone()));
        self.asked_at = self.calls.context.now();
        let mut requests = Vec::from(READS.map(|command| command_with_args(command, [&key])));
        requests.push(self.migrate_request((from, to), database, "COPY", &[key]));
        let replies = self.order_in((from, database), requests, self.migrate_timeout()).await?;
        let is_fault = |why: &&str| !why.contains("MOVED ") && !why.starts_with("ASK ");
        replies.iter().filter_map(refusal).find(is_fault).map_or(Ok(()), |why| Err(self.fault(from, to, why)))
    }

    /// Moves keys with one `MIGRATE`, keeps their values, and returns its error reply, if any. Two are never pipelined: each one blocks
    /// on an unreachable target, and the source must not be marked as failed.
    async fn migrate(&self, route: KeyRoute, option: &str, keys: &[Bytes]) -> Result<Option<String>, SlotJobError> {
        let KeyRoute { from, to, part, needs_asking } = route;
        let [(_, source), (_, target)] = [from, to].map(|place| self.primaries.nodes[place]);
        self.secure_if(from, to, Urgency::Sending).await?;
        let mut requests = Vec::with_capacity(2 * keys.len() + 3);
        for key in keys {
            for command in READS {
                if needs_asking {
                    requests.push(command_with_args("ASKING", []));
                }
                requests.push(vec![command.into(), key.clone()]);
            }
        }
        let count = command_with_args(&format!("CLUSTER COUNTKEYSINSLOT {}", part.0), []);
        requests.extend([count.clone(), self.migrate_request((from, to), part.1, option, keys), count]);
        let sent = self.order_in((from, part.1), requests, self.migrate_timeout()).await;
        let outcome = async { self.read_fates(route, keys, &sent?).await }.await;
        let (fates, fault) = match outcome {
            Ok((fates, fault)) => (fates, Ok(fault)),
            Err(error) => (keys.iter().map(|key| (key.clone(), Fate::Unknown)).collect(), Err(error)),
        };
        let source = (source.view.id.clone(), source.instance_info.run_id.clone());
        self.calls.kept.keys().keep(&target.view.id, Portion { source, part, keys: fates });
        fault
    }

    /// Reads from the replies to [`Self::migrate`] what became of each key, and the error of `MIGRATE`.
    async fn read_fates(
        &self,
        route: KeyRoute,
        keys: &[Bytes],
        replies: &[Reply],
    ) -> Result<(Vec<(Bytes, Fate)>, Option<String>), SlotJobError> {
        let (address, source) = self.primaries.nodes[route.from];
        let [reads @ .., before, migrated, after] = replies else {
            return Err(refused(address, "MIGRATE", "invalid reply"));
        };
        let fault = refusal(migrated).map(str::to_owned);
        let left = match fault {
            None => BTreeSet::new(),
            // Asking later would take a key that a client has deleted meanwhile for one that has moved.
            Some(_) if before == after => keys.iter().cloned().collect(),
            Some(_) => self.keys_left(route.from, route.part, keys).await?,
        };
        let is_right = self.batch().source.as_ref() == Some(&source.instance_info.run_id);
        let now = self.calls.context.now();
        let mut fates = Vec::with_capacity(keys.len());
        for (key, own) in keys.iter().zip(reads.chunks(reads.len() / keys.len().max(1))) {
            let fate = match own {
                // A key that was gone before may have been created on the target since.
                _ if left.contains(key) && is_right && own.iter().any(|reply| matches!(reply, Reply::Bulk(_))) => {
                    Fate::Stayed
                }
                _ if left.contains(key) => continue,
                [Reply::Bulk(dump), Reply::Integer(ttl_ms @ -1..)]
                | [_, Reply::Bulk(dump), _, Reply::Integer(ttl_ms @ -1..)] => {
                    Fate::Moved { dump: dump.clone(), expires: u64::try_from(*ttl_ms).ok().map(|ms| now.plus(ms)) }
                }
                [.., Reply::Error(why)] | [Reply::Error(why), _] if !why.starts_with("ASK ") => Fate::Unknown,
                // The key has expired or was deleted since it was listed.
                _ => continue,
            };
            fates.push((key.clone(), fate));
        }
        Ok((fates, fault))
    }

    /// Returns how long `MIGRATE` may wait for the target.
    fn target_timeout_ms(&self) -> u64 {
        (self.picture.node_timeout_ms / 2).clamp(500, 10_000)
    }

    /// Returns how long the leader waits for a `MIGRATE`, which then continues on the node. That is less than the node timeout: if the
    /// source has died, its replicas must be paused before they elect a new primary.
    fn migrate_timeout(&self) -> Duration {
        Duration::from_millis(self.target_timeout_ms() * 3 / 2)
    }

    fn migrate_request(&self, (from, to): (usize, usize), database: Database, option: &str, keys: &[Bytes]) -> Request {
        let timeout_ms = self.target_timeout_ms();
        let [(_, source), (address, target)] = [from, to].map(|place| self.primaries.nodes[place]);
        let login = self.calls.login(address);
        let port = source.migration_port(target, self.calls.config.tls).unwrap_or(address.port);
        let mut request: Request =
            command_with_args(&format!("MIGRATE {} {port}  {database} {timeout_ms}", address.ip), []);
        let secrets = match (login.user.as_str(), login.password.as_str()) {
            ("", "") => vec![],
            ("", password) => vec!["AUTH", password],
            (user, password) => vec!["AUTH2", user, password],
        };
        let rest = Some(option).filter(|option| !option.is_empty()).into_iter().chain(secrets);
        request.extend(rest.map(|word| Bytes::copy_from_slice(word.as_bytes())));
        request.extend(command_with_args("KEYS", keys));
        request
    }

    /// Sends orders about keys of a database, and returns their replies.
    async fn order_in(
        &self,
        (place, database): (usize, Database),
        requests: Vec<Request>,
        limit: Duration,
    ) -> Result<Vec<Reply>, SlotJobError> {
        let replies = self.order(place, &in_database(database, requests), limit).await?;
        of_database(self.primaries.nodes[place].0, database, &replies).map(<[Reply]>::to_vec)
    }

    fn fault(&self, from: usize, to: usize, why: &str) -> SlotJobError {
        let [giver, taker] = [from, to].map(|place| self.primaries.nodes[place].0);
        // Retry after an I/O error: a target that has just died takes up to two node timeouts to show in the snapshot.
        let may_be_dead = why.starts_with("IOERR") && self.waited_ms < 2 * self.picture.node_timeout_ms;
        match refused(giver, &format!("MIGRATE to {taker}"), why) {
            stop if may_be_dead && self.batch().slots.is_empty() => SlotJobError::Later(stop.to_string()),
            stop => stop,
        }
    }

    /// Migrates the keys of these slots, each given as `(slot, from, to)`, until the job's time
    /// budget is used up.
    pub(super) async fn migrate_keys(
        &mut self,
        carries: &[(u16, usize, usize)],
        views: &SlotViews,
    ) -> Result<(), SlotJobError> {
        let Some(&(_, from, _)) = carries.first() else {
            return Ok(());
        };
        let ways = carries.iter().filter(|(_, other, _)| *other == from);
        let ways = BTreeMap::from_iter(ways.map(|(slot, _, to)| (*slot, *to)));
        let mut listed = std::mem::take(&mut self.listed);
        listed.retain(|(slot, _), _| ways.contains_key(slot));
        if listed.is_empty() {
            let mut counts = views.counts[from].0.clone();
            counts.retain(|(slot, _), _| ways.contains_key(slot));
            listed = sized_keys(self.calls, self.primaries.nodes[from].0, &first_keys(counts)).await?;
        }
        let moved = self.migrate_listed(listed, (from, &ways), views).await;
        // Keys that stayed kept for long could be put back after a client has deleted them.
        if moved.is_ok() {
            for to in BTreeSet::from_iter(ways.values()) {
                self.secure_if(from, *to, Urgency::Pausing).await?;
            }
        }
        moved
    }

    /// Migrates listed keys from one primary to the target of each slot.
    async fn migrate_listed(
        &mut self,
        listed: SizedKeys,
        (from, ways): (usize, &BTreeMap<u16, usize>),
        views: &SlotViews,
    ) -> Result<(), SlotJobError> {
        let began = self.calls.context.now();
        for (part, keys) in listed {
            let to = ways[&part.0];
            let needs_asking = views.slots.iter().any(|(slot, nodes)| *slot == part.0 && nodes[from].imports);
            let route = KeyRoute { from, to, part, needs_asking };
            let nodes = &self.primaries.nodes;
            self.doubles.clear();
            let unfit =
                || format_blocker(self.picture, nodes[from], nodes[to], []).filter(|_| !self.batch().turns_back);
            if let Some(why) = self.big_key(part, &keys).or_else(unfit) {
                return Err(SlotJobError::TurnBack(why));
            }
            for (some, bytes) in portions(&keys, KEYS_AT_ONCE, BYTES_AT_ONCE.min(self.bytes_in(PORTION_MS))) {
                if self.rate().is_some() {
                    self.secure_if(from, to, Urgency::Pausing).await?;
                }
                let context = self.calls.context;
                if !self.pace(bytes).await || !context.state().allows_orders(&self.cluster, context.times().wall) {
                    return Ok(());
                }
                self.reserve((from, to), bytes).await?;
                // Old replies must not stop a MIGRATE: the MIGRATING and IMPORTING states already protect the keys.
                self.asked_at = self.calls.context.now();
                match self.migrate(route, "", &some).await? {
                    Some(why) if why.contains("BUSYKEY") => self.settle_doubles(route, &some).await?,
                    Some(why) => return Err(self.fault(from, to, &why)),
                    None => {}
                }
                if self.calls.context.now().since(began) >= JOB_MS {
                    return Ok(());
                }
            }
            self.note_doubles(part, keys.len());
        }
        Ok(())
    }

    /// Marks a slot as stuck open once only conflicting keys remain in it, or too many conflict.
    fn note_doubles(&mut self, part: SlotPart, listed: usize) {
        let doubles = std::mem::take(&mut self.doubles);
        if doubles.len() >= listed.clamp(1, DOUBLES_MAX) {
            let why = format!("{} exists on two nodes with different values", named_key(&doubles[0], part));
            self.stuck.insert(part.0, why);
        }
    }

    /// Handles a `BUSYKEY` reply: some of these keys exist on both nodes, and the others have
    /// moved. A copy is overwritten only if it is identical or known to be the wrong one.
    async fn settle_doubles(&mut self, route: KeyRoute, keys: &[Bytes]) -> Result<(), SlotJobError> {
        let KeyRoute { from, to, part: (_, database), .. } = route;
        let (batch, [(giver, of_giver), (taker, _)]) =
            (self.batch(), [from, to].map(|place| self.primaries.nodes[place]));
        let is_right = batch.source.as_ref() == Some(&of_giver.instance_info.run_id) || batch.keep == Some(giver);
        for key in keys {
            let Some(own) = KeyCopy::read(self.calls, (giver, database), key).await? else {
                continue;
            };
            let Some(other) = KeyCopy::read(self.calls, (taker, database), key).await? else {
                continue;
            };
            self.asked_at = self.calls.context.now();
            let fault = if is_right || own.is_same(&other) || defects::is_on(Mutation::DoubleKeyReplaced) {
                self.migrate(route, "REPLACE", std::slice::from_ref(key)).await?
            } else if batch.keep == Some(taker) {
                let requests = [command_with_args("ASKING", []), command_with_args("UNLINK", [key])];
                let replies = self.order_in((from, database), requests.into(), Fence::ORDER_TIMEOUT).await?;
                replies.iter().find_map(refusal).map(str::to_owned)
            } else {
                self.doubles.push(key.clone());
                None
            };
            fault.map_or(Ok(()), |why| Err(self.fault(from, to, &why)))?;
        }
        Ok(())
    }
}

/// Keeps the leading parts whose keys fit into one listing, and always at least one.
fn first_keys(counts: BTreeMap<SlotPart, u64>) -> Vec<(SlotPart, u64)> {
    let mut sum = 0;
    let counts = counts.into_iter().map(|(part, keys)| (part, keys.min(KEYS_OF_SLOT)));
    let fits = |(_, keys): &(SlotPart, u64)| {
        sum += keys;
        sum <= KEYS_OF_SLOT
    };
    counts.take_while(fits).collect()
}
