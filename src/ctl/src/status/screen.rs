//! Fits status text to a terminal: wraps long lines and colours health.
//!
//! Output that goes to a pipe or a file stays plain, with one line per row or finding, for `grep`
//! and `awk`.

use std::cell::Cell;
use std::io::IsTerminal;

use cfgserver_client::terminal::{say, say_sanitized};
use console::{Color, measure_text_width, style};

/// The space between two columns of a table.
pub(super) const GAP: &str = "  ";
/// The narrowest column in which text is wrapped.
pub(super) const WRAPPED_WIDTH_MIN: usize = 24;
/// The size of a terminal that does not report its own, as rows and columns.
const DEFAULT_SIZE: (u16, u16) = (24, 80);

/// Moves the cursor to the top left corner, and erases the screen from there.
pub(super) const CLEAR: &str = "\x1b[H\x1b[J";

thread_local! {
    /// The screen for which [`Screen::render`] is formatting.
    static CURRENT: Cell<Option<Screen>> = const { Cell::new(None) };
}

/// Returns the width that a table must fit. Unlimited outside [`Screen::render`].
pub(super) fn table_width() -> usize {
    CURRENT.get().map_or(usize::MAX, |screen| screen.width)
}

/// How healthy a state is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Tone {
    Good,
    Warning,
    Bad,
}

impl Tone {
    /// Returns the word for a state, in colour if it is formatted for a screen that has it.
    pub(super) fn paint(self, word: &str) -> String {
        let colour = match self {
            Self::Good => Color::Green,
            Self::Warning => Color::Yellow,
            Self::Bad => Color::Red,
        };
        style(word).fg(colour).force_styling(CURRENT.get().is_some_and(|screen| screen.has_colour)).to_string()
    }
}

/// The size and abilities of a terminal.
#[derive(Clone, Copy, Debug)]
pub struct Screen {
    pub width: usize,
    pub height: usize,
    pub has_colour: bool,
}

impl Screen {
    /// Returns the terminal on standard output; `None` for a pipe or a file.
    pub fn of_stdout() -> Option<Self> {
        if !std::io::stdout().is_terminal() {
            return None;
        }
        let (height, width) = console::Term::stdout().size_checked().unwrap_or(DEFAULT_SIZE);
        Some(Self { width: width.into(), height: height.into(), has_colour: console::colors_enabled() })
    }

    /// Returns the text that `format` produces, fitted to this screen.
    pub fn render(&self, format: impl Fn() -> String) -> String {
        let outer = CURRENT.replace(Some(Self { has_colour: false, ..*self }));
        let plain = format();
        let mut text = sanitized(&plain);
        // Foreign escapes cannot be told from those of the colours, so text that has any stays without colour.
        if self.has_colour && text == plain {
            CURRENT.set(Some(*self));
            text = format();
        }
        CURRENT.set(outer);
        text.lines().flat_map(|line| wrap(line, self.width)).map(|line| line + "\n").collect()
    }

    /// Cuts text that would scroll the header off the screen.
    pub(super) fn first_page(&self, text: &str) -> String {
        // The cursor needs the last row.
        let (lines, rows) = (text.lines().count(), self.height.saturating_sub(1).max(2));
        if lines <= rows {
            return text.to_owned();
        }
        let page: String = text.split_inclusive('\n').take(rows - 1).collect();
        format!("{page}and {} more lines\n", lines - (rows - 1))
    }
}

/// Prints lines of prose, wrapped if they go to a terminal.
pub(crate) fn say_wrapped(text: &str) {
    match Screen::of_stdout() {
        Some(screen) => say(&screen.render(|| text.to_owned())),
        None => say_sanitized(text),
    }
}

/// Blanks control characters other than newline, since text from instances and operators may
/// contain any.
pub(super) fn sanitized(text: &str) -> String {
    text.replace(|letter: char| letter.is_control() && letter != '\n', " ")
}

