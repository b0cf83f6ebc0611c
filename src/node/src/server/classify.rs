//! Classifies requests by their name, before they are dispatched.

use cfgserver_model::resp::Request;
use cfgserver_state::sentinel::SWITCH_CHANNEL;

pub(super) fn subscribes(request: &Request) -> bool {
    is_one_of(request, &[b"SUBSCRIBE", b"PSUBSCRIBE"])
}

/// Whether the request subscribes to anything other than `+switch-master`.
pub(super) fn subscribes_beyond_switches(request: &Request) -> bool {
    subscribes(request) && request.0.iter().skip(1).any(|name| name != SWITCH_CHANNEL)
}

/// Whether the reply to the request contains the node's counters.
pub(super) fn reads_counters(request: &Request) -> bool {
    is_one_of(request, &[b"INFO"])
}

/// Whether the request looks like part of an HTTP request, which a web page could make a local
/// browser send.
pub(super) fn is_http(request: &Request) -> bool {
    is_one_of(request, &[b"POST", b"Host:"])
}

/// Whether the request authenticates: `AUTH`, or `HELLO` with `AUTH`.
pub(super) fn is_auth(request: &Request) -> bool {
    let names_user = request.0.iter().any(|word| word.eq_ignore_ascii_case(b"AUTH"));
    names_user && is_one_of(request, &[b"AUTH", b"HELLO"])
}

/// Whether an operator needs this request when the node is at its connection limit: to
/// authenticate, diagnose or close connections.
pub(super) fn is_for_operators(request: &Request) -> bool {
    let subcommand = request.0.get(1).map(|argument| argument.to_ascii_uppercase());
    let about_clients = matches!(subcommand.as_deref(), Some(b"LIST" | b"KILL"));
    is_auth(request)
        || is_one_of(request, &[b"SENTINEL", b"CFG", b"INFO", b"PING"])
        || (is_one_of(request, &[b"CLIENT"]) && about_clients)
}

// Inlined, most comparisons end at a constant length.
#[inline(always)]
fn is_one_of(request: &Request, names: &[&[u8]]) -> bool {
    names.iter().any(|name| request.name().eq_ignore_ascii_case(name))
}
