//! REMOVE, MONITOR and SET over several nodes at once, as if each of them were a Sentinel of its own.

use std::time::{Duration, Instant};

use cfgserver_model::{GroupName, Revision, Setting};
use cfgserver_protocol::{Write, WriteReply};
use cfgserver_state::{Command, CommandOutcome, Rejection};
use cfgserver_test_support::bench_limit;

use super::cluster::{TestNode, monitor, three, until_true};

const PORT: u16 = 6379;

fn name() -> GroupName {
    GroupName::new("orders").unwrap()
}

fn remove() -> Write {
    Write::Command(Command::Remove { name: name() })
}

/// REMOVE right behind a lookup that was answered at this revision.
fn remove_seen(seen: Revision) -> Write {
    Write::RemoveSeen { name: name(), seen }
}

fn set(setting: Setting) -> Write {
    let settings = vec![setting];
    Write::Command(Command::Set { name: name(), settings })
}

async fn outcome(node: &TestNode, write: Write) -> CommandOutcome {
    match node.write(write.clone()).await {
        Ok(WriteReply::Outcome { outcome, .. }) => outcome,
        other => panic!("{write:?}: {other:?}"),
    }
}

#[track_caller]
fn is_done(outcome: &CommandOutcome) {
    assert!(matches!(outcome, CommandOutcome::Done { .. }), "{outcome:?}");
}

const MISSING: CommandOutcome = CommandOutcome::Rejected(Rejection::NoSuchGroup);

fn revision(node: &TestNode) -> Revision {
    node.handle.state().revision()
}

async fn all_know(nodes: &[TestNode], known: bool) {
    until_true("all agree", || nodes.iter().all(|node| node.knows("orders") == known)).await;
}

async fn end(nodes: Vec<TestNode>) {
    for node in nodes {
        node.kill().await;
    }
}

#[tokio::test]
async fn a_name_is_removed_once_over_each_node() {
    let nodes = three(|_| {}).await;
    assert_eq!(outcome(&nodes[0], remove()).await, MISSING, "it was never there");
    nodes[0].monitor("orders", PORT).await;
    all_know(&nodes, true).await;
    for node in &nodes {
        is_done(&outcome(node, remove()).await);
        assert!(!node.knows("orders"));
    }
    for node in &nodes {
        assert_eq!(outcome(node, remove()).await, MISSING);
        assert_eq!(outcome(node, set(Setting::ParallelSyncs(2))).await, MISSING);
    }
    end(nodes).await;
}

#[tokio::test]
async fn a_late_removal_spares_the_next_group_and_an_operators_does_not() {
    let nodes = three(|_| {}).await;
    for node in &nodes {
        nodes[0].monitor("orders", PORT).await;
        all_know(&nodes, true).await;
        let seen = revision(node);
        is_done(&outcome(&nodes[1], remove()).await);
        nodes[1].monitor("orders", PORT).await;
        is_done(&outcome(node, remove_seen(seen)).await);
        all_know(&nodes, true).await;
        is_done(&outcome(node, remove_seen(revision(node))).await);
        all_know(&nodes, false).await;
        nodes[1].monitor("orders", PORT).await;
        is_done(&outcome(node, remove()).await);
        all_know(&nodes, false).await;
    }
    end(nodes).await;
}

#[tokio::test]
async fn a_setting_waits_for_the_group_that_replaces_a_removed_one() {
    let nodes = three(|_| {}).await;
    nodes[0].monitor("orders", PORT).await;
    all_know(&nodes, true).await;
    is_done(&outcome(&nodes[1], remove()).await);
    let late = set(Setting::ParallelSyncs(7));
    let (set, ()) = tokio::join!(outcome(&nodes[2], late), async {
        nodes[1].monitor("orders", PORT).await;
    });
    is_done(&set);
    let state = nodes[2].handle.state();
    assert_eq!(state.group_named("orders").unwrap().config.parallel_syncs, 7);
    end(nodes).await;
}

#[tokio::test]
async fn a_group_that_is_removed_while_it_is_set_up_is_back_with_all_settings_timed() {
    let nodes = three(|_| {}).await;
    nodes[0].monitor("orders", PORT).await;
    is_done(&outcome(&nodes[0], set(Setting::DownAfterMs(700))).await);
    is_done(&outcome(&nodes[1], remove()).await);
    is_done(&outcome(&nodes[0], set(Setting::ParallelSyncs(7))).await);
    let state = nodes[0].handle.state();
    let group = state.group_named("orders").unwrap();
    assert_eq!((group.config.parallel_syncs, group.config.down_after_ms), (7, 700));
    // The sequence of the other node goes on.
    nodes[1].monitor("orders", PORT).await;
    is_done(&outcome(&nodes[1], set(Setting::ParallelSyncs(7))).await);
    // Over a node that had no part in it, a removal is one for good.
    is_done(&outcome(&nodes[1], remove()).await);
    let asked = Instant::now();
    assert_eq!(outcome(&nodes[2], set(Setting::ParallelSyncs(3))).await, MISSING);
    bench_limit("the refusal", asked.elapsed(), Duration::from_secs(4));
    all_know(&nodes, false).await;
    end(nodes).await;
}

#[tokio::test]
async fn sequences_on_all_nodes_at_once_are_all_done() {
    let nodes = three(|_| {}).await;
    let sequence = async |node: &TestNode| {
        for _ in 0..30 {
            let state = node.handle.state();
            if state.group_named("orders").is_some() {
                is_done(&outcome(node, remove_seen(state.revision())).await);
            }
            is_done(&outcome(node, Write::Command(monitor("orders", PORT))).await);
            is_done(&outcome(node, set(Setting::ParallelSyncs(7))).await);
        }
    };
    tokio::join!(sequence(&nodes[0]), sequence(&nodes[1]), sequence(&nodes[2]));
    // A node may apply the last setting of another one's sequence a moment later.
    for node in &nodes {
        until_true("the group is there with its setting", || {
            let state = node.handle.state();
            state.group_named("orders").is_some_and(|group| group.config.parallel_syncs == 7)
        })
        .await;
    }
    end(nodes).await;
}
