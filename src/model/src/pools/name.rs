//! Names of pools and of their servers.

use std::borrow::Borrow;
use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::{GroupName, GroupNameError};

/// The name of a pool. Follows the rules for group names, because groups are named after pools.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct PoolName(GroupName);

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a pool name must be 1 to 255 bytes of printable ASCII without spaces or commas")]
pub struct PoolNameError;

impl From<GroupNameError> for PoolNameError {
    fn from(_: GroupNameError) -> Self {
        Self
    }
}

impl PoolName {
    pub fn new(name: impl AsRef<[u8]>) -> Result<Self, PoolNameError> {
        Ok(Self(GroupName::new(name)?))
    }

    pub fn as_str(&self) -> &str {
        self.0.as_str()
    }

    /// Returns the name of the group created for one of this pool's servers: `POOL-SERVER`.
    pub fn group_name_for(&self, server: &ServerName) -> Result<GroupName, GroupNameError> {
        GroupName::new(format!("{self}-{server}"))
    }
}

impl Borrow<str> for PoolName {
    fn borrow(&self) -> &str {
        self.as_str()
    }
}

impl fmt::Display for PoolName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// The name of a server in its pool's hash ring. It stays the same when the server's address
/// changes.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String")]
pub struct ServerName(Arc<str>);

text_type!(ServerName, ServerNameError);

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a server name must be 1 to 260 bytes without whitespace")]
pub struct ServerNameError;

impl ServerName {
    /// Maximum length in bytes. Proxies would hash only a prefix of a longer name. A host name and
    /// port fit.
    const BYTES_MAX: usize = 260;

    pub fn new(name: &str) -> Result<Self, ServerNameError> {
        let odd = |letter: char| letter.is_whitespace() || letter.is_control();
        if name.is_empty() || name.len() > Self::BYTES_MAX || name.contains(odd) {
            return Err(ServerNameError);
        }
        Ok(Self(name.into()))
    }
}
