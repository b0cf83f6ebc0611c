//! Derives events from the difference between two states, for subscribers of a node that has fallen
//! behind.

use cfgserver_model::pools::Pool;
use cfgserver_model::{Event, EventKind, Group, Revision};

use crate::apply::primary_of;
use crate::{State, aliases};

/// Returns the events that bring a subscriber from `before` to `after`: first those of groups, then
/// new pool versions.
///
/// Each group name with a different primary yields one `+switch-master`, even if the group was
/// removed and monitored again, because clients know groups by name. New names are reported too,
/// since a client may know them from an earlier group. Removed names are not reported.
pub fn catch_up_events(before: &State, after: &State) -> Vec<Event> {
    let switches = after.groups().filter_map(|group| switch_between(before, group));
    let pools = after.pools().flat_map(|pool| pool_events(before, after, pool));
    switches.chain(pools).collect()
}

/// Returns the events for a pool whose aliases, version or set of read replicas has changed.
pub(super) fn pool_events(before: &State, after: &State, pool: &Pool) -> Vec<Event> {
    let (pool_before, name) = (before.pool(pool.name.as_str()), &pool.name);
    let (version, reads) = (pool.version, pool.readable.version);
    let event = |revision: Revision, kind| Event { revision: Some(revision), group: None, kind };
    let mut events = aliases::switch_events(before, after, pool);
    if pool_before.is_none_or(|before| before.version != version) {
        let pool = name.as_str().into();
        events.push(event(version, EventKind::Topology { pool, version }));
    }
    if reads != pool_before.map_or(0, |before| before.readable.version) && reads > 0 {
        let (pool, version) = (name.as_str().into(), reads);
        events.push(event(version, EventKind::Reads { pool, version }));
    }
    events
}

fn switch_between(before: &State, group: &Group) -> Option<Event> {
    let kind = match before.listed_group(group.name.as_str()) {
        Some(old) if old.primary == group.primary => return None,
        Some(old) => EventKind::Switch { group: group.name.clone(), from: old.primary, to: group.primary },
        None => EventKind::Monitor { primary: primary_of(group), quorum: group.config.quorum },
    };
    Some(Event { revision: Some(group.primary_changed_at()), group: Some(group.id), kind })
}
