//! In-band messages that relays and keepers publish on a primary. They change no data, but have an
//! offset in its replication stream.

use std::fmt::Write as _;

use bytes::Bytes;

/// The Pub/Sub channel on which signals are published.
pub const SIGNAL_CHANNEL: &str = "cfgserver:joined";

/// A keeper's metadata for a range of the stream: when its writes arrived, and which deletions were
/// expiries.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StreamNote {
    /// The note covers the offsets after `from`, up to and including `to`.
    pub from: u64,
    pub to: u64,
    /// Wall-clock arrival time of the first write in the range. `last_ms` is that of the last
    /// write.
    pub first_ms: u64,
    pub last_ms: u64,
    /// End offsets of the deletions that were expiries, in ascending order.
    pub expiries: Vec<u64>,
}

/// An in-band message in a replication stream. Its first letter encodes the variant; the Lua
/// scripts publish some variants themselves.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RelaySignal {
    Note(StreamNote),
    /// The values of copy request `number` were read at this point of the stream.
    Fence {
        relay: u64,
        number: u64,
    },
    /// A key has diverged from the other side: it is still live here, or a command on it failed.
    Differs(Bytes),
    /// A write of the follower failed on the decider, so a copy will undo it.
    Failed(Vec<Bytes>),
    /// The command with this name is not allowed in scripts.
    Unsupported(Bytes),
    /// The expiry time that a command set on this key had already passed.
    Gone(Bytes),
    /// The writes up to [`RelaySignal::End`] count as client writes. They lose against decider writes
    /// after offset `basis` that are newer than `at_ms`.
    Own {
        basis: u64,
        at_ms: u64,
    },
    End,
    /// A deletion of a key that does not exist, which Redis would not replicate.
    Deleted(Bytes),
    /// The rest of the batch consists of key copies, and of this side's writes replayed after them.
    Copies,
}

impl RelaySignal {
    pub fn parse(text: &Bytes) -> Option<Self> {
        let key = || text.slice(1..);
        let numbers = || -> Option<Vec<u64>> {
            let words = std::str::from_utf8(&text[1..]).ok()?.split(' ');
            words.map(|word| word.parse().ok()).collect()
        };
        Some(match text.first()? {
            b'x' => Self::Differs(key()),
            b'r' => Self::Failed(counted_words(key())?),
            b'u' => Self::Unsupported(key()),
            b'g' => Self::Gone(key()),
            b'd' => Self::Deleted(key()),
            b'e' => Self::End,
            b'c' => Self::Copies,
            letter => match (letter, numbers()?.as_slice()) {
                (b'f', &[relay, number]) => Self::Fence { relay, number },
                (b'o', &[basis, at_ms]) => Self::Own { basis, at_ms },
                (b'n', &[from, to, first_ms, last_ms, ref behind @ ..]) => Self::Note(StreamNote {
                    from,
                    to,
                    first_ms,
                    last_ms,
                    expiries: behind.iter().map(|bytes| from.saturating_add(*bytes)).collect(),
                }),
                _ => return None,
            },
        })
    }

    pub fn text(&self) -> Bytes {
        let with_key = |letter: &[u8], key: &[u8]| [letter, key].concat().into();
        match self {
            Self::Differs(key) => with_key(b"x", key),
            Self::Failed(words) => {
                let counted = |word: &Bytes| [format!("{} ", word.len()).as_bytes(), word].concat();
                with_key(b"r", &Vec::from_iter(words.iter().flat_map(counted)))
            }
            Self::Unsupported(name) => with_key(b"u", name),
            Self::Gone(key) => with_key(b"g", key),
            Self::Deleted(key) => with_key(b"d", key),
            Self::End => Bytes::from_static(b"e"),
            Self::Copies => Bytes::from_static(b"c"),
            Self::Fence { relay, number } => format!("f{relay} {number}").into(),
            Self::Own { basis, at_ms } => format!("o{basis} {at_ms}").into(),
            Self::Note(note) => {
                let mut text = format!("n{} {} {} {}", note.from, note.to, note.first_ms, note.last_ms);
                for end in &note.expiries {
                    _ = write!(text, " {}", end - note.from);
                }
                text.into()
            }
        }
    }

    /// Returns the `PUBLISH` command that sends this signal.
    pub fn command(&self) -> Vec<Bytes> {
        vec![
            Bytes::from_static(b"PUBLISH"),
            Bytes::from_static(SIGNAL_CHANNEL.as_bytes()),
            self.text(),
        ]
    }
}

/// Parses args that are each prefixed with their length and a space.
fn counted_words(mut text: Bytes) -> Option<Vec<Bytes>> {
    let mut words = Vec::new();
    while words.is_empty() || !text.is_empty() {
        let digits = text.split_to(text.iter().position(|byte| *byte == b' ')? + 1);
        let length: usize = std::str::from_utf8(&digits).ok()?.trim_end().parse().ok()?;
        words.push((length <= text.len()).then(|| text.split_to(length))?);
    }
    Some(words)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_write_keeps_its_words() {
        let failed = RelaySignal::Failed(["HSET", "3 k", "", "v"].map(Bytes::from).into());
        assert_eq!(failed.text(), "r4 HSET3 3 k0 1 v");
        assert_eq!(RelaySignal::parse(&failed.text()), Some(failed));
        for other in ["r", "r4 HSE", "r4 HSET3", "rx y"] {
            assert_eq!(RelaySignal::parse(&other.into()), None, "{other}");
        }
    }
}
