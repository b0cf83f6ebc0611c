//! How tools ask nodes: one request to the first node that answers, or a talk with one.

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

/// Longest wait for a connection while another node may answer.
const CONNECT_LIMIT: Duration = Duration::from_secs(2);
/// The same for the only node.
const ONLY_NODE_LIMIT: Duration = Duration::from_secs(5);
/// Longer than a node looks for a leader.
const CALL_LIMIT: Duration = Duration::from_secs(15);
/// Longer than the leader may need to ask thousands of instances.
pub const FLEET_LIMIT: Duration = Duration::from_secs(100);
/// How long a node may take to know its cluster, and how often it is asked.
const READY_MS: Age = 10_000;
const AGAIN_MS: Age = 500;

/// Exit codes of the tools.
pub const DONE: u8 = 0;
pub const FAILED: u8 = 1;
/// Something is left to do, or needs attention.
pub const LEFT: u8 = 2;
/// An option is missing.
pub const USAGE: u8 = 64;

/// What a node replies, or why it refuses the request, as it says that.
pub type Answer<T> = Result<T, String>;

/// Runs the work of a tool to its end.
pub fn block_on<T>(work: impl Future<Output = anyhow::Result<T>>) -> anyhow::Result<T> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime?.block_on(work)
}

/// The document in a reply.
pub fn document<T: DeserializeOwned>(answer: Answer<Reply>) -> anyhow::Result<Answer<T>> {
    match answer {
        Ok(Reply::Bulk(text)) => Ok(Ok(serde_json::from_slice(&text).context("its reply makes no sense")?)),
        Ok(_) => bail!("its reply makes no sense"),
        Err(refusal) => Ok(Err(refusal)),
    }
}

/// A refusal without the code that all errors of Redis have.
pub fn plain(refusal: &str) -> &str {
    refusal.strip_prefix("ERR ").unwrap_or(refusal)
}

impl Nodes {
    /// Prints a refusal; returns the exit code.
    pub fn refused(&self, refusal: &str) -> u8 {
        self.complain(&format!("cfgserver: {}", plain(refusal)));
        FAILED
    }

    /// Longest wait for a connection to one of them.
    pub(crate) fn connect_limit(&self) -> Duration {
        match self.places.len() {
            1 => ONLY_NODE_LIMIT,
            _ => CONNECT_LIMIT,
        }
    }

    /// The reply of the first node that answers.
    pub async fn ask(&self, words: &[&str]) -> anyhow::Result<Answer<Reply>> {
        self.ask_within(CALL_LIMIT, words).await
    }

    pub async fn ask_within(&self, limit: Duration, words: &[&str]) -> anyhow::Result<Answer<Reply>> {
        let ask = async |place: &HostPort| Node::reach(self, place).await?.answer(words, limit).await;
        self.first(ask).await
    }

    /// The document that the first node replies with that answers.
    pub async fn document<T: DeserializeOwned>(&self, words: &[&str]) -> anyhow::Result<Answer<T>> {
        document(self.ask(words).await?)
    }

    /// The reply to a change, which the history has with its author. It may have been carried out when there is none: no other node
    /// is asked.
    pub async fn change(&self, operator: &Operator, words: &[&str]) -> anyhow::Result<Answer<Reply>> {
        let mut node = Node::meet(self).await?;
        operator.introduce(&mut node.link, CALL_LIMIT).await;
        let reply = node.ask(request(words), CALL_LIMIT).await;
        Ok(answer(reply.with_context(|| format!("the node at {}", node.place))?))
    }
}

/// A request of any number of words.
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

/// A node that is asked several times.
pub struct Node {
    pub place: HostPort,
    pub login: Login,
    /// Names the file with the password, for messages.
    pub(crate) password_option: &'static str,
    pub link: Link,
}

impl Node {
    /// The first node that answers.
    pub async fn meet(nodes: &Nodes) -> anyhow::Result<Self> {
        nodes.first(async |place| Self::reach(nodes, place).await).await
    }

    pub async fn reach(nodes: &Nodes, place: &HostPort) -> anyhow::Result<Self> {
        Self::connect(&nodes.login, place, nodes.connect_limit()).await
    }

    /// The node at this place, and no other.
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

    /// The replies to requests; an error when the node refuses one because of the login.
    pub async fn ask_all(&mut self, requests: &[Vec<Bytes>], limit: Duration) -> anyhow::Result<Vec<Reply>> {
        let replies = self.link.call(requests, limit).await;
        if let Some(reason) = self.login.refused(&replies, requests.len(), self.password_option) {
            bail!(reason);
        }
        Ok(replies?)
    }

    /// The reply to a question. An error: another node may know the answer.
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

    /// The document that it replies with, once it knows its cluster. `what` names the document in a fault.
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

    /// The text that it replies with, once it knows its cluster.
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
