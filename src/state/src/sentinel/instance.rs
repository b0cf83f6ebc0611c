//! Renders the maps of `SENTINEL MASTER(S)`, `REPLICAS` and `SENTINELS`: one field per source line,
//! in Sentinel's order, every value a bulk string. Some consumers read them by position, so
//! cfgserver's own fields come only after the last of Sentinel's.

use cfgserver_model::resp::{BulkValue, EncodedMap, Reply};
use cfgserver_model::settings::{self, MasterReplyPlacement, SettingDisplayValue, SettingSpec};
use cfgserver_model::text::format_loss;
use cfgserver_model::{
    Address, AnnounceMode, ClockReading, DurationMs, Endpoint, FailoverAbortReason, FailoverStage, Group, InstanceInfo,
    Instant, Member, Node, NodeId, NodeRole, ReconfStep, Revision, Role, RunId, Sighting, Verdict,
};

use crate::sentinel::{node_flags, primary_flags, replica_flags};

/// The current time, against which a reply's ages are measured.
#[derive(Clone, Copy, Debug)]
pub struct RenderTime {
    /// Monotonic time.
    pub now: Instant,
    /// Wall-clock and log time. The log time is not behind the state's clock.
    pub times: ClockReading,
}

/// The reason why an automatic failover is blocked.
#[derive(Debug)]
pub struct FailoverHold {
    pub why: String,
    /// How much longer the failover stays blocked, if known.
    pub left_ms: Option<DurationMs>,
}

/// Selects which of cfgserver's own fields an entry includes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FieldSelection {
    All,
    /// Only fields that are not empty or default. Some clients read the list of all groups for
    /// every lookup, and this halves its size.
    NonDefault,
}

/// The data for a group's entry in `SENTINEL MASTER` and `MASTERS`.
#[derive(Debug)]
pub struct PrimaryEntry<'a> {
    pub group: &'a Group,
    pub naming: AnnounceMode,
    pub sighting: Option<&'a Sighting>,
    pub other_nodes: usize,
    /// Configuration problems that an operator should fix.
    pub warnings: Vec<String>,
    /// Revision of the state that the entry is read from.
    pub revision: Revision,
    /// Addresses of foreign Sentinels that monitor the group.
    pub foreign: Vec<Address>,
    /// The reason why an automatic failover would be blocked, if any.
    pub failover_hold: Option<FailoverHold>,
    pub moment: RenderTime,
    pub selection: FieldSelection,
}

