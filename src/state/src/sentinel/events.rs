//! Renders events for Pub/Sub subscribers. All channel names and payload formats are defined here.

use std::collections::BTreeSet;
use std::fmt;

use bytes::Bytes;
use cfgserver_model::text::format_loss;
use cfgserver_model::{Address, AnnounceMode, Endpoint, Event, EventKind, GroupId, GroupName, InstanceRef, Revision};

use crate::State;

/// The channel that announces a group's new primary address.
pub const SWITCH_CHANNEL: &str = "+switch-master";

/// The channel that announces a pool's new version.
pub const TOPOLOGY_CHANNEL: &str = "+topology";

/// The channel that announces a change of a pool's read replicas.
pub const READS_CHANNEL: &str = "+reads";

/// Whether the channel exists only in cfgserver. Clients that subscribe to all channels expect only
/// Sentinel's.
pub fn is_extension_channel(channel: &str) -> bool {
    channel == TOPOLOGY_CHANNEL || channel == READS_CHANNEL
}

/// Longest payload, in bytes. Sentinel's own limit.
const PAYLOAD_BYTES_MAX: usize = 1023;

/// The level at which Sentinel logs an event. Scripts run for warnings only.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EventLevel {
    Verbose,
    Notice,
    Warning,
}

/// An event, rendered once for all subscribers of a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RenderedEvent {
    /// Revision of the replicated state that caused it; `None` for this node's own sightings.
    pub revision: Option<Revision>,
    /// The group that the event concerns.
    pub group: Option<GroupId>,
    /// For `+switch-master`: the old and the new primary.
    pub switch: Option<(Endpoint, Endpoint)>,
    /// For `+monitor`: the group's name and its primary.
    pub monitored: Option<(GroupName, Endpoint)>,
    /// The event's log level.
    pub level: EventLevel,
    pub channel: &'static str,
    pub payload: Bytes,
}

impl RenderedEvent {
    /// Creates a `+switch-master` event from the old address `from` to `to`.
    pub fn switch(group: GroupId, name: &GroupName, revision: Option<Revision>, from: Endpoint, to: Endpoint) -> Self {
        Self {
            revision,
            group: Some(group),
            channel: SWITCH_CHANNEL,
            payload: Bytes::from(switch_payload(name, &from, &to)),
            switch: Some((from, to)),
            monitored: None,
            level: EventLevel::Warning,
        }
    }

    /// Returns a copy of a `+switch-master` event with this name and these addresses. Other events
    /// are copied unchanged.
    pub fn with_switch(&self, name: &GroupName, from: Endpoint, to: Endpoint) -> Self {
        let mut event = self.clone();
        if event.switch.is_some() {
            event.payload = Bytes::from(switch_payload(name, &from, &to));
            event.switch = Some((from, to));
        }
        event
    }

    /// Whether the event gives clients a group's primary address (`+switch-master` or `+monitor`).
    pub fn announces_primary(&self) -> bool {
        self.switch.is_some() || self.monitored.is_some()
    }

    /// Returns the group name of a `+switch-master` event; empty for other events.
    pub fn switched_name(&self) -> &str {
        if self.switch.is_none() {
            return "";
        }
        let name = self.payload.split(|byte| *byte == b' ').next().unwrap_or_default();
        std::str::from_utf8(name).unwrap_or_default()
    }
}

/// The states before and after some events, for looking up host names. An instance that was removed
/// or moved is in one of them.
#[derive(Clone, Copy, Debug)]
pub struct StateTransition<'a> {
    pub before: &'a State,
    pub after: &'a State,
}

/// Looks up the address or host name under which an instance is published.
struct EndpointLookup<'a> {
    around: Option<StateTransition<'a>>,
    group: Option<GroupId>,
    is_outside: bool,
}

impl EndpointLookup<'_> {
    /// Returns the outside host and port of a node, if they are to be published.
    fn of_node(&self, my_id: &impl ToString) -> Option<(String, String)> {
        let state = self.around.filter(|_| self.is_outside)?.after;
        let my_id = my_id.to_string();
        let (id, _) = state.nodes().iter().find(|(_, node)| *node.my_id.0 == my_id)?;
        state.header().shared.outside_address(*id)
    }

    fn of(&self, address: Address) -> Endpoint {
        self.by(address, |around| [around.after, around.before])
    }

    /// Returns the endpoint of a former primary. Another member may have taken its address in the
    /// same entry.
    fn former(&self, address: Address) -> Endpoint {
        self.by(address, |around| [around.before, around.after])
    }

    /// Returns the endpoint with the host name from the first of `states` that has one.
    fn by(&self, address: Address, states: fn(StateTransition<'_>) -> [&State; 2]) -> Endpoint {
        let outside = |around| {
            let mut groups = states(around).into_iter().filter_map(|state| state.group(self.group?));
            groups.find(|group| group.members.contains_key(&address))?.outside_address(address)
        };
        if let Some(outside) = self.around.filter(|_| self.is_outside).and_then(outside) {
            return outside;
        }
        let naming = |around: &StateTransition<'_>| around.after.header().shared.naming();
        let around = self.around.filter(|around| naming(around) == AnnounceMode::Names);
        let states = around.map(states);
        let groups = states.into_iter().flatten().filter_map(|state| state.group(self.group?));
        let host = groups.filter_map(|group| group.hosts.get(&address)).next().cloned();
        Endpoint { address, host }
    }
}

