//! What only successive INFO replies show: resyncs that fail, and clients that keep writing to a replica. No failover depends on it.

use crate::{DurationMs, FullSyncProgress, InstanceInfo, Instant, Role};

/// Number of full resyncs that are remembered for a primary.
const FULL_SYNCS_MAX: usize = 32;
/// After a switch, clients write to the old primary for a moment. They have missed it if they still do after this time.
const MISSED_SWITCH_MS: DurationMs = 15_000;
/// One burst of writes can raise the counter in two successive INFO replies.
const MISSED_SWITCH_REPLIES: u32 = 3;

/// Figures of INFO from which [`ReplicationTrend`] is derived.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ReplicationCounts {
    /// `sync_full`: the full resyncs that replicas have requested.
    pub full_syncs: u64,
    /// `errorstat_READONLY` (Redis 6.2 and later).
    pub read_only_errors: u64,
    /// The listed replicas that wait for a snapshot, or are receiving one.
    pub syncing_replicas: u32,
}

/// The recent course of one process's replication.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReplicationTrend {
    /// Present from when a replica is seen without a link to its present source, until two INFO replies in a row show one.
    pub unlinked: Option<Unlinked>,
    /// The latest full resyncs that replicas have requested from this process, oldest first.
    pub full_syncs: Vec<FullSyncRequest>,
    /// The last two INFO replies show a replica with a link, and the same offset.
    pub is_standing_still: bool,
    /// When the link was last seen to come up.
    pub linked_at: Instant,
    rejected_writes: Option<RejectedWrites>,
}

/// A replica's attempts to get in sync.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Unlinked {
    pub since: Instant,
    /// When the replica was last seen receiving or loading data; `since` if it never was.
    pub busy_at: Instant,
    /// Number of transfers that were seen to end without a lasting link.
    pub failed_transfers: u32,
}

/// A full resync, as first seen on its source.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FullSyncRequest {
    pub at: Instant,
    /// The source's replication offset.
    pub offset: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct RejectedWrites {
    first_at: Instant,
    last_at: Instant,
    /// Number of INFO replies in which the counter had risen.
    replies: u32,
}

impl ReplicationTrend {
    /// Records an INFO reply. `before` is the previous one.
    pub fn on_info(&mut self, before: Option<&InstanceInfo>, info: &InstanceInfo, now: Instant) {
        let before = before.filter(|before| before.run_id == info.run_id);
        if before.is_none() {
            *self = Self::default();
        }
        self.is_standing_still =
            info.is_streaming() && before.is_some_and(|before| before.replica_offset == info.replica_offset);
        let before = before.unwrap_or(info);
        if info.is_streaming() && !before.is_streaming() {
            self.linked_at = now;
        }
        self.follow_link(before, info, now);
        self.follow_rejected_writes(before, info, now);
        let requested = info.replication.full_syncs.saturating_sub(before.replication.full_syncs);
        for _ in 0..requested.min(FULL_SYNCS_MAX as u64) {
            if self.full_syncs.len() == FULL_SYNCS_MAX {
                self.full_syncs.remove(0);
            }
            let offset = info.primary_offset;
            self.full_syncs.push(FullSyncRequest { at: now, offset });
        }
    }

    /// Returns since when clients have kept writing to this replica.
    pub fn misdirected_since(&self) -> Option<Instant> {
        let writes = self.rejected_writes?;
        let lasts =
            writes.replies >= MISSED_SWITCH_REPLIES && writes.last_at.since(writes.first_at) >= MISSED_SWITCH_MS;
        lasts.then_some(writes.first_at)
    }

    fn follow_link(&mut self, before: &InstanceInfo, info: &InstanceInfo, now: Instant) {
        let has_new_source = (&before.primary_host, before.primary_port) != (&info.primary_host, info.primary_port);
        if has_new_source || (before.is_streaming() && info.is_streaming()) {
            self.unlinked = None;
        }
        if info.role == Role::Primary || info.is_streaming() {
            return;
        }
        let unlinked = match &mut self.unlinked {
            Some(unlinked) => {
                unlinked.failed_transfers += u32::from(has_failed(before, info));
                unlinked
            }
            none => none.insert(Unlinked { since: now, busy_at: now, failed_transfers: 0 }),
        };
        // Attempts that fail before any data arrives follow each other so closely that INFO shows one transfer that stands still.
        let stands_still =
            before.sync_in_progress && info.sync_in_progress && before.sync_progress == info.sync_progress;
        if info.loading || (info.is_syncing_or_loading() && !stands_still) {
            unlinked.busy_at = now;
        }
    }

