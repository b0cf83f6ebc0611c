//! A value of a configuration before and after a change.

use serde::{Deserialize, Serialize};

/// One changed configuration value, for display in a diff.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ValueChange {
    pub name: String,
    /// Before; empty for none.
    pub from: String,
    /// After; empty for none.
    pub to: String,
}

impl ValueChange {
    pub fn new(name: &str, from: String, to: String) -> Self {
        Self { name: name.to_owned(), from, to }
    }
}
