//! Tracks whether the cluster may send orders: after a restore or recovery, another cluster may
//! manage the same instances.

use std::sync::Arc;

use cfgserver_model::{ClusterTag, Group, GroupMode, NODE_CHARS, OrderAuthority, OwnCluster, Timestamp};

use crate::apply::ApplyContext;
use crate::{LEVEL, Rejection, State};

impl State {
    /// Starts a new generation, by which other clusters recognise this one as newer. The cluster
    /// only observes until it knows that it is alone.
    pub fn begin_generation(&mut self, now: Timestamp) {
        let header = self.header_mut();
        header.generation = now.0.max(header.generation + 1);
        header.standing = OrderAuthority::Watches { others: "".into() };
        // This node is the cluster's only one, so its feature level is safe to use.
        header.level = header.level.max(LEVEL);
    }

    /// Whether the cluster may send orders to instances now.
    pub fn may_send_orders(&self) -> bool {
        self.header().standing == OrderAuthority::Acts
    }

    /// Whether the cluster only observes, and leaves the instances to another cluster.
    pub fn is_observe_only(&self) -> bool {
        self.header().standing.is_observe_only()
    }

    /// Returns the identifiers by which this cluster's nodes are recognised.
    pub fn own_cluster(&self) -> OwnCluster {
        let header = self.header();
        let nodes = header.nodes.values().map(|node| {
            let id = &node.my_id.0;
            id.get(..NODE_CHARS).unwrap_or(id).into()
        });
        OwnCluster {
            side: ClusterTag::new(header.cluster.as_ref(), header.generation, &header.standing),
            nodes: nodes.collect(),
            may_close: !header.standing.is_observe_only(),
        }
    }

    /// Returns the group as the planner should see it. An observe-only cluster forces mode
    /// `observe`: it adopts external switches and sends no orders.
    pub fn as_managed(&self, group: &Arc<Group>) -> Arc<Group> {
        if !self.is_observe_only() || group.config.mode == GroupMode::Observe {
            return group.clone();
        }
        let mut watched = group.as_ref().clone();
        watched.config.mode = GroupMode::Observe;
        Arc::new(watched)
    }
}

pub(super) fn stand(
    change: &mut ApplyContext<'_>,
    on: &OrderAuthority,
    next: &OrderAuthority,
) -> Result<(), Rejection> {
    let header = change.state.header_mut();
    if header.standing != *on {
        return Err(Rejection::Moved);
    }
    if on != next {
        header.standing = next.clone();
        change.mark_changed();
    }
    Ok(())
}

/// Makes the cluster send orders, even if another one does, when an operator resumes planned work.
/// Its generation becomes the newest, so that the other clusters' nodes stop.
pub(super) fn resume(change: &mut ApplyContext<'_>) {
    let now = change.now();
    let header = change.state.header_mut();
    let replaced_by = match &header.standing {
        OrderAuthority::Acts => return,
        OrderAuthority::Replaced { generation, .. } => *generation,
        OrderAuthority::Watches { .. } | OrderAuthority::Ready => 0,
    };
    header.generation = now.0.max(header.generation + 1).max(replaced_by + 1);
    header.standing = OrderAuthority::Acts;
    change.mark_changed();
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use cfgserver_model::PlannedWorkMode;

    use super::*;
    use crate::{Command, CommandOutcome, Entry, PlannedWorkChange, apply};

    fn done(state: &mut State, command: Command) -> bool {
        let applied = apply(state, &Entry::new(command, Timestamp(50)));
        !matches!(applied.outcome, CommandOutcome::Rejected(_))
    }

    #[test]
    fn a_recovered_cluster_acts_when_it_is_told_to_and_is_later_than_the_one_that_replaced_it() {
        let mut state = State::default();
        assert!(state.may_send_orders(), "one that was never restored");
        state.begin_generation(Timestamp(40));
        assert!(!state.may_send_orders() && state.is_observe_only());
        let replaced = OrderAuthority::Replaced { others: "10.0.0.9".into(), generation: 70 };
        let (on, next) = (state.header().standing.clone(), replaced);
        let command = Command::Stand { on, next };
        assert!(done(&mut state, command.clone()));
        assert!(!done(&mut state, command), "planned on what held before");
        let change = PlannedWorkChange::Switch(PlannedWorkMode::On);
        assert!(done(&mut state, Command::Planned { change }));
        assert!(state.may_send_orders());
        assert_eq!(state.header().generation, 71);
    }
}
