//! Measures how long a new version of a pool takes to reach the agents of many proxies, on all nodes of a cluster.
//!
//! Each agent has two connections to one node: one for events, one for documents. After each change every third agent goes to
//! the next node, with the version that it has. One thread reads all agents.

use std::io::{self, ErrorKind, Read};
use std::time::{Duration, Instant};

use bytes::BytesMut;
use cfgserver_model::resp::{Reply, ReplyDecoder, ReplyLimits};
use mio::net::TcpStream;
use mio::{Events, Interest, Poll, Token};
use serde_json::{Value, json};

use crate::fanout::send;

/// Time after which a version counts as lost for the agents that do not have it.
const LOST_AFTER: Duration = Duration::from_secs(10);

/// Parameters of one measurement.
pub(crate) struct Load {
    pub(crate) ports: Vec<u16>,
    pub(crate) agents: usize,
    pub(crate) changes: usize,
    pub(crate) pool: String,
}

/// A connection, and what has arrived on it.
struct Line {
    stream: TcpStream,
    decoder: ReplyDecoder,
    input: BytesMut,
}

struct Agent {
    node: usize,
    events: Line,
    documents: Line,
    version: u64,
    /// A document was requested, and has not come.
    asked: bool,
}

/// What went wrong over all agents.
#[derive(Default)]
struct Wrong {
    /// A version came twice, or after a newer one.
    repeated: usize,
    lost: usize,
}

impl Load {
    /// Changes the pool several times. Prints, for each change, the milliseconds from its request until the first and the last
    /// agent had the new document.
    pub(crate) fn run(&self) -> io::Result<()> {
        let mut poll = Poll::new()?;
        let mut agents = Vec::with_capacity(self.agents);
        for number in 0..self.agents {
            agents.push(self.connect(&poll, number, number % self.ports.len(), 0)?);
        }
        let mut wrong = Wrong::default();
        self.read(&mut poll, &mut agents, 0, Instant::now(), &mut wrong)?;
        let mut writer = std::net::TcpStream::connect(("127.0.0.1", self.ports[0]))?;
        let (mut first, mut last) = (Vec::new(), Vec::new());
        for change in 0..self.changes {
            let before = agents.iter().map(|agent| agent.version).max().unwrap_or_default();
            let request = self.changed_pool(&mut writer, change + 2)?;
            let started = Instant::now();
            send(&mut writer, &["CFG", "APPLY", &request])?;
            let times = self.read(&mut poll, &mut agents, before, started, &mut wrong)?;
            first.extend(times.iter().min().copied());
            last.extend(times.iter().max().copied());
            reply(&mut writer)?;
            for number in (change % 3..self.agents).step_by(3) {
                let (node, version) = (agents[number].node + 1, agents[number].version);
                agents[number] = self.connect(&poll, number, node % self.ports.len(), version)?;
            }
            // Those that moved have what there is: the next version alone is news.
            std::thread::sleep(Duration::from_millis(200));
        }
        println!("{}", json!({"first ms": first, "last ms": last, "lost": wrong.lost, "repeated": wrong.repeated}));
        Ok(())
    }

    /// An agent that has `version` of the pool, and asks for a newer one.
    fn connect(&self, poll: &Poll, number: usize, node: usize, version: u64) -> io::Result<Agent> {
        let open = |place: usize, request: &[&str]| {
            let mut stream = std::net::TcpStream::connect(("127.0.0.1", self.ports[node]))?;
            stream.set_nodelay(true)?;
            send(&mut stream, request)?;
            stream.set_nonblocking(true)?;
            let mut stream = TcpStream::from_std(stream);
            let token = Token(2 * number + place);
            poll.registry().register(&mut stream, token, Interest::READABLE)?;
            io::Result::Ok(Line { stream, decoder: ReplyDecoder::new(ReplyLimits::PEER), input: BytesMut::new() })
        };
        Ok(Agent {
            node,
            events: open(0, &["SUBSCRIBE", "+topology"])?,
            documents: open(1, &["CFG", "TOPOLOGY", &self.pool, "SINCE", &version.to_string()])?,
            version,
            asked: true,
        })
    }

