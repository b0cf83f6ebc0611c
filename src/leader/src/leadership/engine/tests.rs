#![allow(clippy::unwrap_used)]

use cfgserver_model::replies::parse_info;
use cfgserver_model::testing::up_sighting;
use cfgserver_model::{ClockReading, GroupName, InstanceInfo, JoiningInstance, Node, RunId, Sighting, Timestamp};
use cfgserver_state::{CommandOutcome, DesiredMembers, Entry, MembersChange, PlannedWorkChange, apply};

use super::*;
use crate::leadership::TermVotes;

type Engine = LeaderEngine<&'static str>;
type Actions = Vec<LeaderAction<&'static str>>;

/// A group `g` with a primary and a replica, and a leader that sees both. The log may be ahead of what is applied here.
struct FakeCluster {
    log: State,
    state: Arc<State>,
    seen: BTreeMap<Address, Sighting>,
    votes: TermVotes,
    engine: Engine,
    now: Instant,
    /// How often the group was planned.
    plans: u32,
}

fn address(host: u8) -> Address {
    Address::new([10, 0, 0, host].into(), 6379).unwrap()
}

fn info(host: u8, replication: &str) -> InstanceInfo {
    let text = format!(
        "redis_version:7.0.15\r\nrun_id:{host:040}\r\nuptime_in_seconds:9\r\n{replication}master_replid:{:040}\r\n\
         master_repl_offset:100\r\ndb0:keys=1,expires=0,avg_ttl=0\r\n",
        7
    );
    parse_info(text.as_bytes()).unwrap()
}

impl FakeCluster {
    fn new() -> Self {
        let now = Instant(1_000_000);
        let primary = "role:master\r\nslave0:ip=10.0.0.2,port=6379,state=online,offset=100,lag=0\r\n";
        let replica = "role:slave\r\nmaster_host:10.0.0.1\r\nmaster_port:6379\r\nmaster_link_status:up\r\n\
                       slave_repl_offset:100\r\nslave_priority:100\r\n";
        let mut world = Self {
            log: State::default(),
            state: Arc::default(),
            seen: BTreeMap::from([
                (address(1), up_sighting(info(1, primary), now)),
                (address(2), up_sighting(info(2, replica), now)),
            ]),
            votes: TermVotes::default(),
            engine: Engine::new(now),
            now,
            plans: 0,
        };
        let nodes = BTreeMap::from([(1, Node::default())]);
        world.commit(Command::Nodes { nodes });
        let name = GroupName::new("g").unwrap();
        world.commit(Command::Monitor { host: None, name, primary: address(1), quorum: 1, settings: Vec::new() });
        world.catch_up();
        // Run a few turns, so that the leader records the members.
        for _ in 0..10 {
            let actions = world.turn();
            world.commit_all(actions);
            world.now = world.now.plus(10);
        }
        let group = world.group();
        assert!(group.members[&address(2)].synced, "{group:?}");
        world
    }

    fn group(&self) -> Arc<Group> {
        self.state.group_named("g").unwrap().clone()
    }

    fn facts(&self, address: Address) -> InstanceInfo {
        let info = self.seen[&address].last_info.as_deref();
        info.unwrap().clone()
    }

    fn commit(&mut self, command: Command) -> WriteReply {
        let at = Timestamp(self.now.0);
        let outcome = apply(&mut self.log, &Entry::new(command, at)).outcome;
        let revision = self.log.revision();
        WriteReply::Outcome { outcome, revision }
    }

    fn catch_up(&mut self) {
        self.state = Arc::new(self.log.clone());
        self.engine.on_log_applied(self.state.revision());
    }

    fn commit_all(&mut self, actions: Actions) {
        for action in actions {
            if let LeaderAction::Propose { group, command } = action {
                let reply = self.commit(command);
                self.catch_up();
                let applied = self.state.revision();
                self.engine.on_proposal_result(group.id, Ok(reply), applied, self.now);
            }
        }
    }

    /// Plans what is due.
    fn turn(&mut self) -> Actions {
        let now = self.now;
        for id in self.engine.take_due(&self.state, self.votes.of(1), now) {
            let Some(group) = self.engine.ready(id, &self.state, now) else {
                continue;
            };
            let input = PlannerInput {
                group: &group,
                sightings: &self.seen,
                tally: &self.votes.of(1).tally(&group.vote_key(), self.state.electorate(), now),
                fleet: self.state.as_ref(),
                node: 1,
                times: ClockReading::default(),
            };
            self.engine.plan(&group, &input, now, |_| self.plans += 1);
        }
        self.engine.take_actions()
    }

