//! The map of a Redis Cluster: its nodes 1 to 3 are primaries, 4 to 6 their replicas, 7 and 8 spares.

use cfgserver_protocol::NodeStatus;
use cfgserver_redis_cluster::testing::{MockCluster, at};
use serde_json::{Value, json};

use super::MapCache;
use crate::status::redis_clusters::tests::StatusSources;

fn read(map: &mut MapCache, bench: &MockCluster, known: &Value) -> Value {
    let picture = known["picture"].as_str().unwrap_or_default();
    serde_json::from_str(&map.changes_since(&bench.sources(&NodeStatus::default()), 0, picture)).unwrap()
}

fn states(reply: &Value) -> Vec<&str> {
    let cells = reply["hosts"].as_array().unwrap().iter();
    let cells = cells.flat_map(|host| host["cells"].as_array().unwrap());
    let mut states = Vec::from_iter(cells.map(|cell| cell[2].as_str().unwrap()));
    states.sort_unstable();
    states
}

#[test]
fn a_client_gets_only_what_has_changed_since_its_picture() {
    let (mut map, mut bench) = (MapCache::default(), MockCluster::new());
    let first = read(&mut map, &bench, &Value::Null);
    assert_eq!(first["whole"], true);
    assert_eq!(states(&first), [["primary"; 3].as_slice(), &["replica"; 3], &["spare"; 2]].concat());

    bench.advance(1_000);
    let same = read(&mut map, &bench, &first);
    assert_eq!((&same["picture"], &same["hosts"], &same["places"]), (&first["picture"], &json!([]), &Value::Null));

    bench.kill(4);
    bench.advance(10_000);
    let later = read(&mut map, &bench, &first);
    assert_eq!((&later["whole"], later["hosts"].as_array().unwrap().len()), (&json!(false), 1));
    assert!(states(&later).contains(&"down"));

    // A restarted node reuses version numbers, so a snapshot id from before the restart must get the whole map.
    assert_eq!(read(&mut MapCache::default(), &bench, &first)["whole"], true);
}

#[test]
fn a_redis_cluster_in_which_no_node_answers_is_down() {
    let mut bench = MockCluster::new();
    (1..=6).for_each(|node| bench.cut(node));
    bench.poll();
    bench.advance(60_000);
    let map = read(&mut MapCache::default(), &bench, &Value::Null);
    let is_down = |state: &&str| ["lost", "down"].contains(state);
    assert_eq!(states(&map).into_iter().filter(is_down).count(), 6, "{map}");
}

#[test]
fn a_primary_that_does_not_reply_is_suspect_until_the_node_timeout() {
    let (mut map, mut bench) = (MapCache::default(), MockCluster::new());
    assert_eq!(read(&mut map, &bench, &Value::Null)["suspects"], Value::Null);
    bench.cut(1);
    bench.advance(1_000);
    let reply = read(&mut map, &bench, &Value::Null);
    let left_ms = bench.picture.node_timeout_ms - 1_000;
    assert_eq!(
        reply["suspects"],
        json!([{"name": "carts", "shard": 1, "primary": at(1), "silent-ms": 1_000, "down-in-ms": left_ms}])
    );
    bench.advance(left_ms);
    assert_eq!(read(&mut map, &bench, &reply)["suspects"], Value::Null);
}

#[test]
fn a_new_primary_is_shown_for_a_minute() {
    let (mut map, mut bench) = (MapCache::default(), MockCluster::new());
    bench.promote(4, 1);
    bench.advance(1_000);
    let moved = read(&mut map, &bench, &Value::Null);
    assert_eq!(moved["moves"], json!([{"name": "carts", "kind": "failover", "from": at(1), "to": at(4)}]));
    bench.advance(60_000);
    assert_eq!(read(&mut map, &bench, &moved)["moves"], json!([]));
}
