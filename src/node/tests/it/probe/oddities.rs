//! What an instance may answer besides PONG.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use cfgserver_model::{EventKind, Role, RunId, Setting, Sighting, Verdict};
use cfgserver_protocol::{NodeStatus, RaftRole, VoteVerdict};
use cfgserver_redis::{Link, request};

use super::ProbedGroup;
use crate::fake_redis::{Deed, FakeRedis, healthy, info};
use crate::servers::{SOON, Server, redis_is_missing};

/// A primary whose process is another one and that only loads: `master_reboot`, and down after the period.
#[tokio::test]
async fn a_restarted_primary_that_only_loads_is_down_after_its_own_period() {
    const WELL: usize = 0;
    const LOADING: usize = 1;
    const BACK: usize = 2;
    let stage = Arc::new(AtomicUsize::new(WELL));
    let now = stage.clone();
    let fake = FakeRedis::start(move |_, _, name| match (now.load(Ordering::SeqCst), name) {
        (WELL, "INFO") => info("aa", "master"),
        (_, "INFO") => info("bb", "master"),
        (LOADING, "PING") => Deed::Say("-LOADING Redis is loading the dataset in memory\r\n".to_owned()),
        (_, name) => healthy(name),
    });
    let settings = [Setting::DownAfterMs(60_000), Setting::RebootDownAfterMs(400)];
    let world = ProbedGroup::watching_address(fake.address, &settings);
    world.wait_facts(fake.address, |facts| facts.run_id == RunId::new("aa")).await;
    assert!(!world.wait_up(fake.address).await.rebooting);
    stage.store(LOADING, Ordering::SeqCst);
    world.board.request_info(world.group);
    world.wait_sighting("it is rebooting", fake.address, |seen| seen.rebooting).await;
    let seen = world.wait_down(fake.address).await;
    assert!(seen.rebooting && !seen.locked_out);
    assert!(world.events().iter().any(|kind| matches!(kind, EventKind::Reboot(_))));
    world.wait_vote(VoteVerdict::Down).await;
    stage.store(BACK, Ordering::SeqCst);
    assert!(!world.wait_up(fake.address).await.rebooting);
}

/// Without the period, loading is as good as PONG.
#[tokio::test]
async fn a_restarted_primary_that_loads_is_up_when_nobody_set_a_period() {
    let fake = FakeRedis::start(|_, number, name| match name {
        "INFO" if number == 0 => info("aa", "master"),
        "INFO" => info("bb", "master"),
        "PING" => Deed::Say("-LOADING Redis is loading the dataset in memory\r\n".to_owned()),
        _ => healthy(name),
    });
    let world = ProbedGroup::watching_address(fake.address, &[Setting::DownAfterMs(60_000)]);
    world.wait_up(fake.address).await;
    world.board.request_info(world.group);
    world.wait_facts(fake.address, |facts| facts.run_id == RunId::new("bb")).await;
    assert!(!world.wait_up(fake.address).await.rebooting);
}

/// As Sentinel: a script that does not end keeps an instance down, and is told to end once.
#[tokio::test]
async fn a_script_that_does_not_end_is_told_to_by_the_leader() {
    if redis_is_missing() {
        return;
    }
    let server = Server::start(&["lua-time-limit 50"]).await;
    let world = ProbedGroup::watching(&server, &[Setting::DownAfterMs(500)]);
    world.wait_up(server.address).await;
    let endless = server.call(["EVAL", "while true do end", "0"]);
    let watched = async {
        let seen = world.wait_down(server.address).await;
        assert!(seen.last_error().starts_with("BUSY"), "{}", seen.last_error());
        assert!(!seen.script_killed, "only the leader gives orders");
        world.board.set_status(NodeStatus { role: RaftRole::Leader, ..NodeStatus::default() });
        let seen = world.wait_up(server.address).await;
        assert!(!seen.script_killed, "shown while it is down only");
    };
    let (answer, ()) = tokio::join!(endless, watched);
    assert!(format!("{answer:?}").contains("killed"), "{answer:?}");
}