/// Renders an event, identifying instances by IP address.
pub fn render_event(event: &Event) -> RenderedEvent {
    published(event, None, false)
}

/// Renders an event, identifying instances by host name if `announce-hostnames` is on.
pub fn render_event_with_hosts(event: &Event, around: StateTransition<'_>) -> RenderedEvent {
    published(event, Some(around), false)
}

/// Renders the events of a transition for the outside port. A switch there is a change of the primary's outside address.
pub fn render_outside_events(events: &[Event], around: StateTransition<'_>) -> Vec<RenderedEvent> {
    let mut rendered: Vec<RenderedEvent> = events.iter().map(|event| published(event, Some(around), true)).collect();
    rendered.retain(|event| event.switch.as_ref().is_none_or(|(from, to)| from != to));
    let switched: BTreeSet<GroupId> =
        rendered.iter().filter(|event| event.switch.is_some()).filter_map(|event| event.group).collect();
    let naming = around.after.header().shared.naming().outside();
    for (id, group) in around.after.groups_changed_since(around.before) {
        let (Some(before), Some(after)) = (around.before.group(id), group) else {
            continue;
        };
        let from = before.primary_endpoint(naming);
        let to = after.primary_endpoint(naming);
        if from != to && !after.unproven && !switched.contains(&id) {
            rendered.push(RenderedEvent::switch(id, &after.name, Some(around.after.revision()), from, to));
        }
    }
    rendered
}

fn published(event: &Event, around: Option<StateTransition<'_>>, is_outside: bool) -> RenderedEvent {
    let places = EndpointLookup { around, is_outside, group: event.group };
    let (channel, mut payload) = render(&event.kind, &places);
    while payload.len() > PAYLOAD_BYTES_MAX {
        payload.pop();
    }
    let switch = match event.kind {
        EventKind::Switch { from, to, .. } => Some((places.former(from), places.of(to))),
        _ => None,
    };
    let monitored = match &event.kind {
        EventKind::Monitor { primary: InstanceRef::Primary { group, address }, .. } => {
            Some((group.clone(), places.of(*address)))
        }
        _ => None,
    };
    RenderedEvent {
        revision: event.revision,
        group: event.group,
        switch,
        monitored,
        level: level(&event.kind),
        channel,
        payload: Bytes::from(payload),
    }
}

fn level(kind: &EventKind) -> EventLevel {
    match kind {
        EventKind::RoleChange { .. } => EventLevel::Verbose,
        EventKind::CoordinatedFailover(_)
        | EventKind::SendPromote(_)
        | EventKind::WaitPromotion(_)
        | EventKind::Replica(_)
        | EventKind::ReconfSent(_)
        | EventKind::ReconfInProgress(_)
        | EventKind::ReconfDone(_)
        | EventKind::ReconfTimeout(_)
        | EventKind::NodeAdded(_)
        | EventKind::NodeMoved { .. }
        | EventKind::Reboot(_)
        | EventKind::Unreadable { .. }
        | EventKind::ConvertToReplica(_)
        | EventKind::FixReplica(_)
        | EventKind::Topology { .. }
        | EventKind::Reads { .. } => EventLevel::Notice,
        _ => EventLevel::Warning,
    }
}

