use std::collections::VecDeque;

use ConnectionSlot::{A, B};
use ProbeRequest::{Info, Name, Ping, ScriptKill, SentinelList, Sentinels};
use cfgserver_model::{EventKind, Group, Setting};

use super::*;
use crate::detection::ProbeLevels;
use crate::probing::testing::{address, group};

mod outages;

/// Drives a probe against an instance that answers at once or never.
struct Bench {
    probe: InstanceProbe,
    health: NodeHealth,
    settings: ProbeSettings,
    runtime_settings: Arc<RuntimeSettings>,
    now: Instant,
    wake: Instant,
    leads: bool,
    is_borrowing: bool,
    /// What every attempt to connect ends with; `None`: with a connection.
    failure: Option<ConnectionFailure>,
    /// What is still to be carried out.
    wanted: VecDeque<ProbeAction>,
    /// All that the probe wanted since the test looked last.
    done: Vec<ProbeAction>,
}

impl Bench {
    /// Watches the instance at this port; the primary is at port 1.
    fn new(port: usize, group: Arc<Group>) -> Self {
        let now = Instant(3_600_000);
        let (settings, runtime_settings) = (ProbeSettings::default(), Arc::default());
        let mut health = NodeHealth::new(settings.stall_ms, now);
        let turn = ProbeTurn {
            info_layouts: &mut Default::default(),
            now,
            settings: &settings,
            runtime_settings: &runtime_settings,
            health: &mut health,
            is_leader: false,
            may_order: true,
            name_version: 0,
            is_borrowing: false,
            actions: &mut Vec::new(),
        };
        let phase = ProbePhase::of(group.id, address(port));
        let context = GroupContext::new(group, ProbeLevels::ALL);
        let probe = InstanceProbe::new(address(port), phase, context, &turn);
        let mut bench = Self {
            probe,
            health,
            settings,
            runtime_settings,
            now,
            wake: now,
            leads: false,
            is_borrowing: false,
            failure: None,
            wanted: VecDeque::new(),
            done: Vec::new(),
        };
        bench.handle(ProbeEvent::Time);
        bench
    }

    fn handle(&mut self, happening: ProbeEvent<'_>) {
        let mut actions = Vec::new();
        let mut turn = ProbeTurn {
            info_layouts: &mut Default::default(),
            now: self.now,
            settings: &self.settings,
            runtime_settings: &self.runtime_settings,
            health: &mut self.health,
            is_leader: self.leads,
            may_order: true,
            name_version: 0,
            is_borrowing: self.is_borrowing,
            actions: &mut actions,
        };
        self.wake = self.probe.handle(happening, &mut turn);
        self.wanted.extend(actions.iter().cloned());
        self.done.extend(actions);
    }

    /// Lets time pass. `answer`: what the instance answers; `None` for nothing.
    fn run(&mut self, ms: DurationMs, answer: impl Fn(ConnectionSlot, ProbeRequest) -> Option<Reply>) {
        let until = self.now.plus(ms);
        loop {
            while let Some(action) = self.wanted.pop_front() {
                match action {
                    ProbeAction::Connect { slot, .. } => self.handle(match self.failure.clone() {
                        Some(failure) => ProbeEvent::Ended(slot, failure),
                        None => ProbeEvent::Connected(slot),
                    }),
                    ProbeAction::Send(slot, request) => {
                        if let Some(reply) = answer(slot, request) {
                            self.handle(ProbeEvent::Answered(slot, request, &reply));
                        }
                    }
                    _ => {}
                }
            }
            let next = self.wake.min(until);
            while self.now < next {
                self.now = self.now.plus(50).min(next);
                self.health.tick(&self.runtime_settings, self.now);
            }
            if self.now == until {
                return;
            }
            self.handle(ProbeEvent::Time);
        }
    }

    fn done(&mut self) -> Vec<ProbeAction> {
        std::mem::take(&mut self.done)
    }

    /// The requests since the test looked last.
    fn sent(&mut self) -> Vec<(ConnectionSlot, ProbeRequest)> {
        let sent = self.done().into_iter().filter_map(|action| match action {
            ProbeAction::Send(slot, request) => Some((slot, request)),
            _ => None,
        });
        sent.collect()
    }

