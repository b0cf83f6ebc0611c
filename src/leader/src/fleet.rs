//! Fleet files: a three-way comparison, value by value, of the file, the last `apply` and the live
//! fleet.
//!
//! ```text
//! file                    -- FleetRequest ---\
//! last apply, live fleet  -- State -----------> plan --> FleetPlan (shown), FleetChange (committed)
//! INFO of instances       -- infer_topology -/
//! ```
//!
//! A value that was changed since the last `apply` is left alone unless the file changes it too
//! ([`ValueVerdict`]). This module does not parse the file or query instances; `cfgserver_state`
//! applies the change.

mod cancelled;
mod clients;
mod compare;
mod effects;
mod form;
mod groups;
mod homes;
mod instances;
mod joined;
mod known;
mod newcomers;
mod outdated;
mod plan;
mod pools;
mod present;
mod prune;
mod quorum;
mod redis;
mod redis_clusters;
mod refusal_code;
mod regions;
mod request;
mod sentinels;
mod settings;
mod splits;

pub use cancelled::discard_options;
pub use compare::{ValueVerdict, compare};
pub use form::{Formed, form};
pub use groups::{groups_to_make, may_be_in_file};
pub use instances::instances_to_join;
pub use joined::{JoinedInstance, instances_to_be_joined};
pub use known::KnownFleet;
pub use plan::{FleetPlan, FleetPlanLine, FleetRefusal, Kept, Surroundings, Unfinished, plan};
pub use present::present;
pub use redis::{InstanceFacts, settings_to_ask};
pub use redis_clusters::{SeenSeeds, seeds_to_ask};
pub use refusal_code::RefusalCode;
pub use request::{ALLOW_REVERT, BESIDE_SENTINELS, Fleet, FleetGroup, FleetRequest, ONLY_SETTINGS};
pub use sentinels::{SeenSentinels, instances_to_watch, two_managers, unknown_managers, watching};
pub use splits::{GroupSample, SAMPLED_KEYS, WantedSplit, wanted_splits};
