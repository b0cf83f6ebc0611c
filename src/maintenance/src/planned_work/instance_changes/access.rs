//! Access configuration of instances. A joining instance gets the primary's password and ACL users;
//! otherwise the next switch would lock clients out, or let anyone in.
//!
//! Querying and reconfiguring instances is done by the conversations.

use std::collections::BTreeMap;
use std::fmt;

use cfgserver_model::replies::{is_permission_error, setting_value};
use cfgserver_model::resp::Reply;
use cfgserver_model::{Address, Group, GroupConfig, InstanceUsers, Password, ReplicationLogin};

/// The ACL user of clients that name no other.
const DEFAULT_USER: &str = "default";
const CONFIG_RIGHTS: &str = "+config|get +config|set";
const USER_RIGHTS: &str = "+acl|list +acl|setuser +acl|save";
/// An ACL rule that comparisons ignore. It only concerns payload validation, and only some Redis
/// versions list it.
const UNCOMPARED_RULE: &str = "sanitize-payload";
/// The rule implied before Redis 6.2, which has no channel rules and lets every user use all
/// channels.
const ALL_CHANNELS: &str = "&*";

/// Returns the warning for instances that join `groups`, whose primaries do not list their ACL users.
pub fn unread_users_warning(groups: &str) -> String {
    format!(
        "cfgserver was last denied the ACL users of {groups}, so new instances may lack them and refuse clients. Grant {USER_RIGHTS} \
         to its user on all instances, or create the users on the new ones."
    )
}

/// The group or Redis Cluster shard that an instance joins.
#[derive(Clone, Copy)]
pub struct JoinTarget<'a> {
    pub config: &'a GroupConfig,
    pub primary: Address,
    pub has_replicas: bool,
    /// The nodes of a Redis Cluster choose their own ports for replication, whichever cfgserver uses.
    is_shard: bool,
}

impl<'a> JoinTarget<'a> {
    pub fn shard(config: &'a GroupConfig, primary: Address) -> Self {
        Self { config, primary, has_replicas: true, is_shard: true }
    }
}

impl<'a> From<&'a Group> for JoinTarget<'a> {
    fn from(group: &'a Group) -> Self {
        Self {
            config: &group.config,
            primary: group.primary,
            has_replicas: group.replicas().next().is_some(),
            is_shard: false,
        }
    }
}

/// An instance's authentication, ACL, replication credentials and TLS settings, as far as the nodes
/// may read them.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct AccessConfig {
    /// Whether unauthenticated clients are refused.
    pub requires_auth: bool,
    /// `requirepass`
    pub password: Option<Password>,
    /// `masteruser`; Redis before 6.0 has none.
    pub replica_user: Option<String>,
    /// `masterauth`
    pub replica_password: Option<Password>,
    /// The rules of each user, as listed by `ACL LIST`.
    pub users: Option<BTreeMap<String, String>>,
    /// Whether the nodes' user lacks the permission for `ACL LIST`.
    pub denies_user_list: bool,
    /// Whether users are stored in a separate file (`aclfile`).
    pub has_user_file: bool,
    /// `tls-port`; 0 for none.
    pub tls_port: Option<u16>,
    /// `tls-replication`
    pub replicates_by_tls: Option<bool>,
    /// The error with which the instance denies the nodes `CONFIG SET`.
    pub refuses_settings: Option<String>,
    /// The error with which the instance denies the nodes `ACL SETUSER`.
    pub refuses_users: Option<String>,
    /// The error with which the instance rejects the credentials of the group's replicas.
    pub refuses_replicas: Option<String>,
}

/// Keeps passwords and their hashes out of logs.
impl fmt::Debug for AccessConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Access").field("asks_login", &self.requires_auth).finish_non_exhaustive()
    }
}

/// The settings and users that a joining instance needs in order to accept its group's clients and
/// replicas, in the order in which they are applied.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct AccessSetup {
    /// The commands to send, each as a list of args.
    pub requests: Vec<Vec<String>>,
    /// Whether the users must be saved with a separate `ACL SAVE`.
    pub saves_users: bool,
}

impl fmt::Debug for AccessSetup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Admission({} requests)", self.requests.len())
    }
}

