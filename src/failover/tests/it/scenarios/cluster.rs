//! A simulated cluster for planner scenarios: nodes probe model instances, and a leader plans, in steps of a millisecond.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use cfgserver_failover::detection::Tally;
use cfgserver_failover::planner::{
    self, Action, Case, FailoverPlan, FailoverRefusal, Order, OrderFailure, OrderLinkError, PlannerInput, PlannerState,
    ResolvedHost,
};
use cfgserver_model::{
    Address, ClockReading, Group, GroupId, Host, HostName, InstanceInfo, Instant, Node, NodeId, RunId, Sighting,
    Timestamp,
};
use cfgserver_protocol::FailoverOptions;
use cfgserver_state::{Command, CommandOutcome, Entry, LEVEL, State};

use super::points::{commit_point, order_point};
use super::render::{self, Names};
use super::server::{self, Server};

const START: u64 = 3_600_000;
const WALL: u64 = 1_700_000_000_000;
const PROPOSAL_MS: u64 = 2;
const ROUND_TRIP_MS: u64 = 1;
const LIMIT_MS: u64 = 500;

/// An effect that arrives later.
#[derive(Clone, Debug)]
enum Pending {
    Commit(GroupId, Command),
    LinkOpened(GroupId, Address),
    InfoRead(GroupId, Address),
    Ordered(GroupId, Address, RunId, Order),
    Answered(GroupId, Address, Box<Result<Option<InstanceInfo>, OrderFailure>>),
    Looked(GroupId, Host, u16, Option<Address>),
}

pub(super) struct FakeCluster {
    pub(super) now: u64,
    pub(super) state: State,
    pub(super) backup: State,
    pub(super) servers: BTreeMap<Address, Server>,
    pub(super) leader: NodeId,
    pub(super) alive: BTreeSet<NodeId>,
    /// Nodes and instances that do not reach each other.
    pub(super) cut: BTreeSet<(NodeId, Address)>,
    /// Addresses of host names.
    pub(super) hosts: BTreeMap<HostName, IpAddr>,
    /// Further addresses of instances.
    pub(super) also_at: BTreeMap<Address, Address>,
    /// The leader dies at this point.
    pub(super) stop_at: Option<String>,
    pub(super) lease: bool,
    pub(super) sightings: BTreeMap<NodeId, BTreeMap<Address, Sighting>>,
    pub(super) memories: BTreeMap<GroupId, PlannerState>,
    pending: Vec<(u64, Pending)>,
    proposing: BTreeSet<GroupId>,
    pub(super) dirty: BTreeSet<GroupId>,
    wake: BTreeMap<GroupId, u64>,
    pub(super) votes: BTreeMap<GroupId, Tally>,
    /// A verdict, the electorate or a primary changed.
    pub(super) news_of_votes: bool,
    output: Vec<String>,
}

impl FakeCluster {
    pub(super) fn new() -> Self {
        let mut cluster = Self {
            now: 0,
            state: State::default(),
            backup: State::default(),
            servers: BTreeMap::new(),
            leader: 1,
            alive: BTreeSet::new(),
            cut: BTreeSet::new(),
            hosts: BTreeMap::new(),
            also_at: BTreeMap::new(),
            stop_at: None,
            lease: true,
            sightings: BTreeMap::new(),
            memories: BTreeMap::new(),
            pending: Vec::new(),
            proposing: BTreeSet::new(),
            dirty: BTreeSet::new(),
            wake: BTreeMap::new(),
            votes: BTreeMap::new(),
            news_of_votes: true,
            output: Vec::new(),
        };
        cluster.commit(&Command::Raise { level: LEVEL });
        cluster.set_nodes(3);
        cluster
    }

    pub(super) fn set_nodes(&mut self, count: u64) {
        self.alive = (1..=count).collect();
        let node = |id: NodeId| Node { address: format!("10.9.9.{id}:26379"), ..Node::default() };
        let nodes = self.alive.iter().map(|id| (*id, node(*id))).collect();
        self.commit(&Command::Nodes { nodes });
    }

    pub(super) fn take_output(&mut self) -> Vec<String> {
        std::mem::take(&mut self.output)
    }

    pub(super) fn print(&mut self, text: impl AsRef<str>) {
        let text = render::renamed(&self.names(), text.as_ref());
        self.output.push(format!("{:>7} {text}", self.now));
    }

