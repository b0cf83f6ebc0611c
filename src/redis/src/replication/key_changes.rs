//! Determines how a command changes the TTL of keys and hash fields.

use bytes::Bytes;
use cfgserver_model::writes::CommandEffect;

/// The lifetime of a key or hash field after a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum KeyLifetime {
    Forever,
    /// Until this Unix time in milliseconds.
    Until(u64),
    /// Unknown: the TTL is relative to the command, or was taken from another key.
    Unclear,
    /// Deleted by a client.
    Deleted,
}

/// A key or hash field that a command modifies.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct KeyChange<'a> {
    pub(super) key: &'a [u8],
    pub(super) field: Option<&'a [u8]>,
    /// The new lifetime. `None` leaves the TTL unchanged; a new key then has none.
    pub(super) life: Option<KeyLifetime>,
}

/// Returns the keys that a command modifies, followed by the hash fields that it names.
pub(super) fn key_changes(words: &[Bytes]) -> Vec<KeyChange<'_>> {
    let CommandEffect::Write(keys) = CommandEffect::of(words) else {
        return Vec::new();
    };
    let name = words[0].to_ascii_uppercase();
    let (fields, of_fields) = fields(&name, words);
    let life = if fields.is_empty() { life(&name, words) } else { None };
    let is_renamed = name.starts_with(b"RENAME");
    let mut changes = Vec::with_capacity(keys.len() + fields.len());
    for (at, key) in keys.iter().enumerate() {
        changes.push(KeyChange {
            key,
            field: None,
            life: if is_renamed && at == 0 { Some(KeyLifetime::Deleted) } else { life },
        });
    }
    changes.extend(fields.into_iter().map(|field| KeyChange { key: &words[1], field: Some(field), life: of_fields }));
    changes
}

fn life(name: &[u8], words: &[Bytes]) -> Option<KeyLifetime> {
    match name {
        b"SET" => option(words.get(3..)),
        b"MSETEX" => option(number(words.get(1)).and_then(|keys| words.get(2 + 2 * keys as usize..))),
        b"PEXPIREAT" => Some(until(words.get(2), 1)),
        b"EXPIREAT" => Some(until(words.get(2), 1_000)),
        b"DEL" | b"UNLINK" | b"MOVE" => Some(KeyLifetime::Deleted),
        b"EXPIRE" | b"PEXPIRE" | b"SETEX" | b"PSETEX" | b"RESTORE" | b"COPY" | b"RENAME" | b"RENAMENX" | b"EVAL"
        | b"EVALSHA" | b"FCALL" => Some(KeyLifetime::Unclear),
        b"PERSIST" | b"GETSET" | b"SETNX" | b"MSET" | b"MSETNX" | b"BITOP" | b"SORT" => Some(KeyLifetime::Forever),
        _ if name.ends_with(b"STORE") => Some(KeyLifetime::Forever),
        _ => None,
    }
}

/// Returns the hash fields that a command names, and their new lifetime.
fn fields<'a>(name: &[u8], words: &'a [Bytes]) -> (Vec<&'a [u8]>, Option<KeyLifetime>) {
    let from = |first: usize, step: usize| -> Vec<&'a [u8]> {
        let words = words.iter().skip(first).step_by(step);
        words.map(|word| &**word).collect()
    };
    match name {
        b"HSET" | b"HMSET" | b"HSETNX" => return (from(2, 2), Some(KeyLifetime::Forever)),
        b"HDEL" => return (from(2, 1), Some(KeyLifetime::Deleted)),
        b"HINCRBY" | b"HINCRBYFLOAT" => return (from(2, 2), None),
        _ if !name.starts_with(b"H") => return (Vec::new(), None),
        _ => {}
    }
    let Some(place) = words.iter().position(|word| word.eq_ignore_ascii_case(b"FIELDS")) else {
        return (Vec::new(), None);
    };
    let (step, life) = match name {
        b"HSETEX" => (2, option(words.get(2..place))),
        b"HPEXPIREAT" => (1, Some(until(words.get(2), 1))),
        b"HEXPIREAT" => (1, Some(until(words.get(2), 1_000))),
        b"HPERSIST" => (1, Some(KeyLifetime::Forever)),
        b"HGETDEL" => (1, Some(KeyLifetime::Deleted)),
        _ => (1, Some(KeyLifetime::Unclear)),
    };
    (from(place + 2, step), life)
}

/// The time to live among the options of a command that writes a value.
fn option(options: Option<&[Bytes]>) -> Option<KeyLifetime> {
    let options = options.unwrap_or_default();
    for (at, word) in options.iter().enumerate() {
        match word.to_ascii_uppercase().as_slice() {
            b"PXAT" => return Some(until(options.get(at + 1), 1)),
            b"EXAT" => return Some(until(options.get(at + 1), 1_000)),
            b"PX" | b"EX" => return Some(KeyLifetime::Unclear),
            b"KEEPTTL" => return None,
            _ => {}
        }
    }
    Some(KeyLifetime::Forever)
}

fn until(time: Option<&Bytes>, unit_ms: u64) -> KeyLifetime {
    number(time).map_or(KeyLifetime::Unclear, |time| KeyLifetime::Until(time.saturating_mul(unit_ms)))
}

fn number(word: Option<&Bytes>) -> Option<u64> {
    std::str::from_utf8(word?).ok()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shown(command: &str) -> String {
        let words: Vec<Bytes> = command.split(' ').map(|word| Bytes::copy_from_slice(word.as_bytes())).collect();
        let text = String::from_utf8_lossy;
        let change = |change: KeyChange<'_>| {
            let field = change.field.map_or_else(String::new, |field| format!(".{}", text(field)));
            let life = change.life.map_or_else(String::new, |life| format!(" {life:?}"));
            format!("{}{field}{life}", text(change.key))
        };
        key_changes(&words).into_iter().map(change).collect::<Vec<_>>().join(", ")
    }

    #[test]
    fn a_command_says_how_long_its_keys_live() {
        for (command, expected) in [
            ("PING", ""),
            ("SET PXAT EXAT", "PXAT Forever"),
            ("SET a 1 PXAT 5", "a Until(5)"),
            ("set a 1 nx exat 5", "a Until(5000)"),
            ("SET a 1 PX 5", "a Unclear"),
            ("SET a 1 KEEPTTL", "a"),
            ("MSETEX 2 a 1 b 2 PXAT 5", "a Until(5), b Until(5)"),
            ("INCR a", "a"),
            ("PEXPIREAT a 5", "a Until(5)"),
            ("RENAME a b", "a Deleted, b Unclear"),
            ("SUNIONSTORE to a b", "to Forever"),
            ("HSET h f 1 g 2", "h, h.f Forever, h.g Forever"),
            ("HSETEX h PXAT 5 FIELDS 2 f 1 g 2", "h, h.f Until(5), h.g Until(5)"),
            ("HPEXPIREAT h 5 FIELDS 1 f", "h, h.f Until(5)"),
            ("HDEL h f g", "h, h.f Deleted, h.g Deleted"),
        ] {
            assert_eq!(shown(command), expected, "{command}");
        }
    }
}
