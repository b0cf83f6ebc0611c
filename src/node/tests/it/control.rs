//! The leader service: what it does with and without its lease, and when the state changes under a proposal.

mod beside;
mod failovers;
mod harness;
mod names;

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

use cfgserver_io::lock;
use cfgserver_model::{GroupName, Setting, SettingOverrides};
use cfgserver_protocol::{
    FailoverOptions, Fleet, FleetGroup, FleetRequest, VoteAck, VoteReport, WriteError, WriteReply,
};
use cfgserver_state::{Command, CommandOutcome};
use harness::TestedLeader;

use crate::servers::{SOON, Server, redis_is_missing};

fn name(text: &str) -> GroupName {
    GroupName::new(text).unwrap()
}

async fn fail_over(leader: &TestedLeader, group: &str) -> Result<WriteReply, WriteError> {
    leader.api.failover(name(group), FailoverOptions::default(), None).await
}

/// Another operator changes the failover timeout of `g` right before the next proposal that `selects` matches.
fn interfere(leader: &TestedLeader, selects: fn(&Command) -> bool) {
    let change = Command::Set { name: name("g"), settings: vec![Setting::FailoverTimeoutMs(60_000)] };
    *lock(&leader.cluster.interference) = Some((selects, change));
}

/// Opens a switchover that cannot proceed, because the leader has no lease.
async fn stall_switchover(leader: &TestedLeader) {
    leader.cluster.lease.store(false, Ordering::SeqCst);
    let reply = fail_over(leader, "g").await.unwrap();
    let is_done = matches!(reply, WriteReply::Outcome { outcome: CommandOutcome::Done { .. }, .. });
    assert!(is_done, "{reply:?}");
}

/// Waits until an instance has a connection of a leader, or until it has none.
async fn until_order_link(server: &Server, is_open: bool) {
    let has_link = async || server.call(["CLIENT", "LIST"]).await.as_text().unwrap().contains("-leader-");
    let waiting = async {
        while has_link().await != is_open {
            tokio::time::sleep(std::time::Duration::from_millis(5)).await;
        }
    };
    let waited = tokio::time::timeout(SOON, waiting).await;
    assert!(waited.is_ok(), "order link open: {}", !is_open);
}

#[tokio::test]
async fn a_switchover_is_answered_at_its_first_commit_and_a_second_one_is_refused() {
    if redis_is_missing() {
        return;
    }
    let (leader, _primary, replica) = TestedLeader::with_group().await;
    stall_switchover(&leader).await;
    assert_eq!(leader.api.reset(b"*".to_vec(), None).await, Err(WriteError::InProgress));
    leader.cluster.lease.store(true, Ordering::SeqCst);
    assert_eq!(fail_over(&leader, "g").await, Err(WriteError::InProgress));
    leader.until_primary(replica.address).await;
    assert!(!leader.group().switches[0].automatic);
}

#[tokio::test]
async fn only_a_leader_with_its_lease_says_why_a_failover_is_refused() {
    if redis_is_missing() {
        return;
    }
    let (leader, _primary, mut replica) = TestedLeader::with_group().await;
    leader.kill(&mut replica);
    leader.until_down(replica.address).await;
    assert_eq!(fail_over(&leader, "nobody").await, Err(WriteError::NoSuchGroup));
    match fail_over(&leader, "g").await {
        Err(WriteError::NoGoodReplica(reasons)) => {
            assert!(matches!(&reasons[..], [(_, why)] if why == "down"), "{reasons:?}");
        }
        other => panic!("{other:?}"),
    }
    leader.cluster.lease.store(false, Ordering::SeqCst);
    assert_eq!(fail_over(&leader, "nobody").await, Err(WriteError::NoLeader));
    assert_eq!(fail_over(&leader, "g").await, Err(WriteError::NoLeader));
    leader.cluster.lease.store(true, Ordering::SeqCst);
    leader.cluster.elect(2, 2);
    assert_eq!(fail_over(&leader, "g").await, Err(WriteError::NoLeader));
}

#[tokio::test]
async fn reset_forgets_unreachable_members() {
    if redis_is_missing() {
        return;
    }
    let (leader, primary, replica) = TestedLeader::with_group().await;
    let mut second = Server::replica_of(&primary, &[]).await;
    leader.until_group("it is a member", |group| group.members.len() == 3).await;
    leader.kill(&mut second);
    leader.until_down(second.address).await;
    let reply = leader.api.reset(b"g*".to_vec(), None).await.unwrap();
    let is_counted = matches!(reply, WriteReply::Outcome { outcome: CommandOutcome::Count(1), .. });
    assert!(is_counted, "{reply:?}");
    let members = [&primary, &replica, &second].map(|server| leader.group().members.contains_key(&server.address));
    assert_eq!(members, [true, true, false]);
}

