//! Reports a rollout's progress, and the instances that differ from the desired settings.

use std::collections::BTreeMap;

use cfgserver_model::{Address, DurationMs};
use cfgserver_state::{Rollout, RolloutStage};
use serde::{Deserialize, Serialize};

use super::{ObservedSettings, RolloutPermit, RolloutTarget, RolloutView, is_paused};

/// Maximum number of examples per row.
const NAMES_MAX: usize = 20;

/// The JSON reply to `CFG ROLLOUT`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", default)]
pub struct SettingsReport {
    /// The last roll-out.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rollout: Option<Rollout>,
    /// Whether an operator has paused planned work, which also pauses an open rollout.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub paused: bool,
    /// Remaining soak time of the canary group.
    pub soak_left_ms: DurationMs,
    /// Number of instances that have desired settings.
    pub instances: u64,
    /// Number of instances that match all their desired settings.
    pub as_wanted: u64,
    /// The settings that differ.
    pub settings: Vec<SettingDifference>,
    /// Instances that differ, or may differ, but that no rollout can change now, grouped by reason.
    pub left_alone: Vec<SkippedInstances>,
    /// Instances that run with the desired settings, but would lose them on a restart.
    pub unsaved: Vec<Address>,
}

/// A setting whose value on some instances differs from the desired one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct SettingDifference {
    pub setting: String,
    /// How many instances differ.
    pub instances: u64,
    /// Some of the differing instances, each with its group, current value and desired value.
    pub examples: Vec<String>,
}

/// A count, and the first few examples.
type CountWithExamples = (u64, Vec<String>);

/// Instances that a rollout skips for the same reason.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct SkippedInstances {
    pub reason: String,
    pub instances: u64,
    /// Some of the skipped instances, each with its group.
    pub examples: Vec<String>,
}

impl SettingsReport {
    /// Builds the report from a view of the fleet.
    pub fn new(look: &RolloutView<'_>) -> Self {
        let mut report = Self {
            rollout: look.state.rollout().map(|rollout| rollout.as_ref().clone()),
            paused: is_paused(look.state, look.times.wall),
            ..Self::default()
        };
        let mut settings: BTreeMap<&str, CountWithExamples> = BTreeMap::new();
        let mut left_alone: BTreeMap<String, CountWithExamples> = BTreeMap::new();
        // Move the unsaved instances out of the rollout record, so that the report lists them only once.
        let were_unsaved = report.rollout.as_mut().map(|rollout| std::mem::take(&mut rollout.unsaved));
        let were_unsaved = were_unsaved.unwrap_or_default();
        for group in RolloutTarget::all(look.state) {
            let (all, name) = (group.instances(), group.name());
            report.unsaved.extend(all.iter().filter(|address| were_unsaved.contains(address)));
            let wanted = group.desired(look.desired);
            if wanted.is_empty() {
                continue;
            }
            let permit = group.permit(look.state, look.sightings, (look.now, look.times.wall));
            for address in all {
                report.instances += 1;
                let place = format!("{address} ({name})");
                let reason = match look.observed.get(address) {
                    None => Some("has not been queried yet".to_owned()),
                    Some(ObservedSettings::Unreachable(error)) => Some(error.predicate()),
                    Some(ObservedSettings::Refuses(error)) => Some(format!("refuses CONFIG: {error}")),
                    Some(seen) => {
                        let differences = seen.differences(&wanted);
                        report.as_wanted += u64::from(differences.is_empty());
                        for one in &differences {
                            let shown = |value: &str| one.setting.kind.display_value(value);
                            let example =
                                format!("{place} has {} instead of {}", shown(&one.current), shown(&one.desired));
                            count(settings.entry(one.setting.name).or_default(), example);
                        }
                        match &permit {
                            RolloutPermit::Refused(why) if !differences.is_empty() => Some(why.clone()),
                            _ => None,
                        }
                    }
                };
                if let Some(reason) = reason {
                    count(left_alone.entry(reason).or_default(), place);
                }
            }
        }
        let setting = |(setting, (instances, examples)): (&str, CountWithExamples)| SettingDifference {
            setting: setting.to_owned(),
            instances,
            examples,
        };
        report.settings = settings.into_iter().map(setting).collect();
        let left = |(reason, (instances, examples)): (String, CountWithExamples)| SkippedInstances {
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

fn count((number, examples): &mut CountWithExamples, example: String) {
    *number += 1;
    if examples.len() < NAMES_MAX {
        examples.push(example);
    }
}