    pub(super) fn names(&self) -> Names {
        self.servers.iter().map(|(address, server)| (*address, server.name.clone())).collect()
    }

    /// The instance that answers at an address.
    pub(super) fn at(&self, address: Address) -> Option<&Server> {
        self.servers.get(self.also_at.get(&address).unwrap_or(&address))
    }

    fn at_mut(&mut self, address: Address) -> &mut Server {
        let address = self.also_at.get(&address).unwrap_or(&address);
        self.servers.get_mut(address).expect("an instance")
    }

    pub(super) fn server(&mut self, name: &str) -> &mut Server {
        let found = self.servers.values_mut().find(|server| server.name == name);
        found.unwrap_or_else(|| panic!("no server {name}"))
    }

    pub(super) fn group(&self, name: &str) -> Arc<Group> {
        self.state.group_named(name).expect("a monitored group").clone()
    }

    pub(super) fn wall(&self) -> Timestamp {
        Timestamp(WALL + self.now)
    }

    pub(super) fn times(&self) -> ClockReading {
        self.state.times(ClockReading::both(self.wall()))
    }

    /// The clock of some node was ahead by so much, and is right again: the log keeps that time.
    pub(super) fn clock_was_ahead(&mut self, ms: u64) {
        let entry = Entry::new(Command::Share { settings: Vec::new() }, Timestamp(self.wall().0 + ms));
        cfgserver_state::apply(&mut self.state, &entry);
    }

    pub(super) fn instant(&self) -> Instant {
        Instant(START + self.now)
    }

    /// Applies a command at once, and prints its events.
    pub(super) fn commit(&mut self, command: &Command) -> CommandOutcome {
        let entry = Entry::new(command.clone(), self.wall());
        let applied = cfgserver_state::apply(&mut self.state, &entry);
        let names = self.names();
        for event in &applied.events {
            if let Some(text) = render::event(&names, &event.kind) {
                self.output.push(format!("{:>7}     {text}", self.now));
            }
        }
        self.dirty.extend(self.state.groups().map(|group| group.id));
        self.news_of_votes = true;
        applied.outcome
    }

    /// Changes the leader. The new one has nothing but the log and its own sightings.
    pub(super) fn change_leader(&mut self, to: NodeId) {
        self.print(format!("node {to} leads"));
        self.leader = to;
        self.memories.clear();
        self.news_of_votes = true;
        self.pending.clear();
        self.proposing.clear();
        self.wake.clear();
        self.dirty.extend(self.state.groups().map(|group| group.id));
    }

    pub(super) fn crash_leader(&mut self) {
        self.alive.remove(&self.leader);
        let next = *self.alive.iter().next().expect("a node is left");
        self.change_leader(next);
    }

    /// Restarts all nodes, without their sightings.
    pub(super) fn crash_nodes(&mut self) {
        self.sightings.clear();
        self.change_leader(self.leader);
    }

    /// Replaces all nodes with new ones that start from the backup.
    pub(super) fn restore(&mut self) {
        self.state = self.backup.clone().restored(self.leader, self.wall(), self.wall(), None);
        self.set_nodes(3);
        self.crash_nodes();
    }

    fn stop_point(&mut self, point: &str) -> bool {
        if self.stop_at.as_deref() != Some(point) {
            return false;
        }
        self.stop_at = None;
        self.print(format!("leader {} dies: {point}", self.leader));
        self.crash_leader();
        true
    }

    /// Advances the time.
    pub(super) fn tick(&mut self, ms: u64) {
        for _ in 0..ms {
            self.now += 1;
            server::replicate(&mut self.servers, self.now);
            self.probe();
            self.count_votes();
            self.deliver_due();
            self.plan_dirty();
        }
    }

    fn deliver_due(&mut self) {
        let now = self.now;
        let (due, later): (Vec<_>, Vec<_>) =
            std::mem::take(&mut self.pending).into_iter().partition(|(at, _)| *at <= now);
        self.pending = later;
        let leader = self.leader;
        for (_, pending) in due {
            if self.leader == leader {
                self.deliver(pending);
            }
        }
    }

