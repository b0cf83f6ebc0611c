//! The rules of a run. They go by the simulated nodes as they are, never by what cfgserver has seen of them.

use std::collections::BTreeSet;

use cfgserver_model::{GroupMode, PlannedWorkMode, PromotionKind, Setting};

use super::replies::node_id;
use super::server::{Id, Index, Server, Write};
use super::world::World;

/// Longest pause of writes in a planned move: the lag of the replica, and some late messages.
const HELD_MS_MAX: u64 = 1_800;
/// A change that is younger may have come between the last look and the order.
const UNSEEN_MS: u64 = 3_000;

/// What the rules remember.
#[derive(Default)]
pub(super) struct Ledger {
    /// The acknowledged writes of each shard that must stay.
    promised: Vec<Vec<Write>>,
    /// The epoch of each shard's last failover. A primary with an older one loses its writes.
    failed_over: Vec<u64>,
    /// The nodes that were reset or forgotten.
    pub(super) removed: BTreeSet<Id>,
    /// When a node of the Redis Cluster died last, apart from planned reboots.
    pub(super) fault_at: u64,
}

impl Ledger {
    pub(super) fn new(shards: usize) -> Self {
        Self { promised: vec![Vec::new(); shards], failed_over: vec![0; shards], ..Self::default() }
    }

    pub(super) fn acknowledge(&mut self, shard: usize, epoch: u64, write: Write) {
        if epoch >= self.failed_over[shard] {
            self.promised[shard].push(write);
        }
    }
}

impl World {
    fn has_fault_since(&self, at: u64) -> bool {
        self.ledger.fault_at + UNSEEN_MS >= at
    }

    fn has_long_run(&self, server: &Server) -> bool {
        server.runs() && server.started_at + UNSEEN_MS < self.now
    }

    pub(super) fn is_member(&self, server: &Server) -> bool {
        !server.peers.is_empty() && !self.ledger.removed.contains(&server.id)
    }

    /// No order is given while planned work is paused, or in mode observe.
    pub(super) fn judge_order(&mut self, at: Index) {
        if self.state.header().planned_work == PlannedWorkMode::Paused {
            self.fail("an order while planned work is paused", at);
        }
        if self.record().config.settings.contains(&Setting::Mode(GroupMode::Observe)) {
            self.fail("an order in mode observe", at);
        }
    }

    /// One promotion is under way at most, and none skips a vote that is possible.
    pub(super) fn judge_promotion(&mut self, at: Index, kind: PromotionKind) {
        if self.servers.iter().any(|server| server.election.manual.is_some()) {
            self.fail("two promotions at a time", at);
        }
        let owners = || (0..self.setup.shards).filter_map(|shard| self.owner(shard));
        let voters = owners().filter(|owner| self.has_long_run(&self.servers[*owner]));
        let voters: Vec<Id> = voters.map(|owner| self.servers[owner].id).collect();
        if kind == PromotionKind::Takeover && voters.len() > self.setup.shards / 2 {
            self.fail("a takeover while a majority can vote", at);
        }
        if kind != PromotionKind::Planned && self.servers[at].primary.is_some_and(|id| voters.contains(&id)) {
            self.fail("a promotion beside a primary that runs", at);
        }
    }

    /// A planned move loses no write. A failover loses what its winner lacks.
    pub(super) fn judge_promoted(&mut self, at: Index, shard: usize, kind: Option<PromotionKind>) {
        self.coverage.mark(match kind {
            None => "promoted: by Redis",
            Some(PromotionKind::Planned) => "promoted: planned",
            Some(PromotionKind::Force) => "promoted: FORCE",
            Some(PromotionKind::Takeover) => "promoted: TAKEOVER",
        });
        if kind == Some(PromotionKind::Planned) {
            return self.judge_data(at, shard);
        }
        let server = &self.servers[at];
        self.ledger.promised[shard].retain(|write| server.data.binary_search(write).is_ok());
        self.ledger.failed_over[shard] = server.epoch;
        if server.data.is_empty() {
            self.fail("an empty replica was promoted", at);
        }
    }

