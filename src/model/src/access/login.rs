//! The authentication state of a client connection.

use bytes::Bytes;

use super::{User, UserName, Users};
use crate::Revision;

/// The authentication state of a client connection.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum AuthState {
    /// Acts as the default user until the node has loaded the cluster's users.
    #[default]
    Unsettled,
    /// Not authenticated, and the default user requires a password.
    Required,
    /// Acts as this user.
    User(UserIdentity),
    /// Has proven that it can read the node's data directory. No rule restricts it, because it could reset any password.
    DataOwner,
    /// The connection's user has been deleted.
    Deleted,
}

/// The user that a connection acts as. Stays valid if the user's password changes later.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UserIdentity {
    pub name: UserName,
    /// The revision at which the user was created. Distinguishes it from a later user of the same
    /// name.
    pub created: Revision,
    /// How the connection authenticated.
    pub proof: AuthMethod,
}

/// How a connection authenticated as its user.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AuthMethod {
    /// The client supplied a password.
    Password,
    /// The user requires no password.
    NoPassword,
}

impl AuthState {
    /// Returns the state of a connection at its first request, or at its first request after
    /// `RESET`.
    pub fn initial(users: &Users) -> Self {
        let user = users.default_user();
        if user.is_open() { Self::User(UserIdentity::new(UserName::default(), user)) } else { Self::Required }
    }

    /// Returns the state after the set of users has changed.
    pub fn revalidate(self, users: &Users) -> Self {
        match self {
            Self::Unsettled | Self::Required => Self::initial(users),
            Self::User(identity) if identity.user(users).is_none() => Self::Deleted,
            same => same,
        }
    }

    pub fn user_name(&self) -> &str {
        match self {
            Self::User(identity) => identity.name.as_str(),
            Self::Unsettled | Self::Required | Self::DataOwner | Self::Deleted => UserName::DEFAULT,
        }
    }

    /// Whether the client authenticated with a password.
    pub fn is_password_authenticated(&self) -> bool {
        matches!(self, Self::User(identity) if identity.proof == AuthMethod::Password)
    }

    /// Whether a connection with these subscriptions may stay open given `users`. Subscriptions
    /// were permitted when they were made, so one that is denied now has been revoked.
    pub fn may_stay_connected<'a>(
        &self,
        users: &Users,
        mut channels: impl Iterator<Item = &'a Bytes>,
        mut patterns: impl Iterator<Item = &'a Bytes>,
    ) -> bool {
        let user = match self {
            Self::User(identity) => identity.user(users),
            Self::DataOwner => return true,
            Self::Deleted => None,
            Self::Unsettled | Self::Required if users.default_user().is_open() => Some(users.default_user().as_ref()),
            // The client may have subscribed before the node learned that a password is required.
            Self::Unsettled | Self::Required => return channels.next().is_none() && patterns.next().is_none(),
        };
        user.is_some_and(|user| {
            channels.all(|channel| user.may_subscribe(channel)) && patterns.all(|pattern| user.may_psubscribe(pattern))
        })
    }
}

impl UserIdentity {
    /// Creates the identity of a client that has just authenticated as this user.
    pub fn new(name: UserName, user: &User) -> Self {
        Self {
            name,
            created: user.created,
            proof: if user.nopass { AuthMethod::NoPassword } else { AuthMethod::Password },
        }
    }

    /// The user, unless it was deleted.
    pub fn user<'a>(&self, users: &'a Users) -> Option<&'a User> {
        let user = users.get(self.name.as_str())?;
        (user.created == self.created).then_some(user.as_ref())
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use crate::access::{AclRule, PermissiveVocabulary};

    fn users(lines: &[(&str, &str, Revision)]) -> Users {
        let mut users = Users::default();
        for (name, line, created) in lines {
            let name = UserName::new(name).unwrap();
            let rules: Vec<AclRule> = line.split(' ').map(|rule| AclRule::new(rule.as_bytes()).unwrap()).collect();
            let mut user = users.preview_rules(&name, &rules, &PermissiveVocabulary).unwrap();
            user.created = *created;
            users.put(name, user);
        }
        users
    }

    fn stays(login: &AuthState, users: &Users, channels: &[&str]) -> bool {
        let channels: Vec<Bytes> = channels.iter().map(|channel| Bytes::from((*channel).to_owned())).collect();
        login.may_stay_connected(users, channels.iter(), [].iter())
    }

    #[test]
    fn a_new_password_ends_no_login_and_a_deleted_user_does() {
        let open = Users::default();
        let login = AuthState::initial(&open);
        let closed = users(&[("default", "resetpass >x", 0)]);
        assert_eq!(login.clone().revalidate(&closed), login);
        assert_eq!(AuthState::initial(&closed), AuthState::Required);
        assert_eq!(AuthState::Required.revalidate(&open), login);
        let joe = users(&[("joe", "on >x", 7)]);
        let login = AuthState::User(UserIdentity::new(UserName::new("joe").unwrap(), joe.get("joe").unwrap()));
        assert!(login.is_password_authenticated());
        assert_eq!(login.clone().revalidate(&joe), login);
        assert_eq!(login.clone().revalidate(&open), AuthState::Deleted);
        assert_eq!(login.revalidate(&users(&[("joe", "on >x", 9)])), AuthState::Deleted, "another joe");
    }

    #[test]
    fn a_connection_ends_when_a_channel_is_taken_away() {
        let before = users(&[("joe", "on >x &a*", 7)]);
        let login = AuthState::User(UserIdentity::new(UserName::new("joe").unwrap(), before.get("joe").unwrap()));
        assert!(stays(&login, &before, &["ab"]));
        assert!(stays(&login, &users(&[("joe", "off &ab", 7)]), &["ab"]), "switched off, and still there");
        assert!(!stays(&login, &users(&[("joe", "on &b", 7)]), &["ab"]));
        assert!(stays(&login, &users(&[("joe", "on &b", 7)]), &[]));
        assert!(!stays(&login, &Users::default(), &[]));
    }

    #[test]
    fn a_subscription_from_before_the_users_were_known_needs_an_open_default_user() {
        let closed = users(&[("default", "resetpass >x", 0)]);
        assert!(stays(&AuthState::Unsettled, &Users::default(), &["a"]));
        assert!(!stays(&AuthState::Unsettled, &closed, &["a"]));
        assert!(stays(&AuthState::Unsettled, &closed, &[]), "it has to log in");
        assert!(!stays(&AuthState::Required, &closed, &["a"]));
        assert!(stays(&AuthState::Required, &closed, &[]));
    }
}
