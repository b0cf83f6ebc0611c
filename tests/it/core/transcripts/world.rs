//! A node without sockets: a state that commands are applied to, sightings that a test sets, one connection.

mod clients;
mod scripts;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bytes::BytesMut;
use cfgserver_api::commands::{Effect, LocalAction, RANDOM_BYTES, Session, dispatch};
use cfgserver_api::status::Answers;
use cfgserver_api::view::{Files, ListenerMode, LocalKnowledge, Stats, View};
use cfgserver_maintenance::fleet::{FleetPlanInput, InstancePlanInfo, plan};
use cfgserver_maintenance::planned_work::{FleetObservations, JoinRequirements, check_drain};
use cfgserver_model::access::DenialLog;
use cfgserver_model::pools::{PoolConfig, PoolName, PoolServer, ServerName};
use cfgserver_model::resp::{Reply, Request, encode};
use cfgserver_model::ring::{Distribution, HashTag, KeyHash, RingConfig};
use cfgserver_model::runtime_settings::RuntimeSettings;
use cfgserver_model::{
    AckingReplicas, Address, AofState, ClockReading, Event, EventKind, FailoverAbortReason, FailoverKind,
    FullSyncProgress, GroupId, GroupName, HostName, InstanceInfo, InstanceRef, Instant, Lineage, LinkState, LoadedKeys,
    Member, MemorySizes, MyId, Node, NodeId, NodeRole, ReconfStep, RequestCounts, RequestedBy, Role, RunId,
    ServerRelease, Setting, Sighting, Sightings, Timestamp, Verdict, WriteMinimum,
};
use cfgserver_protocol::{
    FleetRequest, MonitorByHostName, NodeStatus, PeerStatus, PlannedRequest, RaftRole, Write, WriteError, WriteReply,
};
use cfgserver_state::foreign_sentinels::ForeignSentinels;
use cfgserver_state::keepers::KeeperRequest;
use cfgserver_state::proxies::{KnownProxies, ObservedProxy, ProxyRegistry, ProxyRequest};
use cfgserver_state::sentinel::{RenderedEvent, StateTransition, render_event_with_hosts};
use cfgserver_state::{
    Command, CommandOutcome, Entry, FleetChange, IneligibleReason, PoolChange, SharedSetting, State, SwitchProof, apply,
};
use clients::OneClient;
use scripts::Scripts;

const WALL_START: Timestamp = Timestamp(1_700_000_000_000);

/// Programs lie in /bin.
struct BinOnly;

impl Files for BinOnly {
    fn is_executable(&self, path: &str) -> bool {
        path.starts_with("/bin/")
    }

    /// Other accounts connect from ports below 1024.
    fn is_own_account(&self, client: std::net::SocketAddr, _: std::net::SocketAddr) -> bool {
        client.port() >= 1024
    }
}

/// The world of one transcript.
pub(crate) struct TranscriptNode {
    state: State,
    /// The state that the connection sees; behind `state` while events are held.
    sightings: Seen,
    node: NodeStatus,
    runtime_settings: RuntimeSettings,
    scripts: Scripts,
    proxies: Proxies,
    /// Lines of CLIENT LIST about others.
    others: String,
    face: ListenerMode,
    denials: DenialLog,
    session: Session,
    queue: VecDeque<RenderedEvent>,
    held: bool,
    next_write: Option<WriteError>,
    now: Instant,
    wall: Timestamp,
    output: BytesMut,
}

impl TranscriptNode {
    pub(crate) fn new() -> Self {
        let now = Instant(3_600_000);
        let node = NodeStatus {
            id: 1,
            my_id: my_id(1),
            run_id: "f".repeat(40),
            process_id: 4711,
            listen: "127.0.0.1:26379".to_owned(),
            role: RaftRole::Leader,
            leader: Some(1),
            term: 3,
            last_applied: 12,
            last_log: 12,
            contact_ms: Some(40),
            ready: true,
            denies_scripts: true,
            executable: "/usr/bin/cfgserver".to_owned(),
            started: now,
            ..NodeStatus::default()
        };
        Self {
            state: State::default(),
            sightings: Seen::default(),
            node,
            runtime_settings: RuntimeSettings::default(),
            scripts: Scripts::default(),
            proxies: Proxies::default(),
            others: String::new(),
            face: ListenerMode::Default,
            denials: DenialLog::default(),
            session: Session::new(ListenerMode::Default, 7, "127.0.0.1:50000".into(), "127.0.0.1:26379".into(), now),
            queue: VecDeque::new(),
            held: false,
            next_write: None,
            now,
            wall: WALL_START,
            output: BytesMut::new(),
        }
    }

