//! What is not well, as clients and operators see it.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use serde_json::Value as Json;

use super::clients::{Clients, look};
use super::fleet::{Fleet, Group, published_by};
use super::operator;
use super::proxies::Proxy;
use super::server::Server;
use super::supervision::Forwarded;
use super::tls;
use crate::node::Node;

/// What is not well; `None` if all is.
pub(crate) fn complaint_of(fleet: &mut Fleet, clients: &Clients, since: u64) -> Option<String> {
    for node in &mut fleet.nodes {
        if !node.process.is_running() {
            return Some(format!("node {} does not run", node.id));
        }
    }
    for keeper in &mut fleet.keepers {
        if !keeper.process.is_running() {
            return Some(format!("{} does not run", keeper.host.name));
        }
    }
    for (place, book) in clients.books.iter().enumerate() {
        let Some(book) = book else { continue };
        let pages = book.read();
        if !pages.since(since).iter().any(|write| write.outcome.is_done()) {
            let name = &fleet.groups[place].name;
            return Some(format!("the client of {name} cannot write: {}", pages.error()));
        }
    }
    for (door, book) in &clients.doors {
        let pages = book.read();
        if !pages.since(since).iter().any(|write| write.outcome.is_done()) {
            return Some(format!("the client of {} cannot write: {}", door.name, pages.error()));
        }
    }
    for (shards, book) in fleet.shards.iter().zip(&clients.shards) {
        let pages = book.read();
        if !pages.since(since).last().is_some_and(|write| write.outcome.is_done()) {
            return Some(format!("the client of {} cannot write: {}", shards.name, pages.error()));
        }
    }
    for group in &fleet.groups {
        if let Some(text) = group_complaint(fleet, group) {
            return Some(format!("{}: {text}", group.name));
        }
    }
    if let Some(text) =
        split_or_merge_complaint(fleet).or_else(|| fleet.shards.iter().find_map(|shards| shards.complaint()))
    {
        return Some(text);
    }
    if let Some(text) = fleet.nodes.iter().find_map(protection_complaint) {
        return Some(text);
    }
    let of_status = fleet.nodes.iter().find_map(|node| {
        let Some(glance) = look(node.address()) else {
            return Some(format!("node {} shows no status", node.id));
        };
        (!glance.is_ok()).then(|| format!("node {} says {}", node.id, glance.problems()))
    });
    of_status
        .or_else(|| fleet.proxies.iter().find_map(|proxy| proxy.ring_complaint(fleet)))
        .or_else(|| fleet.proxies.iter().find_map(Proxy::read_complaint))
        .or_else(|| fleet.groups.iter().find_map(|group| check_supervised(fleet, group).err()))
}

/// Each instance under `cfgserver run` is ready, forwards to the primary, and presents the certificate that is in its file.
fn check_supervised(fleet: &Fleet, group: &Group) -> Result<(), String> {
    for member in group.members.iter().filter(|member| member.is_supervised()) {
        let (address, patience) = (member.address, member.host.site().patience);
        member.readiness()?;
        let forwarded = Forwarded::connect(address, &group.access, patience);
        let reached = forwarded.map_err(|error| format!("{address} does not forward: {error}"))?.server;
        if Some(reached) != fleet.published(&group.name) {
            return Err(format!("{address} forwards to {reached}, which is not the primary"));
        }
        if let Some([ca, certificate, _]) = &group.access.tls
            && !tls::presents(address, ca, certificate, patience)
        {
            return Err(format!("{address} does not present {}", certificate.display()));
        }
    }
    Ok(())
}

/// Without a password, a node refuses changes and large requests, however it came into the cluster.
fn protection_complaint(node: &Node) -> Option<String> {
    let change = node.try_call(&["SENTINEL", "REMOVE", "no-such-group"]);
    let large = node.try_call(&["PING", &"x".repeat(20_000)]);
    let is_protected = change.as_ref().is_some_and(|reply| reply.text().starts_with("NOAUTH"))
        && large.is_some_and(|reply| reply.is_error());
    (!is_protected).then(|| format!("node {} is not protected: {change:?}", node.id))
}

/// A split or a merge that has not ended, and what it waits for.
pub(crate) fn split_or_merge_complaint(fleet: &Fleet) -> Option<String> {
    let reply = fleet.nodes.iter().find_map(|node| operator::ask(node, &["CFG", "CHANGES", "JSON"]))?;
    let changes: Json = serde_json::from_str(reply.text()).ok()?;
    let complaint =
        |(list, kind): (&str, &str)| Some(format!("a {kind} has not ended: {}", changes[list].as_array()?.first()?));
    [("splits", "split"), ("merges", "merge")].into_iter().find_map(complaint)
}

/// Whether a replica gets what the primary writes: from it, through a keeper, or through another instance of the group.
fn gets_from(fleet: &Fleet, group: &Group, primary: SocketAddr, member: &Server) -> bool {
    let mut seen = BTreeSet::from([member.address]);
    let mut source = member.source();
    loop {
        let Some(address) = source else { return false };
        if address == primary || fleet.keepers.iter().any(|keeper| keeper.address() == address) {
            return true;
        }
        let next = group.members.iter().find(|other| other.address == address);
        source = next.filter(|_| seen.insert(address)).and_then(Server::source);
    }
}

fn group_complaint(fleet: &Fleet, group: &Group) -> Option<String> {
    let Some(primary) = fleet.published(&group.name) else {
        return Some("no primary is published".to_owned());
    };
    for node in &fleet.nodes {
        let other = published_by(node, &group.name);
        if other != Some(primary) {
            return Some(format!("node {} publishes {other:?}, another one {primary}", node.id));
        }
    }
    let wanted = fleet.file.redis_settings(&group.name);
    let leads = group.members.iter().find(|member| member.address == primary);
    // Half upgraded, and then the data decided who leads: the others cannot load it before their upgrade.
    let cannot_copy = |member: &Server| leads.is_some_and(|leads| leads.release > member.release);
    for member in &group.members {
        let fact = |name| member.fact("replication", name).unwrap_or_default();
        let role = fact("role");
        if member.address == primary {
            if role != "master" {
                return Some(format!("the published primary {primary} is a {role}"));
            }
        } else {
            let link = fact("master_link_status");
            if !gets_from(fleet, group, primary, member) || (link != "up" && !cannot_copy(member)) {
                return Some(format!(
                    "{} is a {role}, follows {:?} (link {link}), and not {primary}",
                    member.address,
                    member.source()
                ));
            }
        }
        for (name, value) in &wanted {
            let found = member.setting(name).unwrap_or_default();
            if found != value.trim_matches('"') {
                return Some(format!("{} has {name} {found}, and not {value}", member.address));
            }
        }
    }
    None
}
