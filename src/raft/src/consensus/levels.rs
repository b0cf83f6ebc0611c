//! Raises the cluster's feature level automatically, even if no command needs it yet. The change
//! history starts at that point.
//!
//! Once the level is raised, nodes of earlier versions cannot join, so an upgraded cluster waits an
//! hour to allow a rollback. A cluster bootstrapped by this version has nothing to roll back to and
//! does not wait.

use cfgserver_model::{DurationMs, Instant};
use cfgserver_state::StateHeader;

/// How long an upgrade can be rolled back.
const ROLLBACK_WINDOW_MS: DurationMs = 3_600_000;

/// The feature level that all nodes support, and since when this leader has continuously observed
/// that.
#[derive(Debug, Default)]
pub(super) struct CommonLevelTracker(Option<(u32, Instant)>);

impl CommonLevelTracker {
    /// Updates the tracker. `common` is the level that all nodes support, if all have reported
    /// theirs. The timer restarts while any node is unreachable, because it may return with an
    /// earlier version.
    pub(super) fn observe(&mut self, common: Option<u32>, hears_all: bool, now: Instant) {
        let known = self.0.filter(|(level, _)| hears_all && common == Some(*level));
        self.0 = known.or(common.map(|level| (level, now)));
    }

    /// Returns the level to which the cluster should be raised now, if any.
    pub(super) fn level_to_raise(&self, header: &StateHeader, now: Instant) -> Option<u32> {
        let (common, since) = self.0?;
        let wanted = if now.since(since) < ROLLBACK_WINDOW_MS { common.min(header.founded) } else { common };
        (header.cluster.is_some() && wanted > header.level.max(1)).then_some(wanted)
    }
}

#[cfg(test)]
mod tests {
    use cfgserver_model::ClusterId;

    use super::*;

    fn header(founded: u32) -> StateHeader {
        StateHeader { cluster: Some(ClusterId("c".into())), level: 1, founded, ..StateHeader::default() }
    }

    #[test]
    fn a_cluster_that_this_version_founded_is_raised_at_once() {
        let mut understood = CommonLevelTracker::default();
        understood.observe(None, true, Instant(1));
        assert_eq!(understood.level_to_raise(&header(3), Instant(1)), None, "a node has not reported its level");
        understood.observe(Some(3), false, Instant(2));
        assert_eq!(understood.level_to_raise(&header(3), Instant(2)), Some(3));
        assert_eq!(understood.level_to_raise(&StateHeader { level: 3, ..header(3) }, Instant(2)), None);
        understood.observe(Some(2), true, Instant(3));
        assert_eq!(understood.level_to_raise(&header(3), Instant(3)), Some(2), "one of the founders is older");
    }

    #[test]
    fn an_upgrade_can_be_taken_back_for_an_hour() {
        let mut understood = CommonLevelTracker::default();
        let hour = |number: u64| Instant(number * ROLLBACK_WINDOW_MS);
        understood.observe(Some(3), true, hour(1));
        assert_eq!(understood.level_to_raise(&header(0), Instant(hour(2).0 - 1)), None);
        assert_eq!(understood.level_to_raise(&header(0), hour(2)), Some(3));
        understood.observe(Some(3), false, hour(2));
        assert_eq!(understood.level_to_raise(&header(0), hour(2)), None, "a silent node may be an older one soon");
        understood.observe(Some(2), true, hour(3));
        understood.observe(Some(3), true, hour(3));
        assert_eq!(understood.level_to_raise(&header(0), hour(3)), None, "a node of the earlier version was there");
    }
}
