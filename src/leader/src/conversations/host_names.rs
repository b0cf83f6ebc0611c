//! Resolves host names, on the leader only. The addresses become replicated state, which all other
//! nodes and all code that must not block use instead.

use std::net::IpAddr;
use std::time::Duration;

use cfgserver_failover::planner::ResolvedHost;
use cfgserver_model::resp::request;
use cfgserver_model::{
    Address, DataDir, Endpoint, Group, Host, HostName, InstanceConnectInfo, InstanceInfo, RequestedBy,
};
use cfgserver_protocol::{FleetRequest, MonitorByHostName, WriteError, WriteReply};
use cfgserver_state::State;

use crate::conversations::{LeaderContext, at_once, visits};

/// Resolver timeout. Shorter than the timeout of a forwarded write.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(3);
/// Maximum number of concurrent lookups for a fleet file. More would time out while queuing for the
/// resolver.
const RESOLVED_AT_ONCE: usize = 8;

/// Resolves a host for a group. `known` is the recorded address of the member with this name. If
/// the name no longer resolves to that address, or the host is an IP address, also reads INFO from
/// the instance there.
pub async fn locate_host(
    context: &dyn LeaderContext,
    group: &Group,
    (host, port): (&Host, u16),
    known: Option<Address>,
) -> Result<ResolvedHost, String> {
    let (ips, is_asked) = match host {
        Host::Ip(ip) => (vec![*ip], true),
        Host::Name(name) => {
            let ips = resolve(context, name).await?;
            let has_moved = known.is_some_and(|known| !ips.contains(&known.ip));
            (ips, has_moved)
        }
    };
    let there = match ips.first().filter(|_| is_asked) {
        Some(ip) => instance_at(context, group, *ip, port).await,
        None => None,
    };
    let (instance, dir) = there.unzip();
    let dir = dir.unwrap_or_default();
    Ok(ResolvedHost { ips, instance, dir })
}

async fn resolve(context: &dyn LeaderContext, host: &HostName) -> Result<Vec<IpAddr>, String> {
    let ips = context.resolve(host, RESOLVE_TIMEOUT).await?;
    if ips.is_empty() {
        return Err("it has no address".to_owned());
    }
    Ok(ips)
}

async fn instance_at(
    context: &dyn LeaderContext,
    group: &Group,
    ip: IpAddr,
    port: u16,
) -> Option<((Address, InstanceInfo), DataDir)> {
    let address = Address::new(ip, port).ok()?;
    let login = InstanceConnectInfo::new(address, &group.config);
    // Use a query connection: a new order connection would close that of the member recorded at this address.
    let asked = vec![request(["INFO"]), request(["CONFIG", "GET", "dir"])];
    let replies = context.links().ask(login, asked, visits::VISIT_TIMEOUT).await.ok()?;
    let info = visits::read_info(replies.first()).ok()?;
    Some(((address, info), replies.get(1).map(DataDir::from_reply).unwrap_or_default()))
}

/// Returns the address of an instance that an operator names: the one recorded in its group, or
/// else the resolver's.
pub(super) async fn locate(
    context: &dyn LeaderContext,
    state: &State,
    group: Option<&Group>,
    host: &HostName,
    port: u16,
) -> Option<Address> {
    let known = group.and_then(|group| {
        let joining = || {
            let membership = state.membership(group.id)?;
            membership.named(host, port).filter(|at| membership.joining.contains_key(at))
        };
        group.member_named(host, port).or_else(joining)
    });
    if known.is_some() || !state.header().shared.resolve_hostnames {
        return known;
    }
    let ips = resolve(context, host).await.ok()?;
    let addresses: Vec<Address> = ips.into_iter().filter_map(|ip| Address::new(ip, port).ok()).collect();
    let is_member = |address: &&Address| group.is_some_and(|group| group.has_address(**address));
    addresses.iter().find(is_member).or(addresses.first()).copied()
}

/// Returns the request with all instance host names resolved. Names that do not resolve get an
/// unresolved placeholder address.
pub(super) async fn locate_fleet(context: &dyn LeaderContext, state: &State, request: &FleetRequest) -> FleetRequest {
    let mut request = request.clone();
    let groups = request.fleet.groups.iter_mut().filter(|(_, wanted)| !wanted.hosts.is_empty());
    let located = groups.map(|(name, wanted)| async move {
        let group = state.group_named(name.as_str()).map(AsRef::as_ref);
        let mut places = wanted.endpoints();
        for Endpoint { address, host } in &mut places {
            if let Some(host) = host {
                let found = locate(context, state, group, host, address.port).await;
                *address = found.unwrap_or_else(|| Address::unresolved(host.as_str(), address.port));
            }
        }
        wanted.set_endpoints(places);
    });
    let located: Vec<_> = located.collect();
    let () = at_once(RESOLVED_AT_ONCE, located).await;
    request
}

/// Returns an admission request with its primaries resolved as `MONITOR` would. `resolve-hostnames` may still be off, because the
/// command that asks turns it on.
pub(super) async fn locate_candidates(context: &dyn LeaderContext, request: &FleetRequest) -> FleetRequest {
    let mut request = request.clone();
    let groups = request.fleet.groups.values_mut().filter(|wanted| !wanted.hosts.is_empty());
    let located = groups.map(|wanted| async move {
        let mut places = wanted.endpoints();
        for Endpoint { address, host } in &mut places {
            if let Some(host) = host
                && address.is_unresolved()
                && let Ok(ips) = resolve(context, host).await
                && let Some(ip) = ips.first()
            {
                address.ip = ip.to_canonical();
            }
        }
        wanted.set_endpoints(places);
    });
    let located: Vec<_> = located.collect();
    let () = at_once(RESOLVED_AT_ONCE, located).await;
    request
}

/// Handles `MONITOR` with a host name. Skips the lookup if the group already has an address for
/// that name.
pub async fn monitor(
    context: &dyn LeaderContext,
    wanted: MonitorByHostName,
    by: RequestedBy,
) -> Result<WriteReply, WriteError> {
    let state = context.state();
    if !state.header().shared.resolve_hostnames {
        return Err(WriteError::Unresolved);
    }
    let group = state.group_named(wanted.name.as_str());
    let known = group.and_then(|group| {
        let monitored = &group.monitored;
        let as_monitored = monitored.host.as_ref() == Some(&wanted.host) && monitored.address.port == wanted.port;
        let member = group.member_named(&wanted.host, wanted.port);
        member.or(as_monitored.then_some(monitored.address))
    });
    let ip = match known {
        Some(address) => address.ip,
        None => match resolve(context, &wanted.host).await {
            Ok(ips) => *ips.first().ok_or(WriteError::Unresolved)?,
            Err(error) => {
                tracing::info!(target: "cfgserver::control", host = %wanted.host, %error, "cannot resolve host name");
                return Err(WriteError::Unresolved);
            }
        },
    };
    let command = wanted.into_command(ip);
    super::check_monitor(context, &command).await?;
    context.propose(command, by).await
}
