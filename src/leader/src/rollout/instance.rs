//! The settings that an instance has, compared with what is wanted of it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use cfgserver_failover::detection::AskError;
use cfgserver_model::redis_settings::{RedisSetting, find};
use cfgserver_model::{Address, Age, Group, Instant};
use cfgserver_state::State;

use crate::rollout::WantedSettings;

/// What a roll-out needs on an instance.
const PERMISSIONS: &str = "+config|get +config|set +config|rewrite";

/// An instance that has not replied for so long is away. Until then it may only have lost a connection, as at a change of its role.
const AWAY_MS: Age = 10_000;

/// What an instance replied when it was asked for its settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SeenSettings {
    /// The values by name; `None` where its version has no such setting.
    Values(BTreeMap<&'static str, Option<String>>),
    /// It did not answer; why.
    Silent(AskError),
    /// It refuses CONFIG to this login, or knows it by another name; its error text.
    Refuses(Arc<str>),
}

/// A setting that is not as wanted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Difference {
    pub setting: &'static RedisSetting,
    /// The wanted value, in its normal form.
    pub wanted: String,
    /// What the instance has.
    pub present: String,
}

/// The settings of which values are wanted, in the order in which they are asked for.
pub fn asked_for(wanted: &WantedSettings) -> impl Iterator<Item = &'static RedisSetting> + '_ {
    wanted.keys().filter_map(|name| find(name))
}

impl SeenSettings {
    /// What an instance has, from its replies to CONFIG GET of each setting that is [`asked_for`].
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

    /// The settings among `names` that the instance seems to have as wanted, and may have otherwise.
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

    /// Whether it was asked for all of these. One that did not answer is not asked again for each new setting.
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

/// What one leadership knows of the settings of instances. The next leader asks anew.
#[derive(Debug, Default)]
pub struct KnownSettings {
    instances: BTreeMap<Address, (Instant, SeenSettings)>,
    /// The last values of instances that do not reply, and since when they do not.
    silenced: BTreeMap<Address, (Instant, SeenSettings)>,
}

impl KnownSettings {
    /// What an instance replied last.
    pub fn get(&self, address: Address) -> Option<&SeenSettings> {
        self.instances.get(&address).map(|(_, seen)| seen)
    }

    /// Notes what an instance replied.
    pub fn put(&mut self, address: Address, seen: SeenSettings, now: Instant) {
        let is_silent = matches!(seen, SeenSettings::Silent(_));
        match self.instances.insert(address, (now, seen)) {
            _ if !is_silent => _ = self.silenced.remove(&address),
            Some((_, last @ SeenSettings::Values(_))) => _ = self.silenced.insert(address, (now, last)),
            _ => {}
        }
    }

    /// The same as [`KnownSettings::get`], but the last values of an instance that has stopped replying a moment ago.
    pub fn last_values(&self, address: Address, now: Instant) -> Option<&SeenSettings> {
        match self.silenced.get(&address) {
            Some((since, last)) if now.since(*since) < AWAY_MS => Some(last),
            _ => self.get(address),
        }
    }

    /// The instances that have to be asked, with their groups and what is wanted of them: those that were not asked for
    /// `age_max`, or never for all of it. Forgets instances that are gone.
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
