//! Read-only SENTINEL commands and ROLE, answered from this node's applied state and observations.

use std::net::SocketAddr;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use cfgserver_failover::planner::failover_blocker;
use cfgserver_model::resp::{Reply, encode_each};
use cfgserver_model::{
    Address, Group, GroupName, HostName, HostPort, Instant, Node, NodeId, Role, Sighting, parse_outside_address,
};
use cfgserver_protocol::PeerStatus;
use cfgserver_state::scripts::{JobState, PendingScript};
use cfgserver_state::sentinel::errors::{self, ThresholdMissed};
use cfgserver_state::sentinel::{
    ENTRY_BYTES, FailoverHold, FieldSelection, NodeEntry, PrimaryEntry, RenderTime, ReplicaEntry, warnings,
};

use crate::commands::client::parse_integer;
use crate::commands::near_replicas::keep_near;
use crate::commands::{Effect, Session};
use crate::view::{ListenerMode, View};

pub(super) fn my_id(_: &mut Session, view: &View<'_>, _: &[Bytes]) -> Result<Effect, Reply> {
    Ok(Effect::Reply(Reply::bulk(view.node.my_id.0.as_ref())))
}

pub(super) fn role(_: &mut Session, view: &View<'_>, _: &[Bytes]) -> Result<Effect, Reply> {
    let names = view.state.groups_by_name().map(|group| Reply::bulk(group.name.as_str()));
    Ok(Effect::Reply(Reply::Array(vec![Reply::bulk("sentinel"), Reply::Array(names.collect())])))
}

pub(super) fn get_master_address(session: &Session, view: &View<'_>, group: Option<&Group>) -> Reply {
    let Some(group) = group.filter(|group| !group.unproven) else {
        return Reply::NullArray;
    };
    let place = group.primary_endpoint(view.naming(session.listener_mode()));
    match place.host {
        None => Reply::Endpoint(place.address.into()),
        Some(host) => Reply::Array(Reply::bulks([host.to_string(), place.address.port.to_string()])),
    }
}

pub(super) fn master(session: &Session, view: &View<'_>, group: Option<&Group>) -> Reply {
    match group {
        Some(group) => primary_entry(view, session.listener_mode(), group, FieldSelection::All),
        None => Reply::error(errors::NO_SUCH_MASTER),
    }
}

pub(super) fn masters(session: &mut Session, view: &View<'_>, _: &[Bytes]) -> Result<Effect, Reply> {
    let (listener_mode, protocol) = (session.listener_mode(), session.protocol());
    let encoded = || {
        let groups: Vec<_> = view.state.listed_groups().collect();
        let mut out = BytesMut::with_capacity(groups.len() * ENTRY_BYTES);
        let entries = groups
            .iter()
            .map(|group| primary_entry(view, listener_mode, &view.as_announced(group), FieldSelection::NonDefault));
        encode_each(entries, protocol, &mut out);
        out.freeze()
    };
    let kind = (protocol, view.naming(listener_mode));
    Ok(Effect::Reply(Reply::Raw(view.knowledge.lists().masters(kind, view, Box::new(encoded)))))
}

fn primary_entry(view: &View<'_>, listener_mode: ListenerMode, group: &Group, extent: FieldSelection) -> Reply {
    PrimaryEntry {
        group,
        naming: view.naming(listener_mode),
        sighting: view.knowledge.sighting(group.id, group.primary).as_ref(),
        other_nodes: view.other_nodes().count(),
        warnings: warnings(group, view.electorate_size(), view.knowledge),
        revision: view.state.revision(),
        foreign: view.knowledge.foreign_sentinels(group.id, view.now),
        failover_hold: held(view, group),
        moment: moment(view),
        selection: extent,
    }
    .render()
}

/// Returns what would block an automatic failover now, and for how much longer.
fn held(view: &View<'_>, group: &Group) -> Option<FailoverHold> {
    let now = view.state.times(view.times);
    failover_blocker(group, now).map(|held| FailoverHold { why: held.to_string(), left_ms: held.remaining_ms(now) })
}

pub(super) fn replicas(session: &mut Session, view: &View<'_>, args: &[Bytes]) -> Result<Effect, Reply> {
    let group = &*answering(view, &args[2])?;
    let seen = view.knowledge.of_members(group);
    let entry = |(address, member): (&Address, _)| ReplicaEntry {
        group,
        address: *address,
        naming: view.naming(session.listener_mode()),
        member,
        sheds_reads: view.state.sheds_reads(group, *address, moment(view).times.wall),
        is_remote: false,
        primary_info: seen.get(&group.primary).and_then(|sighting| sighting.last_info.as_deref()),
        sighting: seen.get(address),
        moment: moment(view),
    };
    let mut entries: Vec<_> = group.replicas().map(entry).filter(ReplicaEntry::announced).collect();
    if view.node.missed_switches.contains_key(&group.id) {
        // Proxies that poll take roles from this list, and would demote the new primary.
        let is_master =
            |sighting: &Sighting| sighting.last_info.as_ref().is_some_and(|info| info.role == Role::Primary);
        entries.retain(|entry| !entry.sighting.is_some_and(is_master));
    }
    keep_near(session, view, group, &seen, &mut entries);
    Ok(Effect::Reply(Reply::Array(entries.iter().map(ReplicaEntry::render).collect())))
}

