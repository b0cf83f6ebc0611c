//! Imports ACL users: parses those of a Sentinel and of the cluster, and plans the changes.
//!
//! Passwords are hashed as soon as they are read, and not even the hashes are printed.

use std::collections::BTreeMap;

use cfgserver_client::replies::{ReplyError, list};
use cfgserver_model::NoticedLine;
use cfgserver_model::access::{
    AclRule, PayloadSanitization, PermissiveVocabulary, SetUserError, User, UserName, Users, merge_selectors,
};
use cfgserver_model::resp::Reply;

use super::options::SecretPolicy;

/// The ACL users of an import source, each with the `ACL SETUSER` rules that produce it in the
/// cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SourceUsers(BTreeMap<UserName, SourceUser>);

#[derive(Clone, Debug, PartialEq, Eq)]
struct SourceUser {
    /// The directive that defines the user.
    directive: &'static str,
    rules: Vec<AclRule>,
}

/// The import plan for one ACL user.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UserPlan {
    pub name: UserName,
    /// The directive of the source that defines the user.
    pub directive: &'static str,
    pub change: UserChange,
    /// The rules to send with `ACL SETUSER`.
    pub rules: Vec<AclRule>,
    /// The user's resulting rules for display, with passwords masked.
    pub shown: String,
    /// The line that stays unsettled unless the user is imported, because a password of its clients would not work.
    lost_login: Option<NoticedLine>,
}

/// The action that an import takes for one ACL user.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum UserChange {
    /// The cluster already has an identical user.
    Nothing,
    /// The user is new, or has never been modified in the cluster.
    Add,
    /// The cluster has a different user of this name, which is replaced.
    Replace,
    /// The cluster has a different user of this name, which is kept.
    Keep,
    /// The user is skipped, because importing it would lock out unauthenticated clients.
    LeaveOpen,
    /// The cluster cannot accept the user, for this reason.
    Refused(String),
}

/// The user directives read so far from a sentinel.conf or ACL file.
#[derive(Debug, Default)]
pub(super) struct UserLines {
    /// The password rule from `requirepass`.
    password: Option<AclRule>,
    defined: BTreeMap<UserName, Vec<AclRule>>,
    in_acl_file: bool,
}

impl SourceUsers {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Plans the changes against the cluster's users. The default user comes last, because this
    /// tool may be authenticated as that user.
    pub fn plan(&self, present: &Users, secrets: SecretPolicy) -> Vec<UserPlan> {
        let (default, others): (Vec<_>, Vec<_>) = self.0.iter().partition(|(name, _)| **name == UserName::default());
        let all = others.into_iter().chain(default);
        all.map(|(name, wanted)| UserPlan::new(name, wanted, present, secrets)).collect()
    }
}

impl UserPlan {
    fn new(name: &UserName, wanted: &SourceUser, present: &Users, secrets: SecretPolicy) -> Self {
        let SourceUser { directive, rules } = wanted;
        let (change, shown, lost_login) = match present.preview_rules(name, rules, &PermissiveVocabulary) {
            Err(refusal) => (UserChange::Refused(explain(refusal)), String::new(), None),
            Ok(wanted) => {
                let same = |known: &User| without_payload(known) == without_payload(&wanted);
                let change = match (present.get(name.as_str()), present.record(name)) {
                    (Some(known), _) if same(known) => UserChange::Nothing,
                    (_, None) => UserChange::Add,
                    _ if secrets == SecretPolicy::Overwrite => UserChange::Replace,
                    _ => UserChange::Keep,
                };
                (change, masked(&wanted), lost_login(name, &wanted, present))
            }
        };
        Self { name: name.clone(), directive, change, rules: rules.clone(), shown, lost_login }
    }

    /// Returns the noticed line of a user that is not imported, although clients log in as it.
    pub(super) fn noticed_line(&self) -> Option<NoticedLine> {
        if self.is_done() { self.lost_login.clone() } else { None }
    }

    /// Whether nothing needs to be sent for this user.
    pub fn is_done(&self) -> bool {
        matches!(self.change, UserChange::Nothing | UserChange::Keep | UserChange::LeaveOpen)
    }

    /// Returns the `ACL SETUSER` command for this user.
    pub fn request(&self) -> Vec<String> {
        let words = ["ACL", "SETUSER", self.name.as_str()].into_iter();
        words.chain(self.rules.iter().map(AclRule::as_str)).map(str::to_owned).collect()
    }

    /// Whether this changes the default user, so that unauthenticated clients lose permissions.
    pub fn restricts_anonymous_clients(&self) -> bool {
        !self.is_done() && self.name == UserName::default()
    }
}

