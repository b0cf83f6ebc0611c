//! The reasons against a replica, and their words.

use std::fmt;
use std::sync::Arc;

use cfgserver_model::{Address, Quarantine, Sighting, Timestamp};

use crate::planner::candidates::hindrance::{Hindrance, TooLittleMemory};
use crate::planner::data::missing_keys::MissingKeys;

/// Why a replica cannot be promoted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Unfit {
    /// It belongs to another group, or its identity is unknown.
    Quarantined(Quarantine),
    /// It was a candidate and failed.
    Failed(Arc<str>),
    /// Not probed yet.
    Unseen,
    /// Seen Down.
    Down,
    /// It refuses the login of the nodes, or has too many clients.
    Locked,
    /// No connection to it.
    Disconnected,
    /// No acceptable reply lately.
    Silent,
    /// Its `replica-priority` is 0.
    PriorityZero,
    /// No INFO from it.
    NoInfo,
    InfoTooOld,
    /// It was restarted, and the new process is not recorded yet.
    Restarted,
    /// It was taken out of the group by plan.
    Detached,
    Loading,
    /// It is the primary, at another of its addresses.
    IsPrimary,
    /// It is a master, so its data may differ.
    Master,
    /// A full copy of the primary's data is in progress.
    Resyncing,
    /// It was never in sync with this group.
    NeverInSync,
    /// It cannot load the primary's data before its upgrade.
    TooOld(Arc<str>),
    /// It never received data.
    NothingReceived,
    /// It has no keys, and the group has.
    Empty,
    /// Its link to the primary was down long before the primary was.
    CutOffTooLong,
    /// Its process was restarted, and has not been in sync since.
    OldCopy,
    /// It persists nothing, and has loaded the outdated file of its last full sync.
    Leftover,
    /// It is promoted at `until`, unless `on` returns with more data. `None`: only by an operator.
    Waiting {
        on: Address,
        until: Option<Timestamp>,
        why: Arc<Unfit>,
    },
    /// It is a replica, and not connected to the primary, which lives.
    NotConnected,
    /// It is a master beside the primary.
    Astray,
    /// It has no more than the primary, which is back with old data.
    NothingMore,
    /// It has dropped keys.
    MissingKeys(MissingKeys),
    /// It would drop keys as the primary.
    TooLittleMemory(TooLittleMemory),
    /// It would refuse writes as the primary, or drop keys.
    Hindered(Hindrance),
    /// A copy in another region could not follow it.
    LeavesBehind {
        other: Address,
        why: Arc<str>,
    },
    /// More than one of these.
    Several(Arc<[Unfit]>),
    /// It stands in another region than the primary.
    Abroad {
        home: Arc<str>,
        its: Arc<str>,
    },
}

impl Unfit {
    /// Whether the replica has the data all the same.
    pub fn is_good_copy(&self) -> bool {
        match self {
            Self::TooLittleMemory(_) | Self::Hindered(_) | Self::LeavesBehind { .. } => true,
            Self::Several(all) => all.iter().all(Self::is_good_copy),
            _ => false,
        }
    }
}

/// What makes an operator's failover accept old data.
macro_rules! accepted {
    ($why:literal) => {
        concat!($why, " (SENTINEL FAILOVER name ALLOW-OLD-DATA accepts it)")
    };
}

impl fmt::Display for Unfit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = match self {
            Self::Quarantined(why) => return write!(f, "quarantined: {why}"),
            Self::Failed(why) => return write!(f, "failed as a candidate: {why}"),
            Self::TooOld(why) => return f.write_str(why),
            Self::MissingKeys(missing) => return write!(f, accepted!("{}"), missing),
            Self::Waiting { on, why, .. } => return write!(f, "{why}; waiting for {on}, which may have more"),
            Self::TooLittleMemory(why) => return why.fmt(f),
            Self::Hindered(why) => return why.fmt(f),
            Self::LeavesBehind { other, why } => {
                return write!(f, "{why}, which could not follow it: upgrade {other} first");
            }
            Self::Several(all) => {
                let all: Vec<String> = all.iter().map(ToString::to_string).collect();
                return f.write_str(&all.join(", and "));
            }
            Self::Abroad { home, its } => {
                return write!(
                    f,
                    "stands in region {its}, and the primary stays in {home} (failover-region)"
                );
            }
            Self::Unseen => "not seen yet",
            Self::Down => "down",
            Self::Locked => Sighting::LOCKED,
            Self::Disconnected => "disconnected",
            Self::Silent => "no acceptable reply for 5 s",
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
            Self::CutOffTooLong => accepted!("cut off from the primary for too long: its data is old"),
            Self::OldCopy => accepted!("restarted and not in sync since: its data may be old"),
            Self::Leftover => "persists nothing, and has loaded the outdated file of its last full sync",
            Self::NotConnected => "not connected to the primary",
            Self::NothingMore => "has no more than the primary",
            Self::Astray => "a master itself: it receives nothing from the primary",
        };
        f.write_str(text)
    }
}
