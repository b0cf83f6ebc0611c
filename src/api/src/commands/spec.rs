//! Command table entries and their lookup. Arity errors, HELP, COMMAND, and rejections in
//! subscribed mode or before the node is ready all derive from them, so a new command needs only
//! one entry and one function.

use std::fmt;

use bytes::Bytes;
use cfgserver_model::Group;
use cfgserver_model::resp::{Reply, Request};
use cfgserver_state::sentinel::errors;

use crate::commands::sent_addresses::ListKind;
use crate::commands::{Effect, Session, info, table};
use crate::view::View;

/// All Redis ACL categories, in Redis's order.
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

/// A command's handler, classified by the primary addresses in its reply. `dispatch` records those
/// addresses; otherwise the connection would miss the next `+switch-master` or get the last one
/// twice.
#[derive(Clone, Copy)]
pub(super) enum Run {
    /// The reply has no primary address. The handler's arguments include the command name.
    Plain(Handler),
    /// The reply has the primary of the group named by `args[2]`, which may not exist.
    Lookup(fn(&Session, &View<'_>, Option<&Group>) -> Reply),
    /// The reply has the primaries of all groups.
    List(ListKind, Handler),
}

/// A command handler: returns the effect, or an error reply.
type Handler = fn(&mut Session, &View<'_>, &[Bytes]) -> Result<Effect, Reply>;

/// The scope of the state that a command modifies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChangeScope {
    /// At most the connection's own settings.
    Nothing,
    /// The connection's authenticated user.
    Login,
    Node,
    Cluster,
}

/// Which arguments of a command are Pub/Sub channels, for ACL checks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChannelArguments {
    None,
    First,
    All,
    /// All arguments, as patterns.
    Patterns,
}

/// A command table entry: a command, a subcommand, or a container of subcommands.
pub struct Spec {
    /// Lower-case name; `container|name` for a subcommand.
    pub name: &'static str,
    /// Argument count including the command names: exactly `n`, or at least `n` if given as `-n`.
    /// Entries omit it where it follows from `usage`.
    pub arity: i32,
    /// Redis command flags.
    pub flags: &'static [&'static str],
    /// ACL categories beyond those implied by `flags`.
    pub categories: &'static [&'static str],
    /// Redis command tips for clients.
    pub tips: &'static [&'static str],
    /// Argument syntax, for HELP and COMMAND DOCS.
    pub usage: &'static str,
    /// One-line description, for HELP and COMMAND DOCS.
    pub summary: &'static str,
    /// The Redis version that introduced the command, or the cfgserver version for its own
    /// commands.
    pub since: &'static str,
    /// Command group in COMMAND DOCS.
    pub group: &'static str,
    /// Subcommands, if this is a container.
    pub subcommands: &'static [Spec],
    /// Allowed before the node has caught up with its cluster. Other commands could return stale
    /// addresses.
    pub may_run_early: bool,
    /// Allowed on a RESP2 connection in subscribed mode.
    pub while_subscribed: bool,
    /// The command never changes the connection's CLIENT LIST line, so that need not be rebuilt.
    /// Set for high-volume commands.
    pub keeps_list_line: bool,
    /// The reply depends on which nodes are up, so the command waits until every node has replied
    /// or counts as unreachable.
    pub counts_nodes: bool,
    /// Redis would replicate this command, so CLIENT PAUSE WRITE suspends it.
    pub is_replicated: bool,
    /// The command does not consume CLIENT CACHING, which still applies to the next request.
    pub keeps_caching: bool,
    /// The reply exposes users or other clients. The command is refused to clients without credentials, and on the
    /// legacy proxy port, which has no authentication.
    pub is_private: bool,
    /// Returns what the command modifies with these arguments, apart from connection settings.
    pub changes: fn(&[Bytes]) -> ChangeScope,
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

    /// Returns all ACL categories of the command, in Redis's order.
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

    /// Whether the command is allowed before authentication, and for every user.
    pub(super) fn needs_no_login(&self) -> bool {
        self.flags.contains(&"no_auth")
    }

    pub(super) fn names_channels(&self) -> bool {
        self.channel_arguments != ChannelArguments::None
    }

    /// Returns the channel arguments and the pattern arguments of a request.
    pub(super) fn channels<'a>(&self, args: &'a [Bytes]) -> (&'a [Bytes], &'a [Bytes]) {
        let arguments = args.get(1..).unwrap_or_default();
        match self.channel_arguments {
            ChannelArguments::None => (&[], &[]),
            ChannelArguments::First => (&arguments[..arguments.len().min(1)], &[]),
            ChannelArguments::All => (arguments, &[]),
            ChannelArguments::Patterns => (&[], arguments),
        }
    }

    /// Whether the reply contains primary addresses that a client may connect to.
    pub fn sends_addresses(&self) -> bool {
        !matches!(self.run, Run::Plain(_))
    }

    /// Returns the kind of listing if these arguments request the addresses of all groups.
    pub(super) fn list_kind(&self, args: &[Bytes]) -> Option<ListKind> {
        match self.run {
            Run::List(ListKind::Info, _) => info::lists_groups(args).then_some(ListKind::Info),
            Run::List(kind, _) => Some(kind),
            Run::Plain(_) | Run::Lookup(_) => None,
        }
    }

    /// Whether `args` invoke this entry: as `container|name`, or as a command without subcommands.
    fn is_named(&self, args: &[Bytes]) -> bool {
        let (Some(name), row) = (args.first(), self.name.as_bytes()) else {
            return false;
        };
        let Some(end) = name.len().checked_sub(row.len()) else {
            // The row's name is longer than the request's first word, so it can match only as `container|name`.
            let bar = row.get(name.len()) == Some(&b'|');
            let in_container = bar && is_spelled(&row[..name.len()], name);
            return in_container && args.get(1).is_some_and(|word| is_spelled(&row[name.len() + 1..], word));
        };
        end == 0 && self.subcommands.is_empty() && row.eq_ignore_ascii_case(name)
    }

    pub(super) fn takes(&self, arguments: usize) -> bool {
        let wanted = self.arity.unsigned_abs() as usize;
        if self.arity < 0 { arguments >= wanted } else { arguments == wanted }
    }
}