#[tokio::test]
async fn without_the_lease_no_order_goes_out() {
    if redis_is_missing() {
        return;
    }
    let (leader, mut primary, replica) = TestedLeader::with_group().await;
    leader.cluster.lease.store(false, Ordering::SeqCst);
    leader.kill(&mut primary);
    leader.until_group("the failover", |group| group.failover.is_some()).await;
    let refusals = || leader.cluster.lease_refusals.load(Ordering::SeqCst);
    let before = refusals();
    leader.until("the order is retried", |_| refusals() >= before + 3).await;
    assert!(replica.says("role:slave").await);
    leader.cluster.lease.store(true, Ordering::SeqCst);
    leader.until_primary(replica.address).await;
}

#[tokio::test]
async fn a_deposed_leader_closes_its_links_and_its_successor_continues_the_same_epoch() {
    if redis_is_missing() {
        return;
    }
    let (leader, _primary, replica) = TestedLeader::with_group().await;
    stall_switchover(&leader).await;
    until_order_link(&replica, true).await;
    leader.cluster.elect(2, 2);
    until_order_link(&replica, false).await;
    let epoch = leader.group().epoch;
    leader.cluster.lease.store(true, Ordering::SeqCst);
    leader.cluster.elect(1, 3);
    leader.until_primary(replica.address).await;
    assert_eq!(leader.group().config_epoch, epoch);
}

#[tokio::test]
async fn a_group_that_is_removed_during_a_switchover_leaves_no_link_behind() {
    if redis_is_missing() {
        return;
    }
    let (leader, primary, replica) = TestedLeader::with_group().await;
    stall_switchover(&leader).await;
    until_order_link(&replica, true).await;
    leader.cluster.apply(Command::Remove { name: name("g") });
    until_order_link(&replica, false).await;
    until_order_link(&primary, false).await;
}

#[tokio::test]
async fn votes_of_another_term_do_not_count() {
    let leader = TestedLeader::start();
    let report = |sequence, whole| VoteReport { sequence, whole, votes: Vec::new() };
    leader.api.votes(2, report(1, true));
    leader.cluster.elect(2, 2);
    assert_eq!(leader.api.votes(2, report(2, true)), VoteAck::NotLeader);
    leader.cluster.elect(1, 5);
    assert_eq!(leader.api.votes(2, report(2, false)), VoteAck::WantWhole);
}

#[tokio::test]
async fn a_proposal_that_came_too_late_is_planned_again() {
    if redis_is_missing() {
        return;
    }
    let (leader, mut primary, replica) = TestedLeader::with_group().await;
    interfere(&leader, |command| matches!(command, Command::OpenFailover { .. }));
    leader.kill(&mut primary);
    leader.until_primary(replica.address).await;
    let group = leader.group();
    assert_eq!((group.config.failover_timeout_ms, group.epoch), (60_000, 1));
}

#[tokio::test]
async fn a_fleet_file_is_compared_again_if_its_group_changes_meanwhile() {
    if redis_is_missing() {
        return;
    }
    let (leader, _primary, _replica) = TestedLeader::with_group().await;
    let level = cfgserver_state::LEVEL;
    leader.cluster.apply(Command::Raise { level });
    interfere(&leader, |command| matches!(command, Command::ApplyFleet { .. }));
    let own = SettingOverrides { settings: vec![Setting::ParallelSyncs(2)], ..SettingOverrides::default() };
    let group = FleetGroup { own, ..FleetGroup::default() };
    let fleet = Fleet { groups: BTreeMap::from([(name("g"), group)]), ..Fleet::default() };
    let request = FleetRequest { fleet, apply: true, ..FleetRequest::default() };
    let applied = leader.api.fleet(request, None).await;
    assert!(matches!(applied, Ok(WriteReply::Told(_))), "{applied:?}");
    assert!(lock(&leader.cluster.interference).is_none());
    let config = &leader.group().config;
    // The first file of a group has all of its own settings: what was set meanwhile is inherited again.
    assert_eq!((config.parallel_syncs, config.failover_timeout_ms), (2, 180_000));
}