    pub(crate) fn take_output(&mut self) -> BytesMut {
        self.output.split()
    }

    /// Requests that arrive together.
    pub(crate) fn requests(&mut self, requests: &[Request]) {
        for (index, request) in requests.iter().enumerate() {
            self.session.look_ahead(request, requests.get(index + 1));
            self.request(request);
        }
    }

    /// Events first, then the request, then the events that it led to.
    pub(crate) fn request(&mut self, request: &Request) {
        self.deliver();
        let effect = self.with_view(|session, view| dispatch(session, view, request));
        self.take_effect(effect);
        self.deliver();
    }

    fn take_effect(&mut self, effect: Effect) {
        match effect {
            Effect::Reply(reply) => self.put(&reply),
            Effect::Local { act, then } => {
                self.act(act);
                self.take_effect(*then);
            }
            Effect::Close(reply) => {
                self.put(&reply);
                self.output.extend_from_slice(b"(closed)");
            }
            Effect::Random(render) => self.put(&render(&[0x5a; RANDOM_BYTES])),
            Effect::Document(document) => {
                let mut answers = Answers::default();
                for question in &document.questions {
                    answers.add(question, self.write(question.write()));
                }
                let reply = self.with_view(|_, view| (document.render)(view, answers));
                self.put(&reply);
            }
            Effect::Deferred(survey) => {
                let reply = self.with_view(|_, view| survey(view));
                self.put(&reply);
            }
            Effect::Drop => self.output.extend_from_slice(b"(closed)"),
            Effect::Write { write, render } => {
                let answer_first = write.monitors().is_some();
                let result = self.write(write);
                if !answer_first {
                    self.deliver();
                }
                self.put(&render(result));
            }
        }
    }

    /// What cannot be seen in replies is written between them.
    fn act(&mut self, act: LocalAction) {
        match act {
            LocalAction::Configure(runtime_settings) => {
                runtime_settings.into_iter().for_each(|setting| self.runtime_settings.set(setting))
            }
            LocalAction::Hello(hello) => {
                let is_new = self.sightings.foreigners.record(hello, &self.state, &self.runtime_settings, self.now);
                if is_new {
                    self.output.extend_from_slice(b"(warning)");
                }
            }
            LocalAction::Disconnect(ids) => self.output.extend_from_slice(format!("(closes {ids:?})").as_bytes()),
            LocalAction::Pause { until, held } => {
                let ms = until.since(self.now);
                self.output.extend_from_slice(format!("(holds {held:?} for {ms})").as_bytes());
            }
            LocalAction::Denied(denial) => self.denials.record(*denial, self.now),
            LocalAction::Proxy(report, rest_ms) => self.proxies.known.report_with_cooldown(*report, rest_ms, self.now),
            LocalAction::RefusedProxy(address) => self.proxies.known.refuse(address, self.now),
            LocalAction::ForgetDenials => self.denials.clear(),
            LocalAction::Unpause => self.output.extend_from_slice(b"(holds nothing)"),
            LocalAction::ShutDown => self.output.extend_from_slice(b"(ends)"),
            LocalAction::ReleasePrimaries => self.output.extend_from_slice(b"(releases)"),
        }
    }

    fn apply(&mut self, command: Command) -> CommandOutcome {
        self.apply_by(command, None)
    }

    fn apply_by(&mut self, command: Command, by: RequestedBy) -> CommandOutcome {
        let before = self.state.clone();
        let at = self.wall;
        let applied = apply(&mut self.state, &Entry { by, ..Entry::new(command, at) });
        let around = StateTransition { before: &before, after: &self.state };
        let events = applied.events.iter().map(|event| render_event_with_hosts(event, around));
        self.queue.extend(events);
        applied.outcome
    }

    fn done(&mut self, command: Command) {
        let outcome = self.apply(command);
        assert!(!matches!(outcome, CommandOutcome::Rejected(_)), "{outcome:?}");
        self.deliver();
    }

    fn deliver(&mut self) {
        if self.held {
            return;
        }
        while let Some(event) = self.queue.pop_front() {
            if let Some(frames) = self.with_view(|session, view| session.deliver(&event, view)) {
                self.put(&frames);
            }
        }
    }

    fn put(&mut self, reply: &Reply) {
        encode(reply, self.session.protocol(), &mut self.output);
    }

