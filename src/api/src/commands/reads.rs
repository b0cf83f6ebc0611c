//! CFG READS: shows which replicas may serve reads, and sets operator overrides.

use std::sync::Arc;

use bytes::Bytes;
use cfgserver_model::pools::{Pool, ReadRules, read_eligibility};
use cfgserver_model::resp::Reply;
use cfgserver_model::{Address, Endpoint, Group, Member, ReadOverride, Timestamp};
use cfgserver_protocol::Write;
use cfgserver_state::Command;
use cfgserver_state::sentinel::errors;

use crate::commands::author::parse_reason;
use crate::commands::changes::parse_duration_arg;
use crate::commands::sentinel_read::known_group;
use crate::commands::sentinel_write::write;
use crate::commands::spec::ChangeScope;
use crate::commands::{Effect, Session};
use crate::view::View;

/// Classifies CFG READS: read-only when only a group is given.
pub(super) fn changes(args: &[Bytes]) -> ChangeScope {
    if args.len() > 3 { ChangeScope::Cluster } else { ChangeScope::Nothing }
}

pub(super) fn reads(_: &mut Session, view: &View<'_>, args: &[Bytes]) -> Result<Effect, Reply> {
    let group = known_group(view, &args[2])?;
    if args.len() == 3 {
        return Ok(Effect::Reply(list(view, &group)));
    }
    let (address, reads) = parse(view, &group, &args[3..])?;
    let name = group.name.clone();
    Ok(write(Write::Command(Command::OverrideReads { name, address, reads })))
}

fn pools_of<'a>(view: &'a View<'_>, group: &Group) -> impl Iterator<Item = &'a Arc<Pool>> {
    let names = view.state.pools_of(&group.name).iter();
    names.filter_map(|name| view.state.pool(name.as_str()))
}

/// Returns the read rules for a group's replicas: those of its pool with the lowest replication lag
/// limit.
pub(super) fn strictest_rules(view: &View<'_>, group: &Group) -> ReadRules {
    let rules = pools_of(view, group).map(|pool| pool.config.reads);
    rules.min_by_key(|rules| rules.max_replica_lag_bytes).unwrap_or_default()
}

/// Renders one map per replica.
fn list(view: &View<'_>, group: &Group) -> Reply {
    let sightings = view.knowledge.of_members(group);
    let pools: Vec<_> = pools_of(view, group).collect();
    let rules = strictest_rules(view, group);
    let entry = |(address, member): (&Address, &Member)| {
        let decided = member.reads.as_ref().filter(|reads| reads.is_active(view.times.wall));
        let decision = decided.map_or("auto", |reads| if reads.serves { "on" } else { "off" });
        let until = decided.and_then(|reads| reads.until);
        let until = until.map(|until| until.0.div_ceil(1_000).to_string());
        let serves = pools.iter().filter(|pool| {
            let readable = pool.readable.of(&group.name);
            readable.is_some_and(|replicas| replicas.contains(address))
        });
        let serves: Vec<&str> = serves.map(|pool| pool.name.as_str()).collect();
        Reply::map([
            ("ip", Reply::bulk(address.ip.to_string())),
            ("port", Reply::bulk(address.port.to_string())),
            ("pools", Reply::bulk(serves.join(","))),
            ("state", Reply::bulk(read_eligibility(group, *address, &rules, &sightings).to_string())),
            ("reads", Reply::bulk(decision)),
            ("until", Reply::bulk(until.unwrap_or_default())),
            ("reason", Reply::bulk(decided.map_or("", |reads| &*reads.reason))),
        ])
    };
    Reply::Array(group.replicas().map(entry).collect())
}

/// `host:port on|off|auto [FOR time] [REASON text]`
fn parse(view: &View<'_>, group: &Group, words: &[Bytes]) -> Result<(Address, Option<ReadOverride>), Reply> {
    let shape = || errors::subcommand_syntax("CFG", b"READS");
    let [address, decision, options @ ..] = words else {
        return Err(shape());
    };
    let address = std::str::from_utf8(address).ok().and_then(|text| text.parse::<Endpoint>().ok()?.address_in(group));
    let address = address.filter(|address| *address != group.primary && group.members.contains_key(address));
    let address = address.ok_or(Reply::error(errors::NO_SUCH_REPLICA))?;
    let serves = match decision.to_ascii_lowercase().as_slice() {
        b"on" => true,
        b"off" => false,
        b"auto" if options.is_empty() => return Ok((address, None)),
        _ => return Err(shape()),
    };
    let (mut until, mut reason) = (None, "");
    for option in options.chunks(2) {
        match option {
            [name, time] if name.eq_ignore_ascii_case(b"for") => {
                until = Some(Timestamp(view.times.wall.0.saturating_add(parse_duration_arg(time)?)));
            }
            [name, text] if name.eq_ignore_ascii_case(b"reason") => {
                reason = parse_reason(text)?;
            }
            _ => return Err(shape()),
        }
    }
    let reason = reason.into();
    Ok((address, Some(ReadOverride { serves, until, reason })))
}
