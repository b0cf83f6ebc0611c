//! Compares an instance's observed settings with the desired ones.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use cfgserver_model::redis_settings::{RedisSetting, find};
use cfgserver_model::replies::QueryError;
use cfgserver_model::{Address, DurationMs, Group, InstanceConnectInfo, Instant};
use cfgserver_state::State;

use crate::rollout::{DesiredSettings, RolloutTarget};

/// The ACL permissions that a rollout needs on an instance.
const PERMISSIONS: &str = "+config|get +config|set +config|rewrite";

/// Time without a reply after which an instance counts as unreachable. Until then it may only have
/// dropped a connection, as on a role change.
const AWAY_MS: DurationMs = 10_000;

/// The result of querying an instance's settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ObservedSettings {
    /// The values by name; `None` for a setting that the instance's version lacks.
    Values(BTreeMap<&'static str, Option<String>>),
    /// The instance did not answer.
    Unreachable(QueryError),
    /// The instance denies `CONFIG` to this user, or has renamed the command. Holds the error text.
    Refuses(Arc<str>),
}

/// A setting whose current value differs from the desired one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SettingMismatch {
    pub setting: &'static RedisSetting,
    /// The desired value, in normal form.
    pub desired: String,
    /// The instance's current value.
    pub current: String,
}

/// Returns the definitions of the desired settings, in the order in which they are queried.
pub fn queried_settings(wanted: &DesiredSettings) -> impl Iterator<Item = &'static RedisSetting> + '_ {
    wanted.keys().filter_map(|name| find(name))
}

impl ObservedSettings {
    /// Parses an instance's replies to `CONFIG GET`, one for each setting in [`queried_settings`].
    pub fn read(wanted: &DesiredSettings, replies: Vec<Result<Vec<(String, String)>, String>>) -> Self {
        let mut values = BTreeMap::new();
        for (setting, reply) in queried_settings(wanted).zip(replies) {
            match reply {
                Ok(found) => values.insert(setting.name, found.into_iter().next().map(|(_, value)| value)),
                Err(text) if text.starts_with("NOPERM") => {
                    let text = format!("{text} (grant {PERMISSIONS} to cfgserver's user)");
                    return Self::Refuses(text.into());
                }
                Err(text) if text.starts_with("ERR unknown") => return Self::Refuses(text.into()),
                Err(text) => return Self::Unreachable(QueryError::from_reply(&text)),
            };
        }
        Self::Values(values)
    }

    /// The settings that have to change, in the order in which they are changed.
    pub fn differences(&self, wanted: &DesiredSettings) -> Vec<SettingMismatch> {
        let Self::Values(values) = self else {
            return Vec::new();
        };
        let difference = |(name, wanted): (&String, &String)| {
            let setting = find(name)?;
            let present = values.get(setting.name)?.as_ref()?;
            (!setting.matches(wanted, present)).then(|| SettingMismatch {
                setting,
                desired: wanted.clone(),
                current: present.clone(),
            })
        };
        let mut differences: Vec<SettingMismatch> = wanted.iter().filter_map(difference).collect();
        // Set maxmemory last: lowering it evicts keys at once, so the new eviction policy must already be in effect.
        differences.sort_by_key(|one| one.setting.name == "maxmemory");
        differences
    }

    /// Returns the settings among `names` that appear to match the desired value, but may not.
    pub fn unsure(&self, wanted: &DesiredSettings, names: &BTreeSet<String>) -> Vec<SettingMismatch> {
        let unsure = names.iter().filter_map(|name| {
            let (setting, wanted) = (find(name)?, wanted.get(name)?);
            let present = self.value(setting.name)?;
            setting.is_ambiguous(wanted, present).then(|| SettingMismatch {
                setting,
                desired: wanted.clone(),
                current: present.to_owned(),
            })
        });
        unsure.collect()
    }

    /// Whether all of these settings were queried. Also true for an instance that did not answer,
    /// so that it is not queried again for each new setting.
    fn covers(&self, wanted: &DesiredSettings) -> bool {
        let Self::Values(values) = self else { return true };
        queried_settings(wanted).all(|setting| values.contains_key(setting.name))
    }

