//! A row of the table of requests, and how rows are found. Arity errors, HELP, COMMAND and the refusals of a connection
//! that subscribes or of a node that is not ready all come from here: a new request is one row and one function.

use std::fmt;

use bytes::Bytes;
use cfgserver_model::Group;
use cfgserver_model::resp::{Reply, Request};
use cfgserver_state::sentinel::errors;

use crate::commands::sent_addresses::ListKind;
use crate::commands::{Effect, Session, info, table};
use crate::view::View;

/// Every category of Redis, in its order.
pub(super) const CATEGORIES: [&str; 21] = [
    "@keyspace",
    "@read",
    "@write",
    "@set",
    "@sortedset",
    "@list",
    "@hash",
    "@string",
    "@bitmap",
    "@hyperloglog",
    "@geo",
    "@stream",
    "@pubsub",
    "@admin",
    "@fast",
    "@slow",
    "@blocking",
    "@dangerous",
    "@connection",
    "@transaction",
    "@scripting",
];

/// How a request is carried out, and whether its reply has addresses of primaries. `dispatch` registers those:
/// otherwise the connection would miss the next `+switch-master`, or repeat the last one.
#[derive(Clone, Copy)]
pub(super) enum Run {
    /// It sends none. The arguments include the name.
    Plain(Handler),
    /// It sends that of the group which its third word names; there may be no such group.
    Lookup(fn(&Session, &View<'_>, Option<&Group>) -> Reply),
    /// It sends those of all groups.
    List(ListKind, Handler),
}

/// Turns a request into what it wants done, or into the reply that refuses it.
type Handler = fn(&mut Session, &View<'_>, &[Bytes]) -> Result<Effect, Reply>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Changes {
    /// Nothing but the settings of its connection.
    Nothing,
    /// As which user its connection acts.
    Login,
    Node,
    Cluster,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChannelArguments {
    None,
    First,
    All,
    /// All, and they are patterns.
    Patterns,
}

/// A request, or a container of requests.
pub struct Spec {
    /// Name in lower case, `container|name` in a container.
    pub name: &'static str,
    /// Number of arguments, the names included: exactly `n`, or at least `n` when it is `-n`. Rows leave it out where it
    /// follows from the usage.
    pub arity: i32,
    /// Redis's flags.
    pub flags: &'static [&'static str],
    /// Redis's categories, beyond those that follow from the flags.
    pub categories: &'static [&'static str],
    /// Redis's hints for clients.
    pub tips: &'static [&'static str],
    /// What follows the name, for HELP and COMMAND DOCS.
    pub usage: &'static str,
    /// What it does, for HELP and COMMAND DOCS.
    pub summary: &'static str,
    /// Version of Redis, or of cfgserver for its own, that had it first.
    pub since: &'static str,
    /// Family.
    pub group: &'static str,
    /// Requests of a container.
    pub subcommands: &'static [Spec],
    /// Answered before the node has caught up with its cluster. Others could send addresses that are old.
    pub may_run_early: bool,
    /// A RESP2 connection may ask for it while it subscribes.
    pub while_subscribed: bool,
    /// The request never changes the session, so that the connection's line of CLIENT LIST need not be made again. Set
    /// for the requests that arrive by the thousand.
    pub leaves_session: bool,
    /// Its reply depends on which nodes are up: it waits until every node was heard, or counts as silent.
    pub counts_nodes: bool,
    /// A Redis replica would get it, too: CLIENT PAUSE WRITE holds it.
    pub is_replicated: bool,
    /// What CLIENT CACHING says still holds for the request behind it.
    pub keeps_caching: bool,
    /// Its reply tells about users or other clients. On the port for old proxies, where no client logs in, it is refused once there are users.
    pub is_private: bool,
    /// What a request with these words changes, besides the settings of its connection.
    pub changes: fn(&[Bytes]) -> Changes,
    pub channel_arguments: ChannelArguments,
    pub(super) run: Run,
}

impl fmt::Debug for Spec {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name)
    }
}