pub(super) fn sentinels(session: &mut Session, view: &View<'_>, args: &[Bytes]) -> Result<Effect, Reply> {
    let group = answering(view, &args[2])?;
    let entries = view.other_nodes().map(|(id, node)| {
        let peer = view.peer(*id);
        NodeEntry {
            id: *id,
            node,
            announced: address_for_client(session, view, *id, node),
            down: view.peer_is_down(*id),
            contact_ms: peer.and_then(|peer| peer.contact_ms),
            leads: view.node.leader == Some(*id),
            down_after_ms: group.config.down_after_ms,
        }
        .render()
    });
    Ok(Effect::Reply(Reply::Array(entries.collect())))
}

/// Returns the host and the port at which this client reaches another node.
fn address_for_client(session: &Session, view: &View<'_>, id: NodeId, node: &Node) -> (String, String) {
    let shared = &view.state.header().shared;
    if session.listener_mode() == ListenerMode::Outside
        && let Some(outside) = shared.outside_address(id)
    {
        return outside;
    }
    let (host, port) = shared.announced_address(id, node);
    // A firewall may admit a client of Sentinel's port to no other. On the other hosts, a Sentinel or a node has that port too.
    let used_port = session.local().parse::<SocketAddr>().ok().map(|local| local.port());
    let has_announce_port = shared.announced.get(&id).is_some_and(|announced| announced.port != 0);
    let is_on_this_host = view.state.nodes().get(&view.node.id).is_some_and(|own| own.host() == node.host());
    match view.node.sentinel_port {
        Some(sentinel_port) if used_port == Some(sentinel_port) && !has_announce_port && !is_on_this_host => {
            (host, sentinel_port.to_string())
        }
        _ => (host, port),
    }
}

/// Handles SENTINEL CKQUORUM by counting the reachable nodes of the electorate. This is where an
/// unattainable quorum is reported.
pub(super) fn check_quorum(_: &mut Session, view: &View<'_>, args: &[Bytes]) -> Result<Effect, Reply> {
    let group = answering(view, &args[2])?;
    let electorate = view.electorate_size();
    let heard = |peer: &PeerStatus| peer.contact_ms.is_some() && !peer.down;
    let up = |id: &u64| *id == view.node.id || view.peer(*id).is_none_or(heard);
    let usable = match view.state.electorate().count() {
        0 => 1,
        _ => view.state.electorate().filter(up).count(),
    };
    let quorum_missed = usable < group.config.quorum as usize;
    let majority_missed = usable < electorate / 2 + 1;
    if quorum_missed || majority_missed {
        return Err(errors::no_quorum(
            usable,
            ThresholdMissed::from(quorum_missed),
            ThresholdMissed::from(majority_missed),
        ));
    }
    let seen = view.knowledge.sighting(group.id, group.primary);
    if let Some(fault) = seen.as_ref().and_then(Sighting::info_error) {
        return Err(errors::no_info(usable, fault));
    }
    let text = format!("OK {usable} usable Sentinels. Quorum and failover authorization can be reached");
    Ok(Effect::Reply(Reply::Simple(text.into())))
}

/// Handles IS-MASTER-DOWN-BY-ADDR like a Sentinel that is not asked for a vote. The nodes of this
/// cluster do not vote through this command.
pub(super) fn is_master_down(session: &mut Session, view: &View<'_>, args: &[Bytes]) -> Result<Effect, Reply> {
    let (Some(port), Some(_)) = (parse_integer(&args[3]), parse_integer(&args[4])) else {
        return Err(Reply::error(errors::NOT_AN_INTEGER));
    };
    let host = String::from_utf8_lossy(&args[2]);
    let outside = primary_outside(session, view, &host, port);
    let asked = outside.or_else(|| Address::parse(&host, &port.to_string()).ok());
    let down =
        asked.or_else(|| primary_named(view, &host, port)).is_some_and(|address| sees_primary_down(view, address));
    Ok(Effect::Reply(Reply::Array(vec![Reply::Integer(i64::from(down)), Reply::bulk("*"), Reply::Integer(0)])))
}

/// Returns the address of the primary with this outside address, for a client of the outside port.
fn primary_outside(session: &Session, view: &View<'_>, host: &str, port: i64) -> Option<Address> {
    if session.listener_mode() != ListenerMode::Outside {
        return None;
    }
    let asked = HostPort { host: host.to_owned(), port: u16::try_from(port).ok()? };
    let asked = parse_outside_address(&asked.to_string()).ok()?;
    let group = view.state.groups().find(|group| group.outside_address(group.primary).as_ref() == Some(&asked))?;
    Some(group.primary)
}

