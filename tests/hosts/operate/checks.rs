//! What must hold after each step, as clients see it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use cfgserver_test_support::checkers::writes::{Outcome, Write};
use cfgserver_test_support::client::Value;

use super::clients::Clients;
use super::complaints::complaint_of;
use super::design::SPLIT_POOL;
use super::fleet::{Fleet, Group};
use super::losses::Losses;
use super::run::{Excuses, REPLICATED_MS, Run};
use super::shards::Shards;
use super::{joined, remedies};
use crate::moment::{last, ms, within};
use crate::operate::clients::Glance;
use crate::writer::numbers_held;

/// Long after everything should be well again, also on a machine that does other things.
const WELL: Duration = Duration::from_secs(120);
const EQUAL: Duration = Duration::from_secs(40);
/// A node looks at an instance that seems well every ten seconds: so long the status may not know of a refusal.
const KNOWN_MS: u64 = 15_000;
/// For so long clients of a proxy may have errors while the status is OK.
const PROXY_ERRORS_MS: u64 = super::fleet::DOWN_AFTER_MS + 5_000;
/// A client of a proxy reaches every shard within this time, one timeout included.
const ERROR_GAP_MS: u64 = 2_000;
/// How far back writes are looked at again that were there before.
const AGAIN_MS: u64 = 20_000;
const PATIENCE: Duration = Duration::from_secs(10);
/// All is well if it still is after so long.
const STILL_MS: u64 = 250;
/// A word of each violation that means lost data.
pub(crate) const MISSING: &str = "missing";

/// What a step may cost.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// Planned work: no acknowledged write.
    Planned,
    /// A misfortune: what no replica had confirmed.
    Accident,
}

#[derive(Default)]
pub(crate) struct Judge {
    /// Writes up to this time were looked at.
    looked: u64,
    /// What is known to be lost, by the name of the group or proxy.
    gone: BTreeMap<String, BTreeSet<u32>>,
    /// Keys of the other half that are back since a power cut: no proxy asks for them there.
    undeleted: BTreeSet<String>,
    losses: Losses,
    /// The sum of the counters in joined pools, and the increments that may still arrive.
    sum: (u64, u64),
    /// Status pictures that are too new to be judged.
    glances: Vec<Glance>,
}

impl Judge {
    /// Waits until all is well, and compares everything since the last call. Returns what was lost; other violations go to the run.
    pub(crate) fn judge(&mut self, run: &mut Run, kind: Kind) -> Vec<String> {
        if let Err(complaint) = settle(run) {
            let status = run.fleet.command(&["status", "--full"]).said();
            run.violate(format!("not all is well after {WELL:?}: {complaint}; the status: {status}"));
        }
        if let Some(text) = self.dishonest(&run.fleet, &run.clients) {
            run.violate(text);
        }
        let excuses = std::mem::take(&mut run.books);
        let mut lost = self.lost(&run.fleet, &run.clients, kind, &excuses);
        lost.extend(self.on_two_servers(&run.fleet, &excuses));
        lost.extend(self.in_joined_pools(run, &excuses));
        lost
    }

    /// Checks the confirmed writes of the whole run in groups that protect them, except those whose loss a round has excused.
    pub(crate) fn lost_confirmed(&self, fleet: &Fleet, clients: &Clients) -> Vec<String> {
        let protected = (0..fleet.groups.len()).filter(|place| fleet.protects_writes(*place));
        let violation = |place: usize| {
            let group = &fleet.groups[place];
            let mut writes = clients.books[place].as_ref()?.read().since(0).to_vec();
            writes.retain(|write| write.outcome == Outcome::Confirmed);
            if writes.is_empty() {
                return Some(format!("{}: no write was ever confirmed", group.name));
            }
            let Some(missing) = missing(fleet, group, &writes) else {
                return Some(format!("{}: its primary cannot be read", group.name));
            };
            let gone = self.gone.get(&group.name);
            let is_new = |write: &&Write| gone.is_none_or(|gone| !gone.contains(&write.number));
            complain(&group.name, &Vec::from_iter(missing.iter().filter(is_new)))
        };
        protected.filter_map(violation).collect()
    }

