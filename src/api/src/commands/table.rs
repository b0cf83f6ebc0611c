//! The command table: one entry per command, one file per container command.
//!
//! The fields of an entry are defined in `spec`; handlers are in the command family modules.

mod acl;
mod cfg;
mod client;
mod command;
mod sentinel;

use bytes::Bytes;
use cfgserver_model::resp::Reply;
use cfgserver_state::sentinel::errors;

use crate::commands::sent_addresses::ListKind;
use crate::commands::spec::Run::{List, Plain};
use crate::commands::spec::{ChangeScope, ChannelArguments, Spec};
use crate::commands::{Effect, Session, connection, info, node as this_node, publish, pubsub, sentinel_read};
use crate::view::View;

/// Returns all top-level commands, in the order that COMMAND lists them.
pub fn table() -> &'static [Spec] {
    TABLE
}

fn container_only(_: &mut Session, _: &View<'_>, args: &[Bytes]) -> Result<Effect, Reply> {
    let subcommand = args.get(1).map(Bytes::as_ref).unwrap_or_default();
    let container = args.first().map(|name| String::from_utf8_lossy(name).to_uppercase());
    Err(errors::unknown_subcommand(&container.unwrap_or_default(), subcommand))
}

fn nothing(_: &[Bytes]) -> ChangeScope {
    ChangeScope::Nothing
}

fn login(_: &[Bytes]) -> ChangeScope {
    ChangeScope::Login
}

fn node(_: &[Bytes]) -> ChangeScope {
    ChangeScope::Node
}

fn cluster(_: &[Bytes]) -> ChangeScope {
    ChangeScope::Cluster
}

/// Fills in each missing arity from the entry's usage string.
const fn counted<const N: usize>(mut rows: [Spec; N]) -> [Spec; N] {
    let mut row = 0;
    while row < N {
        if rows[row].arity == 0 {
            rows[row].arity = arity(rows[row].name.as_bytes(), rows[row].usage.as_bytes());
        }
        row += 1;
    }
    rows
}

/// Counts the words of the name and the mandatory words of the usage; negative if there are
/// optional arguments.
const fn arity(name: &[u8], usage: &[u8]) -> i32 {
    let (mut words, mut depth, mut is_least, mut at) = (1, 0, false, 0);
    while at < name.len() {
        words += (name[at] == b'|') as i32;
        at += 1;
    }
    at = 0;
    while at < usage.len() {
        match usage[at] {
            b'[' => (depth, is_least) = (depth + 1, true),
            b']' => depth -= 1,
            b' ' => {}
            _ => words += (depth == 0 && (at == 0 || usage[at - 1] == b' ')) as i32,
        }
        at += 1;
    }
    if is_least { -words } else { words }
}

const ALWAYS: &[&str] = &["noscript", "loading", "stale"];
const BEFORE_AUTH: &[&str] = &["noscript", "loading", "stale", "fast", "no_auth", "allow_busy"];
const SUBSCRIPTION: &[&str] = &["pubsub", "noscript", "loading", "stale"];
const ADMIN: &[&str] = &["admin", "noscript", "loading", "stale"];
const CONNECTION: &[&str] = &["@connection"];

const ROW: Spec = Spec {
    name: "",
    arity: 0,
    flags: ALWAYS,
    categories: &[],
    tips: &[],
    usage: "",
    summary: "",
    since: "1.0.0",
    group: "connection",
    subcommands: &[],
    may_run_early: false,
    while_subscribed: false,
    keeps_list_line: false,
    counts_nodes: false,
    is_replicated: false,
    keeps_caching: false,
    is_private: false,
    changes: nothing,
    channel_arguments: ChannelArguments::None,
    run: Plain(container_only),
};

/// Template for commands whose reply is correct even before the node has caught up.
const EARLY_ROW: Spec = Spec { may_run_early: true, ..ROW };

const SUBSCRIPTION_ROW: Spec =
    Spec { flags: SUBSCRIPTION, since: "2.0.0", group: "pubsub", while_subscribed: true, ..EARLY_ROW };

