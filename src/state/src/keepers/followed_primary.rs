//! Detects when it is harmful that a primary counts a keeper as one of its replicas.

use cfgserver_model::resp::info_fields;
use cfgserver_model::{InstanceInfo, Role};

/// The parts of a primary's `INFO` that matter while a keeper replicates from it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SourcePrimaryInfo {
    /// Whether `min-replicas-to-write` is set, which counts the keeper like a replica that could
    /// take over.
    pub counts_keeper: bool,
    /// Whether the primary's own `FAILOVER` command pauses writes while waiting for a keeper, which
    /// can never take over.
    pub awaits_keeper: bool,
    /// Whether the primary is shutting down, and exits once all replicas have acknowledged
    /// everything (Redis 7.0 and later).
    pub is_stopping: bool,
}

impl SourcePrimaryInfo {
    /// Parses the `replication` and `server` sections of `INFO`, or either one.
    pub fn read(info: &[u8]) -> Self {
        let mut found = Self::default();
        let (mut has_replica, mut state, mut followed_port) = (false, "", "");
        for (name, value) in info_fields(info) {
            match name {
                "min_slaves_good_slaves" => found.counts_keeper = true,
                "master_failover_state" => state = value,
                "master_port" => followed_port = value,
                "shutdown_in_milliseconds" => found.is_stopping = true,
                // Keepers announce no port, so Redis lists them with port 0.
                _ => {
                    has_replica |= name.starts_with("slave") && value.contains(",port=") && !value.contains(",port=0,")
                }
            }
        }
        // FAILOVER may have chosen a keeper before the first write: the primary then tries to connect to port 0.
        found.awaits_keeper = match state {
            "waiting-for-sync" => !has_replica,
            "failover-in-progress" => followed_port == "0",
            _ => false,
        };
        found
    }
}

/// Whether this instance would count a keeper for `min-replicas-to-write`, and so accept writes
/// that no other instance has.
pub fn counts_keepers(info: &InstanceInfo) -> bool {
    info.role == Role::Primary && info.needs_replicas
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_primary_shows_whether_it_counts_or_awaits_a_keeper() {
        let keeper = "slave0:ip=10.1.0.5,port=0,state=online,offset=0,lag=1\r\n";
        let replica = "slave1:ip=10.1.0.2,port=6379,state=online,offset=70,lag=0\r\n";
        let read = |lines: &[&str]| SourcePrimaryInfo::read(lines.concat().as_bytes());
        let waits = "master_failover_state:waiting-for-sync\r\n";
        assert_eq!(
            read(&["role:master\r\nmaster_failover_state:no-failover\r\n", keeper]),
            SourcePrimaryInfo::default()
        );
        assert!(read(&[keeper, "min_slaves_good_slaves:1\r\n"]).counts_keeper);
        assert!(read(&["connected_slaves:1\r\n", keeper, waits]).awaits_keeper);
        assert!(!read(&[keeper, replica, waits]).awaits_keeper, "the replica takes over");
        let turns = "master_failover_state:failover-in-progress\r\n";
        assert!(read(&["role:slave\r\nmaster_port:0\r\n", turns]).awaits_keeper);
        assert!(!read(&["role:slave\r\nmaster_port:6379\r\n", turns]).awaits_keeper);
        assert!(read(&["run_id:a\r\nshutdown_in_milliseconds:9876\r\n"]).is_stopping);
    }
}