impl AccessConfig {
    /// Read-only requests whose replies [`AccessConfig::read`] parses.
    pub const QUERIES: [&'static [&'static str]; 7] = [
        &["CONFIG", "GET", "requirepass"],
        &["CONFIG", "GET", "masteruser"],
        &["CONFIG", "GET", "masterauth"],
        &["CONFIG", "GET", "aclfile"],
        &["CONFIG", "GET", "tls-port"],
        &["CONFIG", "GET", "tls-replication"],
        &["ACL", "LIST"],
    ];
    /// Requests that test permissions without changing anything. They fail on their arguments if
    /// the nodes are permitted, and with a permission error otherwise.
    pub const TRIALS: [&'static [&'static str]; 2] =
        [&["CONFIG", "SET", "cfgserver-trial", "yes"], &["ACL", "SETUSER", DEFAULT_USER, "cfgserver-trial"]];

    /// Parses the replies to [`AccessConfig::QUERIES`], and to [`AccessConfig::TRIALS`] if those were sent
    /// too. `as_stranger` is the reply to an unauthenticated PING.
    pub fn read(replies: &[Reply], as_stranger: Option<&Reply>) -> Self {
        let text = |place: usize| replies.get(place).and_then(setting_value).map(str::to_owned);
        // An empty reply means that this Redis version lacks the setting, which counts as unset.
        let of_tls = |place: usize| match replies.get(place) {
            None | Some(Reply::Error(_)) => None,
            Some(reply) => Some(setting_value(reply).unwrap_or_default().to_owned()),
        };
        let refusal = |place: usize| match replies.get(Self::QUERIES.len() + place) {
            Some(Reply::Error(text)) if is_denied(text) => Some(text.to_string()),
            _ => None,
        };
        Self {
            requires_auth: matches!(as_stranger, Some(Reply::Error(text)) if is_denied(text)),
            password: text(0).map(Password::from),
            replica_user: text(1),
            replica_password: text(2).map(Password::from),
            users: replies.get(6).and_then(users),
            denies_user_list: replies.get(6).is_some_and(is_permission_error),
            has_user_file: text(3).is_some_and(|file| !file.is_empty()),
            tls_port: of_tls(4).map(|port| port.parse().unwrap_or(0)),
            replicates_by_tls: of_tls(5).map(|value| value == "yes"),
            refuses_settings: refusal(0),
            refuses_users: refusal(1),
            refuses_replicas: None,
        }
    }

    /// Returns the credentials with which to replicate from this instance: those that it uses
    /// itself if it accepts them, or else the clients' password. Empty if it requires none; `None` if unknown.
    fn replica_login(&self, group: JoinTarget<'_>) -> Option<(String, Password)> {
        let user = self.replica_user.clone().unwrap_or_default();
        match &self.replica_password {
            Some(password)
                if !password.is_none() && (self.requires_auth || !user.is_empty()) && self.accepts(&user, password) =>
            {
                Some((user, password.clone()))
            }
            _ if !self.requires_auth => Some(Default::default()),
            _ => Some((String::new(), self.clients_password(group)?)),
        }
    }

    /// Whether a replica could log in to this instance, as far as the nodes may read its users.
    fn accepts(&self, user: &str, password: &str) -> bool {
        self.listed_users().is_none_or(|users| ReplicationLogin::new(user, password).fault_at(&users).is_none())
    }

    /// Returns the users that can log in, if the nodes may read them.
    pub fn listed_users(&self) -> Option<InstanceUsers> {
        let lines = Vec::from_iter(self.users.as_ref()?.iter().map(|(name, rules)| format!("user {name} {rules}")));
        Some(InstanceUsers::parse(lines.iter().map(String::as_str)))
    }

    pub fn rules_of(&self, user: &str) -> Option<&str> {
        self.users.as_ref()?.get(user).map(String::as_str)
    }

    /// Returns the default user's password, if known. Falls back to the nodes' own password if they
    /// use that user.
    fn clients_password(&self, group: JoinTarget<'_>) -> Option<Password> {
        let config = group.config;
        let is_default = config.auth_user.is_empty() || config.auth_user == DEFAULT_USER;
        let own = config.managed_login().map_or(&config.auth_pass, |user| &user.current.text);
        let own = is_default.then_some(own);
        let known = self.password.iter().chain(own).find(|password| !password.is_none());
        known.cloned()
    }

    /// Returns a blocker if only one of the instance and the primary requires authentication. An
    /// open instance is open again after its next restart, whatever password it is given now.
    pub fn differs_from(&self, primary: &Self, address: Address) -> Option<String> {
        match (self.requires_auth, primary.requires_auth) {
            (false, true) => Some(format!(
                "it requires no authentication, but the primary {address} does: set requirepass in its configuration file and with \
                 CONFIG SET"
            )),
            (true, false) => Some(format!(
                "it requires authentication, but the primary {address} does not: run CONFIG SET requirepass \"\" on it"
            )),
            _ => None,
        }
    }

    /// Whether both instances have the same password. Also true if either is unknown.
    pub fn has_password_of(&self, other: &Self) -> bool {
        let passwords = self.password.as_ref().zip(other.password.as_ref());
        passwords.is_none_or(|(one, other)| one == other)
    }

    /// Returns the replication credentials, which every instance of the group must accept, if the
    /// nodes may not read that user's ACL rules.
    pub fn unread_replica_login(&self) -> Option<(&str, &Password)> {
        let user = self.replica_user.as_deref().filter(|user| !user.is_empty())?;
        let password = self.replica_password.as_ref()?;
        self.users.is_none().then_some((user, password))
    }
}