#[tokio::test]
async fn a_password_that_is_missing_or_not_enough_is_told_from_silence() {
    for refusal in ["NOAUTH Authentication required.", "NOPERM this user has no permissions"] {
        let fake = FakeRedis::start(move |_, _, name| match name {
            "CLIENT" => healthy(name),
            _ => Deed::Say(format!("-{refusal}\r\n")),
        });
        let world = ProbedGroup::watching_address(fake.address, &[Setting::DownAfterMs(300)]);
        let seen = world.wait_down(fake.address).await;
        assert!(seen.locked_out && seen.last_error() == refusal, "{seen:?}");
        world.wait_vote(VoteVerdict::Unknown).await;
    }
}

/// It says so to each new connection and closes it: that is a sign of life, and it serves those who are in.
#[tokio::test]
async fn an_instance_that_takes_no_more_clients_is_told_from_silence() {
    if redis_is_missing() {
        return;
    }
    let mut server = Server::start(&["maxclients 2"]).await;
    let mut clients = Vec::new();
    for _ in 0..2 {
        let mut client = Link::connect(&server.target(), SOON).await.unwrap();
        client.call(&[request(["PING"])], SOON).await.unwrap();
        clients.push(client);
    }
    let world = ProbedGroup::watching(&server, &[Setting::DownAfterMs(300), Setting::RefusedAfterMs(100)]);
    let seen = world.wait_down(server.address).await;
    assert!(seen.locked_out && seen.last_error().starts_with("ERR max number of clients"), "{seen:?}");
    world.wait_vote(VoteVerdict::Unknown).await;
    server.freeze();
    world.wait_vote(VoteVerdict::Down).await;
    server.thaw();
    world.wait_vote(VoteVerdict::Unknown).await;
    server.kill();
    world.wait_vote(VoteVerdict::Down).await;
}

/// PING is answered well, so nothing else would ever say why no replica is known.
#[tokio::test]
async fn that_info_cannot_be_used_is_shown_until_it_can() {
    let well = Arc::new(AtomicBool::new(false));
    let now = well.clone();
    let fake = FakeRedis::start(move |_, _, name| match name {
        "INFO" if !now.load(Ordering::SeqCst) => info("aa", "unheard-of"),
        _ => healthy(name),
    });
    let world = ProbedGroup::watching_address(fake.address, &[Setting::DownAfterMs(300)]);
    let why = "INFO has no role of a data instance (master or slave)";
    let shows = |seen: &Sighting| seen.last_error() == why && seen.verdict == Verdict::Up;
    world.wait_sighting("it says why", fake.address, shows).await;
    let answered_at = world.clock.now();
    let later = |seen: &Sighting| seen.ok_reply_at > answered_at;
    let seen = world.wait_sighting("PING is answered again", fake.address, later).await;
    assert_eq!(seen.last_error(), why);
    well.store(true, Ordering::SeqCst);
    let is_well = |seen: &Sighting| seen.error.is_none() && seen.last_info.is_some();
    world.wait_sighting("it is well", fake.address, is_well).await;
}

/// Two KeyDB servers that follow each other, and both take writes.
#[tokio::test]
async fn a_primary_that_is_an_active_replica_is_seen_as_a_master() {
    let fake = FakeRedis::start(|_, _, name| match name {
        "INFO" => info("aa", "active-replica"),
        _ => healthy(name),
    });
    let world = ProbedGroup::watching_address(fake.address, &[]);
    let facts = world.wait_facts(fake.address, |_| true).await;
    assert_eq!((facts.role, facts.is_active_replica), (Role::Primary, true));
    let told = world.events();
    assert!(!told.iter().any(|kind| matches!(kind, EventKind::RoleChange { .. })), "{told:?}");
}
