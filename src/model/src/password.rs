//! A password that is never printed.

use std::fmt;
use std::ops::Deref;

use serde::{Deserialize, Serialize};

/// The password for the instances; empty for none. Its `Debug` form is `******`.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Password(String);

impl Password {
    pub fn is_none(&self) -> bool {
        self.0.is_empty()
    }
}

impl Deref for Password {
    type Target = str;

    fn deref(&self) -> &str {
        &self.0
    }
}

impl From<String> for Password {
    fn from(text: String) -> Self {
        Self(text)
    }
}

impl fmt::Debug for Password {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.0.is_empty() { "none" } else { "******" })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{GroupConfig, Setting};

    #[test]
    fn no_debug_output_contains_the_password() {
        let password = Password::from("hush".to_owned());
        let config = GroupConfig { auth_pass: password.clone(), ..GroupConfig::default() };
        for shown in [format!("{config:?}"), format!("{config:#?}"), format!("{:?}", Setting::AuthPass(password))] {
            assert!(shown.contains("******") && !shown.contains("hush"), "{shown}");
        }
    }
}
