//! A primary that a keeper follows takes the keeper for a replica. This says when that does harm.

use cfgserver_model::resp::info_fields;
use cfgserver_model::{InstanceInfo, Role};

/// What the INFO of a primary shows while a keeper follows it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FollowedPrimary {
    /// `min-replicas-to-write` is set, and counts the keeper like a copy that can take over.
    pub counts_keeper: bool,
    /// Its own `FAILOVER` holds writes back until a replica has them all, and none but keepers follow it.
    pub awaits_keeper: bool,
    /// It ends as soon as all replicas have acknowledged everything (Redis 7.0 and later).
    pub is_stopping: bool,
}

impl FollowedPrimary {
    /// Reads the sections `replication` and `server` of INFO, or one of them.
    pub fn read(info: &[u8]) -> Self {
        let mut found = Self::default();
        let (mut has_replica, mut state, mut followed_port) = (false, "", "");
        for (name, value) in info_fields(info) {
            match name {
                "min_slaves_good_slaves" => found.counts_keeper = true,
                "master_failover_state" => state = value,
                "master_port" => followed_port = value,
                "shutdown_in_milliseconds" => found.is_stopping = true,
                // Keepers announce no port.
                _ => {
                    has_replica |= name.starts_with("slave") && value.contains(",port=") && !value.contains(",port=0,")
                }
            }
        }
        // It may have chosen a keeper before the first write: then it looks for its successor at port 0.
        found.awaits_keeper = match state {
            "waiting-for-sync" => !has_replica,
            "failover-in-progress" => followed_port == "0",
            _ => false,
        };
        found
    }
}

/// Whether a keeper that follows an instance with these facts would count for `min-replicas-to-write`. Writes would go on that no
/// other instance has.
pub fn counts_keepers(facts: &InstanceInfo) -> bool {
    facts.role == Role::Primary && facts.needs_replicas
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_primary_shows_whether_it_counts_or_awaits_a_keeper() {
        let keeper = "slave0:ip=10.1.0.5,port=0,state=online,offset=0,lag=1\r\n";
        let replica = "slave1:ip=10.1.0.2,port=6379,state=online,offset=70,lag=0\r\n";
        let read = |lines: &[&str]| FollowedPrimary::read(lines.concat().as_bytes());
        let waits = "master_failover_state:waiting-for-sync\r\n";
        assert_eq!(
            read(&["role:master\r\nmaster_failover_state:no-failover\r\n", keeper]),
            FollowedPrimary::default()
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
