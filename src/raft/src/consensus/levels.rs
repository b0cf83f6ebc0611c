//! Raises the cluster's feature level automatically, even if no command needs it yet. The change
//! history starts at that point.
//!
//! Once the level is raised, nodes of earlier versions cannot join, so an upgraded cluster waits an
//! hour to allow a rollback. A cluster bootstrapped by this version has nothing to roll back to and
//! does not wait.

use cfgserver_model::{Age, Instant};
use cfgserver_state::Header;

/// How long an upgrade can be rolled back.
const TAKE_BACK_MS: Age = 3_600_000;

/// The feature level that all nodes support, and since when this leader has continuously observed
/// that.
#[derive(Debug, Default)]
pub(super) struct Understood(Option<(u32, Instant)>);

impl Understood {
    /// Updates the tracker. `common` is the level that all nodes support, if all have reported
    /// theirs. The timer restarts while any node is unreachable, because it may return with an
    /// earlier version.
    pub(super) fn look(&mut self, common: Option<u32>, hears_all: bool, now: Instant) {
        let known = self.0.filter(|(level, _)| hears_all && common == Some(*level));
        self.0 = known.or(common.map(|level| (level, now)));
    }

    /// Returns the level to which the cluster should be raised now, if any.
    pub(super) fn wanted(&self, header: &Header, now: Instant) -> Option<u32> {
        let (common, since) = self.0?;
        let wanted = if now.since(since) < TAKE_BACK_MS {
            common.min(header.founded)
        } else {
            common
        };
        (header.cluster.is_some() && wanted > header.level.max(1)).then_some(wanted)
    }
}

#[cfg(test)]
mod tests {
    use cfgserver_model::ClusterId;

    use super::*;

    fn header(founded: u32) -> Header {
        Header {
            cluster: Some(ClusterId("c".into())),
            level: 1,
            founded,
            ..Header::default()
        }
    }

    #[test]
    fn a_cluster_that_this_version_founded_is_raised_at_once() {
        let mut understood = Understood::default();
        understood.look(None, true, Instant(1));
        assert_eq!(
            understood.wanted(&header(3), Instant(1)),
            None,
            "a node has not reported its level"
        );
        understood.look(Some(3), false, Instant(2));
        assert_eq!(understood.wanted(&header(3), Instant(2)), Some(3));
        assert_eq!(understood.wanted(&Header { level: 3, ..header(3) }, Instant(2)), None);
        understood.look(Some(2), true, Instant(3));
        assert_eq!(
            understood.wanted(&header(3), Instant(3)),
            Some(2),
            "one of the founders is older"
        );
    }

    #[test]
    fn an_upgrade_can_be_taken_back_for_an_hour() {
        let mut understood = Understood::default();
        let hour = |number: u64| Instant(number * TAKE_BACK_MS);
        understood.look(Some(3), true, hour(1));
        assert_eq!(understood.wanted(&header(0), Instant(hour(2).0 - 1)), None);
        assert_eq!(understood.wanted(&header(0), hour(2)), Some(3));
        understood.look(Some(3), false, hour(2));
        assert_eq!(
            understood.wanted(&header(0), hour(2)),
            None,
            "a silent node may be an older one soon"
        );
        understood.look(Some(2), true, hour(3));
        understood.look(Some(3), true, hour(3));
        assert_eq!(
            understood.wanted(&header(0), hour(3)),
            None,
            "a node of the earlier version was there"
        );
    }
}
