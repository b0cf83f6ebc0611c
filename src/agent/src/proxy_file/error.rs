//! Errors from parsing or editing a proxy's config.

use cfgserver_model::text;

/// An error from parsing or editing a proxy's config, with its line number.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("line {line}: {fault}{}", cause.as_ref().map(|cause| format!("; {cause}")).unwrap_or_default())]
pub struct TemplateError {
    /// The 1-based line number.
    pub line: usize,
    /// Description of the problem with the file or the requested edit.
    pub fault: String,
    /// A possible cause that is hard to see, such as an invisible character.
    pub cause: Option<String>,
}

impl TemplateError {
    pub(super) fn new(line: usize, fault: impl Into<String>) -> Self {
        Self { line: line.max(1), fault: fault.into(), cause: None }
    }

    /// Builds the error for an edit that changed more than was requested. Such a result is
    /// discarded.
    pub(super) fn changed(line: usize, what: &str) -> Self {
        Self::new(line, format!("the edited text has an unexpected change: {what}"))
    }

    /// Looks for a hidden cause on the line, and on the lines before and after it: an invisible character can make the
    /// parser report a neighbouring line.
    pub(super) fn with_cause(mut self, text: &str) -> Self {
        let lines: Vec<&str> = text.lines().take(self.line + 1).collect();
        let mut near = [self.line, self.line - 1, self.line + 1].into_iter();
        self.cause = near.find_map(|line| hidden_problem(lines.get(line.checked_sub(1)?)?));
        self
    }
}

/// Describes a hard-to-see problem on a line, such as an invisible character or a placeholder.
/// Ignores comments and the byte order mark.
pub(super) fn hidden_problem(line: &str) -> Option<String> {
    text::diagnose_line(before_comment(line.trim_start_matches('\u{feff}')))
}

fn before_comment(line: &str) -> &str {
    match line.trim_start().starts_with('#') {
        true => "",
        false => line.split(" #").next().unwrap_or(line),
    }
}

pub(super) const NO_POOLS: &str = "no pools: expected 'pool:' with its settings below";
/// Error message for a key that is a list or a mapping.
pub(super) const NOT_A_NAME: &str = "expected a name here";

pub(super) fn not_a_pool(pool: &str) -> String {
    format!("pool '{pool}' has no settings")
}

pub(super) fn not_a_list(pool: &str) -> String {
    format!("the servers of pool '{pool}' are not a list of lines")
}
