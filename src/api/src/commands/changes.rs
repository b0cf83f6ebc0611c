//! CFG CHANGES, CFG DRAIN and CFG UNDRAIN: planned work.

use std::collections::BTreeSet;
use std::net::IpAddr;

use bytes::Bytes;
use cfgserver_maintenance::planned_work::PlannedStatus;
use cfgserver_model::resp::Reply;
use cfgserver_model::{DurationMs, PlannedWorkMode, RedisCluster, Timestamp, parse_duration};
use cfgserver_protocol::{DrainRequest, PlannedRequest, Write, WriteReply};
use cfgserver_state::sentinel::errors;
use cfgserver_state::{Command, MembersChange, PlannedWorkChange, RedisClusterChange};

use crate::commands::author::next_reason;
use crate::commands::redis_cluster::cluster_named;
use crate::commands::sentinel_read::{group_named, known_group};
use crate::commands::sentinel_write::{query_leader, write};
use crate::commands::spec::ChangeScope;
use crate::commands::{Effect, Session};
use crate::view::View;

/// Maximum number of hosts, and of ignored proxies, in one request.
const HOSTS_MAX: usize = 1_000;

/// Classifies CFG CHANGES: only PAUSE, RESUME and CANCEL change anything.
pub(super) fn changes(args: &[Bytes]) -> ChangeScope {
    let words: [&[u8]; 3] = [b"pause", b"resume", b"cancel"];
    let is_switch = |word: &Bytes| words.iter().any(|known| word.eq_ignore_ascii_case(known));
    if args.get(2).is_some_and(is_switch) { ChangeScope::Cluster } else { ChangeScope::Nothing }
}

/// `[[JSON] [<group>|<host>]|PAUSE [FOR <time>]|RESUME [<group>]|CANCEL <group>]`
pub(super) fn planned(session: &mut Session, view: &View<'_>, args: &[Bytes]) -> Result<Effect, Reply> {
    let words: Vec<Vec<u8>> = args[2..].iter().map(|word| word.to_ascii_lowercase()).collect();
    let words: Vec<&[u8]> = words.iter().map(Vec::as_slice).collect();
    let named = args[2..].last().and_then(|name| cluster_named(view, name));
    if let Some(effect) = named.and_then(|cluster| of_redis_cluster(session, view, cluster, &words)) {
        return effect;
    }
    match words.as_slice() {
        [] => Ok(list(view, None, in_lines)),
        [b"pause"] => Ok(switch(PlannedWorkMode::Paused)),
        [b"pause", b"for", time] => {
            let ms = parse_duration_arg(time)?;
            Ok(switch(PlannedWorkMode::paused_for(Some(ms), view.times.wall)))
        }
        [b"resume"] => require_trusted_client(session, view).map(|()| switch(PlannedWorkMode::On)),
        [b"resume", _] => members(session, view, whole_group(view, &args[3]), MembersChange::Resume),
        [b"cancel", _] => cancel(session, view, &args[3]),
        [b"json"] => Ok(list(view, None, as_json)),
        [b"json", _] => of_group_or_host(view, &args[3], as_json),
        [_] => of_group_or_host(view, &args[2], in_detail),
        _ => Err(errors::subcommand_syntax("CFG", &args[1])),
    }
}

/// Parses a duration such as `30m`.
pub(super) fn parse_duration_arg(word: &[u8]) -> Result<DurationMs, Reply> {
    let ms = std::str::from_utf8(word).ok().and_then(parse_duration);
    ms.ok_or(Reply::error(errors::INVALID_TIME))
}

fn of_group_or_host(view: &View<'_>, name: &[u8], show: StatusRenderer) -> Result<Effect, Reply> {
    // The new group of a pending split does not exist yet, and a merged one no longer does.
    let before = || view.state.group_standing_in_for(std::str::from_utf8(name).ok()?).cloned();
    let Some(group) = group_named(view, name).or_else(before) else {
        let host = ip_address(name).ok_or(Reply::error(errors::NO_SUCH_MASTER))?;
        return Ok(of_host(view, host, show));
    };
    let hosts = group.members.keys().map(|address| address.ip.to_string());
    Ok(list(view, Some((group.name.to_string(), hosts.collect())), show))
}

fn ip_address(word: &[u8]) -> Option<IpAddr> {
    let ip: IpAddr = std::str::from_utf8(word).ok()?.parse().ok()?;
    Some(ip.to_canonical())
}

/// Lists the drain of a host. Asks the leader even if there is none, because only the leader knows the result of the last one.
fn of_host(view: &View<'_>, host: IpAddr, show: StatusRenderer) -> Effect {
    let wall = view.times.wall;
    let host = host.to_string();
    let recorded = PlannedStatus::recorded(&view.state, wall);
    ask_leader(view, recorded, move |status| {
        let its = PlannedStatus {
            planned_work: status.planned_work,
            drains: status.drains.into_iter().filter(|row| row.host == host).collect(),
            failbacks: status.failbacks.into_iter().filter(|row| row.host == host).collect(),
            ..PlannedStatus::default()
        };
        show(&its, wall)
    })
}

