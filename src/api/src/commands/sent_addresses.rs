//! Tracks the primary addresses sent on a connection, to keep its `+switch-master` events
//! consistent with them.
//!
//! ```text
//! lookup, list, INFO --> sent addresses --> +switch-master: dropped if known, else from the address that was sent
//! ```
//!
//! On each connection, a group's addresses form one chain that never skips a link or goes back.
//! Tracking is by name, since that is all a client knows: a name that is removed and monitored
//! again continues its chain.
//!
//! A listing of all groups is stored as a single revision. Groups keep their recent switches, so
//! the listed addresses can be reconstructed. Groups that have moved since are found by revision,
//! not by comparing every sent address, because a thousand proxies with a thousand names each
//! repeat their subscription every second.
//!
//! Subscriptions and message framing are in `session`.

use std::borrow::Cow;
use std::collections::BTreeMap;

use cfgserver_model::defects::{self, Mutation};
use cfgserver_model::{AnnounceMode, Endpoint, Group, GroupName, Revision};
use cfgserver_state::State;
use cfgserver_state::sentinel::{RenderedEvent, is_safe_for_sentinel_aware_proxies};

use crate::view::ListenerMode;

/// Number of tracked names beyond the group count at which names without a group are dropped.
const GROUPLESS_NAMES_MAX: usize = 1024;

/// The command that returned a list of all groups.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ListKind {
    /// SENTINEL MASTERS.
    Maps,
    Info,
    /// CFG GROUPS, which no Sentinel-aware proxy sends.
    Settings,
}

/// Selects the `+switch-master` events that are withheld from a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SwitchFilter {
    /// No event is withheld.
    Nothing,
    /// The connection subscribes like a Sentinel-aware proxy, and its earlier requests show which
    /// kind it is. A client that requested no address, or sent SENTINEL MASTERS, is not such a
    /// proxy.
    BySignature,
    /// The connection is a Sentinel-aware proxy. It gets the switches of the names it looked up or,
    /// without lookups, of the groups that the INFO-parsing proxy can parse.
    Always,
}

/// The primary addresses sent on a connection, and the kinds of request that fetched them.
#[derive(Debug, Default)]
pub(super) struct SentAddresses {
    /// Revision at which the addresses of all groups were last sent.
    base: Option<Revision>,
    /// Names whose address was sent after `base`, plus all names that were looked up.
    names: BTreeMap<GroupName, TrackedName>,
    /// Revision at which every sent address was correct.
    sure: Option<Revision>,
    /// Like `sure`, but ignoring the switches withheld from this client.
    settled: Option<Revision>,
    asked_names: bool,
    asked_info: bool,
    asked_maps: bool,
    /// New names were looked up since the last prefix check.
    uncompared: bool,
    /// The client accepts only IP addresses, not host names.
    by_address: bool,
    is_outside: bool,
}

/// Tracking state of one group name that the client knows.
#[derive(Clone, Debug, Default)]
struct TrackedName {
    /// The endpoint sent after `base`, if any.
    answer: Option<SentEndpoint>,
    /// The client looked this name up.
    asked: bool,
}

/// A primary endpoint sent to the client, with the revision at which it was correct.
#[derive(Clone, Debug)]
struct SentEndpoint {
    revision: Revision,
    place: Endpoint,
}

impl SentAddresses {
    /// Creates the state for a connection that has been sent nothing. The legacy proxy port always
    /// gets IP addresses.
    pub(super) fn empty(listener_mode: ListenerMode) -> Self {
        Self {
            by_address: listener_mode == ListenerMode::LegacyProxy,
            is_outside: listener_mode == ListenerMode::Outside,
            ..Self::default()
        }
    }

    /// Records that the client looked up a group and is sent its primary.
    pub(super) fn record_lookup(&mut self, state: &State, group: &Group) {
        let revision = state.revision();
        let told = self.names.get(group.name.as_str());
        if told.is_some_and(|known| known.asked && known.answer.as_ref().is_some_and(|told| told.revision == revision))
        {
            // A repeated lookup in the same state sends nothing new.
            return;
        }
        let answer = SentEndpoint { revision, place: group.primary_endpoint(self.naming(state)) };
        self.ask(state, group.name.clone());
        self.put(state, group.name.clone(), answer);
    }

    /// Records a lookup of a group that does not exist. Invalid group names are not stored.
    pub(super) fn record_failed_lookup(&mut self, state: &State, name: &[u8]) {
        self.asked_names = true;
        if let Ok(name) = GroupName::new(name) {
            self.ask(state, name);
        }
    }

    /// Records that the client requested all groups. The request may still be rejected.
    pub(super) fn record_list_request(&mut self, kind: ListKind) {
        match kind {
            ListKind::Maps => self.asked_maps = true,
            ListKind::Info => self.asked_info = true,
            ListKind::Settings => {}
        }
    }

