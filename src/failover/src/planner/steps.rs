//! Steps: carry out what the [rules](super::rules) decide, by adding proposals, orders and wake-ups to a
//! [`PlanBuilder`](plan_builder::PlanBuilder).
//!
//! ```text
//! always, first      host_names        resolve host names; move members whose names resolve elsewhere
//!                    loss_reports      report writes that a resync is about to overwrite
//! no failover open   no_failover       asks, in this order:
//!                      after_restore     is the record from a backup?
//!                      recover           has the primary restarted, with confirming-replicas?
//!                      maintenance       is automatic failover off?
//!                      replace_restarted has the primary restarted with less data?
//!                      fail_over         is the primary down, or a replica?
//!                      replace_ended     has its process ended?
//!                      otherwise         record_members (with absences), bridges, keepers, start_fence, repair, upkeep
//! stage Promote      promote           fence, offsets, order, proof -> commit the switch; or abort
//! stage Undo         undo              a coordinated failover failed: restore the old primary -> abort
//! stage Reconfigure  reconfigure       the old primary first, then the other replicas, a few at a time -> end
//! always, last       disconnect        keep replicas from a primary's next process; hold a member that has more than its group
//!                    block_writes      block the writes of a former primary that loads, until it is demoted
//!                    stranded_clients  disconnect the clients of former primaries once all nodes know the switch
//! ```
//!
//! [`fencing`], [`start_fence`], [`upkeep`] and [`recover`] keep *confirmed writes* safe, as `docs/internals/confirmed-writes.md` explains.

pub(super) mod absences;
pub(super) mod after_restore;
pub(super) mod block_writes;
pub(super) mod bridges;
pub(super) mod disconnect;
pub(super) mod fail_over;
pub(super) mod fencing;
pub(super) mod first_primary;
pub(super) mod host_names;
pub(super) mod keepers;
pub(super) mod local_candidates;
pub(super) mod loss_reports;
pub(super) mod maintenance;
pub(super) mod manual_failover;
pub(super) mod no_failover;
pub(super) mod plan_builder;
pub(super) mod promote;
pub(super) mod reconfigure;
pub(super) mod record_members;
pub(super) mod recover;
pub(super) mod repair;
pub(super) mod replace_ended;
pub(super) mod replace_restarted;
pub(super) mod same_process;
pub(super) mod sources;
pub(super) mod start_fence;
pub(super) mod stranded_clients;
pub(super) mod undo;
pub(super) mod upkeep;
