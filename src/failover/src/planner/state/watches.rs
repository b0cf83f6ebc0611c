//! The parts of [`PlannerState`](super::PlannerState) that exist only while something is watched.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use cfgserver_model::{Address, DataDir, Durability, InstanceInfo, Instant, NodeId, RunId, StartFence};

use crate::planner::case::Case;

/// A primary that may have less data than its replicas, because it restarted or was promoted with
/// stale data.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SuspectPrimary {
    /// When this leader first noticed it.
    pub(crate) at: Instant,
    /// Otherwise it was promoted with a stale mark.
    pub(crate) is_restarted: bool,
    /// The primary started without keys and still has none, although the group had keys.
    pub(crate) is_emptied: bool,
    pub(crate) run_id: RunId,
    pub(crate) began_with: InitialData,
    /// Until when a primary that started without keys is replaced, although clients write to it.
    pub(crate) replaceable_until: Instant,
    /// The primary's second replication id when first noticed. Redis forgets it, and the offset in
    /// `began_with`, when the first replica attaches to a process that has never replicated.
    pub(crate) loaded_history: Option<Arc<str>>,
}

/// What a primary had when it was started or promoted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum InitialData {
    /// No keys; or before Redis 7, which does not show what it loaded, at most this many.
    AtMost(u64),
    /// At most this many keys without a TTL. Redis before 7.0 does not show how many others had expired.
    LastingAtMost(u64),
    /// The group's history up to this offset.
    Until(u64),
    /// An append-only file, or a snapshot before Redis 7.
    Unknown,
}

impl InitialData {
    pub(crate) fn is_empty(self) -> bool {
        matches!(self, Self::AtMost(_) | Self::LastingAtMost(0))
    }

    /// Returns the offset up to which the primary is known to have had the group's history.
    pub(crate) fn end(self) -> u64 {
        match self {
            Self::Until(end) => end,
            Self::AtMost(_) | Self::LastingAtMost(_) | Self::Unknown => 0,
        }
    }
}

/// What this leader has observed since it saw the primary's process end.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct EndedPrimary {
    pub(crate) address: Address,
    pub(crate) since: Instant,
    /// Replicas that were paused or cut off at the end. They notice it only when they return, and then look as if they had been
    /// connected throughout.
    pub(crate) absent: BTreeSet<Address>,
}

/// What this leader has observed in a group with `confirming-replicas`. A new leader observes anew, and so only waits longer.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct DurabilityWatch {
    /// When the primary was last asked for INFO on its order connection.
    pub(crate) polled_at: Instant,
    /// When each confirmer last answered, or was listed by the primary.
    pub(crate) present_at: BTreeMap<Address, Instant>,
    pub(crate) unlinked_at: BTreeMap<Address, Unlinked>,
    pub(crate) barrier: Option<Barrier>,
    /// The start fences that this leader has saved, or failed to save, until the record has them.
    pub(crate) saved_fences: BTreeMap<Address, StartFence>,
    /// When the primary was first seen as a restarted process. Further restarts do not begin the wait anew.
    pub(crate) restarted_since: Option<Instant>,
    /// The last process whose exit its `cfgserver run` has reported.
    pub(crate) exited: Option<RunId>,
}

/// Since when a replica has sent the primary no acknowledgement, and the offset at which it has stayed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Unlinked {
    pub(crate) since: Instant,
    pub(crate) offset: u64,
}

/// A record that becomes true once enough replicas have the writes so far.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Barrier {
    pub(crate) goal: Durability,
    pub(crate) since: Instant,
    /// The primary's offset, and when it was read. It must be read after `since`, to include what former processes confirmed.
    pub(crate) offset: Option<(u64, Instant)>,
}

/// The former primaries of recent switches, and how far the last switch has spread.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct StrandedClients {
    /// When this leader first saw the last switch.
    pub(crate) seen_at: Instant,
    /// The nodes that have voted on the new primary, and so give out its address.
    pub(crate) informed: BTreeSet<NodeId>,
    pub(crate) last_informed_at: Instant,
    /// The former primaries, and when their clients were last disconnected.
    pub(crate) instances: BTreeMap<Address, Option<Instant>>,
}

impl StrandedClients {
    /// Records that an order which was sent at `sent_at` has disconnected the clients of an instance, or was denied.
    pub(crate) fn on_disconnected(&mut self, address: Address, sent_at: Instant) {
        if let Some(disconnected_at) = self.instances.get_mut(&address) {
            *disconnected_at = Some(sent_at);
        }
    }
}

/// The cases of the last plan that had any.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct LastDecision {
    pub(crate) cases: Vec<Case>,
    /// When a plan first had these cases.
    pub(crate) at: Instant,
    /// The group has been healthy or failed over since, so the same cases would be a new decision.
    pub(crate) is_over: bool,
}

/// The state of DNS lookups for one host and port.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct HostLookup {
    pub(crate) asked_at: Instant,
    pub(crate) in_flight: bool,
    /// When the last lookup ended.
    pub(crate) answered_at: Option<Instant>,
    /// The last result; `None` if the name could not be resolved.
    pub(crate) found: Option<ResolvedHost>,
    /// The process at the address of the member when the last lookup began. The result says nothing about a later one.
    pub(crate) about: Option<RunId>,
    /// When the first lookup about that process began.
    pub(crate) about_since: Instant,
    /// The process at the member's address when the lookup in flight began.
    pub(crate) asked_about: Option<RunId>,
}

impl HostLookup {
    pub(crate) fn leads_to(&self, address: Address) -> bool {
        self.found.as_ref().is_some_and(|found| found.ips.contains(&address.ip))
    }

    /// Whether the lookup began while this process had the address of the member, or found it behind the name.
    pub(crate) fn is_about(&self, info: &InstanceInfo) -> bool {
        let there = self.found.as_ref().and_then(|found| found.instance.as_ref());
        self.about.as_ref() == Some(&info.run_id) || there.is_some_and(|(_, there)| there.run_id == info.run_id)
    }
}

/// The result of a successful host lookup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ResolvedHost {
    /// The resolved IP addresses; never empty. The first one is used if none of them is known.
    pub ips: Vec<IpAddr>,
    /// The instance at the first address, if the member is recorded at none of them, or the host is an IP address.
    pub instance: Option<(Address, InstanceInfo)>,
    /// The folder of that instance.
    pub dir: DataDir,
}
