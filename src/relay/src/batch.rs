//! What a relay sends to a primary, and the scripts that carry it out there.

use std::collections::BTreeMap;

use bytes::Bytes;
use cfgserver_model::resp::request;
use cfgserver_model::writes::is_float_field;

use super::mark::{Mark, Stamp};

/// Runs the steps of a [`Batch`].
pub const APPLY_SCRIPT: &str = include_str!("scripts/apply.lua");
/// Claims a side for a relay, and writes its first mark.
pub const CLAIM_SCRIPT: &str = include_str!("scripts/claim.lua");
/// Reads the keys of a [`Question`].
pub const COPY_SCRIPT: &str = concat!(
    "#!lua flags=allow-oom\n",
    include_str!("scripts/size.lua"),
    include_str!("scripts/copy.lua")
);
/// Counts big keys.
pub const BIG_SCRIPT: &str = concat!(
    "#!lua flags=no-writes\n",
    include_str!("scripts/size.lua"),
    include_str!("scripts/big.lua")
);
/// Computes digests of keys, which are the same for equal values however Redis stores them.
pub const DIGEST_SCRIPT: &str = include_str!("scripts/digest.lua");
/// Names the commands that the user of an instance lacks for all this.
pub const PERMISSIONS_SCRIPT: &str = include_str!("scripts/permissions.lua");

/// A larger key is not copied by itself: `DUMP` and `RESTORE` would block both primaries.
pub const BIG_ELEMENTS: u64 = 10_000;
pub const BIG_BYTES: u64 = 1 << 20;

/// The first words of a request for a script that is told which keys are big. The keys follow.
pub fn script_with_limits(script: &str) -> Vec<Bytes> {
    request(["EVAL", script, "0", &BIG_ELEMENTS.to_string(), &BIG_BYTES.to_string()])
}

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

    /// Adds its words to the arguments of the script, but for the name of a command.
    fn put(self, arguments: &mut Vec<Bytes>) -> Form {
        let with_basis = |key, basis: u64| vec![Bytes::new(), key, basis.to_string().into()];
        let (way, words) = match self {
            Self::Run(words) if is_float_field(&words) => ("field", words),
            Self::Run(words) => ("run", words),
            Self::RunTimed(words) => ("timed", words),
            Self::Probe(key) => ("probe", vec![Bytes::new(), key]),
            Self::Expire(key, basis) => ("expire", with_basis(key, basis)),
            Self::GiveBack(key, basis) => ("give back", with_basis(key, basis)),
        };
        let mut rest = words.into_iter();
        let (name, words) = (rest.next().unwrap_or_default(), rest.len());
        arguments.extend(rest);
        Form { words, name, way }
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
    ///
    /// Each argument costs the instance time. So steps of one form name it once, in a JSON text: the forms, each with the
    /// place of its first words among the arguments, and the number of the form of each step.
    pub fn arguments(self, deadline_ms: u64) -> Vec<Bytes> {
        let mut all = vec![
            self.behind.to_string().into(),
            self.mark.text(),
            deadline_ms.to_string().into(),
            Bytes::new(),
        ];
        let (mut numbers, mut forms, mut steps) = (BTreeMap::new(), Vec::new(), Vec::with_capacity(self.steps.len()));
        for step in self.steps {
            let place = all.len() + 1;
            let form = step.put(&mut all);
            steps.push(*numbers.entry(form).or_insert_with_key(|form: &Form| {
                forms.push((
                    form.way,
                    String::from_utf8_lossy(&form.name).into_owned(),
                    form.words,
                    place,
                ));
                forms.len()
            }));
        }
        all[3] = serde_json::to_vec(&(forms, steps)).unwrap_or_default().into();
        all
    }
}

/// How the script carries out a step.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Form {
    /// The words behind the name.
    words: usize,
    name: Bytes,
    way: &'static str,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn steps_of_one_form_name_it_once() {
        let words = |text: &'static str| Vec::from_iter(text.split(' ').map(Bytes::from));
        let steps = vec![
            Step::Run(words("SET a 1")),
            Step::RunTimed(words("SET b 2 PXAT 5")),
            Step::Expire("c".into(), 70),
            Step::Run(words("SET d 3")),
            Step::Run(words("HSETEX e KEEPTTL FIELDS 1 f 1.5")),
        ];
        let (behind, mark) = Default::default();
        let arguments = Batch { behind, mark, steps }.arguments(0);
        let forms = r#"["run","SET",2,5],["timed","SET",4,7],["expire","",2,11],["field","HSETEX",6,15]"#;
        assert_eq!(arguments[3], format!("[[{forms}],[1,2,3,1,4]]"));
        assert_eq!(
            arguments[4..],
            words("a 1 b 2 PXAT 5 c 70 d 3 e KEEPTTL FIELDS 1 f 1.5")
        );
    }
}
