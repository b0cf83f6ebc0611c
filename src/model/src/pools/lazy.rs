//! A lazily computed cache field for a record.

use std::sync::OnceLock;

/// A value derived from the rest of its record and computed on first use. A clone starts empty,
/// because the cloned record may be modified. Comparisons ignore the value.
#[derive(Debug)]
pub struct Lazy<T>(OnceLock<T>);

impl<T> Lazy<T> {
    /// Returns the value, computing it on first use. Concurrent callers wait for that.
    pub fn get(&self, make: impl FnOnce() -> T) -> &T {
        self.0.get_or_init(make)
    }
}

impl<T: Clone> Lazy<T> {
    /// Clones the cached value although the record has changed. Used only by a seeded defect.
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
