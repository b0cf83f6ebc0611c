//! Run-time settings of a single node. They are not persisted or replicated.

use std::collections::BTreeMap;

use crate::DurationMs;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RuntimeSettings {
    /// The log level, under Sentinel's names.
    pub log: SentinelLogLevel,
    pub simulated: SimulatedFailures,
    /// Periods configured at startup; the others have Sentinel's defaults.
    configured: BTreeMap<DebugPeriod, DurationMs>,
    /// Periods changed at run time.
    changed: BTreeMap<DebugPeriod, DurationMs>,
}

/// A change to one run-time setting.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RuntimeSetting {
    /// `SENTINEL CONFIG SET loglevel`
    Log(SentinelLogLevel),
    /// `SENTINEL SIMULATE-FAILURE`
    Simulate(SimulatedFailures),
    /// `SENTINEL DEBUG`: sets a period, in milliseconds.
    Period(DebugPeriod, DurationMs),
}

impl std::fmt::Display for RuntimeSetting {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Log(level) => write!(f, "loglevel {}", level.as_str()),
            Self::Simulate(failures) => write!(f, "simulate-failure flags {}", failures.flags()),
            Self::Period(period, ms) => write!(f, "{} {ms}", period.name()),
        }
    }
}

/// The `SENTINEL SIMULATE-FAILURE` flags: the points of a failover at which this node exits.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SimulatedFailures {
    /// Exit once a failover and its candidate are committed.
    pub after_election: bool,
    /// Exit once the candidate has acknowledged its promotion.
    pub after_promotion: bool,
}

impl SimulatedFailures {
    /// Returns the bit mask shown in INFO.
    pub fn flags(self) -> u8 {
        u8::from(self.after_election) | u8::from(self.after_promotion) << 1
    }
}

named_enum! {
    /// A log level as Sentinel names it.
    #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
    pub enum SentinelLogLevel {
        /// Also logs the reasons for decisions.
        Debug = "debug",
        Verbose = "verbose",
        /// Logs important events. Same as `verbose` in cfgserver.
        #[default]
        Notice = "notice",
        /// Logs only errors and conditions that can lead to them.
        Warning = "warning",
        Nothing = "nothing",
    }

    /// Returns Sentinel's name for the level.
    pub fn as_str;
}

impl SentinelLogLevel {
    pub fn parse(text: &[u8]) -> Option<Self> {
        Self::ALL.into_iter().find(|word| word.as_str().as_bytes().eq_ignore_ascii_case(text))
    }
}

named_enum! {
    /// A timing parameter of `SENTINEL DEBUG`, in Sentinel's order.
    #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
    pub enum DebugPeriod {
        /// Interval between INFO requests in normal operation.
        Info = "INFO-PERIOD",
        /// Maximum interval between two PINGs.
        Ping = "PING-PERIOD",
        /// No effect: the nodes of a cluster do not poll each other.
        Ask = "ASK-PERIOD",
        /// Sentinel's hello interval. cfgserver sends no hellos, but forgets a foreign Sentinel
        /// after thirty such periods.
        Publish = "PUBLISH-PERIOD",
        /// Default `down-after-milliseconds` for groups monitored from now on.
        DownAfter = "DEFAULT-DOWN-AFTER",
        /// Default `failover-timeout` for groups monitored from now on.
        FailoverTimeout = "DEFAULT-FAILOVER-TIMEOUT",
        /// Minimum pause of this node that counts as a stall.
        TiltTrigger = "TILT-TRIGGER",
        /// Stored but unused: a stall is subtracted from observed silences instead of suspending
        /// failure detection.
        Tilt = "TILT-PERIOD",
        /// Stored but unused.
        ReplicaReconf = "SLAVE-RECONF-TIMEOUT",
        /// Stored but unused: links reconnect immediately.
        LinkReconnect = "MIN-LINK-RECONNECT-PERIOD",
        /// Stored but unused: there is no election per failover.
        Election = "ELECTION-TIMEOUT",
        /// How long a script may run.
        ScriptRuntime = "SCRIPT-MAX-RUNTIME",
        /// Delay before a failed script is retried.
        ScriptRetry = "SCRIPT-RETRY-DELAY",
    }

    pub fn name;
}

impl DebugPeriod {
    /// Looks up a period by name, ignoring case.
    pub fn parse(name: &[u8]) -> Option<Self> {
        Self::ALL.into_iter().find(|period| period.name().as_bytes().eq_ignore_ascii_case(name))
    }

    fn default_ms(self) -> DurationMs {
        match self {
            Self::Ping | Self::Ask => 1_000,
            Self::Publish | Self::TiltTrigger => 2_000,
            Self::Info | Self::ReplicaReconf | Self::Election => 10_000,
            Self::LinkReconnect => 15_000,
            Self::DownAfter | Self::Tilt | Self::ScriptRetry => 30_000,
            Self::ScriptRuntime => 60_000,
            Self::FailoverTimeout => 180_000,
        }
    }
}

impl RuntimeSettings {
    /// Records a period configured at startup, overriding Sentinel's default.
    #[must_use]
    pub fn with_configured_period(mut self, period: DebugPeriod, ms: DurationMs) -> Self {
        self.configured.insert(period, ms);
        self
    }

    /// Returns the effective value of a period, in milliseconds.
    pub fn period_ms(&self, period: DebugPeriod) -> DurationMs {
        let started = || self.configured.get(&period).copied();
        self.changed_ms(period).or_else(started).unwrap_or(period.default_ms())
    }

    /// Returns the value to which a period was set at run time, if any.
    pub fn changed_ms(&self, period: DebugPeriod) -> Option<DurationMs> {
        self.changed.get(&period).copied()
    }

    /// Applies one setting change.
    pub fn set(&mut self, setting: RuntimeSetting) {
        match setting {
            RuntimeSetting::Log(word) => self.log = word,
            RuntimeSetting::Simulate(simulated) => self.simulated = simulated,
            RuntimeSetting::Period(period, ms) => {
                self.changed.insert(period, ms);
            }
        }
    }
}
