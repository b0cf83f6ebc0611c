//! One user: its passwords and permissions.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::rule::{AclRuleError, AclVocabulary};
use super::{AclRequest, AclRule, DenialReason, PasswordHash, Selector};
use crate::Revision;

/// An ACL user. `default()` is what `ACL SETUSER` creates for a new name: disabled, with no
/// permissions.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct User {
    /// Whether clients can authenticate as this user.
    pub enabled: bool,
    /// Whether any password is accepted.
    pub nopass: bool,
    /// Redis's payload sanitization flag. Stored, but has no effect in cfgserver.
    #[serde(skip_serializing_if = "PayloadSanitization::is_unset")]
    pub payload: PayloadSanitization,
    /// Password hashes, in the order in which they were added.
    pub passwords: Vec<PasswordHash>,
    pub root: Selector,
    /// Additional selectors; each can allow a request on its own.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub selectors: Vec<Selector>,
    /// The revision at which the user was created. A user that is deleted and recreated is a
    /// different user.
    pub created: Revision,
}

/// The ACL flags `sanitize-payload` and `skip-sanitize-payload`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PayloadSanitization {
    #[default]
    Unset,
    /// `skip-sanitize-payload`
    Skip,
    /// `sanitize-payload`
    Sanitize,
}

impl PayloadSanitization {
    fn is_unset(&self) -> bool {
        *self == Self::Unset
    }
}

impl User {
    /// Returns the default user in its initial state: no password and all permissions.
    pub fn unrestricted() -> Self {
        Self { enabled: true, nopass: true, root: Selector::unlimited(), ..Self::default() }
    }

    /// Whether the user is enabled and needs no password. For the default user, connections then
    /// need not authenticate.
    pub fn is_open(&self) -> bool {
        self.enabled && self.nopass
    }

    /// Whether a client can authenticate with this password. Timing reveals nothing about the
    /// password.
    pub fn accepts_password(&self, password: &[u8]) -> bool {
        let known = PasswordHash::of(password).is_among(&self.passwords);
        self.enabled & (self.nopass | known)
    }

    pub fn apply(&mut self, rule: &AclRule, vocabulary: &dyn AclVocabulary) -> Result<(), AclRuleError> {
        let rule = rule.as_str();
        match rule.to_ascii_lowercase().as_str() {
            "" => {}
            "on" => self.enabled = true,
            "off" => self.enabled = false,
            "skip-sanitize-payload" => self.payload = PayloadSanitization::Skip,
            "sanitize-payload" => self.payload = PayloadSanitization::Sanitize,
            "nopass" => (self.nopass, self.passwords) = (true, Vec::new()),
            "resetpass" => (self.nopass, self.passwords) = (false, Vec::new()),
            "clearselectors" => self.selectors.clear(),
            "reset" => {
                *self = Self { payload: PayloadSanitization::Sanitize, created: self.created, ..Self::default() };
            }
            _ => return self.apply_other(rule, vocabulary),
        }
        Ok(())
    }

    fn apply_other(&mut self, rule: &str, vocabulary: &dyn AclVocabulary) -> Result<(), AclRuleError> {
        let hash = |digits| PasswordHash::parse(digits).ok_or(AclRuleError::NotAHash);
        let inside = rule.strip_prefix('(').and_then(|rest| rest.strip_suffix(')'));
        if let Some(digits) = rule.strip_prefix('#') {
            let hash = hash(digits)?;
            if !self.passwords.contains(&hash) {
                self.passwords.push(hash);
            }
            self.nopass = false;
        } else if let Some(digits) = rule.strip_prefix('!') {
            let hash = hash(digits)?;
            let before = self.passwords.len();
            self.passwords.retain(|known| *known != hash);
            if self.passwords.len() == before {
                return Err(AclRuleError::NoSuchPassword);
            }
        } else if let Some(inside) = inside {
            self.selectors.push(Selector::parse(inside, vocabulary)?);
        } else {
            self.root.apply(rule, vocabulary)?;
        }
        Ok(())
    }

    fn all(&self) -> impl Iterator<Item = &Selector> {
        std::iter::once(&self.root).chain(&self.selectors)
    }

    /// Checks whether any one selector allows the whole request. The error holds the most specific
    /// reason and the index of the denied channel or pattern.
    pub fn check(&self, subject: &AclRequest<'_>) -> Result<(), (DenialReason, usize)> {
        let mut denied = (DenialReason::Command, 0);
        for selector in self.all() {
            match selector.check(subject) {
                Ok(()) => return Ok(()),
                Err(reason) => denied = denied.max(reason),
            }
        }
        Err(denied)
    }

    /// Whether a connection of this user may keep a subscription to a channel.
    pub fn may_subscribe(&self, channel: &[u8]) -> bool {
        self.all().any(|selector| selector.allows_channel(channel))
    }

    /// Whether a connection of this user may keep a subscription to a pattern of channels.
    pub fn may_psubscribe(&self, pattern: &[u8]) -> bool {
        self.all().any(|selector| selector.allows_pattern(pattern))
    }

    /// Returns the flags shown by `ACL GETUSER`.
    pub fn flags(&self) -> Vec<&'static str> {
        let mut flags = vec![if self.enabled { "on" } else { "off" }];
        flags.extend(self.nopass.then_some("nopass"));
        flags.extend(match self.payload {
            PayloadSanitization::Unset => None,
            PayloadSanitization::Skip => Some("skip-sanitize-payload"),
            PayloadSanitization::Sanitize => Some("sanitize-payload"),
        });
        flags
    }

    /// Returns the approximate size in bytes.
    pub(super) fn size(&self) -> usize {
        let passwords = self.passwords.iter().map(|hash| hash.as_str().len());
        passwords.chain(self.all().map(Selector::size)).sum()
    }
}

/// Formats the rules that recreate this user, as in a configuration file or `ACL LIST`.
impl fmt::Display for User {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.flags().join(" "))?;
        for hash in &self.passwords {
            write!(f, " #{}", hash.as_str())?;
        }
        write!(f, " {}", self.root)?;
        self.selectors.iter().try_for_each(|selector| write!(f, " ({selector})"))
    }
}
