//! The situations in which a replica is selected.

use cfgserver_model::Instant;

/// The situation for which a candidate is selected. Determines which checks apply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SelectionPurpose {
    /// An automatic failover: the primary is down.
    Outage,
    /// The primary is down, and an operator requests a failover now. The candidate may be in
    /// another region.
    Forced,
    /// A readiness check while the primary is up: could the replica take over?
    Standby,
    /// A switchover requested by an operator; the primary is up.
    Planned,
    /// A coordinated switchover: no write of the primary may be lost.
    Coordinated,
    /// Like `Coordinated`, for the primary of the new group in a split. Only that group's instances
    /// will replicate from it.
    Twin,
    /// An operator's failover that accepts stale data (`ALLOW-OLD-DATA`).
    OldData,
    /// `ALLOW-OLD-DATA` with an explicit target: any reachable member is accepted.
    Override,
    /// The primary is about to start without its data, as its parent reports.
    Emptied,
    /// The primary restarted with less data than a replica has. INFO from before `since` is
    /// ignored.
    Returned {
        /// When the data loss was detected.
        since: Instant,
    },
}

impl SelectionPurpose {
    /// Whether the replica with the most data wins, regardless of other preferences.
    pub(crate) fn prefers_most_data(self) -> bool {
        matches!(self, Self::Returned { .. } | Self::Emptied) || self.accepts_old_data()
    }

    pub(crate) fn accepts_old_data(self) -> bool {
        matches!(self, Self::OldData | Self::Override)
    }

    /// Whether the primary must stay in its region. Other purposes may leave it, because a remote
    /// replica may hold the only copy of lost data.
    pub(crate) fn stays_home(self) -> bool {
        matches!(self, Self::Outage | Self::Standby) || self.is_switchover()
    }

    /// Whether this is a planned switchover from a healthy primary.
    pub(crate) fn is_switchover(self) -> bool {
        self == Self::Planned || self.is_coordinated()
    }

    /// Whether the primary steps down once the candidate has all of its writes.
    pub(crate) fn is_coordinated(self) -> bool {
        matches!(self, Self::Coordinated | Self::Twin)
    }

    /// Whether the current primary is healthy.
    pub(crate) fn has_healthy_primary(self) -> bool {
        self == Self::Standby || self.is_switchover()
    }
}
