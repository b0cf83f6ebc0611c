//! Requests that are held back for a moment, because their answer is about to be another one.

use std::sync::Arc;
use std::time::Duration;

use cfgserver_model::{Address, GroupName, Instant, MyId, Node, NodeId, NodeRole, Timestamp};
use cfgserver_protocol::{NodeStatus, PeerStatus};
use cfgserver_state::{Command, Entry, State, apply};
use cfgserver_test_support::{bench_limit, now};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::{Client, StandaloneServer};

const LOOKUP: &str = "SENTINEL GET-MASTER-ADDR-BY-NAME shard-1\r\n";
const ADDRESS: &str = "*2\r\n$8\r\n10.0.0.1\r\n$4\r\n6379\r\n";
const LOADING: &str = "-LOADING This node has not caught up with its cluster yet\r\n";
const OLD_PROXY: [&str; 2] =
    ["*2\r\n$4\r\ninfo\r\n$8\r\nsentinel\r\n", "*2\r\n$10\r\nPSUBSCRIBE\r\n$14\r\n+switch-master\r\n"];
/// What is held back for a second was not answered by then.
const AT_ONCE: Duration = Duration::from_millis(700);

/// Three nodes, and groups with these names.
fn publish(world: &StandaloneServer, names: &[&str]) {
    let node = |id: NodeId| Node {
        address: format!("10.0.9.{id}:26379"),
        incarnation: String::new(),
        my_id: MyId(format!("{id:040}").into()),
        role: NodeRole::Voter,
        labels: [].into(),
    };
    let mut commands = vec![Command::Nodes { nodes: (1..=3).map(|id| (id, node(id))).collect() }];
    for (name, port) in names.iter().zip(6379..) {
        commands.push(Command::Monitor {
            name: GroupName::new(name).unwrap(),
            primary: Address::parse("10.0.0.1", &port.to_string()).unwrap(),
            host: None,
            quorum: 2,
            settings: Vec::new(),
        });
    }
    let mut state = State::default();
    for command in commands {
        let at = Timestamp(1);
        apply(&mut state, &Entry::new(command, at));
    }
    world.hub.publish(Arc::new(state), Vec::new());
}

fn change(world: &StandaloneServer, change: impl FnOnce(&mut NodeStatus)) {
    let mut status = world.board.status().as_ref().clone();
    change(&mut status);
    world.board.set_status(status);
}

async fn expect_silence(client: &mut Client) {
    let read = tokio::time::timeout(Duration::from_millis(50), client.0.read_u8()).await;
    assert!(read.is_err(), "answered already");
}

#[tokio::test]
async fn lookups_wait_until_the_node_has_caught_up_and_hold_nobody_else_up() {
    let world = StandaloneServer::start();
    publish(&world, &["shard-1"]);
    change(&world, |status| status.ready = false);
    let mut client = world.connect().await;
    client.send(format!("PING\r\n{LOOKUP}PING\r\n")).await;
    client.expect("+PONG\r\n").await;
    expect_silence(&mut client).await;
    let mut other = world.connect_seated().await;
    change(&world, |status| status.ready = true);
    client.expect(format!("{ADDRESS}+PONG\r\n")).await;
    other.ask(LOOKUP, ADDRESS).await;
}

#[tokio::test]
async fn lookups_that_arrive_together_wait_together_and_are_refused_in_the_end_timed() {
    let world = StandaloneServer::start();
    change(&world, |status| status.ready = false);
    let mut client = world.connect().await;
    let asked = now();
    client.send(LOOKUP.repeat(20)).await;
    client.expect(LOADING).await;
    // A lookup that was still waiting would now succeed.
    change(&world, |status| status.ready = true);
    client.expect(LOADING.repeat(19)).await;
    let took = asked.elapsed();
    assert!(took > AT_ONCE, "{took:?}");
    bench_limit("20 pipelined lookups", took, Duration::from_secs(5));
}

/// As `nc` and scripts do it: everything is sent, then the answers are read.
#[tokio::test]
async fn who_has_sent_all_that_it_will_is_answered_after_the_wait() {
    let world = StandaloneServer::start();
    publish(&world, &["shard-1"]);
    change(&world, |status| status.ready = false);
    let mut client = world.connect().await;
    client.send(LOOKUP).await;
    client.0.shutdown().await.unwrap();
    expect_silence(&mut client).await;
    change(&world, |status| status.ready = true);
    client.expect(ADDRESS).await;
    client.expect_end().await;
}

