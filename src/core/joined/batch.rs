//! What a relay sends to a primary, and the scripts that carry it out there.

use bytes::Bytes;

use super::mark::{Mark, Stamp};

/// Runs the steps of a [`Batch`].
pub const APPLY_SCRIPT: &str = include_str!("scripts/apply.lua");
/// Claims a side for a relay, and writes its first mark.
pub const CLAIM_SCRIPT: &str = include_str!("scripts/claim.lua");
/// Reads the keys of a [`Question`].
pub const COPY_SCRIPT: &str = include_str!("scripts/copy.lua");
/// Computes digests of keys, which are the same for equal values however Redis stores them.
pub const DIGEST_SCRIPT: &str = include_str!("scripts/digest.lua");
/// Names the commands that the user of an instance lacks for all this.
pub const PERMISSIONS_SCRIPT: &str = include_str!("scripts/permissions.lua");

/// A larger key is not copied by itself: `DUMP` and `RESTORE` would block both primaries.
pub const BIG_ELEMENTS: u64 = 10_000;
pub const BIG_BYTES: u64 = 1 << 20;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// A command. If it fails, its key differs.
    Run(Vec<Bytes>),
    /// The same for one that gives its key a time. If that has passed, the key is gone.
    RunTimed(Vec<Bytes>),
    /// The key has expired on the other side. If it lives here, it differs.
    Probe(Bytes),
    /// The key has expired on the decider, at this byte of its stream. It is given back if it has time left, and else deleted.
    Expire(Bytes, u64),
    /// The same where clients have written to it meanwhile: it is given back as it is, also if it is gone.
    GiveBack(Bytes, u64),
}

/// Steps that run in one transaction with their mark.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Batch {
    /// The stamp that the side must have.
    pub behind: Stamp,
    pub mark: Mark,
    pub steps: Vec<Step>,
}

/// Keys whose values the follower needs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Question {
    pub relay: u64,
    pub number: u64,
    pub keys: Vec<Bytes>,
    /// Big keys are copied too.
    pub takes_big: bool,
}

/// A key of the decider at a fence.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Value {
    Absent,
    /// `expires_ms` is 0 for a key without a time.
    Dump {
        dump: Bytes,
        expires_ms: u64,
    },
    Big {
        elements: u64,
        bytes: u64,
    },
}

impl Value {
    /// The command that makes a key equal to this.
    pub fn command(&self, key: &Bytes) -> Option<Vec<Bytes>> {
        let word = |text: &'static str| Bytes::from_static(text.as_bytes());
        match self {
            Self::Absent => Some(vec![word("DEL"), key.clone()]),
            Self::Dump { dump, expires_ms } => {
                let time = expires_ms.to_string().into();
                Some(vec![
                    word("RESTORE"),
                    key.clone(),
                    time,
                    dump.clone(),
                    word("REPLACE"),
                    word("ABSTTL"),
                ])
            }
            Self::Big { .. } => None,
        }
    }
}

impl Step {
    pub fn bytes(&self) -> usize {
        const EACH_WORD: usize = 8;
        match self {
            Self::Run(words) | Self::RunTimed(words) => words.iter().map(|word| word.len() + EACH_WORD).sum(),
            Self::Probe(key) | Self::Expire(key, _) | Self::GiveBack(key, _) => key.len() + 3 * EACH_WORD,
        }
    }
}

impl Batch {
    /// A batch that has been on its way for so long is refused: it would replace writes that are much younger than its own.
    pub fn limit_ms(&self) -> Option<u64> {
        let bytes: usize = self.steps.iter().map(Step::bytes).sum();
        // A megabyte takes a second on the slowest link.
        (bytes > 0).then_some(1_000 + bytes as u64 / 1_000)
    }

    /// The arguments of [`APPLY_SCRIPT`]. Behind `deadline_ms`, by the clock of the instance, the batch is refused; 0 is never.
    pub fn arguments(self, deadline_ms: u64) -> Vec<Bytes> {
        let number = |number: i64| Bytes::from(number.to_string());
        let mut all = vec![
            self.behind.to_string().into(),
            self.mark.text(),
            deadline_ms.to_string().into(),
        ];
        for step in self.steps {
            let (letter, key, basis) = match step {
                Step::Run(words) => {
                    all.extend(std::iter::once(number(words.len() as i64)).chain(words));
                    continue;
                }
                Step::RunTimed(words) => {
                    all.extend(std::iter::once(number(-(words.len() as i64))).chain(words));
                    continue;
                }
                Step::Probe(key) => ("p", key, 0),
                Step::Expire(key, basis) => ("e", key, basis),
                Step::GiveBack(key, basis) => ("g", key, basis),
            };
            all.extend([Bytes::from_static(letter.as_bytes()), key, basis.to_string().into()]);
        }
        all
    }
}
