//! Errors of the command line and the configuration, with their exit codes.

use std::fmt;

use cfgserver_model::redact_credentials;
use clap::error::{ContextKind, ContextValue};

use crate::{EXIT_CANNOT_START, EXIT_USAGE};

/// An invalid command line or configuration: the message for stderr, and the exit code.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UsageError {
    pub code: u8,
    text: String,
}

impl UsageError {
    pub(super) fn usage(error: &clap::Error) -> Self {
        Self { code: EXIT_USAGE, text: text_of(error).trim_end().to_owned() }
    }

    /// Creates an error for a command line that clap accepts but that is still invalid.
    pub(super) fn misused(fault: impl fmt::Display) -> Self {
        Self { code: EXIT_USAGE, text: format!("cfgserver: {fault}") }
    }

    /// Creates an error for an unusable configuration.
    pub(super) fn cannot_start(fault: impl fmt::Display) -> Self {
        Self { code: EXIT_CANNOT_START, text: format!("cfgserver: {fault}") }
    }
}

/// Converts any error into a configuration error. Each such message is one line that says what to
/// change.
impl<E: Into<anyhow::Error>> From<E> for UsageError {
    fn from(error: E) -> Self {
        Self::cannot_start(error.into())
    }
}

impl fmt::Display for UsageError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

/// Returns clap's error message, with credentials removed from the rejected value that it echoes.
fn text_of(error: &clap::Error) -> String {
    let text = error.to_string();
    match error.get(ContextKind::InvalidValue) {
        Some(ContextValue::String(value)) if !value.is_empty() => text.replace(value, &redact_credentials(value)),
        _ => text,
    }
}

/// Returns clap's error message as a single line, without the usage text.
pub(super) fn one_line(error: &clap::Error) -> String {
    let text = text_of(error);
    let lines = text.lines().take_while(|line| !line.is_empty());
    let line = lines.map(str::trim).collect::<Vec<_>>().join(" ");
    line.trim_start_matches("error: ").to_owned()
}
