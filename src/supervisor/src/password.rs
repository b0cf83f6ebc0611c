//! A password that may be rotated while Redis runs.

use std::path::PathBuf;

use cfgserver_io::secret::Secret;

#[derive(Clone, Debug, Default)]
pub struct Password {
    /// The password at the start.
    pub initial: Option<Secret>,
    pub file: Option<PathBuf>,
}

impl Password {
    /// Returns the passwords to try: the initial one, and the file's if that has changed. A rotation
    /// may reach the file before or after the server.
    pub(crate) fn candidates(&self) -> Vec<Option<Secret>> {
        [self.initial.clone()]
            .into_iter()
            .chain(self.changed().map(Some))
            .collect()
    }

    /// Returns the file's password if it is no longer the initial one.
    pub(crate) fn changed(&self) -> Option<Secret> {
        let current = Secret::read(self.file.as_ref()?, "password file").ok();
        current.filter(|current| Some(current) != self.initial.as_ref())
    }
}

/// Returns a password as a word of a request.
pub(crate) fn as_word(password: &Secret) -> String {
    String::from_utf8_lossy(password.bytes()).into_owned()
}

/// Returns the request that lets a user log in with one more password. An empty user is the default one.
pub(crate) fn grant(user: &str, password: &Secret) -> [String; 4] {
    let user = if user.is_empty() { "default" } else { user };
    ["ACL", "SETUSER", user, &format!(">{}", as_word(password))].map(str::to_owned)
}
