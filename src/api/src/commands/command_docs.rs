//! Converts usage strings to COMMAND DOCS argument trees, from which redis-cli builds its hints.
//!
//! ```text
//! <name>       an argument            WORD            a word of its own
//! WORD <name>  an argument behind it  [..]            optional
//! (a|b)        one of                 <name> ... or [<name> ...]   any number of them
//! ```

use std::iter::Peekable;
use std::str::Chars;

use cfgserver_model::resp::Reply;

/// A node in the syntax tree of a usage string.
#[derive(Clone, Debug, PartialEq, Eq)]
enum UsagePart {
    Argument(String),
    Word(String),
    Behind { word: String, part: Box<UsagePart> },
    OneOf(Vec<UsagePart>),
    Block(Vec<UsagePart>),
    Optional(Box<UsagePart>),
    Multiple(Box<UsagePart>),
}

/// Converts a usage string to COMMAND DOCS arguments; empty for an empty string.
pub(super) fn arguments(usage: &str) -> Vec<Reply> {
    let mut rest = usage.chars().peekable();
    alternatives(&mut rest).iter().map(describe).collect()
}

/// Parses up to a closing bracket. Several alternatives become one part.
fn alternatives(rest: &mut Peekable<Chars<'_>>) -> Vec<UsagePart> {
    let mut all = vec![Vec::new()];
    while let Some(next) = rest.peek().copied() {
        match next {
            ')' | ']' => break,
            '|' => {
                rest.next();
                all.push(Vec::new());
            }
            ' ' => {
                rest.next();
            }
            _ => {
                let part = part(rest);
                if let Some(parts) = all.last_mut() {
                    add(parts, part);
                }
            }
        }
    }
    if all.len() == 1 {
        return all.pop().unwrap_or_default();
    }
    vec![UsagePart::OneOf(all.into_iter().map(block).collect())]
}

fn part(rest: &mut Peekable<Chars<'_>>) -> UsagePart {
    match rest.peek() {
        Some('<') => {
            rest.next();
            let name: String = rest.by_ref().take_while(|c| *c != '>').collect();
            UsagePart::Argument(name)
        }
        Some('[') => {
            rest.next();
            let inner = alternatives(rest);
            rest.next();
            UsagePart::Optional(Box::new(block(inner)))
        }
        Some('(') => {
            rest.next();
            let inner = alternatives(rest);
            rest.next();
            block(inner)
        }
        _ => {
            let mut word = String::new();
            while let Some(c) = rest.next_if(|c| !matches!(c, ' ' | '|' | ')' | ']' | '[' | '(' | '<')) {
                word.push(c);
            }
            UsagePart::Word(word)
        }
    }
}

/// Appends a part, merging a keyword with the argument after it, and a sequence with its
/// repetition.
fn add(parts: &mut Vec<UsagePart>, part: UsagePart) {
    if let Some(run) = repeated(&part)
        && take_run(parts, &run)
    {
        return parts.push(UsagePart::Multiple(Box::new(block(run))));
    }
    match (parts.pop(), part) {
        (Some(UsagePart::Word(word)), part @ (UsagePart::Argument(_) | UsagePart::OneOf(_))) => {
            let part = Box::new(part);
            parts.push(UsagePart::Behind { word, part });
        }
        (Some(before), UsagePart::Word(dots)) if dots == "..." => parts.push(UsagePart::Multiple(Box::new(before))),
        (before, part) => parts.extend(before.into_iter().chain([part])),
    }
}

/// Returns the sequence of parts that `[a b ...]` repeats.
fn repeated(part: &UsagePart) -> Option<Vec<UsagePart>> {
    let UsagePart::Optional(inner) = part else { return None };
    let mut run = match inner.as_ref() {
        UsagePart::Block(run) => run.clone(),
        one => vec![one.clone()],
    };
    match run.pop()? {
        UsagePart::Multiple(last) => run.push(*last),
        _ => return None,
    }
    Some(run)
}

/// Removes `run` from the end of `parts` if it is there. A keyword before it is kept.
fn take_run(parts: &mut Vec<UsagePart>, run: &[UsagePart]) -> bool {
    let Some(start) = parts.len().checked_sub(run.len()) else {
        return false;
    };
    let word = match &parts[start] {
        UsagePart::Behind { word, part } if **part == run[0] => Some(word.clone()),
        first if *first == run[0] => None,
        _ => return false,
    };
    if parts[start + 1..] != run[1..] {
        return false;
    }
    parts.truncate(start);
    parts.extend(word.map(UsagePart::Word));
    true
}

fn block(mut parts: Vec<UsagePart>) -> UsagePart {
    match parts.len() {
        1 => parts.remove(0),
        _ => UsagePart::Block(parts),
    }
}

