//! ACL selectors: sets of key, channel and command permissions. A user has one root selector and
//! any number of additional ones in parentheses.

use std::fmt;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::DenialReason;
use super::rule::{AclRuleError, AclVocabulary, check_command};
use crate::resp::{glob_matches, split_line};

const ALL_COMMANDS: &str = "+@all";
const NO_COMMANDS: &str = "-@all";

/// An ACL selector: one set of key, channel and command permissions. A request is allowed if a
/// single selector of its user allows all of it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Selector {
    /// Key patterns. cfgserver has no keys, so these are only stored and displayed.
    pub keys: Patterns<KeyPattern>,
    /// Channels, as glob patterns.
    pub channels: Patterns<String>,
    /// `+@all` or `-@all`, followed by the command rules that modify it, in evaluation order.
    pub commands: Vec<String>,
}

/// The keys or channels that a selector allows.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Patterns<T> {
    All,
    /// Only names that match one of these patterns.
    Only(Vec<T>),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyPattern {
    pub pattern: String,
    /// The access granted to matching keys.
    pub access: KeyAccess,
}

/// The kind of access that a key pattern grants.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum KeyAccess {
    /// `%R~`
    Read,
    /// `%W~`
    Write,
    /// `~`
    All,
}

/// A command's name and ACL categories.
#[derive(Clone, Copy, Debug)]
pub struct CommandSpec<'a> {
    /// Lowercase name; `container|name` for a subcommand.
    pub name: &'a str,
    pub categories: &'a [&'static str],
}

/// The parts of a request that ACL rules are checked against.
#[derive(Clone, Copy, Debug)]
pub struct AclRequest<'a> {
    pub command: CommandSpec<'a>,
    /// The first argument after the command name.
    pub argument: Option<&'a Bytes>,
    pub channels: &'a [Bytes],
    pub patterns: &'a [Bytes],
}

impl<T> Patterns<T> {
    fn allow(&self, is_match: impl Fn(&T) -> bool) -> bool {
        match self {
            Self::All => true,
            Self::Only(patterns) => patterns.iter().any(is_match),
        }
    }
}

impl<T> Default for Patterns<T> {
    fn default() -> Self {
        Self::Only(Vec::new())
    }
}

impl Default for Selector {
    fn default() -> Self {
        Self { keys: Patterns::default(), channels: Patterns::default(), commands: vec![NO_COMMANDS.to_owned()] }
    }
}

impl Selector {
    pub(super) fn unlimited() -> Self {
        Self { keys: Patterns::All, channels: Patterns::All, commands: vec![ALL_COMMANDS.to_owned()] }
    }

    pub(super) fn parse(inside: &str, vocabulary: &dyn AclVocabulary) -> Result<Self, AclRuleError> {
        let mut selector = Self::default();
        for rule in split_line(inside.as_bytes()).map_err(|_| AclRuleError::Syntax)? {
            let rule = std::str::from_utf8(&rule).map_err(|_| AclRuleError::Syntax)?;
            selector.apply(rule, vocabulary)?;
        }
        Ok(selector)
    }

    /// Applies a rule about keys, channels or commands.
    pub(super) fn apply(&mut self, rule: &str, vocabulary: &dyn AclVocabulary) -> Result<(), AclRuleError> {
        let lower = rule.to_ascii_lowercase();
        match lower.as_str() {
            "allkeys" | "~*" => self.keys = Patterns::All,
            "resetkeys" => self.keys = Patterns::default(),
            "allchannels" | "&*" => self.channels = Patterns::All,
            "resetchannels" => self.channels = Patterns::default(),
            "allcommands" | ALL_COMMANDS => self.commands = vec![ALL_COMMANDS.to_owned()],
            "nocommands" | NO_COMMANDS => self.commands = vec![NO_COMMANDS.to_owned()],
            _ => match rule.as_bytes().first() {
                Some(b'~' | b'%') => self.add_keys(rule)?,
                Some(b'&') => self.add_channels(&rule[1..])?,
                Some(b'+' | b'-') => self.change_commands(lower, vocabulary)?,
                _ => return Err(AclRuleError::Syntax),
            },
        }
        Ok(())
    }

    fn add_keys(&mut self, rule: &str) -> Result<(), AclRuleError> {
        let Patterns::Only(known) = &mut self.keys else {
            return Err(AclRuleError::KeyAfterAll);
        };
        let (letters, pattern) = rule.split_once('~').ok_or(AclRuleError::Syntax)?;
        let access = match letters.to_ascii_lowercase().as_str() {
            "" | "%rw" | "%wr" => KeyAccess::All,
            "%r" => KeyAccess::Read,
            "%w" => KeyAccess::Write,
            _ => return Err(AclRuleError::Syntax),
        };
        let pattern = checked(pattern)?;
        match known.iter_mut().find(|one| one.pattern == pattern) {
            Some(one) if one.access != access => one.access = KeyAccess::All,
            Some(_) => {}
            None => known.push(KeyPattern { pattern, access }),
        }
        Ok(())
    }