impl PrimaryEntry<'_> {
    pub fn render(&self) -> Reply {
        let Self { group, sighting, .. } = *self;
        let mut fields = EntryFields::new();
        fields.put("name", group.name.as_str());
        fields.place(&group.primary_endpoint(self.naming));
        fields.put("runid", run_id(sighting, group.primary_member()));
        fields.put("flags", primary_flags(group, sighting));
        fields.link(sighting);
        match group.failover.as_ref().map(|failover| &failover.stage) {
            Some(FailoverStage::Promote) => fields.put("failover-state", "wait_promotion"),
            Some(FailoverStage::Undo { .. }) => fields.put("failover-state", "none"),
            Some(FailoverStage::Reconfigure { .. }) | None => {}
        }
        fields.silence(sighting, self.moment.now);
        if let Some(outage) = &group.outage {
            fields.put("o-down-time", self.moment.times.log.0.saturating_sub(outage.since.0));
        }
        fields.put(settings::DOWN_AFTER.name, self.value(&settings::DOWN_AFTER));
        fields.reported(sighting, Role::Primary, self.moment.now);
        fields.put("config-epoch", group.config_epoch);
        fields.put("num-slaves", group.replicas().count());
        fields.put("num-other-sentinels", self.other_nodes);
        for row in [&settings::QUORUM, &settings::FAILOVER_TIMEOUT, &settings::PARALLEL_SYNCS] {
            fields.put(row.name, self.value(row));
        }
        for row in [&settings::NOTIFICATION_SCRIPT, &settings::CLIENT_RECONFIG_SCRIPT] {
            if self.was_changed(row) {
                fields.put(row.name, self.value(row));
            }
        }
        self.own_fields(&mut fields);
        fields.into_reply()
    }

    fn own_fields(&self, fields: &mut EntryFields) {
        fields.put("group-version", self.group.version);
        fields.put("revision", self.revision);
        let whole = self.selection == FieldSelection::All;
        let mut own = ExtensionFields { whole, fields };
        for row in [&settings::MODE, &settings::IDENTITY, &settings::REFUSED_AFTER, &settings::REBOOT_DOWN_AFTER] {
            own.put(row.name, self.value(row), self.was_changed(row));
        }
        own.text("last-abort", &self.last_abort());
        own.text("lost-writes", &self.group.lost.as_ref().map_or_else(String::new, |known| format_loss(&known.loss)));
        own.text("last-error", self.sighting.map_or("", Sighting::last_error));
        own.text("warning", &self.warnings.join("; "));
        for row in [&settings::AUTH_USER, &settings::RENAME_COMMAND] {
            own.put(row.name, self.value(row), self.was_changed(row));
        }
        own.text("foreign-sentinels", &self.foreign_sentinels());
        own.fields.host_name(self.group, self.group.primary, self.naming);
        for row in settings::TABLE {
            if let MasterReplyPlacement::Last(name) = row.in_master {
                own.put(name, self.value(row), self.was_changed(row));
            }
        }
        own.text("failover-held", self.failover_hold.as_ref().map_or("", |held| &held.why));
        own.put("failover-held-ms", self.held_ms(), self.failover_hold.is_some());
        self.repointing_fields(fields);
    }

    /// Writes the progress of a failover after `+switch-master`. The primary has no flag by then, so Sentinel's fields must
    /// be at their usual positions, and `failover-state` comes after them.
    fn repointing_fields(&self, fields: &mut EntryFields) {
        let stage = self.group.failover.as_ref().map(|failover| &failover.stage);
        if let Some(FailoverStage::Reconfigure { steps }) = stage {
            let is_left = |step: &&ReconfStep| !matches!(step, ReconfStep::Done | ReconfStep::GivenUp);
            fields.put("failover-state", "reconf_slaves");
            fields.put("replicas-to-repoint", steps.values().filter(is_left).count());
        }
    }

    fn value(&self, row: &SettingSpec) -> SettingDisplayValue<'_> {
        (row.value)(&self.group.config, self.moment.times.wall)
    }

    /// Whether a setting differs from its built-in default.
    fn was_changed(&self, row: &SettingSpec) -> bool {
        self.value(row) != row.default_value()
    }

    /// Returns how much longer a failover is blocked: 0 if it is not, -1 if the duration is
    /// unknown.
    fn held_ms(&self) -> i64 {
        let Some(held) = &self.failover_hold else { return 0 };
        held.left_ms.map_or(-1, |left_ms| i64::try_from(left_ms).unwrap_or(i64::MAX))
    }

    fn last_abort(&self) -> String {
        let Some(abort) = &self.group.abort else {
            return String::new();
        };
        match &abort.fault {
            FailoverAbortReason::NoGoodReplica if abort.replicas.is_empty() => "no-good-replica".to_owned(),
            FailoverAbortReason::NoGoodReplica => {
                let why = abort.replicas.iter().map(|(address, why)| format!("{address} {why}"));
                format!("no-good-replica: {}", why.collect::<Vec<_>>().join("; "))
            }
            FailoverAbortReason::Candidate(reason) => format!("candidate: {reason}"),
            FailoverAbortReason::PrimaryBack => "primary-back".to_owned(),
            FailoverAbortReason::Timeout => "timeout".to_owned(),
            FailoverAbortReason::Primary(reason) => format!("primary: {reason}"),
        }
    }

    /// Formats the foreign Sentinels as comma-separated `ip:port`, or only `ip` if the port is
    /// unknown.
    fn foreign_sentinels(&self) -> String {
        let place = |address: &Address| match address.port {
            0 => address.ip.to_string(),
            _ => address.to_string(),
        };
        let addresses: Vec<_> = self.foreign.iter().map(place).collect();
        addresses.join(",")
    }
}

