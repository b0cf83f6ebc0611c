//! Selection of the replica to promote.

pub(super) mod eligibility;
pub(super) mod home;
pub(super) mod joining;
pub(super) mod leading;
pub(super) mod local_candidates;
pub(super) mod promotion_risk;
pub(super) mod release;
pub(super) mod selection;
