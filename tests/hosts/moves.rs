//! An operator who moves groups while faults happen: each group replaces one of its instances by the one that is out.

use std::time::Duration;

use cfgserver_test_support::client::Value;

use crate::moment::within;
use crate::redis::PORT;
use crate::scene::Scene;

/// Only a user with a password may move groups from another host.
pub(crate) const LOGIN: [&str; 2] = ["mover", "a password of this run"];
/// Long enough for any request while all is well.
const ASKED: Duration = Duration::from_secs(30);

/// Creates the user, and switches planned work on.
pub(crate) fn open(scene: &Scene) {
    let password = format!(">{}", LOGIN[1]);
    scene.insist(&["ACL", "SETUSER", LOGIN[0], "on", &password, "allkeys", "allchannels", "allcommands"]);
    let answer = ask(scene, &["CFG", "CHANGES", "RESUME"]);
    answer.unwrap_or_else(|why| panic!("planned work cannot be switched on: {why}"));
}

/// Asks until it is done; answers the last refusal.
fn ask(scene: &Scene, words: &[&str]) -> Result<(), String> {
    let mut refusal = "no answer".to_owned();
    let done = within(ASKED, || {
        scene.nodes.iter().find_map(|node| {
            let answer = as_mover(node, words)?;
            answer.text().clone_into(&mut refusal);
            answer.is_ok().then_some(())
        })
    });
    done.ok_or(format!("{}: {refusal}", words.join(" ")))
}

/// One request of the user who may move groups.
pub(crate) fn as_mover(node: &crate::node::Node, words: &[&str]) -> Option<Value> {
    let mut client = node.connect().ok()?;
    client.try_call(&["AUTH", LOGIN[0], LOGIN[1]]).ok()?;
    client.try_call(words).ok()
}

/// Asks for the move of every group, if groups are to move. All must be well.
pub(crate) fn begin(scene: &mut Scene) -> Result<(), String> {
    if !scene.moves {
        return Ok(());
    }
    for group in 0..scene.groups.len() {
        let (name, joins) = (scene.groups[group].name.clone(), scene.groups[group].out);
        let size = scene.groups[group].members.len();
        let leaves = (joins + 1 + scene.chance.index(size - 1)) % size;
        let address = |member: usize| format!("{}:{PORT}", scene.ip((group, member)));
        ask(scene, &["CFG", "REPLICA", "ADD", &name, &address(joins), "DISCARD-DATA"])?;
        ask(scene, &["CFG", "REPLICA", "REMOVE", &name, &address(leaves)])?;
        scene.groups[group].out = leaves;
    }
    Ok(())
}

/// What the nodes say of a group that has not moved yet. Groups that are held are resumed, as an operator would.
pub(crate) fn why_not(scene: &Scene, group: &str) -> String {
    let answer = scene.nodes.iter().find_map(|node| as_mover(node, &["CFG", "CHANGES", group]));
    let Some(answer) = answer else {
        return "no node says why".to_owned();
    };
    let lines: Vec<&str> = answer.items().iter().map(Value::text).collect();
    if lines.iter().any(|line| line.starts_with("HELD")) {
        // It is asked again until the group is well.
        _ = scene.nodes.iter().find_map(|node| as_mover(node, &["CFG", "CHANGES", "RESUME", group]));
    }
    lines.join("; ")
}
