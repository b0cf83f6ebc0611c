//! All users of a cluster.

use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock};

use super::rule::{AclRuleError, AclVocabulary};
use super::{AclRule, User, UserName};

/// Maximum number of users, far more than any fleet needs. The whole set is cloned on each change.
const USERS_MAX: usize = 4_096;
/// Maximum size of one user's rules: enough for every Redis command by name and hundreds of
/// patterns.
const USER_BYTES_MAX: usize = 1 << 16;

static UNLIMITED: LazyLock<Arc<User>> = LazyLock::new(|| Arc::new(User::unrestricted()));

/// The ACL users that were explicitly configured. The default user exists even without a record.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Users(BTreeMap<UserName, Arc<User>>);

/// Why `ACL SETUSER` was rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SetUserError {
    /// A rule is invalid; none of the rules took effect.
    #[error("Error in ACL SETUSER modifier '{rule}': {fault}")]
    Rule {
        /// The rule, with any possible password redacted.
        rule: String,
        fault: AclRuleError,
    },
    /// The rules of one user are too long.
    #[error("The rules of a user are limited to {USER_BYTES_MAX} bytes")]
    TooLong,
    #[error("The number of users is limited to {USERS_MAX}")]
    TooMany,
}

impl Users {
    /// Whether no user or password was ever set.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn get(&self, name: &str) -> Option<&Arc<User>> {
        let implied = || (name == UserName::DEFAULT).then(|| &*UNLIMITED);
        self.0.get(name).or_else(implied)
    }

    pub fn default_user(&self) -> &Arc<User> {
        self.0.get(UserName::DEFAULT).unwrap_or(&UNLIMITED)
    }

    /// Returns all users by name, including the default user.
    pub fn all(&self) -> BTreeMap<UserName, &Arc<User>> {
        let set = self.0.iter().map(|(name, user)| (name.clone(), user));
        std::iter::once((UserName::default(), self.default_user())).chain(set).collect()
    }

    /// Returns the explicitly configured users with their names.
    pub fn records(&self) -> impl Iterator<Item = (&UserName, &Arc<User>)> {
        self.0.iter()
    }

    /// Returns a user only if it was explicitly configured.
    pub fn record(&self, name: &UserName) -> Option<&Arc<User>> {
        self.0.get(name)
    }

    /// Returns the user that applying all of `rules` would produce, without modifying `self`.
    pub fn preview_rules(
        &self,
        name: &UserName,
        rules: &[AclRule],
        vocabulary: &dyn AclVocabulary,
    ) -> Result<User, SetUserError> {
        let known = self.get(name.as_str());
        if known.is_none() && self.0.len() >= USERS_MAX {
            return Err(SetUserError::TooMany);
        }
        if rules.iter().map(|rule| rule.as_str().len() + 1).sum::<usize>() > USER_BYTES_MAX {
            return Err(SetUserError::TooLong);
        }
        let mut user = known.map(|user| user.as_ref().clone()).unwrap_or_default();
        for rule in rules {
            user.apply(rule, vocabulary)
                .map_err(|fault| SetUserError::Rule { rule: rule.masked().to_owned(), fault })?;
        }
        if user.size() > USER_BYTES_MAX {
            return Err(SetUserError::TooLong);
        }
        Ok(user)
    }

    pub fn put(&mut self, name: UserName, user: User) {
        self.0.insert(name, Arc::new(user));
    }

    /// Removes a user. Removing the default user restores its initial, unrestricted permissions.
    pub fn remove(&mut self, name: &UserName) -> Option<Arc<User>> {
        self.0.remove(name)
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests;
