//! The pipeline of requests that carries out an order, and the interpretation of its replies.
//! `order_requests` builds the pipeline for each order.

use bytes::Bytes;
use cfgserver_model::replies::{is_oom_error, with_rename_hint};
use cfgserver_redis::{RedisReply, request};

/// Result of the requests of an order.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum OrderPipelineOutcome {
    /// The order was carried out.
    Done,
    /// The instance rejected the order, with this error text.
    Refused(String),
    /// `CONFIG REWRITE` failed with this error text.
    Unsaved(String),
    /// Nothing was executed, because the instance rejects a non-essential part of the transaction.
    Retry {
        /// The order without the rejected parts.
        pipeline: OrderPipeline,
        /// The rejected parts, with their error texts.
        rejected: String,
    },
}

/// The requests that carry out one order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct OrderPipeline {
    /// The requests; the last one is INFO.
    pub(super) requests: Vec<Vec<Bytes>>,
    /// Index of the request whose reply determines the outcome. `None` if errors are expected
    /// because there may be nothing to undo; only INFO then shows the effect.
    decisive: Option<usize>,
    /// The first request is MULTI, and the last one before INFO is EXEC.
    is_transaction: bool,
    /// A failure of `CONFIG REWRITE` is the outcome.
    reports_unsaved: bool,
}

impl OrderPipeline {
    /// Builds the pipeline, wrapping the parts in a transaction if there is more than one.
    pub(super) fn new(mut parts: Vec<Vec<Bytes>>, decisive: usize) -> Self {
        if parts.len() == 1 {
            return Self::one_by_one(parts, Some(decisive));
        }
        parts.insert(0, request(["MULTI"]));
        parts.extend([request(["EXEC"]), request(["INFO"])]);
        Self { requests: parts, decisive: Some(decisive + 1), is_transaction: true, reports_unsaved: false }
    }

    pub(super) fn one_by_one(mut parts: Vec<Vec<Bytes>>, decisive: Option<usize>) -> Self {
        parts.push(request(["INFO"]));
        Self { requests: parts, decisive, is_transaction: false, reports_unsaved: false }
    }

    pub(super) fn reporting_unsaved(self) -> Self {
        Self { reports_unsaved: true, ..self }
    }

    /// The outcome, from the replies without that of INFO.
    pub(super) fn outcome(&self, answers: &[RedisReply]) -> OrderPipelineOutcome {
        let Some(decisive) = self.decisive else {
            return OrderPipelineOutcome::Done;
        };
        let Some(answer) = answers.get(decisive) else {
            return OrderPipelineOutcome::Refused("reply missing".to_owned());
        };
        if self.reports_unsaved
            && let Some(Err(text)) = self.rewrite_result(answers)
        {
            return OrderPipelineOutcome::Unsaved(text);
        }
        match answers {
            // MULTI was refused: the requests were executed one by one.
            [RedisReply::Error(_), ..] if self.is_transaction => verdict(answer),
            [.., RedisReply::Array(results)] if self.is_transaction => match results.get(decisive - 1) {
                Some(result) => verdict(result),
                None => OrderPipelineOutcome::Refused("transaction without results".to_owned()),
            },
            // If the decisive command itself was refused, a retry without the other parts would not help.
            _ if is_refusal(answer) || !self.is_transaction => verdict(answer),
            _ => self.retry(decisive, answers),
        }
    }

    /// Returns how the order's `CONFIG REWRITE` has ended; `None` if it has none, or that was neither executed nor refused.
    pub(super) fn rewrite_result(&self, answers: &[RedisReply]) -> Option<Result<(), String>> {
        let rewrite = request(["CONFIG", "REWRITE"]);
        let at = self.requests.iter().position(|request| *request == rewrite)?;
        let reply = match answers {
            // The results of a transaction do not include MULTI.
            [.., RedisReply::Array(results)] if self.is_transaction => results.get(at - 1)?,
            _ => answers.get(at)?,
        };
        match reply {
            RedisReply::Error(text) if is_refusal(reply) => Some(Err(text.to_string())),
            _ if *reply == RedisReply::OK => Some(Ok(())),
            _ => None,
        }
    }

    /// Rebuilds the order without the rejected parts, which made Redis discard the whole
    /// transaction. Only those are dropped: for example, `CLIENT KILL` must remain when `CONFIG
    /// REWRITE` is rejected, or clients stay connected to the old primary.
    ///
    /// An instance that is out of memory gets the order without a transaction. All parts arrive in
    /// one piece, so Redis executes them in order and serves no other client in between: writes
    /// released by `FAILOVER ABORT` wait until it is a replica.
    fn retry(&self, decisive: usize, answers: &[RedisReply]) -> OrderPipelineOutcome {
        let last = self.requests.len() - 2;
        let (mut parts, mut refused, mut new_decisive) = (Vec::new(), Vec::new(), 0);
        for (at, (part, answer)) in self.requests.iter().zip(answers).enumerate().take(last).skip(1) {
            if at == decisive {
                new_decisive = parts.len();
            }
            match answer {
                RedisReply::Error(text) if is_refusal(answer) => {
                    refused.push(format!("{}: {}", shown(part), with_rename_hint(text)));
                }
                _ => parts.push(part.clone()),
            }
        }
        let requests = if answers.iter().any(is_oom_error) {
            refused.push("MULTI: out of memory".to_owned());
            Self::one_by_one(parts, Some(new_decisive))
        } else if refused.is_empty() {
            // EXEC itself was refused. The transaction may still be open.
            if let Some(RedisReply::Error(text)) = answers.get(last) {
                refused.push(format!("EXEC: {}", with_rename_hint(text)));
            }
            parts.insert(0, request(["DISCARD"]));
            Self::one_by_one(parts, Some(new_decisive + 1))
        } else {
            Self::new(parts, new_decisive)
        };
        let refused = refused.join("; ");
        OrderPipelineOutcome::Retry {
            pipeline: Self { reports_unsaved: self.reports_unsaved, ..requests },
            rejected: refused,
        }
    }
}

/// Whether the instance rejected the command itself, rather than being out of memory.
fn is_refusal(answer: &RedisReply) -> bool {
    matches!(answer, RedisReply::Error(_)) && !is_oom_error(answer)
}

pub(super) fn shown(request: &[Bytes]) -> String {
    let words: Vec<_> = request.iter().map(|word| String::from_utf8_lossy(word)).collect();
    words.join(" ")
}

fn verdict(answer: &RedisReply) -> OrderPipelineOutcome {
    match answer {
        RedisReply::Error(text) => OrderPipelineOutcome::Refused(with_rename_hint(text).into_owned()),
        RedisReply::Simple(text) if text == "QUEUED" => {
            OrderPipelineOutcome::Refused("a transaction cannot be ended".to_owned())
        }
        _ => OrderPipelineOutcome::Done,
    }
}
