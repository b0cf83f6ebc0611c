//! A cluster whose nodes serve the page, and a browser.

use cfgserver_test_support::{Cluster, Lab, Node, Redis};

use super::browser::Browser;
use crate::tools::status::{EAST, WEST, pair};

pub(super) const HEALTHY: &str = "OK: nothing needs attention";

pub(super) struct Console {
    pub(super) browser: Browser,
    pub(super) cluster: Cluster,
    /// The `http-listen` of each node.
    pub(super) http: Vec<String>,
}

impl Console {
    /// Starts the nodes, and opens the page of the first.
    pub(super) fn open(lab: &Lab, nodes: usize) -> Option<Self> {
        let browser = Browser::open(lab)?;
        let mut cluster = Cluster::prepare(lab, nodes);
        let http: Vec<String> = (0..nodes).map(|_| format!("127.0.0.1:{}", lab.port())).collect();
        for (node, address) in cluster.nodes.iter_mut().zip(&http) {
            node.add_words(&["--http-listen", address]);
        }
        cluster.start_all();
        browser.resize(1280, 900);
        browser.visit(&format!("http://{}/", http[0]));
        Some(Self { browser, cluster, http })
    }

    /// The node that serves the page.
    pub(super) fn node(&self) -> &Node {
        &self.cluster.nodes[0]
    }

    #[track_caller]
    pub(super) fn call(&self, words: &[&str]) {
        let reply = self.node().call(words);
        assert!(reply.is_ok(), "{words:?}: {reply}");
    }

    /// Adds a group with its primary in the east and a replica in the west.
    pub(super) fn add_group(&self, lab: &Lab, name: &str) -> [Redis; 2] {
        let members = pair(lab, EAST, WEST);
        self.call(&["SENTINEL", "MONITOR", name, EAST, &members[0].port.to_string(), "1"]);
        self.call(&["SENTINEL", "SET", name, "down-after-milliseconds", "2000"]);
        self.node().wait_in_sync(name, 1);
        members
    }
}