    fn deliver(&mut self, pending: Pending) {
        let now = self.instant();
        match pending {
            Pending::Commit(group, command) => self.committed(group, &command),
            Pending::LinkOpened(group, address) => {
                let read = self.read_on_link(address);
                self.memories.entry(group).or_default().link_opened(address, read, now);
                self.dirty.insert(group);
            }
            Pending::InfoRead(group, address) => {
                let read = self.read_on_link(address);
                self.memories.entry(group).or_default().info_read(address, read, now);
                self.dirty.insert(group);
            }
            Pending::Ordered(group, address, run_id, order) => self.ordered(group, address, &run_id, order),
            Pending::Looked(group, host, port, known) => {
                let found = self.find(&host, port, known);
                self.memories.entry(group).or_default().on_host_resolved(&host, port, found, now);
                self.dirty.insert(group);
            }
            Pending::Answered(group, address, answer) => {
                self.memories.entry(group).or_default().on_order_reply(address, *answer, now);
                self.dirty.insert(group);
            }
        }
    }

    fn read_on_link(&self, address: Address) -> Result<InstanceInfo, OrderLinkError> {
        if self.reaches(self.leader, address) {
            return Ok(self.facts_at(address));
        }
        let dead = self.at(address).is_some_and(|server| !server.alive);
        let cut = self.cut.contains(&(self.leader, address));
        Err(if dead && !cut { OrderLinkError::Refused } else { OrderLinkError::Failed })
    }

    /// The address of a host, with the instance there unless it is the one on record.
    fn find(&self, host: &Host, port: u16, known: Option<Address>) -> Option<ResolvedHost> {
        let ip = match host {
            Host::Name(name) => *self.hosts.get(name)?,
            Host::Ip(ip) => *ip,
        };
        let is_asked = matches!(host, Host::Ip(_)) || known.is_some_and(|known| known.ip != ip);
        let address = Address { ip, port };
        let info = self.read_on_link(address).ok().filter(|_| is_asked);
        let there = info.map(|info| (address, info));
        Some(ResolvedHost {
            ips: vec![ip],
            instance: there,
            dir: self.at(address).map(Server::dir).unwrap_or_default(),
        })
    }

    fn committed(&mut self, group: GroupId, command: &Command) {
        self.proposing.remove(&group);
        let point = commit_point(command);
        if point.is_some_and(|point| self.stop_point(&format!("before {point}"))) {
            return;
        }
        let outcome = self.commit(command);
        if let CommandOutcome::Rejected(rejection) = outcome {
            self.print(format!("rejected: {rejection}"));
            self.memories.entry(group).or_default().proposal_failed();
        }
        if let Some(point) = point {
            self.stop_point(&format!("after {point}"));
        }
    }

    fn ordered(&mut self, group: GroupId, address: Address, run_id: &RunId, order: Order) {
        let point = order_point(&order);
        if self.stop_point(&format!("before {point}")) {
            return;
        }
        let now = self.now;
        let order = self.at_known_addresses(order);
        let answer = if !self.lease {
            Err(OrderFailure::LeaseLost)
        } else if !self.reaches(self.leader, address) {
            match self.read_on_link(address) {
                Err(OrderLinkError::Refused) => Err(OrderFailure::Unreachable),
                _ => Err(OrderFailure::Unknown),
            }
        } else if self.facts_at(address).run_id != *run_id {
            Err(OrderFailure::OtherProcess)
        } else if std::mem::take(&mut self.at_mut(address).drops) {
            Err(OrderFailure::Unknown)
        } else {
            let result = self.at_mut(address).carry_out(&order, now);
            match result {
                Ok(()) => Ok(Some(self.facts_at(address))),
                Err(text) => Err(OrderFailure::Refused(text.into())),
            }
        };
        if let Err(fault) = &answer {
            self.print(format!("{order} at {address} failed: {fault:?}"));
        }
        if self.stop_point(&format!("after {point}")) {
            return;
        }
        let wait_ms = if answer == Err(OrderFailure::Unknown) && !self.reaches(self.leader, address) {
            LIMIT_MS
        } else {
            ROUND_TRIP_MS
        };
        self.pending.push((now + wait_ms, Pending::Answered(group, address, Box::new(answer))));
    }

    /// Instances of the model follow others at their first address.
    fn at_known_addresses(&self, order: Order) -> Order {
        match order {
            Order::ReplicaOf { primary, host, disconnect_clients } => Order::ReplicaOf {
                primary: self.at(primary).map_or(primary, |server| server.address),
                host,
                disconnect_clients,
            },
            order => order,
        }
    }

