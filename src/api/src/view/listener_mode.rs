//! Compatibility modes of a listener.

/// The compatibility mode of a connection, set by the listener that accepted it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ListenerMode {
    /// Sentinel behavior, except that connections recognized as Sentinel-aware proxies do not get
    /// the messages that break them, and INFO has the layout that they parse by position.
    #[default]
    Default,
    /// Exact Sentinel behavior: every subscriber gets every event, and INFO has Sentinel's field
    /// order.
    StrictSentinel,
    /// Every client is treated as a Sentinel-aware proxy and is read-only.
    LegacyProxy,
    /// Like `StrictSentinel` with outside addresses. Every client is read-only, and none is local.
    Outside,
}

impl ListenerMode {
    /// Whether the port also serves other nodes and operators.
    pub fn is_ordinary(self) -> bool {
        matches!(self, Self::Default | Self::StrictSentinel)
    }
}
