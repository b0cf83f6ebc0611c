//! `cfgserver failover` beside real Redis.

use cfgserver_test_support::{FAILOVER, Lab, SOON, wait_until};

use super::drained::run;
use super::scene;

#[test]
fn an_operator_moves_a_primary_and_is_asked_where_writes_may_be_lost() {
    let Some(world) = Lab::open() else { return };
    let (cluster, mut group) = scene(&world);
    let node = &cluster.nodes[0];
    let primary = || node.primary_of("alpha");
    let first = primary();
    let (code, text) = run(node, &["failover", "alpha", "--check"]);
    assert!(code == 0 && text.contains("no writes will be lost"), "{code}: {text}");
    let (code, text) = run(node, &["failover", "alpha", "--to", "127.0.0.1:1"]);
    assert!(code == 1 && text.contains("is not a replica of alpha"), "{code}: {text}");
    let (code, text) = run(node, &["failover", "beta"]);
    assert!(code == 1 && text.contains("there is no group beta"), "{code}: {text}");
    assert_eq!(primary(), first, "nothing was done so far");
    let (code, text) = run(node, &["failover", "alpha"]);
    assert!(code == 0 && text.contains("is the primary of alpha"), "{code}: {text}");
    assert_ne!(primary(), first);
    let (_, duration) = text.trim_end().trim_end_matches('.').rsplit_once(", after ").unwrap();
    let history = run(node, &["history", "alpha"]).1.split_whitespace().collect::<Vec<_>>().join(" ");
    assert!(history.contains(&format!("promoted after {duration}")), "{text}{history}");

    wait_until("the other one follows", SOON, || run(node, &["failover", "alpha", "--check"]).0 == 0);
    assert!(node.call(&["SENTINEL", "SET", "alpha", "failover", "off"]).is_ok());
    let second = primary();
    let member = group.members.iter_mut().find(|member| member.port == second);
    member.expect("it is of the group").kill();
    wait_until("it is seen down", FAILOVER, || run(node, &["failover", "alpha", "--check"]).1.contains("is down"));
    let (code, text) = run(node, &["failover", "alpha"]);
    assert!(code == 64 && text.contains("may be lost") && text.contains("--yes"), "{code}: {text}");
    assert_eq!(primary(), second);
    let (code, text) = run(node, &["failover", "alpha", "--yes"]);
    assert!(code == 0, "{code}: {text}");
    assert_ne!(primary(), second);
}
