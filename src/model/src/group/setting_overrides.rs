//! Setting overrides at the fleet, pool and group levels. Each level inherits from the one above
//! it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::{Revision, Setting, is_default};

/// The settings defined at one level: the fleet, a pool or a group. Anything omitted is inherited.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SettingOverrides {
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub settings: Vec<Setting>,
    /// Settings of the Redis instances, by their names.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub redis: BTreeMap<String, String>,
}

impl SettingOverrides {
    pub fn is_empty(&self) -> bool {
        self.settings.is_empty() && self.redis.is_empty()
    }
}

impl From<Vec<Setting>> for SettingOverrides {
    fn from(settings: Vec<Setting>) -> Self {
        let redis = BTreeMap::new();
        Self { settings, redis }
    }
}

/// Records which settings a group overrides. Their values are in the group's configuration,
/// together with the inherited ones.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct GroupOverrides {
    /// Names of the overridden settings. `None` means that nothing is inherited, as for groups that
    /// predate inheritance.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub names: Option<BTreeSet<Arc<str>>>,
    /// Settings of its Redis instances, by their names.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub redis: BTreeMap<String, String>,
    /// The revision at which an operator last changed the group's settings; 0 if no change was
    /// recorded.
    #[serde(skip_serializing_if = "is_default")]
    pub changed: Revision,
}

impl GroupOverrides {
    /// Returns the overrides of a group that inherits everything.
    pub fn inherit_all() -> Self {
        Self { names: Some(BTreeSet::new()), ..Self::default() }
    }

    /// Whether nothing is recorded, as for groups that predate inheritance.
    pub fn is_unknown(&self) -> bool {
        *self == Self::default()
    }

    /// Whether the group overrides the setting `name`.
    pub fn has(&self, name: &str) -> bool {
        self.names.as_ref().is_none_or(|names| names.contains(name))
    }
}
