//! Parsing and validation of `ACL SETUSER` rules.

use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::PasswordHash;

/// One rule of ACL SETUSER: `on`, `+@all`, `~cache:*`, `(+ping)`. It never holds a cleartext password: `>password` becomes
/// `#hash`, and `<password` becomes `!hash`.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "String")]
pub struct AclRule(Arc<str>);

/// Why an ACL rule was rejected. The messages are those of Redis.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AclRuleError {
    /// No such rule, or a pattern with a space.
    #[error("Syntax error")]
    Syntax,
    /// `+name`, `-name` or `+@name` with an unknown command or category.
    #[error("Unknown command or category name in ACL")]
    UnknownCommand,
    /// `~pattern` after `~*`.
    #[error(
        "Adding a pattern after the * pattern (or the 'allkeys' flag) is not valid and does not have any effect. Try \
         'resetkeys' to start with an empty list of patterns"
    )]
    KeyAfterAll,
    /// `&pattern` after `&*`.
    #[error(
        "Adding a pattern after the * pattern (or the 'allchannels' flag) is not valid and does not have any effect. Try \
         'resetchannels' to start with an empty list of channels"
    )]
    ChannelAfterAll,
    /// `<password` or `!hash` of a password that the user does not have.
    #[error("The password you are trying to remove from the user does not exist")]
    NoSuchPassword,
    /// `#text` or `!text` where the text is not a valid hash.
    #[error("The password hash must be exactly 64 characters and contain only lowercase hexadecimal characters")]
    NotAHash,
    /// `+container|name|argument`.
    #[error("Allowing first-arg of a subcommand is not supported")]
    ArgumentOfSubcommand,
}

impl AclRule {
    /// Converts an `ACL SETUSER` argument to a rule, hashing any cleartext password.
    pub fn new(argument: &[u8]) -> Result<Self, AclRuleError> {
        match argument {
            [b'>', password @ ..] => Ok(Self::hashed('#', password)),
            [b'<', password @ ..] => Ok(Self::hashed('!', password)),
            _ => {
                let text = std::str::from_utf8(argument).map_err(|_| AclRuleError::Syntax)?;
                Ok(Self(text.into()))
            }
        }
    }

    fn hashed(sign: char, password: &[u8]) -> Self {
        Self(format!("{sign}{}", PasswordHash::of(password).as_str()).into())
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Returns the rule for use in messages, with anything that may be a password redacted.
    pub fn masked(&self) -> &str {
        if self.0.starts_with(['#', '!']) { "******" } else { &self.0 }
    }
}

impl From<String> for AclRule {
    fn from(text: String) -> Self {
        Self::new(text.as_bytes()).unwrap_or_else(|_| Self(text.into()))
    }
}

impl fmt::Debug for AclRule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.masked())
    }
}

/// Error for a selector `(...)` that is never closed. Holds the argument that opened it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UnclosedSelector(pub Vec<u8>);

/// Joins each selector such as `(~a +ping)` into one argument; clients may send it as several.
pub fn merge_selectors(arguments: &[impl AsRef<[u8]>]) -> Result<Vec<Vec<u8>>, UnclosedSelector> {
    let mut merged = Vec::new();
    let mut open: Option<(Vec<u8>, &[u8])> = None;
    for argument in arguments {
        let argument = argument.as_ref();
        let closes = argument.ends_with(b")");
        if open.is_none() && argument.starts_with(b"(") && !closes {
            open = Some((argument.to_vec(), argument));
        } else if let Some((mut selector, start)) = open.take() {
            selector.push(b' ');
            selector.extend_from_slice(argument);
            if closes {
                merged.push(selector);
            } else {
                open = Some((selector, start));
            }
        } else {
            merged.push(argument.to_vec());
        }
    }
    match open {
        Some((_, start)) => Err(UnclosedSelector(start.to_vec())),
        None => Ok(merged),
    }
}

/// The commands and categories that ACL rules can refer to.
pub trait AclVocabulary {
    /// Looks up a command by its lowercase name, such as `ping`, `client` or `client|kill`.
    fn command(&self, name: &str) -> Option<CommandKind>;
    /// Whether there is a category of this name, in lower case and without `@`.
    fn has_category(&self, name: &str) -> bool;
}

/// Whether a command name refers to a plain command, a container or a subcommand.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CommandKind {
    /// A command without subcommands.
    Plain,
    /// A command with subcommands.
    Container,
    Subcommand,
}

/// A vocabulary that accepts every name, since other versions may know other commands. The node
/// that received a rule has already validated it against its own command table.
pub struct PermissiveVocabulary;

impl AclVocabulary for PermissiveVocabulary {
    fn command(&self, name: &str) -> Option<CommandKind> {
        Some(if name.contains('|') { CommandKind::Subcommand } else { CommandKind::Container })
    }

    fn has_category(&self, _name: &str) -> bool {
        true
    }
}

/// Checks `+name` or `-name`; both in lower case, `name` without the sign.
pub(super) fn check_command(sign: &str, name: &str, vocabulary: &dyn AclVocabulary) -> Result<(), AclRuleError> {
    let known = |name: &str| vocabulary.command(name).ok_or(AclRuleError::UnknownCommand);
    if let Some(category) = name.strip_prefix('@') {
        return if vocabulary.has_category(category) { Ok(()) } else { Err(AclRuleError::UnknownCommand) };
    }
    let Some((container, word)) = name.rsplit_once('|').filter(|_| sign == "+") else {
        return known(name).map(|_| ());
    };
    match known(container)? {
        CommandKind::Subcommand => Err(AclRuleError::ArgumentOfSubcommand),
        _ if word.is_empty() => Err(AclRuleError::Syntax),
        CommandKind::Container => known(name).map(|_| ()),
        CommandKind::Plain => Ok(()),
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn a_rule_never_holds_a_cleartext_password() {
        let hash = PasswordHash::of(b"hush");
        for (argument, sign) in [(">hush", '#'), ("<hush", '!')] {
            let rule = AclRule::new(argument.as_bytes()).unwrap();
            assert_eq!(rule.as_str(), format!("{sign}{}", hash.as_str()));
            assert_eq!(format!("{rule:?}"), "******");
            assert_eq!(AclRule::from(argument.to_owned()), rule);
        }
        assert_eq!(AclRule::new(b"#hush").unwrap().masked(), "******", "a password by mistake");
        assert_eq!(AclRule::new(b">\xff").unwrap().as_str().len(), 65, "passwords may be binary");
        assert_eq!(AclRule::new(b"&\xff"), Err(AclRuleError::Syntax));
    }

    #[test]
    fn the_arguments_of_a_selector_are_joined() {
        let merged = |line: &str| merge_selectors(&line.split(' ').collect::<Vec<_>>());
        let texts = |texts: &[&str]| Ok(texts.iter().map(|text| text.as_bytes().to_vec()).collect());
        assert_eq!(merged("on (+ping) off"), texts(&["on", "(+ping)", "off"]));
        assert_eq!(merged("on ( +ping ~a ) off"), texts(&["on", "( +ping ~a )", "off"]));
        assert_eq!(merged("(+ping (~a )"), texts(&["(+ping (~a )"]), "nothing is dropped");
        assert_eq!(merged("on (+ping ~a"), Err(UnclosedSelector(b"(+ping".to_vec())));
    }
}
