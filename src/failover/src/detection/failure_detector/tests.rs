//! One test for each rule of a verdict, with literal times.

use cfgserver_model::replies::parse_info;

use super::*;
use crate::detection::StallDetector;

const RULES: DetectorRules = DetectorRules {
    recorded_role: Role::Primary,
    down_after_ms: 1_000,
    busy_down_after_ms: 0,
    refused_after_ms: 0,
    reboot_down_after_ms: 0,
    min_interval_ms: 50,
    max_interval_ms: 1_000,
    level: ProbeLevel::Calm,
};
const REPLICA: DetectorRules = DetectorRules { recorded_role: Role::Replica, ..RULES };
const UP: Option<Verdict> = Some(Verdict::Up);

fn at(ms: u64) -> Instant {
    Instant(10_000 + ms)
}

fn down(ms: u64) -> Option<Verdict> {
    Some(Verdict::Down { since: at(ms) })
}

/// A detector that was created at 0 and got PONG at 100.
fn up(rules: DetectorRules) -> FailureDetector {
    let mut detector = FailureDetector::new(rules, at(0));
    detector.on_probe_sent(at(99));
    detector.on_ping_reply(PingReply::Pong, at(100));
    assert_eq!(detector.update_verdict(at(100)), UP);
    detector
}

/// Like [`up`], with the next PING sent at 100.
fn asked(rules: DetectorRules) -> FailureDetector {
    let mut detector = up(rules);
    detector.on_probe_sent(at(100));
    detector
}

fn facts(run_id: &str, role: &str) -> InstanceInfo {
    parse_info(format!("run_id:{run_id}\r\nrole:{role}\r\n").as_bytes()).unwrap()
}

#[test]
fn the_verdict_is_unknown_before_the_first_reply() {
    let mut detector = FailureDetector::new(RULES, at(0));
    assert_eq!(detector.update_verdict(at(999)), None);
    assert_eq!(detector.verdict(), Verdict::Unknown);
}

#[test]
fn an_instance_that_never_answers_is_down_after_down_after() {
    let mut detector = FailureDetector::new(RULES, at(0));
    detector.on_probe_sent(at(0));
    assert_eq!(detector.update_verdict(at(999)), None);
    assert_eq!(detector.update_verdict(at(1_000)), down(1_000));
    assert_eq!(detector.cause(at(1_000)), Some(DownCause::Silence));
}

#[test]
fn the_verdict_falls_at_down_after_to_the_millisecond_and_keeps_its_moment() {
    let mut detector = asked(RULES);
    detector.on_probe_sent(at(200));
    assert_eq!(detector.update_verdict(at(1_099)), None);
    assert_eq!(detector.deadline(at(200)), Some(at(600)));
    assert_eq!(detector.deadline(at(600)), Some(at(1_100)));
    assert_eq!(detector.update_verdict(at(1_100)), down(1_100));
    assert_eq!(detector.update_verdict(at(5_000)), None);
    assert_eq!(detector.verdict(), Verdict::Down { since: at(1_100) });
    assert_eq!(detector.deadline(at(1_100)), None);
}

#[test]
fn loading_and_masterdown_count_like_pong() {
    let mut detector = asked(RULES);
    detector.on_ping_reply(PingReply::NotReady, at(900));
    detector.on_probe_sent(at(900));
    assert_eq!(detector.update_verdict(at(1_899)), None);
    assert_eq!(detector.ok_at(), Some(at(900)));
    assert_eq!(detector.update_verdict(at(1_900)), down(1_900));
}

#[test]
fn other_replies_to_ping_do_not_count() {
    let mut detector = asked(RULES);
    for ms in [300, 600, 900] {
        detector.on_ping_reply(PingReply::Unacceptable, at(ms));
    }
    assert_eq!(detector.update_verdict(at(1_100)), down(1_100));
    detector.on_ping_reply(PingReply::Unacceptable, at(1_200));
    assert_eq!(detector.update_verdict(at(1_200)), None);
}

