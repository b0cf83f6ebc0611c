//! Messages that relays and keepers publish on a primary. They change no data, and have a place in its replication stream.

use std::fmt::Write as _;

use bytes::Bytes;

pub const CHANNEL: &str = "cfgserver:joined";

/// What a keeper knows of a part of the stream that the stream itself does not show.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Note {
    /// It is about the bytes behind `from`, up to `to`.
    pub from: u64,
    pub to: u64,
    /// When the first and the last write among them arrived, by the wall clock.
    pub first_ms: u64,
    pub last_ms: u64,
    /// The last bytes of the deletions that were expiries, in order.
    pub expiries: Vec<u64>,
}

/// The scripts write some of these themselves, by their first letter.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Signal {
    Note(Note),
    /// The copies with this number were read here.
    Fence {
        relay: u64,
        number: u64,
    },
    /// A key is not as the other side has it: it lives here, or a command on it has failed.
    Differs(Bytes),
    /// A write of the follower has failed on the decider, so that a copy will undo it.
    Failed(Vec<Bytes>),
    /// No script may run the command with this name.
    Unfit(Bytes),
    /// The time that a command gave a key had passed.
    Gone(Bytes),
    /// The writes up to [`Signal::End`] count as those of a client. They lose against the writes of the decider behind the byte `basis`
    /// that are younger than `at_ms`.
    Own {
        basis: u64,
        at_ms: u64,
    },
    End,
    /// A deletion of a key that is not there, which Redis would not pass on.
    Deleted(Bytes),
    /// The rest of the batch is copies, and writes of this side that run again behind them.
    Copies,
}

impl Signal {
    pub fn parse(text: &Bytes) -> Option<Self> {
        let key = || text.slice(1..);
        let numbers = || -> Option<Vec<u64>> {
            let words = std::str::from_utf8(&text[1..]).ok()?.split(' ');
            words.map(|word| word.parse().ok()).collect()
        };
        Some(match text.first()? {
            b'x' => Self::Differs(key()),
            b'r' => Self::Failed(counted_words(key())?),
            b'u' => Self::Unfit(key()),
            b'g' => Self::Gone(key()),
            b'd' => Self::Deleted(key()),
            b'e' => Self::End,
            b'c' => Self::Copies,
            letter => match (letter, numbers()?.as_slice()) {
                (b'f', &[relay, number]) => Self::Fence { relay, number },
                (b'o', &[basis, at_ms]) => Self::Own { basis, at_ms },
                (b'n', &[from, to, first_ms, last_ms, ref behind @ ..]) => Self::Note(Note {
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
            Self::Unfit(name) => with_key(b"u", name),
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

    /// The command that publishes it.
    pub fn command(&self) -> Vec<Bytes> {
        vec![
            Bytes::from_static(b"PUBLISH"),
            Bytes::from_static(CHANNEL.as_bytes()),
            self.text(),
        ]
    }
}

/// Reads words that each have their length and a space before them.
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
        let failed = Signal::Failed(["HSET", "3 k", "", "v"].map(Bytes::from).into());
        assert_eq!(failed.text(), "r4 HSET3 3 k0 1 v");
        assert_eq!(Signal::parse(&failed.text()), Some(failed));
        for other in ["r", "r4 HSE", "r4 HSET3", "rx y"] {
            assert_eq!(Signal::parse(&other.into()), None, "{other}");
        }
    }
}
