//! Asks the leader whether it admits new groups, for `group add` and `import`. The rules are in `cfgserver_maintenance::fleet`.

use std::collections::BTreeMap;
use std::net::IpAddr;

use cfgserver_api::commands::check_setting;
use cfgserver_client::ask::{NodeClient, request};
use cfgserver_client::login::ClusterClient;
use cfgserver_client::replies::Info;
use cfgserver_maintenance::fleet::{FleetPlan, NewInstances};
use cfgserver_model::{Endpoint, GroupName, HostPort, Setting};
use cfgserver_protocol::{Fleet, FleetGroup, FleetRequest};
use cfgserver_state::sentinel::errors::ErrorReplyKind;
use futures_util::future::join_all;

use crate::changes::{CommandRefused, is_own, resolve_host};
use crate::fleet_file::FleetRequests;
use crate::manage::{node, query};

/// More lookups would time out while they wait for the resolver.
const RESOLVED_AT_ONCE: usize = 8;

/// A group that is to be added by its primary.
pub(crate) struct Candidate {
    pub(crate) name: GroupName,
    pub(crate) primary: Endpoint,
    pub(crate) settings: Vec<Setting>,
}

/// Parses a setting for a [`Candidate`]; `None` if it is invalid, which the request that adds the group reports.
pub(crate) fn setting(option: &str, values: &[&str]) -> Option<Setting> {
    check_setting(option, &request(values)).ok()
}

/// The leader's answer about some new groups.
#[derive(Default)]
pub(crate) struct Verdict {
    /// Only the fields `refused`, `mind`, `sentinels` and `unseen_sentinels` are used.
    pub(crate) plan: FleetPlan,
    /// The warning that the check could not be made.
    pub(crate) unchecked: Option<String>,
}

/// Puts the groups to the leader's check. Fails if there is no leader.
pub(crate) async fn ask(nodes: &ClusterClient, mut candidates: Vec<Candidate>) -> anyhow::Result<Verdict> {
    if candidates.is_empty() {
        return Ok(Verdict::default());
    }
    resolve_own_name(nodes, &mut candidates).await;
    let mut groups = BTreeMap::new();
    for Candidate { name, primary, settings } in candidates {
        groups.insert(name, FleetGroup::new([primary], settings.into()));
    }
    let fleet = Fleet { groups, ..Fleet::default() };
    let mut request = FleetRequest { fleet, admission: true, ..FleetRequest::default() };
    let mut node = NodeClient::connect_any(nodes).await?;
    let why = match node.send("PLAN", &request).await? {
        Ok(plan) => return Ok(Verdict { plan, unchecked: None }),
        Err(why) => why,
    };
    let why = match ErrorReplyKind::of(&why) {
        ErrorReplyKind::Generic => "the nodes run an older release",
        // A user may be allowed to add groups, but not to plan.
        kind if kind.is_denial() => "this user may not run CFG PLAN",
        _ => return Err(CommandRefused(why).into()),
    };
    // During an upgrade, the plain plan of an older leader still names the Sentinels.
    request.admission = false;
    let plain = node.send("PLAN", &request).await?.unwrap_or_default();
    // The addresses can be judged without the instances.
    let info = query(nodes, &["INFO", "raft"]).await?;
    let has_remote_peer = Info::parse(&info)?.get("raft_several_hosts") == Some("1");
    let refused = NewInstances { has_remote_peer, ..NewInstances::default() }.refuse_all(&request.fleet.groups);
    let plan = FleetPlan {
        refused,
        sentinels: plain.sentinels,
        unseen_sentinels: plain.unseen_sentinels,
        ..FleetPlan::default()
    };
    Ok(Verdict { plan, unchecked: Some(format!("The instances were not checked in advance, because {why}.")) })
}

/// Gives a primary the loopback address that its name has on this host, if a node runs here too. Debian resolves a host's own name so,
/// and a leader on another host would not notice.
async fn resolve_own_name(nodes: &ClusterClient, candidates: &mut [Candidate]) {
    let mut own = Vec::new();
    for some in candidates.chunks_mut(RESOLVED_AT_ONCE) {
        let found = join_all(some.iter().map(|candidate| loopback_of(&candidate.primary))).await;
        own.extend(some.iter_mut().zip(found).filter_map(|(candidate, ip)| Some((candidate, ip?))));
    }
    if !own.is_empty() && has_node_here(nodes).await {
        for (candidate, ip) in own {
            candidate.primary.address.ip = ip;
        }
    }
}

async fn loopback_of(primary: &Endpoint) -> Option<IpAddr> {
    let found = resolve_host(primary.host.as_ref()?.as_str()).await;
    let first = found.iter().find(|ip| ip.is_ipv4()).or(found.first());
    first.copied().filter(IpAddr::is_loopback)
}

async fn has_node_here(nodes: &ClusterClient) -> bool {
    for member in node::members(nodes).await.unwrap_or_default() {
        let Ok(place) = HostPort::parse_node(&member.address) else { continue };
        if resolve_host(&place.host).await.into_iter().any(|ip| ip.is_loopback() || is_own(ip)) {
            return true;
        }
    }
    false
}
