//! Keeps the `sentinels` lists of NetEase's proxy in step with the cluster's nodes.
//!
//! A list follows the nodes if it has the address of a present or former one, or only their hosts. All other entries, such as that of
//! a load balancer, are the operator's.

use std::collections::BTreeSet;
use std::path::Path;

use serde::{Deserialize, Serialize};
use tracing::info;

use crate::proxy_file::with_sentinels;
use crate::state::SavedFile;

/// The nodes from which the proxy's file is generated.
#[derive(Debug)]
pub(super) struct TrackedNodes {
    file: SavedFile,
    saved: SavedNodes,
    /// Whether newer nodes wait for the cluster's permit to restart the proxy.
    pub(super) awaits_permit: bool,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct SavedNodes {
    present: BTreeSet<String>,
    /// Also the former ones: a template that the agent does not write may list only those.
    ever: BTreeSet<String>,
}

fn host(address: &str) -> &str {
    address.rsplit_once(':').map_or(address, |(host, _)| host)
}

impl SavedNodes {
    /// Returns what a list must have; nothing if it does not follow the nodes.
    fn wanted(&self, listed: &[&str]) -> BTreeSet<String> {
        if listed.iter().any(|address| self.ever.contains(*address)) {
            let others = listed.iter().filter(|address| !self.ever.contains(**address));
            return BTreeSet::from_iter(others.map(|address| (*address).to_owned()).chain(self.present.clone()));
        }
        // The list has another port of the nodes, such as that of `proxy-listen`.
        let is_on_node = |address: &&str| self.ever.iter().any(|node| host(node) == host(address));
        if !listed.iter().all(is_on_node) {
            return BTreeSet::new();
        }
        let ports = BTreeSet::from_iter(listed.iter().map(|address| &address[host(address).len()..]));
        let hosts = BTreeSet::from_iter(self.present.iter().map(|node| host(node)));
        match ports.first() {
            Some(port) if ports.len() == 1 => hosts.iter().map(|host| format!("{host}{port}")).collect(),
            _ => BTreeSet::new(),
        }
    }

    fn apply_to(&self, text: &str) -> String {
        if self.present.is_empty() {
            return text.to_owned();
        }
        with_sentinels(text, |listed| self.wanted(listed))
    }
}

impl TrackedNodes {
    pub(super) fn open(state_dir: &Path) -> Self {
        let file = SavedFile::new(state_dir, "nodes.json");
        Self { saved: file.load().unwrap_or_default(), file, awaits_permit: false }
    }

    /// Adopts the cluster's nodes, unless that changes `template` and the proxy may not restart now.
    pub(super) fn update(&mut self, template: &str, nodes: &BTreeSet<String>, permitted: bool) {
        self.awaits_permit = false;
        if nodes.is_empty() || *nodes == self.saved.present {
            return;
        }
        let next = SavedNodes { present: nodes.clone(), ever: &self.saved.ever | nodes };
        if next.apply_to(template) != self.saved.apply_to(template) {
            self.awaits_permit = !permitted;
            if self.awaits_permit {
                return;
            }
            info!(target: "cfgserver::agent", ?nodes, "updating the proxy's sentinels");
        }
        self.file.save(&next);
        self.saved = next;
    }

    pub(super) fn addresses(&self) -> Vec<String> {
        self.saved.present.iter().cloned().collect()
    }

    /// Returns a config with the adopted nodes in its lists.
    pub(super) fn apply_to(&self, text: &str) -> String {
        self.saved.apply_to(text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_follows_the_nodes_if_it_has_had_one_of_their_hosts() {
        let set = |addresses: &[&str]| BTreeSet::from_iter(addresses.iter().map(|address| (*address).to_owned()));
        let nodes = SavedNodes { present: set(&["b:1", "c:1"]), ever: set(&["a:1", "b:1", "c:1"]) };
        assert_eq!(nodes.wanted(&["a:1"]), set(&["b:1", "c:1"]));
        assert_eq!(nodes.wanted(&["a:2", "b:2"]), set(&["b:2", "c:2"]), "a dedicated port");
        assert_eq!(nodes.wanted(&["a:2", "b:3"]), set(&[]), "the port of c is unknown");
        assert_eq!(nodes.wanted(&["balancer:1"]), set(&[]));
        assert_eq!(nodes.wanted(&["a:1", "balancer:1"]), set(&["b:1", "balancer:1", "c:1"]));
        assert_eq!(nodes.wanted(&["b:2", "x:2"]), set(&[]), "real Sentinels, one beside a node");
    }
}