#[tokio::test]
async fn a_node_that_lost_its_cluster_long_ago_refuses_at_once_timed() {
    let world = StandaloneServer::start();
    // The clock of a node begins at one hour.
    change(&world, |status| status.out_of_contact = Some(Instant(1)));
    let mut client = world.connect().await;
    let asked = now();
    client.send(format!("PING\r\n{LOOKUP}")).await;
    client.expect("+PONG\r\n").await;
    // A lookup that was still waiting would now succeed.
    change(&world, |status| status.out_of_contact = None);
    client.expect(LOADING).await;
    bench_limit("the refusal", asked.elapsed(), AT_ONCE);
}

#[tokio::test]
async fn a_drain_waits_for_no_better_answer() {
    let world = StandaloneServer::start();
    // Lookups wait until a second after this instant, so only the drain can end the wait.
    change(&world, |status| status.out_of_contact = Some(Instant(24 * 3_600_000)));
    let mut client = world.connect_seated().await;
    client.send(format!("PING\r\n{LOOKUP}")).await;
    client.expect("+PONG\r\n").await;
    expect_silence(&mut client).await;
    let (_, ()) = tokio::join!(world.server.drain(), async {
        client.expect(LOADING).await;
        client.expect_end().await;
    });
}

#[tokio::test]
async fn nodes_are_counted_when_all_of_them_were_heard_or_are_known_to_be_silent() {
    let world = StandaloneServer::start();
    publish(&world, &["shard-1"]);
    let peer = |id, contact_ms, down| PeerStatus {
        id,
        contact_ms,
        down,
        matched: None,
        release: None,
        ..PeerStatus::default()
    };
    let peers = |two, three| move |status: &mut NodeStatus| status.peers = vec![two, three];
    change(&world, peers(peer(2, None, false), peer(3, None, false)));
    let mut client = world.connect().await;
    client.send("SENTINEL CKQUORUM shard-1\r\n").await;
    expect_silence(&mut client).await;
    change(&world, peers(peer(2, Some(5), false), peer(3, None, false)));
    expect_silence(&mut client).await;
    change(&world, peers(peer(2, Some(5), false), peer(3, Some(1), false)));
    let usable = |count| format!("+OK {count} usable Sentinels. Quorum and failover authorization can be reached\r\n");
    client.expect(usable(3)).await;
    change(&world, peers(peer(2, Some(5), false), peer(3, None, true)));
    client.ask("SENTINEL CKQUORUM shard-1\r\n", usable(2)).await;
}

fn masters(info: &str) -> Vec<&str> {
    let lines = info.lines().filter(|line| line.starts_with("master"));
    lines.filter_map(|line| line.split(['=', ',']).nth(1)).collect()
}

#[tokio::test]
async fn only_the_old_proxy_gets_a_list_without_the_groups_that_it_cannot_read() {
    let world = StandaloneServer::start();
    publish(&world, &["shard-1", "users", "orders"]);
    let confirmed = "psubscribe +switch-master :1";
    for parts in [vec![OLD_PROXY.concat()], OLD_PROXY.map(String::from).to_vec()] {
        let mut proxy = world.connect().await;
        for part in &parts {
            proxy.send(part).await;
            // Others are answered in between, so that each part is read for itself.
            world.connect_seated().await;
        }
        let info = proxy.reply().await;
        assert_eq!(info.lines().nth(1), Some("sentinel_masters:1"), "{info}");
        assert_eq!(masters(&info), ["shard-1"]);
        assert_eq!(proxy.reply().await, confirmed);
    }
    for request in ["info sentinel\r\n", "INFO sentinel\r\n", "info\r\n", "PING\r\ninfo sentinel\r\n"] {
        let mut client = world.connect().await;
        client.send(format!("{request}PSUBSCRIBE *\r\n")).await;
        if request.starts_with("PING") {
            client.expect("+PONG\r\n").await;
        }
        let info = client.reply().await;
        assert!(info.contains("sentinel_masters:3\r\n"), "{request}: {info}");
        assert_eq!(masters(&info), ["shard-1", "orders", "users"]);
    }
    // With nothing behind it, it may be the old proxy for a moment.
    let mut client = world.connect().await;
    client.send(OLD_PROXY[0]).await;
    assert_eq!(masters(&client.reply().await).len(), 3);
}
