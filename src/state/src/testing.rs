//! Commands for tests.
#![allow(clippy::unwrap_used)]

use std::collections::BTreeMap;

use cfgserver_model::access::{Rule, UserName};
use cfgserver_model::{MyId, Node, NodeRole};

use crate::Command;

/// Sets a user with these rules.
pub fn set(text: &str, rules: &str) -> Command {
    let rules = rules.split(' ').map(|rule| Rule::new(rule.as_bytes()).unwrap());
    Command::SetUser {
        name: UserName::new(text.as_bytes()).unwrap(),
        rules: rules.collect(),
    }
}

/// The cluster has these nodes.
pub fn nodes(ids: &[u64]) -> Command {
    let node = |id: u64| Node {
        address: format!("10.0.0.{id}:26379"),
        incarnation: format!("{id}"),
        my_id: MyId(format!("{id:040}").into()),
        role: NodeRole::Voter,
        labels: BTreeMap::new(),
    };
    let nodes = ids.iter().map(|id| (*id, node(*id))).collect();
    Command::Nodes { nodes }
}
