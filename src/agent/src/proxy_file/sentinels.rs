//! Edits the `sentinels` lists of NetEase's proxy, whose entries are `host:port name`.

use std::collections::BTreeSet;
use std::ops::Range;

use super::edit::{TextEdit, apply};
use super::scan::{ServerEntry, scan_list};

/// Returns the text with the addresses that `wanted` makes of each pool's list. A list for which it returns nothing stays as it is, and
/// so does a text whose lists cannot be edited in place.
pub fn with_sentinels(text: &str, wanted: impl Fn(&[&str]) -> BTreeSet<String>) -> String {
    let Ok(layout) = scan_list(text, "sentinels") else {
        return text.to_owned();
    };
    let mut edits = Vec::new();
    for pool in &layout.pools {
        let entries = Vec::from_iter(layout.entries.iter().filter(|entry| entry.pool == pool.name));
        let listed = Vec::from_iter(entries.iter().map(|entry| word(entry, 0)));
        let wanted = wanted(&listed);
        let is_current = wanted.iter().map(String::as_str).eq(BTreeSet::from_iter(listed));
        if wanted.is_empty() || is_current {
            continue;
        }
        let kept = entries.iter().filter(|entry| wanted.contains(word(entry, 0)));
        let kept = Vec::from_iter(kept.copied());
        let added = new_entries(&kept, &wanted);
        if pool.in_brackets {
            edits.extend(in_brackets(text, &entries, &kept, added));
        } else {
            edits.extend(in_lines(text, &entries, &kept, added));
        }
    }
    let edited = apply(text, edits);
    let is_intact = scan_list(&edited, "sentinels").is_ok_and(|after| after.rest == layout.rest);
    if is_intact { edited } else { text.to_owned() }
}

fn word(entry: &ServerEntry, place: usize) -> &str {
    entry.words.get(place).map_or("", |word| &word.text)
}

/// The bytes from an entry's first word to its last.
fn span(entry: &ServerEntry) -> Range<usize> {
    let start = entry.words.first().map_or(0, |word| word.bytes.start);
    start..entry.words.last().map_or(start, |word| word.bytes.end)
}

/// Returns an entry for each wanted address that is not listed. The proxy refuses a name that appears twice.
fn new_entries(kept: &[&ServerEntry], wanted: &BTreeSet<String>) -> Vec<String> {
    let is_new = |address: &&String| kept.iter().all(|entry| word(entry, 0) != *address);
    let names = (1..).map(|number: u32| format!("node{number}"));
    let unused = names.filter(|name| kept.iter().all(|entry| word(entry, 1) != name));
    let new = wanted.iter().filter(is_new).zip(unused);
    new.map(|(address, name)| format!("{address} {name}")).collect()
}

/// Removes the lines of outdated entries, and adds lines after the last one.
fn in_lines(text: &str, entries: &[&ServerEntry], kept: &[&ServerEntry], added: Vec<String>) -> Vec<TextEdit> {
    let lines = |entry: &ServerEntry| {
        let Range { start, end } = span(entry);
        let first = text[..start].rfind('\n').map_or(0, |at| at + 1);
        first..text[end..].find('\n').map_or(text.len(), |at| end + at + 1)
    };
    let is_kept = |entry: &ServerEntry| kept.iter().any(|other| span(other) == span(entry));
    let outdated = entries.iter().filter(|entry| !is_kept(entry));
    let mut edits = Vec::from_iter(outdated.map(|entry| TextEdit::remove(lines(entry))));
    let Some(last) = entries.last() else { return edits };
    let Range { start, end } = lines(last);
    let dash = text[start..span(last).start].trim_end_matches(['"', '\'']);
    let line_end = if text.contains("\r\n") { "\r\n" } else { "\n" };
    let mut new = String::from_iter(added.iter().map(|entry| format!("{dash}{entry}{line_end}")));
    if is_kept(last) && !text[..end].ends_with('\n') {
        new.insert_str(0, line_end);
    }
    edits.push(TextEdit { bytes: end..end, text: new });
    edits
}

/// Rewrites a list in flow style, with the quotes of its first entry.
fn in_brackets(text: &str, entries: &[&ServerEntry], kept: &[&ServerEntry], added: Vec<String>) -> Option<TextEdit> {
    let bytes = span(entries.first()?).start..span(entries.last()?).end;
    let quote = ["\"", "'"].into_iter().find(|quote| text[..bytes.start].ends_with(quote));
    let separator = format!("{0}, {0}", quote.unwrap_or_default());
    let all = kept.iter().map(|entry| text[span(entry)].to_owned()).chain(added);
    let text = Vec::from_iter(all).join(&separator);
    Some(TextEdit { bytes, text })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_entries_of_replaced_nodes_change() {
        let wanted = |_: &[&str]| BTreeSet::from(["a:1", "c:1"].map(str::to_owned));
        for (before, after) in [
            (
                "\n   - b:1 s0\n   - a:1 node1 # near\n  timeout: 4\n",
                "\n   - a:1 node1 # near\n   - c:1 node2\n  timeout: 4\n",
            ),
            ("\r\n  - 'a:1 s0'\r\n  - 'b:1 s1'\r\n", "\r\n  - 'a:1 s0'\r\n  - c:1 node1\r\n"),
            ("\n  - a:1 s0", "\n  - a:1 s0\n  - c:1 node1\n"),
            (" [\"a:1 s0\", \"b:1 s1\"]\n", " [\"a:1 s0\", \"c:1 node1\"]\n"),
            ("\n  - c:1 x\n  - a:1 y\n", "\n  - c:1 x\n  - a:1 y\n"),
        ] {
            let file = |list: &str| format!("p:\n  groups: [p-1]\n  sentinels:{list}");
            assert_eq!(with_sentinels(&file(before), wanted), file(after));
            assert_eq!(with_sentinels(&file(before), |_| BTreeSet::new()), file(before));
        }
    }
}
