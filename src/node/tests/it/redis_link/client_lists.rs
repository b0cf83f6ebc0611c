//! Order links to instances whose list of clients is long, or never comes.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use cfgserver_failover::planner::Order;
use cfgserver_leader::conversations::OrderConnection as _;
use cfgserver_model::Role;
use cfgserver_model::replies::OrderError;
use cfgserver_node::links::OrderLink;
use cfgserver_redis::{Link, LinkError, request};

use super::{give, leader, open, target};
use crate::fake_redis::{Deed, FakeRedis, healthy};
use crate::servers::{SOON, Server, redis_is_missing};

#[tokio::test]
async fn a_list_of_clients_beyond_every_limit_is_searched_for_links_of_older_leaders() {
    if redis_is_missing() {
        return;
    }
    let server = Server::start(&[]).await;
    let mut older = OrderLink::open(&server.target(), leader("aaaaaaaaaa", 6), SOON).await.unwrap();
    let name = request(["CLIENT", "SETNAME", &"x".repeat(1 << 20)]);
    let mut crowd = Vec::new();
    for _ in 0..20 {
        let mut client = Link::connect(&server.target(), SOON).await.unwrap();
        client.call(std::slice::from_ref(&name), SOON).await.unwrap();
        crowd.push(client);
    }
    let mut link = open(&server).await;
    assert_eq!(older.refresh(SOON).await.unwrap_err(), OrderError::Link(LinkError::Closed));
    assert_eq!(give(&mut link, Order::Promote).await, Ok(Some(Role::Primary)));
}

/// INFO of a primary with so many clients.
fn crowded(clients: u32) -> Deed {
    let text = format!("connected_clients:{clients}\r\nrun_id:aa\r\nrole:master\r\n");
    Deed::Say(format!("${}\r\n{text}\r\n", text.len()))
}

#[tokio::test]
async fn an_order_does_not_wait_for_a_list_of_clients_that_never_comes() {
    const LIST: usize = 1;
    for hung in [true, false] {
        let fake = FakeRedis::start(move |connection, number, name| match (connection, number, name) {
            (0, LIST, _) if hung => Deed::Nothing,
            (0, LIST, _) => Deed::Close,
            (_, _, "INFO") => crowded(50_000),
            _ => healthy(name),
        });
        let mut link = OrderLink::open(&target(&fake), leader("0123456789", 7), SOON).await.unwrap();
        assert_eq!(give(&mut link, Order::Promote).await, Ok(Some(Role::Primary)));
        assert_eq!(fake.connections(), 2);
    }
}

#[tokio::test]
async fn a_short_list_of_clients_is_asked_for_again_when_its_connection_broke() {
    const LEFT: &str = "id=7 name=cfgserver-aaaaaaaa/10.0.0.1:6379-leader-6\n";
    let killed = Arc::new(AtomicU32::new(0));
    let seen = killed.clone();
    // The second connection only asks how many clients there are. On the third: SETNAME, LIST, INFO, and what follows.
    let fake = FakeRedis::start(move |connection, number, name| match (connection, number, name) {
        (0, ..) => Deed::Close,
        (_, _, "INFO") => crowded(3),
        (2, 1, _) => Deed::Say(format!("${}\r\n{LEFT}\r\n", LEFT.len())),
        (2, 3, "CLIENT") => {
            seen.fetch_add(1, Ordering::Relaxed);
            Deed::Say(":1\r\n".to_owned())
        }
        _ => healthy(name),
    });
    OrderLink::open(&target(&fake), leader("0123456789", 7), SOON).await.unwrap();
    assert_eq!(killed.load(Ordering::Relaxed), 1, "the link of a former leader is closed");
}

/// Redis 6.2 would forget its position, and copy all data again.
#[tokio::test]
async fn the_clients_of_a_former_primary_are_disconnected_when_no_replica_is_connecting() {
    const CONNECTING: &str = "id=9 addr=127.0.0.1:9 name= age=0 flags=N cmd=psync\n";
    const INFO: &str = "redis_version:6.2.14\r\nrun_id:aa\r\nrole:slave\r\n";
    // Opening takes three requests.
    let fake = FakeRedis::start(|_, number, name| match (number, name) {
        (_, "INFO") => Deed::Say(format!("${}\r\n{INFO}\r\n", INFO.len())),
        (3, "CLIENT") => Deed::Say(format!("${}\r\n{CONNECTING}\r\n", CONNECTING.len())),
        (4, "CLIENT") => Deed::Say("$0\r\n\r\n".to_owned()),
        (3 | 4, _) => Deed::Close,
        (_, "EXEC") => Deed::Say("*1\r\n+OK\r\n".to_owned()),
        _ => healthy(name),
    });
    let mut link = OrderLink::open(&target(&fake), leader("0123456789", 7), SOON).await.unwrap();
    let order = Order::ReplicaOf { host: None, primary: "127.0.0.1:7000".parse().unwrap(), disconnect_clients: true };
    assert_eq!(give(&mut link, order).await, Ok(Some(Role::Replica)));
    assert_eq!(fake.connections(), 1);
}
