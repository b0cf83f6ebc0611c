//! Resolves a `status` argument that is not a group name to a view or another object of the fleet.

use std::net::IpAddr;

use cfgserver_api::status::{FleetStatus, GroupCounts, GroupList, InstanceRow};
use cfgserver_model::text::closest;

use super::StatusView;

/// All views, for "did you mean".
const VIEWS: [&str; 11] =
    ["groups", "hosts", "nodes", "one-copy", "one-place", "pools", "proxies", "regions", "replicas", "unused", "zones"];

/// Resolves `word` to a view, or to a pool, region, zone, host, proxy or node.
pub(super) fn resolve(status: &FleetStatus, word: &str) -> Option<StatusView> {
    let view = match word {
        "groups" => StatusView::Groups,
        "nodes" => StatusView::Nodes,
        "regions" => StatusView::Regions,
        "zones" => StatusView::Zones,
        // A pool, zone or region with this name takes precedence over the view.
        "replicas" | "lag" => thing(status, word).unwrap_or(StatusView::Replicas),
        _ => return thing(status, word),
    };
    Some(view)
}

fn thing(status: &FleetStatus, word: &str) -> Option<StatusView> {
    let name = word.to_owned();
    let ip = word.parse::<IpAddr>().map(|ip| ip.to_canonical().to_string());
    let host = ip.unwrap_or_default();
    let mut proxies = status.proxies.iter().flatten();
    let node = |id: u64, address: &str| address == word || word.strip_prefix("node-") == Some(&id.to_string());
    if word.is_empty() {
        None
    } else if status.pools.iter().any(|pool| pool.name == word) {
        Some(StatusView::Pool(name))
    } else if status.regions.iter().any(|region| region.name == word) {
        Some(StatusView::Region(name))
    } else if status.zones.iter().any(|zone| zone.name == word) {
        Some(StatusView::Zone(name))
    } else if status.hosts.iter().any(|row| row.host == host) {
        Some(StatusView::Host(host))
    } else if proxies.any(|proxy| proxy.address == word) {
        Some(StatusView::Proxy(name))
    } else {
        let row = status.nodes.iter().find(|row| node(row.id, &row.address))?;
        Some(StatusView::Node(row.id))
    }
}

/// Resolves `HOST:PORT` to the instance's group, or a host name to the host's address. `list` holds
/// the groups on that host.
pub(super) fn on_host(list: &GroupList, word: &str) -> Option<StatusView> {
    let rows = list.groups.iter();
    let mut rows = rows.flat_map(|group| group.instances.iter().map(move |row| (&group.row.name, row)));
    if !word.contains(':') {
        let (_, row) = rows.next()?;
        let (host, _) = row.address.rsplit_once(':')?;
        return Some(StatusView::Host(host.trim_matches(['[', ']']).to_owned()));
    }
    let (group, _) = rows.find(|(_, row)| is_at(row, word))?;
    Some(StatusView::Group(group.clone()))
}

/// Whether `place` identifies this instance, by address or by host name and port.
pub(crate) fn is_at(row: &InstanceRow, place: &str) -> bool {
    let port = row.address.rsplit_once(':').map_or("", |(_, port)| port);
    let has_name = !row.host_name.is_empty();
    row.address == place || has_name && place.eq_ignore_ascii_case(&format!("{}:{port}", row.host_name))
}

/// Returns the error message for an unknown name, with a suggestion.
pub(super) fn unknown(status: &FleetStatus, groups: &[&str], word: &str) -> String {
    let names = groups.iter().copied().chain(VIEWS);
    let names = names.chain(status.pools.iter().map(|row| row.name.as_str()));
    let names = names.chain(status.redis_clusters.iter().map(|row| row.name.as_str()));
    let names = names.chain(status.regions.iter().map(|row| row.name.as_str()));
    let names = names.chain(status.zones.iter().map(|row| row.name.as_str()));
    let names = names.chain(status.hosts.iter().map(|row| row.host.as_str()));
    let names: Vec<&str> = names.filter(|name| !name.is_empty()).collect();
    // Prefer a name that contains the word to a similarly spelled one. Two letters would match too many names.
    let with_it = names.iter().copied().find(|name| word.len() > 2 && name.contains(word));
    let hint = match with_it.or_else(|| closest(word, names.iter().copied())) {
        Some(meant) => format!("did you mean {meant}?"),
        None => format!("available views: {}", VIEWS.join(", ")),
    };
    format!("there is no group, pool, host, zone or region named '{word}': {hint}")
}

