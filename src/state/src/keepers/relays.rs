//! The relays of joined pools: which keeper runs which, and what keepers report of them.

use std::collections::{BTreeMap, BTreeSet};

use cfgserver_model::{Address, Age, GroupConfig, GroupName, Instant, RunId, Timestamp, is_default};
use serde::{Deserialize, Serialize};

use super::{Keepers, KeptGroups, login};
use crate::{JoinedChange, Regions, State};

/// So many examples of each kind are reported.
pub const EXAMPLES_MAX: usize = 20;
/// The result of a check is kept for so long behind its end.
const CHECK_KEPT_MS: Age = 10_000;
/// Keepers have heard of an order by then.
const HEARD_MS: Age = 5_000;
/// A keeper that gets a pair later than this does not copy its big keys: that would block primaries when nobody expects it.
const BIG_ORDER_MS: Age = 20_000;

/// Two groups with the same keys, as the keeper that runs their relay needs them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pair {
    /// The name of the joined pools, and the first server that the groups have.
    pub joined: String,
    pub server: String,
    pub sides: [PairSide; 2],
    /// As in [`Joined`](cfgserver_model::pools::Joined).
    pub decider: usize,
    pub epoch: u64,
    pub fill: Option<(usize, u64)>,
    pub compare: u64,
    pub big: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PairSide {
    pub group: GroupName,
    pub region: String,
    pub primary: Address,
    /// The process on record. Another one may be about to be replaced, because it has lost its data.
    pub process: Option<RunId>,
    pub login: GroupConfig,
    /// The keepers that have its stream, the best one first.
    pub keepers: Vec<Address>,
}

/// The pairs whose relays a keeper runs, by their first group. They are spread over the keepers of the region that does not decide.
pub(super) fn pairs_of(state: &State, regions: Regions<'_>, keeper: Address) -> BTreeMap<GroupName, Pair> {
    let mut pairs = BTreeMap::new();
    for (name, joined) in &state.joins().pools {
        let is_there = |side: usize, keeper: &Address| regions.of_ip(keeper.ip) == joined.regions[side];
        if !is_there(1 - joined.decider, &keeper) {
            continue;
        }
        let there =
            [0, 1].map(|side| Vec::from_iter(state.joins().keepers.iter().filter(|keeper| is_there(side, keeper))));
        for (server, groups) in state.pairs_of(joined) {
            let first = groups[0].name.clone().min(groups[1].name.clone());
            let best = there[1 - joined.decider]
                .iter()
                .min_by_key(|keeper| KeptGroups::rank(***keeper, &first));
            if best != Some(&&keeper) {
                continue;
            }
            let sides = [0, 1].map(|side| {
                let (group, mut keepers) = (groups[side], Vec::from_iter(there[side].iter().copied().copied()));
                keepers.sort_by_cached_key(|keeper| KeptGroups::rank(*keeper, &first));
                PairSide {
                    group: group.name.clone(),
                    region: joined.regions[side].clone(),
                    primary: group.primary,
                    process: group.primary_member().and_then(|member| member.run_id.clone()),
                    login: login(&group.config),
                    keepers,
                }
            });
            let pair = Pair {
                joined: name.to_string(),
                server: server.to_string(),
                sides,
                decider: joined.decider,
                epoch: joined.epoch,
                fill: joined.fill,
                compare: joined.compare,
                big: joined.big,
            };
            pairs.insert(first, pair);
        }
    }
    pairs
}

/// Clocks of keepers and of joined primaries may differ by so much, as far as reports and replies can tell.
pub const CLOCK_MS_MAX: Age = 5_000;

/// The relays of joined pools: one, those of a keeper, or all. Counts begin when a keeper starts.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", default)]
pub struct JoinedReport {
    /// Pairs whose relay runs, has ended a moment ago, or fails for longer.
    pub running: u64,
    pub starting: u64,
    pub failing: u64,
    /// Running ones whose follower is being filled, and those in which the other region still decides.
    pub filling: u64,
    pub turned: u64,
    /// Why relays fail, or pass on in one direction only, by server.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub faults: BTreeMap<String, String>,
    /// Servers in which no side is known to have all data.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub undecided: BTreeSet<String>,
    /// The primary whose clock differs most from that of its relay, and by how much, if that is more than [`CLOCK_MS_MAX`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub wrong_clock: Option<(Age, Address)>,
    pub behind_ms: Age,
    pub behind_bytes: u64,
    /// Writes that were passed on, and keys that were copied.
    pub writes: u64,
    pub copies: u64,
    /// Since midnight UTC.
    pub conflicts_today: u64,
    /// By the command that met another one.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub conflicts: BTreeMap<String, u64>,
    /// The last conflicts, the newest first.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub recent: Vec<KeyExample>,
    /// Keys that wait for a copy, and those of them that get none by themselves: they are big, or the releases differ.
    pub unsettled: u64,
    pub held: u64,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub held_keys: Vec<KeyExample>,
    /// The first server whose releases differ so, and what to do.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub no_copies: Option<String>,
    /// When the oldest of the last comparisons of all keys ended; `None` if a pair has had none.
    pub compared_at: Option<Timestamp>,
    /// The last order to compare that all have carried out.
    #[serde(skip_serializing_if = "is_default")]
    pub compared_order: u64,
    /// Keys that differed without a reason, and were copied.
    pub defects: u64,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub differing: Vec<KeyExample>,
    /// Writes that are not passed on, by what they are.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub unfit: BTreeMap<String, u64>,
    /// Writes that have lost against younger ones, by the group that took them.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub lost: Vec<OutdatedWrites>,
}