fn render(kind: &EventKind, places: &EndpointLookup<'_>) -> (&'static str, String) {
    let about =
        |channel: &'static str, instance: &InstanceRef| (channel, InstanceDetails(instance, places).to_string());
    match kind {
        EventKind::Monitor { primary, quorum } => {
            ("+monitor", format!("{} quorum {quorum}", InstanceDetails(primary, places)))
        }
        EventKind::Set { primary, option, value } => {
            ("+set", format!("{} {option} {value}", InstanceDetails(primary, places)))
        }
        EventKind::Outage { primary, votes, quorum } => {
            ("+odown", format!("{} #quorum {votes}/{quorum}", InstanceDetails(primary, places)))
        }
        EventKind::NewEpoch(epoch) => ("+new-epoch", epoch.to_string()),
        EventKind::Switch { group, from, to } => {
            (SWITCH_CHANNEL, switch_payload(group, &places.former(*from), &places.of(*to)))
        }
        EventKind::RoleChange { instance, to_primary, agrees } => {
            let channel = if *agrees { "+role-change" } else { "-role-change" };
            let role = if *to_primary { "master" } else { "slave" };
            (channel, format!("{} new reported role is {role}", InstanceDetails(instance, places)))
        }
        EventKind::NodeMoved { primary, my_id, host, port } => {
            let (host, port) = places.of_node(my_id).unwrap_or_else(|| (host.to_string(), port.to_string()));
            (
                "+sentinel-address-switch",
                format!("{} ip {host} port {port} for {my_id}", InstanceDetails(primary, places)),
            )
        }
        EventKind::LostWrites { instance, loss } => {
            ("+lost-writes", format!("{} {}", InstanceDetails(instance, places), format_loss(loss)))
        }
        EventKind::Topology { pool, version } => (TOPOLOGY_CHANNEL, format!("{pool} {version}")),
        EventKind::Reads { pool, version } => (READS_CHANNEL, format!("{pool} {version}")),
        EventKind::Tilt { entered: true } => ("+tilt", "#tilt mode entered".to_owned()),
        EventKind::Tilt { entered: false } => ("-tilt", "#tilt mode exited".to_owned()),
        EventKind::ScriptError { path, signal, code } => ("-script-error", format!("{path} {signal} {code}")),
        EventKind::ScriptTimeout { path, process } => ("-script-timeout", format!("{path} {process}")),
        EventKind::Unmonitor(instance) => about("-monitor", instance),
        EventKind::Reset(instance) => about("+reset-master", instance),
        EventKind::Down(instance) => about("+sdown", instance),
        EventKind::NotDown(instance) => about("-sdown", instance),
        EventKind::OutageOver(instance) => about("-odown", instance),
        EventKind::TryFailover(instance) => about("+try-failover", instance),
        EventKind::CoordinatedFailover(instance) => about("+coordinated-failover", instance),
        EventKind::ElectedLeader(instance) => about("+elected-leader", instance),
        EventKind::SelectReplica(instance) => about("+failover-state-select-slave", instance),
        EventKind::AbortNoGoodReplica(instance) => about("-failover-abort-no-good-slave", instance),
        EventKind::SelectedReplica(instance) => about("+selected-slave", instance),
        EventKind::SendPromote(instance) => about("+failover-state-send-slaveof-noone", instance),
        EventKind::WaitPromotion(instance) => about("+failover-state-wait-promotion", instance),
        EventKind::AbortReplicaTimeout(instance) => about("-failover-abort-slave-timeout", instance),
        EventKind::AbortPrimaryTimeout(instance) => about("-failover-abort-master-timeout", instance),
        EventKind::Promoted(instance) => about("+promoted-slave", instance),
        EventKind::ReconfReplicas(instance) => about("+failover-state-reconf-slaves", instance),
        EventKind::Replica(instance) => about("+slave", instance),
        EventKind::ReconfSent(instance) => about("+slave-reconf-sent", instance),
        EventKind::ReconfInProgress(instance) => about("+slave-reconf-inprog", instance),
        EventKind::ReconfDone(instance) => about("+slave-reconf-done", instance),
        EventKind::ReconfTimeout(instance) => about("-slave-reconf-sent-timeout", instance),
        EventKind::FailoverEndForTimeout(instance) => about("+failover-end-for-timeout", instance),
        EventKind::FailoverEnd(instance) => about("+failover-end", instance),
        EventKind::NodeAdded(instance) => about("+sentinel", instance),
        EventKind::Reboot(instance) => about("+reboot", instance),
        EventKind::Unreadable { instance, is_over } => {
            about(if *is_over { "-unreadable" } else { "+unreadable" }, instance)
        }
        EventKind::ConvertToReplica(instance) => about("+convert-to-slave", instance),
        EventKind::FixReplica(instance) => about("+fix-slave-config", instance),
    }
}

/// Formats the five fields of `+switch-master`. Proxies parse them, so nothing may be appended.
fn switch_payload(name: &GroupName, from: &Endpoint, to: &Endpoint) -> String {
    format!("{name} {} {}", HostAndPort(from), HostAndPort(to))
}

/// Displays an endpoint as `host port`.
struct HostAndPort<'a>(&'a Endpoint);

