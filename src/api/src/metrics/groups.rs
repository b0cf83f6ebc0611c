//! Per-group metrics: primary up, replica ready, and time of the last switch.

use cfgserver_model::Group;

use super::exposition::{Exposition, MetricType, seconds};
use crate::status::GroupHealth;

/// Maximum number of groups that get their own series. In a larger fleet, only unhealthy groups do.
const GROUPS_MAX: usize = 10_000;

pub(super) fn write(text: &mut Exposition, health: &[(&Group, GroupHealth)]) {
    let all = health.len() <= GROUPS_MAX;
    let wanted = health.iter().filter(|(_, health)| all || *health != GroupHealth::Ok);
    let groups: Vec<&(&Group, GroupHealth)> = wanted.take(GROUPS_MAX).collect();
    let help = "Groups without series of their own.";
    text.gauge("cfgserver_groups_without_series", help, health.len() - groups.len());

    // Written at the same time, so that each group is looked at once: the names of thousands are in no cache.
    let [mut primaries, mut replicas, mut switches] = [(); 3].map(|()| Exposition::default());
    let help = "Whether the primary of a group is up. Missing while the node cannot tell.";
    let mut primary_up = primaries.metric("cfgserver_group_primary_up", MetricType::Gauge, help);
    let help = "Whether a replica could take over from the primary. Missing while the primary is down, or the node cannot \
                tell.";
    let mut replica_ready = replicas.metric("cfgserver_group_replica_ready", MetricType::Gauge, help);
    let help = "When the primary of a group changed last. Missing if it never did.";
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
}
