//! A restored cluster beside the one that its backup is of.

use cfgserver_model::{OrderAuthority, PlannedWorkMode};
use cfgserver_redis::{Link, request};
use cfgserver_state::{Command, PlannedWorkChange};

use super::harness::TestedLeader;
use crate::servers::{SOON, redis_is_missing};

async fn restore(leader: &TestedLeader, expected: OrderAuthority) {
    leader
        .cluster
        .apply(Command::Stand { on: OrderAuthority::Acts, next: OrderAuthority::Watches { others: "".into() } });
    let is_settled = |state: &cfgserver_state::State| state.header().standing == expected;
    leader.until("the search for other clusters", is_settled).await;
}

#[tokio::test]
async fn a_restored_cluster_orders_nothing_before_it_is_told_to_act() {
    if redis_is_missing() {
        return;
    }
    let (leader, mut primary, replica) = TestedLeader::with_group().await;
    let mut other_cluster = Vec::new();
    for server in [&primary, &replica] {
        let mut link = Link::connect(&server.target(), SOON).await.unwrap();
        let name = request(["CLIENT", "SETNAME", "cfgserver-bbbbbbbb-probe"]);
        link.call(&[name], SOON).await.unwrap();
        other_cluster.push(link);
    }
    let others = "127.0.0.1".into();
    restore(&leader, OrderAuthority::Watches { others }).await;
    leader.kill(&mut primary);
    leader.until_group("the outage", |group| group.outage.is_some()).await;
    assert!(replica.says("role:slave").await);
    assert_eq!(leader.group().epoch, 0, "no failover was opened");
    let change = PlannedWorkChange::Switch(PlannedWorkMode::On);
    leader.cluster.apply(Command::Planned { change });
    leader.until_primary(replica.address).await;
}

#[tokio::test]
async fn a_recovered_cluster_that_is_alone_acts_with_its_first_order() {
    if redis_is_missing() {
        return;
    }
    let (leader, mut primary, replica) = TestedLeader::with_group().await;
    restore(&leader, OrderAuthority::Ready).await;
    leader.kill(&mut primary);
    leader.until_primary(replica.address).await;
    assert_eq!(leader.state().header().standing, OrderAuthority::Acts);
}
