//! SUBSCRIBE, PSUBSCRIBE, UNSUBSCRIBE, PUNSUBSCRIBE.

use bytes::Bytes;
use cfgserver_model::resp::{Reply, glob_matches};
use cfgserver_state::sentinel::{SWITCH_CHANNEL, errors, is_extension_channel};

use crate::commands::session::SubscriptionKind;
use crate::commands::{Effect, Session};
use crate::view::View;

/// Whether a pattern subscription receives a channel's events. cfgserver's own channels match only
/// by exact name, because clients that subscribe to `*` expect only Sentinel's messages.
pub(super) fn covers(pattern: &[u8], channel: &str) -> bool {
    if is_extension_channel(channel) {
        pattern == channel.as_bytes()
    } else {
        glob_matches(pattern, channel.as_bytes())
    }
}

pub(super) fn subscribe(session: &mut Session, view: &View<'_>, args: &[Bytes]) -> Result<Effect, Reply> {
    Ok(add(session, view, SubscriptionKind::Channel, &args[1..]))
}

pub(super) fn psubscribe(session: &mut Session, view: &View<'_>, args: &[Bytes]) -> Result<Effect, Reply> {
    Ok(add(session, view, SubscriptionKind::Pattern, &args[1..]))
}

pub(super) fn unsubscribe(session: &mut Session, _: &View<'_>, args: &[Bytes]) -> Result<Effect, Reply> {
    Ok(take_away(session, SubscriptionKind::Channel, &args[1..]))
}

pub(super) fn punsubscribe(session: &mut Session, _: &View<'_>, args: &[Bytes]) -> Result<Effect, Reply> {
    Ok(take_away(session, SubscriptionKind::Pattern, &args[1..]))
}

/// Subscribes and sends one confirmation per name.
///
/// A subscription to `+switch-master` is followed at once by the switches that the client missed:
/// it may have looked up addresses before subscribing, and proxies repeat the subscription as a
/// heartbeat.
fn add(session: &mut Session, view: &View<'_>, kind: SubscriptionKind, names: &[Bytes]) -> Effect {
    let verb = match kind {
        SubscriptionKind::Channel => "subscribe",
        SubscriptionKind::Pattern => "psubscribe",
    };
    let mut replies = Vec::new();
    for name in names {
        if session.subscribe(kind, name).is_err() {
            replies.push(Reply::error(errors::TOO_MANY_SUBSCRIPTIONS));
            break;
        }
        replies.push(confirmation(verb, Reply::Bulk(name.clone()), session));
        let to_switches = match kind {
            SubscriptionKind::Channel => name.as_ref() == SWITCH_CHANNEL.as_bytes(),
            SubscriptionKind::Pattern => glob_matches(name, SWITCH_CHANNEL.as_bytes()),
        };
        if to_switches {
            replies.extend(session.catch_up(view));
        }
    }
    Effect::Reply(flat(replies))
}

fn take_away(session: &mut Session, kind: SubscriptionKind, names: &[Bytes]) -> Effect {
    let verb = match kind {
        SubscriptionKind::Channel => "unsubscribe",
        SubscriptionKind::Pattern => "punsubscribe",
    };
    let all: Vec<Bytes>;
    let names = if names.is_empty() {
        all = session.names(kind).iter().cloned().collect();
        &all
    } else {
        names
    };
    if names.is_empty() {
        return Effect::Reply(confirmation(verb, Reply::Null, session));
    }
    let mut replies = Vec::new();
    for name in names {
        session.unsubscribe(kind, name);
        replies.push(confirmation(verb, Reply::Bulk(name.clone()), session));
    }
    Effect::Reply(flat(replies))
}

fn confirmation(verb: &str, name: Reply, session: &Session) -> Reply {
    let count = Reply::Integer(session.subscriptions() as i64);
    Reply::Push(vec![Reply::bulk(verb), name, count])
}

/// Flattens replies into a single reply or one `Reply::Many`.
fn flat(replies: Vec<Reply>) -> Reply {
    let mut flat = Vec::with_capacity(replies.len());
    for reply in replies {
        match reply {
            Reply::Many(replies) => flat.extend(replies),
            one => flat.push(one),
        }
    }
    match flat.len() {
        1 => flat.remove(0),
        _ => Reply::Many(flat),
    }
}
