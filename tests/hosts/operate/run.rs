//! A run: the fleet, its clients, and the steps that are under way. Each begins in the middle of an earlier one.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, SocketAddr};
use std::ops::RangeInclusive;
use std::path::PathBuf;

use cfgserver_test_support::chance::Chance;
use cfgserver_test_support::checkers::writes::{Write, ip};

use super::clients::Clients;
use super::fleet::Fleet;
use super::merges::Merge;
use super::operator::{self, Done, Typed};
use super::proxies::Door;
use super::steps::Step;
use super::tally::Tally;
use super::todo::Todo;
use crate::moment::{last, ms};

/// A replica may have a write so much later than the primary.
pub(crate) const REPLICATED_MS: u64 = 200;
/// A step begins at most so long after a command was typed.
const AMID_MS: u64 = 3_000;
/// How many backups are kept: the oldest one is so many rounds old.
const BACKUPS: usize = 3;

/// What steps work on.
pub(crate) struct Run {
    pub(crate) fleet: Fleet,
    pub(crate) clients: Clients,
    /// Decides everything that the present step draws.
    pub(crate) chance: Chance,
    pub(crate) todo: Todo,
    pub(crate) tally: Tally,
    violations: Vec<String>,
    pub(crate) books: Excuses,
    /// Backups of the nodes from the beginning of the last rounds, the oldest one first.
    pub(crate) backups: Vec<PathBuf>,
    /// When the nodes last forgot which replication ids their groups have had.
    pub(crate) restored_at: Option<u64>,
    /// The port of the newest instances, which may belong to no group yet.
    pub(crate) newest_port: u16,
    /// What was done so far.
    pub(crate) story: Vec<String>,
    under_way: Vec<&'static str>,
    /// Steps of this round that have not begun.
    due: Vec<&'static Step>,
    /// Moments of the present step that pass before the next one begins.
    moments: u64,
    is_alone: bool,
}

/// Which writes may be missing after this round, because no copy survives what happened.
#[derive(Default)]
pub(crate) struct Excuses {
    /// Groups that may lose what was written from a moment on.
    pub(crate) forgiven: BTreeMap<usize, u64>,
    /// Groups that may lose what was written in a span of time, and nothing later.
    pub(crate) given_up: BTreeMap<usize, RangeInclusive<u64>>,
    /// Primaries that came back with less data or that the operator gave up, and since when what clients wrote there is lost with the role.
    pub(crate) came_back: BTreeMap<SocketAddr, u64>,
    /// Hosts that were cut off together, and when: what clients wrote there since is lost if others took over, and must be counted.
    pub(crate) cut_off: BTreeMap<Ipv4Addr, u64>,
    /// How many writes a second primary of a group took before it was made a replica again: these must be counted, too.
    pub(crate) by_hand: BTreeMap<usize, usize>,
    /// In joined pools, a primary or the disk of a keeper was lost, with writes that had not crossed. Nothing else may change a sum.
    pub(crate) may_lose_increments: bool,
    /// Keys of joined pools, each with its server, that only a keeper's disk had after a power cut. Later writes may be lost.
    pub(crate) stranded: Vec<(usize, String)>,
    /// An operator has emptied both joined pools.
    pub(crate) is_flushed: bool,
    /// When the first region was lost that the other one was to take over from.
    pub(crate) region_lost_at: Option<u64>,
    /// The nodes were restored from a backup.
    pub(crate) is_restored: bool,
    /// Groups in which an operator has repaired an append-only file.
    pub(crate) repaired: BTreeSet<usize>,
    /// Instances that were away, or came back with an old snapshot, by group.
    away: BTreeMap<usize, SocketAddr>,
}

impl Excuses {
    /// Whether no copy that survives may have this write.
    pub(crate) fn forgives(&self, group: usize, write: &Write) -> bool {
        let is_since = |from: Option<&u64>| from.is_some_and(|from| write.at >= *from);
        let is_given_up = self.given_up.get(&group).is_some_and(|span| span.contains(&write.at));
        is_given_up || is_since(self.forgiven.get(&group)) || is_since(self.came_back.get(&write.to))
    }

