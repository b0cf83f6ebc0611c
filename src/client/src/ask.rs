//! Requests from tools to nodes: a single request to the first responsive node, or several on one
//! connection.

use std::time::Duration;

use anyhow::{Context, bail};
use bytes::Bytes;
use cfgserver_io::clock::Clock;
use cfgserver_model::resp::Reply;
use cfgserver_model::{Age, HostPort};
use cfgserver_redis::Link;
use cfgserver_state::sentinel::errors::ReplyKind;
use serde::de::DeserializeOwned;

use crate::login::{Login, Nodes};
use crate::operator::Operator;

/// Connect timeout when there are several nodes to try.
const CONNECT_LIMIT: Duration = Duration::from_secs(2);
/// Connect timeout when there is only one node.
const ONLY_NODE_LIMIT: Duration = Duration::from_secs(5);
/// Default request timeout. Longer than a node waits for a leader.
const CALL_LIMIT: Duration = Duration::from_secs(15);
/// Timeout for fleet-wide requests. Longer than the leader may need to query thousands of
/// instances.
pub const FLEET_LIMIT: Duration = Duration::from_secs(100);
/// How long to keep retrying while a node catches up with its cluster.
const READY_MS: Age = 10_000;
/// Interval between retries while a node catches up.
const AGAIN_MS: Age = 500;

/// Exit code for success.
pub const DONE: u8 = 0;
/// Exit code for a failure.
pub const FAILED: u8 = 1;
/// Exit code when work remains or something needs attention.
pub const LEFT: u8 = 2;
/// Exit code for a usage error, such as a missing option.
pub const USAGE: u8 = 64;

/// A node's reply, or the verbatim text of its error reply.
pub type Answer<T> = Result<T, String>;

/// Runs a tool's future to completion on a single-threaded runtime.
pub fn block_on<T>(work: impl Future<Output = anyhow::Result<T>>) -> anyhow::Result<T> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime?.block_on(work)
}

/// Deserializes the JSON document in a reply. An error reply is passed through.
pub fn document<T: DeserializeOwned>(answer: Answer<Reply>) -> anyhow::Result<Answer<T>> {
    match answer {
        Ok(Reply::Bulk(text)) => Ok(Ok(serde_json::from_slice(&text).context("its reply makes no sense")?)),
        Ok(_) => bail!("its reply makes no sense"),
        Err(refusal) => Ok(Err(refusal)),
    }
}

/// Strips the generic `ERR ` prefix from an error reply.
pub fn plain(refusal: &str) -> &str {
    refusal.strip_prefix("ERR ").unwrap_or(refusal)
}

impl Nodes {
    /// Prints an error reply and returns the failure exit code.
    pub fn refused(&self, refusal: &str) -> u8 {
        self.complain(&format!("cfgserver: {}", plain(refusal)));
        FAILED
    }

    /// Returns the connect timeout per node, which is longer if there is only one.
    pub(crate) fn connect_limit(&self) -> Duration {
        match self.places.len() {
            1 => ONLY_NODE_LIMIT,
            _ => CONNECT_LIMIT,
        }
    }

    /// Sends a request to each node in turn and returns the first usable reply.
    pub async fn ask(&self, words: &[&str]) -> anyhow::Result<Answer<Reply>> {
        self.ask_within(CALL_LIMIT, words).await
    }

    /// Sends a request to each node in turn, with the given timeout, and returns the first usable
    /// reply.
    pub async fn ask_within(&self, limit: Duration, words: &[&str]) -> anyhow::Result<Answer<Reply>> {
        let ask = async |place: &HostPort| Node::reach(self, place).await?.answer(words, limit).await;
        self.first(ask).await
    }

    /// Queries the first responsive node and deserializes its JSON reply.
    pub async fn document<T: DeserializeOwned>(&self, words: &[&str]) -> anyhow::Result<Answer<T>> {
        document(self.ask(words).await?)
    }

    /// Sends a change, attributed to `operator` in the history, to the first reachable node. It is
    /// never retried on another node, because it may have been applied even without a reply.
    pub async fn change(&self, operator: &Operator, words: &[&str]) -> anyhow::Result<Answer<Reply>> {
        let mut node = Node::meet(self).await?;
        operator.introduce(&mut node.link, CALL_LIMIT).await;
        let reply = node.ask(request(words), CALL_LIMIT).await;
        Ok(answer(reply.with_context(|| format!("the node at {}", node.place))?))
    }
}

