//! Waits for replicas to finish their handshake with an instance before its clients are
//! disconnected.
//!
//! Until its PSYNC is answered, a replica is an ordinary client. Redis before 7.0 treats a
//! disconnect at that point as a rejected PSYNC, discards its position, and does a full resync.

use std::time::Duration;

use cfgserver_failover::planner::Order;
use cfgserver_model::resp::ClientLine;
use cfgserver_model::{InstanceInfo, Role};
use cfgserver_redis::{LinkError, RedisReply, request};

use crate::links::transport::{Pipeline, Transport};

/// Interval between polls of `CLIENT LIST`. The number of polls is bounded, because clients wait
/// meanwhile.
const POLL_INTERVAL: Duration = Duration::from_millis(2);
const POLLS_MAX: usize = 20;

/// Whether the order may disconnect replicas in mid-handshake. That can happen if the instance
/// dropped its replicas when it became a replica itself: they reconnect immediately, and then every
/// second.
pub(super) fn may_hit_replicas(order: &Order, info: &InstanceInfo) -> bool {
    let disconnects = matches!(order, Order::ReplicaOf { disconnect_clients: true, .. });
    disconnects && info.role == Role::Replica && info.release.disconnects_replicas_on_demotion()
}

/// Waits until no replica is connecting, for a moment at most.
pub(super) async fn wait_for_replicas<T: Transport>(transport: &T, link: &mut T::Connection) -> Result<(), LinkError> {
    for _ in 0..POLLS_MAX {
        link.queue_list(&request(["CLIENT", "LIST"]), is_connecting);
        match link.next_reply().await? {
            RedisReply::Bulk(connecting) if !connecting.is_empty() => transport.sleep(POLL_INTERVAL).await,
            _ => return Ok(()),
        }
    }
    Ok(())
}

/// Whether a line of CLIENT LIST can be a replica between its first request and PSYNC. A client that has just sent its first
/// PING looks the same.
fn is_connecting(line: &[u8]) -> bool {
    let Ok(line) = std::str::from_utf8(line).map(ClientLine) else {
        return false;
    };
    let is_young = || line.field("age").is_some_and(|age| matches!(age, "0" | "1"));
    let is_client = line.field("flags") == Some("N");
    is_client
        && match line.field("cmd") {
            Some("replconf" | "psync") => true,
            Some("ping" | "auth") => is_young(),
            _ => false,
        }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replica_is_connecting_until_its_psync_is_answered() {
        let line = |age: u8, flags: &str, cmd: &str| {
            format!("id=9 addr=10.0.0.2:4711 name= age={age} idle=0 flags={flags} db=0 cmd={cmd} user=default")
        };
        for (age, flags, cmd, expected) in [
            (0, "N", "ping", true),
            (0, "N", "replconf", true),
            (9, "N", "psync", true),
            (9, "N", "ping", false),
            (0, "N", "get", false),
            (0, "S", "psync", false),
            (0, "M", "NULL", false),
        ] {
            assert_eq!(is_connecting(line(age, flags, cmd).as_bytes()), expected, "{age} {flags} {cmd}");
        }
        assert!(!is_connecting(b"\xff"));
    }
}
