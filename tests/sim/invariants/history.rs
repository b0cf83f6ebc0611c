//! Every change of a primary stands in the history of the cluster, under the revision that made it.

use cfgserver_model::EventKind;
use cfgserver_state::{HISTORY_LEVEL, HistoryEvent};

use super::{Invariant, Scene};
use crate::fact::Fact;

#[derive(Default)]
pub(super) struct Recorded;

impl Invariant for Recorded {
    fn name(&self) -> &'static str {
        "every change of a primary is in the history"
    }

    fn check(&mut self, scene: &dyn Scene, fact: &Fact) -> Result<(), String> {
        let Fact::Committed { before, after, events, .. } = fact else {
            return Ok(());
        };
        if after.header().level < HISTORY_LEVEL {
            return Ok(());
        }
        for event in events.iter() {
            let EventKind::Switch { group, from, to } = &event.kind else {
                continue;
            };
            // A part of a group has moved with that, or parted from it.
            if before.group_named(group.as_str()).is_none() {
                continue;
            }
            scene.judges(self.name());
            let record = after.history().get(after.revision());
            let is_it = record.is_some_and(|record| match &record.what {
                HistoryEvent::Switched(switched) => {
                    (&switched.group, switched.from, switched.to) == (group, *from, Some(*to))
                }
                HistoryEvent::Changed(_) => false,
            });
            if !is_it {
                return Err(format!("{group} moved from {from} to {to}, and the history has {record:?}"));
            }
        }
        Ok(())
    }
}
