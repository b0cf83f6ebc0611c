//! Behavior of a node that is low on disk space. The thresholds are in `storage`.
//!
//! - A leader whose disk is low or full transfers leadership to a node with space. If there is
//!   none, it rejects client writes while failovers continue.
//! - A follower whose disk is low replicates normally. With a full disk it accepts no entries,
//!   stays a voter, and answers lookups from its local state.

use std::time::Duration;

use cfgserver_model::{DurationMs, NodeId};
use cfgserver_protocol::WriteError;
use tracing::{info, warn};

use super::handle::PEER_DOWN_MS;
use super::handover::successors;
use super::requests::LowDiskPolicy;
use super::shared::ConsensusCore;
use crate::storage::DiskSpace;

/// Interval at which the leader checks whether low disk space requires a leadership transfer.
const LEADER_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Backoff after a failed leadership transfer.
const RETRY_BACKOFF: Duration = Duration::from_secs(5);
/// Maximum delay before a follower with a full disk rejects an append.
const REFUSAL_MS: DurationMs = 5_000;
const DISK_POLL_INTERVAL: Duration = Duration::from_millis(50);

impl ConsensusCore {
    /// Rejects writes that a client can retry later, while this leader is low on disk space.
    pub(super) fn check_disk_space(&self, no_room: LowDiskPolicy) -> Result<(), WriteError> {
        if no_room == LowDiskPolicy::Allowed || self.store.room() == DiskSpace::Enough {
            return Ok(());
        }
        if self.successor_with_room().is_some() {
            // Nothing was written, so `NoLeader` makes the caller retry on the successor within its deadline.
            return Err(WriteError::NoLeader);
        }
        Err(WriteError::Refused(format!(
            "the disk of node {}, which leads, is almost full, and no other node has room: changes are refused until there \
             is room; lookups and failovers go on",
            self.me
        )))
    }

    /// Rejects entries while the disk is full. The rejection is delayed until there is space or a
    /// timeout passes, because the leader resends immediately.
    ///
    /// Delayed entries are never accepted. Later appends on the same connection may have been
    /// answered with a conflict meanwhile, and openraft's leader aborts if a conflict follows an
    /// accepted entry.
    pub(super) async fn refuse_while_full(&self) -> Result<(), String> {
        if self.store.room() != DiskSpace::Full {
            return Ok(());
        }
        let until = self.clock.now().plus(REFUSAL_MS);
        while self.store.room() == DiskSpace::Full && self.clock.now() < until {
            tokio::time::sleep(DISK_POLL_INTERVAL).await;
        }
        Err(format!("the disk of node {} is full", self.me))
    }

    /// Transfers leadership whenever this leader is low on disk space and another voter is not.
    pub(super) async fn hand_over_on_low_disk(&self) {
        loop {
            self.clock.sleep_until_tick(LEADER_CHECK_INTERVAL).await;
            if self.store.room() == DiskSpace::Enough || !self.leadership.borrow().is_leader {
                continue;
            }
            // Ping first: the last reports are a second old, and the other disks may have filled up too.
            self.ping_others().await;
            let Some(to) = self.successor_with_room() else { continue };
            info!(target: "cfgserver::raft", to, "transferring leadership to a node with free disk space");
            if let Err(error) = self.hand_over(Some(to)).await {
                warn!(target: "cfgserver::raft", to, %error, "leadership transfer failed");
                tokio::time::sleep(RETRY_BACKOFF).await;
            }
        }
    }

    /// Returns the best successor among the live voters with enough disk space.
    fn successor_with_room(&self) -> Option<NodeId> {
        let now = self.clock.now();
        let lives = |id| self.contacts.silent_ms(id, now).is_some_and(|ms| ms <= PEER_DOWN_MS);
        let mut successors = successors(self.me, &self.metrics()).into_iter();
        successors.find(|id| lives(*id) && !self.contacts.is_low_on_disk(*id))
    }
}
