//! Batches and copy requests that a relay sends to a primary, and the Lua scripts that execute
//! them.

use std::collections::BTreeMap;

use bytes::Bytes;
use cfgserver_model::resp::request;
use cfgserver_model::writes::{MemberType, is_replicated_hincrbyfloat};

use super::mark::{BatchStamp, RelayMark};
use super::signal::KeyExpiry;

/// Runs the steps of a [`Batch`].
pub const APPLY_SCRIPT: &str = include_str!("scripts/apply.lua");
/// Lua script that either claims a side for a relay, or writes the relay's first mark.
pub const CLAIM_SCRIPT: &str = include_str!("scripts/claim.lua");
/// Lua script that reads the values of the keys in a [`CopyRequest`].
pub const COPY_SCRIPT: &str =
    concat!("#!lua flags=allow-oom\n", include_str!("scripts/size.lua"), include_str!("scripts/copy.lua"));
/// Lua script that reads the members named in a [`CopyRequest`].
pub const MEMBERS_SCRIPT: &str = include_str!("scripts/members.lua");
/// Lua script that executes an [`ExpiryLookup`].
pub const LOOKUP_SCRIPT: &str = include_str!("scripts/lookup.lua");
/// Lua script that restores an evicted mark.
pub const RESTORE_MARK_SCRIPT: &str = include_str!("scripts/restore_mark.lua");
/// Lua script that counts big keys.
pub const COUNT_BIG_KEYS_SCRIPT: &str =
    concat!("#!lua flags=no-writes\n", include_str!("scripts/size.lua"), include_str!("scripts/big.lua"));
/// Lua script that computes key digests. Equal values have equal digests, whatever their internal
/// encoding.
pub const DIGEST_SCRIPT: &str = include_str!("scripts/digest.lua");
/// A key with more elements is not copied in one piece: `DUMP` and `RESTORE` would block both
/// primaries.
pub const BIG_ELEMENTS: u64 = 10_000;
/// A key with more bytes is not copied in one piece.
pub const BIG_BYTES: u64 = 1 << 20;

/// Returns the leading `EVAL` args for a script that takes the big-key thresholds. The caller
/// appends the keys.
pub fn script_with_limits(script: &str) -> Vec<Bytes> {
    request(["EVAL", script, "0", &BIG_ELEMENTS.to_string(), &BIG_BYTES.to_string()])
}

/// One operation of a batch, executed by the apply script.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BatchStep {
    /// Runs a command. If it fails, its key is reported as diverged.
    Run(Vec<Bytes>),
    /// Like `Run`, for a command that sets an expiry time. If that time has passed, the key is
    /// reported as gone.
    RunWithExpiry(Vec<Bytes>),
    /// Like `Run`, for a partial write to a key that has this expiry time on the other side. A key
    /// that the write creates inherits the time; if that has passed, the key is reported as gone
    /// instead. If the time is unknown, a missing key is reported as diverged.
    RunPartial(Vec<Bytes>, Option<KeyExpiry>),
    /// Like `Run`, for a `DEL` or a removal of members. Reports the expiry times of removed keys.
    RunRemoval(Vec<Bytes>),
    /// Checks a key that has expired on the other side. If it still exists here, it is reported as
    /// diverged.
    Probe(Bytes),
    /// Handles a key that expired on the decider at this stream offset. The key is sent back to the
    /// decider if it has TTL left, and reported as diverged if it has no TTL.
    Expire(Bytes, u64),
    /// Like `Expire`, for a key that clients have written meanwhile: it is sent back as it is.
    SendBack(Bytes, u64),
    /// Handles a key that the other side has evicted at this stream offset. If it is in use here and
    /// `may_return`, it is sent back. Otherwise it is deleted, unless it is a string that is in use or has room.
    Evict { key: Bytes, basis: u64, may_return: bool },
    /// Does for fields of the hash with this key what the other steps do for keys.
    Fields(FieldStep, Bytes, Vec<Bytes>),
}

/// What a [`BatchStep::Fields`] does with each field.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FieldStep {
    /// Follows a write of their expiry time: those that are missing are reported as gone.
    Check,
    Probe,
    Expire(u64),
    SendBack(u64),
}

