//! Helpers for human-facing text: decoding of configuration files, formatting of quantities,
//! spelling suggestions, and quoting for shells.

mod file;
mod phrases;
pub mod shell;
mod spelling;
pub mod toml_file;

pub use file::{Encoding, LineError, NOT_UTF8, decode, decode_exact, is_garbled};
pub use phrases::{
    count, count_are, count_have, count_with_verb, data_size, day_and_time, format_duration, format_large_size,
    format_loss, format_loss_with_verdict, format_size_progress, truncate, until,
};
pub use spelling::closest;

/// How many bytes [`quoted_bytes`] shows.
pub const BYTES_SHOWN: usize = 60;

/// Formats the first bytes of a key or value as a quoted, escaped string.
pub fn quoted_bytes(bytes: &[u8]) -> String {
    let more = if bytes.len() > BYTES_SHOWN { "..." } else { "" };
    format!("\"{}{more}\"", bytes[..bytes.len().min(BYTES_SHOWN)].escape_ascii())
}
