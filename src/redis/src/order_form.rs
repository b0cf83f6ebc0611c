//! The pipeline of requests that carries out an order, and the interpretation of its replies.
//! `order_requests` builds the pipeline for each order.

use bytes::Bytes;
use cfgserver_failover::detection::{explained, says_out_of_memory};

use crate::Answer;
use crate::link::request;

/// Result of the requests of an order.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Reading {
    /// The order was carried out.
    Done,
    /// The instance rejected the order, with this error text.
    Refused(String),
    /// Nothing was executed, because the instance rejects a non-essential part of the transaction.
    Again {
        /// The order without the rejected parts.
        form: Form,
        /// The rejected parts, with their error texts.
        without: String,
    },
}

/// The requests that carry out one order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Form {
    /// The requests; the last one is INFO.
    pub(super) requests: Vec<Vec<Bytes>>,
    /// Index of the request whose reply determines the outcome. `None` if errors are expected
    /// because there may be nothing to undo; only INFO then shows the effect.
    decisive: Option<usize>,
    /// The first request is MULTI, and the last one before INFO is EXEC.
    is_transaction: bool,
}

impl Form {
    /// Builds the pipeline, wrapping the parts in a transaction if there is more than one.
    pub(super) fn new(mut parts: Vec<Vec<Bytes>>, decisive: usize) -> Self {
        if parts.len() == 1 {
            return Self::one_by_one(parts, Some(decisive));
        }
        parts.insert(0, request(["MULTI"]));
        parts.extend([request(["EXEC"]), request(["INFO"])]);
        Self {
            requests: parts,
            decisive: Some(decisive + 1),
            is_transaction: true,
        }
    }

    pub(super) fn one_by_one(mut parts: Vec<Vec<Bytes>>, decisive: Option<usize>) -> Self {
        parts.push(request(["INFO"]));
        Self {
            requests: parts,
            decisive,
            is_transaction: false,
        }
    }

    /// The outcome, from the replies without that of INFO.
    pub(super) fn read(&self, answers: &[Answer]) -> Reading {
        let Some(decisive) = self.decisive else {
            return Reading::Done;
        };
        let Some(answer) = answers.get(decisive) else {
            return Reading::Refused("reply missing".to_owned());
        };
        match answers {
            // MULTI was refused: the requests were executed one by one.
            [Answer::Error(_), ..] if self.is_transaction => verdict(answer),
            [.., Answer::Array(results)] if self.is_transaction => match results.get(decisive - 1) {
                Some(result) => verdict(result),
                None => Reading::Refused("transaction without results".to_owned()),
            },
            // The command itself was refused: leaving the other parts out would not help.
            _ if is_refusal(answer) || !self.is_transaction => verdict(answer),
            _ => self.retry(decisive, answers),
        }
    }

    /// Rebuilds the order without the rejected parts, which made Redis discard the whole
    /// transaction. Only those are dropped: for example, `CLIENT KILL` must remain when `CONFIG
    /// REWRITE` is rejected, or clients stay connected to the old primary.
    ///
    /// An instance that is out of memory gets the order without a transaction. All parts arrive in
    /// one piece, so Redis executes them in order and serves no other client in between: writes
    /// released by `FAILOVER ABORT` wait until it is a replica.
    fn retry(&self, decisive: usize, answers: &[Answer]) -> Reading {
        let last = self.requests.len() - 2;
        let (mut parts, mut refused, mut new_decisive) = (Vec::new(), Vec::new(), 0);
        for (at, (part, answer)) in self.requests.iter().zip(answers).enumerate().take(last).skip(1) {
            if at == decisive {
                new_decisive = parts.len();
            }
            match answer {
                Answer::Error(text) if is_refusal(answer) => {
                    refused.push(format!("{}: {}", shown(part), explained(text)));
                }
                _ => parts.push(part.clone()),
            }
        }
        let requests = if answers.iter().any(says_out_of_memory) {
            refused.push("MULTI: out of memory".to_owned());
            Self::one_by_one(parts, Some(new_decisive))
        } else if refused.is_empty() {
            // EXEC itself was refused. The transaction may still be open.
            if let Some(Answer::Error(text)) = answers.get(last) {
                refused.push(format!("EXEC: {}", explained(text)));
            }
            parts.insert(0, request(["DISCARD"]));
            Self::one_by_one(parts, Some(new_decisive + 1))
        } else {
            Self::new(parts, new_decisive)
        };
        let refused = refused.join("; ");
        Reading::Again {
            form: requests,
            without: refused,
        }
    }
}

/// Whether the instance rejected the command itself, rather than being out of memory.
fn is_refusal(answer: &Answer) -> bool {
    matches!(answer, Answer::Error(_)) && !says_out_of_memory(answer)
}

pub(super) fn shown(request: &[Bytes]) -> String {
    let words: Vec<_> = request.iter().map(|word| String::from_utf8_lossy(word)).collect();
    words.join(" ")
}

fn verdict(answer: &Answer) -> Reading {
    match answer {
        Answer::Error(text) => Reading::Refused(explained(text).into_owned()),
        Answer::Simple(text) if text == "QUEUED" => Reading::Refused("a transaction cannot be ended".to_owned()),
        _ => Reading::Done,
    }
}