    fn with_view<T>(&mut self, act: impl FnOnce(&mut Session, &View<'_>) -> T) -> T {
        self.sightings.proxies = self.proxies.known.list(self.now);
        let clients = OneClient { lines: self.session.list_line(self.now) + &self.others, denials: &self.denials };
        let view = View {
            state: Arc::new(self.state.clone()),
            knowledge: &self.sightings,
            node: &self.node,
            clients: &clients,
            runtime_settings: Arc::new(self.runtime_settings.clone()),
            scripts: Arc::new(self.scripts.pending()),
            files: &BinOnly,
            stats: &Stats::default(),
            now: self.now,
            times: ClockReading::both(self.wall),
        };
        act(&mut self.session, &view)
    }

    /// What a `!` line says:
    ///
    /// ```text
    /// monitor NAME IP PORT QUORUM     remove NAME         pool NAME ... (`put_pool`)
    /// replica NAME IP:PORT            quarantine NAME IP:PORT REASON
    /// name NAME IP:PORT HOST          readdress NAME IP:PORT IP:PORT
    /// open NAME IP:PORT               complete NAME       reconf NAME IP:PORT STEP    end NAME
    /// switch NAME IP:PORT             the four in one
    /// outage NAME VOTES               no-good-replica NAME IP:PORT REASON     abort NAME
    /// up NAME IP:PORT                 down NAME IP:PORT   unannounced NAME IP:PORT
    /// nodes COUNT                     peer-down ID        follower LEADER     candidate
    /// cut-off                         no contact to a majority    readable POOL GROUP IP:PORT
    /// clock-was-ahead MS              of some node, which wrote an entry then
    /// advance MS                      reconnect           face open|strict|proxy: reconnect there
    /// protect                         from IP:PORT        reconnect from there
    /// ready|not-ready|stalled                             allow-scripts       script add|starts|fails ...
    /// client ID IP:PORT FLAGS [FIELD=VALUE]   somebody else is connected
    /// announce NODE HOST PORT         set-rename NAME COMMAND TO      said to another node
    /// restored [unseen]               the node begins anew, with this state from a backup; no primary was seen since
    /// hold                            keep events in the queue; release: hand them over
    /// write no-leader|unknown|in-progress|no-good-replica   how the next write ends
    /// ```
    pub(crate) fn change(&mut self, line: &str) {
        let words: Vec<&str> = line.split(' ').collect();
        match words.as_slice() {
            ["monitor", name, ip, port, quorum] => {
                let primary = Address::parse(ip, port).unwrap();
                self.done(Command::Monitor {
                    host: None,
                    name: GroupName::new(name).unwrap(),
                    primary,
                    quorum: quorum.parse().unwrap(),
                    settings: Vec::new(),
                });
                let primary = primary.to_string();
                self.learn(name, &primary, member(&primary));
            }
            ["remove", name] => self.done(Command::Remove { name: GroupName::new(name).unwrap() }),
            ["replica", name, address] => self.learn(name, address, member(address)),
            ["name", name, address, host] => self.name_member(name, address, host),
            ["readdress", name, from, to] => self.readdress(name, from, to),
            ["quarantine", name, address, reason @ ..] => {
                let mut member = member(address);
                member.quarantine = Some(reason.join(" ").into());
                self.learn(name, address, member);
            }
            ["switch", name, address] => {
                self.open(name, address);
                self.complete(name);
                self.end(name);
            }
            ["readable", pool, group, address] => self.put_readable(pool, group, address),
            ["pool", name, rules @ ..] => self.put_pool(name, rules),
            ["open", name, address] => self.open(name, address),
            ["complete", name] => self.complete(name),
            ["reconf", name, address, step] => self.reconf(name, address, step),
            ["end", name] => self.end(name),
            ["abort", name] => {
                let (group, on, epoch) = self.planned(name);
                let fault = FailoverAbortReason::Candidate("it said READONLY".into());
                self.done(Command::AbortFailover { group, on, epoch, fault });
            }
            ["outage", name, votes] => self.outage(name, votes.parse().unwrap(), BTreeMap::new()),
            ["no-good-replica", name, address, reason @ ..] => {
                let reason = IneligibleReason::from(reason.join(" "));
                self.outage(name, 1, BTreeMap::from([(address.parse().unwrap(), reason)]));
            }
            ["up" | "unannounced", name, address] => self.see_up(name, address, words[0] == "up"),
            ["down", name, address] => self.see_down(name, address),
            ["no-info" | "refused", name, address, why @ ..] => {
                self.see_error(name, address, &why.join(" "), words[0] == "refused");
            }
            ["nodes", count] => self.nodes(count.parse().unwrap()),
            ["peer-down", id] => {
                let id: NodeId = id.parse().unwrap();
                let peer = self.node.peers.iter_mut().find(|peer| peer.id == id).unwrap();
                (peer.down, peer.contact_ms) = (true, Some(5000));
            }
            ["follower", leader] => {
                (self.node.role, self.node.leader) = (RaftRole::Follower, Some(leader.parse().unwrap()));
            }
            ["cut-off"] => self.node.cut_off = true,
            ["restored"] => self.restore(true),
            ["restored", "unseen"] => self.restore(false),
            ["candidate"] => (self.node.role, self.node.leader) = (RaftRole::Candidate, None),
            ["advance", ms] => {
                let ms: u64 = ms.parse().unwrap();
                self.now = self.now.plus(ms);
                self.wall.0 += ms;
            }
            ["clock-was-ahead", ms] => {
                let ms: u64 = ms.parse().unwrap();
                let (command, at) = (Command::Share { settings: Vec::new() }, Timestamp(self.wall.0 + ms));
                apply(&mut self.state, &Entry::new(command, at));
            }
            ["client", id, address, flags @ ..] => {
                let flags = flags.join(" ");
                let line = format!("id={id} addr={address} laddr=127.0.0.1:26379 flags={flags}\n");
                self.others.push_str(&line);
            }
            ["announce", node, host, port] => {
                let (node, host) = (node.parse().unwrap(), (*host).to_owned());
                let port = port.parse().unwrap();
                self.done(Command::Share {
                    settings: vec![
                        SharedSetting::AnnounceHost { node, host },
                        SharedSetting::AnnouncePort { node, port },
                    ],
                });
            }
            ["set-rename", name, command, to] => self.done(Command::Set {
                name: GroupName::new(name).unwrap(),
                settings: vec![Setting::RenameCommand { command: (*command).to_owned(), to: (*to).to_owned() }],
            }),
            ["level", level] => self.done(Command::Raise { level: level.parse().unwrap() }),
            ["allow-scripts"] => self.node.denies_scripts = false,
            ["protect"] => self.node.protected = true,
            ["from", address] => self.connect(address),
            ["reconnect"] => self.reconnect(),
            ["face", face] => {
                self.face = match *face {
                    "open" => ListenerMode::Default,
                    "strict" => ListenerMode::StrictSentinel,
                    "proxy" => ListenerMode::LegacyProxy,
                    other => panic!("no such face: {other}"),
                };
                self.reconnect();
            }
            ["ready"] => self.node.ready = true,
            ["not-ready"] => self.node.ready = false,
            ["script", words @ ..] => self.scripts.change(words, self.now),
            ["stalled"] => self.node.stalled_since = Some(self.now),
            ["hold"] => self.held = true,
            ["release"] => {
                self.held = false;
                self.deliver();
            }
            ["write", how] => {
                self.next_write = Some(match *how {
                    "no-leader" => WriteError::NoLeader,
                    "unknown" => WriteError::Unknown,
                    "in-progress" => WriteError::InProgress,
                    "old-primary" => WriteError::NoGoodPrimary(String::new()),
                    "no-good-primary" => WriteError::NoGoodPrimary("not seen up".into()),
                    "refused" => WriteError::Refused("node 2 is known".into()),
                    "no-good-replica" => WriteError::NoGoodReplica(vec![("10.0.0.2:6379".into(), "is down".into())]),
                    other => panic!("no such end of a write: {other}"),
                });
            }
            _ => panic!("no such change of the world: {line}"),
        }
    }

    fn reconnect(&mut self) {
        self.connect("127.0.0.1:50001");
    }

    fn connect(&mut self, peer: &str) {
        let local = "127.0.0.1:26379".into();
        self.session = Session::new(self.face, 8, peer.into(), local, self.now);
    }

    fn planned(&self, name: &str) -> (GroupId, u64, u64) {
        let group = self.state.group_named(name).unwrap();
        (group.id, group.version, group.epoch)
    }

    fn learn(&mut self, name: &str, address: &str, member: Member) {
        let (group, on, _) = self.planned(name);
        let members = BTreeMap::from([(address.parse().unwrap(), member)]);
        self.done(Command::Learn { group, on, members });
    }

    fn outage(&mut self, name: &str, votes: u32, replicas: BTreeMap<Address, IneligibleReason>) {
        let (group, on, _) = self.planned(name);
        self.done(Command::Outage { group, on, votes, silent_ms: None, replicas });
    }
}

fn member(address: &str) -> Member {
    Member {
        run_id: Some(run_id(address)),
        lineage: Some(lineage()),
        synced: true,
        non_empty: true,
        ..Member::default()
    }
}

fn lineage() -> Lineage {
    Lineage { replid: "aaaa".into(), replid2: None }
}

fn run_id(address: &str) -> RunId {
    let port = address.rsplit(':').next().unwrap();
    RunId::new(format!("{port:0>40}"))
}

fn my_id(id: NodeId) -> MyId {
    MyId(format!("{id:040x}").into())
}

/// Where the primaries are, for the test that looks for their addresses in replies.
impl TranscriptNode {
    /// The primaries of all groups. None for a subscriber, which is sent addresses without asking for them.
    pub(crate) fn primaries(&self) -> Vec<Address> {
        let groups = self.state.groups().filter(|_| !self.session.subscribed());
        groups.map(|group| group.primary).collect()
    }
}

/// The nodes of the cluster, in the world of a transcript.
impl TranscriptNode {
    fn nodes(&mut self, count: NodeId) {
        let node = |id: NodeId| Node {
            address: format!("10.0.9.{id}:26379"),
            incarnation: format!("incarnation{id}"),
            my_id: my_id(id),
            role: NodeRole::Voter,
            labels: BTreeMap::new(),
        };
        let peer = |id: NodeId| PeerStatus {
            id,
            matched: Some(12),
            contact_ms: Some(30),
            down: false,
            release: None,
            ..PeerStatus::default()
        };
        self.node.peers = (2..=count).map(peer).collect();
        self.done(Command::Nodes { nodes: (1..=count).map(|id| (id, node(id))).collect() });
    }

