//! A node: drives the real probe and the real leader as the tokio services do; the other files each mirror one service.
//!
//! ```text
//! log.rs's entries -> Feed -> roster -> probes -> sightings -> voter -> leader's votes
//!                                                           \-> leader: LeaderEngine -> links, proposals
//! ```

mod conversations;
mod feed;
mod leader;
mod partition;
mod probe;
mod proxies;
mod roster;
mod stalls;
mod voter;

use std::collections::BTreeMap;
use std::sync::Arc;

use cfgserver_api::view::LocalKnowledge;
use cfgserver_failover::detection::Probing;
use cfgserver_leader::leadership::TermVotes;
use cfgserver_model::defects::{self, Mutation};
use cfgserver_model::{Address, ClockReading, GroupId, MyId, NodeId, NodeRole, Sighting, Sightings, Term, Timestamp};
use cfgserver_protocol::{NodeStatus, WriteError, WriteReply};
use cfgserver_raft::consensus::Leadership;
use cfgserver_state::proxies::{KnownProxies, ObservedProxy};
use cfgserver_state::{Entry, State};
pub(crate) use conversations::{Answer, Sent, TaskId};
use feed::Feed;
use leader::Leader;
use roster::Probes;
use stalls::Stalls;
use voter::Voter;

use crate::core::Core;
use crate::event::Event;
use crate::log::Origin;

/// Wall-clock time at the beginning.
pub(crate) const WALL: u64 = 1_700_000_000_000;
/// How long a write may take.
const WRITE_MS: u64 = 5_000;

/// What waits for a proposal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Waiter {
    /// The leader, about a group.
    Leader { term: Term, group: GroupId },
    /// A client's write that came from a node.
    Request { request: u64, from: NodeId },
    /// The leader, about the membership.
    Keeper { term: Term },
    /// Nobody: the state shows it.
    Nobody,
    /// A conversation of the leader.
    Task { number: u64, serial: u64 },
    /// A RESET that is planned again when groups moved on.
    Reset { request: u64, from: NodeId },
}

/// What a node sees.
#[derive(Default)]
pub(crate) struct Seen(pub(crate) BTreeMap<GroupId, BTreeMap<Address, Sighting>>);

impl Sightings for Seen {
    fn sighting(&self, group: GroupId, address: Address) -> Option<Sighting> {
        self.0.get(&group)?.get(&address).cloned()
    }
}

impl LocalKnowledge for Seen {}

/// A node.
pub(crate) struct Node {
    pub(crate) id: NodeId,
    pub(crate) life: u32,
    pub(crate) running: bool,
    /// It will never run again, or never as this node.
    pub(crate) gone: bool,
    pub(crate) started_at: u64,
    pub(crate) paused_until: u64,
    /// What came while it stood still: it finds all of that when it goes on, whenever that is.
    pub(crate) missed: Vec<Event>,
    /// The wall clock is ahead by this.
    pub(crate) skew_ms: i64,
    /// What the cluster's time is ahead of the world's, at least: `clock::Clock::advance_to`.
    lead_ms: u64,
    /// What was published: on the board.
    pub(crate) state: Arc<State>,
    pub(crate) applied: usize,
    feed: Feed,
    pub(crate) view: Leadership,
    /// The term in which it gives leadership away.
    gives_away: Term,
    stalls: Stalls,
    probes: Probes,
    partition: partition::Partition,
    pub(crate) seen: Seen,
    voter: Voter,
    votes: TermVotes,
    pub(crate) leader: Option<Leader>,
    waiting: BTreeMap<u64, Waiter>,
    /// What agents have reported to it.
    known_proxies: KnownProxies,
    /// What is in its data directory of them, and since when.
    saved_proxies: (Vec<ObservedProxy>, u64),
    sends_proxies: bool,
    proxies_asked_at: u64,
    pub(crate) status: NodeStatus,
    /// When it last thought that an instance is down: the truth, for invariants.
    pub(crate) judged_down: BTreeMap<(GroupId, Address), u64>,
    /// Events that subscribers of this node are to be told.
    pub(crate) published: Vec<cfgserver_model::Event>,
}