/// Whether a client's word is this name of the table, in any case. Every lookup compares two names, so long ones are compared eight
/// bytes at a time. Such names have only lower-case letters, digits and hyphens.
fn is_spelled(name: &[u8], word: &[u8]) -> bool {
    let (Some(name_end), Some(word_end)) = (name.last_chunk::<8>(), word.last_chunk::<8>()) else {
        return name.eq_ignore_ascii_case(word);
    };
    let is_same = |name: &[u8; 8], word: &[u8; 8]| {
        let name = u64::from_ne_bytes(*name);
        // Only letters have the bit 0x40, and their case is the bit 0x20.
        let case_bits = (name & 0x4040_4040_4040_4040) >> 1;
        u64::from_ne_bytes(*word) | case_bits == name
    };
    let mut chunks = name.as_chunks().0.iter().zip(word.as_chunks().0);
    name.len() == word.len() && is_same(name_end, word_end) && chunks.all(|(name, word)| is_same(name, word))
}

/// Finds a request's table entry, or returns the unknown-command or arity error. `last` is tried
/// first, because most requests repeat the previous command.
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
    if spec.takes(args.len()) { Ok(spec) } else { Err(errors::arity(spec.name)) }
}

/// Whether CLIENT PAUSE WRITE suspends this request.
pub fn is_replicated(request: &Request) -> bool {
    by_args(&request.0).is_some_and(|spec| spec.is_replicated)
}

/// Finds a request's table entry without checking arity.
pub(super) fn by_args(words: &[Bytes]) -> Option<&'static Spec> {
    let top = named(table(), words.first()?)?;
    match words.get(1) {
        Some(subcommand) if !top.subcommands.is_empty() => named(top.subcommands, subcommand),
        _ => Some(top),
    }
}

/// Finds a table entry by name; subcommands are named `container|name`.
pub(super) fn by_full_name(name: &[u8]) -> Option<&'static Spec> {
    let container = name.split(|byte| *byte == b'|').next().unwrap_or_default();
    let top = named(table(), container)?;
    if container.len() == name.len() {
        return Some(top);
    }
    named(top.subcommands, &name[container.len() + 1..])
}

/// Handles the HELP subcommand of any container.
pub(super) fn help(_: &mut Session, _: &View<'_>, args: &[Bytes]) -> Result<Effect, Reply> {
    let upper = String::from_utf8_lossy(&args[0]).to_uppercase();
    let mut lines = vec![format!("{upper} <subcommand> [<arg> [value] [opt] ...]. Subcommands are:")];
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

/// Whether `name` is the part of `row` after its last `|`. On the hot path of every request, so it
/// compares from the end, where most entries differ.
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
    fn a_name_matches_in_any_case_and_with_no_other_byte() {
        let rows = table().iter().flat_map(|row| row.subcommands.iter().chain([row]));
        for name in rows.map(|row| row.short_name().as_bytes()) {
            for (place, byte) in (0..name.len()).flat_map(|place| (0..=u8::MAX).map(move |byte| (place, byte))) {
                let mut word = name.to_vec();
                word[place] = byte;
                assert_eq!(is_spelled(name, &word), name.eq_ignore_ascii_case(&word), "{}", word.escape_ascii());
            }
            assert!(!is_spelled(name, &[name, name].concat()));
        }
    }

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
                assert_eq!(find(&words(line), last).map(|spec| spec.name), alone, "{line} after {last:?}");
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