/// A request to publish the expiry times of keys into the stream, appended to `prefix`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExpiryLookup {
    pub prefix: Bytes,
    pub keys: Vec<Bytes>,
}

/// Steps that run in one transaction with their mark.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Batch {
    /// The batch is applied only if the side's current mark has this stamp.
    pub expected_stamp: BatchStamp,
    pub mark: RelayMark,
    pub steps: Vec<BatchStep>,
}

/// A request to read keys on the decider, so that their values can be copied to the follower.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CopyRequest {
    pub relay: u64,
    pub number: u64,
    pub keys: Vec<Bytes>,
    /// Whether big keys are copied too.
    pub includes_big: bool,
    /// If set, only these members of the single key are read, which must have this type.
    pub members: Option<(MemberType, Vec<Bytes>)>,
}

/// The value of a hash field, the score of a sorted set's member, or nothing for a set's member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberValue {
    pub value: Bytes,
    pub expiry: KeyExpiry,
}

/// The value of a key on the decider, read at a fence in its stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KeyDump {
    Absent,
    /// The `DUMP` payload. `expires_ms` is 0 for a key without an expiry time.
    Dump {
        dump: Bytes,
        expires_ms: u64,
    },
    Big {
        elements: u64,
        bytes: u64,
        /// The type of a key whose members can be copied separately.
        kind: Option<MemberType>,
    },
    /// The requested members in their order, and the key's expiry time.
    Members(Vec<Option<MemberValue>>, KeyExpiry),
}

/// The types whose members can be copied separately, with their names in Redis and the commands
/// that scan them.
pub const MEMBER_TYPES: [(MemberType, &str, &str); 3] =
    [(MemberType::Hash, "hash", "HSCAN"), (MemberType::Set, "set", "SSCAN"), (MemberType::SortedSet, "zset", "ZSCAN")];

impl KeyDump {
    /// Returns the `DEL` or `RESTORE` command that gives `key` this value. `None` for a big key.
    pub fn command(&self, key: &Bytes) -> Option<Vec<Bytes>> {
        let word = |text: &'static str| Bytes::from_static(text.as_bytes());
        match self {
            Self::Absent => Some(vec![word("DEL"), key.clone()]),
            Self::Dump { dump, expires_ms } => {
                let time = expires_ms.to_string().into();
                Some(vec![word("RESTORE"), key.clone(), time, dump.clone(), word("REPLACE"), word("ABSTTL")])
            }
            Self::Big { .. } | Self::Members(..) => None,
        }
    }
}

impl BatchStep {
    /// Returns the approximate size of the step on the wire.
    pub fn bytes(&self) -> usize {
        const EACH_WORD: usize = 8;
        let size = |words: &[Bytes]| words.iter().map(|word| word.len() + EACH_WORD).sum::<usize>();
        match self {
            Self::Run(words) | Self::RunWithExpiry(words) | Self::RunRemoval(words) => size(words),
            Self::RunPartial(words, _) => size(words) + 3 * EACH_WORD,
            Self::Probe(key) | Self::Expire(key, _) | Self::SendBack(key, _) | Self::Evict { key, .. } => {
                key.len() + 3 * EACH_WORD
            }
            Self::Fields(_, key, fields) => key.len() + 3 * EACH_WORD + size(fields),
        }
    }

