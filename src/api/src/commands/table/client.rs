//! Command table entries for CLIENT.

use super::{ADMIN, CONNECTION, EARLY_ROW, counted, node};
use crate::commands::client;
use crate::commands::client::{kill, tracking};
use crate::commands::spec::Run::Plain;
use crate::commands::spec::{Spec, help};

const CLIENT_ROW: Spec = Spec { categories: CONNECTION, keeps_caching: true, ..EARLY_ROW };

pub(super) const REQUESTS: &[Spec] = &counted([
    Spec {
        name: "client|caching",
        usage: "(YES|NO)",
        summary: "Says whether the next request is tracked, in mode OPTIN or OPTOUT.",
        since: "6.0.0",
        run: Plain(tracking::caching),
        ..CLIENT_ROW
    },
    Spec {
        name: "client|getname",
        summary: "The name of this connection.",
        since: "2.6.9",
        run: Plain(client::get_name),
        ..CLIENT_ROW
    },
    Spec {
        name: "client|getredir",
        summary: "The connection that invalidations are sent to: 0 this one, -1 none are.",
        since: "6.0.0",
        run: Plain(tracking::get_redirection),
        ..CLIENT_ROW
    },
    Spec {
        name: "client|help",
        flags: &["loading", "stale"],
        summary: "This text.",
        since: "5.0.0",
        run: Plain(help),
        ..CLIENT_ROW
    },
    Spec {
        name: "client|id",
        summary: "The number of this connection.",
        since: "5.0.0",
        run: Plain(client::id),
        ..CLIENT_ROW
    },
    Spec {
        name: "client|info",
        tips: &["nondeterministic_output"],
        summary: "The line of this connection in LIST.",
        since: "6.2.0",
        run: Plain(client::info),
        ..CLIENT_ROW
    },
    Spec {
        name: "client|kill",
        arity: -3,
        flags: ADMIN,
        usage: "(<ip:port>|[ID <client-id>] [TYPE (NORMAL|MASTER|REPLICA|PUBSUB)] [USER <username>] [ADDR <ip:port>] \
                [LADDR <ip:port>] [SKIPME (YES|NO)])",
        summary: "Closes connections.",
        since: "2.4.0",
        is_private: true,
        changes: node,
        run: Plain(kill::kill),
        ..CLIENT_ROW
    },
    Spec {
        name: "client|list",
        flags: ADMIN,
        tips: &["nondeterministic_output"],
        usage: "[TYPE (NORMAL|MASTER|REPLICA|PUBSUB)] [ID <client-id> [<client-id> ...]]",
        summary: "A line about each connection.",
        since: "2.4.0",
        is_private: true,
        run: Plain(client::list),
        ..CLIENT_ROW
    },
    Spec {
        name: "client|no-evict",
        flags: ADMIN,
        usage: "(ON|OFF)",
        summary: "Accepted. No connection is ever closed for its memory but a subscriber that does not read.",
        since: "7.0.0",
        run: Plain(client::no_evict),
        ..CLIENT_ROW
    },
    Spec {
        name: "client|pause",
        flags: ADMIN,
        usage: "<timeout> [WRITE|ALL]",
        summary: "Holds the requests of all clients of this node for so many milliseconds; with WRITE only PUBLISH.",
        since: "3.0.0",
        changes: node,
        run: Plain(client::pause),
        ..CLIENT_ROW
    },
    Spec {
        name: "client|reply",
        usage: "(ON|OFF|SKIP)",
        summary: "Whether requests of this connection are answered.",
        since: "3.2.0",
        run: Plain(client::reply),
        ..CLIENT_ROW
    },
    Spec {
        name: "client|setinfo",
        arity: 4,
        usage: "(LIB-NAME <libname>|LIB-VER <libver>)",
        summary: "Notes which client library this is.",
        since: "7.2.0",
        run: Plain(client::set_info),
        ..CLIENT_ROW
    },
    Spec {
        name: "client|setname",
        usage: "<connection-name>",
        summary: "Names this connection.",
        since: "2.6.9",
        run: Plain(client::set_name),
        ..CLIENT_ROW
    },
    Spec {
        name: "client|tracking",
        arity: -3,
        usage: "(ON|OFF) [REDIRECT <client-id>] [PREFIX <prefix> [PREFIX <prefix> ...]] [BCAST] [OPTIN] [OPTOUT] \
                [NOLOOP]",
        summary: "Accepted and shown. There are no keys here, so nothing is ever invalidated.",
        since: "6.0.0",
        run: Plain(tracking::tracking),
        ..CLIENT_ROW
    },
    Spec {
        name: "client|trackinginfo",
        summary: "How this connection tracks keys.",
        since: "6.2.0",
        run: Plain(tracking::info),
        ..CLIENT_ROW
    },
    Spec {
        name: "client|unblock",
        flags: ADMIN,
        usage: "<client-id> [TIMEOUT|ERROR]",
        summary: "Answers 0: no request here blocks.",
        since: "5.0.0",
        run: Plain(client::unblock),
        ..CLIENT_ROW
    },
    Spec {
        name: "client|unpause",
        flags: ADMIN,
        summary: "Ends PAUSE. Under PAUSE ALL it waits like every other request.",
        since: "6.2.0",
        changes: node,
        run: Plain(client::unpause),
        ..CLIENT_ROW
    },
]);
