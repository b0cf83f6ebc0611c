//! The open connections: their limit, their close signals, and the lines of CLIENT LIST.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use cfgserver_api::view::Clients;
use cfgserver_io::clock::Clock;
use cfgserver_io::{Guard, lock};
use cfgserver_model::access::{AuthState, DenialLog, LoggedDenial, Users};
use cfgserver_model::{Instant, Revision};

use super::ServerOptions;
use super::close_signal::CloseSignal;
use super::topics::{TopicCounts, Topics};

/// Tracks the open connections and enforces the connection limit.
pub(super) struct ConnectionRegistry {
    clock: Clock,
    inner: Mutex<Inner>,
    denials: Mutex<DenialLog>,
}

#[derive(Default)]
struct Inner {
    connections_max: usize,
    /// Number of connections reserved for peers and operators.
    reserve: usize,
    /// Registered connections. One that was killed counts until its task has ended.
    connected: usize,
    last_id: u64,
    rows: BTreeMap<u64, ClientListRow>,
    close_signals: BTreeMap<u64, Arc<CloseSignal>>,
    /// Whether the server is stopping, so that newly registered connections must drain immediately.
    draining: bool,
    /// Subscriptions of each connection that has any.
    topics: BTreeMap<u64, Topics>,
    topic_counts: TopicCounts,
    /// Authentication state of each connection, except on the port for Sentinel-aware proxies,
    /// where clients do not authenticate.
    logins: BTreeMap<u64, AuthState>,
    known_users: KnownUsers,
}

struct ClientListRow {
    /// The `CLIENT LIST` line as of `at`.
    line: String,
    at: Instant,
    activity: Arc<Mutex<Activity>>,
}

/// The last request of a connection. It is inserted into the line when CLIENT LIST is called, because writing the whole
/// line at each request would be slow.
#[derive(Clone, Copy)]
struct Activity {
    at: Instant,
    request: &'static str,
}

/// The purpose of a connection, which decides how much of the reserve it may use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ConnectionKind {
    Client,
    /// A local client that sends operator requests.
    Operator,
    Peer,
}

impl ConnectionRegistry {
    pub(super) fn new(clock: Clock, options: ServerOptions) -> Self {
        let inner = Inner { connections_max: options.connections_max, reserve: options.reserve, ..Inner::default() };
        Self { clock, inner: Mutex::new(inner), denials: Mutex::default() }
    }

    /// Changes the limit and the reserve. Open connections stay open.
    pub(super) fn set_limit(&self, connections_max: usize, reserve: usize) {
        let mut inner = self.lock();
        (inner.connections_max, inner.reserve) = (connections_max, reserve);
    }

    /// Registers a new connection. `None` when the limit for its kind is reached.
    pub(super) fn register(self: &Arc<Self>, kind: ConnectionKind) -> Option<Registration> {
        let mut inner = self.lock();
        let kept = match kind {
            ConnectionKind::Client => inner.reserve,
            ConnectionKind::Operator => inner.reserve / 2,
            ConnectionKind::Peer => 0,
        };
        if inner.connected >= inner.connections_max.saturating_sub(kept) {
            return None;
        }
        inner.connected += 1;
        inner.last_id += 1;
        let (id, close_signal) = (inner.last_id, Arc::new(CloseSignal::default()));
        if inner.draining {
            close_signal.drain();
        }
        inner.close_signals.insert(id, close_signal.clone());
        let activity = Activity { at: self.clock.now(), request: "NULL" };
        Some(Registration { id, close_signal, activity: Arc::new(Mutex::new(activity)), registry: self.clone() })
    }

    /// Closes these connections. Returns how many of them were open.
    pub(super) fn kill(&self, ids: &[u64]) -> usize {
        let mut inner = self.lock();
        let killed: Vec<_> = ids.iter().filter_map(|id| inner.close_signals.remove(id)).collect();
        for id in ids {
            // Remove the row now, so that a CLIENT LIST right after CLIENT KILL does not show the connection.
            inner.rows.remove(id);
        }
        drop(inner);
        killed.iter().for_each(|close_signal| close_signal.kill());
        killed.len()
    }

