//! The clients of a run, and the requests that set its groups up.

use std::net::SocketAddr;

use super::super::clients::Plan;
use super::super::node;
use crate::settings::Settings;
use crate::world::group_name;

/// What `settings` ask for; `seed` decides what the clients do.
pub(super) fn of(settings: &Settings, seed: u64) -> Plan {
    let nodes = (1..=settings.nodes).map(|id| SocketAddr::new(node::address(id), node::PORT));
    let mut setup = Vec::new();
    for (ordinal, group) in settings.groups.iter().enumerate() {
        let name = group_name(ordinal);
        setup.push(format!("SENTINEL MONITOR {name} 10.0.{ordinal}.1 6379 {}", group.quorum));
        let mode = if group.observe { "observe" } else { "manage" };
        let identity = if group.strict { "strict" } else { "open" };
        let options = [
            ("down-after-milliseconds", group.down_after_ms.to_string()),
            ("busy-down-after-milliseconds", group.busy_down_after_ms.to_string()),
            ("failover-timeout", group.failover_timeout_ms.to_string()),
            ("parallel-syncs", group.parallel_syncs.to_string()),
            ("refused-after-milliseconds", group.refused_after_ms.to_string()),
            ("master-reboot-down-after-period", group.reboot_down_after_ms.to_string()),
            ("mode", mode.to_owned()),
            ("identity", identity.to_owned()),
        ];
        let options = options.iter().map(|(name, value)| format!(" {name} {value}"));
        setup.push(format!("SENTINEL SET {name}{}", options.collect::<String>()));
    }
    Plan {
        nodes: nodes.collect(),
        setup,
        groups: (0..settings.groups.len()).map(|group| group_name(group).to_string()).collect(),
        subscribers: settings.subscribers,
        proxies: settings.proxies,
        operators: 1 + u64::from(settings.operator_every_ms > 0),
        operator_every_ms: match settings.operator_every_ms {
            0 => 3_600_000,
            ms => ms,
        },
        seed,
    }
}