impl Node {
    pub(crate) fn new(id: NodeId) -> Self {
        Self {
            id,
            life: 0,
            running: false,
            gone: false,
            started_at: 0,
            paused_until: 0,
            missed: Vec::new(),
            skew_ms: 0,
            lead_ms: 0,
            state: Arc::default(),
            applied: 0,
            feed: Feed::default(),
            view: Leadership::default(),
            gives_away: 0,
            stalls: Stalls::new(0),
            probes: Probes::new(id, Probing::All),
            partition: partition::Partition::default(),
            seen: Seen::default(),
            voter: Voter::new(0),
            votes: TermVotes::default(),
            leader: None,
            waiting: BTreeMap::new(),
            known_proxies: KnownProxies::default(),
            saved_proxies: (Vec::new(), 0),
            sends_proxies: false,
            proxies_asked_at: 0,
            status: NodeStatus { id, my_id: my_id(id), ..NodeStatus::default() },
            judged_down: BTreeMap::new(),
            published: Vec::new(),
        }
    }

    /// A new process: everything volatile is gone, the log is there.
    pub(crate) fn start(&mut self, core: &mut Core) {
        let (id, skew_ms) = (self.id, self.skew_ms);
        let (life, applied, term, gone) = (self.life + 1, self.applied, self.view.term, self.gone);
        assert!(!gone, "it is gone for good");
        let saved_proxies = std::mem::take(&mut self.saved_proxies);
        let partition = self.partition.restarted();
        *self = Self::new(id);
        self.partition = partition;
        self.life = life;
        self.running = true;
        self.started_at = core.now;
        self.skew_ms = skew_ms;
        self.applied = applied;
        self.view.term = term;
        self.stalls = Stalls::new(core.now);
        self.probes = Probes::new(id, core.settings.probing);
        self.voter = Voter::new(self.wall(core).0);
        core.net.down.remove(&id);
        core.log.lives.insert(id, life);
        core.log.applied.insert(id, applied);
        core.log.applying.insert(id, false);
        core.tell_node(id, || format!("starts, has applied {applied}"));
        // They stay in its file.
        self.saved_proxies.clone_from(&saved_proxies);
        self.remember_proxies(core, saved_proxies);
        self.feed_start(core);
        core.after(0, Event::PartitionLook { node: id, life });
        core.topology_changed();
    }

    pub(crate) fn stop(&mut self, core: &mut Core) {
        core.tell_node(self.id, || "ends".to_owned());
        self.running = false;
        self.paused_until = 0;
        self.missed.clear();
        core.net.paused.remove(&self.id);
        core.net.down.insert(self.id);
        for server in &mut core.fleet.servers {
            let (id, life) = (self.id, self.life);
            server.conns.retain(|_, conn| (conn.owner.node, conn.owner.life) != (id, life));
        }
        self.leader = None;
        core.node_gone(self.id);
    }

    /// What the clock of its machine shows.
    pub(crate) fn wall(&self, core: &Core) -> Timestamp {
        Timestamp((WALL + core.now).saturating_add_signed(self.skew_ms))
    }

    /// Both clocks that show a date.
    pub(crate) fn times(&self, core: &Core) -> ClockReading {
        ClockReading { wall: self.wall(core), log: self.time(core) }
    }

    /// The cluster's time.
    pub(crate) fn time(&self, core: &Core) -> Timestamp {
        self.wall(core).max(Timestamp(core.now + self.lead_ms))
    }

    /// Puts a command into the log, as the leader that it believes to be.
    pub(crate) fn propose(&mut self, core: &mut Core, command: cfgserver_state::Command, waiter: Waiter) {
        let proposal = core.serial();
        self.waiting.insert(proposal, waiter);
        let origin = Origin { node: self.id, life: self.life, proposal };
        let at = self.time(core);
        if defects::is_on(Mutation::EventBeforeCommit) {
            let mut state = self.state.as_ref().clone();
            let entry = Entry::new(command.clone(), at);
            core.publishing = true;
            self.published.extend(cfgserver_state::apply(&mut state, &entry).events);
        }
        if !core.append(self.view.term, origin, Entry::new(command, at)) {
            core.coverage.mark("log: proposals of a stale leader");
        }
        let (node, life) = (self.id, self.life);
        core.after(WRITE_MS, Event::ProposalLimit { node, life, proposal });
    }

