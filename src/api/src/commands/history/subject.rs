//! Selects the records about one object, host or instance.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use cfgserver_model::resp::Reply;
use cfgserver_model::text::closest;
use cfgserver_model::{Address, GroupName};
use cfgserver_state::sentinel::errors;
use cfgserver_state::{ChangedValue, HistoryEvent, HistoryRecord, ObjectKind, OperatorChange, State};

/// What a client asks the history about.
pub(super) struct Subject<'a> {
    name: &'a str,
    /// Set if the name is an address.
    place: Option<Place>,
    /// The groups of the pool that has the name.
    groups: BTreeSet<&'a GroupName>,
}

/// A host, or with a port one of its instances.
#[derive(Clone, Copy)]
struct Place {
    ip: IpAddr,
    port: Option<u16>,
}

impl Place {
    fn parse(word: &str) -> Option<Self> {
        match word.parse::<SocketAddr>() {
            Ok(address) => Some(Self { ip: address.ip().to_canonical(), port: Some(address.port()) }),
            Err(_) => word.parse::<IpAddr>().ok().map(|ip| Self { ip: ip.to_canonical(), port: None }),
        }
    }

    /// Whether the places are the same, or one is the host of the other.
    fn overlaps(self, other: Self) -> bool {
        self.ip == other.ip && self.port.zip(other.port).is_none_or(|(own, its)| own == its)
    }

    fn has(self, address: Address) -> bool {
        self.overlaps(Self { ip: address.ip, port: Some(address.port) })
    }

    fn is_named_in(self, text: &str) -> bool {
        text.split([' ', ',']).filter_map(Self::parse).any(|other| self.overlaps(other))
    }
}

impl<'a> Subject<'a> {
    pub(super) fn new(name: &'a str, state: &'a State) -> Self {
        let servers = state.pool(name).into_iter().flat_map(|pool| &pool.config.servers);
        Self { name, place: Place::parse(name), groups: servers.map(|server| &server.group).collect() }
    }

    /// Returns the part of a record that is about this subject.
    pub(super) fn part_of(&self, record: &HistoryRecord) -> Option<HistoryRecord> {
        let what = match &record.what {
            HistoryEvent::Switched(switched) => {
                let new = switched.new_group.as_ref();
                let mut instances =
                    [Some(switched.from), switched.to, new.map(|new| new.primary)].into_iter().flatten();
                let is_there = self.place.is_some_and(|place| instances.any(|address| place.has(address)));
                let mut groups = [Some(&switched.group), new.map(|new| &new.name)].into_iter().flatten();
                let is_meant = groups.any(|group| group.as_str() == self.name || self.groups.contains(group));
                if !is_meant && !is_there {
                    return None;
                }
                record.what.clone()
            }
            HistoryEvent::Changed(changed) => {
                let values: Vec<_> = changed.values.iter().filter_map(|value| self.part_of_value(value)).collect();
                if values.is_empty() {
                    return None;
                }
                HistoryEvent::Changed(OperatorChange { values, left_out: 0 })
            }
        };
        Some(HistoryRecord { at: record.at, date: record.date, by: record.by.clone(), what })
    }

    fn part_of_value(&self, value: &ChangedValue) -> Option<ChangedValue> {
        let narrowed = |names: Vec<Arc<str>>| ChangedValue {
            kind: value.kind,
            option: value.option.clone(),
            before: value.before.clone(),
            after: value.after.clone(),
            names,
        };
        if value.names.binary_search_by(|name| (**name).cmp(self.name)).is_ok() {
            return Some(narrowed(vec![self.name.into()]));
        }
        let place = self.place?;
        let mut texts = value.before.iter().chain(&value.after).chain([&value.option]);
        if texts.any(|text| place.is_named_in(text)) {
            return Some(value.clone());
        }
        // A keeper's name is its address.
        let names: Vec<_> = value.names.iter().filter(|name| place.is_named_in(name)).cloned().collect();
        if names.is_empty() { None } else { Some(narrowed(names)) }
    }

    /// Returns an error if nothing has this name, now or in any record.
    pub(super) fn error_if_unknown(&self, state: &State) -> Option<Reply> {
        let known = names(state);
        let is_current = known.contains(self.name) || self.place.is_some_and(|place| is_known_host(state, place.ip));
        if is_current || state.history().before(u64::MAX).any(|(_, record)| self.part_of(record).is_some()) {
            return None;
        }
        if self.place.is_some() {
            return Some(errors::no_such_host(self.name.as_bytes()));
        }
        Some(errors::unknown_object(self.name, closest(self.name, known.iter().map(String::as_str))))
    }
}

fn is_known_host(state: &State, host: IpAddr) -> bool {
    let mut shard_nodes = state.redis_clusters().flat_map(|cluster| cluster.nodes.values());
    !state.groups_on(host).is_empty() || shard_nodes.any(|node| node.address.ip == host)
}

/// Returns the names of all current objects that can have history records.
fn names(state: &State) -> BTreeSet<String> {
    let groups = state.groups().map(|group| group.name.to_string());
    let pools = state.pools().map(|pool| pool.name.to_string());
    let users = state.users().all().into_keys().map(|name| name.to_string());
    let nodes = state.nodes().keys().map(|id| format!("node-{id}"));
    let others = [ObjectKind::DEFAULTS, ObjectKind::CLUSTER].map(str::to_owned);
    let clusters = state.redis_clusters().map(|cluster| cluster.name.to_string());
    groups.chain(clusters).chain(pools).chain(users).chain(nodes).chain(others).collect()
}
