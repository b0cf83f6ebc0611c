//! What a node shows to one request.

use std::sync::Arc;

use cfgserver_api::view::{NoFiles, Stats, View};
use cfgserver_model::Instant;

use crate::core::Core;
use crate::node::Node;

struct Nobody;

impl cfgserver_api::view::Clients for Nobody {
    fn list(&self) -> String {
        String::new()
    }
    fn count(&self) -> u64 {
        1
    }
    fn max(&self) -> u64 {
        0
    }

    fn subscribers(&self) -> u64 {
        0
    }
}

pub(super) fn with_view<T>(core: &Core, node: &Node, look: impl FnOnce(&View<'_>) -> T) -> T {
    look(&View {
        state: node.state.clone(),
        knowledge: &node.seen,
        node: &node.status,
        clients: &Nobody,
        runtime_settings: Arc::default(),
        scripts: Arc::default(),
        files: &NoFiles,
        stats: &Stats::default(),
        now: Instant(core.now),
        times: node.times(core),
    })
}
