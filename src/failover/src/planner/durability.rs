//! *Confirmed writes survive*: the rules of `confirming-replicas`, which `docs/internals/confirmed-writes.md` explains.
//!
//! ```text
//! upkeep       while the primary is up: its min-replicas-to-write, and the record of who may have confirmed writes
//! start_fence  likewise: every member's configuration file makes it start as a replica of nobody
//! witnesses    whether a candidate has every confirmed write, by what those instances show
//! fencing      before a promotion: disconnect the replicas, and wait until the old primary refuses writes
//! recovery     after a restart of the primary: a proven replica, or else the member with the best_data, and a report
//! restored     after a restore: which master is the primary, if the members show that
//! ```

mod best_data;
pub(super) mod fencing;
pub(super) mod recovery;
pub(super) mod restored;
pub(super) mod start_fence;
pub(super) mod upkeep;
pub(super) mod witnesses;

use std::collections::BTreeMap;

use cfgserver_model::{Address, Instant, RunId, StartFence};

use crate::planner::plan_builder::PlanBuilder;

/// What one leader has observed for these rules. A new leader observes anew, and so only waits longer.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct DurabilityWatch {
    /// When the primary was last asked for INFO on its order connection.
    pub(super) polled_at: Instant,
    /// When each confirmer last answered, or was listed by the primary.
    present_at: BTreeMap<Address, Instant>,
    unlinked_at: BTreeMap<Address, fencing::Unlinked>,
    barrier: Option<upkeep::Barrier>,
    /// The start fences that this leader has saved, or failed to save, until the record has them.
    pub(super) saved_fences: BTreeMap<Address, StartFence>,
    /// When the primary was first seen as a restarted process. Further restarts do not begin the wait anew.
    restarted_since: Option<Instant>,
    /// The last process whose exit its `cfgserver run` has reported.
    pub(super) exited: Option<RunId>,
}

impl DurabilityWatch {
    /// Returns the observations as of the builder's input; `None` without `confirming-replicas`.
    pub(super) fn observe(builder: &PlanBuilder<'_>) -> Option<Box<Self>> {
        let record = builder.group.active_durability()?;
        let mut watch = builder.state.durability.clone().unwrap_or_default();
        watch.present_at = upkeep::present_at(builder, record, &watch.present_at);
        watch.unlinked_at = fencing::unlinked_at(builder, &watch.unlinked_at);
        watch.barrier = upkeep::barrier(builder, record, &watch);
        watch.saved_fences.retain(|address, saved| {
            let is_recorded = record
                .fences
                .get(address)
                .is_some_and(|known| known.process == saved.process);
            !is_recorded && builder.group.members.contains_key(address)
        });
        let is_restarted = recovery::restarted_primary(builder).is_some();
        watch.restarted_since = is_restarted.then(|| watch.restarted_since.unwrap_or(builder.now));
        Some(watch)
    }
}
