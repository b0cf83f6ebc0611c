//! The proxies that the node of a transcript knows. It leads.

use cfgserver_leader::messages::WriteReply;
use cfgserver_state::proxies::{KnownProxies, ProxyRegistry, ProxyRequest};

use super::TranscriptNode;

#[derive(Default)]
pub(super) struct Proxies {
    pub(super) known: KnownProxies,
    registry: ProxyRegistry,
}

impl TranscriptNode {
    pub(super) fn ask_registry(&mut self, request: ProxyRequest) -> WriteReply {
        let (state, now) = (&self.state, self.now);
        let registry = self.proxies.registry.for_term(1, now);
        if let Some(seen) = self.proxies.known.take_unsent(now) {
            registry.merge(1, seen, state, now);
        }
        match request {
            ProxyRequest::Seen { .. } | ProxyRequest::News { .. } => WriteReply::Accepted,
            ProxyRequest::Forget { address } => {
                assert!(registry.forget(&address, now), "{address} is unknown");
                WriteReply::Accepted
            }
            ProxyRequest::Restart(report) => {
                let may_restart = registry.may_restart(&report, state, now);
                WriteReply::Told(vec![if may_restart { "go" } else { "wait" }.to_owned()])
            }
            ProxyRequest::List { pool } => {
                let rows = registry.list(pool.as_ref(), state, now);
                WriteReply::Told(rows.iter().map(|row| serde_json::to_string(row).unwrap()).collect())
            }
        }
    }
}
