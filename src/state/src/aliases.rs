//! The names of merged groups. Proxies that follow Sentinel's events know a server only by the name of its first group, so that name
//! keeps leading to the server's primary.

use std::collections::BTreeSet;
use std::sync::Arc;

use cfgserver_model::pools::{GroupAlias, Pool};
use cfgserver_model::{Event, EventKind, Group, GroupName, Revision};

use crate::State;

impl State {
    fn alias(&self, name: &str) -> Option<(&GroupName, &GroupAlias)> {
        self.pool_with_alias(name)?.aliases.get_key_value(name)
    }

    /// Returns the group that answers to a name which is not its own: that of a merged group, or of a half that is still being
    /// split off.
    pub fn group_standing_in_for(&self, name: &str) -> Option<&Arc<Group>> {
        match self.alias(name) {
            Some((_, alias)) => self.group_named(alias.group.as_str()),
            None => self.group_before_split(name),
        }
    }

    /// Returns the group that lists show under this name, which may be an alias.
    pub fn listed_group(&self, name: &str) -> Option<Arc<Group>> {
        self.group_named(name).cloned().or_else(|| {
            let (name, alias) = self.alias(name)?;
            Some(Arc::new(alias.view_of(name, self.group_named(alias.group.as_str())?)))
        })
    }

    /// Returns the groups that `SENTINEL MASTERS` and `INFO` list: all groups, and then the aliases.
    pub fn listed_groups(&self) -> impl Iterator<Item = Arc<Group>> {
        self.groups_by_name().cloned().chain(self.alias_names().filter_map(|name| self.listed_group(name.as_str())))
    }

    /// Returns the listed groups whose primary address changed after `revision`.
    pub fn listed_groups_moved_since(&self, revision: Revision) -> impl Iterator<Item = Arc<Group>> {
        let has_moved = move |name: &&GroupName| {
            self.alias(name.as_str()).is_some_and(|(_, alias)| {
                let group = self.group_named(alias.group.as_str());
                alias.since > revision || group.is_some_and(|group| group.primary_changed_at() > revision)
            })
        };
        let aliases = self.alias_names().filter(has_moved).filter_map(|name| self.listed_group(name.as_str()));
        self.moved_since(revision).cloned().chain(aliases)
    }
}

/// Makes each alias follow its server. An alias ends with that server, or when a group takes its name.
pub(super) fn follow_servers(state: &State, pool: &mut Pool, revision: Revision) {
    if pool.aliases.is_empty() {
        return;
    }
    Arc::make_mut(&mut pool.aliases).retain(|name, alias| {
        let Some(server) = pool.config.servers.iter().find(|server| server.name == alias.server) else {
            return false;
        };
        if server.group != alias.group {
            alias.former = state.group_named(alias.group.as_str()).map_or(alias.former, |group| group.primary);
            alias.group = server.group.clone();
            alias.since = revision;
        }
        state.group_named(name.as_str()).is_none()
    });
}

/// Returns a `+switch-master` for each alias of a pool that leads to another address than before.
pub(super) fn switch_events(before: &State, after: &State, pool: &Pool) -> Vec<Event> {
    if pool.aliases.is_empty() {
        return Vec::new();
    }
    let switch = |(name, alias): (&GroupName, &GroupAlias)| {
        let known = before.group_named(name.as_str()).or_else(|| before.group_standing_in_for(name.as_str()));
        let from = known.map_or(alias.former, |group| group.primary);
        let group = after.group_named(alias.group.as_str()).filter(|group| group.primary != from)?;
        let kind = EventKind::Switch { group: name.clone(), from, to: group.primary };
        Some(Event { revision: Some(group.primary_changed_at().max(alias.since)), group: Some(group.id), kind })
    };
    // A failed host may have a thousand primaries, so look up only the aliases of those that have moved.
    let moved: BTreeSet<&GroupName> = after.moved_since(before.revision()).map(|group| &group.name).collect();
    let may_differ =
        |(_, alias): &(&GroupName, &GroupAlias)| alias.since > before.revision() || moved.contains(&alias.group);
    pool.aliases.iter().filter(may_differ).filter_map(switch).collect()
}
