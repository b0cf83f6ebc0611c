//! Nodes that are restarted, die, hand over, are moved and replaced, and are restored from a backup.

use std::time::Duration;

use crate::moment::{last, ms, within};
use crate::node::PORT;
use crate::operate::design::SPLIT_POOL;
use crate::operate::operator;
use crate::operate::run::Run;
use crate::operate::steps::mishaps::leader;

const READY: Duration = Duration::from_secs(60);

fn ready(run: &Run, node: usize) -> bool {
    let node = &run.fleet.nodes[node];
    let is_ready = || {
        let reply = node.try_call(&["INFO", "raft"])?;
        reply.text().contains("raft_ready:1").then_some(())
    };
    within(READY, is_ready).is_some()
}

/// One node after the other, as for an upgrade.
pub(super) fn restart_nodes(run: &mut Run) {
    run.say("one node after the other is restarted".to_owned());
    for node in 0..run.fleet.nodes.len() {
        run.fleet.nodes[node].process.stop();
        run.meanwhile();
        run.fleet.start_node(node);
        if !ready(run, node) && run.is_alone() {
            run.violate(format!("node {} is not ready after its restart", run.fleet.nodes[node].id));
        }
    }
}

/// A node dies, and a primary with it.
pub(super) fn kill_node(run: &mut Run) {
    let node = run.chance.index(run.fleet.nodes.len());
    let group = run.chance.index(run.fleet.groups.len());
    let away_ms = run.chance.within(0, 8_000);
    let Some(primary) = run.fleet.primary(group) else {
        return;
    };
    let (id, name) = (run.fleet.nodes[node].id, run.fleet.groups[group].name.clone());
    run.say(format!("node {id} and the primary of {name} are killed, and away for {away_ms} ms"));
    let address = run.take_away(group, primary);
    run.fleet.nodes[node].process.kill();
    run.fleet.groups[group].members[primary].process.kill();
    run.pass(away_ms);
    run.fleet.start_node(node);
    run.fleet.start(&[address]);
}

/// A node has lost its disk: it comes back under a new id.
pub(super) fn replace_node(run: &mut Run) {
    if are_all_lost(run) {
        return;
    }
    let node = run.chance.index(run.fleet.nodes.len());
    let id = run.fleet.nodes[node].id;
    run.say(format!("node {id} has lost its disk"));
    run.fleet.nodes[node].process.kill();
    run.meanwhile();
    if run.fleet.nodes[node].process.is_running() {
        // All nodes were founded again meanwhile.
        return;
    }
    gather(run, Some(node));
    let helper = (node + 1) % run.fleet.nodes.len();
    change_nodes(run, helper, &["CFG", "NODE", "REMOVE", &id.to_string()]);
    join(run, node, helper);
}

/// Brings back all nodes but one. With another node away, no majority would be left for a membership change.
fn gather(run: &mut Run, except: Option<usize>) {
    run.fleet.mend_all();
    for other in (0..run.fleet.nodes.len()).filter(|other| Some(*other) != except) {
        run.fleet.nodes[other].process.thaw();
        run.fleet.start_node(other);
    }
}

/// Whether all nodes are lost, so that a restore is about to replace them.
fn are_all_lost(run: &mut Run) -> bool {
    !run.fleet.nodes.iter_mut().any(|node| node.process.is_running())
}

/// Each running node is removed and replaced in turn, the leader too.
pub(super) fn replace_all_nodes(run: &mut Run) {
    run.meanwhile();
    if are_all_lost(run) {
        return;
    }
    gather(run, None);
    for node in 0..run.fleet.nodes.len() {
        let (id, helper) = (run.fleet.nodes[node].id, (node + 1) % run.fleet.nodes.len());
        run.say(format!("node {id} is removed while it runs"));
        change_nodes(run, helper, &["CFG", "NODE", "REMOVE", &id.to_string()]);
        join(run, node, helper);
    }
}

/// A node moves to another port, and back to the one that agents and keepers know.
pub(super) fn move_node(run: &mut Run) {
    run.meanwhile();
    if are_all_lost(run) {
        return;
    }
    gather(run, None);
    let node = run.chance.index(run.fleet.nodes.len());
    let helper = (node + 1) % run.fleet.nodes.len();
    for port in [PORT + 1, PORT] {
        let moved = &mut run.fleet.nodes[node];
        moved.process.stop();
        moved.move_to(port);
        moved.start();
        let (id, address) = (moved.id.to_string(), moved.address().to_string());
        run.say(format!("node {id} moves to {address}"));
        change_nodes(run, helper, &["CFG", "NODE", "MOVE", &id, &address]);
    }
}

/// Each node leads in turn.
pub(super) fn transfer_leader(run: &mut Run) {
    for node in 0..run.fleet.nodes.len() {
        let id = run.fleet.nodes[node].id.to_string();
        run.say(format!("leadership is transferred to node {id}"));
        let (via, words) = (run.chance.index(run.fleet.nodes.len()), ["CFG", "LEADER", "TRANSFER", &id]);
        if run.is_alone() {
            change_nodes(run, via, &words);
        } else {
            // The node or the majority may be away.
            operator::ask(&run.fleet.nodes[via], &words);
        }
        run.meanwhile();
    }
}

