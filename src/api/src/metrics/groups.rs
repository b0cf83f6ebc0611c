//! Per-group metrics: primary up, replica ready, time of the last switch, confirming replicas, and replication lag.

use cfgserver_model::Group;

use super::exposition::{Exposition, MetricType, seconds};
use crate::status::{GroupHealth, ReplicationState, ScannedReplica};

/// Maximum number of groups that get their own series. In a larger fleet, only unhealthy groups do.
const GROUPS_MAX: usize = 10_000;

pub(super) fn write(text: &mut Exposition, health: &[(&Group, GroupHealth)]) {
    let all = health.len() <= GROUPS_MAX;
    let wanted = health.iter().filter(|(_, health)| all || *health != GroupHealth::Ok);
    let groups: Vec<&(&Group, GroupHealth)> = wanted.take(GROUPS_MAX).collect();
    let help = "Groups omitted from the per-group series.";
    text.gauge("cfgserver_groups_without_series", help, health.len() - groups.len());

    // Write all three metrics in one pass: with thousands of groups, every pass misses the CPU cache on each name.
    let [mut primaries, mut replicas, mut switches] = [(); 3].map(|()| Exposition::default());
    let help = "Whether the primary of a group is up. Absent while unknown.";
    let mut primary_up = primaries.metric("cfgserver_group_primary_up", MetricType::Gauge, help);
    let help = "Whether a replica is eligible for promotion. Absent while unknown or while the primary is down.";
    let mut replica_ready = replicas.metric("cfgserver_group_replica_ready", MetricType::Gauge, help);
    let help = "When the primary of a group last changed. Absent if it never has.";
    let mut last_switch = switches.metric("cfgserver_group_last_switch_timestamp_seconds", MetricType::Gauge, help);
    for (group, health) in groups {
        let labels = [("group", group.name.as_str())];
        let (is_up, is_ready) = match health {
            GroupHealth::NoPrimary => (Some(0), None),
            GroupHealth::OneCopy => (Some(1), Some(0)),
            GroupHealth::Ok => (Some(1), Some(1)),
            GroupHealth::Unknown => (None, None),
        };
        if let Some(is_up) = is_up {
            primary_up.value(&labels, is_up);
        }
        if let Some(is_ready) = is_ready {
            replica_ready.value(&labels, is_ready);
        }
        if let Some(switch) = group.switches.last() {
            last_switch.value(&labels, seconds(switch.at.0));
        }
    }
    for metric in [primaries, replicas, switches] {
        text.append(&metric);
    }
    write_confirming(text, health);
}

fn write_confirming(text: &mut Exposition, health: &[(&Group, GroupHealth)]) {
    let records = health.iter().filter_map(|(group, _)| Some((*group, group.active_durability()?)));
    let records = Vec::from_iter(records.take(GROUPS_MAX));
    if records.is_empty() {
        return;
    }
    let asked = records.iter().map(|(group, _)| (group.name.as_str(), u64::from(group.config.confirming_replicas)));
    text.gauges(
        "cfgserver_group_confirming_replicas_asked",
        "The setting confirming-replicas of a group that has it.",
        "group",
        asked,
    );
    let help = "Replicas without which the primary of such a group refuses writes. With 0 it is not failed over.";
    let in_force = records.iter().map(|(group, record)| (group.name.as_str(), u64::from(record.required)));
    text.gauges("cfgserver_group_confirming_replicas", help, "group", in_force);
}

/// Writes the link state and replication lag of `replicas`, which are the worst of `all` replicas.
pub(super) fn write_replicas(text: &mut Exposition, replicas: &[ScannedReplica<'_>], all: usize) {
    let help = "Replicas omitted from the per-replica series: those with the least lag in a very large fleet.";
    text.gauge("cfgserver_replicas_without_series", help, all - replicas.len());

    let [mut links, mut sizes, mut ages] = [(); 3].map(|()| Exposition::default());
    let help = "Whether a replica is up and receiving writes from its primary. Absent while unknown.";
    let mut streaming = links.metric("cfgserver_replica_streaming", MetricType::Gauge, help);
    let help = "Replication lag of a replica, in bytes. Absent while unknown.";
    let mut lag_bytes = sizes.metric("cfgserver_replica_lag_bytes", MetricType::Gauge, help);
    let help = "Replication lag of a replica: a lower bound on the age of the oldest write it is missing.";
    let mut lag_seconds = ages.metric("cfgserver_replica_lag_seconds", MetricType::Gauge, help);
    for replica in replicas {
        let address = replica.address.to_string();
        let labels = [("group", replica.group.name.as_str()), ("replica", &address)];
        if replica.state != ReplicationState::Unknown {
            streaming.value(&labels, u8::from(replica.state == ReplicationState::Streaming));
        }
        if let Some(lag) = replica.lag {
            lag_bytes.value(&labels, lag.bytes);
            lag_seconds.value(&labels, seconds(lag.ms));
        }
    }
    for metric in [links, sizes, ages] {
        text.append(&metric);
    }
}