    /// Records that the client is sent the primary of every group.
    pub(super) fn record_list_sent(&mut self, state: &State) {
        self.base = Some(state.revision());
        self.names.retain(|name, known| {
            if state.listed_group(name.as_str()).is_some() {
                known.answer = None;
            }
            known.asked || known.answer.is_some()
        });
        self.note_right_at(state.revision());
    }

    /// Records a subscription change, after which withheld switches may be relevant to the client.
    pub(super) fn subscriptions_changed(&mut self) {
        self.settled = self.sure;
    }

    /// Whether the client gets a `+switch-master` when a group is monitored under this name.
    ///
    /// True for a client that was sent an address for the name, and for the Sentinel-aware proxy
    /// that reads lists, because the addresses in its configuration file outlive the groups here.
    pub(super) fn notifies_on_monitor(&self, filter: SwitchFilter, name: &GroupName, to: &Endpoint) -> bool {
        let told = self.names.get(name).is_some_and(|known| known.answer.is_some());
        (told || self.reads_lists(filter)) && self.concerns(filter, name.as_str(), to)
    }

    fn reads_lists(&self, filter: SwitchFilter) -> bool {
        match filter {
            SwitchFilter::Nothing => false,
            SwitchFilter::BySignature => self.asked_info && !self.asked_maps,
            SwitchFilter::Always => self.asked_info && !self.asked_names,
        }
    }

    /// Whether a switch of this group passes the filter for this client.
    pub(super) fn concerns(&self, filter: SwitchFilter, name: &str, to: &Endpoint) -> bool {
        let asked = || self.names.get(name).is_some_and(|known| known.asked);
        let safe = || is_safe_for_sentinel_aware_proxies(name, &self.as_told(to));
        match filter {
            SwitchFilter::Nothing => true,
            SwitchFilter::BySignature if self.asked_maps || !(self.asked_names || self.asked_info) => true,
            SwitchFilter::BySignature => asked() || (self.asked_info && safe()),
            SwitchFilter::Always if self.asked_names => asked(),
            SwitchFilter::Always => safe(),
        }
    }

    /// Returns two looked-up names where the first is a prefix of the second. Reported once per set
    /// of names.
    pub(super) fn take_prefix_collision(&mut self) -> Option<(GroupName, GroupName)> {
        if !std::mem::take(&mut self.uncompared) {
            return None;
        }
        let asked = self.names.iter().filter(|(_, known)| known.asked).map(|(name, _)| name);
        // The names are sorted, so a prefix is directly followed by a name that starts with it.
        let mut neighbours = asked.clone().zip(asked.skip(1));
        let pair = neighbours.find(|(short, long)| long.as_str().starts_with(short.as_str()));
        pair.map(|(short, long)| (short.clone(), long.clone()))
    }

