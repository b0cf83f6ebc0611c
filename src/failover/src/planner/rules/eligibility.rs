//! The grades of a replica's data, the reasons why a replica cannot be promoted, and their messages.

use std::fmt;
use std::sync::Arc;

use cfgserver_model::{Address, DurationMs, MissingKeys, Quarantine, Sighting, Timestamp};

use crate::planner::facts::promotion_risk::{PromotionRisk, TooLittleMemory};
use crate::planner::rules::confirmed_writes::Unconfirmed;

/// The quality of a member's data, best first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum DataGrade {
    /// In sync, or was until the primary was lost. Like any asynchronous replica, it may lack the writes that were on their way.
    Current,
    /// Lacks no known write, but has restarted, disconnected or begun a full resync.
    Recent,
    /// The member has evicted or lost some keys.
    Incomplete,
    /// Known to lack the last writes.
    Behind,
    /// A copy of a process of the primary that no node saw, and that may have restarted with less.
    Unverified,
    /// Restarted with data of unknown age.
    Uncertain,
    /// Known to lack a long stretch of writes.
    Stale,
    /// Without keys, or without most of them.
    Empty,
    /// Keys that are not known to be the group's.
    Unproven,
}

/// A problem with a member's data, and the resulting grade.
pub(crate) struct Objection {
    pub(crate) grade: DataGrade,
    pub(crate) why: Ineligible,
}

impl DataGrade {
    pub(crate) fn because(self, why: Ineligible) -> Objection {
        Objection { grade: self, why }
    }
}

/// Why a replica cannot be promoted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Ineligible {
    /// The replica belongs to another group, or its identity is unknown.
    Quarantined(Quarantine),
    /// An earlier attempt to promote the replica failed.
    Failed(Arc<str>),
    /// The replica has no verdict yet.
    NotProbed,
    /// This node sees the replica Down.
    Down,
    /// The replica rejects the nodes' credentials, or has reached `maxclients`.
    Locked,
    /// This node has no connection to the replica.
    Disconnected,
    /// The replica has given no acceptable reply for 5 s.
    Unresponsive,
    /// The replica's `replica-priority` is 0.
    PriorityZero,
    /// No INFO has been read from the replica.
    NoInfo,
    InfoTooOld,
    /// The replica restarted, and the new process is not recorded yet.
    Restarted,
    /// Planned work removed the replica from the group.
    Detached,
    Loading,
    /// The address leads to the primary itself.
    IsPrimary,
    /// The instance is already a master, so its data may have diverged.
    Master,
    /// A full resync is in progress.
    Resyncing,
    /// The replica was never in sync with this group.
    NeverInSync,
    /// The replica's release cannot load the primary's data.
    NeedsUpgrade(Arc<str>),
    /// The replica never received data.
    NothingReceived,
    /// The replica has no keys, but the group does.
    Empty,
    /// The replica stopped receiving writes long before the primary went down.
    DisconnectedTooLong,
    /// The replica stopped receiving writes before the primary went down.
    Behind,
    /// The replica has copied a process of the primary that no node saw.
    Unverified,
    /// The replica restarted, and has not been in sync since.
    StaleAfterRestart,
    /// The replica has no persistence, and loaded the outdated RDB file of its last full resync.
    StaleSyncFile,
    /// The replica is promoted at `until`, unless `on` returns with more data. Without `until`,
    /// only an operator can promote it.
    Waiting {
        on: Address,
        until: Option<Timestamp>,
        /// For how long the primary is known to have taken writes that the best replica lacks.
        gap_ms: Option<DurationMs>,
        why: Arc<Ineligible>,
    },
    /// The replica may lack a write that `WAIT` has confirmed.
    Unconfirmed(Unconfirmed),
    /// The replica's link to the live primary is down.
    NotConnected,
    /// The instance is a second master alongside the primary.
    StrayMaster,
    /// The replica has no more data than the primary, which restarted with stale data.
    NotAhead,
    /// The replica has dropped keys.
    MissingKeys(MissingKeys),
    /// The replica would evict keys once promoted.
    TooLittleMemory(TooLittleMemory),
    /// The replica would reject writes or evict keys once promoted.
    Risky(PromotionRisk),
    /// A replica in another region is too old to replicate from this one.
    StrandsReplica {
        other: Address,
        why: Arc<str>,
    },
    /// Multiple reasons apply.
    Several(Arc<[Ineligible]>),
    /// The replica is in a different region than the primary.
    RemoteRegion {
        home: Arc<str>,
        its: Arc<str>,
    },
}

