//! Holds the names of fields in log statements: with `--log-format json` they stand beside the keys of the line itself, and a key
//! that is there twice makes programs refuse the line, or read the wrong value.
//!
//! The reader is tested on literal statements: one that finds nothing holds nothing.

use crate::sources::{read_all, without_literals};

/// The keys that a line has anyway.
const OF_LINES: &[&str] = &[
    "timestamp",
    "level",
    "message",
    "target",
    "filename",
    "line_number",
    "span",
    "spans",
    "threadName",
    "threadId",
];
/// The keys that a span has anyway, within the line.
const OF_SPANS: &[&str] = &["name"];
const EVENTS: &[&str] = &["trace", "debug", "info", "warn", "error", "event"];
const SPANS: &[&str] = &[
    "trace_span",
    "debug_span",
    "info_span",
    "warn_span",
    "error_span",
    "span",
];

/// Every field that is called like a key of its line, or that a statement has twice.
fn wrong(source: &str) -> Vec<String> {
    let source = without_literals(source);
    let mut found = Vec::new();
    for (at, _) in source.match_indices("!(") {
        let is_name = |letter: char| letter.is_alphanumeric() || letter == '_';
        let name = source[..at]
            .rsplit(|letter| !is_name(letter))
            .next()
            .unwrap_or_default();
        let taken = match name {
            _ if EVENTS.contains(&name) => OF_LINES,
            _ if SPANS.contains(&name) => OF_SPANS,
            _ => continue,
        };
        let arguments = arguments(&source[at + 2..]).into_iter();
        // What follows the message is put into it.
        let before_message = arguments.skip_while(|argument| SPANS.contains(&name) && argument.trim().is_empty());
        let before_message = before_message.take_while(|argument| !argument.trim().is_empty());
        let fields: Vec<&str> = before_message.filter_map(field).collect();
        for (index, field) in fields.iter().enumerate() {
            if taken.contains(field) || fields[..index].contains(field) {
                let line = 1 + source[..at].matches('\n').count();
                found.push(format!("{line}: {name}! has the field {field}"));
            }
        }
    }
    found
}

/// The arguments of a macro, whose text begins behind the bracket.
fn arguments(text: &str) -> Vec<&str> {
    let (mut depth, mut from, mut all) = (0, 0, Vec::new());
    for (at, letter) in text.char_indices() {
        match letter {
            '(' | '[' | '{' => depth += 1,
            ')' | ']' | '}' if depth > 0 => depth -= 1,
            ',' if depth == 0 => {
                all.push(&text[from..at]);
                from = at + 1;
            }
            ')' => {
                all.push(&text[from..at]);
                break;
            }
            _ => {}
        }
    }
    all
}

/// The name of a field: `name = value`, `name`, `%name` or `?name`. `target:` and `parent:` are none.
fn field(argument: &str) -> Option<&str> {
    let name = argument.split_once('=').map_or(argument, |(name, _)| name);
    let name = name.trim().trim_start_matches(['%', '?']).trim();
    let is_name = |letter: char| letter.is_alphanumeric() || matches!(letter, '_' | '.');
    (!name.is_empty() && name.chars().all(is_name)).then_some(name)
}

#[test]
fn no_field_is_called_like_a_key_of_the_line() {
    let found = read_all("src").into_iter().flat_map(|(path, source)| {
        let of_file = move |what| format!("{path}:{what}");
        wrong(&source).into_iter().map(of_file)
    });
    let found: Vec<String> = found.collect();
    assert!(found.is_empty(), "\n{}\n", found.join("\n"));
}

#[test]
fn a_field_is_found_however_it_is_written() {
    for statement in [
        r#"info!(target: "a", level, "b");"#,
        r#"tracing::warn!(%level, "b {}", f(1, 2));"#,
        r#"debug!(target: "a", before = g(x, y), ?target, "b")"#,
        "error!(\n    target: \"a\", message = %b,\n    \"c\"\n)",
        r#"debug_span!("task", name)"#,
        r#"info!(target: "a", group, group = 1, "b")"#,
    ] {
        assert_eq!(wrong(statement).len(), 1, "{statement}");
    }
    for statement in [
        r#"info!(target: "a", cluster_level = level, "b, level");"#,
        r#"assert!(level, "b")"#,
        r#"debug_span!("task", of = name)"#,
        r#"info!(%event.target, reason = f(level), "b {}", level)"#,
    ] {
        assert!(wrong(statement).is_empty(), "{statement}");
    }
}
