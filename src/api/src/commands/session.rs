//! Per-connection state for command handling: protocol, names, subscriptions and sent addresses.
//!
//! The socket and the queue of pending events belong to the server.

use std::collections::BTreeSet;

use bytes::Bytes;
use cfgserver_model::resp::{Protocol, Reply, Request, RequestLimits};
use cfgserver_model::{Group, GroupId, GroupName, Instant};
use cfgserver_protocol::MissedSwitch;
use cfgserver_state::State;
use cfgserver_state::sentinel::{RenderedEvent, SWITCH_CHANNEL};

use crate::commands::access::Access;
use crate::commands::awaited::is_legacy_proxy;
use crate::commands::client::tracking::Tracking;
use crate::commands::last_lookup::LastLookup;
use crate::commands::legacy_proxy::LegacyProxyTracker;
use crate::commands::pubsub::covers;
use crate::commands::sent_addresses::{SentAddresses, SwitchFilter};
use crate::commands::spec::Spec;
use crate::view::{ListenerMode, View};

/// Maximum subscriptions per connection. Only about forty channels exist, so exceeding this is a
/// client bug.
const SUBSCRIPTIONS_MAX: usize = 4096;
/// Maximum total size of a connection's channel names and patterns, in bytes.
const SUBSCRIPTION_BYTES_MAX: usize = 1 << 18;

/// The state of one client connection.
#[derive(Debug, Default)]
pub struct Session {
    listener_mode: ListenerMode,
    pub(super) id: u64,
    peer: String,
    local: String,
    pub(super) access: Access,
    connected: Instant,
    active: Instant,
    pub(super) protocol: Protocol,
    pub(super) name: String,
    pub(super) library_name: String,
    pub(super) library_version: String,
    last_request: &'static str,
    /// Command table entry of the last request.
    last_row: Option<&'static Spec>,
    /// The CLIENT LIST line may have changed in fields other than the idle time and last command.
    relisted: bool,
    pub(super) answers: ReplyMode,
    /// CLIENT TRACKING, while it is on.
    pub(super) tracking: Option<Tracking>,
    pub(super) no_evict: bool,
    /// The connection now belongs to another node.
    is_peer: bool,
    channels: BTreeSet<Bytes>,
    patterns: BTreeSet<Bytes>,
    pub(super) sent_addresses: SentAddresses,
    /// The last report on the Sentinel-aware proxy on this connection.
    pub(super) legacy_proxy: LegacyProxyTracker,
    pub(super) last_lookup: LastLookup,
    /// The client is the Sentinel-aware proxy that parses INFO by position.
    reads_by_position: bool,
    /// The client is a proxy's agent, as inferred from its requests.
    pub(super) is_agent: bool,
}

/// The CLIENT REPLY mode.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum ReplyMode {
    #[default]
    On,
    Off,
    /// On, but the next request's reply is suppressed.
    SkipNext,
    /// On, but the current request's reply is suppressed.
    Skip,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SubscriptionKind {
    Channel,
    Pattern,
}

/// Error: the connection has reached its subscription limit.
#[derive(Debug)]
pub(super) struct TooManySubscriptions;

impl Session {
    /// Creates the session of a newly accepted connection. `peer` and `local` are `ip:port`.
    pub fn new(listener_mode: ListenerMode, id: u64, peer: String, local: String, now: Instant) -> Self {
        Self {
            listener_mode,
            id,
            access: Access::new(listener_mode, &peer, &local),
            peer,
            local,
            connected: now,
            active: now,
            last_request: "NULL",
            sent_addresses: SentAddresses::empty(listener_mode),
            ..Self::default()
        }
    }

    /// Returns the connection id, as in CLIENT ID.
    pub fn id(&self) -> u64 {
        self.id
    }

