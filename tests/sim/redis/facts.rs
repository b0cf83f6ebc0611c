//! INFO as a node reads it. The text is printed and parsed when anything but its numbers is new; where only numbers
//! moved they are put into what was parsed before.

use std::sync::Arc;

use cfgserver_model::replies::parse_info;
use cfgserver_model::{InstanceInfo, LoadedKeys};

use super::{Fleet, Index, Replica};

/// All of INFO but its numbers.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Shape {
    starts: u32,
    loading: bool,
    saved_at: u64,
    failing_over: bool,
    follows: Option<cfgserver_model::Address>,
    link_up: bool,
    syncing: bool,
    lineage: u32,
    second_lineage: Option<u32>,
    /// Who copies from it, and whether streaming.
    replicas: Vec<(Index, Replica)>,
}

/// What was parsed last of an instance.
#[derive(Debug)]
pub(crate) struct Parsed {
    shape: Shape,
    info: Arc<InstanceInfo>,
}

impl Fleet {
    /// What parsing the INFO of an instance gives.
    pub(crate) fn facts(&mut self, who: Index, now: u64) -> Arc<InstanceInfo> {
        let shape = self.shape(who, now);
        if self.parsed.len() <= who {
            self.parsed.resize_with(self.servers.len(), || None);
        }
        let info = match self.parsed[who].take() {
            Some(known) if known.shape == shape && self.servers[who].host.is_none() && !self.shows_lag => {
                self.renumbered(who, known.info, now)
            }
            _ => Arc::new(self.read(who, now)),
        };
        self.parsed[who] = Some(Parsed { shape, info: info.clone() });
        info
    }

    /// Prints and parses.
    pub(crate) fn read(&self, who: Index, now: u64) -> InstanceInfo {
        let text = self.info(who, now);
        parse_info(text.as_bytes()).unwrap_or_else(|error| panic!("the model's INFO: {error}: {text}"))
    }

    fn shape(&self, who: Index, now: u64) -> Shape {
        let server = &self.servers[who];
        Shape {
            starts: server.starts,
            loading: server.loading(now),
            saved_at: server.saved_at,
            failing_over: server.failing_over.is_some(),
            follows: server.follows,
            link_up: server.link_up(),
            syncing: server.syncing(),
            lineage: server.lineage,
            second_lineage: server.second_lineage,
            replicas: self.copies(who).map(|(other, replica, _)| (other, replica)).collect(),
        }
    }

    fn renumbered(&self, who: Index, mut info: Arc<InstanceInfo>, now: u64) -> Arc<InstanceInfo> {
        let server = &self.servers[who];
        let offset = self.offset(who, now);
        let is_replica = server.follows.is_some();
        let replica_offset = if is_replica { self.offset_shown(who, now) } else { 0 };
        let down_ms = if is_replica && !server.link_up() {
            server.disconnected_at.map(|lost_at| now.saturating_sub(lost_at) / 1_000 * 1_000)
        } else {
            Some(0)
        };
        let (keys, changes) = self.keys_shown(who, now);
        let (keys, volatile_keys) = (keys.count(), keys.volatile);
        let uptime_s = now.saturating_sub(server.started_at) / 1_000;
        let loaded = match info.loaded {
            LoadedKeys::AtLeast(_) => LoadedKeys::AtLeast(keys.saturating_sub(changes)),
            loaded => loaded,
        };
        let silent_ms = self.silent_s(who, now).unwrap_or_default() * 1_000;
        let mut offsets = self.copies(who).map(|(other, ..)| self.offset(other, now));
        let same = info.primary_offset == offset
            && info.replica_offset == replica_offset
            && info.primary_link_down_ms == down_ms
            && (info.keys, info.volatile_keys, info.loaded) == (keys, volatile_keys, loaded)
            && (info.uptime_s, info.primary_silent_ms, info.unsaved_changes) == (uptime_s, silent_ms, changes)
            && info.replicas.iter().all(|line| offsets.next() == Some(line.offset));
        if !same {
            let info = Arc::make_mut(&mut info);
            info.primary_offset = offset;
            info.replica_offset = replica_offset;
            info.primary_link_down_ms = down_ms;
            (info.keys, info.volatile_keys, info.loaded) = (keys, volatile_keys, loaded);
            (info.uptime_s, info.primary_silent_ms, info.unsaved_changes) = (uptime_s, silent_ms, changes);
            for (line, (other, ..)) in info.replicas.iter_mut().zip(self.copies(who)) {
                line.offset = self.offset(other, now);
            }
        }
        info
    }
}
