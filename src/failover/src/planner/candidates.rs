//! Selection of the replica to promote.

pub(super) mod hindrance;
mod home;
pub(super) mod leading;
pub(super) mod local_candidates;
pub(super) mod release;
pub(super) mod selection;
pub(super) mod unfit;
