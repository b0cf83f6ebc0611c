//! INFO and ROLE of a simulated instance, with the lines that monitors read, as in Redis 7.0.

use std::fmt::Write as _;

use cfgserver_model::resp::Reply;
use cfgserver_model::{Address, Instant};

use crate::state::{FakeInstance, FleetState};

const VERSION: &str = "7.0.15";
const NO_REPLID: &str = "0000000000000000000000000000000000000000";

/// Renders the `INFO` reply. Includes only the lines that monitors read, so that thousands of
/// instances stay cheap.
pub(super) fn info(fleet: &mut FleetState, index: usize, clients: usize, now: Instant) -> String {
    fleet.refreshed(index, now);
    let instance = &fleet.instances[index];
    let mut text = String::with_capacity(1 << 10);
    let uptime_s = now.since(instance.since) / 1_000;
    // Writing to a string does not fail.
    _ = write!(
        text,
        "# Server\r\nredis_version:{VERSION}\r\nredis_mode:standalone\r\nrun_id:{}\r\ntcp_port:{}\r\n\
         uptime_in_seconds:{uptime_s}\r\n\r\n# Clients\r\nconnected_clients:{clients}\r\n\r\n\
         # Persistence\r\nloading:0\r\n\r\n# Replication\r\n",
        instance.run_id, instance.address.port
    );
    match instance.primary {
        None => text.push_str("role:master\r\n"),
        Some(primary) => replica_lines(&mut text, instance, primary, now),
    }
    let replicas: Vec<Address> = fleet.replicas_of(index).map(|replica| replica.address).collect();
    _ = write!(text, "connected_slaves:{}\r\n", replicas.len());
    for (number, Address { ip, port }) in replicas.iter().enumerate() {
        let offset = instance.data.offset;
        _ = write!(text, "slave{number}:ip={ip},port={port},state=online,offset={offset},lag=0\r\n");
    }
    let data = &instance.data;
    _ = write!(
        text,
        "master_failover_state:no-failover\r\nmaster_replid:{}\r\nmaster_replid2:{}\r\nmaster_repl_offset:{}\r\n\
         second_repl_offset:{}\r\nrepl_backlog_active:1\r\nrepl_backlog_first_byte_offset:1\r\n",
        data.replid,
        data.replid2.as_deref().unwrap_or(NO_REPLID),
        data.offset,
        data.second_offset
    );
    if fleet.layout.shards.is_some() {
        text.push_str("\r\n# Cluster\r\ncluster_enabled:1\r\n");
    }
    if data.keys > 0 {
        _ = write!(text, "\r\n# Keyspace\r\ndb0:keys={},expires=0,avg_ttl=0\r\n", data.keys);
    }
    text
}

fn replica_lines(text: &mut String, instance: &FakeInstance, primary: Address, now: Instant) {
    let status = if instance.link_down_since.is_none() { "up" } else { "down" };
    _ = write!(
        text,
        "role:slave\r\nmaster_host:{}\r\nmaster_port:{}\r\nmaster_link_status:{status}\r\n\
         master_last_io_seconds_ago:0\r\nmaster_sync_in_progress:0\r\nslave_read_repl_offset:{offset}\r\n\
         slave_repl_offset:{offset}\r\n",
        primary.ip,
        primary.port,
        offset = instance.data.offset
    );
    if let Some(since) = instance.link_down_since {
        _ = write!(text, "master_link_down_since_seconds:{}\r\n", now.since(since) / 1_000);
    }
    text.push_str("slave_priority:100\r\nslave_read_only:1\r\nreplica_announced:1\r\n");
}

pub(super) fn role(fleet: &mut FleetState, index: usize, now: Instant) -> Reply {
    fleet.refreshed(index, now);
    let instance = &fleet.instances[index];
    let offset = i64::try_from(instance.data.offset).unwrap_or(i64::MAX);
    let Some(primary) = instance.primary else {
        let replica = |one: &FakeInstance| {
            let texts = [one.address.ip.to_string(), one.address.port.to_string(), offset.to_string()];
            Reply::Array(Reply::bulks(texts))
        };
        let replicas = fleet.replicas_of(index).map(replica).collect();
        return Reply::Array(vec![Reply::bulk("master"), Reply::Integer(offset), Reply::Array(replicas)]);
    };
    let is_linked = instance.link_down_since.is_none();
    let state = if is_linked { "connected" } else { "connect" };
    Reply::Array(vec![
        Reply::bulk("slave"),
        Reply::bulk(primary.ip.to_string()),
        Reply::Integer(primary.port.into()),
        Reply::bulk(state),
        Reply::Integer(offset),
    ])
}

#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::expect_used)]
mod tests {
    use cfgserver_model::Role;
    use cfgserver_model::replies::parse_info;

    use super::*;
    use crate::state::FaultAction;
    use crate::state::tests::fleet;

    const NOW: Instant = Instant(1_005_000);

    #[test]
    fn a_monitor_can_parse_info() {
        let mut fleet = fleet(1, 2);
        let primary = parse_info(info(&mut fleet, 0, 1, NOW).as_bytes()).unwrap();
        assert_eq!(primary.role, Role::Primary);
        assert_eq!(primary.replicas.len(), 2);
        assert_eq!((primary.keys, primary.primary_offset, primary.uptime_s), (1_000, 1_000, 5));
        let replica = parse_info(info(&mut fleet, 1, 1, NOW).as_bytes()).unwrap();
        assert_eq!(replica.role, Role::Replica);
        assert_eq!(replica.primary, Some(fleet.instances[0].address));
        assert!(replica.primary_link_up && replica.announced);
        assert_eq!(replica.lineage, primary.lineage);
        assert_eq!(replica.replica_offset, 1_000);
    }

    #[test]
    fn info_of_a_replica_has_the_time_since_the_link_is_down() {
        let mut fleet = fleet(1, 1);
        fleet.act(0, FaultAction::Kill, NOW);
        let replica = parse_info(info(&mut fleet, 1, 1, NOW.plus(7_000)).as_bytes()).unwrap();
        assert!(!replica.primary_link_up);
        assert_eq!(replica.primary_link_down_ms, Some(7_000));
        fleet.act(0, FaultAction::ReviveEmpty, NOW);
        let emptied = parse_info(info(&mut fleet, 1, 1, NOW).as_bytes()).unwrap();
        assert_eq!((emptied.keys, emptied.replica_offset), (0, 0));
    }
}
