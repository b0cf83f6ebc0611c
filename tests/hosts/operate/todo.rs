//! What the operator could not finish because of what happened meanwhile: it is done when all is back.

use std::net::SocketAddr;
use std::time::Duration;

use cfgserver_test_support::client::Value;

use super::fleet::Fleet;
use super::run::Run;
use super::{operator, remedies};
use crate::moment::{last, within};

/// Longer than any work takes that goes on.
const FINISHED: Duration = Duration::from_secs(240);
const REMOVED: Duration = Duration::from_secs(10);
const PAUSE_MS: u64 = 3_000;

#[derive(Default)]
pub(crate) struct Todo {
    /// Options with which the fleet file has to be applied; `None`: nothing is left of it.
    apply: Option<Vec<String>>,
    commands: Vec<Vec<String>>,
    /// Groups, and instances that leave them: stopped when the file is applied.
    leaving: Vec<(usize, SocketAddr)>,
    /// Settings that instances get back.
    settings: Vec<(SocketAddr, &'static str, String)>,
}

impl Todo {
    pub(crate) fn add(&mut self, words: &[&str]) {
        let words: Vec<String> = words.iter().map(|word| (*word).to_owned()).collect();
        if !self.commands.contains(&words) {
            self.commands.push(words);
        }
    }

    /// The fleet file has to be applied again.
    pub(crate) fn apply(&mut self, options: &[&str]) {
        let all = self.apply.get_or_insert_default();
        if !options.iter().all(|option| all.iter().any(|known| known == option)) {
            all.extend(options.iter().map(|option| (*option).to_owned()));
        }
    }

    pub(crate) fn set(&mut self, address: SocketAddr, name: &'static str, value: String) {
        self.settings.push((address, name, value));
    }

    /// Sets what instances take now. One that is away gets it later.
    pub(crate) fn set_back(&mut self, fleet: &mut Fleet) {
        self.settings.retain(|(address, name, value)| {
            let Some(server) = fleet.server(*address) else {
                return false;
            };
            let is_set = server.call(&["CONFIG", "SET", name, value]).is_some_and(|reply| reply.is_ok());
            // An order to the instance may have written the former value into its file.
            server.call(&["CONFIG", "REWRITE"]);
            !is_set
        });
    }

    pub(crate) fn leaves(&mut self, group: usize, address: SocketAddr) {
        self.leaving.push((group, address));
    }

    /// Whether an instance has yet to leave this group.
    pub(crate) fn is_leaving(&self, group: usize) -> bool {
        self.leaving.iter().any(|(of, _)| *of == group)
    }
}

/// The file is applied: stops the instances that have left their groups, and gives their addresses free.
pub(crate) fn end_moves(run: &mut Run) {
    for (group, leaves) in std::mem::take(&mut run.todo.leaving) {
        let members = &mut run.fleet.groups[group].members;
        if let Some(place) = members.iter().position(|member| member.address == leaves) {
            members.remove(place).stop();
        }
        let address = leaves.to_string();
        let ask = |words: &[&str]| run.fleet.nodes.iter().find_map(|node| operator::ask(node, words));
        // Restored nodes know of no split: to them its copies are replicas like others.
        let name = run.fleet.groups[group].name.as_str();
        let is_member =
            || ask(&["SENTINEL", "REPLICAS", name]).is_some_and(|all| format!("{all:?}").contains(&address));
        if !run.is_alone() && is_member() {
            ask(&["CFG", "REPLICA", "REMOVE", name, &address]);
            within(REMOVED, || (!is_member()).then_some(()));
        }
        forget(run, leaves);
    }
}

/// Gives the address of a former member free.
pub(crate) fn forget(run: &mut Run, address: SocketAddr) {
    let words = ["CFG", "REPLICA", "FORGET", &address.to_string()];
    let forgotten = run.fleet.nodes.iter().find_map(|node| operator::ask(node, &words));
    if !forgotten.as_ref().is_some_and(Value::is_ok) && run.is_alone() {
        run.violate(format!("CFG REPLICA FORGET {address}: {forgotten:?}"));
    }
}

/// Does what is left, as an operator who repeats what was refused.
pub(crate) fn finish(run: &mut Run) {
    let mut left = String::new();
    let done = within(FINISHED, || {
        left = next_refusal(run);
        if left.is_empty() {
            return Some(());
        }
        last(PAUSE_MS);
        remedies::apply(run, &left);
        None
    });
    if done.is_none() {
        run.violate(format!("the operator cannot finish when all is back: {left}"));
        run.todo = Todo::default();
    }
}

/// Tries everything once; returns the last refusal, or nothing when all is done.
fn next_refusal(run: &mut Run) -> String {
    run.todo.set_back(&mut run.fleet);
    let left = run.todo.settings.first();
    let mut refusal = left.map_or_else(String::new, |(address, name, _)| format!("{address} does not take {name}"));
    let commands = std::mem::take(&mut run.todo.commands);
    for words in commands {
        let line: Vec<&str> = words.iter().map(String::as_str).collect();
        let done = run.fleet.command(&line);
        if done.code != 0 {
            refusal = format!("{} ends with {}: {}", words.join(" "), done.code, done.said());
            run.todo.commands.push(words);
        }
    }
    if let Some(options) = run.todo.apply.clone() {
        let line: Vec<&str> = options.iter().map(String::as_str).collect();
        let done = run.fleet.apply(&line);
        if done.code == 0 {
            run.todo.apply = None;
            end_moves(run);
        } else {
            refusal = format!("apply ends with {}: {}", done.code, done.said());
        }
    }
    refusal
}