    /// The node begins anew with this state, from a backup.
    fn restore(&mut self, has_seen_primaries: bool) {
        self.state = std::mem::take(&mut self.state).restored(1, self.wall, self.wall, None);
        self.node.started = self.now;
        let groups = self.state.groups().filter(|_| has_seen_primaries);
        let groups: Vec<_> = groups.map(|group| (group.id, group.version)).collect();
        for (group, on) in groups {
            self.done(Command::Prove { group, on });
        }
    }
}

/// Failovers, a step at a time, in the world of a transcript.
impl TranscriptNode {
    fn open(&mut self, name: &str, address: &str) {
        let (group, on, _) = self.planned(name);
        self.done(Command::OpenFailover {
            group,
            on,
            kind: FailoverKind::Automatic,
            votes: 2,
            silent_ms: None,
            candidate: address.parse().unwrap(),
            run_id: run_id(address),
            check: Default::default(),
            gap_ms: None,
            cutoffs: BTreeMap::new(),
            why: None,
        });
    }

    fn complete(&mut self, name: &str) {
        let (group, on, epoch) = self.planned(name);
        let failover = self.state.group(group).unwrap().failover.clone().unwrap();
        let proof = SwitchProof { run_id: failover.candidate_run_id, lineage: Some(lineage()), fork: None };
        self.done(Command::CompletePromotion { group, on, epoch, proof });
    }

