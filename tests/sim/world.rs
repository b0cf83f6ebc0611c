//! A whole world: nodes, instances, clients, faults; time goes from event to event.

mod end;
mod scene;
pub(crate) mod setup;

use cfgserver_failover::probing::ProbeRequest;
use cfgserver_model::{GroupName, NodeId};
use cfgserver_test_support::chance::Chance;
use end::LOOK_MS;
use scene::Stage;

use crate::clients::Clients;
use crate::core::{Core, START};
use crate::event::{Event, ProbeAnswer, ProbeLink};
use crate::faults::{Budget, Mode, Trap};
use crate::invariants::Invariants;
use crate::node::Node;
use crate::record::{Coverage, Story};
use crate::settings::Settings;

/// A run with more events is in a livelock.
const EVENTS_MAX: u64 = 3_000_000;

pub(crate) struct Simulation {
    pub(crate) core: Core,
    pub(crate) nodes: Vec<Node>,
    pub(crate) clients: Clients,
    pub(crate) invariants: Invariants,
    pub(crate) events: u64,
    pub(crate) traps: Vec<Trap>,
    pub(crate) budget: Budget,
    quiet: end::Quiet,
    pub(crate) finished: bool,
}

impl Simulation {
    /// The world that a seed decides.
    pub(crate) fn draw(seed: u64, draw: fn(&mut Chance, Mode) -> Settings, story: Story) -> Self {
        let mut chance = Chance::new(seed);
        let settings = draw(&mut chance, Mode::of(seed)).with_initial_defaults(seed);
        Self::new(settings, chance, story)
    }

    pub(crate) fn new(settings: Settings, chance: Chance, story: Story) -> Self {
        let invariants = match settings.workloads {
            Some(_) if settings.confirming > 0 => Invariants::about_confirmed_writes(settings.mode),
            Some(_) => Invariants::about_data(),
            None if settings.merges_groups() => Invariants::about_merges(),
            None => Invariants::new(),
        };
        let mut core = Core::new(settings, chance, story);
        let mut world = {
            setup::make_instances(&mut core);
            setup::found(&mut core);
            let nodes = (1..=core.settings.nodes).map(Node::new).collect();
            Self {
                nodes,
                clients: Clients::default(),
                invariants,
                events: 0,
                traps: Vec::new(),
                budget: Budget::at_start(&core.settings),
                quiet: end::Quiet::default(),
                finished: false,
                core,
            }
        };
        world.begin();
        world
    }

    /// What it has reached.
    pub(crate) fn take_coverage(&mut self) -> Coverage {
        let mut coverage = std::mem::take(&mut self.core.coverage);
        coverage.rules = self.core.judged.take();
        coverage
    }

    fn begin(&mut self) {
        if self.core.story.is_kept() {
            let settings = format!("{:?}", self.core.settings);
            self.core.tell("seed", || settings);
        }
        self.core.coverage.mark(self.core.settings.mode.name());
        let applied = self.core.log.entries.len();
        self.core.log.founded = applied;
        for node in &mut self.nodes {
            node.applied = applied;
            node.start(&mut self.core);
        }
        for group in 0..self.core.settings.groups.len() {
            self.core.after(1, Event::WriterTurn { group });
        }
        self.clients_begin();
        self.plan_faults();
        self.start_keepers();
        let quiet_at = START + self.core.settings.calm_ms + self.core.settings.chaos_ms;
        self.core.push(quiet_at, Event::Quiet);
    }

    /// The next thing happens; an error is a broken invariant.
    pub(crate) fn step(&mut self) -> Result<(), String> {
        let Some(event) = self.core.pop() else {
            return Err("the world stands still".to_owned());
        };
        self.events += 1;
        if self.events > EVENTS_MAX {
            return Err("the run never ends".to_owned());
        }
        self.handle(event)?;
        self.core.drain_fleet();
        if std::mem::take(&mut self.core.log.retiring) {
            self.retire_nodes();
        }
        self.publish();
        if !self.core.facts.is_empty() {
            let facts = std::mem::take(&mut self.core.facts);
            if !self.traps.is_empty() {
                self.spring_traps(&facts);
            }
            if self.core.settings.merges_groups() {
                self.strike_after_steps(&facts);
            }
            if self.has_history() {
                self.write_history(&facts);
            }
            let stage = Stage { core: &self.core, nodes: &self.nodes, clients: &self.clients };
            for fact in &facts {
                self.invariants.check(&stage, fact)?;
            }
        }
        Ok(())
    }

