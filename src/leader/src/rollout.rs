//! How Redis instances get the settings that are wanted of them, and where they differ.
//!
//! ```text
//! wanted of each group, what instances have, what this node sees -> RolloutEngine -> change these groups, note this
//!                                                                -> SettingsReport -> people
//! ```
//!
//! One group comes first, then the others, a bounded number at a time. It stops at the first instance that refuses, or is not
//! well after its change. What differs later is shown, and only a new roll-out changes it. What does not live here: which
//! settings there are (`cfgserver_model::redis_settings`), what is wanted of which group (`cfgserver_state`), and how instances are asked.

mod engine;
mod fleet_config;
mod instance;
mod permit;
mod report;

use std::collections::BTreeMap;

use cfgserver_model::Group;
use cfgserver_state::State;
pub use engine::{Changed, RolloutEngine, RolloutStep, RolloutView, instances, is_meant, may_change};
pub use fleet_config::{ConfigSurvey, FleetConfig, SettingPlace, SettingRow, ValueRow};
pub use instance::{Difference, KnownSettings, SeenSettings, asked_for};
pub use permit::{Permit, is_paused, of_group};
pub use report::{LeftAlone, SettingDifference, SettingsReport};
use serde::{Deserialize, Serialize};

/// The settings that are wanted of the instances of a group, by name.
pub type WantedSettings = BTreeMap<String, String>;

/// What the leader is asked about settings of Redis instances. It changes nothing.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SettingsQuery {
    /// `CFG ROLLOUT`: how far the roll-out is, and which instances are not as wanted.
    Rollout,
    /// `CFG CONFIG`: where instances differ in any setting.
    Config {
        /// Which settings, as CONFIG GET takes it.
        pattern: String,
    },
}

pub fn wanted(state: &State, group: &Group) -> WantedSettings {
    let all = state.wanted_redis(group).into_iter();
    all.map(|(name, (value, _))| (name.to_owned(), value.to_owned()))
        .collect()
}