    fn reconf(&mut self, name: &str, address: &str, step: &str) {
        let (group, on, epoch) = self.planned(name);
        let step = match step {
            "sent" => ReconfStep::Sent,
            "inprog" => ReconfStep::InProgress,
            "done" => ReconfStep::Done,
            other => panic!("no such step: {other}"),
        };
        let steps = BTreeMap::from([(address.parse().unwrap(), step)]);
        self.done(Command::Reconfigured { group, on, epoch, steps });
    }

    fn end(&mut self, name: &str) {
        let (group, on, epoch) = self.planned(name);
        self.done(Command::EndFailover { group, on, epoch, timed_out: false });
    }
}

/// Instances with host names, in the world of a transcript.
impl TranscriptNode {
    /// No name resolves here, but one.
    fn monitor_named(&mut self, wanted: MonitorByHostName) -> Result<WriteReply, WriteError> {
        if wanted.host.as_str() != "localhost" {
            return Err(WriteError::Unresolved);
        }
        let outcome = self.apply(wanted.into_command([127, 0, 0, 1].into()));
        let revision = self.state.revision();
        Ok(WriteReply::Outcome { outcome, revision })
    }

    fn name_member(&mut self, name: &str, address: &str, host: &str) {
        let (group, on, _) = self.planned(name);
        let hosts = BTreeMap::from([(address.parse().unwrap(), HostName::new(host).unwrap())]);
        self.done(Command::Name { group, on, hosts });
    }

