//! Rules: pure functions from [facts](super::facts) to decisions, each with its named [`Case`](super::Case) or
//! [reason](eligibility::Ineligible). A rule reads no replication id or offset, and adds nothing to a plan.
//!
//! | rule in `docs/internals/failover-policy.md` | module |
//! |---|---|
//! | 1. More data wins | [`selection`] filters, with [`grade`], [`freshness`], [`leading`] and [`home`]; [`rank`] orders |
//! | 2. A failover waits as many seconds as its best replica lacks, and for writes on a disk | [`waiting`] |
//! | 3. An operator decides about stale or empty data | [`grade`]; [`adoption`] accepts a switch by hand |
//! | 4. A restarted primary stays, unless it has less | [`restarted_primary`]; while it loads, [`ended_primary`]; under `cfgserver run`, [`start`] |
//! | 5. The process at an address is the member | [`identity`](super::facts::identity); [`cutoffs`] for one that returns with more; [`order_guard`] checks every order |
//! | 6. What may be lost is reported | [`losses`](super::facts::losses) |
//! | 7. Backoff counts only false alarms | [`brake`] |
//!
//! [`outage`] asks these rules in order when the primary is lost, and also [`reinstate`] and [`returning_link`]. [`restore`] applies
//! after a restore of the nodes. [`confirmed_writes`], [`recovery`] and [`best_data`] apply with `confirming-replicas`.

pub(super) mod adoption;
pub(super) mod best_data;
pub(super) mod blockers;
pub(super) mod brake;
pub(super) mod confirmed_writes;
pub(super) mod cutoffs;
pub(super) mod eligibility;
pub(super) mod ended_primary;
pub(super) mod freshness;
pub(super) mod grade;
pub(super) mod home;
pub(super) mod joining;
pub(super) mod leader_handover;
pub(super) mod leading;
pub(super) mod order_guard;
pub(super) mod outage;
pub(super) mod purpose;
pub(super) mod rank;
pub(super) mod recovery;
pub(super) mod reinstate;
pub(super) mod restarted_primary;
pub(super) mod restore;
pub(super) mod returning_link;
pub(super) mod selection;
pub(super) mod start;
pub(super) mod waiting;
