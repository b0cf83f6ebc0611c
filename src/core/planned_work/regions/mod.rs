//! Primaries move to another region: as a planned switch while both are well, or as a takeover when one is lost.
//!
//! A switch gives each group a wish, as `CFG BALANCE` does. A takeover moves nothing itself: it lets automatic failovers leave the lost
//! region.

mod switch;
mod takeover;

use std::collections::BTreeMap;

pub use switch::{SwitchPlan, SwitchRequest, check_switch};
pub use takeover::{TakeoverPlan, TakeoverRequest, check_takeover};

/// Groups that stay where they are, by reason.
pub type Staying = BTreeMap<String, Vec<String>>;

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests;
