use cfgserver_model::{DurationMs, Event, EventKind, GroupConfig, GroupMode, Instant};

use super::*;
use crate::sentinel::render_event;

const RETRY_MS: DurationMs = 30_000;

fn command_line(name: &str) -> CommandLine {
    vec![name.to_owned(), "+sdown".to_owned()]
}

fn full(count: usize) -> ScriptQueue {
    let mut queue = ScriptQueue::default();
    for number in 0..count {
        assert_eq!(queue.add(command_line(&format!("/s{number}")), Instant(0)), None);
    }
    queue
}

#[test]
fn sixteen_scripts_run_at_once_in_the_order_of_their_events() {
    let mut queue = full(20);
    let started: Vec<(JobId, CommandLine)> = std::iter::from_fn(|| queue.start(Instant(5))).collect();
    let names: Vec<&str> = started.iter().map(|(_, command_line)| command_line[0].as_str()).collect();
    assert_eq!(names.len(), ScriptQueue::RUNNING_MAX);
    assert_eq!((names[0], names[15]), ("/s0", "/s15"));
    assert_eq!(queue.ended(started[3].0, ScriptExitStatus::Code(0), Instant(6), RETRY_MS), JobResult::Done);
    assert_eq!(queue.start(Instant(6)).unwrap().1, command_line("/s16"));
    assert_eq!(queue.start(Instant(6)), None);
    assert_eq!((queue.running(), queue.pending().len()), (16, 19));
}

#[test]
fn a_full_queue_drops_the_oldest_script_that_is_not_running() {
    let mut queue = full(ScriptQueue::JOBS_MAX);
    queue.start(Instant(0)).unwrap();
    assert_eq!(queue.add(command_line("/new"), Instant(0)), Some(command_line("/s1")));
    let pending = queue.pending();
    assert_eq!(pending.len(), ScriptQueue::JOBS_MAX);
    assert_eq!(pending[0].command_line, command_line("/s0"));
    assert_eq!(pending[255].command_line, command_line("/new"));
}

#[test]
fn exit_code_one_and_signals_are_retried_up_to_ten_starts_with_a_pause_that_doubles() {
    for end in [ScriptExitStatus::Code(1), ScriptExitStatus::Signal(9)] {
        let mut queue = full(1);
        let mut now = Instant(0);
        let mut pauses = Vec::new();
        let given_up = loop {
            let (id, _) = queue.start(now).unwrap();
            match queue.ended(id, end, now, RETRY_MS) {
                JobResult::Retry(pause_ms) => {
                    pauses.push(pause_ms / RETRY_MS);
                    assert_eq!(queue.start(now.plus(pause_ms - 1)), None);
                    assert_eq!(queue.wake_at(60_000), Some(now.plus(pause_ms)));
                    now = now.plus(pause_ms);
                }
                other => break other,
            }
        };
        assert_eq!(pauses, [1, 2, 4, 8, 16, 32, 64, 128, 256]);
        assert_eq!(given_up, JobResult::Failed(command_line("/s0")));
        assert_eq!(queue.pending(), []);
    }
}

#[test]
fn exit_code_zero_is_success_and_two_is_not_retried() {
    for (code, verdict) in [
        (0, JobResult::Done),
        (2, JobResult::Failed(command_line("/s0"))),
        (255, JobResult::Failed(command_line("/s0"))),
    ] {
        let mut queue = full(1);
        let (id, _) = queue.start(Instant(0)).unwrap();
        assert_eq!(queue.ended(id, ScriptExitStatus::Code(code), Instant(1), RETRY_MS), verdict);
        assert_eq!(queue.ended(id, ScriptExitStatus::Code(code), Instant(1), RETRY_MS), JobResult::Unknown);
    }
}