impl Spec {
    /// The name without its container.
    pub fn short_name(&self) -> &'static str {
        self.name.rsplit_once('|').map_or(self.name, |(_, short)| short)
    }

    /// Redis's categories, in its order.
    pub fn categories(&self) -> Vec<&'static str> {
        let has = |flag| self.flags.contains(&flag);
        let follows = |category: &str| match category {
            "@admin" | "@dangerous" => has("admin"),
            "@pubsub" => has("pubsub"),
            "@fast" => has("fast"),
            "@slow" => !has("fast"),
            _ => false,
        };
        let belongs = |category: &&str| follows(category) || self.categories.contains(category);
        CATEGORIES.iter().copied().filter(belongs).collect()
    }

    /// Whether it can be sent before a client has logged in, and by every user.
    pub(super) fn needs_no_login(&self) -> bool {
        self.flags.contains(&"no_auth")
    }

    pub(super) fn names_channels(&self) -> bool {
        self.channel_arguments != ChannelArguments::None
    }

    /// The channels, and the patterns of channels, in a request.
    pub(super) fn channels<'a>(&self, args: &'a [Bytes]) -> (&'a [Bytes], &'a [Bytes]) {
        let arguments = args.get(1..).unwrap_or_default();
        match self.channel_arguments {
            ChannelArguments::None => (&[], &[]),
            ChannelArguments::First => (&arguments[..arguments.len().min(1)], &[]),
            ChannelArguments::All => (arguments, &[]),
            ChannelArguments::Patterns => (&[], arguments),
        }
    }

    /// Whether its reply has addresses of primaries for a client to connect to.
    pub fn sends_addresses(&self) -> bool {
        !matches!(self.run, Run::Plain(_))
    }

    /// How a request with these words asks for the addresses of all groups, if it does.
    pub(super) fn list_kind(&self, args: &[Bytes]) -> Option<ListKind> {
        match self.run {
            Run::List(ListKind::Info, _) => info::lists_groups(args).then_some(ListKind::Info),
            Run::List(kind, _) => Some(kind),
            Run::Plain(_) | Run::Lookup(_) => None,
        }
    }

    /// Whether a request is called this: `container|name`, or the name of a row without subcommands.
    fn is_named(&self, args: &[Bytes]) -> bool {
        let (Some(name), row) = (args.first(), self.name.as_bytes()) else {
            return false;
        };
        let Some(end) = name.len().checked_sub(row.len()) else {
            // Longer than the request's first word: a row within a container.
            let bar = row.get(name.len()) == Some(&b'|');
            let in_container = bar && row[..name.len()].eq_ignore_ascii_case(name);
            return in_container
                && args
                    .get(1)
                    .is_some_and(|word| row[name.len() + 1..].eq_ignore_ascii_case(word));
        };
        end == 0 && self.subcommands.is_empty() && row.eq_ignore_ascii_case(name)
    }

    pub(super) fn takes(&self, arguments: usize) -> bool {
        let wanted = self.arity.unsigned_abs() as usize;
        if self.arity < 0 {
            arguments >= wanted
        } else {
            arguments == wanted
        }
    }
}

/// The row of a request, or the error that its name or its number of arguments deserves. Most requests are the same as
/// the one before: `last` is looked at first.
pub(super) fn find(args: &[Bytes], last: Option<&'static Spec>) -> Result<&'static Spec, Reply> {
    if let Some(last) = last.filter(|last| last.is_named(args) && last.takes(args.len())) {
        return Ok(last);
    }
    let name = args.first().map(Bytes::as_ref).unwrap_or_default();
    let spec = named(table(), name).ok_or_else(|| errors::unknown_command(args))?;
    let spec = match args.get(1) {
        Some(subcommand) if !spec.subcommands.is_empty() => named(spec.subcommands, subcommand)
            .ok_or_else(|| errors::unknown_subcommand(&spec.name.to_uppercase(), subcommand))?,
        _ => spec,
    };
    if spec.takes(args.len()) {
        Ok(spec)
    } else {
        Err(errors::arity(spec.name))
    }
}

/// Whether CLIENT PAUSE WRITE holds this request.
pub fn is_replicated(request: &Request) -> bool {
    by_words(&request.0).is_some_and(|spec| spec.is_replicated)
}

/// The row that a whole request belongs to, whatever its number of arguments.
pub(super) fn by_words(words: &[Bytes]) -> Option<&'static Spec> {
    let top = named(table(), words.first()?)?;
    match words.get(1) {
        Some(subcommand) if !top.subcommands.is_empty() => named(top.subcommands, subcommand),
        _ => Some(top),
    }
}