fn is_denied(text: &str) -> bool {
    ["NOAUTH", "NOPERM", "ERR unknown command", "ERR unknown subcommand"].iter().any(|code| text.starts_with(code))
}

/// Parses an `ACL LIST` reply, which has one `user NAME RULES` line per user.
fn users(reply: &Reply) -> Option<BTreeMap<String, String>> {
    let Reply::Array(lines) = reply else { return None };
    let user = |line: &Reply| {
        let (name, rules) = line.as_text()?.strip_prefix("user ")?.split_once(' ')?;
        Some((name.to_owned(), rules.to_owned()))
    };
    lines.iter().map(user).collect()
}

/// Normalizes a user's rules, for comparison and for `ACL SETUSER`.
fn rules(text: &str) -> Vec<&str> {
    let mut rules: Vec<&str> = text.split(' ').filter(|rule| *rule != UNCOMPARED_RULE).collect();
    let names_channels = |rule: &&str| rule.starts_with('&') || *rule == "resetchannels";
    if !rules.iter().any(names_channels) {
        rules.push(ALL_CHANNELS);
    }
    rules
}

/// Returns the settings and users that a joining instance lacks compared to `primary`, or the
/// blockers.
pub(super) fn admission<'a>(
    group: impl Into<JoinTarget<'a>>,
    primary: &AccessConfig,
    newcomer: &AccessConfig,
) -> Result<AccessSetup, Vec<String>> {
    let group = group.into();
    let mut faults = tls_faults(group, primary, newcomer);
    let mut requests: Vec<Vec<String>> = Vec::new();
    let address = group.primary;
    let set = |name: &str, value: &str| ["CONFIG", "SET", name, value].map(str::to_owned).to_vec();
    let wanted = primary.clients_password(group);
    let stranger = newcomer.differs_from(primary, address);
    match (primary.requires_auth, &wanted) {
        _ if stranger.is_some() => faults.extend(stranger),
        (false, _) => {}
        (true, Some(password))
            if newcomer.requires_auth && newcomer.clients_password(group).as_ref() == Some(password) => {}
        (true, Some(password)) => requests.push(set("requirepass", password)),
        (true, None) if primary.users.is_some() => {}
        (true, None) if primary.password.is_none() => faults.push(format!(
            "cfgserver is not allowed to read the password of the primary {address}: grant {CONFIG_RIGHTS} to its user there"
        )),
        (true, None) => {}
    }
    if !requests.is_empty()
        && let Some(refusal) = &newcomer.refuses_settings
    {
        faults.push(format!(
            "the group's password cannot be set on it: {refusal}: grant {CONFIG_RIGHTS} to cfgserver's user there, or set requirepass"
        ));
    }
    let differs = |(name, text): &(&String, &String)| {
        let own = newcomer.users.as_ref().and_then(|users| users.get(*name));
        own.is_none_or(|own| {
            InstanceUsers::in_normal_order(&rules(own)) != InstanceUsers::in_normal_order(&rules(text))
        })
    };
    let mut users: Vec<(&String, &String)> = primary.users.iter().flatten().filter(differs).collect();
    // Change the default user last: cfgserver itself may be logged in as that user.
    users.sort_by_key(|(name, _)| *name == DEFAULT_USER);
    if let Some(refusal) = newcomer.refuses_users.as_ref().filter(|_| !users.is_empty()) {
        let names: Vec<&str> = users.iter().map(|(name, _)| name.as_str()).collect();
        faults.push(format!(
            "it lacks users of the primary {address} ({}): {refusal}: grant {USER_RIGHTS} to cfgserver's user there, or create the users",
            names.join(", ")
        ));
    }
    if let Some(refusal) = &newcomer.refuses_replicas {
        let user = primary.replica_user.as_deref().unwrap_or_default();
        faults.push(format!(
            "it rejects the replication user {user} ({refusal}): create that user there, as on the primary {address}"
        ));
    }
    let has_source = group.has_replicas || primary.replica_login(group).is_some();
    let is_unread = primary.replica_password.is_none();
    if !has_source && !is_unread && newcomer.replica_password.as_ref().is_none_or(Password::is_none) {
        faults.push(format!(
            "cfgserver does not know the replication credentials for the primary {address}: set masteruser and masterauth there"
        ));
    }
    if !faults.is_empty() {
        return Err(faults);
    }
    requests.extend(users.into_iter().map(|(name, text)| {
        let request = ["ACL", "SETUSER", name, "reset"].into_iter().chain(rules(text));
        request.map(str::to_owned).collect()
    }));
    Ok(AccessSetup { saves_users: newcomer.has_user_file && !requests.is_empty(), requests })
}