    /// Returns how much memory the client has made its session take. Tracking one address per group is not counted,
    /// because every Sentinel-aware proxy needs that.
    pub fn held_bytes(&self, state: &State) -> usize {
        /// A typical name, and its entry.
        const TRACKED_NAME_BYTES: usize = 256;
        let (operator, reason) = self.access.operator();
        let names = self.name.len() + self.library_name.len() + self.library_version.len();
        let prefixes = self.tracking.iter().flat_map(Tracking::prefixes);
        let words = RequestLimits::cost_of(self.channels.iter().chain(&self.patterns).chain(prefixes));
        let unknown_groups = self.sent_addresses.name_count().saturating_sub(state.group_count());
        // The names count twice because the session's CLIENT LIST line repeats them.
        2 * names + operator.len() + reason.len() + words + unknown_groups * TRACKED_NAME_BYTES
    }

    /// Returns the client's address as `ip:port`.
    pub fn peer(&self) -> &str {
        &self.peer
    }

    /// The address of this node that the client has connected to.
    pub(super) fn local(&self) -> &str {
        &self.local
    }

    /// Returns the mode of the listener that accepted the connection.
    pub fn listener_mode(&self) -> ListenerMode {
        self.listener_mode
    }

    /// The protocol of replies and messages.
    pub fn protocol(&self) -> Protocol {
        self.protocol
    }

    pub fn subscribed(&self) -> bool {
        self.subscriptions() > 0
    }

    /// Returns the number of subscribed channels and patterns.
    pub fn subscriptions(&self) -> usize {
        self.channels.len() + self.patterns.len()
    }

    pub fn channels(&self) -> &BTreeSet<Bytes> {
        &self.channels
    }

    pub fn patterns(&self) -> &BTreeSet<Bytes> {
        &self.patterns
    }

    /// Returns the Pub/Sub frames of an event for this connection; `None` if the event is
    /// irrelevant to it or stale.
    ///
    /// Events must be delivered in revision order, and before any request is dispatched with a view
    /// that includes their revision.
    pub fn deliver(&mut self, event: &RenderedEvent, view: &View<'_>) -> Option<Reply> {
        let heard = self.hear(event, view);
        match (heard, self.hear_of_name(event, view)) {
            (Some(event), Some(switch)) => Some(Reply::Many(vec![event, switch])),
            (event, switch) => event.or(switch),
        }
    }

    fn hear(&mut self, event: &RenderedEvent, view: &View<'_>) -> Option<Reply> {
        if !self.hears(event.channel) {
            return None;
        }
        if let Some((_, to)) = &event.switch
            && !self.sent_addresses.concerns(self.filter(), event.switched_name(), to)
        {
            return None;
        }
        let event = self.sent_addresses.admit(&view.state, event)?;
        if self.sent_addresses.keeps_name(&event) {
            return None;
        }
        self.frames(&event)
    }

    /// Synthesizes a `+switch-master` when a name is monitored again at a different address than
    /// this connection has. No other event would invalidate the old address.
    fn hear_of_name(&mut self, event: &RenderedEvent, view: &View<'_>) -> Option<Reply> {
        let (name, to) = event.monitored.as_ref()?;
        if !self.hears(SWITCH_CHANNEL) || !self.sent_addresses.notifies_on_monitor(self.filter(), name, to) {
            return None;
        }
        // Pass the new address as the old one too: `admit` substitutes the address that this client was sent, if any.
        // Proxies that keep a list of groups ignore the old address.
        let switch = RenderedEvent::switch(event.group?, name, event.revision, to.clone(), to.clone());
        let switch = self.sent_addresses.admit(&view.state, &switch)?;
        self.frames(&switch)
    }

    /// Returns `+switch-master` frames for each group whose primary changed since its address was
    /// sent on this connection.
    ///
    /// Subscribe commands call this themselves; the server needs it only when it may have missed
    /// events. Returns `None` until the node has caught up.
    pub fn catch_up(&mut self, view: &View<'_>) -> Option<Reply> {
        if !view.node.ready || !self.hears(SWITCH_CHANNEL) {
            return None;
        }
        let switches = self.sent_addresses.missed_switches(&view.state, self.filter());
        let frames: Vec<_> = switches.iter().filter_map(|event| self.frames(event)).collect();
        if frames.is_empty() { None } else { Some(Reply::Many(frames)) }
    }

