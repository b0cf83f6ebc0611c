//! `cfgserver run`: the parent of an instance asks the leader for its role, and starts it only then.

use cfgserver_model::{StartReport, StartRole};
use cfgserver_protocol::{Write, WriteError, WriteReply};

use crate::event::Event;
use crate::fact::Fact;
use crate::redis::{Index, STEPPED_DOWN};
use crate::world::{Simulation, group_name};

const RETRY_MS: u64 = 200;

/// The parent of an instance that has not started yet.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Parent {
    who: Index,
    group: usize,
    since: u64,
    has_files: bool,
    load_ms: u64,
}

impl Simulation {
    pub(crate) fn start_parent(&mut self, who: Index, keeps_data: bool, load_ms: u64) {
        let server = &mut self.core.fleet.servers[who];
        let has_files = keeps_data && server.persists();
        server.asks_since = Some(self.core.now);
        let parent = Parent {
            who,
            group: usize::from(server.name.as_bytes()[0] - b'A'),
            since: self.core.now,
            has_files,
            load_ms,
        };
        if !has_files {
            self.core.fleet.erase(who);
        }
        self.parent_asks(parent);
    }

    /// Sends the request to the node that believes that it leads. Without a reply, the next one follows.
    pub(crate) fn parent_asks(&mut self, parent: Parent) {
        let (server, now) = (&self.core.fleet.servers[parent.who], self.core.now);
        if server.asks_since != Some(parent.since) {
            return;
        }
        let report = Box::new(StartReport {
            host: server.host.clone().unwrap_or_else(|| server.address.ip.to_string()),
            port: server.address.port,
            ips: vec![server.address.ip],
            saved_ms: parent.has_files.then(|| now - self.core.fleet.changed_at(parent.who)),
            waited_ms: now - parent.since,
            ended: None,
        });
        self.core.after(RETRY_MS, Event::ParentAsks(parent));
        self.send_report(parent, report);
    }

    /// The parent has seen its instance exit, and says so once. It exits too, so the reply starts nothing.
    pub(crate) fn report_exit(&mut self, who: Index) {
        let server = &self.core.fleet.servers[who];
        let report = Box::new(StartReport {
            host: server.host.clone().unwrap_or_else(|| server.address.ip.to_string()),
            port: server.address.port,
            ips: vec![server.address.ip],
            saved_ms: server.persists().then_some(0),
            waited_ms: 0,
            ended: Some(server.run_id()),
        });
        let parent = Parent { who, group: 0, since: 0, has_files: false, load_ms: 0 };
        self.core.coverage.mark("run: reports an exit");
        self.send_report(parent, report);
    }

    fn send_report(&mut self, parent: Parent, report: Box<StartReport>) {
        let leader = self.nodes.iter().find(|node| node.running && node.view.is_leader);
        let Some(leader) = leader.filter(|leader| self.core.goes_to(leader.id, parent.who)) else {
            return;
        };
        let (request, name) = (self.core.serial(), group_name(parent.group));
        self.clients.parents.insert(request, parent);
        let write = Event::WriteAt {
            node: leader.id,
            life: leader.life,
            request,
            from: leader.id,
            write: Box::new(Write::Start { name, report }),
        };
        self.core.after(1, write);
    }

    pub(crate) fn parent_hears(&mut self, parent: Parent, result: Result<WriteReply, WriteError>) {
        let Ok(WriteReply::Told(lines)) = result else { return };
        let (who, now) = (parent.who, self.core.now);
        if self.core.fleet.servers[who].asks_since != Some(parent.since) {
            return;
        }
        let role = serde_json::from_str(&lines.concat()).unwrap();
        let (follows, mark) = match role {
            StartRole::Wait { .. } => return self.core.coverage.mark("run: waits"),
            StartRole::Primary { .. } => (None, "run: starts a primary"),
            StartRole::Replica { primary, .. } => (Some(primary), "run: starts a replica"),
            StartRole::Detached => (Some(STEPPED_DOWN), "run: starts detached"),
        };
        self.core.coverage.mark(mark);
        let name = self.core.fleet.servers[who].name.clone();
        self.core.tell(&name, || format!("{mark}, with files: {}", parent.has_files));
        self.core.fleet.servers[who].saved_follows = follows;
        self.core.fleet.start(who, parent.has_files, parent.load_ms, now);
        if follows.is_none() {
            self.core.fact(Fact::StartedAsPrimary { server: who, asked_at: parent.since });
        }
    }
}
