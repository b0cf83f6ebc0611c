//! Tracks the clients still connected to former primaries, to detect proxies that do not report
//! their own state.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use cfgserver_model::InstanceConnectInfo;
use cfgserver_model::resp::{ClientLine, Reply, request};

use crate::conversations::context::is_of_group;
use crate::conversations::{FormerClients, LeaderContext, QUERY_TIMEOUT, all};

/// Reads `CLIENT LIST` from the former primaries of groups with planned work, if any Sentinel-aware
/// proxies are known. Those do not report whether they have switched.
pub async fn poll_former_clients(context: &dyn LeaderContext) {
    let state = context.state();
    let has_old_proxies = |term| context.registry().for_term(term, context.now()).has_sentinel_aware_proxies();
    let groups = match context.term() {
        Some(term) if has_old_proxies(term) => state.groups_with_planned_work(),
        _ => BTreeSet::new(),
    };
    let former = groups.iter().filter_map(|id| {
        let group = state.group(*id)?;
        let from = group.switches.last()?.from;
        is_of_group(&state, group, from).then(|| InstanceConnectInfo::new(from, &group.config))
    });
    let revision = state.revision();
    let asked = former.map(|login| async move {
        let address = login.address;
        (address, (revision, fetch_client_hosts(context, login).await))
    });
    let clients: FormerClients = all(asked).await;
    *context.former_clients() = clients;
}

/// Returns the hosts of an instance's clients that may be proxies. An instance that does not reply counts as having none.
pub(super) async fn fetch_client_hosts(context: &dyn LeaderContext, login: InstanceConnectInfo) -> BTreeSet<IpAddr> {
    let replies =
        context.links().ask(login, vec![request(["CLIENT", "LIST"])], QUERY_TIMEOUT).await.unwrap_or_default();
    match replies.first() {
        Some(Reply::Bulk(list) | Reply::Verbatim(list)) => client_hosts(list),
        _ => BTreeSet::new(),
    }
}

/// Returns the hosts of the normal, unnamed clients in a `CLIENT LIST` reply. Proxies set no client
/// name; nodes do.
fn client_hosts(list: &[u8]) -> BTreeSet<IpAddr> {
    let clients = ClientLine::all(list).filter(|line| {
        let is_normal = line.field("flags").is_some_and(|flags| flags.contains('N'));
        // The connection that asks has no name either, and a node may share its host with a proxy.
        let is_asking = line.field("cmd").is_some_and(|command| command.starts_with("client"));
        is_normal && !is_asking && line.field("name").is_none_or(str::is_empty)
    });
    let places = clients.filter_map(|line| line.field("addr")?.parse::<SocketAddr>().ok());
    places.map(|place| place.ip().to_canonical()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_clients_without_a_name_may_be_proxies() {
        let list = b"id=1 addr=10.1.9.4:5 name= flags=N\nid=2 addr=10.1.9.5:5 name=cfgserver flags=N\n\
                     id=3 addr=10.1.9.6:5 name= flags=S\nid=4 addr=10.1.9.7:5 name= flags=N cmd=client|list\n";
        let hosts: Vec<String> = client_hosts(list).iter().map(ToString::to_string).collect();
        assert_eq!(hosts, ["10.1.9.4"]);
    }
}