    /// Whether this subscriber waits for a `+switch-master` that the node has missed, and so must try another node. A client that
    /// connected after the node noticed has not got the old address from it, and would only reconnect in a loop.
    pub fn has_missed_switch(&self, view: &View<'_>) -> bool {
        let is_missed = |(id, missed): (&GroupId, &MissedSwitch)| {
            let group = view.state.group(*id).filter(|group| group.primary == missed.from);
            group.filter(|_| self.connected <= missed.noticed_at).is_some_and(|group| {
                let primary = group.primary_endpoint(view.naming(self.listener_mode));
                self.sent_addresses.concerns(self.filter(), group.name.as_str(), &primary)
            })
        };
        view.node.missed_switches.iter().any(is_missed) && self.hears(SWITCH_CHANNEL)
    }

    /// Inspects a request and its pipelined successor; call this before dispatching. The pair
    /// identifies the Sentinel-aware proxy that disconnects on any group it cannot parse.
    pub fn look_ahead(&mut self, request: &Request, next: Option<&Request>) {
        self.reads_by_position |= is_legacy_proxy(request, next);
    }

    /// Whether the client is the Sentinel-aware proxy that parses INFO by position.
    pub(super) fn reads_by_position(&self) -> bool {
        self.reads_by_position
    }

    /// Whether the connection can receive no event other than `+switch-master`.
    pub fn receives_only_switches(&self) -> bool {
        let switches = SWITCH_CHANNEL.as_bytes();
        let other = self.channels.iter().chain(&self.patterns).any(|name| name != switches);
        self.listener_mode == ListenerMode::LegacyProxy || !other
    }

    /// Returns two looked-up groups that a Sentinel-aware proxy cannot distinguish, because the
    /// first name is a prefix of the second. Reported once, after the proxy subscribes.
    pub fn take_prefix_collision(&mut self) -> Option<(GroupName, GroupName)> {
        if !self.subscribes_as_legacy_proxy() {
            return None;
        }
        self.sent_addresses.take_prefix_collision()
    }

    /// Returns this connection's CLIENT LIST line, including the line feed.
    pub fn list_line(&self, now: Instant) -> String {
        let seconds = |then: Instant| now.since(then) / 1000;
        format!(
            "id={} addr={} laddr={} fd=-1 name={} age={} idle={} flags={} db=0 sub={} psub={} ssub=0 multi=-1 qbuf=0 \
             qbuf-free=0 argv-mem=0 multi-mem=0 rbs=0 rbp=0 obl=0 oll=0 omem=0 tot-mem=0 events=r cmd={} user={} \
             redir={} resp={} lib-name={} lib-ver={}\n",
            self.id,
            self.peer,
            self.local,
            self.name,
            seconds(self.connected),
            seconds(self.active),
            self.list_flags(),
            self.channels.len(),
            self.patterns.len(),
            self.last_request,
            // Nodes log in with the cluster secret. Redis lists a connection without a user like this.
            if self.is_peer { "(superuser)" } else { self.user_name() },
            self.tracking.as_ref().map_or(-1, Tracking::redirection),
            self.protocol.version(),
            self.library_name,
            self.library_version,
        )
    }

    /// Returns the time and command name of the last request.
    pub fn last_request(&self) -> (Instant, &'static str) {
        (self.active, self.last_request)
    }

