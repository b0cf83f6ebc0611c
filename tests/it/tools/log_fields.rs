//! Holds the names of fields in log statements: with `--log-format json` they stand beside the keys of the line itself, and a key
//! that is there twice makes programs refuse the line, or read the wrong value.
//!
//! The reader is tested on literal statements: one that finds nothing holds nothing.

use cfgserver_test_support::repository::rust_sources;
use proc_macro2::{TokenStream, TokenTree};

/// The keys that a line has anyway.
const OF_LINES: &[&str] =
    &["timestamp", "level", "message", "target", "filename", "line_number", "span", "spans", "threadName", "threadId"];
/// The keys that a span has anyway, within the line.
const OF_SPANS: &[&str] = &["name"];
const EVENTS: &[&str] = &["trace", "debug", "info", "warn", "error", "event"];
const SPANS: &[&str] = &["trace_span", "debug_span", "info_span", "warn_span", "error_span", "span"];

/// Every field that is called like a key of its line, or that a statement has twice.
fn wrong(source: &str) -> Vec<String> {
    wrong_in(source.parse().unwrap())
}

fn wrong_in(tokens: TokenStream) -> Vec<String> {
    let (tokens, mut found) = (Vec::from_iter(tokens), Vec::new());
    for (at, token) in tokens.iter().enumerate() {
        let TokenTree::Group(group) = token else { continue };
        found.extend(wrong_in(group.stream()));
        let [.., TokenTree::Ident(name), TokenTree::Punct(bang)] = &tokens[..at] else {
            continue;
        };
        let name = name.to_string();
        let is_span = SPANS.contains(&name.as_str());
        if bang.as_char() != '!' || !is_span && !EVENTS.contains(&name.as_str()) {
            continue;
        }
        let (taken, fields) = (if is_span { OF_SPANS } else { OF_LINES }, fields(group.stream(), is_span));
        for (index, field) in fields.iter().enumerate() {
            if taken.contains(&field.as_str()) || fields[..index].contains(field) {
                found.push(format!("{name}!{group} has the field {field}"));
            }
        }
    }
    found
}

/// The names of the fields among a macro's arguments. A span's name precedes them, and an event's message follows them.
fn fields(arguments: TokenStream, is_span: bool) -> Vec<String> {
    let is = |token: &TokenTree, mark: char| matches!(token, TokenTree::Punct(punct) if punct.as_char() == mark);
    let tokens = Vec::from_iter(arguments);
    let all = tokens.split(|token| is(token, ','));
    let before_message = all.take_while(|argument| is_span || !matches!(argument, [TokenTree::Literal(_)]));
    let names = before_message.map(|argument| {
        let name = argument.iter().take_while(|token| !is(token, '='));
        String::from_iter(name.map(TokenTree::to_string)).replace(['%', '?'], "")
    });
    // `target:` and `parent:` are no fields.
    let is_name = |letter: char| letter.is_alphanumeric() || matches!(letter, '_' | '.');
    names.filter(|name| !name.is_empty() && name.chars().all(is_name)).collect()
}

#[test]
fn no_field_is_called_like_a_key_of_the_line() {
    let found = rust_sources("src").into_iter().flat_map(|(path, source)| {
        let of_file = move |what| format!("{path}: {what}");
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
