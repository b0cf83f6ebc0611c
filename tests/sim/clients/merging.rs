//! An operator who merges the groups of a pool and splits them again, and clients that count and delete keys meanwhile.

use cfgserver_model::{Address, GroupName, PlannedWorkMode, Setting, SettingOverrides};
use cfgserver_state::State;
use serde_json::{Map, Value, json};

use super::operators::ADMIN;
use crate::event::Event;
use crate::fact::Fact;
use crate::invariants::Scene;
use crate::pool::{KEYS, POOL, owner};
use crate::redis::Index;
use crate::settings::Settings;
use crate::world::{Simulation, group_name};

/// How often the operator looks at the pool.
const LOOK_MS: (u64, u64) = (200, 800);
/// After this time the operator applies the same file again, which restarts a cancelled merge.
const REPEAT_MS: u64 = 3_000;
/// Each counter starts at a multiple of this, so that no old value equals a new one.
const COUNTERS_APART: u64 = 1_000;

/// The two fleet files. Both have the same ring, with one server for each group that the world begins with.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Layout {
    /// All servers are on the first group.
    #[default]
    Merged,
    /// Each server has a group of its own.
    Apart,
}

impl Layout {
    const fn other(self) -> Self {
        match self {
            Self::Merged => Self::Apart,
            Self::Apart => Self::Merged,
        }
    }

    const fn group_of(self, server: usize) -> usize {
        match self {
            Self::Merged => 0,
            Self::Apart => server,
        }
    }

    /// Whether the pool has this layout, and no work is left.
    pub(crate) fn is_reached(self, state: &State) -> bool {
        let mut servers = state.pool(POOL).unwrap().config.servers.iter().enumerate();
        let is_idle = state.merges().next().is_none() && state.splits().next().is_none();
        is_idle && servers.all(|(number, server)| server.group == group_name(self.group_of(number)))
    }

    /// The request that applies the file, without options. A group that is split off gets the instances that it had at first.
    pub(crate) fn request(self, settings: &Settings) -> Value {
        let mut servers = Vec::new();
        let mut groups = Map::new();
        for server in 0..settings.groups.len() {
            let group = self.group_of(server);
            servers.push(json!({"name": format!("s{}", server + 1), "group": group_name(group)}));
            if group > 0 {
                groups.insert(group_name(group).to_string(), json!({"instances": instances(settings, group)}));
            }
        }
        let pool = json!({"rules": {"distribution": "modula"}, "servers": servers});
        let down_after = Setting::DownAfterMs(settings.groups[0].down_after_ms);
        let defaults = SettingOverrides { settings: vec![down_after], ..SettingOverrides::default() };
        json!({"fleet": {"defaults": defaults, "pools": {POOL: pool}, "groups": groups}, "apply": true})
    }
}

fn instances(settings: &Settings, group: usize) -> Vec<Address> {
    let address = |member| format!("10.0.{group}.{}:6379", member + 1).parse().unwrap();
    (0..=settings.groups[group].replicas).map(address).collect()
}

/// What the operator wants of the pool.
#[derive(Default)]
pub(crate) struct Reshaping {
    pub(crate) wanted: Layout,
    /// The operator does nothing before this time.
    next_at: u64,
    /// Whether the operator has found keys in the wrong group, and passes the options that accept them.
    accepts_foreign_keys: bool,
}

impl Simulation {
    /// Fills the pool, and lets the operator begin.
    pub(crate) fn merging_begins(&mut self) {
        let state = self.core.log.state();
        for key in 0..KEYS.len() {
            let primary = self.core.server_at(owner(&state, key).unwrap().primary).unwrap();
            let count = self.core.serial() * COUNTERS_APART;
            self.core.fleet.write_key(primary, key, Some(count), self.core.now);
        }
        self.core.after(self.core.settings.calm_ms, Event::ReshapeTurn);
    }

    /// A client increments a counter, or deletes it.
    pub(crate) fn change_key(&mut self, server: Index, key: usize) {
        let found = self.core.fleet.value(server, key);
        let value = match found {
            Some(_) if self.core.chance.permille(300) => None,
            Some(count) => Some(count + 1),
            None => Some(self.core.serial() * COUNTERS_APART),
        };
        if self.core.fleet.write_key(server, key, value, self.core.now) {
            let name = self.core.fleet.servers[server].name.clone();
            self.core.tell(&name, || format!("changes {} from {found:?} to {value:?}", KEYS[key]));
            self.core.fact(Fact::KeyChanged { server, key, found, value });
        }
    }