/// A key of a server, and what has happened to it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", default)]
pub struct KeyExample {
    pub at: Timestamp,
    pub server: String,
    /// Shortened, and with escapes for other bytes than printable ASCII.
    pub key: String,
    pub text: String,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", default)]
pub struct OutdatedWrites {
    pub group: String,
    pub writes: u64,
    /// When the last one was found.
    pub at: Timestamp,
    /// The keeper that has the commands, and its newest file of them; or why it could not save some.
    pub keeper: String,
    pub file: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub fault: String,
}

/// What keepers have read of the streams of groups.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", default)]
pub struct CheckReport {
    pub until: Timestamp,
    pub groups: BTreeMap<GroupName, CheckedGroup>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", default)]
pub struct CheckedGroup {
    /// A keeper reads its stream.
    pub is_read: bool,
    pub writes: u64,
    /// Those that do not fit, by name and reason.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub unfit: BTreeMap<String, u64>,
}

/// Adds counts by name.
pub fn add_counts(all: &mut BTreeMap<String, u64>, more: &BTreeMap<String, u64>) {
    for (name, count) in more {
        *all.entry(name.clone()).or_default() += count;
    }
}

/// Keeps the newest examples.
pub fn add_examples(all: &mut Vec<KeyExample>, more: impl IntoIterator<Item = KeyExample>) {
    all.extend(more);
    all.sort_by_key(|example| std::cmp::Reverse(example.at));
    all.truncate(EXAMPLES_MAX);
}

impl JoinedReport {
    /// How many pairs it is about.
    pub fn assigned(&self) -> u64 {
        self.running + self.starting + self.failing
    }

    pub fn add(&mut self, other: &Self) {
        (self.compared_at, self.compared_order) = match (self.assigned(), other.assigned()) {
            (_, 0) => (self.compared_at, self.compared_order),
            (0, _) => (other.compared_at, other.compared_order),
            _ => (
                self.compared_at.min(other.compared_at),
                self.compared_order.min(other.compared_order),
            ),
        };
        for (sum, more) in [
            (&mut self.running, other.running),
            (&mut self.starting, other.starting),
            (&mut self.failing, other.failing),
            (&mut self.filling, other.filling),
            (&mut self.turned, other.turned),
            (&mut self.behind_bytes, other.behind_bytes),
            (&mut self.writes, other.writes),
            (&mut self.copies, other.copies),
            (&mut self.conflicts_today, other.conflicts_today),
            (&mut self.unsettled, other.unsettled),
            (&mut self.held, other.held),
            (&mut self.defects, other.defects),
        ] {
            *sum += more;
        }
        self.behind_ms = self.behind_ms.max(other.behind_ms);
        self.no_copies = self.no_copies.take().or_else(|| other.no_copies.clone());
        self.wrong_clock = self.wrong_clock.max(other.wrong_clock);
        let room = EXAMPLES_MAX.saturating_sub(self.faults.len());
        self.faults.extend(other.faults.clone().into_iter().take(room));
        self.undecided.extend(other.undecided.iter().cloned());
        add_counts(&mut self.conflicts, &other.conflicts);
        add_counts(&mut self.unfit, &other.unfit);
        add_examples(&mut self.recent, other.recent.iter().cloned());
        add_examples(&mut self.held_keys, other.held_keys.iter().cloned());
        add_examples(&mut self.differing, other.differing.iter().cloned());
        self.lost.extend(other.lost.iter().cloned());
    }
}

impl Keepers {
    /// What is to be committed about joined pools: the keepers that there are, and orders that have served.
    pub fn joined_changes(&self, state: &State, now: Instant, log_time: Timestamp) -> Vec<JoinedChange> {
        let (joins, mut changes) = (state.joins(), Vec::new());
        let present = BTreeSet::from_iter(self.present(now).map(|keeper| keeper.address));
        if !joins.pools.is_empty() && present != joins.keepers {
            changes.push(JoinedChange::Keepers(present));
        }
        for (name, joined) in &joins.pools {
            let (pairs, mut all) = (state.pairs_of(joined).len() as u64, JoinedReport::default());
            let reports = self.present(now).filter_map(|keeper| keeper.joined.get(name.as_str()));
            reports.for_each(|report| all.add(report));
            let is_older = |order: u64, ms: Age| log_time.0 > order.saturating_add(ms);
            let is_filled = |(_, epoch): &(usize, u64)| all.running >= pairs && is_older(*epoch, HEARD_MS);
            changes.extend(joined.fill.filter(is_filled).map(|(_, epoch)| JoinedChange::Filled {
                name: name.clone(),
                epoch,
            }));
            let [compare, big] = [
                (
                    joined.compare,
                    all.running >= pairs && all.compared_order >= joined.compare,
                ),
                (joined.big, is_older(joined.big, BIG_ORDER_MS)),
            ]
            .map(|(order, is_served)| if is_served { order } else { 0 });
            if compare > 0 || big > 0 {
                let name = name.clone();
                changes.push(JoinedChange::Served { name, compare, big });
            }
        }
        let is_over = joins
            .check
            .as_ref()
            .is_some_and(|check| log_time.0 > check.until.0.saturating_add(CHECK_KEPT_MS));
        changes.extend(is_over.then_some(JoinedChange::Check(None)));
        changes
    }
}
