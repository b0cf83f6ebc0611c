//! Questions and orders about slots. There are thousands of them, so their connections are kept.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use cfgserver_failover::detection::explained;
use cfgserver_model::resp::Reply;
use cfgserver_model::{Address, GroupConfig, InstanceLogin, Term};

use crate::conversations::standing::open_beside;
use crate::conversations::{
    ASK_LIMIT, Fence, InstanceConnection, LeaderContext, OrderError, QuestionConnection, Request,
};

/// So many questions go in one write: a node answers them all before it serves a client again.
const QUESTIONS_AT_ONCE: usize = 1_000;

/// Why work on slots does not go on.
#[derive(Debug, thiserror::Error)]
pub(super) enum Stop {
    /// The next picture shows what to do.
    #[error("{0}")]
    Later(String),
    /// A node has refused, and will again.
    #[error("{0}")]
    Fault(String),
    /// A node has no memory left.
    #[error("{0}")]
    Full(String),
}

#[derive(Default)]
pub(super) struct KeptLinks {
    questions: Mutex<BTreeMap<Address, Box<dyn QuestionConnection>>>,
    orders: Mutex<BTreeMap<(Address, Term), Box<dyn InstanceConnection>>>,
}

#[derive(Clone, Copy)]
pub(super) struct Calls<'a> {
    pub(super) context: &'a dyn LeaderContext,
    pub(super) config: &'a GroupConfig,
    pub(super) kept: &'a KeptLinks,
}

fn locked<T>(links: &Mutex<T>) -> MutexGuard<'_, T> {
    links.lock().unwrap_or_else(PoisonError::into_inner)
}

/// A request of some words, and of keys or other bytes.
pub(super) fn words<'a>(text: &str, rest: impl IntoIterator<Item = &'a Bytes>) -> Request {
    let words = text.split(' ').map(|word| Bytes::copy_from_slice(word.as_bytes()));
    words.chain(rest.into_iter().cloned()).collect()
}

pub(super) fn refusal(reply: &Reply) -> Option<&str> {
    match reply {
        Reply::Error(why) => Some(why),
        _ => None,
    }
}

/// What a refusal means.
pub(super) fn refused(address: Address, command: &str, why: &str) -> Stop {
    const PASSING: [&str; 7] = [
        "CLUSTERDOWN",
        "LOADING",
        "READONLY",
        "TRYAGAIN",
        "NOREPLICAS",
        "BUSY",
        "MOVED",
    ];
    // MIGRATE repeats the refusal of the other node.
    let own = why.split_once("replied with error: ").map_or(why, |(_, own)| own);
    let text = format!("{address} refuses {command}: {}", explained(why));
    match own.split(' ').next().unwrap_or_default() {
        "NOPERM" => Stop::Fault(text + " (the manual on Redis Clusters lists the permissions for moving slots)"),
        "OOM" => Stop::Full(text),
        code if PASSING.contains(&code) => Stop::Later(text),
        _ => Stop::Fault(text),
    }
}

impl Calls<'_> {
    pub(super) fn login(&self, address: Address) -> InstanceLogin {
        InstanceLogin::new(address, self.config)
    }

    /// The replies, which may be refusals. After an error the next call has a new connection, which may lead to another process.
    pub(super) async fn ask(&self, address: Address, requests: &[Request]) -> Result<Vec<Reply>, Stop> {
        let kept = locked(&self.kept.questions).remove(&address);
        let asked = async {
            let mut connection = match kept {
                Some(connection) => connection,
                None => {
                    self.context
                        .links()
                        .open_for_questions(self.login(address), ASK_LIMIT)
                        .await?
                }
            };
            let mut replies = Vec::with_capacity(requests.len());
            for some in requests.chunks(QUESTIONS_AT_ONCE) {
                replies.extend(connection.ask(some, ASK_LIMIT).await?);
            }
            locked(&self.kept.questions).insert(address, connection);
            Ok::<_, OrderError>(replies)
        };
        asked
            .await
            .map_err(|error| Stop::Later(format!("{address} does not answer: {error}")))
    }

    /// Sends requests that change a node. The replies may be refusals.
    pub(super) async fn order(
        &self,
        (address, term): (Address, Term),
        fence: Fence<'_>,
        requests: &[Request],
    ) -> Result<Vec<Reply>, OrderError> {
        let kept = locked(&self.kept.orders).remove(&(address, term));
        let mut connection = match kept.filter(|kept| kept.facts().run_id == *fence.process) {
            Some(connection) => connection,
            None => open_beside(self.context, (self.login(address), term), ASK_LIMIT).await?,
        };
        let replies = fence.send(connection.as_mut(), requests).await?;
        locked(&self.kept.orders).insert((address, term), connection);
        Ok(replies)
    }

    pub(super) async fn sleep(&self, ms: u64) {
        self.context.sleep(Duration::from_millis(ms)).await;
    }
}
