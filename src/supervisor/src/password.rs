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
        let current = self
            .file
            .as_ref()
            .and_then(|file| Secret::read(file, "password file").ok());
        let changed = current.filter(|current| Some(current) != self.initial.as_ref());
        [self.initial.clone()].into_iter().chain(changed.map(Some)).collect()
    }
}
