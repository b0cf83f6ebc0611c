//! Connection parameters and credentials for a Redis instance.

use std::collections::BTreeMap;
use std::fmt;

use crate::{Address, GroupConfig};

/// Everything needed to connect to an instance: address, credentials, TLS name and renamed
/// commands.
#[derive(Clone, PartialEq, Eq)]
pub struct InstanceConnectInfo {
    pub address: Address,
    /// User name; empty for the default user.
    pub user: String,
    /// Password; empty for none.
    pub password: String,
    /// A second password that the instance may have during a password rotation; empty for none.
    pub other_password: String,
    /// Names of renamed commands, by the usual name in lower case.
    pub renamed: BTreeMap<String, String>,
    /// The name that the instance's certificate must have, empty for any; `None` for a plaintext
    /// connection.
    pub tls_name: Option<String>,
    /// Whether the instance may be sent `CONFIG REWRITE`.
    pub rewrites_config: bool,
}

impl InstanceConnectInfo {
    /// Builds the connection parameters for an instance from its group's settings.
    pub fn new(address: Address, config: &GroupConfig) -> Self {
        Self {
            address,
            user: config.auth_user.clone(),
            password: config.auth_pass.to_string(),
            other_password: config.other_auth_pass.to_string(),
            renamed: config.renamed.clone(),
            tls_name: config.tls.then(|| config.tls_name.clone()),
            rewrites_config: config.rewrites_config,
        }
    }

    /// Replaces the credentials with those of another user. Empty strings mean none.
    #[must_use]
    pub fn as_user(self, user: &str, password: &str) -> Self {
        Self { user: user.to_owned(), password: password.to_owned(), other_password: String::new(), ..self }
    }
}

/// Omits the passwords, so that they never reach a log.
impl fmt::Debug for InstanceConnectInfo {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("InstanceLogin")
            .field("address", &self.address)
            .field("user", &self.user)
            .finish_non_exhaustive()
    }
}