/// An instance that refuses the password is alive and may serve others, until it falls silent.
#[test]
fn a_refused_password_is_a_cause_of_its_own_until_the_instance_is_silent() {
    let mut detector = asked(RULES);
    let mut cause = None;
    for ms in [300, 1_300, 2_300, 3_300] {
        detector.on_ping_reply(PingReply::Locked, at(ms));
        detector.update_verdict(at(ms + 999));
        cause = detector.cause(at(ms + 999));
    }
    assert!(detector.verdict().is_down());
    assert_eq!(cause, Some(DownCause::Locked));
    // A restarting instance briefly refuses connections, so one refusal does not change the cause.
    detector.on_connection_refused(at(4_400));
    assert_eq!(detector.cause(at(4_400)), Some(DownCause::Locked));
    assert_eq!(detector.deadline(at(4_400)), Some(at(5_300)));
    assert_eq!(detector.cause(at(5_300)), Some(DownCause::Silence));
    detector.on_ping_reply(PingReply::Pong, at(5_400));
    assert_eq!(detector.update_verdict(at(5_400)), UP);
}

#[test]
fn refused_connections_outweigh_a_refused_password() {
    let mut detector = asked(DetectorRules { refused_after_ms: 100, ..RULES });
    detector.on_ping_reply(PingReply::Locked, at(1_200));
    detector.on_connection_refused(at(1_300));
    detector.on_connection_refused(at(1_400));
    assert_eq!(detector.cause(at(1_400)), Some(DownCause::Refused));
}

#[test]
fn an_acceptable_reply_makes_the_instance_up_again() {
    let mut detector = asked(RULES);
    detector.update_verdict(at(1_100));
    detector.on_ping_reply(PingReply::NotReady, at(1_300));
    assert_eq!(detector.update_verdict(at(1_300)), UP);
}

const SPARSE: DetectorRules = DetectorRules { level: ProbeLevel::Sparse, ..RULES };

#[test]
fn a_large_fleet_gets_half_as_many_of_the_frequent_pings() {
    let periods = |recorded_role| {
        [200, 1_000, 3_000, 8_000, 20_000, 30_000]
            .map(|down_after_ms| DetectorRules { recorded_role, down_after_ms, ..SPARSE }.period_ms())
    };
    assert_eq!(periods(Role::Primary), [50, 200, 600, 1_000, 2_000, 3_000]);
    assert_eq!(periods(Role::Replica), [2_000, 2_000, 3_000, 3_000, 3_000, 3_000]);
}

#[test]
fn primaries_are_probed_ten_times_within_down_after_between_50_ms_and_3_s() {
    let rules =
        |down_after_ms, recorded, pace| DetectorRules { down_after_ms, recorded_role: recorded, level: pace, ..RULES };
    let period = |down_after_ms, recorded, pace| rules(down_after_ms, recorded, pace).period_ms();
    let primary = |down_after_ms| period(down_after_ms, Role::Primary, ProbeLevel::Calm);
    assert_eq!([1, 400, 1_000, 5_000, 20_000, 30_000, 60_000].map(primary), [50, 50, 100, 500, 2_000, 3_000, 3_000]);
    let replica = |down_after_ms| period(down_after_ms, Role::Replica, ProbeLevel::Calm);
    assert_eq!([1_000, 20_000, 60_000].map(replica), [1_000, 2_000, 3_000]);
    assert_eq!(period(30_000, Role::Replica, ProbeLevel::Near), 1_000);
    assert_eq!(
        [3_000, 30_000].map(|down_after_ms| period(down_after_ms, Role::Primary, ProbeLevel::Near)),
        [300, 1_000]
    );
    for role in [Role::Primary, Role::Replica] {
        assert_eq!([1_000, 30_000].map(|down_after_ms| period(down_after_ms, role, ProbeLevel::Alert)), [100, 1_000]);
    }
    let retry = |recorded, pace| rules(1_000, recorded, pace).retry_ms();
    assert_eq!(
        retry(Role::Primary, ProbeLevel::Calm),
        100,
        "a closed connection is replaced before the instance is Down"
    );
    assert_eq!(retry(Role::Replica, ProbeLevel::Alert), 100);
    assert_eq!(retry(Role::Primary, ProbeLevel::Remote), 1_000);
    let distant = |down_after_ms| period(down_after_ms, Role::Replica, ProbeLevel::Distant);
    assert_eq!([500, 3_000, 30_000].map(distant), [1_000, 3_000, 5_000]);
    assert_eq!(period(30_000, Role::Primary, ProbeLevel::Distant), 3_000, "every node votes about primaries");
    for role in [Role::Primary, Role::Replica] {
        assert_eq!(period(3_000, role, ProbeLevel::Remote), 60_000);
    }
    let hastened = DetectorRules { max_interval_ms: 200, level: ProbeLevel::Distant, ..REPLICA };
    assert_eq!(hastened.period_ms(), 200, "set by the operator");
}

