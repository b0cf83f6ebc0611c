//! Compares an instance's observed settings with the desired ones.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use cfgserver_failover::detection::AskError;
use cfgserver_model::redis_settings::{RedisSetting, find};
use cfgserver_model::{Address, Age, Group, Instant};
use cfgserver_state::State;

use crate::rollout::WantedSettings;

/// The ACL permissions that a rollout needs on an instance.
const PERMISSIONS: &str = "+config|get +config|set +config|rewrite";

/// Time without a reply after which an instance counts as unreachable. Until then it may only have
/// dropped a connection, as on a role change.
const AWAY_MS: Age = 10_000;

/// The result of querying an instance's settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SeenSettings {
    /// The values by name; `None` for a setting that the instance's version lacks.
    Values(BTreeMap<&'static str, Option<String>>),
    /// The instance did not answer.
    Silent(AskError),
    /// The instance denies `CONFIG` to this user, or has renamed the command. Holds the error text.
    Refuses(Arc<str>),
}

/// A setting whose current value differs from the desired one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Difference {
    pub setting: &'static RedisSetting,
    /// The desired value, in normal form.
    pub wanted: String,
    /// The instance's current value.
    pub present: String,
}

/// Returns the definitions of the desired settings, in the order in which they are queried.
pub fn asked_for(wanted: &WantedSettings) -> impl Iterator<Item = &'static RedisSetting> + '_ {
    wanted.keys().filter_map(|name| find(name))
}

impl SeenSettings {
    /// Parses an instance's replies to `CONFIG GET`, one for each setting in [`asked_for`].
    pub fn read(wanted: &WantedSettings, replies: Vec<Result<Vec<(String, String)>, String>>) -> Self {
        let mut values = BTreeMap::new();
        for (setting, reply) in asked_for(wanted).zip(replies) {
            match reply {
                Ok(found) => values.insert(setting.name, found.into_iter().next().map(|(_, value)| value)),
                Err(text) if text.starts_with("NOPERM") => {
                    let text = format!("{text} (allow the user of the nodes {PERMISSIONS})");
                    return Self::Refuses(text.into());
                }
                Err(text) if text.starts_with("ERR unknown") => return Self::Refuses(text.into()),
                Err(text) => return Self::Silent(AskError::of_reply(&text)),
            };
        }
        Self::Values(values)
    }

    /// The settings that have to change, in the order in which they are changed.
    pub fn differences(&self, wanted: &WantedSettings) -> Vec<Difference> {
        let Self::Values(values) = self else {
            return Vec::new();
        };
        let difference = |(name, wanted): (&String, &String)| {
            let setting = find(name)?;
            let present = values.get(setting.name)?.as_ref()?;
            (!setting.holds(wanted, present)).then(|| Difference {
                setting,
                wanted: wanted.clone(),
                present: present.clone(),
            })
        };
        let mut differences: Vec<Difference> = wanted.iter().filter_map(difference).collect();
        // A lower maxmemory deletes keys at once, by the policy of that moment: the new policy must hold before.
        differences.sort_by_key(|one| one.setting.name == "maxmemory");
        differences
    }

    /// Returns the settings among `names` that appear to match the desired value, but may not.
    pub fn unsure(&self, wanted: &WantedSettings, names: &BTreeSet<String>) -> Vec<Difference> {
        let unsure = names.iter().filter_map(|name| {
            let (setting, wanted) = (find(name)?, wanted.get(name)?);
            let present = self.value(setting.name)?;
            setting.is_unsure(wanted, present).then(|| Difference {
                setting,
                wanted: wanted.clone(),
                present: present.to_owned(),
            })
        });
        unsure.collect()
    }

    /// Whether all of these settings were queried. Also true for an instance that did not answer,
    /// so that it is not queried again for each new setting.
    fn covers(&self, wanted: &WantedSettings) -> bool {
        let Self::Values(values) = self else { return true };
        asked_for(wanted).all(|setting| values.contains_key(setting.name))
    }

    pub fn value(&self, name: &str) -> Option<&str> {
        match self {
            Self::Values(values) => values.get(name)?.as_deref(),
            Self::Silent(_) | Self::Refuses(_) => None,
        }
    }
}

/// Cache of the instances' observed settings, for one leadership. The next leader queries them
/// again.
#[derive(Debug, Default)]
pub struct KnownSettings {
    instances: BTreeMap<Address, (Instant, SeenSettings)>,
    /// The last values of instances that have stopped replying, and since when they have.
    silenced: BTreeMap<Address, (Instant, SeenSettings)>,
}

impl KnownSettings {
    /// Returns an instance's last query result.
    pub fn get(&self, address: Address) -> Option<&SeenSettings> {
        self.instances.get(&address).map(|(_, seen)| seen)
    }

    /// Stores an instance's query result.
    pub fn put(&mut self, address: Address, seen: SeenSettings, now: Instant) {
        let is_silent = matches!(seen, SeenSettings::Silent(_));
        match self.instances.insert(address, (now, seen)) {
            _ if !is_silent => _ = self.silenced.remove(&address),
            Some((_, last @ SeenSettings::Values(_))) => _ = self.silenced.insert(address, (now, last)),
            _ => {}
        }
    }

    /// Like [`KnownSettings::get`], but returns the last values of an instance that only just
    /// stopped replying.
    pub fn last_values(&self, address: Address, now: Instant) -> Option<&SeenSettings> {
        match self.silenced.get(&address) {
            Some((since, last)) if now.since(*since) < AWAY_MS => Some(last),
            _ => self.get(address),
        }
    }

    /// Returns the instances to query, with their groups and desired settings: those not queried
    /// within `age_max`, or not for all of these settings. Also forgets instances that are gone.
    pub fn due<'a>(
        &mut self,
        state: &'a State,
        wanted: &dyn Fn(&Group) -> WantedSettings,
        age_max: Age,
        now: Instant,
    ) -> Vec<(Address, &'a Arc<Group>, Arc<WantedSettings>)> {
        self.instances.retain(|address, _| state.group_at(*address).is_some());
        self.silenced.retain(|_, (since, _)| now.since(*since) < AWAY_MS);
        let mut due = Vec::new();
        for group in state.groups() {
            let wanted = Arc::new(wanted(group));
            if wanted.is_empty() {
                continue;
            }
            let is_due = |address: &Address| match self.instances.get(address) {
                Some((asked, seen)) => now.since(*asked) >= age_max || !seen.covers(&wanted),
                None => true,
            };
            let ours = group.members.iter().filter(|(_, member)| member.quarantine.is_none());
            let ours = ours.map(|(address, _)| *address).filter(is_due);
            due.extend(ours.map(|address| (address, group, wanted.clone())));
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
        let values = |value: &str| SeenSettings::Values(BTreeMap::from([("maxmemory", Some(value.to_owned()))]));
        let silent = SeenSettings::Silent(AskError::other("connection reset"));
        let mut known = KnownSettings::default();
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
