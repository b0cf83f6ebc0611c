//! *Confirmed writes survive*: the rules of `confirming-replicas`, which `docs/internals/confirmed-writes.md` explains.
//!
//! ```text
//! upkeep      while the primary is up: its min-replicas-to-write, and the record of who may have confirmed writes
//! witnesses   whether a candidate has every confirmed write, by what those instances show
//! fencing     before a promotion: disconnect the replicas, and wait until the old primary refuses writes
//! restored    after a restore: which master is the primary, if the members show that
//! ```

pub(super) mod fencing;
pub(super) mod restored;
pub(super) mod upkeep;
pub(super) mod witnesses;

use std::collections::BTreeMap;

use cfgserver_model::{Address, Instant};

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
}

impl DurabilityWatch {
    /// Returns the observations as of the builder's input; `None` without `confirming-replicas`.
    pub(super) fn observe(builder: &PlanBuilder<'_>) -> Option<Box<Self>> {
        let record = builder.group.active_durability()?;
        let mut watch = builder.state.durability.clone().unwrap_or_default();
        watch.present_at = upkeep::present_at(builder, record, &watch.present_at);
        watch.unlinked_at = fencing::unlinked_at(builder, &watch.unlinked_at);
        watch.barrier = upkeep::barrier(builder, record, &watch);
        Some(watch)
    }
}
