//! The control with the real probe and real order links, against redis-server.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

use cfgserver_failover::detection::{VoteAck, VoteReport};
use cfgserver_failover::planner::FailoverOptions;
use cfgserver_io::tls::Tls;
use cfgserver_leader::messages::WriteError;
use cfgserver_model::{Event, GroupName, MyId, NodeId, Term};
use cfgserver_node::leader::RedisLinks;
use cfgserver_node::probe::{Announce, Probe, ProbeParts, ProbeSettings, Votes};
use cfgserver_redis::{Answer, ConnectionLender, Link, request};
use futures_util::future::BoxFuture;
use tokio::sync::watch;

use super::fakes::TestedLeader;
use crate::servers::{SOON, Server, redis_is_missing};

/// The way to the leader, which is always this node.
struct Here {
    world: Arc<TestedLeader>,
    leadership: watch::Sender<Option<(NodeId, Term)>>,
}

impl Votes for Here {
    fn report(&self, report: VoteReport) -> BoxFuture<'_, Result<VoteAck, WriteError>> {
        Box::pin(async move { Ok(self.world.desk().votes(1, report)) })
    }

    fn leadership(&self) -> watch::Receiver<Option<(NodeId, Term)>> {
        self.leadership.subscribe()
    }
}

/// Nobody subscribes.
struct Unheard;

impl Announce for Unheard {
    fn announce(&self, _: Event) {}
}

/// A primary and a replica, watched and learnt.
async fn watched() -> (Arc<TestedLeader>, Server, Server) {
    let primary = Server::start(&[]).await;
    primary.call(["SET", "key", "value"]).await;
    let replica = Server::replica_of(&primary, &[]).await;
    let my_id = MyId("0123456789012345678901234567890123456789".into());
    let lender = Arc::new(ConnectionLender::default());
    let world = Arc::new(TestedLeader::with_links(Arc::new(RedisLinks::new(
        my_id.clone(),
        lender.clone(),
        Tls::default(),
    ))));
    world.monitor_at("g", primary.address);
    world.lead(1);
    Probe::start(ProbeParts {
        board: world.board(),
        clock: world.clock(),
        tasks: world.tasks(),
        node: 1,
        my_id,
        votes: Arc::new(Here {
            world: world.clone(),
            leadership: watch::Sender::new(Some((1, 1))),
        }),
        announce: Arc::new(Unheard),
        lender,
        tls: Tls::default(),
        settings: ProbeSettings {
            info_every_ms: 200,
            ..ProbeSettings::default()
        },
    })
    .unwrap();
    world
        .until("both are in sync on record", |state| {
            let group = state.group_named("g").unwrap();
            group.members.len() == 2 && group.members.values().all(|member| member.synced && member.non_empty)
        })
        .await;
    (world, primary, replica)
}

/// Takes all the room that an instance has for clients.
async fn fill(server: &Server) -> Vec<Link> {
    server.call(["CONFIG", "SET", "maxclients", "12"]).await;
    let mut clients = Vec::new();
    loop {
        let mut client = Link::connect(&server.target(), SOON).await.unwrap();
        match client.call(&[request(["PING"])], SOON).await.as_deref() {
            Ok([Answer::Simple(_)]) => clients.push(client),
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
    let (world, mut primary, first) = watched().await;
    let second = Server::replica_of(&primary, &[]).await;
    world
        .until("the second replica is on record", |state| {
            let group = state.group_named("g").unwrap();
            group.members.get(&second.address).is_some_and(|member| member.synced)
        })
        .await;
    world.set_down_after("g", 300);
    let _clients = (fill(&first).await, fill(&second).await);
    primary.kill();
    world
        .until("the switch, and the other replica follows", |state| {
            let group = state.group_named("g").unwrap();
            group.primary != primary.address && group.failover.is_none()
        })
        .await;
    // The order has disconnected its clients.
    let primary = world.board().state().group_named("g").unwrap().primary;
    let promoted = if primary == first.address { &first } else { &second };
    promoted.wait_info("connected_slaves:1").await;
}

#[tokio::test]
async fn a_killed_redis_is_replaced_and_turned_when_it_returns() {
    if redis_is_missing() {
        return;
    }
    let (world, mut primary, replica) = watched().await;
    world.set_down_after("g", 300);
    primary.kill();
    world
        .until("the switch", |state| {
            state.group_named("g").unwrap().primary == replica.address
        })
        .await;
    assert!(replica.says("role:master").await);
    primary.restart().await;
    primary.wait_info("master_link_status:up").await;
}

#[tokio::test]
async fn an_operator_moves_a_living_redis() {
    if redis_is_missing() {
        return;
    }
    let (world, primary, replica) = watched().await;
    world
        .desk()
        .failover(GroupName::new("g").unwrap(), FailoverOptions::default(), None)
        .await
        .unwrap();
    world
        .until("the switch", |state| {
            state.group_named("g").unwrap().primary == replica.address
        })
        .await;
    assert!(replica.says("role:master").await);
    primary.wait_info("master_link_status:up").await;
    world
        .until("the end", |state| state.group_named("g").unwrap().failover.is_none())
        .await;
    primary.call(["SET", "key", "not held back any more"]).await;
}

#[tokio::test]
async fn a_planned_switch_under_a_writer_loses_no_acknowledged_write() {
    if redis_is_missing() {
        return;
    }
    let (world, primary, replica) = watched().await;
    let mut link = Link::connect(&primary.target(), SOON).await.unwrap();
    let acknowledged = Arc::new(AtomicI64::new(0));
    let written = acknowledged.clone();
    world.tasks().spawn("writer", async move {
        // Until the switch disconnects it, or a read-only error says that it writes to a replica.
        while let Ok(answers) = link.call(&[request(["INCR", "counter"])], SOON).await {
            match answers.as_slice() {
                [Answer::Integer(value)] => written.store(*value, Ordering::SeqCst),
                _ => return,
            }
        }
    });
    world
        .until("some writes", |_| acknowledged.load(Ordering::SeqCst) > 100)
        .await;
    let asked_at = world.clock().now();
    world
        .desk()
        .failover(GroupName::new("g").unwrap(), FailoverOptions::default(), None)
        .await
        .unwrap();
    world
        .until("the switch", |state| {
            state.group_named("g").unwrap().primary == replica.address
        })
        .await;
    println!("switched after {} ms", world.clock().now().since(asked_at));
    primary.wait_info("master_link_status:up").await;
    let kept = match replica.call(["GET", "counter"]).await {
        Answer::Bulk(text) => String::from_utf8(text.to_vec()).unwrap().parse::<i64>().unwrap(),
        other => panic!("{other:?}"),
    };
    let acknowledged = acknowledged.load(Ordering::SeqCst);
    assert!(kept >= acknowledged, "{acknowledged} acknowledged, {kept} kept");
}