    /// Returns the kind of Sentinel-aware proxy whose request pattern matches this client, if any.
    pub(super) fn legacy_proxy_kind(&self) -> Option<&'static str> {
        match (self.asked_maps, self.asked_names, self.asked_info) {
            (true, ..) | (_, false, false) => None,
            (false, true, _) => Some("netease"),
            (false, false, true) => Some("bdrp"),
        }
    }

    /// Returns the number of tracked names.
    pub(super) fn name_count(&self) -> usize {
        self.names.len()
    }

    /// Returns the groups that the client looked up by name.
    pub(super) fn looked_up_groups(&self) -> impl Iterator<Item = &GroupName> {
        self.names.iter().filter(|(_, known)| known.asked).map(|(name, _)| name)
    }

    /// Adapts an event to what this connection was sent before; `None` if it is stale or the client
    /// already has the address.
    pub(super) fn admit<'e>(&mut self, state: &State, event: &'e RenderedEvent) -> Option<Cow<'e, RenderedEvent>> {
        let Some((from, to)) = &event.switch else {
            return self.is_news(state, event).then_some(Cow::Borrowed(event));
        };
        let name = GroupName::new(event.switched_name()).ok()?;
        let revision = event.revision.unwrap_or_else(|| state.revision());
        let known = self.known(state, &name);
        if known.as_ref().is_some_and(|known| revision <= known.revision) {
            return None;
        }
        let (as_from, as_to) = (self.as_told(from), self.as_told(to));
        let place = as_to.clone();
        self.put(state, name.clone(), SentEndpoint { revision, place });
        match known {
            Some(known) if known.place == as_to => None,
            Some(known) if known.place != as_from => Some(Cow::Owned(event.with_switch(&name, known.place, as_to))),
            _ if self.by_address && (from.host.is_some() || to.host.is_some()) => {
                Some(Cow::Owned(event.with_switch(&name, as_from, as_to)))
            }
            _ => Some(Cow::Borrowed(event)),
        }
    }

    /// Whether only the IP address behind a host name changed. That is not a switch for clients
    /// that get host names.
    pub(super) fn keeps_name(&self, event: &RenderedEvent) -> bool {
        let places = event.switch.as_ref();
        let moved = places.is_some_and(|(from, to)| from.address != to.address);
        moved && places.is_some_and(|(from, to)| self.as_told(from) == self.as_told(to))
    }

    fn as_told(&self, place: &Endpoint) -> Endpoint {
        if self.by_address { place.by_address() } else { place.clone() }
    }

    fn naming(&self, state: &State) -> AnnounceMode {
        if self.by_address {
            AnnounceMode::Addresses
        } else if self.is_outside {
            state.header().shared.naming().outside()
        } else {
            state.header().shared.naming()
        }
    }

    /// Whether a non-switch event is still current. It is stale only if the client was sent a
    /// strictly later revision, because several events can share the revision of a switch.
    fn is_news(&self, state: &State, event: &RenderedEvent) -> bool {
        let (Some(revision), Some(group)) = (event.revision, event.group) else {
            return true;
        };
        let Some(group) = state.group(group) else {
            return true;
        };
        let answer = self.names.get(&group.name).and_then(|known| known.answer.as_ref());
        let told = answer.map(|answer| answer.revision).or(self.base);
        told.is_none_or(|told| revision >= told)
    }

    /// Returns, in switch order, a `+switch-master` for each group that passes `filter` and whose
    /// primary differs from the one sent. A Sentinel-aware proxy that reads lists also gets one for
    /// each new group, as on MONITOR.
    pub(super) fn missed_switches(&mut self, state: &State, filter: SwitchFilter) -> Vec<RenderedEvent> {
        let revision = state.revision();
        let Some(settled) = self.settled.filter(|settled| *settled < revision) else {
            return Vec::new();
        };
        let spared_before = self.sure != self.settled;
        let mut spared = false;
        let mut switches = Vec::new();
        for group in state.listed_groups_moved_since(settled) {
            let (known, to) = (self.known(state, &group.name), group.primary_endpoint(self.naming(state)));
            if known.is_none() && !self.reads_lists(filter) {
                continue;
            }
            let is_news = known.as_ref().is_none_or(|known| known.place != to);
            if !self.concerns(filter, group.name.as_str(), &to) {
                spared |= is_news;
                continue;
            }
            if !defects::is_on(Mutation::RepeatedSwitch) {
                let place = to.clone();
                self.put(state, group.name.clone(), SentEndpoint { revision, place });
            }
            if is_news {
                // A group that is new to the client has no old address: repeat the new one, as on MONITOR.
                let from = known.map_or_else(|| to.clone(), |known| known.place);
                switches.push(RenderedEvent::switch(group.id, &group.name, Some(revision), from, to));
            }
        }
        self.settled = Some(revision);
        if !spared && !spared_before {
            self.sure = Some(revision);
        }
        switches
    }

    /// Returns the address that the client has for a name, and the revision at which it was
    /// correct.
    fn known(&self, state: &State, name: &GroupName) -> Option<SentEndpoint> {
        if let Some(answer) = self.names.get(name).and_then(|known| known.answer.clone()) {
            return Some(answer);
        }
        let revision = self.base?;
        let group = state.listed_group(name.as_str())?;
        // A group keeps no history of its outside addresses.
        if self.is_outside && group.version > revision && group.primary_changed_at() <= revision {
            return None;
        }
        let place = group.primary_endpoint_at(revision, self.naming(state))?;
        Some(SentEndpoint { revision, place })
    }

    fn ask(&mut self, state: &State, name: GroupName) {
        self.asked_names = true;
        let known = self.names.entry(name).or_default();
        self.uncompared |= !known.asked;
        known.asked = true;
        self.forget(state);
    }

    fn put(&mut self, state: &State, name: GroupName, answer: SentEndpoint) {
        self.note_right_at(answer.revision);
        self.names.entry(name).or_default().answer = Some(answer);
        self.forget(state);
    }

    /// Records that an address correct at `revision` was sent.
    fn note_right_at(&mut self, revision: Revision) {
        for mark in [&mut self.sure, &mut self.settled] {
            let earlier = mark.filter(|_| !defects::is_on(Mutation::NewestVouchesForAll));
            *mark = Some(earlier.map_or(revision, |mark| mark.min(revision)));
        }
    }

    fn forget(&mut self, state: &State) {
        if self.names.len() > state.group_count() + GROUPLESS_NAMES_MAX {
            self.names.retain(|name, _| state.listed_group(name.as_str()).is_some());
        }
    }
}

#[cfg(test)]
mod tests;
