//! The mark: a key on each side that says how much of the other side's writes is in these data. It changes in the same transaction as
//! the data, so that it is right after every crash and failover.

use std::fmt;

use bytes::Bytes;

/// The name of a mark is this and the name of the other group: data that were copied from that group have no valid one.
pub const MARK_PREFIX: &str = "cfgserver:from:";
/// The set with the names of unsettled keys, on the follower.
pub const UNSETTLED: &str = "cfgserver:unsettled";

const FORMAT: &str = "1";

/// Whether a key belongs to the relay, and so to one side only.
pub fn is_own_key(key: &[u8]) -> bool {
    key.starts_with(MARK_PREFIX.as_bytes()) || key == UNSETTLED.as_bytes()
}

/// The first word of a mark. A batch is applied only behind the one that its relay wrote last.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Stamp {
    /// A random number for each start of a relay.
    pub relay: u64,
    /// 0 when the relay has only claimed the side, 1 for its first mark.
    pub batch: u64,
}

/// Whether a follower still lacks keys of the decider.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Filling {
    #[default]
    No,
    /// All keys are copied. The decider has every write that the follower still knows of.
    Yes,
    /// The same, but the follower may have writes that are nowhere else: its values are saved where they differ.
    Saving,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Mark {
    pub stamp: Stamp,
    /// The joining, or the last order to fill, that the mark belongs to. Marks from before that are void.
    pub epoch: u64,
    /// Rises when the other side becomes the decider. The mark with the higher one is right about that.
    pub term: u64,
    pub decides: bool,
    /// Rises when a filling begins, at least to the time in milliseconds. A follower with a lower one than its decider has missed that beginning.
    pub fills: u64,
    pub filling: Filling,
    /// The replication id of the other side.
    pub id: String,
    /// The writes of the other side are applied up to this byte of its stream.
    pub applied: u64,
    /// Conflicts of those up to this byte are known, and their keys are named in [`UNSETTLED`].
    pub judged: u64,
    /// The other side is known to have this side's own stream up to this byte.
    pub confirmed: u64,
}

impl fmt::Display for Stamp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:x}:{}", self.relay, self.batch)
    }
}

impl fmt::Display for Mark {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let role = match (self.decides, self.filling) {
            (true, _) => "decides",
            (false, Filling::No) => "follows",
            (false, Filling::Yes) => "fills",
            (false, Filling::Saving) => "saves",
        };
        let Self {
            stamp,
            epoch,
            term,
            fills,
            id,
            applied,
            judged,
            confirmed,
            ..
        } = self;
        write!(
            f,
            "{stamp} {FORMAT} {role} {epoch} {term} {fills} {id} {applied} {judged} {confirmed}"
        )
    }
}

impl Mark {
    pub fn parse(text: &[u8]) -> Option<Self> {
        let mut words = std::str::from_utf8(text).ok()?.split(' ');
        let (relay, batch) = words.next()?.split_once(':')?;
        let stamp = Stamp {
            relay: u64::from_str_radix(relay, 16).ok()?,
            batch: batch.parse().ok()?,
        };
        let (decides, filling) = match (words.next()?, words.next()?) {
            (FORMAT, "decides") => (true, Filling::No),
            (FORMAT, "follows") => (false, Filling::No),
            (FORMAT, "fills") => (false, Filling::Yes),
            (FORMAT, "saves") => (false, Filling::Saving),
            _ => return None,
        };
        let number = |word: Option<&str>| word?.parse().ok();
        Some(Self {
            stamp,
            decides,
            filling,
            epoch: number(words.next())?,
            term: number(words.next())?,
            fills: number(words.next())?,
            id: words.next()?.to_owned(),
            applied: number(words.next())?,
            judged: number(words.next())?,
            confirmed: number(words.next())?,
        })
    }

    pub fn text(&self) -> Bytes {
        self.to_string().into()
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    /// Marks stay in Redis through upgrades.
    #[test]
    fn the_text_of_a_mark_is_fixed() {
        let text = "1f:7 1 saves 40 2 3 a09f52 900 800 70";
        let mark = Mark::parse(text.as_bytes()).unwrap();
        assert_eq!(
            (mark.stamp, mark.filling),
            (Stamp { relay: 31, batch: 7 }, Filling::Saving)
        );
        assert_eq!([mark.epoch, mark.term, mark.fills], [40, 2, 3]);
        assert_eq!([mark.applied, mark.judged, mark.confirmed], [900, 800, 70]);
        assert_eq!(mark.text(), text);
        for other in ["", "1f:7", &text.replace(" 1 ", " 2 "), &text.replace(" 70", "")] {
            assert_eq!(Mark::parse(other.as_bytes()), None, "{other}");
        }
    }
}