    /// Since when groups may have two masters, of which the nodes know only one.
    pub(crate) fn takeover_forgotten_since(&self) -> Option<u64> {
        self.region_lost_at.filter(|_| self.is_restored)
    }

    /// Whether it went to an instance that others may have replaced meanwhile.
    pub(crate) fn was_cut_off(&self, write: &Write) -> bool {
        let from = self.cut_off.get(&ip(write.to));
        from.is_some_and(|from| write.at + REPLICATED_MS >= *from)
    }

    /// Whether a group behind this door may have lost old data.
    pub(crate) fn forgives_pool(&self, fleet: &Fleet, door: &Door) -> bool {
        let groups = self.forgiven.keys().chain(self.given_up.keys());
        let mut groups = groups.map(|group| &fleet.groups[*group].name);
        groups.any(|name| name.starts_with(&door.pool))
    }

    /// An instance stops, or loses what it has in memory. With a second one of its group, old data may be all that is left.
    pub(crate) fn take_away(&mut self, group: usize, address: SocketAddr) {
        if *self.away.entry(group).or_insert(address) != address {
            self.forgiven.insert(group, 0);
        }
    }

    /// A merged group has left the fleet. What it may have lost is missing from its target now, and later groups move up.
    pub(crate) fn merge(&mut self, Merge { source, target }: Merge) {
        if let Some(from) = self.forgiven.remove(&source) {
            self.forgiven.entry(target).and_modify(|known| *known = from.min(*known)).or_insert(from);
        }
        close_gap(&mut self.forgiven, source);
        close_gap(&mut self.given_up, source);
        close_gap(&mut self.by_hand, source);
        close_gap(&mut self.away, source);
        self.repaired = self.repaired.iter().filter_map(|place| place_without(*place, source)).collect();
    }

    /// The instance is a healthy replica again, so that the next one that stops excuses no loss.
    pub(crate) fn bring_back(&mut self, group: usize, address: SocketAddr) {
        self.away.retain(|of, away| (*of, *away) != (group, address));
    }
}

/// The place of a group once the one at `gone` has left the fleet.
fn place_without(place: usize, gone: usize) -> Option<usize> {
    (place != gone).then(|| place - usize::from(place > gone))
}

fn close_gap<T>(by_place: &mut BTreeMap<usize, T>, gone: usize) {
    let entries = std::mem::take(by_place).into_iter();
    by_place.extend(entries.filter_map(|(place, value)| Some((place_without(place, gone)?, value))));
}

impl Run {
    pub(crate) fn new(fleet: Fleet, clients: Clients) -> Self {
        Self {
            fleet,
            clients,
            chance: Chance::new(0),
            todo: Todo::default(),
            tally: Tally::default(),
            violations: Vec::new(),
            books: Excuses::default(),
            backups: Vec::new(),
            restored_at: None,
            newest_port: 0,
            story: Vec::new(),
            under_way: Vec::new(),
            due: Vec::new(),
            moments: 0,
            is_alone: true,
        }
    }

    /// Notes what is being done.
    pub(crate) fn say(&mut self, text: String) {
        println!("    {:>7.1} s  {text}", ms() as f64 / 1e3);
        self.story.push(text);
    }

    /// Notes what must not be.
    pub(crate) fn violate(&mut self, text: String) {
        println!("    {:>7.1} s  ! {text}", ms() as f64 / 1e3);
        self.violations.push(text);
    }

    pub(crate) fn take_violations(&mut self) -> Vec<String> {
        std::mem::take(&mut self.violations)
    }

    /// Whether nothing else happens during the present step: then its commands succeed at once.
    pub(crate) fn is_alone(&self) -> bool {
        self.is_alone
    }

    // ---- steps that overlap

