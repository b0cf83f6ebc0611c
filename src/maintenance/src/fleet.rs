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

mod admission;
mod cancelled;
mod clients;
mod compare;
mod effects;
mod form;
mod groups;
mod homes;
mod instances;
mod joined;
mod joining_instances;
mod known;
mod merges;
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
mod sentinels;
mod settings;
mod splits;

pub(crate) use admission::LOOPBACK;
pub use admission::{InstanceSurvey, NewInstances, admit, state_with_candidates};
pub use cancelled::discard_options;
pub use compare::{ValueVerdict, compare};
pub use effects::state_after;
pub use form::{InitialTopology, infer_topology};
pub use groups::{groups_to_create, may_be_in_file};
pub use instances::instances_to_join;
pub use joined::{JoinedInstance, instances_to_be_joined, lacks_keeper};
pub use known::KnownFleet;
pub use merges::new_merges;
pub use plan::{FleetPlan, FleetPlanInput, FleetPlanLine, FleetRefusal, KeptDrift, PendingInstanceChange, plan};
pub use present::current_fleet;
pub use redis::{InstancePlanInfo, settings_to_query};
pub use redis_clusters::{SeedDiscovery, cluster_nodes_to_query, seeds_to_query};
pub use refusal_code::RefusalCode;
pub use sentinels::{
    ObservedSentinels, describe_sentinels, hidden_sentinels_warning, instances_to_check_for_sentinels,
    sentinel_conflict_warning,
};
pub use splits::{DesiredSplit, GroupSample, SAMPLED_KEYS, desired_splits};
