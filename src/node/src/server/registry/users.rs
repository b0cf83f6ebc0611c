//! Tracks each connection's ACL user, and the log of ACL denials.

use std::sync::{Arc, MutexGuard};

use cfgserver_io::lock;
use cfgserver_model::Revision;
use cfgserver_model::access::{AuthState, DenialLog, Users};

use super::{ConnectionRegistry, Inner, Registration};

/// The users that the open connections were last checked against.
#[derive(Default)]
pub(super) struct KnownUsers {
    users: Arc<Users>,
    revision: Revision,
}

impl ConnectionRegistry {
    /// Rechecks connections after the ACL users changed, and closes those that are no longer
    /// authorized. Returns how many were closed.
    pub(crate) fn update_users(&self, users: &Arc<Users>, revision: Revision) -> usize {
        let mut inner = self.lock();
        let known = KnownUsers {
            users: users.clone(),
            revision,
        };
        let before = std::mem::replace(&mut inner.known_users, known).users;
        if Arc::ptr_eq(&before, users) {
            return 0;
        }
        let has_changed = |login: &AuthState| {
            let name = login.user_name();
            before.get(name) != users.get(name)
        };
        let changed = inner.logins.iter().filter(|(_, login)| has_changed(login));
        let closed: Vec<u64> = changed.map(|(id, _)| *id).filter(|id| !inner.may_stay(*id)).collect();
        closed.iter().for_each(|id| inner.end(*id));
        closed.len()
    }

    /// Locks the log of ACL denials.
    pub(crate) fn denial_log(&self) -> MutexGuard<'_, DenialLog> {
        lock(&self.denials)
    }
}

impl Inner {
    fn may_stay(&self, id: u64) -> bool {
        let Some(login) = self.logins.get(&id) else {
            return true;
        };
        let topics = self.topics.get(&id);
        let (channels, patterns) = topics.map(|topics| (&topics.channels, &topics.patterns)).unzip();
        login.may_stay_connected(
            &self.known_users.users,
            channels.into_iter().flatten(),
            patterns.into_iter().flatten(),
        )
    }

    /// Closes a connection. One without subscriptions first gets its pending replies, because it
    /// may have deleted its own user. A subscriber is closed immediately so that it cannot keep
    /// listening.
    fn end(&mut self, id: u64) {
        if self.topics.contains_key(&id) {
            self.rows.remove(&id);
            if let Some(close_signal) = self.close_signals.remove(&id) {
                close_signal.kill();
            }
        } else if let Some(close_signal) = self.close_signals.get(&id) {
            close_signal.drain();
        }
    }
}

impl Registration {
    /// Records the connection's ACL user as of `revision`. Call it after setting its subscriptions.
    /// Closes the connection if a later user change has revoked its access.
    pub(crate) fn set_login(&self, login: &AuthState, revision: Revision) {
        let mut inner = self.registry.lock();
        inner.logins.insert(self.id, login.clone());
        if revision < inner.known_users.revision && !inner.may_stay(self.id) {
            inner.end(self.id);
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use cfgserver_model::access::{AclRule, PermissiveVocabulary, UserIdentity, UserName};

    use super::super::tests::registry;
    use super::*;
    use crate::server::registry::ConnectionKind;
    use crate::server::topics::Topics;

    fn joe(rules: &str) -> Arc<Users> {
        let (mut users, name) = (Users::default(), UserName::new("joe").unwrap());
        let rules: Vec<AclRule> = rules
            .split(' ')
            .map(|rule| AclRule::new(rule.as_bytes()).unwrap())
            .collect();
        let user = users.preview_rules(&name, &rules, &PermissiveVocabulary).unwrap();
        users.put(name, user);
        Arc::new(users)
    }

    fn as_joe(users: &Users) -> AuthState {
        AuthState::User(UserIdentity::new(
            UserName::new("joe").unwrap(),
            users.get("joe").unwrap(),
        ))
    }

    #[tokio::test]
    async fn a_login_from_before_a_change_is_checked_when_it_arrives_after_that() {
        let registry = registry(10, 0);
        let users = joe("on >x &a");
        registry.update_users(&users, 5);
        let topics = Topics {
            channels: ["a".into()].into(),
            ..Topics::default()
        };
        let connect = || {
            let connection = registry.register(ConnectionKind::Client).unwrap();
            connection.set_topics(topics.clone());
            connection
        };
        let (early, late, newer) = (connect(), connect(), connect());
        early.set_login(&as_joe(&users), 5);
        assert_eq!(registry.update_users(&joe("on >x &b"), 7), 1);
        late.set_login(&as_joe(&users), 6);
        newer.set_login(&as_joe(&users), 8);
        let is_open = |connection: &Registration| registry.lock().close_signals.contains_key(&connection.id());
        assert_eq!([&early, &late, &newer].map(is_open), [false, false, true]);
    }
}