    fn handle(&mut self, event: Event) -> Result<(), String> {
        if let Some(id) = event.node() {
            self.send_to_node(id, event);
            return Ok(());
        }
        match event {
            Event::Replicate { who, generation } => {
                let now = self.core.now;
                self.core.fleet.replicate(who, generation, now);
            }
            Event::WriterTurn { group } => self.writer_turn(group),
            Event::Waiting(waiter) => self.wait_for_replicas(waiter),
            Event::Pinged(link) => self.pinged(link),
            Event::InfoAsked(link) => self.info_asked(link),
            Event::ProbeOrders(link, request) => self.probe_orders(link, request),
            Event::TryCommit { term } => self.core.try_commit(term),
            Event::Election { number } => self.core.election(number),
            Event::ClientTurn { client, connection } => self.client_turn(client, connection),
            Event::Proxy { proxy, connection, step } => self.proxy_step(proxy, connection, *step),
            Event::OperatorTurn { operator } => self.operator_turn(operator),
            Event::AgentTurn { proxy } => self.agent_turn(proxy),
            Event::ParentAsks(parent) => self.parent_asks(parent),
            Event::KeyTurn => self.key_turn(),
            Event::ReshapeTurn => self.reshape_turn(),
            Event::KeeperTurn { who, group } => self.keeper_turn(who, group),
            Event::Sent(sent) => self.sent(sent),
            Event::WriteDone { request, result, .. } => self.write_done(request, *result),
            Event::WriteRetry { request } => self.write_attempt(request),
            Event::WriteLimit { request } => self.write_limit(request),
            Event::Accident(kind) => self.accident(kind),
            Event::Fault(fault) => self.fault(fault),
            Event::NodeResumed { node } => self.nodes[node as usize - 1].resume(&mut self.core),
            Event::NodeStarts { node } => {
                let known = &self.nodes[node as usize - 1];
                if !known.running && !known.gone {
                    self.nodes[node as usize - 1].start(&mut self.core);
                }
            }
            Event::Quiet => {
                self.quiet.since = self.core.now;
                self.make_quiet();
                self.core.after(LOOK_MS, Event::Look);
            }
            Event::Look => return self.look(),
            other => panic!("an event of a node without a node: {other:?}"),
        }
        Ok(())
    }

    /// For that life of the node, once it runs.
    fn send_to_node(&mut self, id: NodeId, event: Event) {
        let node = &self.nodes[id as usize - 1];
        if !node.running || event.life().is_some_and(|life| life != node.life) {
            if let Event::ProxiesSeen { from, .. } = event {
                self.nodes[from as usize - 1].proxies_unseen();
            }
            return;
        }
        if node.paused_until > 0 {
            self.nodes[id as usize - 1].missed.push(event);
            return;
        }
        self.at_node(id, event);
    }

    fn at_node(&mut self, id: NodeId, event: Event) {
        let (node, core) = (&mut self.nodes[id as usize - 1], &mut self.core);
        match event {
            Event::ConnEnded { server, conn, .. } => node.conn_ended(core, server, conn),
            Event::ProbeWake { group, address, serial, .. } => node.probe_wake(core, group, address, serial),
            Event::ProbeConnected { group, address, attempt, reached, .. } => {
                node.probe_connected(core, group, address, attempt, reached);
            }
            Event::ProbeAnswered { group, address, attempt, answer, .. } => {
                node.probe_answered(core, group, address, attempt, answer);
            }
            Event::VoterDue { .. } => node.voter_due(core),
            Event::Report { from, life, serial, report, .. } => node.report(core, from, life, serial, &report),
            Event::Acked { serial, ack, .. } => node.voter_acked(core, serial, ack),
            Event::LeaderWake { term, .. } => node.leader_turn(core, term),
            Event::ProxiesDue { .. } => node.proxies_due(core),
            Event::ProxiesSeen { from, proxies, .. } => {
                let is_taken = node.proxies_seen(core, from, proxies);
                if !is_taken {
                    self.nodes[from as usize - 1].proxies_unseen();
                }
            }
            Event::ProxiesAsked { from, .. } => node.proxies_asked(core, from),
            Event::ProxiesTold { news, .. } => node.proxies_told(core, *news),
            Event::TaskGoesOn { task, answer } => node.task_goes_on(core, task, Some(answer)),
            Event::ChangeLook { term, .. } => node.change_look(core, term),
            Event::HandedOver { term, .. } => node.handed_over(core, term),
            Event::LearnLeader { term, leader, .. } => node.learn_leader(core, term, leader),
            Event::Apply { .. } => node.apply(core),
            Event::FeedTick { .. } => node.feed_tick(core),
            Event::PartitionLook { .. } => node.partition_look(core),
            Event::Proposed { proposal, result, .. } => node.proposed(core, proposal, result),
            Event::ProposalLimit { proposal, .. } => {
                node.proposed(core, proposal, Err(cfgserver_protocol::WriteError::Unknown));
            }
            Event::WriteAt { request, from, write, .. } => node.write_here(core, request, from, *write),
            _ => {}
        }
    }

