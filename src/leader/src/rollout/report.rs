//! How far a roll-out is, and which instances are not as wanted, for people and programs.

use std::collections::BTreeMap;

use cfgserver_model::{Address, Age};
use cfgserver_state::{Rollout, RolloutStage};
use serde::{Deserialize, Serialize};

use super::{Permit, RolloutView, SeenSettings, instances, is_paused, of_group};

/// How many names a row has.
const NAMES_MAX: usize = 20;

/// What `CFG ROLLOUT` replies, as JSON.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", default)]
pub struct SettingsReport {
    /// The last roll-out.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rollout: Option<Rollout>,
    /// An operator has paused planned work: an open roll-out waits.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub paused: bool,
    /// How long the first group still has its settings alone.
    pub soak_left_ms: Age,
    /// Instances of which settings are wanted.
    pub instances: u64,
    /// Those that have all of them.
    pub as_wanted: u64,
    /// The settings that differ.
    pub settings: Vec<SettingDifference>,
    /// Instances that differ, or may, and that no roll-out changes now, by the reason.
    pub left_alone: Vec<LeftAlone>,
    /// Instances that run with their settings, and lose them at a restart.
    pub unsaved: Vec<Address>,
}

/// A setting that some instances have otherwise than wanted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct SettingDifference {
    pub setting: String,
    /// How many instances differ.
    pub instances: u64,
    /// Some of them, each with its group, what it has and what is wanted.
    pub examples: Vec<String>,
}

/// A number, and the first names.
type Counted = (u64, Vec<String>);

/// Instances that are left alone for one reason.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct LeftAlone {
    pub reason: String,
    pub instances: u64,
    /// Some of them, each with its group.
    pub examples: Vec<String>,
}

impl SettingsReport {
    /// What one look at the fleet shows.
    pub fn new(look: &RolloutView<'_>) -> Self {
        let mut report = Self {
            rollout: look.state.rollout().map(|rollout| rollout.as_ref().clone()),
            paused: is_paused(look.state, look.times.wall),
            ..Self::default()
        };
        let mut settings: BTreeMap<&str, Counted> = BTreeMap::new();
        let mut left_alone: BTreeMap<String, Counted> = BTreeMap::new();
        // They are listed once.
        let were_unsaved = report
            .rollout
            .as_mut()
            .map(|rollout| std::mem::take(&mut rollout.unsaved));
        let were_unsaved = were_unsaved.unwrap_or_default();
        for group in look.state.groups_by_name() {
            let all = instances(group);
            report
                .unsaved
                .extend(all.iter().filter(|address| were_unsaved.contains(address)));
            let wanted = (look.wanted)(group);
            if wanted.is_empty() {
                continue;
            }
            let foreign = look.sightings.foreign_sentinels(group.id, look.now);
            let permit = of_group(group, foreign.first().copied(), look.times.wall);
            for address in all {
                report.instances += 1;
                let place = format!("{address} ({})", group.name);
                let reason = match look.known.get(address) {
                    None => Some("was not asked yet".to_owned()),
                    Some(SeenSettings::Silent(error)) => Some(error.predicate()),
                    Some(SeenSettings::Refuses(error)) => Some(format!("refuses CONFIG: {error}")),
                    Some(seen) => {
                        let differences = seen.differences(&wanted);
                        report.as_wanted += u64::from(differences.is_empty());
                        for one in &differences {
                            let shown = |value: &str| one.setting.kind.shown(value);
                            let example =
                                format!("{place} has {}, wanted is {}", shown(&one.present), shown(&one.wanted));
                            count(settings.entry(one.setting.name).or_default(), example);
                        }
                        match &permit {
                            Permit::Refused(why) if !differences.is_empty() => Some(why.clone()),
                            _ => None,
                        }
                    }
                };
                if let Some(reason) = reason {
                    count(left_alone.entry(reason).or_default(), place);
                }
            }
        }
        let setting = |(setting, (instances, examples)): (&str, Counted)| SettingDifference {
            setting: setting.to_owned(),
            instances,
            examples,
        };
        report.settings = settings.into_iter().map(setting).collect();
        let left = |(reason, (instances, examples)): (String, Counted)| LeftAlone {
            reason,
            instances,
            examples,
        };
        report.left_alone = left_alone.into_iter().map(left).collect();
        if let Some(RolloutStage::Soaking { until, .. }) = report.rollout.as_ref().map(|rollout| &rollout.stage) {
            report.soak_left_ms = until.0.saturating_sub(look.times.log.0);
        }
        report
    }
}

fn count((number, examples): &mut Counted, example: String) {
    *number += 1;
    if examples.len() < NAMES_MAX {
        examples.push(example);
    }
}
