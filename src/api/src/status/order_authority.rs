//! The finding for a watch-only cluster, which leaves its instances to another cluster.

use cfgserver_state::State;

use crate::status::Finding;

/// Returns a finding with the reason if the cluster sends no commands to its instances.
pub(super) fn only_watches(state: &State) -> Option<Finding> {
    let standing = &state.header().standing;
    standing.is_observe_only().then(|| Finding {
        kind: "only-watches".to_owned(),
        what: "this cluster".to_owned(),
        text: format!("{standing}. Activate it with: cfgserver maintenance resume"),
        brief: "the cluster does not manage its instances".to_owned(),
        count: 1,
        names: Vec::new(),
    })
}
