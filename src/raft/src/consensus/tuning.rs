//! Timeouts and limits of Raft.
//!
//! The election timings depend on each other. The leader lease outlasts two round trips plus a
//! heartbeat. A candidate waits for the lease to expire and then for a random time, so that two
//! candidates rarely campaign together.

use std::time::Duration;

use openraft::{Config, ConfigError, SnapshotPolicy};

use crate::peers::RoundTrip;

// These times are for the default round trip. [`RoundTrip`] scales them for longer ones.

const HEARTBEAT_MS: u64 = 125;
const ELECTION_MIN_MS: u64 = 300;
/// The maximum election timeout, which is also the leader lease.
const LEASE_MS: u64 = 550;
/// How long a leader that lost its majority sends nothing, so that another can be elected: the followers' lease, an
/// election timeout, and a round trip each for pre-vote and vote. Any more prolongs the outage after a short partition,
/// if no follower has the log to be elected.
const SILENCE_MS: u64 = 2 * LEASE_MS + 2 * 200;

/// Raft settings that operators configure, or that tests lower to make rare events frequent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Tuning {
    /// Maximum round-trip time between nodes at which leadership stays stable.
    pub round_trip: RoundTrip,
    /// Timeout for a client's write, in milliseconds.
    pub write_ms: u64,
    /// Number of log entries between snapshots.
    pub snapshot_every: u64,
    /// Number of log entries retained even though a snapshot covers them.
    pub keep_entries: u64,
}

impl Default for Tuning {
    fn default() -> Self {
        Self { round_trip: RoundTrip::default(), write_ms: 5_000, snapshot_every: 20_000, keep_entries: 10_000 }
    }
}

impl Tuning {
    pub(super) fn config(self) -> Result<Config, ConfigError> {
        let stretched = |ms| self.round_trip.scale_ms(ms);
        Config {
            cluster_name: "cfgserver".to_owned(),
            heartbeat_interval: stretched(HEARTBEAT_MS),
            election_timeout_min: stretched(ELECTION_MIN_MS),
            election_timeout_max: stretched(LEASE_MS),
            enable_pre_vote: Some(true),
            // A restarted leader must win an election again, like any other node.
            enable_leader_restore: Some(false),
            install_snapshot_timeout: 30_000,
            snapshot_policy: SnapshotPolicy::LogsSinceLast(self.snapshot_every),
            max_in_snapshot_log_to_keep: self.keep_entries,
            purge_batch_size: 1_000.min(self.keep_entries.max(1)),
            replication_lag_threshold: 40_000.max(2 * self.snapshot_every),
            quorum_loss_probe_interval: Some(stretched(SILENCE_MS)),
            ..Config::default()
        }
        .validate()
    }
}

/// Returns the leader lease: how long after a message from the current leader a node refuses to
/// elect another. A leader acknowledged by a majority relies on this.
pub(super) fn lease(round_trip: RoundTrip) -> Duration {
    Duration::from_millis(round_trip.scale_ms(LEASE_MS))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn a_lease_outlasts_two_round_trips_and_a_heartbeat() {
        for ms in [200, 300, 800] {
            let round_trip = RoundTrip::from_ms(ms);
            let config = Tuning { round_trip, ..Tuning::default() }.config().unwrap();
            let lease_ms = lease(round_trip).as_millis() as u64;
            assert_eq!(config.election_timeout_max, lease_ms);
            assert!(lease_ms > 2 * ms + config.heartbeat_interval);
        }
    }
}
