//! A client of one group: writes unique numbers to its primary, and asks whether a replica has each. It looks the primary up on the
//! nodes, or connects to the forwarder of a ready instance if the group runs under `cfgserver run`.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use cfgserver_test_support::checkers::writes::{Outcome, Write};
use cfgserver_test_support::client::{Client, Value};

use super::design::{OUTSIDE_GROUP, through_nat};
use super::server::Access;
use super::supervision::{Forwarded, Supervision};
use crate::crew::Stop;
use crate::moment::{last, ms};
use crate::writer::{key, primary_of};

/// Between two writes, and between two attempts to find a primary.
const PACE_MS: u64 = 50;
const PATIENCE: Duration = Duration::from_secs(2);
/// How long a replica may take to confirm a write, in milliseconds.
const CONFIRMED: &str = "200";

/// Everything that a writer did.
#[derive(Default)]
pub(crate) struct Pages {
    writes: Vec<Write>,
    /// The last thing that went wrong.
    error: String,
}

impl Pages {
    /// The writes that ended at or after `from`.
    pub(crate) fn since(&self, from: u64) -> &[Write] {
        let start = self.writes.partition_point(|write| write.at < from);
        &self.writes[start..]
    }

    /// Since when nothing was acknowledged, though it was tried; `None` while writes are acknowledged, or are again from the next one on.
    pub(crate) fn fails_since(&self, at: u64) -> Option<u64> {
        let end = self.writes.partition_point(|write| write.at <= at);
        self.writes.get(end).filter(|next| !next.outcome.is_done())?;
        // Before its first write, a new group may not exist yet.
        self.writes[..end].iter().find(|write| write.outcome.is_done())?;
        let failed = self.writes[..end].iter().rev().take_while(|write| !write.outcome.is_done());
        failed.last().map(|write| write.at)
    }

    /// Since when some writes keep failing, with at most `gap_ms` between two failures; `None` if none fails within that
    /// time after `at`. Behind a proxy, one shard may fail while the others acknowledge.
    pub(crate) fn has_errors_since(&self, at: u64, gap_ms: u64) -> Option<u64> {
        let end = self.writes.partition_point(|write| write.at <= at);
        let mut later = self.writes[end..].iter().take_while(|write| write.at <= at + gap_ms);
        later.find(|write| !write.outcome.is_done())?;
        // Before its first write, a new pool may not exist yet.
        let first = self.writes[..end].iter().position(|write| write.outcome.is_done())?;
        let failed = self.writes[first..end].iter().rev().filter(|write| !write.outcome.is_done());
        let mut since = at;
        for write in failed {
            if write.at + gap_ms < since {
                break;
            }
            since = write.at;
        }
        Some(since)
    }

    pub(crate) fn error(&self) -> &str {
        &self.error
    }
}

/// Shared with the thread that writes.
#[derive(Clone, Default)]
pub(crate) struct Book(Arc<Mutex<Pages>>);

impl Book {
    pub(crate) fn read(&self) -> MutexGuard<'_, Pages> {
        self.0.lock().unwrap()
    }

    pub(crate) fn note(&self, number: u32, to: SocketAddr, outcome: Outcome, error: String) {
        let mut pages = self.0.lock().unwrap();
        let at = ms();
        pages.writes.push(Write { number, at, to, outcome });
        if !error.is_empty() {
            pages.error = error;
        }
    }
}

pub(crate) struct Writer {
    pub(crate) group: String,
    pub(crate) access: Access,
    pub(crate) nodes: Vec<SocketAddr>,
    pub(crate) book: Book,
    pub(crate) stop: Stop,
}

impl Writer {
    pub(crate) fn run(self) {
        let (mut turn, mut number) = (0, 0);
        while !self.stop.is_set() {
            let connected = match &self.access.supervision {
                Some(supervision) => self.write_through_forwarder(supervision, &mut turn, &mut number),
                None => self.write_directly(&mut turn, &mut number),
            };
            if let Err(error) = connected {
                number += 1;
                let nowhere = SocketAddr::from(([0, 0, 0, 0], 0));
                self.book.note(number, nowhere, Outcome::Refused, error);
            }
            last(PACE_MS);
        }
    }

    /// Fails if there was no connection to write on.
    fn write_directly(&self, turn: &mut usize, number: &mut u32) -> Result<(), String> {
        let primary = self.look_up(turn).ok_or("no node names a primary")?;
        let client = self.access.connect(primary, PATIENCE);
        let mut client = client.map_err(|error| format!("{primary}: {error}"))?;
        self.write_to(&mut client, primary, number);
        Ok(())
    }

    /// Fails if there was no connection to write on.
    fn write_through_forwarder(
        &self,
        supervision: &Supervision,
        turn: &mut usize,
        number: &mut u32,
    ) -> Result<(), String> {
        let instance = supervision.next_ready(turn, PATIENCE).ok_or("no instance is ready")?;
        let forwarded = Forwarded::connect(instance, &self.access, PATIENCE);
        let mut forwarded = forwarded.map_err(|error| format!("the forwarder of {instance}: {error}"))?;
        self.write_to(&mut forwarded.client, forwarded.server, number);
        Ok(())
    }

    /// The primary as the next node that replies names it.
    fn look_up(&self, turn: &mut usize) -> Option<SocketAddr> {
        self.nodes.iter().find_map(|_| {
            let node = self.nodes[*turn % self.nodes.len()];
            *turn += 1;
            let mut client = Client::reach(node, PATIENCE).ok()?;
            let primary = primary_of(&mut client, &self.group)?;
            if self.group == OUTSIDE_GROUP { through_nat(primary) } else { Some(primary) }
        })
    }

    /// Writes until something fails.
    fn write_to(&self, client: &mut Client, primary: SocketAddr, number: &mut u32) {
        while !self.stop.is_set() {
            *number += 1;
            let (outcome, error) = self.write(client, *number);
            // A reply that comes too late would count as that to the next request.
            let is_late = outcome.is_done() && !error.is_empty();
            self.book.note(*number, primary, outcome, error);
            if !outcome.is_done() || is_late {
                return;
            }
            last(PACE_MS);
        }
    }

    fn write(&self, client: &mut Client, number: u32) -> (Outcome, String) {
        let key = key(&self.group, number);
        let sent = client.send(&["RPUSH", &key, &number.to_string()]);
        match sent.and_then(|()| client.read()) {
            Ok(Value::Integer(_)) => {}
            Ok(reply) => return (Outcome::Refused, reply.text().to_owned()),
            Err(error) => return (Outcome::Unknown, error.to_string()),
        }
        match client.try_call(&["WAIT", "1", CONFIRMED]) {
            Ok(Value::Integer(replicas)) if replicas > 0 => (Outcome::Confirmed, String::new()),
            Ok(_) => (Outcome::Acknowledged, String::new()),
            Err(error) => (Outcome::Acknowledged, error.to_string()),
        }
    }
}