/// Handles CFG CHANGES for a Redis Cluster; `None` if the last argument is not used as a name.
fn of_redis_cluster(
    session: &Session,
    view: &View<'_>,
    cluster: &RedisCluster,
    words: &[&[u8]],
) -> Option<Result<Effect, Reply>> {
    let change = |change| {
        let name = cluster.name.clone();
        require_trusted_client(session, view).map(|()| write(Write::Command(Command::RedisCluster { name, change })))
    };
    let only =
        || Some((cluster.name.to_string(), cluster.nodes.values().map(|node| node.address.ip.to_string()).collect()));
    Some(match words {
        [b"pause" | b"resume" | b"json"] => return None,
        [b"resume", _] => change(RedisClusterChange::Resume),
        [b"cancel", _] => change(RedisClusterChange::Cancel),
        [b"json", _] => Ok(list(view, only(), as_json)),
        [_] => Ok(list(view, only(), in_lines)),
        _ => return None,
    })
}

/// Maps a group that is still being split off to its source group; other names are returned
/// unchanged. Listings show both names.
fn whole_group<'a>(view: &'a View<'_>, name: &'a [u8]) -> &'a [u8] {
    let before = std::str::from_utf8(name).ok().and_then(|name| view.state.group_before_split(name));
    before.map_or(name, |group| group.name.as_str().as_bytes())
}

/// Cancels a group's planned work. Rejected once a split has separated the halves, because `OK`
/// would imply that they are one group again.
fn cancel(session: &Session, view: &View<'_>, name: &[u8]) -> Result<Effect, Reply> {
    if ip_address(name).is_some_and(|host| view.state.drain(host).is_some()) {
        return Err(errors::use_undrain(name));
    }
    let whole = whole_group(view, name);
    let parts =
        view.state.splits().filter(|(_, _, split)| split.is_pending() && split.from.as_str().as_bytes() == whole);
    if whole != name && parts.count() > 1 {
        return Err(errors::cannot_cancel_one_part(name, whole));
    }
    match group_named(view, whole) {
        Some(group) if view.state.is_only_finishing_split(&group) => Err(Reply::error(errors::SPLIT_PAST_CUTOVER)),
        _ => members(session, view, whole, MembersChange::Cancel),
    }
}

/// Requests a membership change for one group.
fn members(session: &Session, view: &View<'_>, name: &[u8], change: MembersChange) -> Result<Effect, Reply> {
    require_trusted_client(session, view)?;
    let group = known_group(view, name)?.id;
    Ok(self::change(PlannedWorkChange::Members { group, change }))
}

/// Rejects untrusted clients, because planned work demotes
/// primaries and restarts proxies. Pausing needs no such check.
pub(super) fn require_trusted_client(session: &Session, view: &View<'_>) -> Result<(), Reply> {
    match session.is_untrusted(view) {
        false => Ok(()),
        true => Err(Reply::error(errors::PLANNED_WORK_NEEDS_USER)),
    }
}

/// Sends a planned-work request to the leader. The request's reason is recorded in the history.
pub(super) fn request_planned_work(session: &mut Session, request: PlannedRequest) -> Effect {
    session.access.set_request_reason(request.reason());
    query_leader(Write::Planned(Box::new(request)))
}

fn switch(planned_work: PlannedWorkMode) -> Effect {
    change(PlannedWorkChange::Switch(planned_work))
}

pub(super) fn change(change: PlannedWorkChange) -> Effect {
    write(Write::Command(Command::Planned { change }))
}

/// Renders the status of planned work as of a given time.
type StatusRenderer = fn(&PlannedStatus, Timestamp) -> Reply;

fn in_lines(status: &PlannedStatus, wall: Timestamp) -> Reply {
    Reply::Array(status.lines(wall).into_iter().map(Reply::bulk).collect())
}

fn in_detail(status: &PlannedStatus, wall: Timestamp) -> Reply {
    match status.groups.as_slice() {
        [one] if status.drains.is_empty() => Reply::Array(one.details().into_iter().map(Reply::bulk).collect()),
        _ => in_lines(status, wall),
    }
}

fn as_json(status: &PlannedStatus, _: Timestamp) -> Reply {
    // Serializing this type cannot fail.
    Reply::bulk(serde_json::to_string(status).unwrap_or_default())
}

/// Lists planned work as the leader sees it, or from this node's state if there is no leader. `of`
/// filters by a name and its hosts.
fn list(view: &View<'_>, of: Option<(String, BTreeSet<String>)>, show: StatusRenderer) -> Effect {
    let wall = view.times.wall;
    let recorded = PlannedStatus::recorded(&view.state, wall);
    let (name, hosts) = of.unzip();
    let only = move |mut status: PlannedStatus| {
        status.drains.retain(|row| hosts.as_ref().is_none_or(|hosts| hosts.contains(&row.host)));
        status.failbacks.clear();
        let is_meant = |subject: &str| name.as_ref().is_none_or(|name| subject == name);
        status.groups.retain(|row| is_meant(&row.group));
        status.redis_clusters.retain(|row| is_meant(&row.name));
        for splits in [&mut status.splits, &mut status.unsure] {
            splits.retain(|row| is_meant(&row.from) || is_meant(&row.group));
        }
        status.merges.retain(|row| is_meant(&row.group) || is_meant(&row.into));
        show(&status, wall)
    };
    // Only the leader knows whether a former member is detached, and whether all nodes of a Redis Cluster have forgotten a replaced node.
    let has_retired = view.state.redis_clusters().any(|cluster| !cluster.work.retired.is_empty());
    if recorded.is_done() && recorded.unused.is_empty() && !has_retired {
        return Effect::Reply(only(recorded));
    }
    ask_leader(view, recorded, only)
}

