//! The clients of a run: a writer for each group, and a look at the status of the fleet several times a second.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use cfgserver_test_support::client::Client;
use serde_json::Value as Json;

use super::design::has_writer;
use super::fleet::{Fleet, Group, OUTSIDE_PORT};
use super::joined::{self, Ledger};
use super::proxies::Door;
use super::writer::{Book, Writer};
use crate::crew::{Crew, Pulse, Stop};
use crate::moment::{last, ms};

const PATIENCE: Duration = Duration::from_secs(2);
const LOOK_MS: u64 = 400;

/// The status that a node showed.
#[derive(Clone, Debug)]
pub(crate) struct Glance {
    pub(crate) at: u64,
    pub(crate) node: SocketAddr,
    pub(crate) status: Arc<Json>,
}

impl Glance {
    /// Whether nothing needs attention but what is over.
    pub(crate) fn is_ok(&self) -> bool {
        let problems = self.status["problems"].as_array();
        let is_over = |row: &Json| row["kind"] == "lost-writes" || row["kind"] == "given-up";
        let is_past = || problems.is_some_and(|problems| problems.iter().all(is_over));
        self.status["health"] == "ok" || self.status["health"] == "degraded" && is_past()
    }

    /// Whether it names a group among what needs attention.
    pub(crate) fn names(&self, group: &str) -> bool {
        let rows = |list: &str| self.status[list].as_array().cloned().unwrap_or_default();
        let in_names = |row: &Json| row["names"].as_array().is_some_and(|names| names.iter().any(|name| name == group));
        let in_words = |row: &Json| row["what"].as_str().is_some_and(|what| what.ends_with(&format!(" {group}")));
        rows("attention").iter().any(|row| row["name"] == group)
            || rows("problems").iter().any(|row| in_names(row) || in_words(row))
    }

    /// The instances that have a kind of problem.
    pub(crate) fn instances(&self, kind: &str) -> Vec<SocketAddr> {
        let problems = self.status["problems"].as_array().into_iter().flatten();
        let names = problems.filter(|row| row["kind"] == kind).filter_map(|row| row["names"].as_array());
        names.flatten().filter_map(|name| name.as_str()?.parse().ok()).collect()
    }

    /// What needs attention, in one line.
    pub(crate) fn problems(&self) -> String {
        let problems = self.status["problems"].as_array().cloned().unwrap_or_default();
        let text = |row: &Json, name: &str| row[name].as_str().unwrap_or_default().to_owned();
        let lines = problems.iter().map(|row| format!("{} {}", text(row, "what"), text(row, "text")));
        let groups = self.status["attention"].as_array().cloned().unwrap_or_default();
        let reasons = groups.iter().map(|row| format!("{}: {}", text(row, "name"), text(row, "reason")));
        let all: Vec<String> = lines.chain(reasons).collect();
        format!("{}: {}", text(&self.status, "health"), all.join("; "))
    }
}

/// The status of the fleet as a node shows it.
pub(crate) fn look(node: SocketAddr) -> Option<Glance> {
    let mut client = Client::reach(node, PATIENCE).ok()?;
    let reply = client.try_call(&["CFG", "STATUS"]).ok()?;
    let status = serde_json::from_str(reply.text()).ok()?;
    Some(Glance { at: ms(), node, status: Arc::new(status) })
}

pub(crate) struct Clients {
    crew: Crew,
    nodes: Vec<SocketAddr>,
    /// The writer of each group, in their order; none where clients write through proxies only.
    pub(crate) books: Vec<Option<Book>>,
    /// Pools as the clients of proxies see them, each with a writer.
    pub(crate) doors: Vec<(Door, Book)>,
    /// The writer of each Redis Cluster.
    pub(crate) shards: Vec<Book>,
    /// Of the client of joined pools behind each proxy.
    pub(crate) ledgers: Vec<Ledger>,
    glances: Arc<Mutex<Vec<Glance>>>,
    pub(crate) pulse: Pulse,
}

impl Clients {
    pub(crate) fn start(fleet: &Fleet) -> Self {
        let mut clients = Self {
            crew: Crew::default(),
            nodes: fleet.nodes.iter().map(|node| node.address()).collect(),
            books: Vec::new(),
            doors: Vec::new(),
            shards: Vec::new(),
            ledgers: Vec::new(),
            glances: Arc::default(),
            pulse: Pulse::default(),
        };
        for group in &fleet.groups {
            clients.write(group);
        }
        let doors = fleet.proxies.iter().flat_map(|proxy| proxy.doors(fleet));
        for door in doors.chain(fleet.bdrp.iter().map(|proxy| proxy.door())) {
            let (book, stop) = (Book::default(), clients.crew.stop.clone());
            clients.doors.push((door.clone(), book.clone()));
            clients.crew.join(move || door.write(&book, &stop));
        }
        for shards in &fleet.shards {
            let (book, stop) = (Book::default(), clients.crew.stop.clone());
            let client = shards.client();
            clients.shards.push(book.clone());
            clients.crew.join(move || client.write(&book, &stop));
        }
        for proxy in fleet.proxies.iter().filter(|_| fleet.joined.exists()) {
            let (ip, ledger, stop) = (proxy.host.ip, Ledger::default(), clients.crew.stop.clone());
            clients.ledgers.push(ledger.clone());
            clients.crew.join(move || joined::write(ip, &ledger, &stop));
        }
        let (nodes, glances, stop) = (clients.nodes.clone(), clients.glances.clone(), clients.crew.stop.clone());
        clients.crew.join(move || keep_looking(&nodes, &glances, &stop));
        let (pulse, stop) = (clients.pulse.clone(), clients.crew.stop.clone());
        clients.crew.join(move || pulse.run(&stop));
        clients
    }

    /// Starts the writer of a group.
    pub(crate) fn write(&mut self, group: &Group) {
        if !has_writer(group) {
            return self.books.push(None);
        }
        let mut nodes = self.nodes.clone();
        if group.name == super::design::OUTSIDE_GROUP {
            nodes.iter_mut().for_each(|node| node.set_port(OUTSIDE_PORT));
        }
        let writer = Writer {
            group: group.name.clone(),
            access: group.access.clone(),
            nodes,
            book: Book::default(),
            stop: self.crew.stop.clone(),
        };
        self.books.push(Some(writer.book.clone()));
        self.crew.join(|| writer.run());
    }

    /// Takes what was seen of the status since the last call.
    pub(crate) fn take_glances(&self) -> Vec<Glance> {
        std::mem::take(&mut self.glances.lock().unwrap())
    }

    pub(crate) fn end(self) {
        self.crew.end();
    }
}

fn keep_looking(nodes: &[SocketAddr], glances: &Mutex<Vec<Glance>>, stop: &Stop) {
    for node in nodes.iter().cycle() {
        if stop.is_set() {
            return;
        }
        if let Some(glance) = look(*node) {
            glances.lock().unwrap().push(glance);
        }
        last(LOOK_MS);
    }
}