    pub(super) fn judge_data(&mut self, at: Index, shard: usize) {
        let data = &self.servers[at].data;
        let mut promised = self.ledger.promised[shard].iter();
        if promised.any(|write| data.binary_search(write).is_err()) {
            self.fail("an acknowledged write is lost", at);
        }
    }

    /// A planned move holds writes for a moment only, unless a node dies meanwhile.
    pub(super) fn judge_pause(&mut self, at: Index, since: u64) {
        if self.now - since > HELD_MS_MAX && !self.has_fault_since(since) {
            self.fail("a planned move held writes for seconds", at);
        }
    }

    /// A host that may be rebooted has no primary, unless Redis has elected one since the drain began.
    pub(super) fn judge_reboot(&mut self, at: Index, drained_at: u64) {
        if !self.is_owner(at) {
            return;
        }
        if self.ledger.fault_at + 10 * self.setup.node_timeout_ms < drained_at {
            self.fail("a primary is on a host that may be rebooted", at);
        }
        self.ledger.fault_at = self.now;
    }

    /// A node that runs is reset before it is forgotten.
    pub(super) fn judge_forgetting(&mut self, id: Id) {
        self.coverage.mark("order: FORGET");
        let Some(at) = self.servers.iter().position(|server| server.id == id) else {
            return;
        };
        if self.has_long_run(&self.servers[at]) && !self.is_cut_off(at) {
            self.fail("a node that runs is forgotten", at);
        }
        self.judge_removal(at);
    }

    /// A node is reset only while two others have its data. One that has restarted without data is no copy.
    pub(super) fn judge_reset(&mut self, at: Index) {
        self.coverage.mark("order: RESET");
        let server = &self.servers[at];
        let is_copy = |other: &Server| other.id != server.id && other.copy_of == server.copy_of && other.runs();
        let is_needed = server.copy_of.is_some() && !server.data.is_empty() && self.servers_where(is_copy).len() < 2;
        if is_needed && !self.has_fault_since(self.now) && self.state.drains().next().is_none() {
            self.fail("a needed copy is reset", at);
        }
        self.judge_removal(at);
    }

    /// A node leaves only after another one has got its data: a shard never has fewer copies than at first.
    fn judge_removal(&mut self, at: Index) {
        let (id, shard) = (self.servers[at].id, self.servers[at].copy_of);
        if self.is_owner(at) {
            self.fail("a primary is removed", at);
        }
        if self.ledger.removed.insert(id) && shard.is_some() {
            let left = self.servers_where(|other| other.copy_of == shard && self.is_member(other));
            if left.len() <= self.setup.replicas {
                self.fail("a node is removed before its successor has the data", at);
            }
        }
    }

    /// What is not as it should be when all nodes run and no work is wanted.
    pub(super) fn unfinished(&self) -> Option<String> {
        let work = &self.record().work;
        if work.is_pending() || work.moving.is_some() || !work.taken.is_empty() {
            return Some(format!("{work:?}"));
        }
        if let Some((host, drain)) = self.state.drains().next() {
            return Some(format!("{host} is {:?}", drain.stage));
        }
        let owners = (0..self.setup.shards).map(|shard| Some(self.servers[self.owner(shard)?].id));
        let owners: Vec<Option<Id>> = owners.collect();
        let mut members = self.servers.iter().filter(|server| !server.peers.is_empty());
        members.find_map(|server| {
            let why = if self.ledger.removed.contains(&server.id) {
                "was forgotten, and is not reset"
            } else if server.owners != owners || owners.contains(&None) {
                "names other owners"
            } else if server.primary.is_some() && !(owners.contains(&server.primary) && server.is_in_sync()) {
                "does not copy its primary"
            } else if server.peers.keys().any(|id| self.ledger.removed.contains(id)) {
                "lists a node that was removed"
            } else if self.record().work.is_retired(&node_id(server.id)) {
                "was replaced, and is not reset"
            } else {
                return None;
            };
            Some(format!("{} {why}", server.address))
        })
    }
}
