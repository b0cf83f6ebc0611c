//! Resolves host names, on the leader only. The addresses become replicated state; all other nodes, and everything that
//! must not wait, use those.

use std::net::IpAddr;
use std::time::Duration;

use crate::core::api::{Monitoring, WriteError, WriteReply};
use crate::core::conversations::LeaderContext;
use crate::core::failover_planner::FoundHost;
use crate::core::model::{Address, By, Facts, Group, HostName, InstanceLogin, Term};

/// Longest wait for the resolver: less than a forwarded write may take.
const RESOLVE_LIMIT: Duration = Duration::from_secs(3);
/// Longest wait for INFO of an instance that was found at another address.
const READ_LIMIT: Duration = Duration::from_millis(1_000);

/// Finds out where a host name is, for a group.
pub async fn look_for_host(
    context: &dyn LeaderContext,
    term: Term,
    group: &Group,
    host: &HostName,
    known: Option<Address>,
) -> Result<FoundHost, String> {
    let ips = resolve(context, host).await?;
    let there = instance_there(context, term, group, &ips, known).await;
    Ok(FoundHost { ips, there })
}

async fn resolve(context: &dyn LeaderContext, host: &HostName) -> Result<Vec<IpAddr>, String> {
    let ips = context.resolve(host, RESOLVE_LIMIT).await?;
    if ips.is_empty() {
        return Err("it has no address".to_owned());
    }
    Ok(ips)
}

/// INFO of the instance at the address of a member's name, if the member is elsewhere.
async fn instance_there(
    context: &dyn LeaderContext,
    term: Term,
    group: &Group,
    ips: &[IpAddr],
    known: Option<Address>,
) -> Option<(Address, Facts)> {
    let known = known.filter(|known| !ips.contains(&known.ip))?;
    let address = Address::new(*ips.first()?, known.port).ok()?;
    let login = InstanceLogin::new(address, &group.config);
    let connection = context.links().open(login, term, READ_LIMIT).await.ok()?;
    Some((address, connection.facts().clone()))
}

/// MONITOR of a host name. Where the group has it already, the address is known without asking.
pub async fn monitor(context: &dyn LeaderContext, wanted: Monitoring, by: By) -> Result<WriteReply, WriteError> {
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
                tracing::info!(target: "cfgserver::control", host = %wanted.host, %error, "a host name does not resolve");
                return Err(WriteError::Unresolved);
            }
        },
    };
    let command = wanted.at(ip);
    super::check_monitor(context, &command).await?;
    context.propose(command, by).await
}
