//! Moves keys with `MIGRATE`, and runs the preflight checks before each batch of slots.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use cfgserver_failover::detection::parse_libraries;
use cfgserver_model::defects::{self, Mutation};
use cfgserver_model::text::{count, data_size};
use cfgserver_model::{SlotBatch, Slots};
use cfgserver_redis_cluster::big_key_bytes;

use super::calls::{SlotJobError, command_with_args, refusal, refused};
use super::sizes::{KEYS_OF_SLOT, count_keys, sized_keys};
use super::slot_run::{JOB_MS, SlotRun};
use super::slot_views::{KeyCopy, SLOTS_AT_ONCE, SlotViews, shown};
use crate::conversations::{Fence, Request};

/// Maximum number of keys per `MIGRATE`; the next constant limits its bytes. Both nodes block their
/// clients while it runs.
const KEYS_AT_ONCE: usize = 100;
const BYTES_AT_ONCE: u64 = 1 << 20;
/// Once this many keys of a slot conflict on both nodes, the slot is left to an operator without
/// checking the rest.
const DOUBLES_MAX: usize = 100;

/// The slots of a batch that cannot move, and the reason.
type PinnedSlots = Option<(Slots, String)>;

impl SlotRun<'_> {
    /// Runs the preflight checks, and commits either the batch or the slots that cannot move. No
    /// slot is opened that could not be closed again.
    pub(super) async fn begin(&mut self, mut batch: SlotBatch) -> Result<(), SlotJobError> {
        let (Some(from), Some(to)) = self.ends_of(&batch) else {
            return Err(SlotJobError::Later("a shard has no primary".to_owned()));
        };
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
                answers
                    .instance_info
                    .release
                    .has_functions()
                    .then(|| command_with_args("FUNCTION LIST WITHCODE", [])),
            );
            let replies = self.calls.ask(address, &requests).await?;
            if let Some(why) = replies.iter().find_map(refusal) {
                return Err(refused(address, "FUNCTION LIST", why));
            }
            libraries.push(BTreeMap::from_iter(replies.iter().flat_map(parse_libraries)));
        }
        let [giver, taker] = [from, to].map(|place| self.primaries.nodes[place].0);
        for (name, code) in &libraries[0] {
            match libraries[1].get(name) {
                Some(own) if own == code => continue,
                Some(_) => {
                    return Err(SlotJobError::Fault(format!(
                        "{giver} and {taker} have different code in the library {name}"
                    )));
                }
                None => self.asked_at = self.calls.context.now(),
            }
            let replies = self
                .order(to, &[command_with_args("FUNCTION LOAD", [code])], Fence::ORDER_TIMEOUT)
                .await?;
            if let Some(why) = replies.iter().find_map(refusal) {
                return Err(refused(taker, "FUNCTION LOAD", why));
            }
        }
        Ok(())
    }

    /// Lists and measures the keys of the first slots, and returns those slots.
    async fn list(&mut self, from: usize, slots: &Slots) -> Result<Slots, SlotJobError> {
        let address = self.primaries.nodes[from].0;
        let counts = count_keys(self.calls, address, &slots.lowest(SLOTS_AT_ONCE)).await;
        let counts = first_keys(counts?);
        let wanted = Vec::from_iter(counts.iter().copied().filter(|(_, keys)| *keys > 0));
        self.listed = sized_keys(self.calls, address, &wanted).await?;
        Ok(Slots::of(counts.into_iter().map(|(slot, _)| slot)))
    }

    fn big_key(&self, slot: u16, keys: &[(Bytes, u64)]) -> Option<String> {
        let (key, bytes) = keys.iter().find(|(_, bytes)| *bytes > big_key_bytes(self.picture))?;
        let (key, size) = (shown(key), data_size(*bytes));
        Some(format!(
            "key {key} of slot {slot} has {size}, and would block both nodes"
        ))
    }

    fn with_big_keys(&self) -> PinnedSlots {
        let mut listed = self.listed.iter();
        listed.find_map(|(slot, keys)| Some((Slots::of([*slot]), self.big_key(*slot, keys)?)))
    }

    /// Finds slots with stray keys on a node other than the owner. A move would expose or delete
    /// those keys.
    async fn with_strays(&self, owner: usize, slots: &Slots) -> Result<PinnedSlots, SlotJobError> {
        for (_, (address, _)) in self.primaries.nodes.iter().enumerate().filter(|(at, _)| *at != owner) {
            let mut counts = count_keys(self.calls, *address, slots).await?;
            counts.retain(|(_, keys)| *keys > 0);
            if let Some((slot, keys)) = counts.first() {
                let why = format!(
                    "{address} has {} of slot {slot}, which it does not own",
                    count(*keys, "key")
                );
                return Ok(Some((Slots::of(counts.iter().map(|(slot, _)| *slot)), why)));
            }
        }
        Ok(None)
    }

    /// Dry run: migrates a copy of one key before the target imports the slot. The reply is a
    /// redirection only if connectivity, credentials and all permissions are correct.
    async fn try_out(&mut self, from: usize, to: usize) -> Result<(), SlotJobError> {
        let smallest = self.listed.values().flatten().min_by_key(|(_, bytes)| *bytes);
        let key = smallest.map_or(Bytes::from_static(b"cfgserver:no-such-key"), |(key, _)| key.clone());
        self.asked_at = self.calls.context.now();
        let reply = self.migrate(from, to, "COPY", &[key]).await?;
        let is_fault = |why: &String| !why.contains("MOVED ") && !why.starts_with("ASK ");
        reply
            .filter(is_fault)
            .map_or(Ok(()), |why| Err(self.fault(from, to, &why)))
    }

    /// Sends one `MIGRATE` and returns its error reply, if any. Never pipelined: each one blocks on
    /// an unreachable target, and the source must not be marked as failed.
    async fn migrate(
        &self,
        from: usize,
        to: usize,
        option: &str,
        keys: &[Bytes],
    ) -> Result<Option<String>, SlotJobError> {
        let timeout_ms = (self.picture.node_timeout_ms / 2).clamp(500, 10_000);
        let login = self.calls.login(self.primaries.nodes[to].0);
        let mut request: Request = command_with_args(
            &format!("MIGRATE {} {}  0 {timeout_ms}", login.address.ip, login.address.port),
            [],
        );
        let secrets = match (login.user.as_str(), login.password.as_str()) {
            ("", "") => vec![],
            ("", password) => vec!["AUTH", password],
            (user, password) => vec!["AUTH2", user, password],
        };
        let rest = Some(option)
            .filter(|option| !option.is_empty())
            .into_iter()
            .chain(secrets);
        request.extend(rest.map(|word| Bytes::copy_from_slice(word.as_bytes())));
        request.extend(command_with_args("KEYS", keys));
        let replies = self
            .order(from, &[request], Duration::from_millis(4 * timeout_ms))
            .await?;
        Ok(replies.iter().find_map(refusal).map(str::to_owned))
    }

    fn fault(&self, from: usize, to: usize, why: &str) -> SlotJobError {
        let [giver, taker] = [from, to].map(|place| self.primaries.nodes[place].0);
        // A taker that has just died shows in the picture within two timeouts.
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
        listed.retain(|slot, _| ways.contains_key(slot));
        if listed.is_empty() {
            let counts = views.slots.iter().filter(|(slot, _)| ways.contains_key(slot));
            let wanted = first_keys(counts.map(|(slot, nodes)| (*slot, nodes[from].keys)).collect());
            listed = sized_keys(self.calls, self.primaries.nodes[from].0, &wanted).await?;
        }
        let began = self.calls.context.now();
        for (slot, keys) in listed {
            self.doubles.clear();
            if let Some(why) = self.big_key(slot, &keys) {
                return Err(SlotJobError::Fault(why));
            }
            for some in portions(&keys) {
                // The marks on both nodes guard a key, not the age of the answers.
                self.asked_at = self.calls.context.now();
                match self.migrate(from, ways[&slot], "", &some).await? {
                    Some(why) if why.contains("BUSYKEY") => self.settle_doubles(from, ways[&slot], &some).await?,
                    Some(why) => return Err(self.fault(from, ways[&slot], &why)),
                    None => {}
                }
                if self.calls.context.now().since(began) >= JOB_MS {
                    return Ok(());
                }
            }
            self.note_doubles(slot, keys.len());
        }
        Ok(())
    }

    /// Marks a slot as stuck open once only conflicting keys remain in it, or too many conflict.
    fn note_doubles(&mut self, slot: u16, listed: usize) {
        let doubles = std::mem::take(&mut self.doubles);
        if doubles.len() >= listed.clamp(1, DOUBLES_MAX) {
            let why = format!(
                "key {} of slot {slot} is on two nodes, with different values",
                shown(&doubles[0])
            );
            self.stuck.insert(slot, why);
        }
    }

    /// Handles a `BUSYKEY` reply: some of these keys exist on both nodes, and the others have
    /// moved. A copy is overwritten only if it is identical or known to be the wrong one.
    async fn settle_doubles(&mut self, from: usize, to: usize, keys: &[Bytes]) -> Result<(), SlotJobError> {
        let (batch, [(giver, of_giver), (taker, _)]) =
            (self.batch(), [from, to].map(|place| self.primaries.nodes[place]));
        let is_right = batch.source.as_ref() == Some(&of_giver.instance_info.run_id) || batch.keep == Some(giver);
        for key in keys {
            let Some(own) = KeyCopy::read(self.calls, giver, key).await? else {
                continue;
            };
            let Some(other) = KeyCopy::read(self.calls, taker, key).await? else {
                continue;
            };
            self.asked_at = self.calls.context.now();
            let fault = if is_right || own.is_same(&other) || defects::is_on(Mutation::DoubleKeyReplaced) {
                self.migrate(from, to, "REPLACE", std::slice::from_ref(key)).await?
            } else if batch.keep == Some(taker) {
                let requests = [command_with_args("ASKING", []), command_with_args("UNLINK", [key])];
                let replies = self.order(from, &requests, Fence::ORDER_TIMEOUT).await?;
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

/// Keeps the leading slots whose keys fit into one listing, and always at least one.
fn first_keys(mut counts: Vec<(u16, u64)>) -> Vec<(u16, u64)> {
    let mut sum = 0;
    counts.retain_mut(|(_, keys)| {
        let is_first = sum == 0;
        *keys = (*keys).min(KEYS_OF_SLOT);
        sum += *keys;
        is_first || sum <= KEYS_OF_SLOT
    });
    counts
}

/// Splits keys into `MIGRATE` batches, bounded by count and bytes.
fn portions(keys: &[(Bytes, u64)]) -> Vec<Vec<Bytes>> {
    let (mut portions, mut sum) = (Vec::<Vec<Bytes>>::new(), 0);
    for (key, bytes) in keys {
        match portions.last_mut() {
            Some(last) if last.len() < KEYS_AT_ONCE && sum + bytes <= BYTES_AT_ONCE => last.push(key.clone()),
            _ => {
                portions.push(vec![key.clone()]);
                sum = 0;
            }
        }
        sum += bytes;
    }
    portions
}