/// Returns the address of the primary with this host name and port.
fn primary_named(view: &View<'_>, host: &str, port: i64) -> Option<Address> {
    let host = HostName::new(host).ok()?;
    let port = u16::try_from(port).ok()?;
    let mut groups = view.state.groups();
    let is_it = |group: &&Arc<Group>| group.member_named(&host, port) == Some(group.primary);
    groups.find(is_it).map(|group| group.primary)
}

fn sees_primary_down(view: &View<'_>, address: Address) -> bool {
    let group = view.state.group_at(address).filter(|group| group.primary == address);
    let sighting = group.and_then(|group| view.knowledge.sighting(group.id, address));
    let is_dead = |sighting: &Sighting| sighting.verdict.is_down() && !sighting.locked_out;
    view.node.stalled_since.is_none() && sighting.as_ref().is_some_and(is_dead)
}

/// Handles SENTINEL INFO-CACHE: for each existing group, its name, then the cached INFO of the
/// primary and the replicas, each with its age.
pub(super) fn info_cache(_: &mut Session, view: &View<'_>, args: &[Bytes]) -> Result<Effect, Reply> {
    let mut groups: Vec<Arc<Group>> = Vec::new();
    for group in args[2..].iter().filter_map(|name| group_named(view, name)) {
        if !groups.contains(&group) {
            groups.push(group);
        }
    }
    let mut replies = Vec::new();
    for group in groups {
        let replicas = group.replicas().map(|(address, _)| *address);
        let addresses = std::iter::once(group.primary).chain(replicas);
        let cached = addresses.map(|address| cached_info(view, view.knowledge.sighting(group.id, address)));
        replies.push(Reply::bulk(group.name.as_str()));
        replies.push(Reply::Array(cached.collect()));
    }
    Ok(Effect::Reply(Reply::Array(replies)))
}

fn cached_info(view: &View<'_>, sighting: Option<Sighting>) -> Reply {
    let sighting = sighting.unwrap_or_default();
    let age_ms = sighting.last_info_at.map_or(0, |at| view.now.since(at));
    let info = sighting.raw_info.map_or(Reply::Null, |text| Reply::bulk(text.to_bytes()));
    Reply::Array(vec![Reply::Integer(i64::try_from(age_ms).unwrap_or(i64::MAX)), info])
}

pub(super) fn pending_scripts(_: &mut Session, view: &View<'_>, _: &[Bytes]) -> Result<Effect, Reply> {
    let scripts = view.scripts.iter().map(|script| pending_script(script, view.now));
    Ok(Effect::Reply(Reply::Array(scripts.collect())))
}

fn pending_script(script: &PendingScript, now: Instant) -> Reply {
    let number = |number: u64| Reply::bulk(number.to_string());
    let (state, process, period, ms) = match script.state {
        JobState::Running(since, process) => ("running", process.unwrap_or(0), "run-time", now.since(since)),
        JobState::Waiting(due) => ("scheduled", 0, "run-delay", due.since(now)),
    };
    Reply::map([
        ("argv", Reply::Array(Reply::bulks(script.command_line.iter()))),
        ("flags", Reply::bulk(state)),
        ("pid", number(process.into())),
        (period, number(ms)),
        ("retry-num", number(script.tries.into())),
    ])
}

pub(super) fn flush_config(_: &mut Session, _: &View<'_>, _: &[Bytes]) -> Result<Effect, Reply> {
    Ok(Effect::Reply(Reply::OK))
}

pub(super) fn group_named(view: &View<'_>, name: &[u8]) -> Option<Arc<Group>> {
    let name = std::str::from_utf8(name).ok()?;
    view.state.group_named(name).cloned()
}

pub(super) fn known_group(view: &View<'_>, name: &[u8]) -> Result<Arc<Group>, Reply> {
    group_named(view, name).ok_or(Reply::error(errors::NO_SUCH_MASTER))
}

/// Resolves a group name for clients. The name of a merged group resolves to the group that has its keys, and so does that
/// of a part that has not been split off yet.
pub(super) fn resolve_group(view: &View<'_>, name: &[u8]) -> Option<Arc<Group>> {
    let group = view.state.listed_group(std::str::from_utf8(name).ok()?).or_else(|| {
        let name = GroupName::new(name).ok()?;
        let group = Group::clone(view.state.group_before_split(name.as_str())?);
        Some(Arc::new(Group { name, ..group }))
    })?;
    if view.node.missed_switches.is_empty() && view.node.paused_primaries.is_empty() {
        return Some(group);
    }
    Some(view.as_announced(&group))
}

fn answering(view: &View<'_>, name: &[u8]) -> Result<Arc<Group>, Reply> {
    resolve_group(view, name).ok_or(Reply::error(errors::NO_SUCH_MASTER))
}

fn moment(view: &View<'_>) -> RenderTime {
    RenderTime { now: view.now, times: view.state.times(view.times) }
}