    pub fn value(&self, name: &str) -> Option<&str> {
        match self {
            Self::Values(values) => values.get(name)?.as_deref(),
            Self::Unreachable(_) | Self::Refuses(_) => None,
        }
    }
}

/// Cache of the instances' observed settings, for one leadership. The next leader queries them
/// again.
#[derive(Debug, Default)]
pub struct SettingsCache {
    instances: BTreeMap<Address, (Instant, ObservedSettings)>,
    /// The last values of instances that have stopped replying, and since when they have.
    silenced: BTreeMap<Address, (Instant, ObservedSettings)>,
}

impl SettingsCache {
    /// Returns an instance's last query result.
    pub fn get(&self, address: Address) -> Option<&ObservedSettings> {
        self.instances.get(&address).map(|(_, seen)| seen)
    }

    /// Stores an instance's query result.
    pub fn put(&mut self, address: Address, seen: ObservedSettings, now: Instant) {
        let is_silent = matches!(seen, ObservedSettings::Unreachable(_));
        match self.instances.insert(address, (now, seen)) {
            _ if !is_silent => _ = self.silenced.remove(&address),
            Some((_, last @ ObservedSettings::Values(_))) => _ = self.silenced.insert(address, (now, last)),
            _ => {}
        }
    }

    /// Like [`SettingsCache::get`], but returns the last values of an instance that only just
    /// stopped replying.
    pub fn last_values(&self, address: Address, now: Instant) -> Option<&ObservedSettings> {
        match self.silenced.get(&address) {
            Some((since, last)) if now.since(*since) < AWAY_MS => Some(last),
            _ => self.get(address),
        }
    }

    /// Returns the instances to query, with their desired settings: those not queried
    /// within `age_max`, or not for all of these settings. Also forgets instances that are gone.
    pub fn due(
        &mut self,
        state: &State,
        wanted: &dyn Fn(&Group) -> DesiredSettings,
        age_max: DurationMs,
        now: Instant,
    ) -> Vec<(InstanceConnectInfo, Arc<DesiredSettings>)> {
        let shards = Vec::from_iter(state.redis_clusters().flat_map(RolloutTarget::of_cluster));
        let of_shards = BTreeSet::from_iter(shards.iter().flat_map(RolloutTarget::instances));
        self.instances.retain(|address, _| state.group_at(*address).is_some() || of_shards.contains(address));
        self.silenced.retain(|_, (since, _)| now.since(*since) < AWAY_MS);
        let mut due = Vec::new();
        for group in state.groups().cloned().map(RolloutTarget::Group).chain(shards) {
            let wanted = Arc::new(group.desired(wanted));
            if wanted.is_empty() {
                continue;
            }
            let is_due = |address: &Address| match self.instances.get(address) {
                Some((asked, seen)) => now.since(*asked) >= age_max || !seen.covers(&wanted),
                None => true,
            };
            let ours = group.instances().into_iter().filter(is_due);
            due.extend(ours.map(|address| (group.login(state, address), wanted.clone())));
        }
        due
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn the_values_of_an_instance_outlast_a_short_silence() {
        let (address, at) = ("10.1.0.1:6401".parse().unwrap(), |ms| Instant::default().plus(ms));
        let values = |value: &str| ObservedSettings::Values(BTreeMap::from([("maxmemory", Some(value.to_owned()))]));
        let silent = ObservedSettings::Unreachable(QueryError::other("connection reset"));
        let mut known = SettingsCache::default();
        known.put(address, values("1"), at(0));
        // A person reads the plan for a minute.
        known.put(address, silent.clone(), at(60_000));
        known.put(address, silent.clone(), at(65_000));
        assert_eq!(known.get(address), Some(&silent));
        assert_eq!(known.last_values(address, at(65_000)), Some(&values("1")));
        assert_eq!(known.last_values(address, at(60_000 + AWAY_MS)), Some(&silent));
        known.put(address, values("2"), at(66_000));
        assert_eq!(known.last_values(address, at(66_000)), Some(&values("2")));
    }
}
