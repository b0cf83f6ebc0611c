//! The setting `replicas-listed near`: SENTINEL REPLICAS lists only the replicas in the client's
//! region, because Sentinel clients pick a listed replica at random.

use std::collections::BTreeMap;

use cfgserver_model::pools::{ReadEligibility, read_eligibility};
use cfgserver_model::{Address, Group, HostPort, ReplicasListed, Sighting};
use cfgserver_state::Regions;
use cfgserver_state::sentinel::ReplicaEntry;

use crate::commands::Session;
use crate::commands::reads::strictest_rules;
use crate::view::{ListenerMode, View};

/// Keeps only the entries in the client's region, provided that one of them can serve reads.
///
/// An agent gets all entries, with those of other regions marked: it recognises the servers of a proxy's file by the
/// members of their groups.
pub(super) fn keep_near(
    session: &Session,
    view: &View<'_>,
    group: &Group,
    seen: &BTreeMap<Address, Sighting>,
    entries: &mut Vec<ReplicaEntry<'_>>,
) {
    if group.config.replicas_listed == ReplicasListed::All && !session.is_agent {
        return;
    }
    let Some(regions) = Regions::of(&view.state) else {
        return;
    };
    let home = region_of_client(session, view, regions);
    if home.is_empty() {
        return;
    }
    let is_near = |entry: &ReplicaEntry<'_>| regions.of_ip(entry.address.ip) == home;
    if session.is_agent {
        for entry in entries {
            entry.is_remote = !is_near(entry);
        }
        return;
    }
    let rules = strictest_rules(view, group);
    // Accept `Unknown` too: while the primary is down, lag cannot be measured, but it does not grow either.
    let may_serve = |entry: &ReplicaEntry<'_>| {
        let fitness = read_eligibility(group, entry.address, &rules, seen);
        matches!(fitness, ReadEligibility::Eligible | ReadEligibility::Unknown)
    };
    if entries.iter().any(|entry| is_near(entry) && may_serve(entry)) {
        entries.retain(is_near);
    }
}

/// Returns the region that a client connects from; empty if unknown.
fn region_of_client<'a>(session: &Session, view: &'a View<'_>, regions: Regions<'a>) -> &'a str {
    // A NAT hides the address of a client outside.
    if session.listener_mode() == ListenerMode::Outside {
        return "";
    }
    let Some(ip) = session.peer_ip() else { return "" };
    let region = regions.of_ip(ip);
    if !region.is_empty() || !ip.is_loopback() {
        return region;
    }
    // A loopback client runs on this node's host, so it is in this node's region.
    let node = view.state.nodes().get(&view.node.id);
    let address = node.and_then(|node| node.address.parse::<HostPort>().ok());
    address.map_or("", |address| regions.of_host(&address.host))
}