/// Narrows a fleet status to the rows about one object.
pub(super) fn filter_status(mut status: FleetStatus, about: &StatusView) -> FleetStatus {
    match about {
        StatusView::Pool(name) => {
            status.pools.retain(|row| row.name == *name);
            status.without_pool = GroupCounts::default();
            status.left_out.pools = 0;
            if let Some(proxies) = &mut status.proxies {
                proxies.retain(|proxy| proxy.pools.iter().any(|pool| pool.name == *name));
            }
        }
        StatusView::Region(name) => status.regions.retain(|row| row.name == *name),
        StatusView::Zone(name) => {
            status.zones.retain(|row| row.name == *name);
            status.hosts.retain(|row| row.zone == *name);
        }
        StatusView::Host(host) => {
            status.hosts.retain(|row| row.host == *host);
            status.left_out.hosts = 0;
        }
        StatusView::Proxy(address) => {
            if let Some(proxies) = &mut status.proxies {
                proxies.retain(|proxy| proxy.address == *address);
            }
        }
        StatusView::Node(id) => status.nodes.retain(|row| row.id == *id),
        _ => {}
    }
    status
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use cfgserver_api::status::{GroupRow, HostRow, ListedGroup, NodeRow, PoolRow, RegionRow, ZoneRow};

    use super::*;

    fn fleet() -> FleetStatus {
        let text = str::to_owned;
        FleetStatus {
            pools: vec![
                PoolRow { name: text("sigma"), ..PoolRow::default() },
                PoolRow { name: text("b"), ..PoolRow::default() },
            ],
            zones: ["a", "b"].map(|name| ZoneRow { name: text(name), ..ZoneRow::default() }).into(),
            regions: vec![RegionRow { name: text("nj"), ..RegionRow::default() }],
            hosts: [("10.1.0.7", "a"), ("::7", "b")]
                .map(|(host, zone)| HostRow { host: text(host), zone: text(zone), ..HostRow::default() })
                .into(),
            nodes: vec![NodeRow { id: 3, address: text("n3:26379"), ..NodeRow::default() }],
            ..FleetStatus::default()
        }
    }

    #[test]
    fn everything_that_has_a_name_is_found() {
        let status = fleet();
        for (word, about) in [
            ("nodes", StatusView::Nodes),
            ("sigma", StatusView::Pool("sigma".to_owned())),
            ("nj", StatusView::Region("nj".to_owned())),
            ("a", StatusView::Zone("a".to_owned())),
            ("b", StatusView::Pool("b".to_owned())),
            ("10.1.0.7", StatusView::Host("10.1.0.7".to_owned())),
            ("0:0::7", StatusView::Host("::7".to_owned())),
            ("n3:26379", StatusView::Node(3)),
            ("node-3", StatusView::Node(3)),
        ] {
            assert_eq!(resolve(&status, word), Some(about), "{word}");
        }
        assert!(["", "sigm", "10.1.0.8", "node-4"].iter().all(|word| resolve(&status, word).is_none()));
        let zone = filter_status(status, &StatusView::Zone("a".to_owned()));
        assert!(zone.hosts.len() == 1 && zone.hosts[0].host == "10.1.0.7", "{:?}", zone.hosts);
    }

    #[test]
    fn an_instance_leads_to_its_group_and_a_host_name_to_the_host() {
        let instance = |address: &str| InstanceRow {
            address: address.to_owned(),
            host_name: "redis-7.example".to_owned(),
            ..InstanceRow::default()
        };
        let group = |name: &str, address| ListedGroup {
            row: GroupRow { name: name.to_owned(), ..GroupRow::default() },
            instances: vec![instance(address)],
            ..ListedGroup::default()
        };
        let list = GroupList {
            groups: vec![group("one", "10.1.0.7:6401"), group("two", "10.1.0.7:6402")],
            ..GroupList::default()
        };
        let two = Some(StatusView::Group("two".to_owned()));
        assert_eq!(on_host(&list, "10.1.0.7:6402"), two);
        assert_eq!(on_host(&list, "Redis-7.example:6402"), two);
        assert_eq!(on_host(&list, "redis-7.example"), Some(StatusView::Host("10.1.0.7".to_owned())));
        assert_eq!(on_host(&list, "10.1.0.7:6403"), None);
    }

    #[test]
    fn a_name_that_is_nearly_right_is_recognised() {
        let status = fleet();
        for (word, meant) in [
            ("orders-2", "did you mean orders-1?"),
            ("sigam", "did you mean sigma?"),
            ("node", "did you mean nodes?"),
            ("sessions", "did you mean cache-sessions-server001?"),
            ("something", "available views: groups, hosts, "),
        ] {
            let text = unknown(&status, &["orders-1", "cache-sessions-server001"], word);
            assert!(text.contains(meant), "{text}");
        }
    }
}
