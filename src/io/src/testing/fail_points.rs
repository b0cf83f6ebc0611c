//! Fail points: named places at which a test can abort a node, as a power cut would.
//!
//! At each fail point a test build (feature `stop-points`) reads the file that `CFGSERVER_STOP_FILE` names, and aborts
//! the process if the file contains the name of that point. So a test can arm a running node after it has become the
//! leader. In every other build a fail point does nothing.
//!
//! In every build, `SENTINEL SIMULATE-FAILURE` can make a node exit at two of these points.

use cfgserver_model::runtime_settings::SimulatedFailures;

/// Exit code of a process that simulates a failure, the same as Sentinel's.
const SIMULATED_STATUS: i32 = 99;

/// A step of a failover at which a test can crash the node. Variants are in execution order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FailPoint {
    /// Enough nodes see the primary down; the failover is not proposed yet.
    BeforeOpen,
    /// The failover and its candidate are committed.
    AfterOpen,
    /// The writes of the old primary are about to be paused.
    BeforePause,
    /// The writes of the old primary are paused.
    AfterPause,
    /// The order to step down is about to be sent to the old primary.
    BeforeStepDown,
    /// The old primary has stepped down.
    AfterStepDown,
    /// A coordinated failover has to be undone; that is not proposed yet.
    BeforeUndo,
    /// Undoing the failover is committed.
    AfterUndo,
    /// The order to resume as primary is about to be sent to the old primary.
    BeforeTakeBack,
    /// The old primary is primary again.
    AfterTakeBack,
    /// The order to promote is about to be sent.
    BeforePromote,
    /// The order to promote was sent and answered.
    AfterPromote,
    /// The candidate reports `role:master`; the switch is not proposed yet.
    BeforeComplete,
    /// The switch is committed.
    AfterComplete,
    /// The order to replicate from the new primary is about to be sent to a replica.
    BeforeFollow,
    /// The order to replicate from the new primary was sent and answered.
    AfterFollow,
    /// All replicas were reconfigured; the end of the failover is not proposed yet.
    BeforeEnd,
    /// The end of the failover is committed.
    AfterEnd,
}

impl FailPoint {
    /// The points that every failover passes, automatic or manual.
    pub const ALL: [Self; 9] = [
        Self::BeforeOpen,
        Self::AfterOpen,
        Self::BeforePromote,
        Self::AfterPromote,
        Self::BeforeComplete,
        Self::AfterComplete,
        Self::BeforeFollow,
        Self::AfterFollow,
        Self::BeforeEnd,
    ];

    /// The name in the file that arms this point.
    pub fn name(self) -> &'static str {
        match self {
            Self::BeforeOpen => "before-open",
            Self::AfterOpen => "after-open",
            Self::BeforePause => "before-pause",
            Self::AfterPause => "after-pause",
            Self::BeforeStepDown => "before-step-down",
            Self::AfterStepDown => "after-step-down",
            Self::BeforeUndo => "before-undo",
            Self::AfterUndo => "after-undo",
            Self::BeforeTakeBack => "before-take-back",
            Self::AfterTakeBack => "after-take-back",
            Self::BeforePromote => "before-promote",
            Self::AfterPromote => "after-promote",
            Self::BeforeComplete => "before-complete",
            Self::AfterComplete => "after-complete",
            Self::BeforeFollow => "before-follow",
            Self::AfterFollow => "after-follow",
            Self::BeforeEnd => "before-end",
            Self::AfterEnd => "after-end",
        }
    }
}

/// Exits the process if `SENTINEL SIMULATE-FAILURE` is set for this point.
pub fn exit_if_simulated(point: FailPoint, wanted: SimulatedFailures) {
    let ends = match point {
        FailPoint::AfterOpen => wanted.after_election,
        FailPoint::AfterPromote => wanted.after_promotion,
        _ => false,
    };
    if ends {
        tracing::warn!(target: "cfgserver::stop", point = point.name(), "ended by SENTINEL SIMULATE-FAILURE");
        std::process::exit(SIMULATED_STATUS);
    }
}

#[cfg(feature = "stop-points")]
fn is_armed(name: &str) -> bool {
    let armed = std::env::var_os("CFGSERVER_STOP_FILE").and_then(|path| std::fs::read_to_string(path).ok());
    armed.is_some_and(|armed| armed.trim() == name)
}

/// Blocks this thread for as long as the file names this place: a loop that the watchdog watches, or a wait
/// for the disk.
#[cfg(feature = "stop-points")]
pub(crate) fn block_while_armed(name: &str) {
    while is_armed(name) {
        std::thread::sleep(std::time::Duration::from_millis(100));
    }
}

/// Does nothing in this build.
#[cfg(not(feature = "stop-points"))]
#[inline]
pub(crate) fn block_while_armed(_name: &str) {}

/// Aborts the process if this point is armed.
#[cfg(feature = "stop-points")]
pub fn here(point: FailPoint) {
    if is_armed(point.name()) {
        tracing::info!(target: "cfgserver::stop", point = point.name(), "aborted at a fail point");
        std::process::abort();
    }
}

/// Does nothing in this build.
#[cfg(not(feature = "stop-points"))]
#[inline]
pub fn here(_point: FailPoint) {}