/// The row with this name; a container's row is also found as `container|name`.
pub(super) fn by_full_name(name: &[u8]) -> Option<&'static Spec> {
    let container = name.split(|byte| *byte == b'|').next().unwrap_or_default();
    let top = named(table(), container)?;
    if container.len() == name.len() {
        return Some(top);
    }
    named(top.subcommands, &name[container.len() + 1..])
}

/// HELP of any container.
pub(super) fn help(_: &mut Session, _: &View<'_>, args: &[Bytes]) -> Result<Effect, Reply> {
    let upper = String::from_utf8_lossy(&args[0]).to_uppercase();
    let mut lines = vec![format!(
        "{upper} <subcommand> [<arg> [value] [opt] ...]. Subcommands are:"
    )];
    let rows = named(table(), &args[0]).map_or(&[] as &[Spec], |spec| spec.subcommands);
    for row in rows.iter().filter(|row| row.short_name() != "help") {
        let name = row.short_name().to_uppercase();
        lines.push(format!("{name} {}", row.usage).trim_end().to_owned());
        lines.push(format!("    {}", row.summary));
    }
    lines.push("HELP".to_owned());
    lines.push("    Prints this help.".to_owned());
    let lines = lines.into_iter().map(|line| Reply::Simple(line.into()));
    Ok(Effect::Reply(Reply::Array(lines.collect())))
}

fn named(rows: &'static [Spec], name: &[u8]) -> Option<&'static Spec> {
    rows.iter().find(|row| is_short_name(row.name.as_bytes(), name))
}

/// Whether `name` is what stands behind the last bar of `row`. Every request comes here, past most of the rows: it looks
/// at the end of each, where most of them differ.
fn is_short_name(row: &[u8], name: &[u8]) -> bool {
    let Some(start) = row.len().checked_sub(name.len()) else {
        return false;
    };
    let (container, short) = row.split_at(start);
    let whole = container.last().is_none_or(|byte| *byte == b'|');
    whole && short.eq_ignore_ascii_case(name) && !name.contains(&b'|')
}

#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::expect_used)]
mod tests {
    use super::*;

    #[test]
    fn the_last_row_is_found_again_for_the_same_request_only() {
        let words = |line: &str| cfgserver_model::resp::split_line(line.as_bytes()).unwrap();
        let lines = [
            "PING",
            "ping x",
            "SENTINEL MASTERS",
            "sentinel master a",
            "SENTINEL",
            "SENTINEL MASTERS x",
            "SENTINEL|MASTERS",
            "CLIENT ID",
            "PINGS",
            "PIN",
        ];
        for last in lines {
            let last = find(&words(last), None).ok();
            for line in lines {
                let alone = find(&words(line), None).map(|spec| spec.name);
                assert_eq!(
                    find(&words(line), last).map(|spec| spec.name),
                    alone,
                    "{line} after {last:?}"
                );
            }
        }
    }

    #[test]
    fn a_row_is_found_by_what_stands_behind_the_bar() {
        for (row, name, found) in [
            ("ping", "PING", true),
            ("sentinel|master", "Master", true),
            ("sentinel|master", "sentinel|master", false),
            ("sentinel|masters", "master", false),
            ("sentinel|get-master", "master", false),
            ("sentinel|master", "", false),
            ("ping", "xping", false),
        ] {
            assert_eq!(is_short_name(row.as_bytes(), name.as_bytes()), found, "{row} {name}");
        }
    }
}
