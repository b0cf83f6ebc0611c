//! Rollouts: applies the desired Redis settings to instances, and reports drift.
//!
//! ```text
//! desired settings, observed settings, sightings -> RolloutEngine -> change groups, commit progress
//!                                                -> SettingsReport -> operators
//! ```
//!
//! A shard of a Redis Cluster counts as a group, and so do its spares. One canary group goes first, then the others, a bounded number at a time. A rollout stops at the
//! first instance that refuses the change or is unhealthy after it. Later drift is reported, and
//! only a new rollout corrects it.
//!
//! The settings are defined in `cfgserver_model::redis_settings`, and each group's desired values
//! in `cfgserver_state`. The conversations query the instances.

mod engine;
mod fleet_config;
mod instance;
mod permit;
mod report;
mod target;

use std::collections::BTreeMap;

use cfgserver_model::Group;
use cfgserver_state::State;
pub use engine::{RolloutEngine, RolloutStep, RolloutView, SettingsUpdateResult, may_change};
pub use fleet_config::{ConfigSurvey, FleetConfig, SettingRow, SurveyedInstance, ValueRow};
pub use instance::{ObservedSettings, SettingMismatch, SettingsCache, queried_settings};
pub use permit::{RolloutPermit, is_paused, permit_for_group};
pub use report::{SettingDifference, SettingsReport, SkippedInstances};
pub use target::{RolloutTarget, instances, is_selected};

/// The desired Redis settings of a group's instances, by name.
pub type DesiredSettings = BTreeMap<String, String>;

/// Returns the desired Redis settings of a group's instances.
pub fn desired_settings(state: &State, group: &Group) -> DesiredSettings {
    let all = state.desired_redis_settings(group).into_iter();
    all.map(|(name, (value, _))| (name.to_owned(), value.to_owned())).collect()
}
