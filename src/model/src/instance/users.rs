//! The ACL users of a Redis instance. Redis does not replicate users, so a replica that lacks one
//! rejects its clients after a failover.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::access::PasswordHash;

mod rights;

use rights::Rights;
pub use rights::RightsDifference;

/// Stored in place of password hashes for a user that needs no password.
const NO_PASSWORD: &str = "nopass";

/// The enabled users of a Redis instance. `Debug` shows only their number.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct InstanceUsers(BTreeMap<String, User>);

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
struct User {
    /// Password hashes, or [`NO_PASSWORD`]. Empty for a user that can log in only by certificate.
    passwords: BTreeSet<String>,
    rights: Rights,
}

impl User {
    fn accepts_a_password(&self) -> bool {
        !self.passwords.is_empty()
    }
}

impl fmt::Debug for InstanceUsers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Logins({})", self.0.len())
    }
}

impl InstanceUsers {
    /// The user of clients that give no user name.
    pub const DEFAULT_USER: &str = "default";

    /// Returns the rules of a user in an order that is the same on every instance. Selectors stay as they are.
    pub fn in_normal_order<'a>(rules: &[&'a str]) -> Vec<&'a str> {
        let (own, selectors) =
            rules.split_at(rules.iter().position(|rule| rule.starts_with('(')).unwrap_or(rules.len()));
        let (commands, others): (Vec<&str>, Vec<&str>) = own.iter().partition(|rule| rule.starts_with(['+', '-']));
        others.into_iter().chain(rights::sort_commands(commands.into_iter())).chain(selectors.iter().copied()).collect()
    }

    /// Parses the lines of `ACL LIST`: `user NAME on #HASH RULES`.
    pub fn parse<'a>(lines: impl IntoIterator<Item = &'a str>) -> Self {
        let user = |line: &'a str| {
            let (name, rules) = line.strip_prefix("user ")?.split_once(' ')?;
            let is_on = rules.split(' ').any(|rule| rule == "on");
            let passwords = rules.split(' ').filter(|rule| rule.starts_with('#') || *rule == NO_PASSWORD);
            let passwords: BTreeSet<String> = passwords.map(str::to_owned).collect();
            is_on.then(|| (name.to_owned(), User { passwords, rights: Rights::parse(rules) }))
        };
        Self(lines.into_iter().filter_map(user).collect())
    }

    /// Returns the users of a Redis without ACLs, given its `requirepass`.
    pub fn with_password(password: &str) -> Self {
        let rule = match password {
            "" => NO_PASSWORD.to_owned(),
            _ => format!("#{}", PasswordHash::of(password.as_bytes()).as_str()),
        };
        Self::parse([format!("user {} on {rule} ~* +@all", Self::DEFAULT_USER).as_str()])
    }

    /// Whether this user exists and accepts a password.
    pub fn has(&self, user: &str) -> bool {
        self.0.get(user).is_some_and(User::accepts_a_password)
    }

    /// Whether the instance is known to reject this login. Dragonfly lists only the beginning of each hash.
    pub fn rejects(&self, user: &str, password: &PasswordHash) -> bool {
        let matches = |rule: &String| match rule.strip_prefix('#') {
            Some(hash) => hash == password.as_str() || PasswordHash::parse(hash).is_none(),
            None => true,
        };
        !self.0.get(user).is_some_and(|user| user.passwords.iter().any(matches))
    }

    /// Whether the instance serves clients that do not authenticate.
    pub fn allows_unauthenticated(&self) -> bool {
        let default = self.0.get(Self::DEFAULT_USER);
        default.is_some_and(|user| user.passwords.contains(NO_PASSWORD))
    }

    /// Returns the users of `other` that cannot authenticate here with the same passwords.
    pub fn missing_from<'a>(&'a self, other: &'a Self) -> impl Iterator<Item = &'a str> {
        let may_log_in = |(name, user): &(&String, &User)| {
            let own = self.0.get(*name).map(|own| &own.passwords);
            // Clients of the default user send `AUTH <password>`, which Redis rejects if that user has no password.
            let takes_any = |own: &BTreeSet<String>| own.contains(NO_PASSWORD) && *name != Self::DEFAULT_USER;
            own.is_some_and(|own| takes_any(own) || own.is_superset(&user.passwords))
        };
        let lacking =
            other.0.iter().filter(|(_, user)| user.accepts_a_password()).filter(move |user| !may_log_in(user));
        lacking.map(|(name, _)| name.as_str())
    }

    /// Whether a user seems to have a password of its own on each of these instances, as an exporter has. No client that follows the
    /// primary can use such a user. A password that was changed on only some instances must not pass for that.
    pub fn is_per_host(name: &str, instances: &[&Self]) -> bool {
        let users: Vec<&User> = instances.iter().filter_map(|instance| instance.0.get(name)).collect();
        if name == Self::DEFAULT_USER || !instances.iter().all(|instance| instance.has(name)) {
            return false;
        }
        if !users.iter().any(|user| user.rights.reaches_data()) {
            return true;
        }
        let mut passwords = BTreeSet::new();
        let all_differ = users.iter().flat_map(|user| &user.passwords).all(|password| passwords.insert(password));
        // Two instances differ after a forgotten change too.
        all_differ && (users.len() > 2 || users.iter().all(|user| user.rights.looks_like_an_exporter()))
    }

    /// Returns the users of `primary` whose clients could not log in here after a switch. `group` has all instances, these two included.
    pub fn locked_out<'a>(&'a self, primary: &'a Self, group: &[&Self]) -> Vec<&'a str> {
        self.missing_from(primary).filter(|name| !Self::is_per_host(name, group)).collect()
    }

    /// Whether a user is listed in the same way in `other`.
    pub fn agrees_on(&self, user: &str, other: &Self) -> bool {
        self.0.get(user) == other.0.get(user)
    }

    /// Returns the users of `primary` whose rights differ here. A missing user counts only if it has no password, because
    /// [`Self::missing_from`] returns the others.
    pub fn rights_differences<'a>(&'a self, primary: &'a Self) -> impl Iterator<Item = (&'a str, RightsDifference)> {
        primary.0.iter().filter_map(|(name, user)| {
            let difference = match self.0.get(name) {
                Some(own) => own.rights.difference_from(&user.rights)?,
                None if user.accepts_a_password() => return None,
                None => RightsDifference::Other,
            };
            Some((name.as_str(), difference))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_user_is_lacking_if_its_clients_could_not_log_in() {
        let logins = |lines: &[&'static str]| InstanceUsers::parse(lines.iter().copied());
        let primary = logins(&[
            "user default on nopass sanitize-payload ~* &* +@all",
            "user app on #aa #bb ~* resetchannels -@all +@read",
            "user former off #cc ~* -@all",
            "user unfinished on ~* -@all",
        ]);
        let lacks =
            |lines: &[&'static str]| logins(lines).missing_from(&primary).map(str::to_owned).collect::<Vec<_>>();
        assert_eq!(lacks(&[]), ["app", "default"]);
        assert_eq!(lacks(&["user default on nopass ~* +@all"]), ["app"]);
        let all = ["user default on nopass ~* +@all", "user app on #bb #aa #dd ~* +@all"];
        assert_eq!(lacks(&all), [""; 0]);
        assert_eq!(lacks(&[all[0], "user app on #aa ~* +@all"]), ["app"], "one password is unknown");
        assert_eq!(lacks(&["user default on #ee ~* +@all", all[1]]), ["default"]);
        assert_eq!(lacks(&[all[0], "user app on nopass ~* +@all"]), [""; 0]);
        assert_eq!(format!("{primary:?}"), "Logins(3)");
    }

    #[test]
    fn a_missing_user_without_a_password_is_a_difference_of_rights() {
        let primary = InstanceUsers::parse(["user certified on ~* &* +@all", "user shop on #aa ~* &* +@all"]);
        let replica = InstanceUsers::default();
        assert_eq!(replica.rights_differences(&primary).collect::<Vec<_>>(), [("certified", RightsDifference::Other)]);
        assert_eq!(replica.missing_from(&primary).collect::<Vec<_>>(), ["shop"]);
        assert!(!primary.has("certified"));
    }

    #[test]
    fn the_order_in_which_redis_lists_commands_makes_no_difference() {
        let normal = |rules: &'static str| InstanceUsers::in_normal_order(&rules.split(' ').collect::<Vec<_>>());
        assert_eq!(normal("on ~* -@all +scan +info"), normal("on ~* -@all +info +scan"));
        assert_ne!(normal("on -@all +scan (+info ~a)"), normal("on -@all +info (+scan ~a)"));
    }

    #[test]
    fn an_instance_without_acls_grants_everything() {
        let old = InstanceUsers::with_password("");
        let new = InstanceUsers::parse(["user default on nopass ~* &* +@all"]);
        assert_eq!(old.rights_differences(&new).count(), 0);
    }

    #[test]
    fn a_password_for_each_host_is_told_from_a_forgotten_change() {
        for (name, rights, passwords, is_per_host) in [
            ("exporter", "&* +info", &["a", "b", "b"][..], true),
            ("exporter", "~* +info +get", &["a", "b"], true),
            ("admin", "~* +@all", &["a", "b", "c"], true),
            ("shop", "~* +@all", &["a", "b"], false),
            ("shop", "~* +@read +info", &["a", "b"], false),
            ("queue", "~* +lpush", &["a", "b"], false),
            ("shop", "~* +@read", &["a", "b", "b"], false),
            ("default", "~* +@all", &["a", "b", "c"], false),
        ] {
            let parse = |password| InstanceUsers::parse([format!("user {name} on #{password} {rights}").as_str()]);
            let all: Vec<InstanceUsers> = passwords.iter().map(parse).collect();
            let all: Vec<&InstanceUsers> = all.iter().collect();
            assert_eq!(InstanceUsers::is_per_host(name, &all), is_per_host, "{name} {rights} {passwords:?}");
        }
    }

    #[test]
    fn an_instance_without_a_password_lets_everybody_in_but_clients_that_send_one() {
        let logins = |line: &'static str| InstanceUsers::parse([line]);
        let (open, closed) = (logins("user default on nopass ~*"), logins("user default on #aa ~*"));
        assert!(open.allows_unauthenticated() && !closed.allows_unauthenticated());
        assert_eq!(open.missing_from(&closed).collect::<Vec<_>>(), ["default"]);
        assert_eq!(open.missing_from(&open).count(), 0);
    }
}