    pub(super) fn last_row(&self) -> Option<&'static Spec> {
        self.last_row
    }

    /// Returns and clears the flag that the CLIENT LIST line may have changed, other than in idle
    /// time and last command.
    pub fn take_list_line_changed(&mut self) -> bool {
        std::mem::take(&mut self.relisted)
    }

    fn list_flags(&self) -> String {
        let flags =
            [(self.is_peer, 'S'), (self.subscribed(), 'P'), (self.tracking.is_some(), 't'), (self.no_evict, 'e')];
        let set: String = flags.iter().filter(|(set, _)| *set).map(|(_, flag)| *flag).collect();
        if set.is_empty() { "N".to_owned() } else { set }
    }

    /// Marks the connection as belonging to another node.
    pub fn mark_as_peer(&mut self) {
        self.is_peer = true;
    }

    /// Starts the next request. Returns whether it gets a reply under the CLIENT REPLY mode set
    /// before it.
    pub(super) fn begin_request(&mut self) -> bool {
        self.access.forget_reason();
        self.answers = match self.answers {
            ReplyMode::SkipNext => ReplyMode::Skip,
            ReplyMode::Skip => ReplyMode::On,
            other => other,
        };
        self.replies_enabled()
    }

    /// Prepares for dispatching the last request again, so that a reply which the client has asked to skip is still skipped.
    pub fn repeat_request(&mut self) {
        if self.answers == ReplyMode::Skip {
            self.answers = ReplyMode::SkipNext;
        }
    }

    /// Whether replies are currently enabled.
    pub(super) fn replies_enabled(&self) -> bool {
        self.answers == ReplyMode::On
    }

    pub(super) fn note(&mut self, request: &'static Spec, now: Instant) {
        self.last_request = request.name;
        self.last_row = Some(request);
        self.active = now;
        self.relisted |= !request.keeps_list_line;
        if let Some(tracking) = &mut self.tracking
            && !request.keeps_caching
        {
            tracking.clear_caching();
        }
    }

    /// Restores the state of a new connection, for RESET.
    pub(super) fn reset(&mut self) {
        self.access = Access::new(self.listener_mode, &self.peer, &self.local);
        self.protocol = Protocol::Resp2;
        self.name.clear();
        self.answers = ReplyMode::On;
        self.tracking = None;
        self.no_evict = false;
        self.channels.clear();
        self.patterns.clear();
        self.sent_addresses = SentAddresses::empty(self.listener_mode);
        self.legacy_proxy = LegacyProxyTracker::default();
        self.last_lookup = LastLookup::default();
        self.reads_by_position = false;
        self.is_agent = false;
    }

    /// Records that the client looked up a group and is sent its primary.
    pub(super) fn record_lookup(&mut self, view: &View<'_>, group: &Group) {
        self.sent_addresses.record_lookup(&view.state, group);
        self.last_lookup.note(&group.name, view.state.revision(), view.now);
    }

    /// Adds a subscription. Idempotent.
    pub(super) fn subscribe(&mut self, kind: SubscriptionKind, name: &Bytes) -> Result<(), TooManySubscriptions> {
        if self.names(kind).contains(name) {
            return Ok(());
        }
        let bytes: usize = self.channels.iter().chain(&self.patterns).map(Bytes::len).sum();
        if self.subscriptions() >= SUBSCRIPTIONS_MAX || bytes + name.len() > SUBSCRIPTION_BYTES_MAX {
            return Err(TooManySubscriptions);
        }
        // Copy the name: a slice would keep the whole read buffer alive.
        self.names_mut(kind).insert(Bytes::copy_from_slice(name));
        self.sent_addresses.subscriptions_changed();
        Ok(())
    }

    /// Removes a subscription. Idempotent.
    pub(super) fn unsubscribe(&mut self, kind: SubscriptionKind, name: &Bytes) {
        if self.names_mut(kind).remove(name) {
            self.sent_addresses.subscriptions_changed();
        }
    }

    /// The subscriptions of one kind.
    pub(super) fn names(&self, kind: SubscriptionKind) -> &BTreeSet<Bytes> {
        match kind {
            SubscriptionKind::Channel => &self.channels,
            SubscriptionKind::Pattern => &self.patterns,
        }
    }

    fn names_mut(&mut self, kind: SubscriptionKind) -> &mut BTreeSet<Bytes> {
        match kind {
            SubscriptionKind::Channel => &mut self.channels,
            SubscriptionKind::Pattern => &mut self.patterns,
        }
    }

    fn hears(&self, channel: &str) -> bool {
        if self.listener_mode == ListenerMode::LegacyProxy && channel != SWITCH_CHANNEL {
            return false;
        }
        self.channels.contains(channel.as_bytes()) || self.patterns.iter().any(|pattern| covers(pattern, channel))
    }

    /// Returns the switch filter for this connection. Sentinel-aware proxies disconnect on an
    /// unexpected message, so they get only the groups they know.
    fn filter(&self) -> SwitchFilter {
        match self.listener_mode {
            ListenerMode::Default if self.subscribes_as_legacy_proxy() => SwitchFilter::BySignature,
            ListenerMode::Default | ListenerMode::StrictSentinel | ListenerMode::Outside => SwitchFilter::Nothing,
            ListenerMode::LegacyProxy => SwitchFilter::Always,
        }
    }

    /// Whether the subscriptions match a Sentinel-aware proxy: only the pattern `+switch-master`.
    pub(super) fn subscribes_as_legacy_proxy(&self) -> bool {
        self.subscriptions() == 1 && self.patterns.contains(SWITCH_CHANNEL.as_bytes())
    }

    /// Builds one frame per matching subscription.
    fn frames(&self, event: &RenderedEvent) -> Option<Reply> {
        let channel = event.channel.as_bytes();
        // Share the bytes instead of copying them: an event may go to thousands of subscribers.
        let bulk = |text: &'static str| Reply::Bulk(Bytes::from_static(text.as_bytes()));
        let mut frames = Vec::new();
        if self.channels.contains(channel) {
            frames.push(Reply::Push(vec![bulk("message"), bulk(event.channel), Reply::Bulk(event.payload.clone())]));
        }
        for pattern in self.patterns.iter().filter(|pattern| covers(pattern, event.channel)) {
            frames.push(Reply::Push(vec![
                bulk("pmessage"),
                Reply::Bulk(pattern.clone()),
                bulk(event.channel),
                Reply::Bulk(event.payload.clone()),
            ]));
        }
        match frames.len() {
            0 => None,
            1 => frames.pop(),
            _ => Some(Reply::Many(frames)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn session() -> Session {
        Session::new(ListenerMode::Default, 1, String::new(), String::new(), Instant(0))
    }

    #[test]
    fn the_number_of_subscriptions_is_bounded_and_repeating_one_is_free() {
        let mut session = session();
        for number in 0..SUBSCRIPTIONS_MAX {
            session.subscribe(SubscriptionKind::Channel, &Bytes::from(number.to_string())).unwrap();
        }
        assert!(session.subscribe(SubscriptionKind::Pattern, &Bytes::from("one-more")).is_err());
        session.subscribe(SubscriptionKind::Channel, &Bytes::from("0")).unwrap();
        assert_eq!(session.subscriptions(), SUBSCRIPTIONS_MAX);
    }

    #[test]
    fn the_bytes_of_subscriptions_are_bounded() {
        let mut session = session();
        session.subscribe(SubscriptionKind::Pattern, &Bytes::from(vec![b'a'; SUBSCRIPTION_BYTES_MAX])).unwrap();
        assert!(session.subscribe(SubscriptionKind::Channel, &Bytes::from("b")).is_err());
    }

    #[test]
    fn subscriptions_and_lookups_of_unknown_groups_count_as_held_memory() {
        let (mut session, state) = (Session::default(), State::default());
        session.channels.insert(Bytes::from(vec![b'a'; 1_000]));
        let subscribed = session.held_bytes(&state);
        session.sent_addresses.record_failed_lookup(&state, &[b'g'; 200]);
        assert!(subscribed >= 1_000 && session.held_bytes(&state) >= subscribed + 200);
    }
}
