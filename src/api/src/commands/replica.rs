//! CFG REPLICA: adds instances to a group or removes them, as planned work.

use std::sync::Arc;

use bytes::Bytes;
use cfgserver_model::resp::Reply;
use cfgserver_model::{Address, Endpoint, Group, GroupName};
use cfgserver_protocol::MembershipAction::{Join, JoinAndDiscard, Leave};
use cfgserver_protocol::PlannedRequest::{CheckMembers, Members};
use cfgserver_protocol::{MembersRequest, MembershipAction, PlannedRequest, Write};
use cfgserver_state::sentinel::errors;
use cfgserver_state::{MembersChange, PlannedWorkChange};

use crate::commands::changes::{change, require_trusted_client};
use crate::commands::sentinel_write::write;
use crate::commands::{Effect, Session};
use crate::view::View;

/// `ADD <group> <host:port> [DISCARD-DATA] [CHECK]|REMOVE <group> <host:port>|FORGET <host:port>`
pub(super) fn replica(session: &mut Session, view: &View<'_>, args: &[Bytes]) -> Result<Effect, Reply> {
    require_trusted_client(session, view)?;
    let is = |place: usize, word: &str| args.get(place).is_some_and(|arg| arg.eq_ignore_ascii_case(word.as_bytes()));
    match args.len() {
        4 if is(2, "forget") => forget(view, &args[3]),
        5 if is(2, "add") => ask(args, Join, Members),
        6 if is(2, "add") && is(5, "check") => ask(args, Join, CheckMembers),
        6 if is(2, "add") && is(5, "discard-data") => ask(args, JoinAndDiscard, Members),
        7 if is(2, "add") && is(5, "discard-data") && is(6, "check") => ask(args, JoinAndDiscard, CheckMembers),
        5 if is(2, "remove") => ask(args, Leave, Members),
        _ => Err(errors::subcommand_syntax("CFG", &args[1])),
    }
}

pub(super) fn address(text: &[u8]) -> Result<Address, Reply> {
    let address = std::str::from_utf8(text).ok().and_then(|text| text.parse().ok());
    address.ok_or(Reply::error(errors::INVALID_INSTANCE))
}

fn place(text: &[u8]) -> Result<Endpoint, Reply> {
    let place = std::str::from_utf8(text).ok().and_then(|text| text.parse().ok());
    place.ok_or(Reply::error(errors::INVALID_INSTANCE))
}

fn ask(args: &[Bytes], wish: MembershipAction, kind: fn(MembersRequest) -> PlannedRequest) -> Result<Effect, Reply> {
    let group = GroupName::new(&args[3]).map_err(|_| Reply::error(errors::INVALID_GROUP_NAME))?;
    let Endpoint { address, host } = place(&args[4])?;
    let request = MembersRequest { group, address, host, wish };
    Ok(write(Write::Planned(Box::new(kind(request)))))
}

fn forget(view: &View<'_>, text: &[u8]) -> Result<Effect, Reply> {
    let place = place(text)?;
    let named = |group: &Arc<Group>| view.state.membership(group.id)?.named(place.host.as_ref()?, place.address.port);
    let address = place.host.as_ref().and_then(|_| view.state.groups().find_map(named));
    let address = address.unwrap_or(place.address);
    Ok(match view.state.joining_or_left_group(address) {
        Some(group) => change(PlannedWorkChange::Members { group, change: MembersChange::Forget { address } }),
        None => Effect::Reply(Reply::OK),
    })
}