impl fmt::Display for HostAndPort<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.0.host(), self.0.address.port)
    }
}

/// Displays an instance in the format of Sentinel's `%@` specifier.
struct InstanceDetails<'a>(&'a InstanceRef, &'a EndpointLookup<'a>);

impl fmt::Display for InstanceDetails<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self(instance, places) = self;
        match instance {
            InstanceRef::Primary { group, address } => {
                write!(f, "master {group} {}", HostAndPort(&places.of(*address)))
            }
            InstanceRef::Replica { group, address, primary } => {
                let replica = places.of(*address);
                write!(f, "slave {replica} {}", HostAndPort(&replica))?;
                write!(f, " @ {group} {}", HostAndPort(&places.of(*primary)))
            }
            InstanceRef::Node { group, my_id, host, port, primary } => {
                let (host, port) = places.of_node(my_id).unwrap_or_else(|| (host.to_string(), port.to_string()));
                write!(f, "sentinel {my_id} {host} {port}")?;
                write!(f, " @ {group} {}", HostAndPort(&places.of(*primary)))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(port: u16) -> Address {
        Address::parse("10.0.0.1", &port.to_string()).unwrap()
    }

    fn primary() -> InstanceRef {
        InstanceRef::Primary { group: GroupName::new("g-1").unwrap(), address: at(1) }
    }

    fn replica() -> InstanceRef {
        InstanceRef::Replica {
            group: GroupName::new("g-1").unwrap(),
            address: Address::parse("::1", "2").unwrap(),
            primary: at(1),
        }
    }

    fn shown(kind: EventKind) -> String {
        let published = render_event(&Event { revision: Some(3), group: Some(GroupId(1)), kind });
        format!("{} {}", published.channel, String::from_utf8_lossy(&published.payload))
    }

    #[test]
    fn payloads_that_are_more_than_an_instance_have_sentinels_words() {
        let set = EventKind::Set { primary: primary(), option: "quorum".into(), value: "3".into() };
        let role = |to_primary, agrees| EventKind::RoleChange { instance: replica(), to_primary, agrees };
        let v6 = "slave [::1]:2 ::1 2 @ g-1 10.0.0.1 1";
        assert_eq!(shown(set), "+set master g-1 10.0.0.1 1 quorum 3");
        assert_eq!(shown(role(true, false)), format!("-role-change {v6} new reported role is master"));
        assert_eq!(shown(role(false, true)), format!("+role-change {v6} new reported role is slave"));
        assert_eq!(shown(EventKind::Tilt { entered: true }), "+tilt #tilt mode entered");
        assert_eq!(shown(EventKind::Tilt { entered: false }), "-tilt #tilt mode exited");
        assert_eq!(shown(EventKind::NewEpoch(7)), "+new-epoch 7");
        let error = EventKind::ScriptError { path: "/a b".into(), signal: 9, code: 0 };
        let timeout = EventKind::ScriptTimeout { path: "/a".into(), process: 77 };
        assert_eq!(shown(error), "-script-error /a b 9 0");
        assert_eq!(shown(timeout), "-script-timeout /a 77");
        assert_eq!(shown(EventKind::Reset(primary())), "+reset-master master g-1 10.0.0.1 1");
        assert_eq!(shown(EventKind::ConvertToReplica(replica())), format!("+convert-to-slave {v6}"));
    }

    #[test]
    fn a_switch_is_five_words_and_can_start_from_another_address() {
        let name = GroupName::new("g-1").unwrap();
        let event = RenderedEvent::switch(GroupId(1), &name, Some(4), at(1).into(), at(2).into());
        assert_eq!(event.payload, "g-1 10.0.0.1 1 10.0.0.1 2");
        assert_eq!(event.switched_name(), "g-1");
        let event = event.with_switch(&name, at(9).into(), at(2).into());
        assert_eq!(event.payload, "g-1 10.0.0.1 9 10.0.0.1 2");
        assert_eq!(event.switch, Some((at(9).into(), at(2).into())));
    }

    #[test]
    fn a_payload_is_cut_at_sentinels_limit_between_characters() {
        let set =
            EventKind::Set { primary: primary(), option: "auth-user".into(), value: "\u{e9}".repeat(2000).into() };
        let published = render_event(&Event { revision: Some(3), group: Some(GroupId(1)), kind: set });
        assert!(published.payload.len() <= PAYLOAD_BYTES_MAX);
        assert!(published.payload.len() > PAYLOAD_BYTES_MAX - 4);
        assert!(std::str::from_utf8(&published.payload).is_ok());
    }
}
