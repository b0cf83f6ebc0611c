//! Standard output of the commands that print something and end.
//!
//! A command goes on when its output cannot be written: an `apply` must not stop halfway because of a full disk. Its end says that, so
//! that nobody takes a file that was cut off for the whole one.

use std::io::{self, ErrorKind, Write};
use std::sync::OnceLock;

/// The first text that could not be written, and why.
static FAULT: OnceLock<io::Error> = OnceLock::new();

/// Prints a text. A reader that had enough (`| head`) is no fault.
pub fn print(text: impl AsRef<[u8]>) {
    let mut out = io::stdout().lock();
    if let Err(error) = out.write_all(text.as_ref()).and_then(|()| out.flush())
        && error.kind() != ErrorKind::BrokenPipe
    {
        _ = FAULT.set(error);
    }
}

/// Why not everything was printed, if so.
pub fn fault() -> Option<&'static io::Error> {
    FAULT.get()
}
