//! A node without sockets: a state that commands are applied to, sightings that a test sets, one connection.

mod addresses;
mod clients;
mod cluster;
mod failovers;
mod named;
mod pools;
mod proxies;
mod scripts;
mod seen;
mod writes;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bytes::BytesMut;
use cfgserver_api::commands::{Effect, LocalAction, RANDOM_BYTES, Session, dispatch};
use cfgserver_api::view::{Files, ListenerMode, Stats, View};
use cfgserver_leader::messages::{NodeStatus, RaftRole, WriteError};
use cfgserver_model::access::DenialLog;
use cfgserver_model::resp::{Reply, Request, encode};
use cfgserver_model::runtime_settings::RuntimeSettings;
use cfgserver_model::{
    Address, ClockReading, FailoverAbortReason, GroupId, GroupName, Instant, Lineage, Member, MyId, NodeId,
    RequestedBy, RunId, Setting, Timestamp,
};
use cfgserver_state::sentinel::{RenderedEvent, StateTransition, render_event_with_hosts};
use cfgserver_state::{Command, CommandOutcome, Entry, IneligibleReason, SharedSetting, State, apply};
use clients::OneClient;
use proxies::Proxies;
use scripts::Scripts;
use seen::Seen;

const WALL_START: Timestamp = Timestamp(1_700_000_000_000);

/// Programs lie in /bin.
struct BinOnly;

impl Files for BinOnly {
    fn is_executable(&self, path: &str) -> bool {
        path.starts_with("/bin/")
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
            session: Session::new(
                ListenerMode::Default,
                7,
                "127.0.0.1:50000".into(),
                "127.0.0.1:26379".into(),
                now,
            ),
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
            Effect::Deferred(survey) | Effect::Document { made: survey, .. } => {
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
            LocalAction::Configure(runtime_settings) => runtime_settings
                .into_iter()
                .for_each(|setting| self.runtime_settings.set(setting)),
            LocalAction::Hello(hello) => {
                let is_new = self
                    .sightings
                    .foreigners
                    .record(hello, &self.state, &self.runtime_settings, self.now);
                if is_new {
                    self.output.extend_from_slice(b"(warning)");
                }
            }
            LocalAction::Disconnect(ids) => self.output.extend_from_slice(format!("(closes {ids:?})").as_bytes()),
            LocalAction::Pause { until, held } => {
                let ms = until.since(self.now);
                self.output
                    .extend_from_slice(format!("(holds {held:?} for {ms})").as_bytes());
            }
            LocalAction::Denied(denial) => self.denials.record(*denial, self.now),
            LocalAction::Proxy(report, rest_ms) => self.proxies.known.report_with_cooldown(*report, rest_ms, self.now),
            LocalAction::ForgetDenials => self.denials.clear(),
            LocalAction::Unpause => self.output.extend_from_slice(b"(holds nothing)"),
            LocalAction::ShutDown => self.output.extend_from_slice(b"(ends)"),
        }
    }

    fn apply(&mut self, command: Command) -> CommandOutcome {
        self.apply_by(command, None)
    }

    fn apply_by(&mut self, command: Command, by: RequestedBy) -> CommandOutcome {
        let before = self.state.clone();
        let at = self.wall;
        let applied = apply(
            &mut self.state,
            &Entry {
                by,
                ..Entry::new(command, at)
            },
        );
        let around = StateTransition {
            before: &before,
            after: &self.state,
        };
        let events = applied
            .events
            .iter()
            .map(|event| render_event_with_hosts(event, around));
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
        let clients = OneClient {
            lines: self.session.list_line(self.now) + &self.others,
            denials: &self.denials,
        };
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
            ["remove", name] => self.done(Command::Remove {
                name: GroupName::new(name).unwrap(),
            }),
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
                self.done(Command::AbortFailover {
                    group,
                    on,
                    epoch,
                    fault,
                });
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
                settings: vec![Setting::RenameCommand {
                    command: (*command).to_owned(),
                    to: (*to).to_owned(),
                }],
            }),
            ["level", level] => self.done(Command::Raise {
                level: level.parse().unwrap(),
            }),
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
        self.done(Command::Outage {
            group,
            on,
            votes,
            silent_ms: None,
            replicas,
        });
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
    Lineage {
        replid: "aaaa".into(),
        replid2: None,
    }
}

fn run_id(address: &str) -> RunId {
    let port = address.rsplit(':').next().unwrap();
    RunId::new(format!("{port:0>40}"))
}

fn my_id(id: NodeId) -> MyId {
    MyId(format!("{id:040x}").into())
}
