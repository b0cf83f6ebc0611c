//! Audit information: who requested a change, and why.

use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::is_default;

/// The author of a change. `None` if the change was automatic or the operator is unknown.
pub type RequestedBy = Option<Arc<Author>>;

/// The operator and client that requested a change, and the reason given.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Author {
    /// The operator name reported by the client, such as `admin1@laptop`. Empty if the client gave
    /// none.
    #[serde(skip_serializing_if = "is_default")]
    pub operator: Arc<str>,
    /// The ACL user of the connection.
    #[serde(skip_serializing_if = "is_default")]
    pub user: Arc<str>,
    /// The IP address of the client.
    #[serde(skip_serializing_if = "is_default")]
    pub client: Arc<str>,
    /// Free-text reason for the change.
    #[serde(skip_serializing_if = "is_default")]
    pub reason: Arc<str>,
}

impl Author {
    /// Returns the operator name without its `@host` part, falling back to the `Display` form.
    pub fn short_name(&self) -> String {
        match self.operator.split_once('@') {
            Some((name, _)) if !name.is_empty() => name.to_owned(),
            _ => self.to_string(),
        }
    }
}

/// `admin1@laptop`, or else the user and the address of the client.
impl fmt::Display for Author {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { operator, user, client, .. } = self;
        match (&**operator, &**user, &**client) {
            ("", "" | "default", client) => f.write_str(client),
            ("", user, "") => f.write_str(user),
            ("", user, client) => write!(f, "{user}@{client}"),
            (operator, ..) => f.write_str(operator),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_author_is_named_as_well_as_is_known() {
        let author = |operator: &str, user: &str, client: &str| Author {
            operator: operator.into(),
            user: user.into(),
            client: client.into(),
            reason: "a reason".into(),
        };
        for (author, name, short) in [
            (author("admin1@laptop", "ops", "10.0.0.1"), "admin1@laptop", "admin1"),
            (author("@laptop", "ops", "10.0.0.1"), "@laptop", "@laptop"),
            (author("", "ops", "10.0.0.1"), "ops@10.0.0.1", "ops@10.0.0.1"),
            (author("", "default", "10.0.0.1"), "10.0.0.1", "10.0.0.1"),
            (author("", "ops", ""), "ops", "ops"),
        ] {
            assert_eq!((author.to_string().as_str(), author.short_name().as_str()), (name, short));
        }
    }
}