/// The data for a replica's entry in `SENTINEL REPLICAS`.
#[derive(Debug)]
pub struct ReplicaEntry<'a> {
    pub group: &'a Group,
    pub address: Address,
    pub naming: AnnounceMode,
    /// The replica's record in the replicated state.
    pub member: &'a Member,
    /// See [`State::sheds_reads`](crate::State::sheds_reads).
    pub sheds_reads: bool,
    /// Whether the client is an agent in another region than the replica.
    pub is_remote: bool,
    /// The primary's last `INFO`.
    pub primary_info: Option<&'a InstanceInfo>,
    pub sighting: Option<&'a Sighting>,
    pub moment: RenderTime,
}

impl ReplicaEntry<'_> {
    /// Whether `SENTINEL REPLICAS` lists the replica, which can opt out with `replica-announced
    /// no`.
    pub fn announced(&self) -> bool {
        let info = self.sighting.and_then(|sighting| sighting.last_info.as_ref());
        info.is_none_or(|info| info.announced)
    }

    pub fn render(&self) -> Reply {
        let sighting = self.sighting;
        let mut fields = EntryFields::new();
        let place = self.group.endpoint(self.address, self.naming);
        fields.put("name", format_args!("{place}"));
        fields.place(&place);
        fields.put("runid", run_id(sighting, Some(self.member)));
        fields.put("flags", replica_flags(self.group, self.address, sighting, self.moment));
        fields.link(sighting);
        fields.silence(sighting, self.moment.now);
        fields.put("down-after-milliseconds", self.group.config.down_after_ms);
        fields.reported(sighting, Role::Replica, self.moment.now);
        self.replication_fields(&mut fields);
        self.own_fields(&mut fields);
        fields.into_reply()
    }

    fn replication_fields(&self, fields: &mut EntryFields) {
        let info = self.sighting.and_then(|sighting| sighting.last_info.as_ref());
        let up = info.is_some_and(|info| info.primary_link_up);
        let down_ms = match info {
            // Redis reports -1 second for a replica that has never connected.
            Some(info) if !up => info.primary_link_down_ms.map_or(-1000, |ms| ms as i64),
            _ => 0,
        };
        fields.put("master-link-down-time", down_ms);
        fields.put("master-link-status", if up { "ok" } else { "err" });
        self.primary_fields(fields, info.map(|info| &**info));
        let priority = info.and_then(|info| info.priority).or(self.member.priority);
        fields.put("slave-priority", priority.unwrap_or(100));
        fields.put("slave-repl-offset", info.map_or(0, |info| info.replica_offset));
        fields.put("replica-announced", u8::from(self.announced()));
    }

    /// Writes `master-host` and `master-port`. Some clients ignore chained replicas, so one behind
    /// a bridge or a keeper is shown as replicating from the primary.
    fn primary_fields(&self, fields: &mut EntryFields, info: Option<&InstanceInfo>) {
        let group = self.group;
        let shown = |info: &InstanceInfo| {
            if group.upstream_bridge(info).is_some() || group.replicates_from_keeper(info) {
                return Some(group.primary_endpoint(self.naming));
            }
            if !self.naming.is_outside() {
                return None;
            }
            let source = group.upstream(info)?;
            group.outside_address(*group.other_addresses.get(&source).unwrap_or(&source))
        };
        if let Some(place) = info.and_then(shown) {
            fields.put("master-host", place.host());
            fields.put("master-port", place.address.port);
            return;
        }
        let host = info.map_or("", |info| info.primary_host.as_str());
        fields.put("master-host", if host.is_empty() { "?" } else { host });
        fields.put("master-port", info.map_or(0, |info| info.primary_port));
    }

    fn own_fields(&self, fields: &mut EntryFields) {
        let abort = self.group.abort.as_ref();
        let fault = abort.and_then(|abort| abort.replicas.get(&self.address));
        fields.put("synced", u8::from(self.member.has_current_data()));
        fields.put("non-empty", u8::from(self.member.non_empty));
        fields.put("quarantine", self.member.quarantine.as_deref().unwrap_or_default());
        fields.put("not-promoted", fault.map_or("", |fault| fault));
        fields.put("last-error", self.sighting.map_or("", Sighting::last_error));
        fields.host_name(self.group, self.address, self.naming);
        if self.sheds_reads {
            fields.put("sheds-reads", 1);
        }
        let info = self.sighting.and_then(|sighting| sighting.last_info.as_deref());
        if let (Some(info), Some(of_primary)) = (info, self.primary_info)
            && self.group.is_linked_at_other_address(info, of_primary)
        {
            fields.put("in-sync-at-other-address", 1);
        }
        if self.is_remote {
            fields.put("remote", 1);
        }
    }
}