    /// Appends the step's args, except the command name, to the script arguments.
    fn put(self, arguments: &mut Vec<Bytes>) -> StepShape {
        let with_basis = |key, basis: u64| vec![Bytes::new(), key, basis.to_string().into()];
        let mut last = None;
        let (way, words) = match self {
            Self::Run(words) => ("run", words),
            Self::RunWithExpiry(words) => ("timed", words),
            Self::RunPartial(words, expiry) => {
                last = Some(expiry.map_or(0, |expiry| expiry.0).to_string().into());
                ("partial", words)
            }
            Self::RunRemoval(words) => ("removal", words),
            Self::Probe(key) => ("probe", vec![Bytes::new(), key]),
            Self::Expire(key, basis) => ("expire", with_basis(key, basis)),
            Self::SendBack(key, basis) => ("give back", with_basis(key, basis)),
            Self::Evict { key, basis, may_return } => {
                (if may_return { "evict" } else { "drop" }, with_basis(key, basis))
            }
            Self::Fields(step, key, fields) => {
                let (way, basis) = match step {
                    FieldStep::Check => ("check fields", 0),
                    FieldStep::Probe => ("probe fields", 0),
                    FieldStep::Expire(basis) => ("expire fields", basis),
                    FieldStep::SendBack(basis) => ("give back fields", basis),
                };
                (way, [with_basis(key, basis), fields].concat())
            }
        };
        let is_float = is_replicated_hincrbyfloat(&words);
        let mut rest = words.into_iter();
        let (name, words) = (rest.next().unwrap_or_default(), rest.len());
        arguments.extend(rest.chain(last));
        StepShape { words, name, way, is_float }
    }
}

impl Batch {
    /// Returns how long the batch may be in transit before it is refused: a late batch would
    /// overwrite much newer writes. `None` for an empty batch.
    pub fn timeout_ms(&self) -> Option<u64> {
        let bytes: usize = self.steps.iter().map(BatchStep::bytes).sum();
        // Allow one more second per megabyte, the speed assumed for the slowest link.
        (bytes > 0).then_some(1_000 + bytes as u64 / 1_000)
    }

    /// Returns the arguments for [`APPLY_SCRIPT`]. The script refuses the batch after `deadline_ms`
    /// on the instance's clock; 0 means no deadline.
    ///
    /// Each argument costs the instance time, so steps of the same shape share one description. A
    /// JSON argument lists the shapes, each with the position of its first args, and then the shape
    /// number of each step.
    pub fn arguments(self, deadline_ms: u64) -> Vec<Bytes> {
        let mut all = vec![
            self.expected_stamp.to_string().into(),
            self.mark.text(),
            deadline_ms.to_string().into(),
            Bytes::new(),
        ];
        let (mut numbers, mut forms, mut steps) = (BTreeMap::new(), Vec::new(), Vec::with_capacity(self.steps.len()));
        for step in self.steps {
            let place = all.len() + 1;
            let form = step.put(&mut all);
            steps.push(*numbers.entry(form).or_insert_with_key(|form: &StepShape| {
                forms.push((
                    form.way,
                    String::from_utf8_lossy(&form.name).into_owned(),
                    form.words,
                    place,
                    u8::from(form.is_float),
                ));
                forms.len()
            }));
        }
        all[3] = serde_json::to_vec(&(forms, steps)).unwrap_or_default().into();
        all
    }
}

/// The shape of a step: command name, argument count, and how the script executes it.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct StepShape {
    /// Number of args after the command name.
    words: usize,
    name: Bytes,
    way: &'static str,
    /// Whether this is a replicated `HINCRBYFLOAT`, which an older release can run as `HSET`.
    is_float: bool,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn steps_of_one_form_name_it_once() {
        let words = |text: &'static str| Vec::from_iter(text.split(' ').map(Bytes::from));
        let steps = vec![
            BatchStep::Run(words("SET a 1")),
            BatchStep::RunWithExpiry(words("SET b 2 PXAT 5")),
            BatchStep::Expire("c".into(), 70),
            BatchStep::Run(words("SET d 3")),
            BatchStep::RunPartial(words("INCR n"), Some(KeyExpiry(9))),
            BatchStep::Run(words("HSETEX e KEEPTTL FIELDS 1 f 1.5")),
        ];
        let (behind, mark) = Default::default();
        let arguments = Batch { expected_stamp: behind, mark, steps }.arguments(0);
        let forms = r#"["run","SET",2,5,0],["timed","SET",4,7,0],["expire","",2,11,0],["partial","INCR",1,15,0],["run","HSETEX",6,17,1]"#;
        assert_eq!(arguments[3], format!("[[{forms}],[1,2,3,1,4,5]]"));
        assert_eq!(arguments[4..], words("a 1 b 2 PXAT 5 c 70 d 3 n 9 e KEEPTTL FIELDS 1 f 1.5"));
    }
}