#[test]
fn silence_counts_from_the_first_unanswered_probe() {
    for rules in [RULES, SPARSE, REPLICA] {
        let mut detector = up(rules);
        assert_eq!(detector.update_verdict(at(1_200)), None);
        assert_eq!(detector.deadline(at(1_200)), None);
        detector.on_probe_sent(at(1_250));
        detector.on_probe_sent(at(2_000));
        assert_eq!(detector.last_probe_due(), Some(at(2_240)));
        assert_eq!(detector.update_verdict(at(2_249)), None);
        assert_eq!(detector.update_verdict(at(2_250)), down(2_250));
    }
}

#[test]
fn a_late_turn_postpones_the_verdict_once() {
    for (late_ms, verdict_ms) in [(0, 1_101), (80, 1_180), (900, 1_600)] {
        let mut detector = asked(RULES);
        detector.on_turn(late_ms, at(1_100));
        assert_eq!(detector.update_verdict(at(1_100)), None);
        assert_eq!(detector.deadline(at(1_100)), Some(at(verdict_ms)));
        detector.on_turn(300, at(verdict_ms + 300));
        assert_eq!(detector.update_verdict(at(verdict_ms + 300)), down(verdict_ms + 300));
    }
}

#[test]
fn a_second_connection_is_wanted_at_half_of_down_after() {
    let mut detector = asked(RULES);
    assert!(!detector.wants_second_connection(at(599)));
    assert!(detector.wants_second_connection(at(600)));
    detector.on_ping_reply(PingReply::Pong, at(650));
    assert!(!detector.wants_second_connection(at(700)));
}

#[test]
fn a_shorter_down_after_counts_at_once_for_an_unanswered_ping() {
    let long = DetectorRules { down_after_ms: 30_000, ..RULES };
    let mut detector = up(long);
    detector.on_probe_sent(at(1_100));
    assert_eq!(detector.update_verdict(at(5_000)), None);
    detector.configure(RULES);
    assert_eq!(detector.update_verdict(at(5_000)), down(5_000));
    detector.configure(long);
    assert_eq!(detector.update_verdict(at(6_000)), UP);
}

const REFUSED: DetectorRules = DetectorRules { down_after_ms: 30_000, refused_after_ms: 200, ..RULES };

#[test]
fn refused_connections_make_an_instance_down_after_refused_after() {
    let mut detector = up(REFUSED);
    detector.on_connection_refused(at(300));
    assert_eq!(detector.refused_due(), Some(at(500)));
    detector.on_connection_refused(at(400));
    assert_eq!(detector.update_verdict(at(500)), None, "only another refusal proves it");
    detector.on_connection_refused(at(500));
    assert_eq!(detector.update_verdict(at(500)), down(500));
    assert_eq!(detector.cause(at(500)), Some(DownCause::Refused));
    assert_eq!(detector.refused_due(), None);
    detector.on_ping_reply(PingReply::NotReady, at(700));
    assert_eq!(detector.update_verdict(at(700)), UP);
}

#[test]
fn a_reply_ends_a_streak_of_refused_connections() {
    let mut detector = up(REFUSED);
    detector.on_connection_refused(at(300));
    detector.on_info(&facts("a", "master"), at(400));
    detector.on_connection_refused(at(500));
    assert_eq!(detector.update_verdict(at(500)), None);
}

