//! Priorities for systemd's journal. It takes them from a prefix such as `<4>`, and files a line without one as `info`.

use std::io::{self, Write};
use std::sync::LazyLock;

use tracing::{Level, Metadata};
use tracing_subscriber::fmt::MakeWriter;

/// Whether standard error is the journal. The variable alone does not show that: a program whose output is redirected inherits it too.
pub fn is_standard_error() -> bool {
    static IS_JOURNAL: LazyLock<bool> = LazyLock::new(|| {
        let (Ok(stream), Ok(file)) = (std::env::var("JOURNAL_STREAM"), rustix::fs::fstat(io::stderr())) else {
            return false;
        };
        stream == format!("{}:{}", file.st_dev, file.st_ino)
    });
    *IS_JOURNAL
}

/// Writes the error that ends the program to standard error.
pub fn report_fatal(text: &str) {
    _ = LevelWriter(Level::ERROR).write_all(format!("{text}\n").as_bytes());
}

/// The destination of the log.
pub(crate) struct StandardError;

impl MakeWriter<'_> for StandardError {
    type Writer = LevelWriter;

    fn make_writer(&self) -> LevelWriter {
        LevelWriter(Level::INFO)
    }

    fn make_writer_for(&self, event: &Metadata<'_>) -> LevelWriter {
        LevelWriter(*event.level())
    }
}

/// Writes whole lines to standard error, with their priority if that is the journal.
pub(crate) struct LevelWriter(Level);

impl Write for LevelWriter {
    fn write(&mut self, lines: &[u8]) -> io::Result<usize> {
        if is_standard_error() {
            io::stderr().write_all(&with_priority(self.0, lines))?;
        } else {
            io::stderr().write_all(lines)?;
        }
        Ok(lines.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        io::stderr().flush()
    }
}

fn with_priority(level: Level, lines: &[u8]) -> Vec<u8> {
    let prefix = match level {
        Level::ERROR => b"<3>",
        Level::WARN => b"<4>",
        Level::INFO => b"<6>",
        Level::DEBUG | Level::TRACE => b"<7>",
    };
    let mut prefixed = Vec::new();
    for line in lines.split_inclusive(|byte| *byte == b'\n') {
        prefixed.extend_from_slice(prefix);
        prefixed.extend_from_slice(line);
    }
    prefixed
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_line_of_a_message_has_its_priority() {
        assert_eq!(with_priority(Level::WARN, b"one\n<0>two\n"), b"<4>one\n<4><0>two\n");
    }
}