    /// Does these steps, the next one in the middle of the one before.
    pub(crate) fn play(&mut self, number: u64, steps: &[&'static Step]) {
        let names: Vec<&str> = steps.iter().map(|step| step.name).collect();
        println!("{number:>3} {:>7.1} s  {}", ms() as f64 / 1e3, names.join(", and amid it "));
        self.story.push(format!("{number} {}", names.join(", and amid it ")));
        self.is_alone = steps.len() == 1;
        let backup = operator::folder().join(format!("backup-{number}"));
        if operator::backup(&self.fleet.nodes, &backup).is_ok() {
            self.backups.push(backup);
        }
        if self.backups.len() > BACKUPS {
            self.backups.remove(0);
        }
        self.due = steps.to_vec();
        while !self.due.is_empty() {
            self.begin_next();
        }
    }

    fn begin_next(&mut self) {
        let step = self.due.remove(0);
        let own = Chance::new(self.chance.next());
        let outer = std::mem::replace(&mut self.chance, own);
        self.moments = self.chance.within(1, step.moments) - 1;
        self.tally.begin(step.name, &self.under_way);
        if !self.is_alone {
            self.say(format!("{} begins", step.name));
        }
        self.under_way.push(step.name);
        (step.run)(self);
        self.under_way.pop();
        self.moments = 0;
        self.chance = outer;
    }

    /// A moment in the middle of the present step: another one may begin now. Then it has ended when this returns.
    pub(crate) fn meanwhile(&mut self) {
        if self.moments > 0 {
            self.moments -= 1;
        } else if !self.due.is_empty() {
            last(self.chance.within(0, AMID_MS));
            self.begin_next();
        }
    }

    /// Does a part of the present step in which no other step begins.
    pub(crate) fn undisturbed(&mut self, part: fn(&mut Self)) {
        let (due, moments) = (std::mem::take(&mut self.due), self.moments);
        part(self);
        (self.due, self.moments) = (due, moments);
    }

    /// Lets so much time pass; another step may begin, and take longer.
    pub(crate) fn pass(&mut self, duration_ms: u64) {
        let until = ms() + duration_ms;
        self.meanwhile();
        last(until.saturating_sub(ms()));
    }

    // ---- misfortune

    /// Notes that an instance stops, or loses what it has in memory; returns its address.
    pub(crate) fn take_away(&mut self, group: usize, member: usize) -> SocketAddr {
        let address = self.fleet.groups[group].members[member].address;
        self.books.take_away(group, address);
        address
    }

    /// Cuts these hosts off from all others for so long. Clients still reach them.
    pub(crate) fn cut_for(&mut self, side: &[Ipv4Addr], lasts_ms: u64) {
        self.cut(side);
        self.pass(lasts_ms);
        self.fleet.mend(side);
    }

    pub(crate) fn cut(&mut self, side: &[Ipv4Addr]) {
        for ip in side {
            self.books.cut_off.entry(*ip).or_insert_with(ms);
        }
        for (group, one) in self.fleet.groups.iter().enumerate() {
            // A cut alone excuses no loss of a protected write.
            if self.fleet.protects_writes(group) && self.books.region_lost_at.is_none() {
                continue;
            }
            let there = one.members.iter().filter(|member| side.contains(&member.ip()));
            there.for_each(|member| self.books.take_away(group, member.address));
        }
        self.fleet.cut(side);
    }

    // ---- the operator

    /// Types a command, and waits for its end; another step may begin meanwhile.
    pub(crate) fn command(&mut self, words: &[&str]) -> Done {
        let began = ms();
        let typed = Typed::begin(&self.fleet.nodes_at_hand(), words);
        self.meanwhile();
        let done = typed.end();
        if done.code != 0 {
            let took_ms = ms() - began;
            self.say(format!("{} ends with {} after {took_ms} ms: {}", words.join(" "), done.code, done.last_words()));
        }
        done
    }

    /// The same for a command that has to succeed: at once if nothing else happens, else when all is back.
    pub(crate) fn insist(&mut self, words: &[&str]) -> bool {
        let done = self.command(words);
        if done.code == 0 {
            return true;
        }
        if self.is_alone {
            self.violate(format!("{} ends with {}: {}", words.join(" "), done.code, done.said()));
        } else {
            self.todo.add(words);
        }
        false
    }
}