#[test]
fn refusals_far_apart_are_no_streak() {
    let mut detector = up(REFUSED);
    detector.on_connection_refused(at(300));
    detector.on_connection_refused(at(9_000));
    assert_eq!(detector.update_verdict(at(9_000)), None);
}

#[test]
fn refused_connections_mean_nothing_when_that_is_off() {
    let mut detector = asked(RULES);
    for ms in [300, 600, 900] {
        detector.on_connection_refused(at(ms));
    }
    assert_eq!(detector.update_verdict(at(1_000)), None);
    assert_eq!(detector.refused_due(), None);
}

const REBOOT: DetectorRules = DetectorRules { reboot_down_after_ms: 2_000, ..RULES };

#[test]
fn a_restarted_primary_that_only_loads_is_down_after_its_time() {
    let mut detector = up(REBOOT);
    assert_eq!(detector.on_info(&facts("a", "master"), at(100)), InfoChanges::default());
    assert!(detector.on_info(&facts("b", "master"), at(200)).rebooted);
    for ms in [900, 1_500, 2_100] {
        detector.on_ping_reply(PingReply::NotReady, at(ms));
        assert_eq!(detector.update_verdict(at(ms)), None);
    }
    assert_eq!(detector.deadline(at(2_100)), Some(at(2_200)));
    assert_eq!(detector.update_verdict(at(2_200)), down(2_200));
    assert_eq!(detector.cause(at(2_200)), Some(DownCause::Reboot));
    detector.on_ping_reply(PingReply::Pong, at(2_300));
    assert_eq!(detector.update_verdict(at(2_300)), UP);
}

#[test]
fn a_restart_does_not_count_for_replicas_or_when_it_is_off() {
    for rules in [RULES, DetectorRules { recorded_role: Role::Replica, ..REBOOT }] {
        let mut detector = up(rules);
        detector.on_info(&facts("a", "slave"), at(100));
        detector.on_info(&facts("b", "slave"), at(200));
        for ms in [900, 1_500, 2_100, 2_700] {
            detector.on_ping_reply(PingReply::NotReady, at(ms));
            assert_eq!(detector.update_verdict(at(ms)), None);
        }
    }
}

#[test]
fn a_recorded_primary_that_says_replica_for_long_is_down() {
    let mut detector = up(RULES);
    let mut verdicts = Vec::new();
    for ms in (500..=3_600).step_by(100) {
        detector.on_ping_reply(PingReply::Pong, at(ms));
        if ms % 1_000 == 500 {
            detector.on_info(&facts("a", "slave"), at(ms));
        }
        verdicts.extend(detector.update_verdict(at(ms)));
    }
    assert_eq!(verdicts.first().copied(), down(3_500));
    assert_eq!(detector.cause(at(3_600)), Some(DownCause::WrongRole));
    detector.on_info(&facts("a", "master"), at(4_000));
    assert_eq!(detector.update_verdict(at(4_000)), UP);
}

#[test]
fn a_changed_recorded_role_clears_the_wrong_role() {
    let mut detector = up(RULES);
    detector.on_info(&facts("a", "slave"), at(500));
    assert!(detector.reports_wrong_role());
    detector.configure(REPLICA);
    assert!(!detector.reports_wrong_role());
    detector.on_info(&facts("a", "slave"), at(700));
    assert!(!detector.reports_wrong_role());
}

#[test]
fn the_first_info_is_compared_with_the_recorded_role() {
    let mut detector = up(RULES);
    assert_eq!(detector.on_info(&facts("a", "slave"), at(200)).new_role, Some(Role::Replica));
    assert_eq!(detector.role_since(), at(200));
    assert_eq!(detector.on_info(&facts("a", "slave"), at(300)).new_role, None);
    assert_eq!(detector.on_info(&facts("a", "master"), at(400)).new_role, Some(Role::Primary));
    assert_eq!(up(RULES).on_info(&facts("a", "master"), at(200)).new_role, None);
}