    fn add_channels(&mut self, pattern: &str) -> Result<(), AclRuleError> {
        let Patterns::Only(known) = &mut self.channels else {
            return Err(AclRuleError::ChannelAfterAll);
        };
        let pattern = checked(pattern)?;
        if !known.contains(&pattern) {
            known.push(pattern);
        }
        Ok(())
    }

    /// Appends a command rule and removes the rules that it supersedes: those for the same name and
    /// for its subcommands.
    fn change_commands(&mut self, rule: String, vocabulary: &dyn AclVocabulary) -> Result<(), AclRuleError> {
        let (sign, name) = rule.split_at(1);
        check_command(sign, name, vocabulary)?;
        let is_void = |known: &String| {
            let rest = known[1..].strip_prefix(name);
            rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('|'))
        };
        self.commands.retain(|known| !is_void(known));
        self.commands.push(rule);
        Ok(())
    }

    /// Checks whether this selector allows the whole request. The error holds the reason and the
    /// index of the denied channel or pattern.
    pub(super) fn check(&self, subject: &AclRequest<'_>) -> Result<(), (DenialReason, usize)> {
        if !self.allows_command(subject) {
            return Err((DenialReason::Command, 0));
        }
        let channel = |channel: &Bytes| !self.allows_channel(channel);
        let pattern = |pattern: &Bytes| !self.allows_pattern(pattern);
        let denied = subject.channels.iter().position(channel);
        match denied.or_else(|| subject.patterns.iter().position(pattern)) {
            Some(index) => Err((DenialReason::Channel, index)),
            None => Ok(()),
        }
    }

    pub(super) fn allows_channel(&self, channel: &[u8]) -> bool {
        self.channels.allow(|known| glob_matches(known.as_bytes(), channel))
    }

    /// Whether a pattern subscription is allowed. The pattern must literally equal one of the
    /// selector's, unless all channels are allowed.
    pub(super) fn allows_pattern(&self, pattern: &[u8]) -> bool {
        self.channels.allow(|known| known.as_bytes() == pattern)
    }

    fn allows_command(&self, subject: &AclRequest<'_>) -> bool {
        let CommandSpec { name, categories } = subject.command;
        let container = name.split_once('|').map(|(container, _)| container);
        let (mut allowed, mut arguments) = (false, Vec::new());
        for rule in &self.commands {
            let (sign, rule) = rule.split_at(1);
            let is_about = rule == "@all" || rule == name || Some(rule) == container || categories.contains(&rule);
            if is_about {
                allowed = sign == "+";
                arguments.clear();
            } else if let Some(argument) = rule.strip_prefix(name).and_then(|rest| rest.strip_prefix('|')) {
                arguments.push(argument);
            }
        }
        let given =
            |argument: &&str| subject.argument.is_some_and(|given| given.eq_ignore_ascii_case(argument.as_bytes()));
        allowed || arguments.iter().any(given)
    }

    pub fn commands(&self) -> String {
        self.commands.join(" ")
    }

    pub fn keys(&self) -> String {
        match &self.keys {
            Patterns::All => "~*".to_owned(),
            Patterns::Only(patterns) => joined(patterns.iter().map(ToString::to_string)),
        }
    }

    pub fn channels(&self) -> String {
        match &self.channels {
            Patterns::All => "&*".to_owned(),
            Patterns::Only(patterns) => joined(patterns.iter().map(|pattern| format!("&{pattern}"))),
        }
    }

    /// Returns the approximate size in bytes.
    pub(super) fn size(&self) -> usize {
        self.commands().len() + self.keys().len() + self.channels().len()
    }
}

/// Formats the selector as in a `user` line of a Redis configuration file.
impl fmt::Display for Selector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let reset = if self.channels == Patterns::All { "" } else { "resetchannels" };
        let parts = [self.keys(), reset.to_owned(), self.channels(), self.commands()];
        f.write_str(&joined(parts.into_iter().filter(|part| !part.is_empty())))
    }
}

impl fmt::Display for KeyPattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let prefix = match self.access {
            KeyAccess::Read => "%R~",
            KeyAccess::Write => "%W~",
            KeyAccess::All => "~",
        };
        write!(f, "{prefix}{}", self.pattern)
    }
}

fn joined(parts: impl Iterator<Item = String>) -> String {
    parts.collect::<Vec<_>>().join(" ")
}

/// Rejects a pattern with whitespace or control characters: it must remain one token in the user's
/// ACL line.
fn checked(pattern: &str) -> Result<String, AclRuleError> {
    let odd = |letter: char| letter.is_whitespace() || letter.is_control();
    if pattern.contains(odd) { Err(AclRuleError::Syntax) } else { Ok(pattern.to_owned()) }
}
