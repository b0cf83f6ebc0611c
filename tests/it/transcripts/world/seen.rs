//! What the node of a transcript sees of instances and of Sentinels that are not ours.

use std::collections::BTreeMap;
use std::sync::Arc;

use cfgserver_api::view::LocalKnowledge;
use cfgserver_model::runtime_settings::RuntimeSettings;
use cfgserver_model::{
    Address, AofState, Event, EventKind, FullSyncProgress, GroupId, InstanceInfo, InstanceRef, Instant, LinkState,
    LoadedKeys, MemorySizes, RequestCounts, Role, ServerRelease, Sighting, Sightings, Verdict,
};
use cfgserver_state::foreign_sentinels::ForeignSentinels;
use cfgserver_state::proxies::ObservedProxy;
use cfgserver_state::sentinel::{StateTransition, render_event_with_hosts};

use super::{TranscriptNode, lineage, run_id};

#[derive(Default)]
pub(super) struct Seen {
    seen: BTreeMap<(GroupId, Address), Sighting>,
    pub(super) foreigners: ForeignSentinels,
    pub(super) proxies: Vec<ObservedProxy>,
}

impl Sightings for Seen {
    fn sighting(&self, group: GroupId, address: Address) -> Option<Sighting> {
        self.seen.get(&(group, address)).cloned()
    }

    fn foreign_sentinels(&self, group: GroupId, now: Instant) -> Vec<Address> {
        self.foreigners.addresses(group, &RuntimeSettings::default(), now)
    }
}

impl LocalKnowledge for Seen {
    fn proxies(&self, _now: Instant) -> Vec<ObservedProxy> {
        self.proxies.clone()
    }
}

impl TranscriptNode {
    pub(super) fn see_up(&mut self, name: &str, address: &str, announced: bool) {
        let group = self.state.group_named(name).unwrap().clone();
        let address: Address = address.parse().unwrap();
        let primary = (address != group.primary).then_some(group.primary);
        let facts = InstanceInfo {
            run_id: run_id(&address.to_string()),
            release: ServerRelease::redis("7.0.15"),
            role: if primary.is_none() {
                Role::Primary
            } else {
                Role::Replica
            },
            is_active_replica: false,
            cluster_enabled: false,
            lineage: Some(lineage()),
            second_offset: 0,
            primary_offset: 4096,
            replica_offset: 4096,
            primary,
            primary_host: primary.map(|primary| primary.ip.to_string()).unwrap_or_default(),
            primary_port: primary.map_or(0, |primary| primary.port),
            primary_link_up: primary.is_some(),
            primary_link_down_ms: Some(0),
            sync_in_progress: false,
            sync_progress: FullSyncProgress::Nothing,
            loaded_percent: None,
            priority: Some(100),
            announced,
            loading: false,
            keys: 3,
            volatile_keys: 0,
            loaded: LoadedKeys::Unknown,
            aof: AofState::Off,
            evicted_keys: 0,
            clients: 1,
            uptime_s: 60,
            memory: MemorySizes::default(),
            snapshot_failed: false,
            aof_write_failed: false,
            needs_replicas: false,
            module_blocks_atomic_migration: false,
            failing_over: Some(false),
            replicas: Vec::new(),
            named_replicas: Vec::new(),
            unresponsive_replicas: Vec::new(),
            requests: RequestCounts::default(),
        };
        let sighting = Sighting {
            verdict: Verdict::Up,
            link: LinkState::Connected,
            watched_since: self.now,
            ok_reply_at: self.now,
            reply_at: self.now,
            last_info: Some(Arc::new(facts)),
            last_info_at: Some(self.now),
            raw_info: Some(Arc::from(b"# Server\r\n".as_slice())),
            role_since: self.now,
            ..Sighting::default()
        };
        self.sightings.seen.insert((group.id, address), sighting);
    }

    /// It answers PING, and its INFO cannot be used; or it refuses this node.
    pub(super) fn see_error(&mut self, name: &str, address: &str, why: &str, refused: bool) {
        let group = self.state.group_named(name).unwrap().id;
        let sighting = Sighting {
            verdict: if refused {
                Verdict::Down { since: self.now }
            } else {
                Verdict::Up
            },
            locked_out: refused,
            error: Some(why.into()),
            ..Sighting::default()
        };
        self.sightings.seen.insert((group, address.parse().unwrap()), sighting);
    }

    pub(super) fn see_down(&mut self, name: &str, address: &str) {
        let group = self.state.group_named(name).unwrap().clone();
        let address: Address = address.parse().unwrap();
        let sighting = self.sightings.seen.entry((group.id, address)).or_default();
        sighting.verdict = Verdict::Down { since: self.now };
        sighting.link = LinkState::Disconnected;
        sighting.ping_sent_at = Some(sighting.reply_at);
        let instance = if address == group.primary {
            InstanceRef::Primary {
                group: group.name.clone(),
                address,
            }
        } else {
            InstanceRef::Replica {
                group: group.name.clone(),
                address,
                primary: group.primary,
            }
        };
        let event = Event {
            revision: None,
            group: Some(group.id),
            kind: EventKind::Down(instance),
        };
        let around = StateTransition {
            before: &self.state,
            after: &self.state,
        };
        self.queue.push_back(render_event_with_hosts(&event, around));
        self.deliver();
    }
}
