//! Settings of one running node, which are forgotten with its process.

use std::collections::BTreeMap;

use crate::Age;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RuntimeSettings {
    /// How much is logged, in Sentinel's words.
    pub log: LogWord,
    pub simulated: Simulated,
    /// Periods that were configured when the node started; others are Sentinel's.
    configured: BTreeMap<Period, Age>,
    /// Periods that were set since.
    changed: BTreeMap<Period, Age>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RuntimeSetting {
    /// `SENTINEL CONFIG SET loglevel`
    Log(LogWord),
    /// `SENTINEL SIMULATE-FAILURE`
    Simulate(Simulated),
    /// `SENTINEL DEBUG`: so many milliseconds.
    Period(Period, Age),
}

/// The places at which this node is to end, once it comes there.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Simulated {
    /// When a failover and its candidate are committed.
    pub after_election: bool,
    /// When the candidate has confirmed the order to become master.
    pub after_promotion: bool,
}

impl Simulated {
    /// As INFO shows it.
    pub fn flags(self) -> u8 {
        u8::from(self.after_election) | u8::from(self.after_promotion) << 1
    }
}

named_enum! {
    /// How much is logged.
    #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
    pub enum LogWord {
        /// And why.
        Debug = "debug",
        Verbose = "verbose",
        /// What happened: we know no level between this and verbose.
        #[default]
        Notice = "notice",
        /// What may become bad.
        Warning = "warning",
        Nothing = "nothing",
    }

    /// As Sentinel writes it.
    pub fn as_str;
}

impl LogWord {
    pub fn parse(text: &[u8]) -> Option<Self> {
        Self::ALL
            .into_iter()
            .find(|word| word.as_str().as_bytes().eq_ignore_ascii_case(text))
    }
}

named_enum! {
    /// In Sentinel's order.
    #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
    pub enum Period {
        /// Of INFO while nothing is going on.
        Info = "INFO-PERIOD",
        /// The longest between two PING.
        Ping = "PING-PERIOD",
        /// Without effect: nodes of a cluster do not poll each other.
        Ask = "ASK-PERIOD",
        /// Kept for hellos, which are not sent here; a foreign Sentinel is forgotten after thirty of them.
        Publish = "PUBLISH-PERIOD",
        /// down-after-milliseconds of a group that is monitored from now on.
        DownAfter = "DEFAULT-DOWN-AFTER",
        /// failover-timeout of a group that is monitored from now on.
        FailoverTimeout = "DEFAULT-FAILOVER-TIMEOUT",
        /// A pause of this node from which on it is a stall.
        TiltTrigger = "TILT-TRIGGER",
        /// Kept: a stall is subtracted, and not followed by blindness.
        Tilt = "TILT-PERIOD",
        /// Kept.
        ReplicaReconf = "SLAVE-RECONF-TIMEOUT",
        /// Kept: a link is made again at once.
        LinkReconnect = "MIN-LINK-RECONNECT-PERIOD",
        /// Kept: there is no election per failover.
        Election = "ELECTION-TIMEOUT",
        /// How long a script may run.
        ScriptRuntime = "SCRIPT-MAX-RUNTIME",
        /// How long a script that failed waits for its next try.
        ScriptRetry = "SCRIPT-RETRY-DELAY",
    }

    pub fn name;
}

impl Period {
    /// The period of that name, in any case.
    pub fn parse(name: &[u8]) -> Option<Self> {
        Self::ALL
            .into_iter()
            .find(|period| period.name().as_bytes().eq_ignore_ascii_case(name))
    }

    fn default_ms(self) -> Age {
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
    /// Has it that the node was started with another period than Sentinel's.
    #[must_use]
    pub fn configured(mut self, period: Period, ms: Age) -> Self {
        self.configured.insert(period, ms);
        self
    }

    /// How a period stands, in milliseconds.
    pub fn period_ms(&self, period: Period) -> Age {
        let started = || self.configured.get(&period).copied();
        self.changed_ms(period).or_else(started).unwrap_or(period.default_ms())
    }

    /// What a period was set to since the start, if it was.
    pub fn changed_ms(&self, period: Period) -> Option<Age> {
        self.changed.get(&period).copied()
    }

    /// Changes one.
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
