//! The reply to `CFG STATUS MAP`: where every instance runs and what is moving, for the web UI's
//! map.
//!
//! The UI polls every second, so a node caches its last map in parts: each host, the zones and
//! keepers, and the moves. A client sends the id of its snapshot and gets only the parts changed
//! since. Field names and meanings are a stable interface.

mod cells;
mod moves;
#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests;

use std::collections::BTreeMap;
use std::net::IpAddr;

use cfgserver_model::{DurationMs, Instant, Revision};
use serde::Serialize;

use super::suspects::{Suspect, SuspectRow};
use super::{SnapshotOrigin, StatusInput, fleet_size};

/// Refresh interval per group, in milliseconds, when neither revision nor verdicts changed.
/// Replicas can still lose their link, and moves age.
const AGE_MS_PER_GROUP: DurationMs = 2;
const AGE_MS_MIN: DurationMs = 900;
const AGE_MS_MAX: DurationMs = 10_000;
/// Minimum interval between rebuilds, however many clients poll.
const REFRESH_INTERVAL_MS_MIN: DurationMs = 200;

/// A node's most recently built map, versioned per part.
#[derive(Debug, Default)]
pub struct MapCache {
    /// Prefix of snapshot ids that distinguishes this process from others.
    origin: String,
    version: u64,
    /// Clients with an earlier version get the full map, because a host was removed.
    whole_before: u64,
    made: Option<MapBuildStamp>,
    hosts: BTreeMap<IpAddr, MapPart>,
    places: MapPart,
    moves: MapPart,
    suspects: Vec<Suspect>,
}

/// When the map was last built, and from which revision and verdict count.
#[derive(Clone, Copy, Debug)]
struct MapBuildStamp {
    at: Instant,
    revision: Revision,
    verdicts: u64,
}

/// One part of the map as JSON, with the version that last changed it.
#[derive(Debug, Default)]
struct MapPart {
    text: Box<str>,
    version: u64,
}

impl MapPart {
    /// Stores the value and returns whether it changed.
    fn set(&mut self, value: &impl Serialize, version: u64) -> bool {
        // Serializing a part of the map cannot fail.
        let text = serde_json::to_string(value).unwrap_or_default();
        let is_new = *self.text != text;
        if is_new {
            (self.text, self.version) = (text.into(), version);
        }
        is_new
    }
}

#[derive(Serialize)]
#[serde(rename_all = "kebab-case")]
struct MapHeader<'a> {
    #[serde(flatten)]
    source: SnapshotOrigin,
    /// Id of this snapshot, to send with the next request.
    picture: String,
    /// This is a full map: hosts missing from it have been removed.
    whole: bool,
    /// The unreachable nodes.
    nodes_down: Vec<u64>,
    /// The primaries that do not reply and are not yet considered down. Sent in every reply, because their times change.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    suspects: Vec<SuspectRow<'a>>,
}

impl MapCache {
    /// Returns, as JSON, the parts changed since the snapshot id `picture`, or all parts for an
    /// unknown id. `verdicts` changes with each verdict of the node.
    pub fn changes_since(&mut self, sources: &StatusInput<'_>, verdicts: u64, picture: &str) -> String {
        if self.is_due(sources, verdicts) {
            self.renew(sources, verdicts);
        }
        let known = picture.strip_prefix(&self.origin).and_then(|rest| rest.parse().ok());
        let known = known.filter(|known| (self.whole_before..=self.version).contains(known));
        let silent = sources.node.peers.iter().filter(|peer| peer.down);
        let head = MapHeader {
            source: sources.source(),
            picture: format!("{}{}", self.origin, self.version),
            whole: known.is_none(),
            nodes_down: silent.map(|peer| peer.id).collect(),
            suspects: self.suspects.iter().map(|suspect| suspect.row(sources.now)).collect(),
        };
        let is_new = |part: &&MapPart| known.is_none_or(|known| part.version > known);
        let mut text = serde_json::to_string(&head).unwrap_or_default();
        text.pop();
        for (name, part) in [("places", &self.places), ("moves", &self.moves)] {
            text.extend(is_new(&part).then(|| format!(",\"{name}\":{}", part.text)));
        }
        let hosts = Vec::from_iter(self.hosts.values().filter(is_new).map(|part| &*part.text));
        format!("{text},\"hosts\":[{}]}}", hosts.join(","))
    }

    fn is_due(&self, sources: &StatusInput<'_>, verdicts: u64) -> bool {
        self.made.is_none_or(|made| {
            let has_news = (made.revision, made.verdicts) != (sources.state.revision(), verdicts);
            let calm_ms = (fleet_size(sources.state) * AGE_MS_PER_GROUP).clamp(AGE_MS_MIN, AGE_MS_MAX);
            sources.now.since(made.at) >= if has_news { REFRESH_INTERVAL_MS_MIN } else { calm_ms }
        })
    }

    fn renew(&mut self, sources: &StatusInput<'_>, verdicts: u64) {
        if self.made.is_none() {
            self.origin = format!("{}-{:x}-", sources.node.id, sources.times.wall.0);
        }
        let (hosts, suspects) = cells::hosts(sources);
        self.suspects = suspects;
        let (next, before) = (self.version + 1, self.hosts.len());
        self.hosts.retain(|ip, _| hosts.contains_key(ip));
        let mut has_changed = self.hosts.len() < before;
        if has_changed {
            self.whole_before = next;
        }
        for (ip, host) in &hosts {
            has_changed |= self.hosts.entry(*ip).or_default().set(host, next);
        }
        has_changed |= self.places.set(&cells::places(sources.state), next);
        has_changed |= self.moves.set(&moves::moves(sources), next);
        self.version += u64::from(has_changed);
        self.made = Some(MapBuildStamp { at: sources.now, revision: sources.state.revision(), verdicts });
    }
}