/// A node is killed while it forwards a leadership transfer, which has to wait for the orders of a switchover.
pub(super) fn abandon_transfer(run: &mut Run) {
    let via = (leader(run) + 1) % run.fleet.nodes.len();
    let group = run.chance.pick(&run.fleet.groups).name.clone();
    let (id, delay_ms) = (run.fleet.nodes[via].id, run.chance.within(0, 50));
    run.say(format!("{group} switches over, and node {id} is killed {delay_ms} ms after it has forwarded a transfer"));
    operator::ask(&run.fleet.nodes[via], &["SENTINEL", "FAILOVER", &group, "COORDINATED"]);
    let Some(mut client) = operator::log_in(&run.fleet.nodes[via]) else {
        // Another step has taken the node away.
        return;
    };
    _ = client.send(&["CFG", "LEADER", "TRANSFER"]);
    last(delay_ms);
    run.fleet.nodes[via].process.kill();
    run.meanwhile();
    run.fleet.start_node(via);
}

/// Starts a node empty under a new id, and adds it.
fn join(run: &mut Run, node: usize, helper: usize) {
    let id = run.fleet.nodes.iter().map(|node| node.id).max().unwrap_or(0) + 1;
    let member = run.fleet.nodes[helper].address();
    let address = run.fleet.nodes[node].address().to_string();
    run.fleet.nodes[node].renew(id, Some(member));
    run.fleet.nodes[node].start();
    change_nodes(run, helper, &["CFG", "NODE", "ADD", &id.to_string(), &address]);
    if run.fleet.nodes[node].process.has_ended() {
        let log = std::fs::read_to_string(run.fleet.nodes[node].log()).unwrap_or_default();
        run.violate(format!("node {id} has ended: {}", log.lines().last().unwrap_or_default()));
    }
    run.say(format!("node {id} has joined at {address}"));
}

/// The operator repeats what is refused for the moment.
fn change_nodes(run: &mut Run, helper: usize, words: &[&str]) {
    let mut refusal = "no reply".to_owned();
    let done = within(READY, || {
        let reply = operator::ask(&run.fleet.nodes[helper], words)?;
        reply.text().clone_into(&mut refusal);
        reply.is_ok().then_some(())
    });
    if done.is_none() {
        run.violate(format!("{}: {refusal}", words.join(" ")));
    }
}

/// All nodes are lost after a primary has moved: the cluster is founded again from a backup, which may be one of before.
pub(super) fn restore(run: &mut Run) {
    let file = operator::folder().join("cluster.backup");
    // An older backup needs `--allow-key-moves`, with which the operator would give up the keys of a merge that has yet to be done.
    let is_old = run.chance.permille(500) && run.backups.len() > 1 && run.fleet.merge.is_none();
    if let Err(why) = operator::backup(&run.fleet.nodes, &file) {
        if run.is_alone() {
            run.violate(format!("no backup: {why}"));
        }
        return;
    }
    let file = if is_old { run.backups[0].clone() } else { file };
    let group = run.chance.index(run.fleet.groups.len());
    let name = run.fleet.groups[group].name.clone();
    let moved = operator::ask(&run.fleet.nodes[0], &["SENTINEL", "FAILOVER", &name, "COORDINATED"]);
    let which = if is_old { "an older one" } else { "it" };
    run.say(format!(
        "a backup is made, the primary of {name} moves ({moved:?}), all nodes are lost, and {which} is restored"
    ));
    last(run.chance.within(1_000, 3_000));
    for node in &mut run.fleet.nodes {
        node.process.kill();
    }
    run.meanwhile();
    // New nodes join over these links.
    run.fleet.mend_all();
    let id = run.fleet.nodes.iter().map(|node| node.id).max().unwrap_or(0) + 1;
    run.fleet.nodes[0].renew(id, None);
    let data = run.fleet.nodes[0].disk.data().display().to_string();
    let line = ["restore", &file.display().to_string(), "--data-dir", &data, "--node-id", &id.to_string()];
    let done = operator::run(&line);
    if done.code != 0 {
        return run.violate(format!("the backup cannot be restored: {}", done.said()));
    }
    run.restored_at = Some(ms());
    run.books.is_restored = true;
    run.fleet.nodes[0].start();
    run.fleet.nodes[0].wait_ready();
    for node in 1..run.fleet.nodes.len() {
        join(run, node, 0);
    }
    run.insist(&["maintenance", "resume"]);
    if is_old {
        // The cluster has forgotten what was applied since.
        run.todo.apply(&["--overwrite", "--allow-key-moves", SPLIT_POOL]);
    } else {
        // It has given up what was in progress.
        run.todo.apply(&[]);
    }
}
