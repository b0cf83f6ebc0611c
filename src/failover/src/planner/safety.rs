//! Checks that protect data, whatever stage plans an order.

pub(super) mod brake;
pub(super) mod ended_primary;
pub(super) mod identity;
pub(super) mod order_guard;
pub(crate) mod remote_promotion;
pub(super) mod returned_primary;
pub(super) mod returning_link;
pub(super) mod sync_source;
