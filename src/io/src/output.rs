//! Standard output for one-shot CLI commands.
//!
//! A command continues when its output cannot be written: `apply` must not stop halfway because of
//! a full disk. The error is reported on exit, so that truncated output is not mistaken for
//! complete output.

use std::io::{self, ErrorKind, Write};
use std::sync::OnceLock;

/// The first error that occurred while writing to standard output.
static FAULT: OnceLock<io::Error> = OnceLock::new();
/// Set once any write to standard output has failed.
static CLOSED: OnceLock<()> = OnceLock::new();

/// Writes `text` to standard output, recording the first error. A broken pipe (`| head`) is not an
/// error.
pub fn print(text: impl AsRef<[u8]>) {
    let mut out = io::stdout().lock();
    if let Err(error) = out.write_all(text.as_ref()).and_then(|()| out.flush()) {
        _ = CLOSED.set(());
        if error.kind() != ErrorKind::BrokenPipe {
            _ = FAULT.set(error);
        }
    }
}

/// Whether a write has failed, even with a broken pipe. A command that prints forever stops then.
pub fn is_closed() -> bool {
    CLOSED.get().is_some()
}

/// Returns the first error that occurred while writing to standard output, if any.
pub fn write_error() -> Option<&'static io::Error> {
    FAULT.get()
}