/// Returns the blockers for TLS mismatches. An instance is published with one port, so its clients
/// and replicas must all use TLS or none may.
fn tls_faults(group: JoinTarget<'_>, primary: &AccessConfig, newcomer: &AccessConfig) -> Vec<String> {
    let mut faults = Vec::new();
    let uses_tls = primary.replicates_by_tls.filter(|_| group.is_shard).unwrap_or(group.config.tls);
    if newcomer.replicates_by_tls.is_some_and(|by_tls| by_tls != uses_tls) {
        let (does, value) = match uses_tls {
            true => ("replicates without TLS, but the group uses TLS", "yes"),
            false => ("replicates over TLS, but the group does not", "no"),
        };
        faults.push(format!("it {does}: run CONFIG SET tls-replication {value} on it"));
    }
    if let (Some(port @ 1..), Some(0)) = (primary.tls_port, newcomer.tls_port) {
        let address = group.primary;
        faults.push(format!("it has no TLS port, but the primary {address} has {port}: set tls-port on it"));
    }
    faults
}

impl AccessSetup {
    /// Determines the changes that an instance needs in order to replicate from `source`, a member
    /// of the group. The error says why the nodes cannot make them.
    pub fn new<'a>(
        group: impl Into<JoinTarget<'a>>,
        primary: &AccessConfig,
        source: &AccessConfig,
        newcomer: &AccessConfig,
    ) -> Result<Self, String> {
        let group = group.into();
        let mut admission = admission(group, primary, newcomer).map_err(|faults| faults.join("; "))?;
        // If the source's replication login is unknown, the joining instance keeps its own.
        if let Some((user, password)) = source.replica_login(group) {
            let has = |known: Option<&str>, wanted: &str| known.map_or(wanted.is_empty(), |known| known == wanted);
            let settings = [
                ("masteruser", newcomer.replica_user.as_deref(), user.as_str()),
                ("masterauth", newcomer.replica_password.as_deref(), &*password),
            ];
            let lacks = settings.into_iter().filter(|(_, known, wanted)| !has(*known, wanted));
            let requests = lacks.map(|(name, _, value)| ["CONFIG", "SET", name, value].map(str::to_owned).to_vec());
            // Send these before any password change, which ends the connection's login before Redis 6.
            admission.requests.splice(0..0, requests.collect::<Vec<_>>());
        }
        Ok(admission)
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests;