    fn plan_dirty(&mut self) {
        let now = self.now;
        let woken: Vec<GroupId> = self.wake.iter().filter(|(_, at)| **at <= now).map(|(id, _)| *id).collect();
        self.dirty.extend(woken);
        for id in std::mem::take(&mut self.dirty) {
            self.wake.remove(&id);
            if self.proposing.contains(&id) {
                self.dirty.insert(id);
                continue;
            }
            let leader = self.leader;
            self.plan(id);
            if self.leader != leader {
                return;
            }
        }
    }

    fn plan(&mut self, id: GroupId) {
        let Some(group) = self.state.group(id).cloned() else {
            return;
        };
        let now = self.instant();
        let mut memory = self.memories.remove(&id).unwrap_or_else(|| PlannerState::new(now));
        let mut is_new = false;
        let plan = self.with_scene(&group, |input| {
            memory.observe(input, now);
            let plan = planner::plan(input, &memory, now);
            assert_eq!(plan, planner::plan(input, &memory, now), "the same scene gives the same plan");
            assert_eq!(plan.defect, None, "it must never be planned");
            is_new = memory.is_new_decision(&plan);
            memory.on_plan_started(input, &plan, now);
            plan
        });
        self.memories.insert(id, memory);
        if is_new {
            self.print_cases(&plan.cases);
        }
        if let Some(at) = plan.wake_at {
            assert!(at > now, "a plan asks to be woken in the past");
            self.wake.insert(id, at.0 - START);
        }
        for action in plan.actions {
            self.act(&group, action);
        }
    }

    pub(super) fn with_scene<T>(&self, group: &Group, look: impl FnOnce(&PlannerInput<'_>) -> T) -> T {
        let nothing = BTreeMap::new();
        let tally = self.tally(group);
        look(&PlannerInput {
            group,
            sightings: self.sightings.get(&self.leader).unwrap_or(&nothing),
            tally: &tally,
            fleet: &self.state,
            node: self.leader,
            times: self.times(),
        })
    }

    fn print_cases(&mut self, cases: &[Case]) {
        self.print(format!("case: {}", Case::join(cases)));
    }

    /// SENTINEL FAILOVER on the leader, or a failover for `cfgserver run`.
    pub(super) fn manual_failover(&mut self, name: &str, options: FailoverOptions, case: Case) {
        let group = self.group(name);
        let now = self.instant();
        let mut memory = self.memories.remove(&group.id).unwrap_or_else(|| PlannerState::new(now));
        let asked = self.with_scene(&group, |input| {
            let plan = FailoverPlan {
                actions: planner::plan_manual_failover(input, &memory, options, now)?,
                cases: vec![case],
                ..FailoverPlan::default()
            };
            memory.on_plan_started(input, &plan, now);
            Ok::<_, FailoverRefusal>(plan.actions)
        });
        self.memories.insert(group.id, memory);
        match asked {
            Ok(actions) => {
                if let [Action::Propose(record @ Command::Learn { .. })] = actions.as_slice() {
                    self.print(render::command(&self.names(), record));
                    self.commit(record);
                    return self.manual_failover(name, options, case);
                }
                self.print_cases(&[case]);
                for action in actions {
                    self.act(&group, action);
                }
            }
            Err(refusal) => self.print(format!("refused: {refusal:?}")),
        }
    }

    fn act(&mut self, group: &Group, action: Action) {
        let id = group.id;
        match action {
            Action::Propose(command) => {
                self.print(render::command(&self.names(), &command));
                self.proposing.insert(id);
                self.pending.push((self.now + PROPOSAL_MS, Pending::Commit(id, command)));
            }
            Action::Order { address, run_id, order } => {
                self.print(format!("order {address}: {order}"));
                self.pending.push((self.now + ROUND_TRIP_MS, Pending::Ordered(id, address, run_id, order)));
            }
            Action::OpenLink(address) => {
                let wait_ms =
                    if self.read_on_link(address) == Err(OrderLinkError::Failed) { LIMIT_MS } else { ROUND_TRIP_MS };
                self.pending.push((self.now + wait_ms, Pending::LinkOpened(id, address)));
            }
            Action::ReadInfo(address) => {
                self.pending.push((self.now + ROUND_TRIP_MS, Pending::InfoRead(id, address)));
            }
            Action::ResolveHost { host, port, known } => {
                self.pending.push((self.now + ROUND_TRIP_MS, Pending::Looked(id, host, port, known)));
            }
            Action::RefreshInfo => self.refresh_info(group),
            Action::HandOver(node) => {
                self.print(format!("hand over to node {node}"));
                self.change_leader(node);
            }
        }
    }
}