static TABLE: &[Spec] = &counted([
    Spec {
        name: "ping",
        flags: &["fast"],
        categories: CONNECTION,
        tips: &["request_policy:all_shards", "response_policy:all_succeeded"],
        usage: "[<message>]",
        summary: "Answers PONG, or its argument.",
        while_subscribed: true,
        keeps_list_line: true,
        run: Plain(connection::ping),
        ..EARLY_ROW
    },
    Spec {
        name: "echo",
        flags: &["loading", "stale", "fast"],
        categories: CONNECTION,
        usage: "<message>",
        summary: "Answers its argument: redis-cli --pipe ends with it.",
        run: Plain(connection::echo),
        ..EARLY_ROW
    },
    Spec {
        name: "hello",
        flags: BEFORE_AUTH,
        categories: CONNECTION,
        usage: "[<protover> [AUTH <username> <password>] [SETNAME <clientname>]]",
        summary: "Chooses the protocol and introduces the client.",
        since: "6.0.0",
        changes: connection::changes_of_hello,
        run: Plain(connection::hello),
        ..EARLY_ROW
    },
    Spec {
        name: "auth",
        flags: BEFORE_AUTH,
        categories: CONNECTION,
        usage: "[<username>] <password>",
        summary: "Authenticates the connection.",
        changes: login,
        run: Plain(connection::auth),
        ..EARLY_ROW
    },
    Spec {
        name: "quit",
        arity: -1,
        flags: BEFORE_AUTH,
        categories: CONNECTION,
        summary: "Closes the connection.",
        while_subscribed: true,
        run: Plain(connection::quit),
        ..EARLY_ROW
    },
    Spec {
        name: "reset",
        flags: BEFORE_AUTH,
        categories: CONNECTION,
        summary: "Makes the connection as good as new.",
        since: "6.2.0",
        while_subscribed: true,
        run: Plain(connection::reset),
        ..EARLY_ROW
    },
    Spec {
        name: "acl",
        arity: -2,
        flags: &[],
        summary: "Requests about users and what they may do.",
        since: "6.0.0",
        group: "server",
        subcommands: acl::REQUESTS,
        ..EARLY_ROW
    },
    Spec {
        name: "client",
        arity: -2,
        flags: &[],
        summary: "Requests about client connections.",
        since: "2.4.0",
        subcommands: client::REQUESTS,
        ..EARLY_ROW
    },
    Spec { name: "command", arity: -1, subcommands: command::REQUESTS, ..command::CONTAINER },
    Spec {
        name: "info",
        flags: &["loading", "stale"],
        categories: &["@dangerous"],
        tips: &["nondeterministic_output", "request_policy:all_shards", "response_policy:special"],
        usage: "[<section> ...]",
        summary: "Facts about this node, by section.",
        group: "server",
        keeps_list_line: true,
        run: List(ListKind::Info, info::info),
        ..EARLY_ROW
    },
    Spec {
        name: "role",
        flags: &["noscript", "loading", "stale", "fast"],
        categories: &["@admin", "@dangerous"],
        summary: "Says that this is a Sentinel, and the names of its groups.",
        since: "2.8.12",
        group: "server",
        keeps_list_line: true,
        run: Plain(sentinel_read::role),
        ..ROW
    },
    Spec {
        name: "shutdown",
        flags: &["admin", "noscript", "loading", "stale", "no_multi", "allow_busy"],
        usage: "[NOSAVE|SAVE] [NOW] [FORCE] [ABORT]",
        summary: "Ends this node as SIGTERM does. Nothing has to be saved.",
        group: "server",
        changes: node,
        run: Plain(this_node::shut_down),
        ..EARLY_ROW
    },
    Spec {
        name: "publish",
        flags: &["pubsub", "loading", "stale", "fast"],
        usage: "<channel> <message>",
        summary: "Hears the hello of a Sentinel. It is noted, and never acted upon.",
        since: "2.0.0",
        group: "pubsub",
        is_replicated: true,
        changes: node,
        channel_arguments: ChannelArguments::First,
        run: Plain(publish::publish),
        ..EARLY_ROW
    },
    Spec {
        name: "subscribe",
        usage: "<channel> [<channel> ...]",
        summary: "Listens to channels of events.",
        channel_arguments: ChannelArguments::All,
        run: Plain(pubsub::subscribe),
        ..SUBSCRIPTION_ROW
    },
    Spec {
        name: "psubscribe",
        usage: "<pattern> [<pattern> ...]",
        summary: "Listens to the channels that match patterns.",
        channel_arguments: ChannelArguments::Patterns,
        run: Plain(pubsub::psubscribe),
        ..SUBSCRIPTION_ROW
    },
    Spec {
        name: "unsubscribe",
        usage: "[<channel> ...]",
        summary: "Stops listening to channels.",
        run: Plain(pubsub::unsubscribe),
        ..SUBSCRIPTION_ROW
    },
    Spec {
        name: "punsubscribe",
        usage: "[<pattern> ...]",
        summary: "Stops listening to patterns.",
        run: Plain(pubsub::punsubscribe),
        ..SUBSCRIPTION_ROW
    },
    Spec { name: "sentinel", arity: -2, subcommands: sentinel::REQUESTS, ..sentinel::CONTAINER },
    Spec { name: "cfg", arity: -2, subcommands: cfg::REQUESTS, ..cfg::CONTAINER },
]);
