//! Resolves the host names that operators type to the addresses by which the nodes know those hosts.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use cfgserver_api::status::{FleetStatus, GroupList};
use cfgserver_client::login::ClusterClient;
use cfgserver_io::net;
use cfgserver_model::HostPort;

use super::run::CommandRefused;

const RESOLVE_TIMEOUT: Duration = Duration::from_secs(5);
/// Any port serves for finding a route.
const ROUTE_PORT: u16 = 9;

/// Returns those of the `known` addresses that a name stands for.
pub(super) async fn resolve_among(name: &str, known: &BTreeSet<IpAddr>) -> Result<Vec<IpAddr>, CommandRefused> {
    let resolved = net::resolve(name.to_owned(), RESOLVE_TIMEOUT).await;
    let resolved = resolved.map_err(|error| CommandRefused(format!("cannot resolve {name}: {error}")))?;
    let resolved = Vec::from_iter(resolved.iter().map(IpAddr::to_canonical));
    let mut found = Vec::from_iter(known.iter().copied().filter(|ip| resolved.contains(ip)));
    // Debian resolves a host's own name to a loopback address.
    if found.is_empty() && resolved.iter().any(IpAddr::is_loopback) {
        found.extend(known.iter().copied().filter(|ip| is_own(*ip)));
    }
    if found.is_empty() {
        let addresses = Vec::from_iter(resolved.iter().map(ToString::to_string)).join(", ");
        return Err(CommandRefused(format!("{name} is {addresses}, where no known instance runs")));
    }
    Ok(found)
}

/// Returns the addresses of a host; none if it cannot be resolved.
pub(crate) async fn resolve_host(name: &str) -> Vec<IpAddr> {
    net::resolve(name.to_owned(), RESOLVE_TIMEOUT).await.unwrap_or_default()
}

/// Whether an external address belongs to this machine.
pub(crate) fn is_own(ip: IpAddr) -> bool {
    !ip.is_loopback() && net::source_address(SocketAddr::new(ip, ROUTE_PORT)).is_ok_and(|source| source == ip)
}

/// Returns the IP addresses of a host with instances or a node.
pub(crate) async fn addresses_of(nodes: &ClusterClient, host: &str) -> anyhow::Result<Vec<String>> {
    if let Ok(ip) = host.parse::<IpAddr>() {
        return Ok(vec![ip.to_canonical().to_string()]);
    }
    if let Ok(address) = host.parse::<std::net::SocketAddr>() {
        let why = format!("{host} is an instance, not a host: leave out the port, as in {}", address.ip());
        return Err(CommandRefused(why).into());
    }
    // The nodes know the host names of instances, which this machine may be unable to resolve.
    if let Ok(list) = nodes.query_document::<GroupList>(&["CFG", "STATUS", "HOST", host]).await? {
        let instances = list.groups.iter().flat_map(|group| &group.instances);
        let named = BTreeSet::from_iter(instances.filter_map(|row| ip_of(&row.address)));
        if !named.is_empty() {
            return Ok(named.iter().map(ToString::to_string).collect());
        }
    }
    let status = nodes.query_document::<FleetStatus>(&["CFG", "STATUS"]).await?;
    let status = status.map_err(CommandRefused)?;
    let mut known: BTreeSet<IpAddr> = status.hosts.iter().filter_map(|row| row.host.parse().ok()).collect();
    for node in status.nodes.iter().filter_map(|node| node.address.parse::<HostPort>().ok()) {
        match node.ip() {
            Some(ip) => _ = known.insert(ip),
            None if node.host.eq_ignore_ascii_case(host) => {
                let resolved = net::resolve(node.host, RESOLVE_TIMEOUT).await.unwrap_or_default();
                known.extend(resolved.into_iter().filter(|ip| !ip.is_loopback()).take(1));
            }
            None => {}
        }
    }
    let found = resolve_among(host, &known).await?;
    Ok(found.iter().map(ToString::to_string).collect())
}

/// Returns the IP address in `ip:port`.
pub(super) fn ip_of(address: &str) -> Option<IpAddr> {
    address.parse::<SocketAddr>().ok().map(|address| address.ip())
}