/// Builds a request from its arguments.
pub fn request(words: &[&str]) -> Vec<Bytes> {
    words
        .iter()
        .map(|word| Bytes::copy_from_slice(word.as_bytes()))
        .collect()
}

fn answer(reply: Reply) -> Answer<Reply> {
    match reply {
        Reply::Error(refusal) => Err(refusal.into_owned()),
        reply => Ok(reply),
    }
}

/// A connection to one node, for several requests.
pub struct Node {
    pub place: HostPort,
    pub login: Login,
    /// Name of the password file option, for error messages.
    pub(crate) password_option: &'static str,
    pub link: Link,
}

impl Node {
    /// Connects to the first reachable node.
    pub async fn meet(nodes: &Nodes) -> anyhow::Result<Self> {
        nodes.first(async |place| Self::reach(nodes, place).await).await
    }

    /// Connects to one of `nodes`, using their credentials and connect timeout.
    pub async fn reach(nodes: &Nodes, place: &HostPort) -> anyhow::Result<Self> {
        Self::connect(&nodes.login, place, nodes.connect_limit()).await
    }

    /// Connects to the node at this address, with no fallback.
    pub async fn at(login: &Login, place: &HostPort) -> anyhow::Result<Self> {
        let node = Self::connect(login, place, ONLY_NODE_LIMIT).await;
        node.with_context(|| format!("the node at {place}"))
    }

    async fn connect(login: &Login, place: &HostPort, limit: Duration) -> anyhow::Result<Self> {
        let link = login.dial(place, limit).await?;
        let (place, login) = (place.clone(), login.clone());
        Ok(Self {
            place,
            login,
            password_option: "--node-password-file",
            link,
        })
    }

    async fn ask(&mut self, words: Vec<Bytes>, limit: Duration) -> anyhow::Result<Reply> {
        let replies = self.ask_all(&[words], limit).await?;
        replies.into_iter().next().context("it sent no reply")
    }

    /// Pipelines requests and returns their replies. Fails if the node rejects any for
    /// authentication or permission reasons.
    pub async fn ask_all(&mut self, requests: &[Vec<Bytes>], limit: Duration) -> anyhow::Result<Vec<Reply>> {
        let replies = self.link.call(requests, limit).await;
        if let Some(reason) = self.login.refused(&replies, requests.len(), self.password_option) {
            bail!(reason);
        }
        Ok(replies?)
    }

    /// Sends a read-only request. An outer error means that another node may be able to answer.
    pub async fn answer(&mut self, words: &[&str], limit: Duration) -> anyhow::Result<Answer<Reply>> {
        match answer(self.ask(request(words), limit).await?) {
            Err(refusal) if ReplyKind::of(&refusal) == ReplyKind::Loading => bail!(refusal),
            Err(refusal) if ReplyKind::of(&refusal) == ReplyKind::UnknownSubcommand => {
                let command: Vec<&str> = words.iter().take(2).copied().collect();
                bail!("its version has no {}: ask a newer node", command.join(" "))
            }
            answer => Ok(answer),
        }
    }

    /// Sends a request, retrying while the node catches up, and deserializes the JSON reply. `what`
    /// is the context for parse errors.
    pub async fn read<T: DeserializeOwned>(
        &mut self,
        words: Vec<Bytes>,
        what: &'static str,
    ) -> anyhow::Result<Answer<T>> {
        Ok(match self.call(words).await? {
            Ok(text) => Ok(serde_json::from_slice(&text).context(what)?),
            Err(refusal) => Err(refusal),
        })
    }

    /// Sends a request, retrying while the node catches up, and returns the bulk reply.
    pub async fn call(&mut self, words: Vec<Bytes>) -> anyhow::Result<Answer<Bytes>> {
        let clock = Clock::start();
        let until = clock.now().plus(READY_MS);
        loop {
            let reply = self.ask(words.clone(), FLEET_LIMIT).await;
            match answer(reply.with_context(|| format!("the node at {}", self.place))?) {
                Ok(Reply::Bulk(text)) => return Ok(Ok(text)),
                Ok(_) => bail!("the node at {}: its reply makes no sense", self.place),
                Err(refusal) if ReplyKind::of(&refusal) == ReplyKind::Loading && clock.now() < until => {
                    clock.sleep_until(clock.now().plus(AGAIN_MS)).await;
                }
                Err(refusal) => return Ok(Err(refusal)),
            }
        }
    }
}
