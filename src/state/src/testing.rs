//! Command constructors for tests.
#![allow(clippy::unwrap_used)]

use std::collections::BTreeMap;

use cfgserver_model::access::{AclRule, UserName};
use cfgserver_model::{MyId, Node, NodeRole};

use crate::Command;

/// Returns a command that sets the user named `text`, with these space-separated ACL rules.
pub fn set(text: &str, rules: &str) -> Command {
    let rules = rules.split(' ').map(|rule| AclRule::new(rule.as_bytes()).unwrap());
    Command::SetUser { name: UserName::new(text.as_bytes()).unwrap(), rules: rules.collect() }
}

/// Returns a command that makes these ids the cluster's voting nodes.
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