    /// Both regions become equal while clients wait. No increment counts twice, and none is lost without an excuse.
    fn in_joined_pools(&mut self, run: &Run, excuses: &Excuses) -> Option<String> {
        let ledgers = run.clients.ledgers.iter();
        let mut ledgers = Vec::from_iter(ledgers.map(|ledger| ledger.lock().unwrap()));
        let (mut acknowledged, mut unknown) = (0, 0);
        let mut online = BTreeMap::new();
        let may_lose = excuses.may_lose_increments || !excuses.stranded.is_empty();
        for ledger in &mut ledgers {
            let done = std::mem::take(&mut **ledger);
            online.extend(done.online.into_iter().filter(|_| !may_lose));
            (acknowledged, unknown) = (acknowledged + done.acknowledged, unknown + done.unknown);
        }
        let mut found = Err(String::new());
        if excuses.is_flushed {
            self.sum.0 = 0;
        }
        let least = self.sum.0 + if may_lose { 0 } else { acknowledged };
        ledgers.first()?;
        // Another step may have taken the keeper's disk, or the primary that had just received them.
        let stranded = if excuses.may_lose_increments { &[][..] } else { &excuses.stranded };
        within(EQUAL, || {
            found = joined::check_stranded(&run.fleet, stranded).and_then(|()| joined::equal_sum(&run.fleet, &online));
            found.as_ref().ok().filter(|sum| **sum >= least).map(drop)
        });
        let sum = match found {
            Ok(sum) => sum,
            Err(why) => {
                return Some(format!(
                    "{}: {why}; {}",
                    joined::NAME,
                    run.fleet.command(&["joined", joined::NAME]).said()
                ));
            }
        };
        let (before, most) = (self.sum.0, self.sum.0 + self.sum.1 + acknowledged + unknown);
        self.sum = (sum, most.saturating_sub(sum).min(unknown));
        if sum < before + acknowledged {
            println!("    {}: {} of {acknowledged} increments are lost", joined::NAME, before + acknowledged - sum);
        }
        let is_wrong = if sum < least { MISSING } else { "doubled" };
        (!(least..=most).contains(&sum))
            .then(|| format!("{}: increments are {is_wrong}: the sum is {sum}, not {least} to {most}", joined::NAME))
    }

    /// The status must not say OK while clients fail, and must name the groups whose clients do.
    fn dishonest(&mut self, fleet: &Fleet, clients: &Clients) -> Option<String> {
        self.glances.extend(clients.take_glances());
        let glances = std::mem::take(&mut self.glances);
        for (group, book) in fleet.groups.iter().zip(&clients.books) {
            let Some(book) = book else { continue };
            let pages = book.read();
            let fails = |glance: &&Glance| {
                let since = pages.fails_since(glance.at);
                since.is_some_and(|since| since + KNOWN_MS < glance.at)
            };
            if let Some(glance) = glances.iter().filter(fails).find(|glance| !glance.names(&group.name)) {
                return Some(format!(
                    "clients of {} fail at {} ms ({}), and {} does not say why: {}",
                    group.name,
                    glance.at,
                    pages.error(),
                    glance.node,
                    glance.problems()
                ));
            }
        }
        for (door, book) in &clients.doors {
            let pages = book.read();
            let fails = |glance: &&Glance| {
                let since = pages.has_errors_since(glance.at, ERROR_GAP_MS);
                since.is_some_and(|since| since + PROXY_ERRORS_MS < glance.at)
            };
            if let Some(glance) = glances.iter().filter(fails).find(|glance| glance.is_ok()) {
                return Some(format!(
                    "the client of {} fails at {} ms ({}), and {} says that all is ok",
                    door.name,
                    glance.at,
                    pages.error(),
                    glance.node
                ));
            }
        }
        None
    }

    fn lost(&mut self, fleet: &Fleet, clients: &Clients, kind: Kind, excuses: &Excuses) -> Vec<String> {
        let until = ms();
        let from = self.looked.saturating_sub(AGAIN_MS);
        let mut violations = Vec::new();
        for (place, group) in fleet.groups.iter().enumerate() {
            let Some(book) = &clients.books[place] else { continue };
            // Protected writes of any age are checked, so that a loss is judged in the round that caused it.
            let from = if fleet.protects_writes(place) { 0 } else { from };
            let writes = book.read().since(from).to_vec();
            let Some(missing) = missing(fleet, group, &writes) else {
                violations.push(format!("{}: its primary cannot be read", group.name));
                continue;
            };
            let gone = self.gone.entry(group.name.clone()).or_default();
            let new = missing.into_iter().filter(|write| gone.insert(write.number));
            // A takeover waives the protection.
            let is_protected = fleet.protects_writes(place) && excuses.region_lost_at.is_none();
            let must_survive = |write: &Write| is_protected && write.outcome == Outcome::Confirmed;
            let (cut_off, others): (Vec<Write>, Vec<Write>) = new
                .filter(|write| !excuses.forgives(place, write))
                .partition(|write| excuses.was_cut_off(write) && !must_survive(write));
            let is_wrong = |write: &&Write| match kind {
                Kind::Planned => true,
                // Every write of an earlier round had been seen on the primary.
                Kind::Accident => write.outcome == Outcome::Confirmed || write.at + AGAIN_MS < self.looked,
            };
            let wrong: Vec<&Write> = others.iter().filter(is_wrong).collect();
            violations.extend(complain(&group.name, &wrong));
            let by_hand = excuses.by_hand.get(&place).copied().unwrap_or(0);
            violations.extend(self.losses.uncounted(fleet, &group.name, cut_off.len() + by_hand));
        }
        for (door, book) in &clients.doors {
            let written =
                book.read().since(from).iter().filter(|write| write.outcome.is_done()).copied().collect::<Vec<_>>();
            let Some((low, high)) = written.first().zip(written.last()) else {
                continue;
            };
            let Some(found) = door.numbers_held(low.number, high.number) else {
                violations.push(format!("{} cannot be read", door.name));
                continue;
            };
            let gone = self.gone.entry(door.name.clone()).or_default();
            let is_new = |write: &&Write| !found.contains(&write.number) && gone.insert(write.number);
            let new: Vec<&Write> = written.iter().filter(is_new).collect();
            // Which writes a replica had, is not known: after an accident, those of earlier rounds must be there.
            let is_wrong = |write: &&&Write| kind == Kind::Planned || write.at < self.looked;
            let wrong: Vec<&Write> = new.iter().filter(is_wrong).copied().collect();
            if !excuses.forgives_pool(fleet, door) {
                violations.extend(complain(&door.name, &wrong));
            }
        }
        for (shards, book) in fleet.shards.iter().zip(&clients.shards) {
            let writes = book.read().since(from).to_vec();
            violations.extend(self.lost_by_shards(shards, &writes, kind));
        }
        self.losses.remember(fleet);
        self.looked = until;
        violations
    }