    fn after(&mut self, ms: DurationMs) -> Actions {
        self.now = self.now.plus(ms);
        self.turn()
    }

    /// An operator asks for a failover.
    fn asked(&mut self) -> Actions {
        let group = self.group().id;
        self.engine.failover(Some(group), FailoverOptions::default(), "operator");
        self.turn()
    }
}

fn proposed(actions: &[LeaderAction<&'static str>]) -> Option<Command> {
    let mut commands = actions.iter().filter_map(|action| match action {
        LeaderAction::Propose { command, .. } => Some(command.clone()),
        _ => None,
    });
    commands.next()
}

fn answers(actions: Actions) -> Vec<(&'static str, Result<(), WriteError>)> {
    let answers = actions.into_iter().filter_map(|action| match action {
        LeaderAction::Answer { reply, result } => Some((reply, result.map(|_| ()))),
        LeaderAction::Tell { reply, role } => Some((reply, WriteReply::document(&role).map(|_| ()))),
        LeaderAction::Refuse { reply, why } => Some((reply, Err(why))),
        _ => None,
    });
    answers.collect()
}

fn rejected(rejection: Rejection) -> Result<WriteReply, WriteError> {
    let outcome = CommandOutcome::Rejected(rejection);
    Ok(WriteReply::Outcome { outcome, revision: 0 })
}

#[test]
fn a_group_is_planned_again_when_its_proposal_is_applied_here() {
    let mut world = FakeCluster::new();
    let id = world.group().id;
    let command = proposed(&world.asked()).unwrap();
    assert!(matches!(command, Command::OpenFailover { .. }), "{command:?}");
    let plans = world.plans;
    world.engine.mark_dirty([id]);
    world.turn();
    assert_eq!(world.plans, plans, "the proposal is under way");
    let reply = world.commit(command);
    let applied = world.state.revision();
    world.engine.on_proposal_result(id, Ok(reply), applied, world.now);
    let told = answers(world.turn());
    assert_eq!(told, [("operator", Ok(()))], "the first commit is the answer");
    assert_eq!(world.plans, plans, "what it made is not known here yet");
    world.catch_up();
    world.turn();
    assert_eq!(world.plans, plans + 1, "without waiting for the next scan");
}

#[test]
fn a_request_outlives_a_proposal_that_came_too_late() {
    let mut world = FakeCluster::new();
    let id = world.group().id;
    assert!(proposed(&world.asked()).is_some());
    world.engine.on_proposal_result(id, rejected(Rejection::Moved), 0, world.now);
    assert_eq!(world.turn(), []);
    assert_eq!(world.engine.wake_at(world.now), world.now.plus(MOVED_PROPOSAL_MS));
    let again = world.after(MOVED_PROPOSAL_MS);
    assert!(matches!(proposed(&again), Some(Command::OpenFailover { .. })), "{again:?}");
    world.engine.on_proposal_result(id, rejected(Rejection::InProgress), 0, world.now);
    assert_eq!(answers(world.turn()), [("operator", Err(WriteError::InProgress))]);
}

#[test]
fn a_group_rests_after_a_proposal_that_failed() {
    let mut world = FakeCluster::new();
    let id = world.group().id;
    world.asked();
    world.engine.on_proposal_result(id, Err(WriteError::Unknown), 0, world.now);
    assert_eq!(answers(world.turn()), [("operator", Err(WriteError::Unknown))]);
    world.engine.failover(Some(id), FailoverOptions::default(), "second");
    assert_eq!(world.after(FAILED_PROPOSAL_MS - 1), []);
    assert!(proposed(&world.after(1)).is_some());
}

#[test]
fn a_request_is_refused_with_the_reason() {
    let mut world = FakeCluster::new();
    world.engine.failover(None, FailoverOptions::default(), "operator");
    let unknown = [("operator", Err(WriteError::NoSuchGroup))];
    assert_eq!(answers(world.turn()), unknown);
    world.seen.remove(&address(2));
    let refused = answers(world.asked());
    assert!(
        matches!(&refused[..], [(_, Err(WriteError::NoGoodReplica(reasons)))] if reasons.len() == 1),
        "{refused:?}"
    );
    let name = GroupName::new("g").unwrap();
    let group = world.group().id;
    world.engine.failover(Some(group), FailoverOptions::default(), "operator");
    world.commit(Command::Remove { name });
    world.catch_up();
    assert_eq!(answers(world.turn()), unknown, "removed meanwhile");
    assert_eq!(world.engine.planner_state(group), None);
}

/// A failover is open, and the first order of it is under way: on which connection.
fn ordering() -> (FakeCluster, ConnectionId) {
    let mut world = FakeCluster::new();
    let mut actions = world.asked();
    for _ in 0..10 {
        let ordered = actions.iter().find_map(|action| match action {
            LeaderAction::Run { id, job: ConnectionJob::Order { .. } } => Some(*id),
            _ => None,
        });
        if let Some(id) = ordered {
            return (world, id);
        }
        for action in &actions {
            let (id, news) = match action {
                LeaderAction::Connect { id, .. } => (*id, ConnectionEvent::Opened(Ok(world.facts(id.address)))),
                LeaderAction::Run { id, .. } => (*id, ConnectionEvent::Read(Ok(world.facts(id.address)))),
                _ => continue,
            };
            world.engine.on_job_done(id, news, ConnectionOwner::Leader, world.now);
        }
        world.commit_all(actions);
        actions = world.after(SCAN_EVERY_MS);
    }
    panic!("no order goes out: {:?}", world.group().failover);
}

#[test]
fn leadership_is_handed_over_when_no_order_is_under_way() {
    let (mut world, id) = ordering();
    world.engine.hand_over = LeadershipTransfer::Wanted(2);
    assert_eq!(world.engine.hand_over(world.now), None);
    let answer = ConnectionEvent::Answered(Err(OrderFailure::LeaseLost));
    world.engine.on_job_done(id, answer, ConnectionOwner::Leader, world.now);
    assert_eq!(world.engine.hand_over(world.now), Some(2));
    assert_eq!(world.engine.hand_over(world.now), None, "once");
    world.engine.take_actions();
    world.engine.mark_dirty([id.group]);
    assert_eq!(world.after(SLEEP_MS_MAX), [], "nothing is planned until that is settled");
    world.engine.resume_leadership();
    assert_ne!(world.turn(), []);
}

#[test]
fn an_order_of_a_removed_group_still_counts_and_its_connection_is_closed_after_it() {
    let (mut world, id) = ordering();
    let name = GroupName::new("g").unwrap();
    let info = world.facts(id.address);
    world.commit(Command::Remove { name });
    world.catch_up();
    let close = LeaderAction::Close(id);
    assert!(!world.after(SCAN_EVERY_MS).contains(&close));
    assert!(world.engine.has_orders());
    let answer = ConnectionEvent::Answered(Ok(Some(info)));
    world.engine.on_job_done(id, answer, ConnectionOwner::Leader, world.now);
    assert!(world.turn().contains(&close));
    assert!(!world.engine.has_orders());
}

#[test]
fn at_the_end_of_leadership_an_operator_learns_whether_the_failover_was_proposed() {
    let mut world = FakeCluster::new();
    world.asked();
    let group = world.group().id;
    world.engine.failover(Some(group), FailoverOptions::default(), "second");
    let answers: Vec<_> = world.engine.leave().collect();
    assert_eq!(answers, [("second", WriteError::NoLeader), ("operator", WriteError::Unknown)]);
}

/// The members of a group are planned also when nothing else is heard of it.
#[test]
fn an_instance_that_was_to_join_is_no_member_when_it_is_forgotten_at_once() {
    let mut world = FakeCluster::new();
    let group = world.group().id;
    let copying = "role:master\r\nslave0:ip=10.0.0.2,port=6379,state=online,offset=100,lag=0\r\n\
                   slave1:ip=10.0.0.3,port=6379,state=online,offset=100,lag=0\r\n";
    let joining = JoiningInstance { run_id: RunId::new("c"), may_discard: false, copies: false };
    let wanted = DesiredMembers { joining: BTreeMap::from([(address(3), joining)]), ..DesiredMembers::default() };
    let forgotten = MembersChange::Forget { address: address(3) };
    for change in [MembersChange::Want(wanted), MembersChange::Cancel, forgotten] {
        let change = PlannedWorkChange::Members { group, change };
        let reply = world.commit(Command::Planned { change });
        assert!(matches!(reply, WriteReply::Outcome { outcome: CommandOutcome::Done { .. }, .. }), "{reply:?}");
        world.catch_up();
        assert_eq!(world.after(SCAN_EVERY_MS), []);
    }
    let mut sees_copy_after = |ms| {
        world.now = world.now.plus(ms);
        world.seen.insert(address(1), up_sighting(info(1, copying), world.now));
        world.engine.mark_dirty([group]);
        proposed(&world.turn())
    };
    assert_eq!(sees_copy_after(100), None, "the order that detaches it is on its way");
    assert!(matches!(sees_copy_after(5_000), Some(Command::Learn { .. })), "somebody has attached it");
}