    fn follow_rejected_writes(&mut self, before: &InstanceInfo, info: &InstanceInfo, now: Instant) {
        if info.role == Role::Primary {
            self.rejected_writes = None;
        } else if info.replication.read_only_errors > before.replication.read_only_errors {
            let earlier = self.rejected_writes;
            self.rejected_writes = Some(RejectedWrites {
                first_at: earlier.map_or(now, |writes| writes.first_at),
                last_at: now,
                replies: earlier.map_or(1, |writes| writes.replies.saturating_add(1)),
            });
        } else {
            self.rejected_writes.take_if(|writes| now.since(writes.last_at) >= MISSED_SWITCH_MS);
        }
    }
}

/// Whether a transfer has ended or begun again between two INFO replies, the later of which shows no link.
fn has_failed(before: &InstanceInfo, info: &InstanceInfo) -> bool {
    let received = |info: &InstanceInfo| match info.sync_progress {
        FullSyncProgress::Part { read, .. } | FullSyncProgress::Read(read) => Some(read),
        FullSyncProgress::Nothing | FullSyncProgress::AllBut(_) => None,
    };
    let has_begun_again = received(before).zip(received(info)).is_some_and(|(then, now)| now < then);
    let has_ended = before.sync_in_progress && !info.is_syncing_or_loading();
    before.is_streaming() || has_ended || has_begun_again
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::healthy_info;

    /// The trend after these INFO replies, ten seconds apart.
    fn after(replies: &[&InstanceInfo]) -> ReplicationTrend {
        let (mut trend, mut before) = (ReplicationTrend::default(), None);
        for (info, at) in replies.iter().zip((0..).map(|count| Instant(count * 10_000))) {
            trend.on_info(before.replace(*info), info, at);
        }
        trend
    }

    #[test]
    fn only_a_transfer_that_leaves_no_lasting_link_has_failed() {
        let linked = healthy_info("a", Role::Replica);
        let idle = InstanceInfo { primary_link_up: false, ..linked.clone() };
        let read = |bytes| InstanceInfo {
            sync_in_progress: true,
            sync_progress: FullSyncProgress::Read(bytes),
            ..idle.clone()
        };
        let repointed = InstanceInfo { primary_port: 1, ..idle.clone() };
        let failed = |replies: &[&InstanceInfo]| after(replies).unlinked.map(|unlinked| unlinked.failed_transfers);
        assert_eq!(failed(&[&linked, &idle, &read(1), &read(9), &linked]), Some(0));
        assert_eq!(failed(&[&idle, &read(1), &idle, &read(9), &read(2)]), Some(2));
        assert_eq!(failed(&[&idle, &linked, &idle, &linked, &idle]), Some(2));
        assert_eq!(failed(&[&read(1), &idle, &linked, &linked]), None);
        assert_eq!(failed(&[&read(1), &idle, &read(1), &repointed]), Some(0));
    }

    #[test]
    fn a_standstill_counts_from_the_end_of_a_resync() {
        let linked = healthy_info("a", Role::Replica);
        let syncing = InstanceInfo { primary_link_up: false, sync_in_progress: true, ..linked.clone() };
        let trend = after(&[&linked, &syncing, &syncing, &linked, &linked]);
        assert!(trend.is_standing_still);
        assert_eq!(trend.linked_at, Instant(30_000));
    }

    #[test]
    fn clients_have_missed_a_switch_only_while_their_errors_keep_rising() {
        let since = |errors: &[u64]| {
            let info = |count: &u64| {
                let mut info = healthy_info("a", Role::Replica);
                info.replication.read_only_errors = *count;
                info
            };
            let infos = Vec::from_iter(errors.iter().map(info));
            after(&Vec::from_iter(&infos)).misdirected_since()
        };
        assert_eq!(since(&[500, 500, 500]), None);
        assert_eq!(since(&[0, 40, 90, 90]), None);
        assert_eq!(since(&[0, 1, 2, 3]), Some(Instant(10_000)));
        assert_eq!(since(&[0, 1, 1, 2, 2, 3, 3]), Some(Instant(10_000)));
        assert_eq!(since(&[0, 1, 2, 3, 3, 3]), None);
    }
}