    fn count(&mut self, request: ProbeRequest) -> usize {
        self.sent().iter().filter(|(_, sent)| *sent == request).count()
    }

    fn follow(&mut self, change: impl FnOnce(&mut GroupContext)) {
        let mut context = self.probe.context().clone();
        change(&mut context);
        self.handle(ProbeEvent::Context(context));
    }

    fn verdict(&self) -> Verdict {
        self.probe.detector().verdict()
    }
}

const DOWN_AFTER_MS: DurationMs = 10_000;

fn bench(port: usize) -> Bench {
    Bench::new(port, group(&[Setting::DownAfterMs(DOWN_AFTER_MS)]))
}

/// What the instance at this port answers while all is well.
fn well(port: usize) -> impl Fn(ConnectionSlot, ProbeRequest) -> Option<Reply> {
    let role = match port {
        1 => "role:master\r\n",
        _ => "role:slave\r\nmaster_host:10.0.0.1\r\nmaster_port:1\r\nmaster_link_status:up\r\n",
    };
    move |_, request| {
        Some(match request {
            Ping => Reply::Simple("PONG".into()),
            Info => Reply::bulk(format!("run_id:aa\r\n{role}")),
            Sentinels => Reply::Array(vec![Reply::bulk("channel"), Reply::Integer(0)]),
            _ => Reply::OK,
        })
    }
}

fn silent(_: ConnectionSlot, _: ProbeRequest) -> Option<Reply> {
    None
}

#[test]
fn a_new_connection_is_asked_for_info_first() {
    let mut bench = bench(1);
    assert!(matches!(bench.done()[0], ProbeAction::Connect { slot: A, timeout_ms: 2_000 }));
    bench.handle(ProbeEvent::Connected(A));
    assert_eq!(bench.sent(), [(A, Info), (A, Ping), (A, Name)]);
}

#[test]
fn unanswered_requests_do_not_pile_up() {
    let mut bench = bench(2);
    bench.run(4_000, silent);
    for _ in 0..10 {
        bench.follow(|context| context.request_info(Instant(3_600_000)));
    }
    let sent = bench.sent();
    let count = |wanted| sent.iter().filter(|(_, request)| *request == wanted).count();
    assert_eq!((count(Ping), count(Info)), (1, 2));
}

#[test]
fn a_primary_that_is_well_is_asked_rarely_for_info_and_each_time_for_sentinels() {
    let mut bench = bench(1);
    bench.run(2_000, well(1));
    bench.done();
    bench.run(60_000, well(1));
    let sent = bench.sent();
    let count = |wanted| sent.iter().filter(|(_, request)| *request == wanted).count();
    assert_eq!((count(Info), count(Sentinels), count(SentinelList)), (6, 6, 0));
    assert!((59..=61).contains(&count(Ping)), "a tenth of down-after: {}", count(Ping));
    assert_eq!(bench.verdict(), Verdict::Up);
}

/// Until its first replica is known, no instance could replace it.
#[test]
fn a_primary_without_replicas_is_asked_more_often_by_a_node_that_may_lead() {
    let infos = |levels| {
        let mut group = Group::clone(&group(&[]));
        group.members.retain(|member, _| *member == address(1));
        let mut bench = Bench::new(1, Arc::new(group));
        bench.follow(|context| context.levels = levels);
        bench.run(2_000, well(1));
        bench.done();
        bench.run(60_000, well(1));
        bench.count(Info)
    };
    assert_eq!(infos(ProbeLevels::ALL), 30);
    let follower = ProbeLevels { replicas: ProbeLevel::Distant, ..ProbeLevels::ALL };
    assert_eq!(infos(follower), 6);
}

#[test]
fn when_only_the_first_connection_is_silent_the_second_one_replaces_it() {
    let mut bench = bench(1);
    bench.run(2_000, well(1));
    bench.done();
    bench.run(20_000, |slot, request| well(1)(slot, request).filter(|_| slot == B));
    assert_eq!(bench.verdict(), Verdict::Up);
    let done = bench.done();
    assert!(done.contains(&ProbeAction::Log(ProbeLogEntry::SecondAnswers)));
    assert!(done.contains(&ProbeAction::Close(A)));
    let connects = done.iter().filter(|action| matches!(action, ProbeAction::Connect { .. }));
    assert_eq!(connects.count(), 1);
    bench.run(20_000, well(1));
    assert!(bench.sent().iter().all(|(slot, _)| *slot == B));
}

