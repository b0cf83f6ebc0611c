//! Measures how long an event takes to reach many subscribers of one node.
//!
//! One thread reads all subscribers and does nothing else: a slow client would measure itself and not the server.

use std::io::{self, Read, Write};
use std::time::{Duration, Instant};

use bytes::BytesMut;
use cfgserver_model::resp::encode_request;
use mio::net::TcpStream;
use mio::{Events, Interest, Poll, Token};

/// Time after which an event counts as lost for the subscribers that have not received it.
const LOST_AFTER: Duration = Duration::from_secs(10);
/// Time limit for a reply of the node.
const REPLY_LIMIT: Duration = Duration::from_secs(60);

/// Parameters of one measurement.
pub(crate) struct Load {
    pub(crate) port: u16,
    pub(crate) subscribers: usize,
    pub(crate) events: usize,
    pub(crate) group: String,
}

impl Load {
    /// Prints, for each event, the milliseconds from its request until the first and the last subscriber received it, and the
    /// number of lost messages.
    ///
    /// Waits for a line on standard input before and after the events, so that the caller can measure the server's CPU time
    /// without that of opening and closing the connections.
    pub(crate) fn fan_out(&self) -> io::Result<()> {
        let mut writer = connected(self.port)?;
        let mut poll = Poll::new()?;
        let mut subscribers = Vec::with_capacity(self.subscribers);
        for number in 0..self.subscribers {
            let mut stream = subscribed(self.port)?;
            poll.registry().register(&mut stream, Token(number), Interest::READABLE)?;
            subscribers.push(stream);
        }
        println!("subscribed");
        io::stdin().read_line(&mut String::new())?;
        let (mut first, mut last, mut lost) = (Vec::new(), Vec::new(), 0);
        for event in 0..self.events {
            // Alternates between two values, because setting the same value again may publish no event.
            let value = (event % 2 + 1).to_string();
            let started = Instant::now();
            send(&mut writer, &["SENTINEL", "SET", &self.group, "parallel-syncs", &value])?;
            let times = receive(&mut poll, &mut subscribers, started)?;
            lost += self.subscribers - times.len();
            first.extend(times.iter().copied().min());
            last.extend(times.iter().copied().max());
            let mut reply = [0; 256];
            let count = writer.read(&mut reply)?;
            assert!(reply[..count].starts_with(b"+OK"), "{}", reply[..count].escape_ascii());
        }
        println!("{{\"first ms\": [{}], \"last ms\": [{}], \"lost\": {lost}}}", list(&first), list(&last));
        io::stdin().read_line(&mut String::new())?;
        Ok(())
    }
}

/// Reads until every subscriber has received something, or until [`LOST_AFTER`]. Returns the microseconds since `started` for
/// each subscriber that has.
fn receive(poll: &mut Poll, subscribers: &mut [TcpStream], started: Instant) -> io::Result<Vec<u128>> {
    let mut events = Events::with_capacity(1_024);
    let mut times = Vec::with_capacity(subscribers.len());
    let mut input = [0; 4096];
    while times.len() < subscribers.len()
        && let Some(left) = LOST_AFTER.checked_sub(started.elapsed())
    {
        poll.poll(&mut events, Some(left))?;
        for event in &events {
            // A short read empties the socket, so that the next bytes cause a new event. A closed subscriber counts as lost.
            if let Ok(1..) = subscribers[event.token().0].read(&mut input) {
                times.push(started.elapsed().as_micros());
            }
        }
    }
    Ok(times)
}

/// Formats microseconds as a list of milliseconds.
fn list(times: &[u128]) -> String {
    let texts = times.iter().map(|us| format!("{}.{:03}", us / 1_000, us % 1_000));
    texts.collect::<Vec<_>>().join(", ")
}

fn connected(port: u16) -> io::Result<std::net::TcpStream> {
    let stream = std::net::TcpStream::connect(("127.0.0.1", port))?;
    stream.set_nodelay(true)?;
    stream.set_read_timeout(Some(REPLY_LIMIT))?;
    Ok(stream)
}

pub(crate) fn send(stream: &mut impl Write, words: &[&str]) -> io::Result<()> {
    let mut out = BytesMut::new();
    encode_request(words, &mut out);
    stream.write_all(&out)
}

fn subscribed(port: u16) -> io::Result<TcpStream> {
    let mut stream = connected(port)?;
    send(&mut stream, &["SUBSCRIBE", "+set"])?;
    let mut confirmation = [0; 256];
    if stream.read(&mut confirmation)? == 0 {
        return Err(io::Error::other("the node closed a subscriber"));
    }
    stream.set_nonblocking(true)?;
    Ok(TcpStream::from_std(stream))
}
