//! Settings inheritance: groups inherit from the fleet defaults and from the pools that use them. A
//! group's configuration always holds the effective values, so other code need not know their
//! source.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use cfgserver_model::pools::PoolName;
use cfgserver_model::settings::{self, Row};
use cfgserver_model::{Group, GroupConfig, GroupName, OwnSettings};

use crate::State;
use crate::apply::Change;

/// Feature level from which groups inherit settings. Older nodes do not know which settings are
/// inherited, and would keep their old values.
pub(super) const INHERITS: u32 = 3;

/// The origin of a setting's effective value.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Source {
    /// The built-in default; the setting is not configured anywhere.
    BuiltIn,
    /// The fleet-wide defaults.
    Defaults,
    /// A pool that uses the group.
    Pool(PoolName),
    Own,
}

impl fmt::Display for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::BuiltIn => f.write_str("built-in"),
            Self::Defaults => f.write_str("defaults"),
            Self::Pool(pool) => write!(f, "pool {pool}"),
            Self::Own => f.write_str("own"),
        }
    }
}

impl State {
    /// Returns the fleet-wide default settings, if a fleet file was applied.
    pub fn defaults(&self) -> Option<&OwnSettings> {
        self.header().fleet.as_ref().map(|file| &file.defaults)
    }

    /// Returns the settings that a group inherits, lowest precedence first. Pools are ordered by
    /// name.
    fn levels<'a>(&'a self, group: &'a GroupName) -> impl Iterator<Item = (Source, &'a OwnSettings)> {
        let defaults = self.defaults().map(|defaults| (Source::Defaults, defaults));
        let pools = self.pools_of(group).iter().filter_map(|name| {
            let pool = self.pool(name.as_str())?;
            Some((Source::Pool(name.clone()), pool.own.as_ref()))
        });
        defaults.into_iter().chain(pools)
    }

    /// Returns the configuration that a group would have without its own settings.
    pub fn inherited(&self, group: &Group) -> GroupConfig {
        let levels = self.levels(&group.name).map(|(_, own)| own.settings.as_slice());
        settings::inherited(&group.config, levels)
    }

    /// Returns the origin of a group's effective value for a setting.
    pub fn source(&self, group: &Group, row: &Row) -> Source {
        if group.own.has(row.name) {
            return Source::Own;
        }
        self.passed_on(group, row)
    }

    /// Returns where a setting's value would come from if the group did not override it.
    pub fn passed_on(&self, group: &Group, row: &Row) -> Source {
        let has = |own: &OwnSettings| own.settings.iter().any(|setting| settings::is_of(row, setting));
        let found = self.levels(&group.name).filter(|(_, own)| has(own)).last();
        found.map_or(Source::BuiltIn, |(source, _)| source)
    }

    /// Returns the desired Redis settings of a group's instances by name, each with its value and
    /// source.
    pub fn wanted_redis<'a>(&'a self, group: &'a Group) -> BTreeMap<&'a str, (&'a str, Source)> {
        let mut wanted = BTreeMap::new();
        let inherited = self.levels(&group.name).map(|(source, own)| (source, &own.redis));
        for (source, redis) in inherited.chain([(Source::Own, &group.own.redis)]) {
            let values = redis
                .iter()
                .map(|(name, value)| (name.as_str(), (value.as_str(), source.clone())));
            wanted.extend(values);
        }
        wanted
    }
}

/// The groups whose inherited settings an entry may have changed.
#[derive(Default)]
pub(super) enum Heirs {
    #[default]
    None,
    Some(BTreeSet<GroupName>),
    All,
}

impl Heirs {
    pub(super) fn add<'a>(&mut self, groups: impl IntoIterator<Item = &'a GroupName>) {
        let groups = groups.into_iter().cloned();
        match self {
            Self::None => *self = Self::Some(groups.collect()),
            Self::Some(known) => known.extend(groups),
            Self::All => {}
        }
    }
}

/// Recomputes the inherited settings of the groups that the entry affects.
pub(super) fn refresh(change: &mut Change<'_>) {
    let groups = match std::mem::take(&mut change.heirs) {
        Heirs::None => return,
        Heirs::Some(names) => {
            let named = names.iter().filter_map(|name| change.state.group_named(name.as_str()));
            named.cloned().collect::<Vec<_>>()
        }
        Heirs::All => change.state.groups().cloned().collect(),
    };
    for group in groups.iter().filter(|group| group.own.names.is_some()) {
        let levels = change.state.levels(&group.name).map(|(_, own)| own.settings.as_slice());
        let config = settings::inherit(&group.config, &group.own, levels);
        if config != group.config {
            let mut group = Group::clone(group);
            group.config = config;
            change.put(group);
        }
    }
}
