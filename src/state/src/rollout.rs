//! The record of a rollout of Redis settings: its progress, and why it stopped.
//!
//! There is only one such record. The desired settings are in the groups and what they inherit, and
//! the actual ones are queried from instances, so a new leader needs nothing else to continue and
//! repeats no step.

use std::collections::BTreeSet;
use std::sync::Arc;

use cfgserver_model::{Address, DurationMs, GroupName, Revision, Timestamp};
use serde::{Deserialize, Serialize};

use crate::Rejection;
use crate::apply::ApplyContext;

/// The options with which `apply` starts a rollout.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RolloutOptions {
    /// How long the first group runs with the new settings before the others get them.
    pub soak_ms: DurationMs,
    /// Restricts the rollout to these pools and groups; empty means all.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub only: Vec<String>,
    /// Changed settings that are sent even if instances seem to have them, because `CONFIG GET`
    /// does not show their whole value.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub unsure: BTreeSet<String>,
}

/// The latest rollout of Redis settings. Only one exists at a time: a new one replaces its
/// predecessor.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rollout {
    /// The revision that started the rollout.
    pub begun: Revision,
    pub at: Timestamp,
    /// The options that the rollout was started with.
    pub wanted: RolloutOptions,
    /// The stage that the rollout has reached.
    pub stage: RolloutStage,
    /// Instances that have the new settings but would lose them on restart, because `CONFIG
    /// REWRITE` failed.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub unsaved: BTreeSet<Address>,
}

/// The progress of a rollout.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RolloutStage {
    /// No instance has been changed yet.
    Begun,
    /// The first (canary) group is being changed.
    First(CanaryGroup),
    /// The first group has the new settings; the others wait for the soak time to pass.
    Soaking {
        first: CanaryGroup,
        /// End of the soak time, in cluster time.
        until: Timestamp,
    },
    /// The remaining groups are being changed.
    Rest,
    /// The rollout was aborted because of a problem with one instance.
    Stopped {
        /// The group of the instance.
        group: GroupName,
        /// The instance that refused a setting, or has been unhealthy since it was changed.
        instance: Address,
        reason: Arc<str>,
    },
    /// Every instance that could be changed has been.
    Done,
}

/// The group that a rollout changes before all others.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CanaryGroup {
    pub group: GroupName,
    /// Instances that were already unhealthy, and so do not stop the rollout.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub ill: BTreeSet<Address>,
}

/// The leader's progress update for a rollout.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RolloutUpdate {
    /// The revision that started the rollout, which identifies it.
    pub begun: Revision,
    /// The stage that the rollout has reached.
    pub stage: RolloutStage,
    /// Instances on which CONFIG REWRITE failed.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub unsaved: BTreeSet<Address>,
    /// Instances that have saved their settings.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub saved: BTreeSet<Address>,
}

impl Rollout {
    /// Whether the rollout is still in progress.
    pub fn is_open(&self) -> bool {
        !matches!(self.stage, RolloutStage::Stopped { .. } | RolloutStage::Done)
    }
}

/// Starts a rollout. Carries over the list of instances that could not save their settings.
pub(super) fn begin(change: &mut ApplyContext<'_>, wanted: &RolloutOptions) {
    let unsaved = change.state.rollout().map(|last| last.unsaved.clone());
    change.put_rollout(Rollout {
        begun: change.revision,
        at: change.now(),
        wanted: wanted.clone(),
        stage: RolloutStage::Begun,
        unsaved: unsaved.unwrap_or_default(),
    });
}

/// Records a rollout's progress. Rejects the update if the rollout has ended or been replaced.
pub(super) fn report(change: &mut ApplyContext<'_>, news: &RolloutUpdate) -> Result<(), Rejection> {
    let open = change.state.rollout().filter(|open| open.is_open() && open.begun == news.begun);
    let mut rollout = open.ok_or(Rejection::Moved)?.as_ref().clone();
    rollout.stage.clone_from(&news.stage);
    rollout.unsaved.retain(|instance| !news.saved.contains(instance));
    rollout.unsaved.extend(&news.unsaved);
    change.put_rollout(rollout);
    Ok(())
}
