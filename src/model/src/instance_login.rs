//! How a node logs in at an instance.

use std::collections::BTreeMap;
use std::fmt;

use crate::{Address, GroupConfig};

/// The address of an instance, its login and its renamed commands.
#[derive(Clone, PartialEq, Eq)]
pub struct InstanceLogin {
    pub address: Address,
    /// User name; empty for the default user.
    pub user: String,
    /// Password; empty for none.
    pub password: String,
    /// Another password that the instance may have, while it is exchanged; empty for none.
    pub other_password: String,
    /// Names of renamed commands, by the usual name in lower case.
    pub renamed: BTreeMap<String, String>,
    /// The name that its certificate must have, empty for any; `None` for a connection without TLS.
    pub tls_name: Option<String>,
}

impl InstanceLogin {
    /// The login of the nodes at an instance of a group with these settings.
    pub fn new(address: Address, config: &GroupConfig) -> Self {
        Self {
            address,
            user: config.auth_user.clone(),
            password: config.auth_pass.to_string(),
            other_password: config.other_auth_pass.to_string(),
            renamed: config.renamed.clone(),
            tls_name: config.tls.then(|| config.tls_name.clone()),
        }
    }

    /// The same instance, with the login of another user; empty texts for none.
    #[must_use]
    pub fn as_user(self, user: &str, password: &str) -> Self {
        Self {
            user: user.to_owned(),
            password: password.to_owned(),
            other_password: String::new(),
            ..self
        }
    }
}

/// No password gets into a log.
impl fmt::Debug for InstanceLogin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("InstanceLogin")
            .field("address", &self.address)
            .field("user", &self.user)
            .finish_non_exhaustive()
    }
}