/// Returns the noticed line of a user of the source, if the cluster does not have all of its passwords.
fn lost_login(name: &UserName, wanted: &User, present: &Users) -> Option<NoticedLine> {
    let known = present.record(name).map_or(&[][..], |known| &known.passwords);
    if !wanted.enabled || wanted.passwords.iter().all(|password| known.contains(password)) {
        return None;
    }
    let name = name.to_string();
    Some(if known.is_empty() { NoticedLine::MissingUser(name) } else { NoticedLine::DifferentUser(name) })
}

/// Skips the users whose import would lock out clients that the cluster serves without
/// authentication: the default user or, if the cluster has no users yet, all of them.
pub fn leave_open(plans: &mut [UserPlan], present: &Users) {
    let default = UserName::default();
    if present.record(&default).is_some() {
        return;
    }
    for plan in plans.iter_mut().filter(|plan| !plan.is_done()) {
        if present.is_empty() || plan.name == default {
            plan.change = UserChange::LeaveOpen;
        }
    }
}

/// Returns the user without its `sanitize-payload` flag, which nodes ignore.
fn without_payload(user: &User) -> User {
    User { payload: PayloadSanitization::Unset, ..user.clone() }
}

/// Formats a user's rules with the password hashes masked.
fn masked(user: &User) -> String {
    let rules = user.to_string();
    let shown = rules.split(' ').map(|rule| match rule.starts_with('#') {
        true => "******",
        false => rule,
    });
    shown.collect::<Vec<_>>().join(" ")
}

/// Formats an ACL error without the offending rule, which may be a password that lacks its `>`.
fn explain(refusal: SetUserError) -> String {
    match refusal {
        SetUserError::Rule { fault, .. } => fault.to_string(),
        other => other.to_string(),
    }
}

impl UserLines {
    /// Records `requirepass`. An empty password means none.
    pub(super) fn require(&mut self, password: &[u8]) {
        let rule = AclRule::new(&[b">", password].concat()).ok();
        self.password = rule.filter(|_| !password.is_empty());
    }

    /// Returns an empty set for the users of an ACL file, which replace all other user directives.
    pub(super) fn of_acl_file() -> Self {
        Self { in_acl_file: true, ..Self::default() }
    }

    /// Defines a user from the arguments of a `user` directive. Fails on a duplicate.
    pub(super) fn define(&mut self, words: &[impl AsRef<[u8]>]) -> Result<(), String> {
        let (name, rules) = definition(words)?;
        match self.defined.insert(name, rules) {
            None => Ok(()),
            Some(_) => Err("defined twice".to_owned()),
        }
    }

    /// Returns the users. As in Redis, an explicit definition of the default user completely
    /// overrides `requirepass`.
    pub(super) fn into_users(self) -> SourceUsers {
        let directive = if self.in_acl_file { "aclfile" } else { "user" };
        let defined = self.defined.into_iter();
        let mut users: BTreeMap<_, _> = defined.map(|(name, rules)| (name, SourceUser { directive, rules })).collect();
        if let (Some(password), Ok(reset)) = (self.password, AclRule::new(b"resetpass")) {
            users
                .entry(UserName::default())
                .or_insert(SourceUser { directive: "requirepass", rules: vec![reset, password] });
        }
        SourceUsers(users)
    }
}

/// Parses a user definition into its name and the rules that create it from scratch.
fn definition(words: &[impl AsRef<[u8]>]) -> Result<(UserName, Vec<AclRule>), String> {
    let (name, rules) = words.split_first().ok_or("its name is missing")?;
    let name = UserName::new(name).map_err(|fault| fault.to_string())?;
    let rules = merge_selectors(rules).map_err(|_| "a selector is not closed")?;
    let rules = std::iter::once(b"reset".to_vec()).chain(rules);
    let rules: Result<Vec<AclRule>, _> = rules.map(|rule| AclRule::new(&rule)).collect();
    let rules = rules.map_err(|fault| fault.to_string())?;
    let made = Users::default().preview_rules(&name, &rules, &PermissiveVocabulary);
    made.map_err(explain)?;
    Ok((name, rules))
}

/// Reads the reply to `ACL LIST`.
pub fn read_users(reply: &Reply) -> Result<Users, ReplyError> {
    let mut users = Users::default();
    for line in list(reply, "ACL LIST did not return a list")? {
        let malformed = ReplyError::Malformed("ACL LIST returned a line that is not a user");
        let Reply::Bulk(line) = line else {
            return Err(malformed);
        };
        let words: Vec<&[u8]> = line.split(|byte| *byte == b' ').collect();
        let read = match words.split_first() {
            Some((&b"user", words)) => definition(words),
            _ => return Err(malformed),
        };
        let (name, rules) = read.map_err(|_| malformed.clone())?;
        let user = users.preview_rules(&name, &rules, &PermissiveVocabulary).map_err(|_| malformed)?;
        // ACL LIST always includes the default user, so count it as configured only if it was modified.
        let untouched = name == UserName::default() && without_payload(&user) == User::unrestricted();
        if !untouched {
            users.put(name, user);
        }
    }
    Ok(users)
}