impl Ineligible {
    /// Whether the replica's data is fine, although it cannot be promoted.
    pub fn has_good_data(&self) -> bool {
        match self {
            Self::TooLittleMemory(_) | Self::Risky(_) | Self::StrandsReplica { .. } => true,
            Self::Several(all) => all.iter().all(Self::has_good_data),
            _ => false,
        }
    }
}

/// What makes an operator's failover accept old data.
macro_rules! accepted {
    ($why:literal) => {
        concat!($why, " (cfgserver failover GROUP --allow-old-data accepts it)")
    };
}

impl Ineligible {
    /// The end of each reason that an operator's failover can override. A page with several reasons gives this advice once.
    pub const OLD_DATA_HINT: &str = accepted!("");
}

impl fmt::Display for Ineligible {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = match self {
            Self::Quarantined(why) => return write!(f, "quarantined: {why}"),
            Self::Failed(why) => return write!(f, "failed as a candidate: {why}"),
            Self::NeedsUpgrade(why) => return f.write_str(why),
            Self::MissingKeys(missing) => return write!(f, accepted!("{}"), missing),
            Self::Unconfirmed(why) => return write!(f, accepted!("{}"), why),
            Self::Waiting { on, why, .. } => return write!(f, "{why}; waiting for {on}, which may have more"),
            Self::TooLittleMemory(why) => return why.fmt(f),
            Self::Risky(why) => return why.fmt(f),
            Self::StrandsReplica { other, why } => {
                return write!(f, "{why}, which could not follow it: upgrade {other} first");
            }
            Self::Several(all) => {
                let all: Vec<String> = all.iter().map(ToString::to_string).collect();
                return f.write_str(&all.join(", and "));
            }
            Self::RemoteRegion { home, its } => {
                return write!(f, "stands in region {its}, and the primary stays in {home} (failover-region)");
            }
            Self::NotProbed => "not seen yet",
            Self::Down => "down",
            Self::Locked => Sighting::LOCKED,
            Self::Disconnected => "disconnected",
            Self::Unresponsive => "no acceptable reply for 5 s",
            Self::PriorityZero => "priority 0: raise replica-priority to allow it",
            Self::NoInfo => "no INFO reply yet",
            Self::InfoTooOld => "INFO too old",
            Self::Restarted => "restarted: the new process is not checked yet",
            Self::Detached => "has left the group by plan",
            Self::Loading => "loading its data",
            Self::IsPrimary => "the primary itself, at another address",
            Self::Master => "a master already: COORDINATED needs a replica",
            Self::Resyncing => "resyncing with its primary",
            Self::NeverInSync => "never in sync with the group",
            Self::NothingReceived => "has received nothing from its primary",
            Self::Empty => "empty while the group has keys",
            Self::DisconnectedTooLong => accepted!("out of sync with the primary for too long: its data is old"),
            Self::StaleAfterRestart => accepted!("restarted and not in sync since: its data may be old"),
            Self::Behind => accepted!("lacks the last writes of the primary"),
            Self::Unverified => accepted!("has copied a process of the primary that no node saw"),
            Self::StaleSyncFile => "persists nothing, and has loaded the outdated file of its last full sync",
            Self::NotConnected => "not connected to the primary",
            Self::NotAhead => "has no more than the primary",
            Self::StrayMaster => "a master itself: it receives nothing from the primary",
        };
        f.write_str(text)
    }
}