/// The data for another node's entry in `SENTINEL SENTINELS`.
#[derive(Debug)]
pub struct NodeEntry<'a> {
    pub id: NodeId,
    pub node: &'a Node,
    /// The node's announced host and port.
    pub announced: (String, String),
    /// Whether this node considers the other node down.
    pub down: bool,
    /// Milliseconds since the other node's last message, if known.
    pub contact_ms: Option<DurationMs>,
    pub leads: bool,
    pub down_after_ms: u64,
}

impl NodeEntry<'_> {
    pub fn render(&self) -> Reply {
        let silence = self.contact_ms.unwrap_or(0);
        let mut fields = EntryFields::new();
        fields.put("name", &*self.node.my_id.0);
        fields.put("ip", &self.announced.0);
        fields.put("port", &self.announced.1);
        fields.put("runid", &*self.node.my_id.0);
        fields.put("flags", node_flags(self.down));
        fields.put("link-pending-commands", 0);
        fields.put("link-refcount", 1);
        fields.put("last-ping-sent", 0);
        fields.put("last-ok-ping-reply", silence);
        fields.put("last-ping-reply", silence);
        if self.down {
            fields.put("s-down-time", silence);
        }
        fields.put("down-after-milliseconds", self.down_after_ms);
        fields.put("last-hello-message", silence);
        fields.put("voted-leader", "?");
        fields.put("voted-leader-epoch", 0);
        fields.put("node-id", self.id);
        fields.put("node-role", node_role_name(self.node.role));
        fields.put("node-leads", u8::from(self.leads));
        fields.into_reply()
    }
}

/// `voter` or `learner`.
pub fn node_role_name(role: NodeRole) -> &'static str {
    match role {
        NodeRole::Voter => "voter",
        NodeRole::Learner => "learner",
    }
}

/// Returns the run id from `INFO`, else the recorded one, else an empty string.
fn run_id<'a>(sighting: Option<&'a Sighting>, member: Option<&'a Member>) -> &'a str {
    let seen = sighting.and_then(|sighting| sighting.last_info.as_ref()).map(|info| &info.run_id);
    let recorded = member.and_then(|member| member.run_id.as_ref());
    seen.or(recorded).map_or("", RunId::as_str)
}

/// Approximate size of a rendered entry, for preallocation.
pub const ENTRY_BYTES: usize = 1_536;

/// Writes the fields of an entry that are specific to cfgserver.
struct ExtensionFields<'a> {
    /// Whether to include empty and default fields too.
    whole: bool,
    fields: &'a mut EntryFields,
}

impl ExtensionFields<'_> {
    fn put(&mut self, name: &'static str, value: impl BulkValue, tells: bool) {
        if tells || self.whole {
            self.fields.put(name, value);
        }
    }

    fn text(&mut self, name: &'static str, text: &str) {
        self.put(name, text, !text.is_empty());
    }
}