    pub(crate) fn reshape_turn(&mut self) {
        let ms = self.core.chance.within(LOOK_MS.0, LOOK_MS.1);
        self.core.after(ms, Event::ReshapeTurn);
        let state = self.core.log.state();
        if self.clients.reshaping.wanted.is_reached(&state) {
            // The pool may end with either layout.
            if self.core.quiet {
                return;
            }
            self.clients.reshaping =
                Reshaping { wanted: self.clients.reshaping.wanted.other(), ..Reshaping::default() };
        }
        if self.core.now < self.clients.reshaping.next_at || !self.clients.operators[ADMIN].script.is_empty() {
            return;
        }
        if state.header().planned_work != PlannedWorkMode::On {
            return self.admin_wants("CFG CHANGES RESUME".to_owned());
        }
        match self.proposed_discard() {
            Some(command) => self.interrupt_reshaping(command),
            None => self.apply_layout(&state),
        }
    }

    /// The request for the command that `cfgserver maintenance` proposes for a new instance that has restarted with its old keys.
    fn proposed_discard(&self) -> Option<String> {
        let mut waits = self.stage().planned_work()?.groups.into_iter().flat_map(|row| row.waits);
        waits.find_map(|why| {
            let (_, operands) = why.split_once("To discard them: cfgserver replica add --discard-data ")?;
            Some(format!("CFG REPLICA ADD {operands} DISCARD-DATA"))
        })
    }

    fn apply_layout(&mut self, state: &State) {
        self.clients.reshaping.accepts_foreign_keys |= self.has_foreign_keys(state);
        let (settings, reshaping) = (&self.core.settings, &mut self.clients.reshaping);
        reshaping.next_at = self.core.now + REPEAT_MS;
        let mut request = reshaping.wanted.request(settings);
        // This is `--allow-revert`: both files have been applied before.
        request["revision"] = json!(state.revision());
        request["overwrite"] = json!(true);
        request["drop-foreign-keys"] = json!(reshaping.accepts_foreign_keys);
        request["keep-foreign-keys"] = json!(reshaping.accepts_foreign_keys);
        match reshaping.wanted {
            Layout::Merged => request["max-pause-ms"] = json!(settings.max_pause_ms()),
            // The emptied instances have kept their keys.
            Layout::Apart => {
                let is_gone = |group: &usize| state.group_named(group_name(*group).as_str()).is_none();
                let reused = (1..settings.groups.len()).filter(is_gone).flat_map(|group| instances(settings, group));
                request["discard-data"] = reused.map(|address| json!(address)).collect();
            }
        }
        self.admin_wants(format!("CFG APPLY {request}"));
    }

    /// Whether a primary has a key of another group that no merge or split accounts for. A crash may undo the deletions of either.
    fn has_foreign_keys(&self, state: &State) -> bool {
        let (fleet, pool) = (&self.core.fleet, state.pool(POOL).unwrap());
        let is_foreign = |key: usize| {
            let owner = owner(state, key).unwrap();
            let copying = pool.merges.get(&owner.name).filter(|merge| merge.is_active() && merge.copies > 0);
            let may_have_it =
                |name: &GroupName| name == &owner.name || copying.is_some_and(|merge| name == &merge.desired.into);
            let mut others = state.groups().filter(|group| !may_have_it(&group.name));
            others.any(|group| fleet.at(group.primary).is_some_and(|who| fleet.value(who, key).is_some()))
        };
        state.splits().next().is_none() && (0..KEYS.len()).any(is_foreign)
    }

    /// The operator sends a command that holds the work up, and leaves it at that for a while.
    pub(crate) fn interrupt_reshaping(&mut self, command: String) {
        self.clients.reshaping.next_at = self.core.now + self.core.chance.within(100, 4_000);
        self.admin_wants(command);
    }

    /// The operator goes back to the file without the merge.
    pub(crate) fn withdraw_merge(&mut self) {
        let state = self.core.log.state();
        if state.merges().next().is_some() {
            self.core.coverage.mark("merge: the operator withdraws it");
            self.clients.reshaping.wanted = Layout::Apart;
            self.apply_layout(&state);
        }
    }
}
