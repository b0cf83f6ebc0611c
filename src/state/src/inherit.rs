//! What groups inherit: settings of the whole fleet and of the pools that use a group. The configuration of a group always has
//! the values in effect, so that nothing else needs to know where they come from.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use cfgserver_model::pools::PoolName;
use cfgserver_model::settings::{self, Row};
use cfgserver_model::{Group, GroupConfig, GroupName, OwnSettings};

use crate::State;
use crate::apply::Change;

/// Groups inherit from this level on: nodes of earlier versions do not know what a group inherits, and would keep its values.
pub(super) const INHERITS: u32 = 3;

/// Where the value of a setting comes from.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Source {
    /// Nobody has set it.
    BuiltIn,
    /// The whole fleet has it.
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
    /// What the whole fleet sets.
    pub fn defaults(&self) -> Option<&OwnSettings> {
        self.header().fleet.as_ref().map(|file| &file.defaults)
    }

    /// What a group inherits from, the last one counting most. Pools are in the order of their names.
    fn levels<'a>(&'a self, group: &'a GroupName) -> impl Iterator<Item = (Source, &'a OwnSettings)> {
        let defaults = self.defaults().map(|defaults| (Source::Defaults, defaults));
        let pools = self.pools_of(group).iter().filter_map(|name| {
            let pool = self.pool(name.as_str())?;
            Some((Source::Pool(name.clone()), pool.own.as_ref()))
        });
        defaults.into_iter().chain(pools)
    }

    /// The configuration that a group would have with nothing of its own.
    pub fn inherited(&self, group: &Group) -> GroupConfig {
        let levels = self.levels(&group.name).map(|(_, own)| own.settings.as_slice());
        settings::inherited(&group.config, levels)
    }

    /// Where the value of a group's setting comes from.
    pub fn source(&self, group: &Group, row: &Row) -> Source {
        if group.own.has(row.name) {
            return Source::Own;
        }
        self.passed_on(group, row)
    }

    /// Where the value would come from if it was not the group's own.
    pub fn passed_on(&self, group: &Group, row: &Row) -> Source {
        let has = |own: &OwnSettings| own.settings.iter().any(|setting| settings::is_of(row, setting));
        let found = self.levels(&group.name).filter(|(_, own)| has(own)).last();
        found.map_or(Source::BuiltIn, |(source, _)| source)
    }

    /// What is wanted of the Redis instances of a group, by the names of their settings, and where that comes from.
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

/// Groups whose inherited settings an entry may have changed.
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

/// Gives the groups that an entry concerns the settings that they inherit now.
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