    /// Signals all connections to drain because the server is stopping, including those registered
    /// later.
    pub(super) fn drain(&self) {
        let mut inner = self.lock();
        inner.draining = true;
        inner.close_signals.values().for_each(|close_signal| close_signal.drain());
    }

    /// Number of channels and of patterns that have subscribers.
    pub(super) fn topics(&self) -> (u64, u64) {
        self.lock().topic_counts.len()
    }

    fn lock(&self) -> Guard<'_, Inner> {
        lock(&self.inner)
    }
}

impl Inner {
    fn set_topics(&mut self, id: u64, after: Topics) {
        let before = self.topics.remove(&id).unwrap_or_default();
        self.topic_counts.replace(&before, &after);
        if after != Topics::default() {
            self.topics.insert(id, after);
        }
    }
}

impl Clients for ConnectionRegistry {
    fn list(&self) -> String {
        let now = self.clock.now();
        let inner = self.lock();
        inner.rows.values().map(|row| row.line_at(now)).collect()
    }

    fn count(&self) -> u64 {
        self.lock().connected as u64
    }

    fn max(&self) -> u64 {
        self.lock().connections_max as u64
    }

    fn subscribers(&self) -> u64 {
        self.lock().topics.len() as u64
    }

    fn denials(&self, count: usize) -> Vec<LoggedDenial> {
        self.denial_log().latest(count)
    }
}

impl ClientListRow {
    /// The line with its age, idle time and last request as of `now`.
    fn line_at(&self, now: Instant) -> String {
        let activity = *lock(&self.activity);
        let update = |field: &str| match field.split_once('=') {
            Some(("age", seconds)) => match seconds.parse::<u64>() {
                Ok(seconds) => format!("age={}", seconds + now.since(self.at) / 1000),
                Err(_) => field.to_owned(),
            },
            Some(("idle", _)) => format!("idle={}", now.since(activity.at) / 1000),
            Some(("cmd", _)) => format!("cmd={}", activity.request),
            _ => field.to_owned(),
        };
        let fields = self.line.trim_end_matches('\n').split(' ').map(update);
        fields.collect::<Vec<_>>().join(" ") + "\n"
    }
}

/// The entry of one connection in the registry; removed when it is dropped.
pub(super) struct Registration {
    id: u64,
    close_signal: Arc<CloseSignal>,
    activity: Arc<Mutex<Activity>>,
    registry: Arc<ConnectionRegistry>,
}

impl Registration {
    pub(super) fn id(&self) -> u64 {
        self.id
    }

    pub(super) fn close_signal(&self) -> &CloseSignal {
        &self.close_signal
    }

    /// Sets the connection's `CLIENT LIST` line.
    pub(super) fn set_line(&self, line: String) {
        let row = ClientListRow { line, at: self.registry.clock.now(), activity: self.activity.clone() };
        let mut inner = self.registry.lock();
        if inner.close_signals.contains_key(&self.id) {
            inner.rows.insert(self.id, row);
        }
    }