    fn readdress(&mut self, name: &str, from: &str, to: &str) {
        let (group, on, _) = self.planned(name);
        let (from, to) = (from.parse().unwrap(), to.parse().unwrap());
        self.done(Command::Readdress { group, on, from, to });
    }
}

/// Pools, in the world of a transcript.
impl TranscriptNode {
    /// No instance answers here.
    fn fleet(&mut self, request: &FleetRequest) -> Result<WriteReply, WriteError> {
        let around = FleetPlanInput {
            seeds: &BTreeMap::new(),
            cluster_nodes: &BTreeMap::new(),
            joined: &BTreeMap::new(),
            keepers: &[],
            node_options: &BTreeMap::new(),
            wall: self.wall,
            new_instances: &BTreeMap::new(),
            admission: &Default::default(),
            keys: &|_| None,
            joining_instances: &BTreeMap::new(),
            data: &|_| JoinRequirements::default(),
            samples: &BTreeMap::new(),
            merges: &BTreeMap::new(),
            agentless_proxies: &|_| BTreeMap::new(),
            forks: &|_| BTreeMap::new(),
            ejecting_proxies: &|_| Vec::new(),
            proxies_with_newer_ring: &|_, _| Vec::new(),
            client_lists: &|_| Default::default(),
            sentinels: &BTreeMap::new(),
            instance: &|_, _| InstancePlanInfo::default(),
        };
        let (plan, _) = plan(&self.state, request, &around);
        match plan.refused.first() {
            Some(refusal) if request.apply => Err(WriteError::RefusedWithCode(refusal.as_reply())),
            _ => Ok(WriteReply::Told(vec![serde_json::to_string(&plan).unwrap()])),
        }
    }

    fn put_pool(&mut self, name: &str, words: &[&str]) {
        let [hash, distribution, tag, servers @ ..] = words else {
            panic!("pool NAME HASH DISTRIBUTION TAG GROUP:WEIGHT ...")
        };
        let rules = RingConfig {
            hash: KeyHash::from_name(hash).unwrap(),
            distribution: Distribution::from_name(distribution).unwrap(),
            hash_tag: HashTag::new(tag).ok(),
        };
        let server = |text: &&str| {
            let (group, weight) = text.split_once(':').unwrap();
            PoolServer {
                name: ServerName::new(group).unwrap(),
                weight: weight.parse().unwrap(),
                group: GroupName::new(group).unwrap(),
            }
        };
        self.configure_pool(name, PoolConfig::new(rules, servers.iter().map(server).collect()));
    }

    /// The leader finds that this replica may serve reads of a pool.
    fn put_readable(&mut self, pool: &str, group: &str, address: &str) {
        let known = self.state.pool(pool).unwrap().clone();
        let mut config = PoolConfig::clone(&known.config);
        config.reads.read_replicas = true;
        self.configure_pool(pool, config);
        let groups = BTreeMap::from([(GroupName::new(group).unwrap(), [address.parse().unwrap()].into())]);
        let pools = BTreeMap::from([(known.name.clone(), groups)]);
        self.done(Command::SetReadable { pools });
    }