/// Renders one part as a COMMAND DOCS map. `flags` comes last, except for nested `arguments`.
fn describe(part: &UsagePart) -> Reply {
    let mut flags = Vec::new();
    let mut inner = part;
    loop {
        inner = match inner {
            UsagePart::Optional(part) => {
                flags.push("optional");
                part
            }
            UsagePart::Multiple(part) => {
                flags.push("multiple");
                part
            }
            _ => break,
        };
    }
    let mut token = None;
    if let UsagePart::Behind { word, part } = inner {
        token = Some(word);
        inner = part;
    }
    let mut fields = Vec::new();
    let mut put = |name: &'static str, value: Reply| fields.push((name, value));
    let parts = match inner {
        UsagePart::Argument(name) => {
            put("name", Reply::bulk(name));
            put("type", Reply::bulk(kind(name)));
            None
        }
        UsagePart::Word(word) => {
            put("name", Reply::bulk(word.to_lowercase()));
            put("type", Reply::bulk("pure-token"));
            put("token", Reply::bulk(word));
            None
        }
        UsagePart::OneOf(parts) => {
            put("name", Reply::bulk(names(parts)));
            put("type", Reply::bulk("oneof"));
            Some(parts)
        }
        UsagePart::Block(parts) => {
            put("name", Reply::bulk(names(parts)));
            put("type", Reply::bulk("block"));
            Some(parts)
        }
        // These wrappers were removed above.
        UsagePart::Optional(_) | UsagePart::Multiple(_) | UsagePart::Behind { .. } => None,
    };
    if let Some(word) = token {
        put("token", Reply::bulk(word));
    }
    if !flags.is_empty() {
        let flags = flags.into_iter().map(|flag| Reply::Simple(flag.into()));
        put("flags", Reply::Set(flags.collect()));
    }
    if let Some(parts) = parts {
        put("arguments", Reply::Array(parts.iter().map(describe).collect()));
    }
    Reply::map(fields)
}

fn kind(name: &str) -> &'static str {
    match name {
        "port" | "quorum" | "timeout" | "client-id" | "current-epoch" | "bits" | "count" | "protover" | "node-id" => {
            "integer"
        }
        "pattern" => "pattern",
        _ => "string",
    }
}

fn names(parts: &[UsagePart]) -> String {
    let names: Vec<String> = parts.iter().map(name).collect();
    names.join("_")
}

fn name(part: &UsagePart) -> String {
    match part {
        UsagePart::Argument(name) => name.clone(),
        UsagePart::Word(word) => word.to_lowercase(),
        UsagePart::OneOf(parts) | UsagePart::Block(parts) => names(parts),
        UsagePart::Optional(part) | UsagePart::Multiple(part) | UsagePart::Behind { part, .. } => name(part),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parts(usage: &str) -> Vec<UsagePart> {
        alternatives(&mut usage.chars().peekable())
    }

    fn argument(name: &str) -> UsagePart {
        UsagePart::Argument(name.to_owned())
    }

    #[test]
    fn a_usage_becomes_its_parts() {
        assert_eq!(parts(""), []);
        assert_eq!(parts("<a> <b>"), [argument("a"), argument("b")]);
        assert_eq!(parts("[<a>]"), [UsagePart::Optional(Box::new(argument("a")))]);
        let repeated = || UsagePart::Multiple(Box::new(argument("a")));
        assert_eq!(parts("<a> [<a> ...]"), [repeated()]);
        assert_eq!(parts("[<a> ...]"), [UsagePart::Optional(Box::new(repeated()))]);
        let pair = || UsagePart::Block(vec![argument("a"), argument("b")]);
        assert_eq!(parts("<x> <a> <b> [<a> <b> ...]"), [argument("x"), UsagePart::Multiple(Box::new(pair()))]);
        let word = || UsagePart::Word("GET".to_owned());
        assert_eq!(parts("GET <a> [<a> ...]"), [word(), repeated()]);
        let pairs = || UsagePart::Multiple(Box::new(pair()));
        assert_eq!(parts("GET <a> <b> [<a> <b> ...]"), [word(), pairs()]);
        assert_eq!(parts("[<a> <b> [<a> <b> ...]]"), [UsagePart::Optional(Box::new(pairs()))]);
        let behind = |word: &str| UsagePart::Behind { word: word.to_owned(), part: Box::new(argument("a")) };
        assert_eq!(parts("(ID <a>|TYPE <a>)"), [UsagePart::OneOf(vec![behind("ID"), behind("TYPE")])]);
    }

    #[test]
    fn every_usage_of_the_table_is_understood_to_its_end() {
        let rows = crate::commands::table().iter().flat_map(|row| std::iter::once(row).chain(row.subcommands));
        for row in rows.filter(|row| !row.usage.is_empty()) {
            let mut rest = row.usage.chars().peekable();
            let parts = alternatives(&mut rest);
            assert_eq!(rest.next(), None, "{}", row.name);
            assert!(!parts.is_empty(), "{}", row.name);
        }
    }
}
