//! Load metrics (requests, clients, memory) for the fleet and its pools, hosts and groups.

use cfgserver_state::State;

use super::exposition::{Exposition, MetricType};
use crate::status::{Load, LoadHistory};

/// Per-group or per-host series are omitted if the fleet has more groups or hosts than this.
const SERIES_MAX: usize = 2_000;

pub(super) fn write(text: &mut Exposition, state: &State, loads: &LoadHistory) {
    let mut all = vec![("fleet", String::new(), loads.of_fleet())];
    all.extend(state.pools().map(|pool| ("pool", pool.name.to_string(), loads.of_pool(state, pool))));
    all.extend(loads.of_redis_clusters().map(|(name, load)| ("redis_cluster", name.to_string(), load)));
    if loads.of_hosts().len() <= SERIES_MAX {
        all.extend(loads.of_hosts().map(|(host, load)| ("host", host.to_string(), load)));
    }
    if state.group_count() <= SERIES_MAX {
        let groups = state.groups_by_name();
        all.extend(groups.filter_map(|group| Some(("group", group.name.to_string(), loads.of_group(group)?))));
    }
    let mut put = |name, help, value: fn(&Load) -> u64| {
        let mut metric = text.metric(name, MetricType::Gauge, help);
        for (of, name, load) in &all {
            metric.value(&[("of", of), ("name", name)], value(load));
        }
    };
    let help = "Request rate reported by Redis: on the primaries, or on all instances of a host.";
    put("cfgserver_load_requests_per_second", help, |load| load.requests_per_second);
    put("cfgserver_load_clients", "Client connections: on the primaries, or on all instances of a host.", |load| {
        load.clients
    });
    put("cfgserver_load_memory_used_bytes", "Memory used: on the primaries, or on all instances of a host.", |load| {
        load.memory.memory_used
    });
    let help = "Memory limit: on the primaries, or on all instances of a host; 0 without maxmemory.";
    put("cfgserver_load_memory_limit_bytes", help, |load| load.memory.memory_limit);
    let help = "Fraction of maxmemory used by the fullest server of a pool. Absent unless all servers set maxmemory.";
    let fullest = state.pools().filter_map(|pool| {
        let percent = loads.fullest_percent(state, pool)?;
        Some((pool.name.as_str(), format!("{}.{:02}", percent / 100, percent % 100)))
    });
    text.gauges("cfgserver_pool_fullest_ratio", help, "pool", fullest);
}
