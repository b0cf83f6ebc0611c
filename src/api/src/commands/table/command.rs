//! Command table entries for COMMAND.

use super::{CONNECTION, EARLY_ROW, counted};
use crate::commands::command;
use crate::commands::spec::Run::Plain;
use crate::commands::spec::{Spec, help};

const NO_ORDER: &[&str] = &["nondeterministic_output_order"];

/// The entry for COMMAND itself, without its subcommands.
pub(super) const CONTAINER: Spec = Spec {
    name: "command",
    flags: &["loading", "stale"],
    categories: CONNECTION,
    tips: NO_ORDER,
    summary: "Describes the requests that this server knows.",
    since: "2.8.13",
    group: "server",
    run: Plain(command::all),
    ..EARLY_ROW
};

const COMMAND_ROW: Spec = Spec { name: "", tips: &[], ..CONTAINER };

pub(super) const REQUESTS: &[Spec] = &counted([
    Spec { name: "command|count", summary: "How many requests there are.", run: Plain(command::count), ..COMMAND_ROW },
    Spec {
        name: "command|docs",
        tips: NO_ORDER,
        usage: "[<command-name> ...]",
        summary: "What requests do.",
        since: "7.0.0",
        run: Plain(command::docs),
        ..COMMAND_ROW
    },
    Spec {
        name: "command|getkeys",
        arity: -4,
        usage: "<command> [<arg> ...]",
        summary: "The keys in a request. None of these requests has any.",
        run: Plain(command::get_keys),
        ..COMMAND_ROW
    },
    Spec {
        name: "command|getkeysandflags",
        arity: -4,
        usage: "<command> [<arg> ...]",
        summary: "The keys in a request, and what is done to them. None of these requests has any.",
        since: "7.0.0",
        run: Plain(command::get_keys),
        ..COMMAND_ROW
    },
    Spec { name: "command|help", summary: "This text.", since: "5.0.0", run: Plain(help), ..COMMAND_ROW },
    Spec {
        name: "command|info",
        tips: NO_ORDER,
        usage: "[<command-name> ...]",
        summary: "The shape of requests.",
        run: Plain(command::info),
        ..COMMAND_ROW
    },
    Spec {
        name: "command|list",
        tips: NO_ORDER,
        usage: "[FILTERBY (MODULE <module-name>|ACLCAT <category>|PATTERN <pattern>)]",
        summary: "The names of requests.",
        since: "7.0.0",
        run: Plain(command::list),
        ..COMMAND_ROW
    },
]);
