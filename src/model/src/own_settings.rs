//! Settings that a part of the fleet has of its own, and passes on to what is in it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::{Revision, Setting, is_default};

/// What the whole fleet, a pool or a group sets. What it leaves out is inherited.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct OwnSettings {
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub settings: Vec<Setting>,
    /// Settings of the Redis instances, by their names.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub redis: BTreeMap<String, String>,
}

impl OwnSettings {
    /// Nothing is set.
    pub fn is_empty(&self) -> bool {
        self.settings.is_empty() && self.redis.is_empty()
    }
}

impl From<Vec<Setting>> for OwnSettings {
    fn from(settings: Vec<Setting>) -> Self {
        let redis = BTreeMap::new();
        Self { settings, redis }
    }
}

/// Which settings of a group are its own. The values are in its configuration, together with the inherited ones.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct GroupOwn {
    /// Names of the settings that it does not inherit. `None`: it inherits none, as groups that are older than inheritance.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub names: Option<BTreeSet<Arc<str>>>,
    /// Settings of its Redis instances, by their names.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub redis: BTreeMap<String, String>,
    /// The revision at which an operator changed its settings last; 0 if none has since it knows.
    #[serde(skip_serializing_if = "is_default")]
    pub changed: Revision,
}

impl GroupOwn {
    /// Of a group that inherits everything.
    pub fn nothing() -> Self {
        Self {
            names: Some(BTreeSet::new()),
            ..Self::default()
        }
    }

    /// Nothing is known, as of groups that are older than inheritance.
    pub fn is_unknown(&self) -> bool {
        *self == Self::default()
    }

    /// Whether the group has a setting of its own.
    pub fn has(&self, name: &str) -> bool {
        self.names.as_ref().is_none_or(|names| names.contains(name))
    }
}
