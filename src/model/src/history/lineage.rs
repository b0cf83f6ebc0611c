//! Replication ids, which identify the dataset that an instance holds and those that a group has
//! held.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::{Group, InstanceInfo};

/// The pair of replication ids of an instance. It identifies the data set.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Lineage {
    /// `master_replid`.
    pub replid: Arc<str>,
    /// `master_replid2`; `None` when it is all zeros.
    pub replid2: Option<Arc<str>>,
}

impl Lineage {
    /// Whether the two pairs share an id.
    pub fn related(&self, other: &Self) -> bool {
        self.ids().any(|id| other.ids().any(|its| id == its))
    }

    /// The ids, the newest first.
    pub fn ids(&self) -> impl Iterator<Item = &Arc<str>> {
        [Some(&self.replid), self.replid2.as_ref()].into_iter().flatten()
    }
}

impl Group {
    /// Number of former replication ids that are kept. Every restart and every switch generates a
    /// new one.
    const HISTORIES_MAX: usize = 16;

    /// The recorded replication ids of the primary.
    pub fn primary_lineage(&self) -> Option<&Lineage> {
        self.primary_member()?.lineage.as_ref()
    }

    /// Whether an instance's data descends from one of the primary's current or former replication
    /// ids.
    pub fn shares_history_with(&self, info: &InstanceInfo) -> bool {
        info.lineage.iter().flat_map(Lineage::ids).any(|id| self.has_history(id))
    }

    /// Whether this is one of the primary's current or former replication ids.
    pub fn has_history(&self, replid: &str) -> bool {
        let present = self.primary_lineage().into_iter().flat_map(Lineage::ids);
        let left = self.switches.iter().filter_map(|switch| Some(&switch.fork.as_ref()?.replid));
        let mut known = present.chain(&self.histories).chain(left);
        known.any(|id| **id == *replid)
    }

    /// Carries over the former replication ids of `before`, and adds the ids that its primary had
    /// and this group's primary no longer has.
    pub fn carry_over_histories(&mut self, before: &Self) {
        if self.histories != before.histories {
            // A log entry may store a group twice from the same old copy. Keep the ids that the first store added.
            self.histories.retain(|id| !before.histories.contains(id));
            self.histories.extend(before.histories.iter().cloned());
        }
        let ids = |group: &Self| {
            let lineage = group.primary_lineage();
            lineage.map_or_else(Vec::new, |lineage| lineage.ids().cloned().collect())
        };
        let now = ids(self);
        for former in ids(before).into_iter().rev() {
            if !now.contains(&former) && !self.histories.contains(&former) {
                self.histories.push(former);
            }
        }
        let excess = self.histories.len().saturating_sub(Self::HISTORIES_MAX);
        self.histories.drain(..excess);
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use crate::testing::group;

    #[test]
    fn a_group_knows_the_last_histories_of_its_primary() {
        let mut group = group();
        for number in 0..20 {
            let before = group.clone();
            let primary = group.primary;
            let lineage = Lineage {
                replid: number.to_string().into(),
                replid2: (number % 2 == 1).then(|| (number - 1).to_string().into()),
            };
            group.members.get_mut(&primary).unwrap().lineage = Some(lineage);
            group.carry_over_histories(&before);
        }
        let known: Vec<&str> = group.histories.iter().map(|id| &**id).collect();
        let expected: Vec<String> = (2..18).map(|number: u32| number.to_string()).collect();
        assert_eq!(known, expected, "18 and 19 are those of now");
        let mut put_again = group.clone();
        put_again.histories.pop();
        put_again.histories.insert(0, "1".into());
        put_again.carry_over_histories(&group);
        assert_eq!(put_again.histories, group.histories);
    }
}