    /// Reads until every agent has a newer version than `before`. Returns the milliseconds that each took.
    fn read(
        &self,
        poll: &mut Poll,
        agents: &mut [Agent],
        before: u64,
        started: Instant,
        wrong: &mut Wrong,
    ) -> io::Result<Vec<u128>> {
        let mut events = Events::with_capacity(4_096);
        let mut times = Vec::with_capacity(agents.len());
        while times.len() < agents.len()
            && let Some(left) = LOST_AFTER.checked_sub(started.elapsed())
        {
            poll.poll(&mut events, Some(left))?;
            for event in &events {
                let agent = &mut agents[event.token().0 / 2];
                let line = if event.token().0 % 2 == 0 { &mut agent.events } else { &mut agent.documents };
                for reply in line.replies()? {
                    match reply {
                        // `message`, the channel, and the pool with its version.
                        Reply::Array(parts) => {
                            let newest = parts.get(2).and_then(|part| version_in(part, " "));
                            if newest.is_some_and(|newest| newest > agent.version) && !agent.asked {
                                agent.asked = true;
                                let version = agent.version.to_string();
                                send(&mut agent.documents.stream, &["CFG", "TOPOLOGY", &self.pool, "SINCE", &version])?;
                            }
                        }
                        Reply::Bulk(_) => {
                            agent.asked = false;
                            let version = version_in(&reply, "\"version\":").unwrap_or_default();
                            wrong.repeated += usize::from(version <= agent.version);
                            if agent.version <= before && version > before {
                                times.push(started.elapsed().as_millis());
                            }
                            agent.version = version;
                        }
                        Reply::Simple(_) => agent.asked = false,
                        other => return Err(io::Error::other(format!("{other:?}"))),
                    }
                }
            }
        }
        wrong.lost += agents.len() - times.len();
        Ok(times)
    }

    /// The pool with another weight of its first server, as `CFG APPLY` takes it.
    fn changed_pool(&self, node: &mut std::net::TcpStream, weight: usize) -> io::Result<String> {
        send(node, &["CFG", "TOPOLOGY", &self.pool])?;
        let Reply::Bulk(document) = reply(node)? else {
            return Err(io::Error::other("there is no such pool"));
        };
        let mut document: Value = serde_json::from_slice(&document)?;
        for server in document["servers"].as_array_mut().into_iter().flatten() {
            let server = server.as_object_mut().ok_or(ErrorKind::InvalidData)?;
            server.retain(|name, _| ["name", "weight", "group"].contains(&name.as_str()));
        }
        document["servers"][0]["weight"] = weight.into();
        let rules = json!({"hash": document["hash"], "distribution": document["distribution"]});
        let pools = json!({&self.pool: {"rules": rules, "servers": document["servers"]}});
        Ok(json!({"fleet": {"pools": pools}, "allow-key-moves": [&self.pool]}).to_string())
    }
}

impl Line {
    fn replies(&mut self) -> io::Result<Vec<Reply>> {
        let mut part = [0; 64 << 10];
        loop {
            match self.stream.read(&mut part) {
                Ok(0) => return Err(ErrorKind::UnexpectedEof.into()),
                Ok(count) => self.input.extend_from_slice(&part[..count]),
                Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                Err(error) => return Err(error),
            }
        }
        let mut replies = Vec::new();
        while let Some(reply) = self.decoder.decode(&mut self.input).map_err(io::Error::other)? {
            replies.push(reply);
        }
        Ok(replies)
    }
}

/// The number behind the first `mark` in an event or a document.
fn version_in(reply: &Reply, mark: &str) -> Option<u64> {
    let Reply::Bulk(bytes) = reply else { return None };
    let rest = std::str::from_utf8(bytes).ok()?.split_once(mark)?.1;
    rest.split(|letter: char| !letter.is_ascii_digit()).next()?.parse().ok()
}

/// Waits for one reply.
fn reply(stream: &mut std::net::TcpStream) -> io::Result<Reply> {
    let (mut decoder, mut input, mut part) = (ReplyDecoder::new(ReplyLimits::PEER), BytesMut::new(), [0; 64 << 10]);
    loop {
        if let Some(reply) = decoder.decode(&mut input).map_err(io::Error::other)? {
            return match reply {
                Reply::Error(text) => Err(io::Error::other(text.into_owned())),
                reply => Ok(reply),
            };
        }
        let count = stream.read(&mut part)?;
        if count == 0 {
            return Err(ErrorKind::UnexpectedEof.into());
        }
        input.extend_from_slice(&part[..count]);
    }
}
