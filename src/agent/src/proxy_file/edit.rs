//! Finds the smallest edits of the text that give a server its new addresses.

use std::net::IpAddr;
use std::ops::Range;

use cfgserver_model::Address;

use super::scan::{ServerEntry, Word};
use super::server::{parse_address, split_bdrp_address};
use super::{ProxyKind, ProxyServer, ServerAddresses};

/// A replacement of a byte range in the original text.
#[derive(Debug)]
pub(super) struct TextEdit {
    pub(super) bytes: Range<usize>,
    pub(super) text: String,
}

impl TextEdit {
    pub(super) fn remove(bytes: Range<usize>) -> Self {
        let text = String::new();
        Self { bytes, text }
    }
}

/// Applies edits that do not overlap.
pub(super) fn apply(original: &str, mut edits: Vec<TextEdit>) -> String {
    edits.sort_by_key(|edit| (edit.bytes.start, edit.bytes.end));
    let mut text = String::with_capacity(original.len() + 64);
    let mut at = 0;
    for edit in edits {
        text.push_str(&original[at..edit.bytes.start]);
        text.push_str(&edit.text);
        at = edit.bytes.end;
    }
    text.push_str(&original[at..]);
    text
}

/// The edits for twemproxy: replace `host:port` in the first word, and give an unnamed server the name that keeps its
/// keys in place.
pub(super) fn nutcracker(entry: &ServerEntry, server: &ProxyServer, placement: &ServerAddresses) -> Vec<TextEdit> {
    let Some(Range { start, end }) = entry.words.first().map(|word| word.bytes.clone()) else {
        return Vec::new();
    };
    let address = (server.primary() != Some(placement.primary))
        .then(|| TextEdit { bytes: start..start + server.address.len(), text: nutcracker_address(placement.primary) });
    let name = server.name.is_none().then(|| TextEdit { bytes: end..end, text: format!(" {}", server.ring_name()) });
    address.into_iter().chain(name).collect()
}

/// Formats `host:port` for twemproxy, which does not accept brackets around IPv6 addresses. `::1`
/// becomes `0::1`, because a leading colon is special in some YAML contexts.
pub(super) fn nutcracker_address(address: Address) -> String {
    let zero = match address.ip {
        IpAddr::V6(ip) if ip.to_string().starts_with(':') => "0",
        _ => "",
    };
    format!("{zero}{}:{}", address.ip, address.port)
}

/// The edits for BDRP: the line of the primary, and one line for each replica.
pub(super) fn bdrp(
    text: &str,
    entry: &ServerEntry,
    server: &ProxyServer,
    placement: &ServerAddresses,
) -> Result<Vec<TextEdit>, String> {
    let mut edits = Vec::new();
    let [_, primary, replicas @ ..] = entry.words.as_slice() else {
        return Ok(edits);
    };
    if server.primary() != Some(placement.primary) {
        edits.push(replace(primary, placement.primary)?);
    }
    if let Some(wanted) = &placement.replicas {
        edits.extend(replace_replicas(text, entry, replicas, wanted)?);
    }
    Ok(edits)
}

fn replace(word: &Word, address: Address) -> Result<TextEdit, String> {
    let (_, weight) = split_bdrp_address(&word.text)?;
    Ok(TextEdit { bytes: word.bytes.clone(), text: bdrp_text(address, weight)? })
}

fn bdrp_text(address: Address, weight: &str) -> Result<String, String> {
    let text = format!("{}:{}:{weight}", address.ip, address.port);
    split_bdrp_address(&text)?;
    Ok(text)
}

/// Keeps the lines of desired replicas, reuses the other lines for new replicas, then adds or
/// removes lines at the end.
fn replace_replicas(
    text: &str,
    entry: &ServerEntry,
    lines: &[Word],
    wanted: &[Address],
) -> Result<Vec<TextEdit>, String> {
    let mut missing: Vec<Address> = Vec::new();
    for address in wanted {
        if !missing.contains(address) {
            missing.push(*address);
        }
    }
    let mut free = Vec::new();
    for line in lines {
        let (address, _) = split_bdrp_address(&line.text)?;
        let wanted = parse_address(address).and_then(|address| missing.iter().position(|other| *other == address));
        match wanted {
            Some(index) => drop(missing.remove(index)),
            None => free.push(line),
        }
    }
    let mut missing = missing.into_iter();
    let mut edits = Vec::new();
    for line in free {
        edits.push(match missing.next() {
            Some(address) => replace(line, address)?,
            None => remove(entry, line),
        });
    }
    let model = lines.last().or(entry.words.last()).filter(|_| missing.len() > 0);
    if let (Some(model), Some(last)) = (model, entry.words.last()) {
        let (_, weight) = split_bdrp_address(&model.text)?;
        let gap = gap(text, entry);
        let mut added = String::new();
        for address in missing {
            added.push_str(&gap);
            added.push_str(&bdrp_text(address, weight)?);
        }
        edits.push(TextEdit { bytes: last.bytes.end..last.bytes.end, text: added });
    }
    Ok(edits)
}

/// Removes a word and the space before it.
fn remove(entry: &ServerEntry, word: &Word) -> TextEdit {
    let before = entry
        .words
        .iter()
        .rev()
        .find(|other| other.bytes.end <= word.bytes.start)
        .map_or(word.bytes.start, |other| other.bytes.end);
    TextEdit::remove(before..word.bytes.end)
}

/// The text between the last two words: a line end with the indentation, or a space.
fn gap(text: &str, entry: &ServerEntry) -> String {
    let [.., before, last] = entry.words.as_slice() else {
        return " ".to_owned();
    };
    let between = &text[before.bytes.end..last.bytes.start];
    match between.rfind('\n') {
        None => " ".to_owned(),
        Some(end) => {
            let carriage_return = if between[..end].ends_with('\r') { "\r" } else { "" };
            format!("{carriage_return}{}", &between[end..])
        }
    }
}

/// Whether a server has the desired addresses after the edit.
pub(super) fn is_placed(before: &ProxyServer, after: &ProxyServer, wanted: &ServerAddresses, kind: ProxyKind) -> bool {
    let replicas = match (&wanted.replicas, kind) {
        (Some(wanted), ProxyKind::Bdrp) => {
            let sorted = |mut addresses: Vec<Address>| {
                addresses.sort_unstable();
                addresses
            };
            let mut wanted = sorted(wanted.clone());
            wanted.dedup();
            after.replicas.len() == wanted.len() && sorted(after.replica_addresses()) == wanted
        }
        _ => before.replicas == after.replicas,
    };
    replicas && after.primary() == Some(wanted.primary)
}
