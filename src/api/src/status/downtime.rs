//! How long something has been down, as far as this node knows.

use std::fmt;

use cfgserver_model::text::format_duration;
use cfgserver_model::{DurationMs, Instant, ObservedClusterNode, Sighting};

use super::{ClusterNodeRow, GroupCondition, HostRow, InstanceRow, down_since};

/// The length of an outage. Displayed as `23 s`, or as `at least 1.5 s` if it began before this node could see it, as after a restart of
/// the node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Downtime {
    pub ms: DurationMs,
    pub never_seen_up: bool,
}

impl Downtime {
    pub(super) fn of(sighting: &Sighting, now: Instant) -> Option<Self> {
        let since = down_since(sighting)?;
        Some(Self { ms: now.since(since), never_seen_up: never_seen_up(sighting) })
    }

    pub(super) fn of_cluster_node(node: &ObservedClusterNode, ms: DurationMs) -> Self {
        Self { ms, never_seen_up: node.last.is_none() }
    }
}

/// Whether an instance has been down for as long as this node has probed it.
pub(super) fn never_seen_up(sighting: &Sighting) -> bool {
    down_since(sighting) == Some(sighting.watched_since)
}

impl fmt::Display for Downtime {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let bound = if self.never_seen_up { "at least " } else { "" };
        write!(formatter, "{bound}{}", format_duration(self.ms))
    }
}

macro_rules! has_downtime {
    ($($row:ty),+) => {$(
        impl $row {
            /// Returns `down_ms` with its precision.
            pub fn downtime(&self) -> Option<Downtime> {
                Some(Downtime { ms: self.down_ms?, never_seen_up: self.never_seen_up })
            }
        }
    )+};
}

has_downtime!(ClusterNodeRow, GroupCondition, HostRow, InstanceRow);