#[test]
fn a_stall_of_this_node_is_subtracted_from_the_silence() {
    let mut stalls = StallDetector::new(50, 500, at(100));
    let mut detector = asked(RULES);
    for ms in [150, 200, 250] {
        assert_eq!(stalls.tick(at(ms)), None);
    }
    let stall = stalls.tick(at(5_000)).unwrap();
    assert_eq!((stall.from, stall.to), (at(300), at(5_000)));
    detector.discount_stall(stall);
    assert_eq!(detector.update_verdict(at(5_000)), None);
    assert_eq!(detector.update_verdict(at(5_799)), None);
    assert_eq!(detector.update_verdict(at(5_800)), down(5_800), "200 ms before the stall and 800 ms after it");
}

#[test]
fn a_stall_does_not_take_back_a_verdict() {
    let mut detector = asked(RULES);
    detector.update_verdict(at(1_100));
    detector.discount_stall(Stall { from: at(1_200), to: at(9_000) });
    assert_eq!(detector.update_verdict(at(9_000)), None);
    assert!(detector.verdict().is_down());
}

#[test]
fn a_stall_is_subtracted_from_refused_connections_too() {
    let mut detector = up(REFUSED);
    detector.on_connection_refused(at(300));
    detector.discount_stall(Stall { from: at(350), to: at(1_350) });
    detector.on_connection_refused(at(1_360));
    assert_eq!(detector.update_verdict(at(1_360)), None);
    assert_eq!(detector.refused_due(), Some(at(1_500)));
}

/// The instance had refused connections before the stall and replied to INFO after it.
#[test]
fn a_stall_is_subtracted_from_silence_while_the_instance_is_down_for_another_cause() {
    let mut detector = asked(DetectorRules { down_after_ms: 1_000, ..REFUSED });
    for ms in (300..=700).step_by(100) {
        detector.on_connection_refused(at(ms));
    }
    assert_eq!(detector.update_verdict(at(700)), down(700));
    detector.discount_stall(Stall { from: at(800), to: at(9_000) });
    assert_eq!(detector.update_verdict(at(9_000)), None, "still refusing");
    detector.on_info(&facts("new", "master"), at(9_000));
    assert_eq!(detector.update_verdict(at(9_000)), UP);
    assert_eq!(detector.update_verdict(at(9_299)), None);
    assert_eq!(detector.update_verdict(at(9_300)), down(9_300), "700 ms before it and 300 ms after it");
}

#[test]
fn without_a_run_id_a_restart_is_seen_by_the_uptime() {
    let mut detector = up(RULES);
    let mut informed = |uptime_s: u64| {
        let text = format!("tcp_port:1\r\nprocess_id:1\r\nrole:master\r\nuptime_in_seconds:{uptime_s}\r\n");
        detector.on_info(&parse_info(text.as_bytes()).unwrap(), at(200)).rebooted
    };
    assert_eq!([5, 5, 9, 0, 1].map(&mut informed), [false, false, false, true, false]);
}

#[test]
fn a_node_that_cannot_open_connections_reaches_no_down_verdict() {
    let mut detector = asked(RULES);
    detector.on_local_error(at(150));
    detector.on_local_error(at(900));
    assert_eq!(detector.update_verdict(at(1_099)), None, "the PING is too recent");
    assert_eq!(detector.update_verdict(at(1_100)), Some(Verdict::Unknown));
    detector.on_local_error(at(60_000));
    assert_eq!(detector.update_verdict(at(60_000)), None);
    // The silence before the local errors and after the recovery counts; the time in between does not.
    detector.on_local_recovery(at(61_000));
    assert_eq!(detector.update_verdict(at(61_949)), None, "neither silent for long nor up");
    assert_eq!(detector.update_verdict(at(61_950)), down(61_950));
    detector.on_local_error(at(62_000));
    assert_eq!(detector.update_verdict(at(90_000)), None, "a Down verdict stays until the instance replies");
    detector.on_ping_reply(PingReply::Pong, at(90_100));
    assert_eq!(detector.update_verdict(at(90_100)), UP);
}