#[test]
fn a_silent_primary_is_suspected_before_it_is_down() {
    let mut bench = bench(1);
    bench.run(2_000, well(1));
    bench.done();
    bench.run(DOWN_AFTER_MS / 2 + 1_000, silent);
    let suspicion = |suspect, newly_down| ProbeAction::Suspect(Suspicion { suspect, newly_down });
    assert!(bench.done().contains(&suspicion(true, false)));
    bench.run(DOWN_AFTER_MS / 2 + 10, silent);
    let done = bench.done();
    assert!(bench.verdict().is_down() && done.contains(&suspicion(true, true)));
    assert!(
        done.contains(&ProbeAction::Vote) && done.contains(&ProbeAction::Log(ProbeLogEntry::Down(DownCause::Silence)))
    );
    bench.run(3_000, well(1));
    assert!(bench.done().contains(&suspicion(false, false)));
}

#[test]
fn a_silent_second_address_of_the_primary_raises_no_suspicion() {
    let mut group = Group::clone(&group(&[Setting::DownAfterMs(DOWN_AFTER_MS)]));
    group.other_addresses.insert(address(3), address(1));
    let mut bench = Bench::new(3, Arc::new(group));
    bench.run(2 * DOWN_AFTER_MS, silent);
    assert!(bench.verdict().is_down());
    assert!(!bench.done().iter().any(|action| matches!(action, ProbeAction::Suspect(_))));
}

#[test]
fn a_replica_is_asked_at_once_when_its_primary_goes_down() {
    let mut bench = bench(2);
    bench.run(5_000, well(2));
    bench.done();
    bench.follow(|context| {
        let suspicion = Suspicion { suspect: true, newly_down: true };
        assert!(context.apply_suspicion(suspicion));
    });
    assert_eq!(bench.sent(), [(A, Ping), (A, Info)]);
    bench.run(5_000, well(2));
    assert!(bench.count(Info) >= 4, "every second while something is going on");
}

#[test]
fn a_connection_is_lent_when_nothing_is_unanswered_on_it_and_nothing_is_asked_until_it_is_back() {
    let mut bench = bench(2);
    bench.is_borrowing = true;
    bench.wanted.clear();
    bench.handle(ProbeEvent::Connected(A));
    assert!(!bench.done().contains(&ProbeAction::Lend(A)));
    bench.run(1, well(2));
    assert!(bench.done().contains(&ProbeAction::Lend(A)));
    bench.wanted.clear();
    bench.is_borrowing = false;
    bench.run(3 * DOWN_AFTER_MS, silent);
    assert_eq!(bench.sent(), []);
    assert_eq!(bench.verdict(), Verdict::Up, "it was not asked");
    bench.handle(ProbeEvent::Connected(A));
    assert_eq!(bench.sent(), [(A, Info), (A, Ping), (A, Name)]);
}

#[test]
fn another_password_needs_another_connection_and_another_name_of_a_command_does_not() {
    let mut bench = bench(1);
    bench.run(2_000, well(1));
    bench.done();
    let with = |setting| group(&[Setting::DownAfterMs(DOWN_AFTER_MS), setting]);
    let renamed = with(Setting::RenameCommand { command: "config".to_owned(), to: "secret".to_owned() });
    bench.follow(|context| context.group = renamed);
    let done = bench.done();
    assert!(done.contains(&ProbeAction::RenameCommands(A)) && !done.contains(&ProbeAction::Close(A)));
    bench.run(100, well(1));
    bench.done();
    let other = with(Setting::AuthPass("other".to_owned().into()));
    bench.follow(|context| context.group = other);
    let done = bench.done();
    assert_eq!(done[0], ProbeAction::Close(A));
    assert!(matches!(done[1], ProbeAction::Connect { slot: A, .. }));
}

#[test]
fn only_the_leader_kills_a_script_and_only_once() {
    let mut bench = bench(1);
    let busy = |_: ConnectionSlot, request| match request {
        Ping => Some(Reply::error("BUSY Redis is busy running a script.")),
        request => well(1)(A, request),
    };
    bench.run(2 * DOWN_AFTER_MS, busy);
    assert!(bench.verdict().is_down());
    assert_eq!(bench.count(ScriptKill), 0);
    bench.leads = true;
    bench.run(DOWN_AFTER_MS, busy);
    assert_eq!(bench.count(ScriptKill), 1);
}

