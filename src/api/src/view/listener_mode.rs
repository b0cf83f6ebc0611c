//! How a listener treats its clients.

/// How a connection is served. The listener that accepted it decides.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ListenerMode {
    /// Clients are served as by Sentinel. Connections that behave like the old proxies do not get the messages that break
    /// those proxies, and INFO has the layout that they read by position.
    #[default]
    Default,
    /// As plain Sentinel: every subscriber gets every event, and INFO has Sentinel's own order.
    StrictSentinel,
    /// Every client is served as an old proxy, and cannot change anything.
    LegacyProxy,
}
