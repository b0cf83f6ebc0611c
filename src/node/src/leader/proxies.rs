//! Handles proxy requests from nodes and agents on the leader, entirely from the in-memory
//! registry.

use cfgserver_io::lock;
use cfgserver_protocol::{WriteError, WriteReply};
use cfgserver_state::proxies::ProxyRequest;
use tracing::info;

use crate::leader::LeaderState;

pub(super) fn answer(shared: &LeaderState, request: ProxyRequest) -> Result<WriteReply, WriteError> {
    let leading = *shared.proposals.leadership().borrow();
    if !leading.is_leader {
        return Err(WriteError::NoLeader);
    }
    let (state, now) = (shared.board.state(), shared.now());
    let mut registry = lock(&shared.board.registry);
    let registry = registry.for_term(leading.term, now);
    Ok(match request {
        ProxyRequest::Seen { node, proxies, is_first } => {
            if is_first {
                registry.note_restart(node, now);
            }
            registry.merge(node, proxies, &state, now);
            WriteReply::Accepted
        }
        ProxyRequest::News { node } => WriteReply::document(&registry.take_update(node, &state, now))?,
        ProxyRequest::Subscribers => WriteReply::document(&registry.subscribers(now))?,
        ProxyRequest::Forget { address } => {
            if !registry.forget(&address, now) {
                return Err(WriteError::Refused("No such proxy. To list them: cfgserver status proxies".to_owned()));
            }
            info!(target: "cfgserver::control", address, "proxy forgotten");
            WriteReply::Accepted
        }
        ProxyRequest::Restart(report) => {
            let may_restart = registry.may_restart(&report, &state, now);
            let word = if may_restart { "go" } else { "wait" };
            WriteReply::Told(vec![word.to_owned()])
        }
        ProxyRequest::List { pool } => {
            let rows = registry.list(pool.as_ref(), &state, now);
            let lines = rows.iter().map(serde_json::to_string).collect::<Result<_, _>>();
            WriteReply::Told(lines.map_err(|error| WriteError::Refused(error.to_string()))?)
        }
    })
}