#[test]
fn a_busy_primary_that_has_reached_maxclients_stays_up() {
    let settings = [Setting::DownAfterMs(5_000), Setting::BusyDownAfterMs(30_000)];
    let mut bench = Bench::new(1, group(&settings));
    bench.run(2_000, well(1));
    bench.done();
    bench.run(25_000, |slot, _| match slot {
        A => Some(Reply::error("BUSY Redis is busy running a script.")),
        B => Some(Reply::error("ERR max number of clients reached")),
    });
    let is_down = |action: &ProbeAction| matches!(action, ProbeAction::Log(ProbeLogEntry::Down(_)));
    assert!(!bench.done().iter().any(is_down));
}

#[test]
fn no_script_is_killed_before_busy_down_after() {
    for port in [1, 2] {
        let settings = [Setting::DownAfterMs(5_000), Setting::BusyDownAfterMs(30_000)];
        let mut bench = Bench::new(port, group(&settings));
        bench.leads = true;
        bench.run(2_000, well(port));
        let busy = |_: ConnectionSlot, request| match request {
            Ping => Some(Reply::error("BUSY Redis is busy running a script.")),
            request => well(port)(A, request),
        };
        bench.run(29_900, busy);
        assert_eq!(bench.count(ScriptKill), 0, "port {port}");
        bench.run(5_000, busy);
        assert_eq!(bench.count(ScriptKill), 1, "port {port}");
    }
}

#[test]
fn the_departure_of_the_last_sentinel_is_reported_once() {
    let has_left = |action: &&ProbeAction| matches!(action, ProbeAction::SentinelsLeft);
    let mut bench = bench(1);
    bench.run(15_000, |slot, request| match request {
        Sentinels => Some(Reply::Array(vec![Reply::bulk("channel"), Reply::Integer(1)])),
        SentinelList => Some(Reply::bulk("addr=10.0.0.9:51000 name=sentinel-0123abcd-pubsub\n")),
        request => well(1)(slot, request),
    });
    assert_eq!(bench.done().iter().filter(has_left).count(), 0);
    bench.run(30_000, well(1));
    assert_eq!(bench.done().iter().filter(has_left).count(), 1);
}

#[test]
fn sentinels_are_listed_when_there_are_some_and_an_instance_that_does_not_tell_is_asked_rarely() {
    let mut bench = bench(1);
    bench.run(15_000, |slot, request| match request {
        Sentinels => Some(Reply::Array(vec![Reply::bulk("channel"), Reply::Integer(2)])),
        SentinelList => Some(Reply::bulk("addr=10.0.0.9:51000 name=sentinel-0123abcd-pubsub\n")),
        request => well(1)(slot, request),
    });
    let noted = |action: &ProbeAction| matches!(action, ProbeAction::NoteSentinel(hello) if hello.id == "0123abcd");
    assert!(bench.done().iter().any(noted));
    let refuses = |slot, request| match request {
        Sentinels => Some(Reply::error("NOPERM this user has no permissions")),
        request => well(1)(slot, request),
    };
    bench.run(60_000, refuses);
    assert_eq!(bench.count(Sentinels), 1);
    bench.run(300_000, well(1));
    assert!(bench.count(Sentinels) > 1, "the permission may have been granted");
}

#[test]
fn an_instance_is_unknown_when_this_node_cannot_open_connections() {
    let mut bench = bench(1);
    let text = "this node cannot open a connection: too many open files".to_owned();
    bench.failure = Some(ConnectionFailure {
        kind: ConnectionFailureKind::LocalError("too many open files".to_owned()),
        text: text.clone(),
    });
    bench.run(2 * DOWN_AFTER_MS, silent);
    let done = bench.done();
    assert_eq!(bench.verdict(), Verdict::Unknown);
    let warnings = done.iter().filter(|action| matches!(action, ProbeAction::Log(ProbeLogEntry::LocalError(_))));
    assert_eq!(warnings.count(), 2, "every ten seconds");
    assert!(!done.iter().any(|action| matches!(action, ProbeAction::Log(ProbeLogEntry::Down(_)))));
    assert_eq!(bench.probe.last_error(), text);
}