    /// What became of a proposal.
    pub(crate) fn proposed(&mut self, core: &mut Core, proposal: u64, result: Result<WriteReply, WriteError>) {
        let Some(waiter) = self.waiting.remove(&proposal) else {
            return;
        };
        if result.is_err() {
            core.coverage.mark("log: proposals of unknown outcome");
        }
        match waiter {
            Waiter::Leader { term, group } => {
                if self.leads(term) {
                    self.leader_proposed(core, group, result);
                }
            }
            Waiter::Keeper { term } => {
                if self.leads(term) {
                    self.kept_members(core);
                }
            }
            Waiter::Nobody => {}
            Waiter::Task { number, serial } => self.task_proposed(core, number, serial, result),
            Waiter::Request { request, from } => self.answer_write(core, request, from, result),
            Waiter::Reset { request, from } => self.reset_proposed(core, request, from, result),
        }
    }

    /// Sends the result of a write back to the node that its client is connected to.
    pub(crate) fn answer_write(
        &self,
        core: &mut Core,
        request: u64,
        from: NodeId,
        result: Result<WriteReply, WriteError>,
    ) {
        let result = Box::new(result.map(|reply| (reply, self.applied)));
        let ms = if from == self.id { 0 } else { core.delay() };
        if core.net.goes(self.id, from) {
            core.after(ms, Event::WriteDone { request, result });
        }
    }

    /// Whether its service leads in that term.
    pub(crate) fn leads(&self, term: Term) -> bool {
        self.leader.is_some() && self.view.is_leader && self.view.term == term
    }

    /// The majority lease holds, right now.
    pub(crate) fn holds_lease(&self, core: &Core) -> bool {
        let is_elected_again = core.log.leader == Some(self.id) && core.log.term != self.view.term;
        self.view.is_leader && !is_elected_again && self.gives_away != self.view.term && core.holds_lease(self.id)
    }

    /// Somebody leads in a newer term, or in a term that it knows.
    pub(crate) fn learn_leader(&mut self, core: &mut Core, term: Term, leader: NodeId) {
        let newer = term > self.view.term || (term == self.view.term && self.view.leader.is_none());
        if !newer {
            return;
        }
        self.set_view(core, Leadership { leader: Some(leader), term, is_leader: false });
        self.note_leadership(core);
    }

    /// Leads once everything of before its term is applied and published.
    pub(crate) fn note_leadership(&mut self, core: &mut Core) {
        let elected = core.log.leader == Some(self.id) && core.log.term == self.view.term && core.log.led;
        let knows = self.feed.ready()
            && core.log.entries.get(self.applied.wrapping_sub(1)).is_some_and(|last| last.term == self.view.term);
        if elected && knows && !self.view.is_leader {
            let view = Leadership { is_leader: true, ..self.view };
            self.set_view(core, view);
        }
    }

    fn set_view(&mut self, core: &mut Core, view: Leadership) {
        let led = self.view.is_leader;
        self.view = view;
        self.status.leader = view.leader;
        self.status.term = view.term;
        if led && !view.is_leader {
            core.tell_node(self.id, || format!("leads no more; {:?} does in term {}", view.leader, view.term));
            self.leader_leaves(core);
        }
        if view.is_leader {
            core.tell_node(self.id, || format!("leads in term {}", view.term));
            self.leader = Some(Leader::new(self.id, view.term, core.now));
            if self.state.pool_count() > 0 {
                self.roll_out(core);
            }
            if core.settings.merges_groups() {
                self.run_merges(core);
            }
            if core.settings.has_regions {
                self.watch_keepers(core);
            }
            self.leader_wake_now(core);
        }
        self.follow_state(core);
        self.voter_leadership_changed(core);
    }
}

/// A node as the others know it.
pub(crate) fn peer(id: NodeId, role: NodeRole) -> cfgserver_model::Node {
    cfgserver_model::Node {
        address: format!("10.9.9.{id}:26379"),
        my_id: my_id(id),
        role,
        ..cfgserver_model::Node::default()
    }
}

pub(crate) fn my_id(id: NodeId) -> MyId {
    MyId(format!("{id:08}{id:032}").into())
}