    fn configure_pool(&mut self, name: &str, config: PoolConfig) {
        let on = self.state.pool(name).map_or(0, |pool| pool.changed);
        let config = Some(config.into());
        let change = FleetChange {
            pools: BTreeMap::from([(PoolName::new(name).unwrap(), PoolChange { on, config })]),
            ..FleetChange::default()
        };
        let change = Box::new(change);
        self.done(Command::ApplyFleet { change });
    }
}

#[derive(Default)]
struct Proxies {
    known: KnownProxies,
    registry: ProxyRegistry,
}

/// The proxies that the node of a transcript knows. It leads.
impl TranscriptNode {
    fn ask_registry(&mut self, request: ProxyRequest) -> WriteReply {
        let (state, now) = (&self.state, self.now);
        let registry = self.proxies.registry.for_term(1, now);
        if let Some(seen) = self.proxies.known.take_unsent(now) {
            registry.merge(1, seen, state, now);
        }
        match request {
            ProxyRequest::Seen { .. } | ProxyRequest::News { .. } => WriteReply::Accepted,
            ProxyRequest::Subscribers => WriteReply::document(&registry.subscribers(now)).unwrap(),
            ProxyRequest::Forget { address } => {
                assert!(registry.forget(&address, now), "{address} is unknown");
                WriteReply::Accepted
            }
            ProxyRequest::Restart(report) => {
                let may_restart = registry.may_restart(&report, state, now);
                WriteReply::Told(vec![if may_restart { "go" } else { "wait" }.to_owned()])
            }
            ProxyRequest::List { pool } => {
                let rows = registry.list(pool.as_ref(), state, now);
                WriteReply::Told(rows.iter().map(|row| serde_json::to_string(row).unwrap()).collect())
            }
        }
    }
}

#[derive(Default)]
struct Seen {
    seen: BTreeMap<(GroupId, Address), Sighting>,
    foreigners: ForeignSentinels,
    proxies: Vec<ObservedProxy>,
}

/// What the node of a transcript sees of instances and of Sentinels that are not ours.
impl Sightings for Seen {
    fn sighting(&self, group: GroupId, address: Address) -> Option<Sighting> {
        self.seen.get(&(group, address)).cloned()
    }

    fn foreign_sentinels(&self, group: GroupId, now: Instant) -> Vec<Address> {
        self.foreigners.addresses(group, &RuntimeSettings::default(), now)
    }
}

impl LocalKnowledge for Seen {
    fn proxies(&self, _now: Instant) -> Vec<ObservedProxy> {
        self.proxies.clone()
    }
}

impl TranscriptNode {
    fn see_up(&mut self, name: &str, address: &str, announced: bool) {
        let group = self.state.group_named(name).unwrap().clone();
        let address: Address = address.parse().unwrap();
        let primary = (address != group.primary).then_some(group.primary);
        let info = InstanceInfo {
            run_id: run_id(&address.to_string()),
            release: ServerRelease::redis("7.0.15"),
            role: if primary.is_none() { Role::Primary } else { Role::Replica },
            is_active_replica: false,
            cluster_enabled: false,
            lineage: Some(lineage()),
            second_offset: 0,
            primary_offset: 4096,
            replica_offset: 4096,
            primary,
            primary_host: primary.map(|primary| primary.ip.to_string()).unwrap_or_default(),
            primary_port: primary.map_or(0, |primary| primary.port),
            primary_link_up: primary.is_some(),
            primary_link_down_ms: Some(0),
            sync_in_progress: false,
            sync_progress: FullSyncProgress::Nothing,
            loaded_percent: None,
            priority: Some(100),
            announced,
            loading: false,
            keys: 3,
            volatile_keys: 0,
            loaded: LoadedKeys::Unknown,
            aof: AofState::Off,
            aof_bytes: 0,
            average_ttl_ms: 0,
            aof_base_bytes: 0,
            evicted_keys: 0,
            clients: 1,
            uptime_s: 60,
            memory: MemorySizes::default(),
            snapshot_failed: false,
            aof_write_failed: false,
            needs_replicas: false,
            write_minimum: WriteMinimum::NotRead,
            saving: None,
            acking_replicas: AckingReplicas::default(),
            module_blocks_atomic_migration: false,
            capacity: cfgserver_model::Capacity::default(),
            failing_over: Some(false),
            replicas: Vec::new(),
            named_replicas: Vec::new(),
            unresponsive_replicas: Vec::new(),
            replication: Default::default(),
            config_file: None,
            primary_silent_ms: 0,
            unsaved_changes: 0,
            snapshots: cfgserver_model::Snapshots::default(),
            requests: RequestCounts::default(),
        };
        let sighting = Sighting {
            verdict: Verdict::Up,
            link: LinkState::Connected,
            watched_since: self.now,
            ok_reply_at: self.now,
            reply_at: self.now,
            last_info: Some(Arc::new(info)),
            last_info_at: Some(self.now),
            raw_info: Some(cfgserver_model::CachedInfo::new(b"# Server\r\n")),
            role_since: self.now,
            ..Sighting::default()
        };
        self.sightings.seen.insert((group.id, address), sighting);
    }

    /// It answers PING, and its INFO cannot be used; or it refuses this node.
    fn see_error(&mut self, name: &str, address: &str, why: &str, refused: bool) {
        let group = self.state.group_named(name).unwrap().id;
        let sighting = Sighting {
            verdict: if refused { Verdict::Down { since: self.now } } else { Verdict::Up },
            locked_out: refused,
            error: Some(why.into()),
            ..Sighting::default()
        };
        self.sightings.seen.insert((group, address.parse().unwrap()), sighting);
    }