/// Lets the next connection be closed without a reply, `after_ms` after it was opened. Returns whether the port then counts as closed.
fn close_unanswered(bench: &mut Bench, after_ms: DurationMs) -> bool {
    while bench.probe.connection(A).is_none() {
        bench.run(1, silent);
    }
    bench.run(after_ms, silent);
    let failure = ConnectionFailure { kind: ConnectionFailureKind::Closed, text: "closed".to_owned() };
    bench.handle(ProbeEvent::Ended(A, failure));
    let published = bench.done.iter().rev().find_map(|action| match action {
        ProbeAction::Publish(sighting, _) => Some(sighting.refused),
        _ => None,
    });
    published.unwrap_or(false)
}

#[test]
fn behind_a_service_mesh_only_repeated_prompt_closes_show_a_closed_port() {
    let mut crashed = bench(1);
    assert_eq!([5, 5].map(|ms| close_unanswered(&mut crashed, ms)), [false, true]);
    let mut unreachable = bench(1);
    assert_eq!([1_000; 3].map(|ms| close_unanswered(&mut unreachable, ms)), [false; 3]);
}

#[test]
fn a_refused_password_is_tried_once_a_second() {
    let mut bench = bench(1);
    bench.failure = Some(ConnectionFailure {
        kind: ConnectionFailureKind::Login,
        text: "WRONGPASS invalid username-password pair".to_owned(),
    });
    bench.run(10_500, silent);
    let attempts = bench.done().into_iter();
    let attempts = attempts.filter(|action| matches!(action, ProbeAction::Connect { .. }));
    assert_eq!(attempts.count(), 11);
}

#[test]
fn an_info_that_cannot_be_used_is_logged_once_and_asked_for_again_soon() {
    let mut bench = bench(1);
    bench.run(10_000, |slot, request| match request {
        Info => Some(Reply::bulk("role:unheard-of\r\n")),
        request => well(1)(slot, request),
    });
    let done = bench.done();
    let logged = |action: &&ProbeAction| matches!(action, ProbeAction::Log(ProbeLogEntry::UnusableInfo(_)));
    assert_eq!(done.iter().filter(logged).count(), 1);
    let infos = done.iter().filter(|action| **action == ProbeAction::Send(A, Info)).count();
    assert!((9..=11).contains(&infos), "{infos} in ten seconds");
    assert!(!bench.probe.last_error().is_empty());
}

#[test]
fn a_verdict_is_published_before_the_vote_and_announced_under_the_role_on_record() {
    let mut bench = bench(2);
    bench.run(2_000, well(2));
    bench.done();
    bench.run(3 * DOWN_AFTER_MS, silent);
    let done = bench.done();
    let down = |action: &ProbeAction| matches!(action, ProbeAction::Announce(event) if matches!(event.kind, EventKind::Down(_)));
    assert_eq!(done.iter().filter(|action| down(action)).count(), 1);
    let vote = done.iter().position(|action| *action == ProbeAction::Vote).unwrap();
    assert!(
        matches!(&done[vote - 1], ProbeAction::Publish(sighting, SightingChange::Significant) if sighting.verdict.is_down())
    );

    let mut switched = Group::clone(&bench.probe.context().group);
    switched.primary = address(2);
    bench.follow(|context| context.group = Arc::new(switched));
    assert_eq!(bench.done().iter().filter(|action| down(action)).count(), 1, "the new primary is down");
}

#[test]
fn requested_info_is_sent_at_once_even_if_the_group_is_already_alert() {
    let mut bench = bench(1);
    bench.run(5_000, well(1));
    for _ in 0..3 {
        bench.done();
        let now = bench.now;
        bench.follow(|context| context.request_info(now));
        assert_eq!(bench.count(Info), 1);
        bench.run(100, well(1));
    }
}

#[test]
fn a_loading_instance_is_asked_for_info_every_second() {
    let mut bench = bench(1);
    bench.run(10_000, |slot, request| match request {
        Info => Some(Reply::bulk("run_id:aa\r\nloading:1\r\nrole:master\r\n")),
        request => well(1)(slot, request),
    });
    let infos = bench.count(Info);
    assert!((9..=11).contains(&infos), "{infos} in ten seconds");
}
