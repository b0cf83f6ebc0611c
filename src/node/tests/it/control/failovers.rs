//! Failovers and switchovers by the leader service.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

use cfgserver_model::GroupName;
use cfgserver_protocol::FailoverOptions;
use cfgserver_redis::{Link, RedisReply, request};

use super::harness::TestedLeader;
use crate::servers::{SOON, Server, redis_is_missing};

/// Takes all the room that an instance has for clients.
async fn fill(server: &Server) -> Vec<Link> {
    server.call(["CONFIG", "SET", "maxclients", "12"]).await;
    let mut clients = Vec::new();
    loop {
        let mut client = Link::connect(&server.target(), SOON).await.unwrap();
        match client.call(&[request(["PING"])], SOON).await.as_deref() {
            Ok([RedisReply::Simple(_)]) => clients.push(client),
            _ => return clients,
        }
    }
}

/// The clients of a dead primary go to its replicas, and there is no room for an order any more.
#[tokio::test]
async fn replicas_that_take_no_more_clients_are_ordered_on_the_connections_of_the_probe() {
    if redis_is_missing() {
        return;
    }
    let (leader, mut primary, first) = TestedLeader::with_group().await;
    let second = Server::replica_of(&primary, &[]).await;
    leader
        .until("the second replica is on record", |state| {
            let group = state.group_named("g").unwrap();
            group.members.get(&second.address).is_some_and(|member| member.synced)
        })
        .await;
    let _clients = (fill(&first).await, fill(&second).await);
    leader.kill(&mut primary);
    leader
        .until("the switch, and the other replica follows", |state| {
            let group = state.group_named("g").unwrap();
            group.primary != primary.address && group.failover.is_none()
        })
        .await;
    // The order has disconnected its clients.
    let primary = leader.group().primary;
    let promoted = if primary == first.address { &first } else { &second };
    promoted.wait_info("connected_slaves:1").await;
}

#[tokio::test]
async fn a_killed_redis_is_replaced_and_turned_when_it_returns() {
    if redis_is_missing() {
        return;
    }
    let (leader, mut primary, replica) = TestedLeader::with_group().await;
    leader.kill(&mut primary);
    leader.until_primary(replica.address).await;
    assert!(replica.says("role:master").await);
    primary.restart().await;
    primary.wait_info("master_link_status:up").await;
}

#[tokio::test]
async fn an_operator_moves_a_living_redis() {
    if redis_is_missing() {
        return;
    }
    let (leader, primary, replica) = TestedLeader::with_group().await;
    leader.api.failover(GroupName::new("g").unwrap(), FailoverOptions::default(), None).await.unwrap();
    leader.until_primary(replica.address).await;
    assert!(replica.says("role:master").await);
    primary.wait_info("master_link_status:up").await;
    leader.until("the end", |state| state.group_named("g").unwrap().failover.is_none()).await;
    primary.call(["SET", "key", "not held back any more"]).await;
}

#[tokio::test]
async fn a_planned_switch_under_a_writer_loses_no_acknowledged_write() {
    if redis_is_missing() {
        return;
    }
    let (leader, primary, replica) = TestedLeader::with_group().await;
    let mut link = Link::connect(&primary.target(), SOON).await.unwrap();
    let acknowledged = Arc::new(AtomicI64::new(0));
    let written = acknowledged.clone();
    leader.tasks.spawn("writer", async move {
        // Until the switch disconnects it, or a read-only error says that it writes to a replica.
        while let Ok(answers) = link.call(&[request(["INCR", "counter"])], SOON).await {
            match answers.as_slice() {
                [RedisReply::Integer(value)] => written.store(*value, Ordering::SeqCst),
                _ => return,
            }
        }
    });
    leader.until("some writes", |_| acknowledged.load(Ordering::SeqCst) > 100).await;
    leader.api.failover(GroupName::new("g").unwrap(), FailoverOptions::default(), None).await.unwrap();
    leader.until_primary(replica.address).await;
    primary.wait_info("master_link_status:up").await;
    let kept = match replica.call(["GET", "counter"]).await {
        RedisReply::Bulk(text) => String::from_utf8(text.to_vec()).unwrap().parse::<i64>().unwrap(),
        other => panic!("{other:?}"),
    };
    let acknowledged = acknowledged.load(Ordering::SeqCst);
    assert!(kept >= acknowledged, "{acknowledged} acknowledged, {kept} kept");
}