/// Breaks a line at spaces. The continuation lines start below the line's last column.
fn wrap(line: &str, width: usize) -> Vec<String> {
    let length = measure_text_width;
    if length(line) <= width {
        return vec![line.to_owned()];
    }
    let last_column = line.rfind(GAP).map(|at| length(&line[..at]) + GAP.len());
    let indent = last_column.filter(|start| start + WRAPPED_WIDTH_MIN <= width);
    let indent = indent.unwrap_or(GAP.len());
    let mut lines = Vec::new();
    let (mut current, mut rest) = (String::new(), line);
    while !rest.is_empty() {
        let word = rest.trim_start_matches(' ');
        let space = &rest[..rest.len() - word.len()];
        let (word, after) = word.split_at(unbroken_len(word));
        if current.is_empty() || length(&current) + space.len() + length(word) <= width {
            current.push_str(space);
        } else {
            // A long command moves to the left until it fits.
            let next = " ".repeat(indent.min(width.saturating_sub(length(word))));
            lines.push(std::mem::replace(&mut current, next));
        }
        current.push_str(word);
        rest = after;
    }
    lines.push(current);
    lines
}

/// Returns the length of the first word, or of a whole command: a broken one could not be pasted.
fn unbroken_len(text: &str) -> usize {
    let is_command = text.trim_start_matches(['(', '`']).starts_with("cfgserver ");
    let ends: &[&str] = if is_command { &[") ", "` ", ", ", "; ", ". ", ": ", GAP] } else { &[" "] };
    let ends = ends.iter().filter_map(|end| Some(text.find(end)? + end.trim_end().len()));
    ends.min().unwrap_or(text.len())
}

#[cfg(test)]
mod tests {
    use super::super::columns::{Column, ColumnAlign, table};
    use super::*;
    use crate::fleet_file::PlanDetail;

    const PLAIN: Screen = Screen { width: 40, height: 4, has_colour: false };

    #[test]
    fn text_wraps_below_its_column_and_commands_stay_whole() {
        let line = "!  2 groups  have no healthy replica and cannot fail over: cfgserver status one-copy --full";
        let expected = [
            "!  2 groups  have no healthy replica and",
            "             cannot fail over:",
            "        cfgserver status one-copy --full",
        ];
        assert_eq!(wrap(line, 40), expected);
        assert_eq!(wrap("größer als fünf", 0), ["größer", "als", "fünf"]);
    }

    #[test]
    fn a_wide_table_is_split_and_loses_no_cell() {
        let columns: &[Column<'_, u32>] = &[
            ("SHARD", ColumnAlign::Right, &ToString::to_string),
            ("NODE", ColumnAlign::Left, &|_| "10.0.0.1:7001".to_owned()),
            ("MEMORY", ColumnAlign::Left, &|_| "1.2 of 2.5 GiB".to_owned()),
            ("KEYS", ColumnAlign::Right, &|_| "123456".to_owned()),
        ];
        let format = || table(columns, &[1], PlanDetail::Full, 1, "", 0);
        let expected = "\
SHARD  NODE           MEMORY
    1  10.0.0.1:7001  1.2 of 2.5 GiB

SHARD  NODE             KEYS
    1  10.0.0.1:7001  123456
";
        assert_eq!(PLAIN.render(format), expected);
        assert_eq!(format().lines().count(), 2, "a pipe gets one line per row");
    }

    #[test]
    fn only_health_is_coloured_and_foreign_escapes_are_blanked() {
        let coloured = Screen { has_colour: true, ..PLAIN };
        let columns: &[Column<'_, &str>] = &[
            ("GROUP", ColumnAlign::Left, &|name| (*name).to_owned()),
            ("STATE", ColumnAlign::Left, &|_| Tone::Bad.paint("down") + " for 3 s"),
            ("KEYS", ColumnAlign::Right, &|_| "1".to_owned()),
        ];
        let text = |name| move || table(columns, &[name], PlanDetail::Full, 1, "", 0);
        assert_eq!(
            coloured.render(text("ok")),
            "GROUP  STATE         KEYS\nok     \x1b[31mdown\x1b[0m for 3 s     1\n"
        );
        assert_eq!(PLAIN.render(text("ok")), console::strip_ansi_codes(&coloured.render(text("ok"))));
        assert!(!text("ok")().contains('\x1b'), "a pipe gets no colour");
        let foreign = coloured.render(text("a\x1b[2J"));
        assert!(foreign.contains("a [2J") && !foreign.contains('\x1b'), "{foreign}");
    }

    #[test]
    fn a_page_keeps_the_header_in_sight() {
        assert_eq!(PLAIN.first_page("1\n2\n3\n"), "1\n2\n3\n");
        assert_eq!(PLAIN.first_page("1\n2\n3\n4\n"), "1\n2\nand 2 more lines\n");
    }
}
