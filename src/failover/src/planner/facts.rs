//! Facts: what the record, the sightings and `INFO` mean. Replication ids and offsets are interpreted here and nowhere else. Nothing
//! here decides or acts.
//!
//! | question | module |
//! |---|---|
//! | Does a member answer, and what is known about it? | [`group`] has [`Facts`](group::Facts), and [`member`] classifies each member |
//! | Whose replication history does it have, and who has more of it? | [`history`] |
//! | Is the process a member at all? | [`identity`], [`names`] |
//! | Does it hold a whole copy, and how old is that? | [`holding`], [`missing_keys`], [`age`], [`marks`] |
//! | Has the primary's process ended? What did the next one start with? | [`ended_process`], [`restart`] |
//! | Has another master succeeded the primary? | [`succession`], [`remote_promotion`] |
//! | Does it lack a write that is on a disk? Has it returned with more than its group has? | [`missed_writes`], [`surplus`], [`kept_data`] |
//! | Who can show that it has the confirmed writes? | [`witnesses`] |
//! | Which writes are lost? | [`diverged_writes`], [`losses`] |
//! | What should a member replicate from, and is that safe? | [`topology`], [`sync_source`], [`release`] |
//! | Could it serve as the primary? | [`promotion_risk`] |

pub(super) mod age;
pub(super) mod diverged_writes;
pub(super) mod ended_process;
pub(super) mod group;
pub(super) mod history;
pub(super) mod holding;
pub(super) mod identity;
pub(super) mod kept_data;
pub(super) mod losses;
pub(super) mod marks;
pub(super) mod member;
pub(super) mod missed_writes;
pub(super) mod missing_keys;
pub(super) mod names;
pub(super) mod promotion_risk;
pub(super) mod release;
pub(super) mod remote_promotion;
pub(super) mod restart;
pub(super) mod succession;
pub(super) mod surplus;
pub(super) mod sync_source;
pub(super) mod topology;
pub(super) mod witnesses;