    /// After an accident, the writes of earlier rounds must be in the Redis Cluster.
    fn lost_by_shards(&mut self, shards: &Shards, writes: &[Write], kind: Kind) -> Option<String> {
        let Some(missing) = shards.missing(writes) else {
            return Some(format!("{} cannot be read", shards.name));
        };
        let gone = self.gone.entry(shards.name.to_owned()).or_default();
        let new = missing.iter().filter(|write| gone.insert(write.number));
        let wrong = new.filter(|write| kind == Kind::Planned || write.at + REPLICATED_MS < self.looked);
        complain(shards.name, &wrong.collect::<Vec<_>>())
    }

    /// Each key of a pool whose servers are split is on one of them. An accident may undo what was deleted last.
    fn on_two_servers(&mut self, fleet: &Fleet, excuses: &Excuses) -> Option<String> {
        let mut known: BTreeMap<String, usize> = BTreeMap::new();
        let groups = fleet.groups.iter().enumerate();
        for (place, group) in groups.filter(|(_, group)| group.name.starts_with(SPLIT_POOL)) {
            let mut client = group.access.connect(fleet.published(&group.name)?, PATIENCE).ok()?;
            let Ok(Value::Array(keys)) = client.try_call(&["KEYS", "*"]) else {
                continue;
            };
            for key in keys.iter().map(Value::text) {
                let Some(other) = known.insert(key.to_owned(), place) else {
                    continue;
                };
                if [other, place].iter().any(|group| excuses.forgiven.contains_key(group)) {
                    self.undeleted.insert(key.to_owned());
                }
                if !self.undeleted.contains(key) {
                    let other = &fleet.groups[other].name;
                    return Some(format!("{key} is on two servers: {other} and {}", group.name));
                }
            }
        }
        None
    }
}

fn complain(name: &str, missing: &[&Write]) -> Option<String> {
    let (first, last) = (missing.first()?, missing.last()?);
    let confirmed = missing.iter().filter(|write| write.outcome == Outcome::Confirmed).count();
    Some(format!(
        "{name}: {} acknowledged writes are {MISSING}, {confirmed} of them confirmed by a replica: from {} ms at {} to {} ms at {}",
        missing.len(),
        first.at,
        first.to,
        last.at,
        last.to
    ))
}

/// Waits until all is well; returns what still is not.
pub(crate) fn settle(run: &mut Run) -> Result<(), String> {
    let since = ms();
    let mut complaint = String::new();
    let well = within(WELL, || match complaint_of(&mut run.fleet, &run.clients, since) {
        Some(text) => {
            remedies::apply(run, &text);
            complaint = text;
            None
        }
        None => {
            // A primary that has just come back looks well until it is known with which data.
            last(STILL_MS);
            let Some(text) = complaint_of(&mut run.fleet, &run.clients, since) else { return Some(()) };
            complaint = text;
            None
        }
    });
    well.ok_or(complaint)
}

/// The acknowledged writes that the published primary lacks; `None` if it cannot be read.
fn missing(fleet: &Fleet, group: &Group, writes: &[Write]) -> Option<Vec<Write>> {
    let (Some(low), Some(high)) = (writes.first(), writes.last()) else {
        return Some(Vec::new());
    };
    let mut client = group.access.connect(fleet.published(&group.name)?, PATIENCE).ok()?;
    let found = numbers_held(&mut client, &group.name, low.number, high.number)?;
    let done = writes.iter().filter(|write| write.outcome.is_done());
    Some(done.filter(|write| !found.contains(&write.number)).copied().collect())
}
