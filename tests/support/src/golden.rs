//! Reads, compares and rewrites the golden files in `tests/golden`.

mod book;
mod file;
mod pack;

pub use book::Book;
pub use file::{file, updates_expected};
