//! Where every instance runs, and what moves: the reply to `CFG STATUS MAP`, from which the web page draws its map.
//!
//! The page asks every second, so a node keeps its last map in parts: each host, the places, the moves. A client names the picture that it
//! has, and gets the parts that have changed since. Programs read the fields: they keep their names and meanings.

mod cells;
mod moves;
#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests;

use std::collections::BTreeMap;
use std::net::IpAddr;

use cfgserver_model::{Age, Instant, Revision};
use serde::Serialize;

use super::{Source, Sources, fleet_size};

/// News are looked for so often without a sign of them, in milliseconds for each group: replicas lose their link, moves get old.
const AGE_MS_PER_GROUP: Age = 2;
const AGE_MS_MIN: Age = 900;
const AGE_MS_MAX: Age = 10_000;
/// And never more often than this, however many clients ask.
const PAUSE_MS: Age = 200;

/// The map that a node has made last.
#[derive(Debug, Default)]
pub struct KnownMap {
    /// Tells the pictures of this process from those of another one.
    origin: String,
    version: u64,
    /// Clients with an earlier version get everything: a host has gone.
    whole_before: u64,
    made: Option<Made>,
    hosts: BTreeMap<IpAddr, Part>,
    places: Part,
    moves: Part,
}

#[derive(Clone, Copy, Debug)]
struct Made {
    at: Instant,
    revision: Revision,
    verdicts: u64,
}

/// JSON, and the version that has changed it last.
#[derive(Debug, Default)]
struct Part {
    text: Box<str>,
    version: u64,
}

impl Part {
    /// Returns whether that is a change.
    fn set(&mut self, value: &impl Serialize, version: u64) -> bool {
        // Nothing in it can fail to be written.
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
struct Head {
    #[serde(flatten)]
    source: Source,
    /// The name of this picture, for the next request.
    picture: String,
    /// Hosts that are not in this reply are gone.
    whole: bool,
    /// The nodes that are silent.
    nodes_down: Vec<u64>,
}

impl KnownMap {
    /// The parts that have changed since a picture; all for an unknown one. `verdicts` changes with each verdict of the node.
    pub fn since(&mut self, sources: &Sources<'_>, verdicts: u64, picture: &str) -> String {
        if self.is_due(sources, verdicts) {
            self.renew(sources, verdicts);
        }
        let known = picture.strip_prefix(&self.origin).and_then(|rest| rest.parse().ok());
        let known = known.filter(|known| (self.whole_before..=self.version).contains(known));
        let silent = sources.node.peers.iter().filter(|peer| peer.down);
        let head = Head {
            source: sources.source(),
            picture: format!("{}{}", self.origin, self.version),
            whole: known.is_none(),
            nodes_down: silent.map(|peer| peer.id).collect(),
        };
        let is_new = |part: &&Part| known.is_none_or(|known| part.version > known);
        let mut text = serde_json::to_string(&head).unwrap_or_default();
        text.pop();
        for (name, part) in [("places", &self.places), ("moves", &self.moves)] {
            text.extend(is_new(&part).then(|| format!(",\"{name}\":{}", part.text)));
        }
        let hosts = Vec::from_iter(self.hosts.values().filter(is_new).map(|part| &*part.text));
        format!("{text},\"hosts\":[{}]}}", hosts.join(","))
    }

    fn is_due(&self, sources: &Sources<'_>, verdicts: u64) -> bool {
        self.made.is_none_or(|made| {
            let has_news = (made.revision, made.verdicts) != (sources.state.revision(), verdicts);
            let calm_ms = (fleet_size(sources.state) * AGE_MS_PER_GROUP).clamp(AGE_MS_MIN, AGE_MS_MAX);
            sources.now.since(made.at) >= if has_news { PAUSE_MS } else { calm_ms }
        })
    }

    fn renew(&mut self, sources: &Sources<'_>, verdicts: u64) {
        if self.made.is_none() {
            self.origin = format!("{}-{:x}-", sources.node.id, sources.times.wall.0);
        }
        let (next, hosts, before) = (self.version + 1, cells::hosts(sources), self.hosts.len());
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
        self.made = Some(Made {
            at: sources.now,
            revision: sources.state.revision(),
            verdicts,
        });
    }
}