    fn see_down(&mut self, name: &str, address: &str) {
        let group = self.state.group_named(name).unwrap().clone();
        let address: Address = address.parse().unwrap();
        let sighting = self.sightings.seen.entry((group.id, address)).or_default();
        sighting.verdict = Verdict::Down { since: self.now };
        sighting.link = LinkState::Disconnected;
        sighting.ping_sent_at = Some(sighting.reply_at);
        let instance = if address == group.primary {
            InstanceRef::Primary { group: group.name.clone(), address }
        } else {
            InstanceRef::Replica { group: group.name.clone(), address, primary: group.primary }
        };
        let event = Event { revision: None, group: Some(group.id), kind: EventKind::Down(instance) };
        let around = StateTransition { before: &self.state, after: &self.state };
        self.queue.push_back(render_event_with_hosts(&event, around));
        self.deliver();
    }
}

struct NothingSeen;

/// What the cluster of a transcript makes of writes.
impl FleetObservations for NothingSeen {
    fn sightings(&self, _: GroupId) -> BTreeMap<Address, Sighting> {
        BTreeMap::new()
    }
}

impl TranscriptNode {
    fn write(&mut self, write: Write) -> Result<WriteReply, WriteError> {
        if let Some(error) = self.next_write.take() {
            return Err(error);
        }
        match write {
            Write::Command(command) => {
                let by = Some(Arc::new(self.session.author()));
                let outcome = self.apply_by(command, by);
                let revision = self.state.revision();
                Ok(WriteReply::Outcome { outcome, revision })
            }
            Write::RemoveSeen { .. } => self.write(write.into_wire_form().0),
            Write::Failover { name } | Write::FailoverWith { name, .. }
                if self.state.group_named(name.as_str()).is_none() =>
            {
                Err(WriteError::NoSuchGroup)
            }
            Write::FailoverWith { old_data: true, to, .. } => {
                Err(WriteError::Refused(format!("asked for {to:?}, also with old data")))
            }
            Write::FailoverWith { coordinated, to: Some(to), .. } => {
                Err(WriteError::Refused(format!("asked for {to}, coordinated: {coordinated}")))
            }
            Write::Failover { .. } | Write::FailoverWith { .. } => Err(WriteError::NoGoodReplica(Vec::new())),
            Write::Reset { .. } => {
                Ok(WriteReply::Outcome { outcome: CommandOutcome::Count(0), revision: self.state.revision() })
            }
            Write::Monitor(wanted) => self.monitor_named(wanted),
            Write::Admin(_) | Write::RunReport { .. } => Ok(WriteReply::Accepted),
            Write::Password(_) => WriteReply::document(&cfgserver_protocol::PasswordReport::default()),
            Write::Start { .. } => WriteReply::document(&cfgserver_model::StartRole::Detached),
            Write::Explain { name } => Ok(WriteReply::Told(vec![format!("the leader explains {name}")])),
            Write::Fleet(request) => self.fleet(&request),
            Write::RedisSettings(query) => Ok(WriteReply::Told(vec![format!("the leader answers {query:?}")])),
            Write::Proxies(request) => Ok(self.ask_registry(*request)),
            Write::Keeper(request) => Ok(match *request {
                KeeperRequest::Report(_) => WriteReply::Accepted,
                KeeperRequest::List => WriteReply::Told(vec!["[]".to_owned()]),
            }),
            Write::Planned(request) => self.plan_work(&request),
        }
    }

    /// The leader sees no instances here.
    fn plan_work(&mut self, request: &PlannedRequest) -> Result<WriteReply, WriteError> {
        if let PlannedRequest::Members(request) = request {
            return Err(WriteError::RefusedWithCode(format!("CANNOTJOIN {request:?}")));
        }
        let PlannedRequest::Drain(request) = request else {
            return Err(WriteError::NoLeader);
        };
        let (times, now) = (ClockReading::default(), Instant(1));
        let (plan, _) = check_drain(&self.state, request, &NothingSeen, &BTreeMap::new(), times, now);
        match request.check {
            true => Ok(WriteReply::Told(vec![serde_json::to_string(&plan).unwrap()])),
            false => Err(WriteError::RefusedWithCode(format!("CANNOTDRAIN {}", plan.refusal_line()))),
        }
    }
}