/// Builder for an entry's fields, in insertion order.
#[derive(Debug)]
struct EntryFields(EncodedMap);

impl EntryFields {
    fn new() -> Self {
        Self(EncodedMap::with_capacity(ENTRY_BYTES))
    }

    fn put(&mut self, name: &'static str, value: impl BulkValue) {
        self.0.put(name, value);
    }

    fn place(&mut self, place: &Endpoint) {
        match &place.host {
            Some(host) => self.put("ip", host.as_str()),
            None => self.put("ip", place.address.ip),
        }
        self.put("port", place.address.port);
    }

    /// Writes the `host-name` and `address` fields, if the instance has a host name.
    fn host_name(&mut self, group: &Group, address: Address, naming: AnnounceMode) {
        if let Some(host) = group.hosts.get(&address).filter(|_| !naming.is_outside()) {
            self.put("host-name", host.as_str());
            self.put("address", address.ip);
        }
    }

    fn link(&mut self, sighting: Option<&Sighting>) {
        self.put("link-pending-commands", sighting.map_or(0, |sighting| sighting.pending));
        self.put("link-refcount", 1);
    }

    fn silence(&mut self, sighting: Option<&Sighting>, now: Instant) {
        let age = |then: Option<Instant>| then.map_or(0, |then| now.since(then));
        self.put("last-ping-sent", age(sighting.and_then(|sighting| sighting.ping_sent_at)));
        self.put("last-ok-ping-reply", age(sighting.map(|sighting| sighting.ok_reply_at)));
        self.put("last-ping-reply", age(sighting.map(|sighting| sighting.reply_at)));
        if let Some(since) = sighting.and_then(down_since) {
            self.put("s-down-time", now.since(since));
        }
    }

    fn reported(&mut self, sighting: Option<&Sighting>, expected: Role, now: Instant) {
        let age = |then: Option<Instant>| then.map_or(0, |then| now.since(then));
        let info = sighting.and_then(|sighting| sighting.last_info.as_ref());
        let role = match info.map_or(expected, |info| info.role) {
            Role::Primary => "master",
            Role::Replica => "slave",
        };
        self.put("info-refresh", age(sighting.and_then(|sighting| sighting.last_info_at)));
        self.put("role-reported", role);
        self.put("role-reported-time", age(sighting.map(|sighting| sighting.role_since)));
    }

    fn into_reply(self) -> Reply {
        Reply::Record(self.0)
    }
}

fn down_since(sighting: &Sighting) -> Option<Instant> {
    match sighting.verdict {
        Verdict::Down { since } => Some(since),
        Verdict::Up | Verdict::Unknown => None,
    }
}

#[cfg(test)]
mod tests {
    use cfgserver_model::settings::TABLE;
    use cfgserver_model::settings::sample::everything_changed;
    use cfgserver_model::testing::group;

    use super::*;

    #[test]
    fn a_master_entry_shows_each_setting_once_unless_it_is_hidden() {
        let group = Group { config: everything_changed(), ..group() };
        for extent in [FieldSelection::All, FieldSelection::NonDefault] {
            let entry = PrimaryEntry {
                group: &group,
                naming: AnnounceMode::Addresses,
                sighting: None,
                other_nodes: 0,
                warnings: Vec::new(),
                revision: 1,
                foreign: Vec::new(),
                failover_hold: None,
                moment: RenderTime { now: Instant(0), times: ClockReading::default() },
                selection: extent,
            };
            let Reply::Record(fields) = entry.render() else { panic!("a map") };
            let times = |name: &str| fields.fields().filter(|(known, _)| *known == name.as_bytes()).count();
            for row in TABLE {
                let (name, expected) = match row.in_master {
                    MasterReplyPlacement::Hidden => (row.name, 0),
                    MasterReplyPlacement::Placed => (row.name, 1),
                    MasterReplyPlacement::Last(name) => (name, 1),
                };
                assert_eq!(times(name), expected, "{name}");
            }
        }
    }
}
