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
        [self.initial.clone()].into_iter().chain(self.changed().map(Some)).collect()
    }

    /// Returns the file's password if it is no longer the initial one.
    fn changed(&self) -> Option<Secret> {
        self.changed_since(None)
    }

    /// Returns the file's password if it is not the one that was `applied` last, or else the initial one. So a reverted change counts too.
    pub(crate) fn changed_since(&self, applied: Option<&Secret>) -> Option<Secret> {
        let current = Secret::read(self.file.as_ref()?, "password file").ok();
        current.filter(|current| Some(current) != applied.or(self.initial.as_ref()))
    }
}

/// Returns a password as a word of a request.
pub(crate) fn as_word(password: &Secret) -> String {
    String::from_utf8_lossy(password.bytes()).into_owned()
}

/// An empty user is the default one.
pub(crate) fn user_name(user: &str) -> &str {
    if user.is_empty() { "default" } else { user }
}

/// Returns the request that lets a user log in with one more password.
pub(crate) fn grant(user: &str, password: &Secret) -> [String; 4] {
    ["ACL", "SETUSER", user_name(user), &format!(">{}", as_word(password))].map(str::to_owned)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reverted_password_is_a_change() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let [old, new] = ["old", "new"].map(|text| Secret::new(text.as_bytes()));
        let password = Password { initial: Some(old.clone()), file: Some(file.path().to_owned()) };
        std::fs::write(&file, "old\n").unwrap();
        assert_eq!(password.changed_since(None), None);
        assert_eq!(password.changed_since(Some(&new)), Some(old));
    }
}
