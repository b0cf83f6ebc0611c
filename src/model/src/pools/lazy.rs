//! A value that follows from the record in which it stands.

use std::sync::OnceLock;

/// A value that follows from the rest of its record, and is made once it is needed. A copy of the record, which may be
/// changed, begins without it, and comparisons ignore it.
#[derive(Debug)]
pub struct Lazy<T>(OnceLock<T>);

impl<T> Lazy<T> {
    /// The value; others who need it meanwhile wait for it.
    pub fn get(&self, make: impl FnOnce() -> T) -> &T {
        self.0.get_or_init(make)
    }
}

impl<T: Clone> Lazy<T> {
    /// The value as it is in a record that was changed since: a defect for tests.
    pub(super) fn outdated(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<T> Default for Lazy<T> {
    fn default() -> Self {
        Self(OnceLock::new())
    }
}

impl<T> Clone for Lazy<T> {
    fn clone(&self) -> Self {
        Self::default()
    }
}

impl<T> PartialEq for Lazy<T> {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl<T> Eq for Lazy<T> {}