#[test]
fn a_script_that_runs_too_long_is_returned_once_and_retried_like_a_failure() {
    let mut queue = full(1);
    let (id, _) = queue.start(Instant(100)).unwrap();
    assert_eq!(queue.wake_at(60_000), Some(Instant(60_101)));
    assert_eq!(queue.overdue(Instant(60_101), 60_000), [], "it has no process yet");
    queue.started(id, 77);
    assert_eq!(queue.overdue(Instant(60_100), 60_000), []);
    assert_eq!(queue.overdue(Instant(60_101), 60_000), [("/s0".to_owned(), 77)]);
    assert_eq!(queue.overdue(Instant(60_102), 60_000), []);
    assert_eq!(queue.wake_at(60_000), None, "it was killed; its end follows");
    assert_eq!(queue.ended(id, ScriptExitStatus::Signal(9), Instant(60_200), RETRY_MS), JobResult::Retry(RETRY_MS));
    let (id, _) = queue.start(Instant(90_200)).unwrap();
    queue.started(id, 78);
    assert_eq!(queue.overdue(Instant(150_201), 60_000), [("/s0".to_owned(), 78)]);
}

#[test]
fn pending_scripts_show_whether_they_run_or_wait() {
    let mut queue = full(2);
    let (id, _) = queue.start(Instant(7)).unwrap();
    queue.started(id, 77);
    let states: Vec<(u32, JobState)> = queue.pending().iter().map(|one| (one.tries, one.state)).collect();
    assert_eq!(states, [(1, JobState::Running(Instant(7), Some(77))), (0, JobState::Waiting(Instant(0)))]);
}

fn group(config: GroupConfig) -> Group {
    use cfgserver_model::{GroupName, Timestamp};

    use crate::{Command, Entry, State, apply};

    let mut state = State::default();
    let command = Command::Monitor {
        name: GroupName::new("g-1").unwrap(),
        primary: "10.0.0.1:1".parse().unwrap(),
        host: None,
        quorum: 2,
        settings: Vec::new(),
    };
    apply(&mut state, &Entry::new(command, Timestamp(1)));
    let mut group = Group::clone(state.group_named("g-1").unwrap());
    group.config = config;
    group
}

fn scripts() -> GroupConfig {
    GroupConfig {
        notification_script: "/notify".to_owned(),
        client_reconfig_script: "/reconfig".to_owned(),
        ..GroupConfig::default()
    }
}

fn event(group: &Group, kind: EventKind) -> RenderedEvent {
    render_event(&Event { revision: Some(1), group: Some(group.id), kind })
}

fn lines(jobs: Vec<CommandLine>) -> Vec<String> {
    jobs.into_iter().map(|command_line| command_line.join("|")).collect()
}

#[test]
fn a_switch_runs_both_scripts() {
    let group = group(scripts());
    let switch = event(
        &group,
        EventKind::Switch {
            group: group.name.clone(),
            from: "10.0.0.1:1".parse().unwrap(),
            to: "[fd00::2]:2".parse().unwrap(),
        },
    );
    assert_eq!(
        lines(scripts_for(&switch, &group, ReconfigRole::Leader)),
        ["/notify|+switch-master|g-1 10.0.0.1 1 fd00::2 2", "/reconfig|g-1|leader|start|10.0.0.1|1|fd00::2|2"]
    );
    assert_eq!(
        lines(scripts_for(&switch, &group, ReconfigRole::Observer))[1],
        "/reconfig|g-1|observer|start|10.0.0.1|1|fd00::2|2"
    );
    let without_scripts = self::group(GroupConfig::default());
    assert_eq!(scripts_for(&switch, &without_scripts, ReconfigRole::Leader), Vec::<CommandLine>::new());
}

#[test]
fn only_events_that_sentinel_warns_of_run_the_notification_script() {
    let group = group(scripts());
    let primary = cfgserver_model::InstanceRef::Primary { group: group.name.clone(), address: group.primary };
    let down = event(&group, EventKind::Down(primary.clone()));
    assert_eq!(lines(scripts_for(&down, &group, ReconfigRole::Leader)), ["/notify|+sdown|master g-1 10.0.0.1 1"]);
    let rebooted = event(&group, EventKind::Reboot(primary));
    assert_eq!(scripts_for(&rebooted, &group, ReconfigRole::Leader), Vec::<CommandLine>::new());
}

#[test]
fn the_role_is_leader_only_on_the_leader_of_a_managed_group() {
    let observed = group(GroupConfig { mode: GroupMode::Observe, ..scripts() });
    assert_eq!(ReconfigRole::of(&group(scripts()), true), ReconfigRole::Leader);
    assert_eq!(ReconfigRole::of(&group(scripts()), false), ReconfigRole::Observer);
    assert_eq!(ReconfigRole::of(&observed, true), ReconfigRole::Observer);
}
