//! The name of a user.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

/// The name of a user: 1 to 255 bytes of text without spaces and control characters.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String")]
pub struct UserName(Arc<str>);

text_type!(UserName, InvalidUserName);

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a user name is 1 to 255 bytes of text without spaces and control characters")]
pub struct InvalidUserName;

impl UserName {
    /// The user of every connection that has not authenticated.
    pub const DEFAULT: &'static str = "default";
    /// Longest accepted name, in bytes.
    pub const BYTES_MAX: usize = 255;

    pub fn new(name: impl AsRef<[u8]>) -> Result<Self, InvalidUserName> {
        let text = std::str::from_utf8(name.as_ref()).map_err(|_| InvalidUserName)?;
        let odd = |letter: char| letter.is_control() || letter.is_whitespace();
        if text.is_empty() || text.len() > Self::BYTES_MAX || text.contains(odd) {
            return Err(InvalidUserName);
        }
        Ok(Self(text.into()))
    }
}

impl Default for UserName {
    fn default() -> Self {
        Self(Self::DEFAULT.into())
    }
}

impl std::borrow::Borrow<str> for UserName {
    fn borrow(&self) -> &str {
        &self.0
    }
}
