//! What clients do to the number of keys.

/// All keys of an expiring workload are gone after this long.
const TTL_MS: u64 = 5_000;
/// Jobs that a producer adds at once.
const BATCH: u64 = 400;

/// The keys of a data set.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Keys {
    pub(crate) lasting: u64,
    pub(crate) volatile: u64,
}

impl Keys {
    pub(crate) fn count(self) -> u64 {
        self.lasting + self.volatile
    }

    /// The keys that are left after `ms` without writes.
    pub(super) fn aged(self, ms: u64) -> Self {
        let volatile = self.volatile * TTL_MS.saturating_sub(ms) / TTL_MS;
        Self { volatile, ..self }
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Workload {
    /// The same few keys are overwritten.
    #[default]
    Steady,
    Growing,
    /// Jobs come in batches, and workers drain them.
    Queue,
    /// Workers keep up: there is one key, or none.
    IdleQueue,
    /// Workers take each job before any `INFO` can show it.
    EmptyQueue,
    /// Rate limits and locks: every key expires within seconds.
    Expiring,
}

impl Workload {
    /// The keys after a write. Its size is random, and selects what it does.
    pub(super) fn apply(self, keys: Keys, bytes: u64) -> Keys {
        let Keys { lasting, volatile } = keys;
        let (lasting, volatile) = match self {
            Self::Steady => (lasting.max(1), volatile),
            Self::Growing => (lasting + 1 + bytes / 50, volatile),
            Self::Queue if bytes.is_multiple_of(16) => (lasting + BATCH, volatile),
            Self::Queue => (lasting * 2 / 3, volatile),
            Self::IdleQueue => (u64::from(lasting == 0 && bytes.is_multiple_of(4)), volatile),
            Self::EmptyQueue => (0, volatile),
            Self::Expiring => (0, volatile + 20),
        };
        Keys { lasting, volatile }
    }
}