/// Replies with the leader's status of planned work, or with `recorded` if no leader answers.
fn ask_leader(
    view: &View<'_>,
    recorded: PlannedStatus,
    reply: impl FnOnce(PlannedStatus) -> Reply + Send + 'static,
) -> Effect {
    if view.node.leader.is_none() {
        return Effect::Reply(reply(recorded));
    }
    Effect::Write {
        write: Write::Planned(Box::new(PlannedRequest::Status)),
        render: Box::new(move |result| {
            let told = match &result {
                Ok(WriteReply::Told(lines)) => serde_json::from_slice(lines.concat().as_bytes()).ok(),
                _ => None,
            };
            reply(told.unwrap_or(recorded))
        }),
    }
}

/// `<host> [<host> ...] FOR <time> [UNTIL-UNDRAIN] [REASON <text>] [PARTLY] [FULL-COPIES] [ALLOW-WRITE-LOSS]
/// [IGNORE-PROXY <address> ...] [CHECK]`
pub(super) fn drain(session: &mut Session, view: &View<'_>, args: &[Bytes]) -> Result<Effect, Reply> {
    let request = parse_drain(view, &args[2..])?;
    require_trusted_client(session, view)?;
    Ok(request_planned_work(session, PlannedRequest::Drain(request)))
}

fn parse_drain(view: &View<'_>, words: &[Bytes]) -> Result<DrainRequest, Reply> {
    let shape = || errors::subcommand_syntax("CFG", b"DRAIN");
    let mut request = DrainRequest::default();
    let mut words = words.iter();
    while let Some(word) = words.next() {
        match word.to_ascii_lowercase().as_slice() {
            b"for" => request.for_ms = parse_duration_arg(words.next().map(Bytes::as_ref).unwrap_or_default())?,
            b"reason" => request.reason = next_reason(&mut words)?,
            b"until-undrain" => request.until_undrain = true,
            b"partly" => request.partly = true,
            b"full-copies" => request.full_copies = true,
            b"allow-write-loss" => request.write_loss = true,
            b"ignore-proxy" => {
                let proxy = words.next().and_then(|word| String::from_utf8(word.to_vec()).ok());
                request.ignored_proxies.insert(proxy.ok_or_else(shape)?);
            }
            b"check" => request.check = true,
            _ => request.hosts.extend(hosts(view, word)?),
        }
    }
    let is_too_much = request.hosts.len() > HOSTS_MAX || request.ignored_proxies.len() > HOSTS_MAX;
    if request.hosts.is_empty() || request.for_ms == 0 || is_too_much {
        return Err(shape());
    }
    Ok(request)
}

/// Resolves an argument to IP addresses: either a literal IP address, or those of the instances
/// with that host name.
pub(super) fn hosts(view: &View<'_>, word: &[u8]) -> Result<BTreeSet<IpAddr>, Reply> {
    let word = std::str::from_utf8(word).unwrap_or_default();
    if let Ok(ip) = word.parse::<IpAddr>() {
        return Ok(BTreeSet::from([ip.to_canonical()]));
    }
    let named = view.state.groups().flat_map(|group| group.hosts.iter());
    let named = named.filter(|(_, host)| host.as_str().eq_ignore_ascii_case(word));
    let hosts: BTreeSet<IpAddr> = named.map(|(address, _)| address.ip).collect();
    if hosts.is_empty() {
        return Err(errors::no_such_host(word.as_bytes()));
    }
    Ok(hosts)
}

/// `<host> [FORGET]`
pub(super) fn undrain(session: &mut Session, view: &View<'_>, args: &[Bytes]) -> Result<Effect, Reply> {
    let is_forgotten = match &args[3..] {
        [] => false,
        [word] if word.eq_ignore_ascii_case(b"forget") => true,
        _ => return Err(errors::subcommand_syntax("CFG", &args[1])),
    };
    let hosts = require_trusted_client(session, view).and_then(|()| hosts(view, &args[2]))?;
    let Some(host) = hosts.into_iter().find(|host| view.state.drain(*host).is_some()) else {
        // The drain may have ended automatically, so a missing drain is not an error.
        return Ok(Effect::Reply(Reply::OK));
    };
    let on = None;
    Ok(change(if is_forgotten {
        PlannedWorkChange::ForgetDrain { host, on }
    } else {
        PlannedWorkChange::EndDrain { host, on }
    }))
}
