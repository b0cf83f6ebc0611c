//! A roll-out of Redis settings: how far it is, and why it stopped.
//!
//! One record. What is wanted stands in the groups and in what they inherit, and what instances have is asked, so that a new
//! leader goes on with nothing else, and does nothing twice.

use std::collections::BTreeSet;
use std::sync::Arc;

use cfgserver_model::{Address, Age, GroupName, Revision, Timestamp};
use serde::{Deserialize, Serialize};

use crate::Rejection;
use crate::apply::Change;

/// How `apply` wants the settings to be rolled out.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct NewRollout {
    /// How long the first group has the settings before the others get them.
    pub soak_ms: Age,
    /// Only the groups of these pools, and these groups; all if there are none.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub only: Vec<String>,
    /// Settings with new values that instances get although they seem to have them: CONFIG GET does not show all of a value.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub unsure: BTreeSet<String>,
}

/// The last roll-out. There is one at a time: a new one takes the place of its predecessor.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rollout {
    /// The revision that began it.
    pub begun: Revision,
    pub at: Timestamp,
    /// How it is wanted.
    pub wanted: NewRollout,
    /// How far it is.
    pub stage: RolloutStage,
    /// Instances that run with their settings, and lose them at a restart: CONFIG REWRITE failed.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub unsaved: BTreeSet<Address>,
}

/// How far a roll-out is.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RolloutStage {
    /// No instance was changed.
    Begun,
    /// One group is changed.
    First(FirstGroup),
    /// The first group has its settings; the others wait.
    Soaking {
        first: FirstGroup,
        /// Until when, by the time of the log.
        until: Timestamp,
    },
    /// All others are changed.
    Rest,
    /// It has ended early.
    Stopped {
        /// The group of the instance.
        group: GroupName,
        /// The instance that refused, or that is not well since it was changed.
        instance: Address,
        reason: Arc<str>,
    },
    /// Every instance was changed that could be.
    Done,
}

/// The group that is changed before all others.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FirstGroup {
    pub group: GroupName,
    /// Its instances that were down or not in sync before: that is no reason to stop.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub ill: BTreeSet<Address>,
}

/// What the leader reports of a roll-out.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RolloutNews {
    /// The revision that began it.
    pub begun: Revision,
    /// How far it is.
    pub stage: RolloutStage,
    /// Instances on which CONFIG REWRITE failed.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub unsaved: BTreeSet<Address>,
    /// Instances that have saved their settings.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub saved: BTreeSet<Address>,
}

impl Rollout {
    /// Whether instances may still be changed.
    pub fn is_open(&self) -> bool {
        !matches!(self.stage, RolloutStage::Stopped { .. } | RolloutStage::Done)
    }
}

/// Begins a roll-out. What is known of instances that could not save their settings stays known.
pub(super) fn begin(change: &mut Change<'_>, wanted: &NewRollout) {
    let unsaved = change.state.rollout().map(|last| last.unsaved.clone());
    change.put_rollout(Rollout {
        begun: change.revision,
        at: change.now(),
        wanted: wanted.clone(),
        stage: RolloutStage::Begun,
        unsaved: unsaved.unwrap_or_default(),
    });
}

/// Notes how far a roll-out is. It must not have ended, nor another one have begun.
pub(super) fn report(change: &mut Change<'_>, news: &RolloutNews) -> Result<(), Rejection> {
    let open = change
        .state
        .rollout()
        .filter(|open| open.is_open() && open.begun == news.begun);
    let mut rollout = open.ok_or(Rejection::Moved)?.as_ref().clone();
    rollout.stage.clone_from(&news.stage);
    rollout.unsaved.retain(|instance| !news.saved.contains(instance));
    rollout.unsaved.extend(&news.unsaved);
    change.put_rollout(rollout);
    Ok(())
}