    /// Sets when the last request came, and its name.
    pub(super) fn set_last_request(&self, (at, request): (Instant, &'static str)) {
        *lock(&self.activity) = Activity { at, request };
    }

    pub(super) fn set_topics(&self, topics: Topics) {
        self.registry.lock().set_topics(self.id, topics);
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        let mut inner = self.registry.lock();
        inner.connected -= 1;
        inner.rows.remove(&self.id);
        inner.close_signals.remove(&self.id);
        inner.logins.remove(&self.id);
        inner.set_topics(self.id, Topics::default());
    }
}

/// The users that the open connections were last checked against.
#[derive(Default)]
struct KnownUsers {
    users: Arc<Users>,
    revision: Revision,
}

/// Tracks each connection's ACL user, and the log of ACL denials.
impl ConnectionRegistry {
    /// Rechecks connections after the ACL users changed, and closes those that are no longer
    /// authorized. Returns how many were closed.
    pub(crate) fn update_users(&self, users: &Arc<Users>, revision: Revision) -> usize {
        let mut inner = self.lock();
        let known = KnownUsers { users: users.clone(), revision };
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
    pub(crate) fn denial_log(&self) -> Guard<'_, DenialLog> {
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
#[allow(clippy::unwrap_used, clippy::expect_used)]
mod tests {
    use cfgserver_model::access::{AclRule, PermissiveVocabulary, UserIdentity, UserName};

    use super::*;
    use crate::server::registry::ConnectionKind;
    use crate::server::topics::Topics;

    fn registry(connections_max: usize, reserve: usize) -> Arc<ConnectionRegistry> {
        let options = ServerOptions { connections_max, reserve, ..ServerOptions::default() };
        Arc::new(ConnectionRegistry::new(Clock::start(), options))
    }

    fn register_all(registry: &Arc<ConnectionRegistry>, kind: ConnectionKind) -> Vec<Registration> {
        std::iter::from_fn(|| registry.register(kind)).collect()
    }

    #[tokio::test]
    async fn the_reserve_is_for_peers_and_half_of_it_for_operators() {
        let registry = registry(6, 4);
        let mut connections = register_all(&registry, ConnectionKind::Client);
        assert_eq!(connections.len(), 2);
        connections.extend(register_all(&registry, ConnectionKind::Operator));
        assert_eq!(connections.len(), 4);
        connections.extend(register_all(&registry, ConnectionKind::Peer));
        assert_eq!(connections.len(), 6);
        connections.truncate(1);
        assert!(registry.register(ConnectionKind::Client).is_some(), "a closed connection frees its slot");
    }

    #[tokio::test]
    async fn a_lower_limit_closes_no_connection_and_admits_no_new_one() {
        let registry = registry(6, 1);
        let mut connections = register_all(&registry, ConnectionKind::Client);
        registry.set_limit(3, 1);
        assert_eq!((connections.len(), registry.count()), (5, 5));
        connections.truncate(2);
        assert!(registry.register(ConnectionKind::Client).is_none());
        assert!(registry.register(ConnectionKind::Peer).is_some());
    }

    #[tokio::test]
    async fn rows_are_listed_by_id_and_subscribers_counted() {
        let registry = registry(10, 0);
        let topics = Topics { channels: ["x".into()].into(), ..Topics::default() };
        let register = || registry.register(ConnectionKind::Client).unwrap();
        let (first, second) = (register(), register());
        second.set_line("id=2 age=0\n".to_owned());
        second.set_topics(topics.clone());
        first.set_line("id=1 age=5\n".to_owned());
        assert_eq!(registry.list(), "id=1 age=5\nid=2 age=0\n");
        assert_eq!((registry.count(), registry.subscribers(), registry.topics()), (2, 1, (1, 0)));
        second.set_topics(topics);
        assert_eq!((registry.subscribers(), registry.topics()), (1, (1, 0)));
        drop(second);
        assert_eq!((registry.count(), registry.subscribers(), registry.topics()), (1, 0, (0, 0)));
    }

    #[tokio::test]
    async fn a_listed_line_has_the_current_age_idle_time_and_request() {
        let registry = registry(10, 0);
        let connection = registry.register(ConnectionKind::Client).unwrap();
        connection.set_line("id=1 name= age=10 idle=0 cmd=NULL\n".to_owned());
        let later = registry.clock.now().plus(2_999);
        let line_at = |later| registry.lock().rows[&1].line_at(later);
        assert_eq!(line_at(later), "id=1 name= age=12 idle=2 cmd=NULL\n");
        connection.set_last_request((later, "ping"));
        assert_eq!(line_at(later), "id=1 name= age=12 idle=0 cmd=ping\n");
    }

    fn joe(rules: &str) -> Arc<Users> {
        let (mut users, name) = (Users::default(), UserName::new("joe").unwrap());
        let rules: Vec<AclRule> = rules.split(' ').map(|rule| AclRule::new(rule.as_bytes()).unwrap()).collect();
        let user = users.preview_rules(&name, &rules, &PermissiveVocabulary).unwrap();
        users.put(name, user);
        Arc::new(users)
    }

    fn as_joe(users: &Users) -> AuthState {
        AuthState::User(UserIdentity::new(UserName::new("joe").unwrap(), users.get("joe").unwrap()))
    }

    #[tokio::test]
    async fn a_login_from_before_a_change_is_checked_when_it_arrives_after_that() {
        let registry = registry(10, 0);
        let users = joe("on >x &a");
        registry.update_users(&users, 5);
        let topics = Topics { channels: ["a".into()].into(), ..Topics::default() };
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