    /// A PING has been answered, or waits in an instance that hangs.
    fn pinged(&mut self, link: ProbeLink) {
        let ProbeLink { node, server, conn, .. } = link;
        let now = self.core.now;
        let instance = &self.core.fleet.servers[server];
        if !self.core.is_live(server, conn) {
            return;
        }
        if !self.core.goes_to(node, server) || !self.core.comes_from(node, server) {
            return self.core.lose(server, conn);
        }
        if instance.hung(now) {
            let at = instance.hung_until;
            return self.core.push(at, Event::Pinged(link));
        }
        self.core.note_service(server);
        let instance = &self.core.fleet.servers[server];
        let meaning = if instance.loading(now) {
            cfgserver_failover::detection::PingReply::NotReady
        } else {
            cfgserver_failover::detection::PingReply::Pong
        };
        // It takes both ways in one: the node hears at once, unless it stands still.
        self.send_to_node(node, link.answered(ProbeAnswer::Ping(meaning)));
    }

    fn probe_orders(&mut self, link: ProbeLink, request: ProbeRequest) {
        let ProbeLink { node, server, conn, .. } = link;
        let now = self.core.now;
        let instance = &self.core.fleet.servers[server];
        if !self.core.is_live(server, conn) {
            return;
        }
        if instance.hung(now) {
            return self.core.push(instance.hung_until, Event::ProbeOrders(link, request));
        }
        let reply = self.core.fleet.execute(server, conn, &[request.words("")], now).remove(0);
        if !self.core.comes_from(node, server) {
            return self.core.lose(server, conn);
        }
        let ms = self.core.delay();
        self.core.after(ms, link.answered(ProbeAnswer::Other(request, reply)));
    }

    fn info_asked(&mut self, link: ProbeLink) {
        let ProbeLink { node, server, conn, .. } = link;
        let now = self.core.now;
        let instance = &self.core.fleet.servers[server];
        if !self.core.is_live(server, conn) {
            return;
        }
        if instance.hung(now) {
            let at = instance.hung_until;
            return self.core.push(at, Event::InfoAsked(link));
        }
        if self.core.comes_from(node, server) {
            let facts = self.core.facts_of(server);
            let ms = self.core.delay();
            self.core.after(ms, link.answered(ProbeAnswer::Info(facts)));
        } else {
            self.core.lose(server, conn);
        }
    }

    /// An empty node starts and waits to be added.
    pub(crate) fn join_node(&mut self) -> NodeId {
        let id = self.nodes.len() as NodeId + 1;
        self.nodes.push(Node::new(id));
        for proxy in &mut self.clients.ring_proxies {
            proxy.meet_new_node();
        }
        self.core.net.nodes = id;
        self.core.net.waiting.insert(id);
        self.nodes[id as usize - 1].start(&mut self.core);
        id
    }

    fn writer_turn(&mut self, group: usize) {
        let ms = self.core.settings.write_every_ms;
        let ms = self.core.chance.within(ms / 2, ms + ms / 2);
        self.core.after(ms, Event::WriterTurn { group });
        self.look_at_budget();
        for who in 0..self.core.fleet.servers.len() {
            self.core.fleet.save_if_due(who);
            self.core.note_service(who);
        }
        if self.core.settings.confirming > 0 {
            return self.write_and_wait();
        }
        let now = self.core.now;
        let state = self.core.log.state();
        let committed = state.group_named(&group_name(group).to_string()).map(AsRef::as_ref);
        let at = committed.and_then(|group| self.core.fleet.member(group, group.primary));
        let any = |fleet: &crate::redis::Fleet| {
            (0..fleet.servers.len())
                .find(|who| fleet.servers[*who].home == Some(group) && fleet.servers[*who].is_primary())
        };
        let stale = self.core.chance.permille(150);
        let target = if stale { any(&self.core.fleet) } else { at };
        if let Some(target) = target {
            let bytes = self.core.chance.within(1, 200);
            if self.core.fleet.write(target, bytes, now) && group == 0 {
                self.note_write_after_loss(target, at);
            }
        }
    }
}

pub(crate) fn group_name(group: usize) -> GroupName {
    GroupName::new(format!("shard-{}", group + 1)).unwrap()
}
