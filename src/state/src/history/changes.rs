//! Derives operators' changes for the audit log by comparing the state before and after an entry.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use cfgserver_model::access::User;
use cfgserver_model::pools::{self, Merge, MergeStage, Pool};
use cfgserver_model::text::truncate;
use cfgserver_model::{
    Address, Credentials, Event, EventKind, Group, GroupConfig, GroupId, Membership, Node, NodeId, ReadOverride,
    RegionTakeover, Setting, SettingOverrides, Timestamp, settings,
};

use super::{ChangeKind, ChangedValue, ObjectKind, OperatorChange};
use crate::{AnnouncedAddress, AppliedFile, DirtyRecords, State, StateHeader};

/// Maximum length of a recorded value, in bytes.
const VALUE_BYTES_MAX: usize = 1_024;
/// Maximum total size of the values in one record. A fleet file may create ten thousand groups.
const CHANGED_BYTES_MAX: usize = 1 << 20;

/// Feature level from which the audit log includes rollouts that change only instances, and
/// cancelled moves. All nodes must produce the same records.
const ROLLOUTS_LEVEL: u32 = 4;
/// Feature level from which a value with an end time is recorded even if that time has passed.
const SET_VALUES_LEVEL: u32 = 6;

type ValueChangeKey = (ObjectKind, Arc<str>, Option<Arc<str>>, Option<Arc<str>>);

/// Collects the changes of one entry, grouping identical changes of different objects.
#[derive(Default)]
pub(super) struct ChangeCollector {
    changes: BTreeMap<ValueChangeKey, BTreeSet<Arc<str>>>,
    bytes: usize,
    left_out: u64,
}

/// Records the changes of one object.
pub(super) struct ObjectRecorder<'a> {
    found: &'a mut ChangeCollector,
    kind: ObjectKind,
    name: &'a str,
}

impl ChangeCollector {
    pub(super) fn of<'a>(&'a mut self, kind: ObjectKind, name: &'a str) -> ObjectRecorder<'a> {
        ObjectRecorder { found: self, kind, name }
    }
}

impl ObjectRecorder<'_> {
    /// Records an option's value before and after. An empty option name stands for the object
    /// itself.
    pub(super) fn option(&mut self, option: &str, before: Option<String>, after: Option<String>) {
        let [before, after] = [before, after].map(|value| value.map(|value| truncate(&value, VALUE_BYTES_MAX).into()));
        let change: ValueChangeKey = (self.kind, option.into(), before, after);
        let found = &mut *self.found;
        let is_new = !found.changes.contains_key(&change);
        let text = |value: &Option<Arc<str>>| value.as_ref().map_or(0, |value| value.len());
        let bytes = self.name.len() + if is_new { text(&change.2) + text(&change.3) } else { 0 };
        if found.bytes + bytes > CHANGED_BYTES_MAX {
            found.left_out += 1;
            return;
        }
        found.bytes += bytes;
        found.changes.entry(change).or_default().insert(self.name.into());
    }

    /// Records an option's change if the texts differ. An empty text means no value.
    pub(super) fn text(&mut self, option: &str, before: String, after: String) {
        if before != after {
            let value = |text: String| (!text.is_empty()).then_some(text);
            self.option(option, value(before), value(after));
        }
    }
}

/// Returns what operators changed with an entry, if anything.
pub(super) fn collect(
    before: &State,
    after: &State,
    touched: &DirtyRecords,
    events: &[Event],
) -> Option<OperatorChange> {
    // Destructure exhaustively, so that a new kind of record does not compile until it is audited or ignored.
    let DirtyRecords { groups, users, pools, applied: _, drains, memberships, redis_clusters, history: _, rollout } =
        touched;
    let resets = events.iter().filter(|event| matches!(event.kind, EventKind::Reset(_)));
    let resets: BTreeSet<GroupId> = resets.filter_map(|event| event.group).collect();
    let mut found = ChangeCollector::default();
    // The state's clock stays ahead after a clock jump, and would expire a `failover until` that was just set. So
    // nothing expires here: values are recorded as they were set.
    let now = match after.header().level {
        ..SET_VALUES_LEVEL => after.header().now,
        _ => Timestamp(0),
    };
    for id in groups {
        match (before.group(*id), after.group(*id)) {
            (Some(old), Some(new)) => {
                let mut object = found.of(ObjectKind::Group, new.name.as_str());
                group(&mut object, old, new, now);
                let gone = some(gone(old, new));
                if resets.contains(id) {
                    object.option(&ChangeKind::Reset.option(), gone, None);
                } else if gone.is_some() && new.members.keys().all(|address| old.members.contains_key(address)) {
                    // Report a removal only if no address is new: otherwise the member may just have changed address.
                    object.option("instances", gone, None);
                }
            }
            (None, Some(new)) => {
                let mut object = found.of(ObjectKind::Group, new.name.as_str());
                object.option("", None, Some(group_text(new, now)));
            }
            (Some(old), None) => {
                let mut object = found.of(ObjectKind::Group, old.name.as_str());
                object.option("", Some(group_text(old, now)), None);
            }
            (None, None) => {}
        }
    }
    wishes(&mut found, before, after, groups);
    if after.header().level >= ROLLOUTS_LEVEL {
        keepers(&mut found, before, after, groups);
    }
    for id in memberships {
        let wanted = |state: &State| -> BTreeSet<String> {
            let membership = state.membership(*id);
            let joining = membership.iter().flat_map(|known| known.joining.keys());
            let leaving = membership.iter().flat_map(|known| &known.leaving);
            let joining = joining.map(|address| format!("{address} joins"));
            joining.chain(leaving.map(|address| format!("{address} leaves"))).collect()
        };
        // Record the request and its completion, but not the steps in between.
        let new: Vec<String> = wanted(after).difference(&wanted(before)).cloned().collect();
        let Some(group) = after.group(*id) else { continue };
        let mut object = found.of(ObjectKind::Group, group.name.as_str());
        if !new.is_empty() {
            object.option("instances", None, Some(new.join(", ")));
        }
        let cancelled = cancelled(group, [before, after].map(|state| state.membership(*id).map(Arc::as_ref)));
        if !cancelled.is_empty() && after.header().level >= ROLLOUTS_LEVEL {
            object.option("instances", Some(cancelled), Some("cancelled".to_owned()));
        }
    }
    for host in drains {
        let text = |state: &State| {
            let drain = state.drain(*host).filter(|drain| drain.is_active())?;
            let (date, time) = drain.until.date_and_time();
            let end = if drain.until_undrain { "until undrain, expected by" } else { "until" };
            Some(format!("{end} {date} {time} UTC"))
        };
        let (old, new) = (text(before), text(after));
        if old != new {
            let mut object = found.of(ObjectKind::Cluster, ObjectKind::CLUSTER);
            object.option(&drain_option(*host), old, new);
        }
    }
    for name in pools {
        let mut object = found.of(ObjectKind::Pool, name.as_str());
        match (before.pool(name.as_str()), after.pool(name.as_str())) {
            (Some(old), Some(new)) => {
                if !Arc::ptr_eq(&old.config, &new.config) && old.config != new.config {
                    for value in pools::differences(&old.config, &new.config) {
                        object.option(&value.name, some(value.from), some(value.to));
                    }
                }
                merges(&mut object, old, new);
                inherited(&mut object, &old.own, &new.own, now);
            }
            (None, Some(new)) => {
                object.option("", None, Some(pool_text(new)));
                inherited(&mut object, &SettingOverrides::default(), &new.own, now);
            }
            (Some(old), None) => object.option("", Some(pool_text(old)), None),
            (None, None) => {}
        }
    }
    for name in redis_clusters {
        let [old, new] = [before, after].map(|state| state.redis_cluster(name.as_str()).map(Arc::as_ref));
        super::redis_clusters::note(&mut found.of(ObjectKind::RedisCluster, name.as_str()), old, new, now);
    }
    for name in users {
        let [old, new] = [before, after].map(|state| state.users().get(name.as_str()));
        user(&mut found.of(ObjectKind::User, name.as_str()), old.map(Arc::as_ref), new.map(Arc::as_ref));
    }
    header(&mut found, before.header(), after.header(), now);
    let begun = |state: &State| state.rollout().map(|rollout| rollout.begun);
    if *rollout && found.changes.is_empty() && begun(before) != begun(after) && after.header().level >= ROLLOUTS_LEVEL {
        // The fleet file is unchanged, but applying it started a rollout to instances whose settings had drifted.
        let mut object = found.of(ObjectKind::Cluster, ObjectKind::CLUSTER);
        object.option("redis settings", None, Some("given to instances that differ".to_owned()));
    }
    found.finish()
}

/// Returns the option of the cluster under which the drains of a host are recorded.
pub(super) fn drain_option(host: IpAddr) -> String {
    format!("drain of {host}")
}

impl ChangeCollector {
    fn finish(self) -> Option<OperatorChange> {
        let left_out = self.left_out;
        let value = |((kind, option, before, after), names): (ValueChangeKey, BTreeSet<Arc<str>>)| ChangedValue {
            kind,
            option,
            before,
            after,
            names: names.into_iter().collect(),
        };
        let values: Vec<ChangedValue> = self.changes.into_iter().map(value).collect();
        (!values.is_empty()).then_some(OperatorChange { values, left_out })
    }
}

/// Records changes in the number of groups per keeper. Operators do not decide this, but want to
/// know when it changed.
fn keepers(found: &mut ChangeCollector, before: &State, after: &State, groups: &BTreeSet<GroupId>) {
    let mut changed: BTreeSet<Address> = BTreeSet::new();
    for (old, new) in groups.iter().filter_map(|id| before.group(*id).zip(after.group(*id))) {
        if old.keeper != new.keeper {
            changed.extend(old.keeper.into_iter().chain(new.keeper));
        }
    }
    for address in changed {
        let count = |state: &State| state.groups().filter(|group| group.keeper == Some(address)).count();
        let name = address.to_string();
        let mut object = found.of(ObjectKind::Keeper, &name);
        object.text("groups", count(before).to_string(), count(after).to_string());
    }
}

/// Describes the pending joins and leaves that were dropped without being completed.
fn cancelled(group: &Group, [before, after]: [Option<&Membership>; 2]) -> String {
    let is_member = |address: &Address| group.members.contains_key(address);
    let joins = |address: &&Address| after.is_some_and(|after| after.joining.contains_key(*address));
    let leaves = |address: &&Address| after.is_some_and(|after| after.leaving.contains(*address));
    let joining = before.into_iter().flat_map(|before| before.joining.keys());
    let joining = joining.filter(|address| !joins(address) && !is_member(address));
    let leaving = before.into_iter().flat_map(|before| &before.leaving);
    let leaving = leaving.filter(|address| !leaves(address) && is_member(address));
    let joining = joining.map(|address| format!("{address} joins"));
    texts(joining.chain(leaving.map(|address| format!("{address} leaves"))))
}

fn some(text: String) -> Option<String> {
    (!text.is_empty()).then_some(text)
}

pub(super) fn texts<T: ToString>(values: impl Iterator<Item = T>) -> String {
    let texts: Vec<String> = values.map(|value| value.to_string()).collect();
    texts.join(", ")
}

/// Records how many primaries were scheduled to move, or had their move cancelled.
fn wishes(found: &mut ChangeCollector, before: &State, after: &State, groups: &BTreeSet<GroupId>) {
    let both = groups.iter().filter_map(|id| Some((before.group(*id)?, after.group(*id)?)));
    let changed: Vec<_> = both.filter(|(old, new)| old.wish != new.wish && old.primary == new.primary).collect();
    let new = changed.iter().filter(|(_, new)| new.wish.is_some()).count();
    let mut object = found.of(ObjectKind::Cluster, ObjectKind::CLUSTER);
    if new > 0 {
        object.option("primaries that move", None, Some(new.to_string()));
    } else if !changed.is_empty() {
        object.option("primaries that move", Some(changed.len().to_string()), Some("none".to_owned()));
    }
}

fn group(object: &mut ObjectRecorder<'_>, old: &Group, new: &Group, now: Timestamp) {
    for row in settings::differing(&old.config, &new.config) {
        // Skip inherited values: their change is recorded once at its source, not for thousands of groups.
        if !old.own.has(row.name) && !new.own.has(row.name) {
            continue;
        }
        let shown = |group: &Group| {
            let value = (row.value)(&group.config, now).to_string();
            let inherited = if group.own.has(row.name) { "" } else { " (inherited)" };
            some(value).map(|value| value + inherited)
        };
        let (before, after) = (shown(old), shown(new));
        // Secrets are masked, so a changed secret looks the same before and after.
        if row.is_secret || before != after {
            object.option(row.name, before, after);
        }
    }
    redis(object, &old.own.redis, &new.own.redis);
    credentials(object, old.config.credentials.as_deref(), new.config.credentials.as_deref());
    for (address, member) in &new.members {
        let Some(known) = old.members.get(address) else {
            continue;
        };
        if known.reads != member.reads {
            let [before, after] = [known, member].map(|member| reads_text(member.reads.as_ref()));
            object.text(&format!("reads {address}"), before, after);
        }
    }
}

/// Records changes of the managed users. Passwords and their hashes are never included.
pub(super) fn credentials(object: &mut ObjectRecorder<'_>, old: Option<&Credentials>, new: Option<&Credentials>) {
    let names: BTreeSet<&String> = old.iter().chain(&new).flat_map(|credentials| credentials.users.keys()).collect();
    for name in names {
        let [old, new] = [old, new].map(|credentials| credentials?.user(name));
        let [before, after] = [old, new].map(|user| user.and_then(|user| user.rules.clone()).unwrap_or_default());
        object.text(&format!("rules of user {name}"), before, after);
        let [before, after] = [old, new].map(|user| user.map(|user| (&user.current.hash, user.is_rotating())));
        if before != after {
            let shown = |(_, is_rotating)| if is_rotating { "old and new" } else { settings::MASK }.to_owned();
            // A rotation has an old password, even if the nodes have not managed this user before.
            let is_rotating = after.is_some_and(|(_, is_rotating)| is_rotating);
            let before = match before {
                None if is_rotating => Some(settings::MASK.to_owned()),
                known => known.map(shown),
            };
            object.option(&format!("password of user {name}"), before, after.map(shown));
        }
    }
}

/// Records changes in the settings that groups inherit from the fleet or a pool.
pub(super) fn inherited(
    object: &mut ObjectRecorder<'_>,
    old: &SettingOverrides,
    new: &SettingOverrides,
    now: Timestamp,
) {
    if old == new {
        return;
    }
    for row in settings::TABLE {
        let of_row = |own: &SettingOverrides| -> Vec<Setting> {
            let settings = own.settings.iter().filter(|setting| settings::belongs_to_row(row, setting));
            settings.cloned().collect()
        };
        let (before, after) = (of_row(old), of_row(new));
        if before == after {
            continue;
        }
        let [before, after] = [before, after].map(|settings| {
            let mut config = GroupConfig::default();
            for setting in &settings {
                _ = settings::apply(&mut config, setting);
            }
            (!settings.is_empty()).then(|| (row.value)(&config, now).to_string())
        });
        object.option(row.name, before, after);
    }
    redis(object, &old.redis, &new.redis);
}

/// Records changes in the desired Redis settings, none of which is a secret.
fn redis(object: &mut ObjectRecorder<'_>, old: &BTreeMap<String, String>, new: &BTreeMap<String, String>) {
    let names: BTreeSet<&String> = old.keys().chain(new.keys()).collect();
    for name in names {
        let (before, after) = (old.get(name), new.get(name));
        if before != after {
            object.option(&format!("redis.{name}"), before.cloned(), after.cloned());
        }
    }
}

/// Lists the instances that are no longer members of the group.
fn gone(old: &Group, new: &Group) -> String {
    let members = old.members.keys();
    texts(members.filter(|address| !new.members.contains_key(address)))
}

/// Describes a group: its instances, primary first, and its own non-default settings.
fn group_text(group: &Group, now: Timestamp) -> String {
    let replicas = group.replicas().map(|(address, _)| address);
    let instances: Vec<&Address> = std::iter::once(&group.primary).chain(replicas).collect();
    let rows = settings::TABLE.iter().filter_map(|row| {
        let value = (row.value)(&group.config, now);
        let is_own = group.own.has(row.name) && value != row.default_value();
        is_own.then(|| format!("{} {value}", row.name))
    });
    texts(instances.iter().map(ToString::to_string).chain(rows))
}

fn reads_text(reads: Option<&ReadOverride>) -> String {
    let Some(ReadOverride { serves, until, reason }) = reads else {
        return "auto".to_owned();
    };
    let mut text = if *serves { "on" } else { "off" }.to_owned();
    if let Some(until) = until {
        text.push_str(&format!(" until {}", until.0.div_ceil(1_000)));
    }
    if !reason.is_empty() {
        text.push_str(&format!(" \"{reason}\""));
    }
    text
}

/// Records who has started, changed or cancelled a merge. Its completion shows as the change of the pool's servers.
fn merges(object: &mut ObjectRecorder<'_>, old: &Pool, new: &Pool) {
    let text = |merge: &Merge| match merge.stage {
        MergeStage::Copying => merge.desired.to_string(),
        MergeStage::Cancelling | MergeStage::Withdrawing | MergeStage::Cancelled => "cancelled".to_owned(),
    };
    for (source, merge) in new.merges.iter() {
        let before = old.merges.get(source).map(text);
        if before != Some(text(merge)) {
            object.option(&format!("merge of {source}"), before, Some(text(merge)));
        }
    }
}

fn pool_text(pool: &Pool) -> String {
    let rules = &pool.config.rules;
    let servers = pool.config.servers.len();
    format!("{servers} servers, {} {}", rules.hash.name(), rules.distribution.name())
}

/// Records changes of a user. Passwords and their hashes are never included.
fn user(object: &mut ObjectRecorder<'_>, old: Option<&User>, new: Option<&User>) {
    let rules = |user: &User| {
        let passwords = Vec::new();
        User { passwords, ..user.clone() }.to_string()
    };
    match (old, new) {
        (Some(old), Some(new)) => {
            object.text("rules", rules(old), rules(new));
            if old.passwords != new.passwords {
                let shown = |user: &User| (!user.passwords.is_empty()).then(|| settings::MASK.to_owned());
                object.option("password", shown(old), shown(new));
            }
        }
        (None, Some(new)) => object.option("", None, Some(rules(new))),
        (Some(old), None) => object.option("", Some(rules(old)), None),
        (None, None) => {}
    }
}

/// Records cluster-wide changes, which belong to no single group, pool or user.
fn header(found: &mut ChangeCollector, old: &StateHeader, new: &StateHeader, now: Timestamp) {
    // Destructure exhaustively, so that a new field does not compile until it is audited or ignored.
    let StateHeader {
        cluster: _,
        level: _,
        founded: _,
        protected: _,
        initial_defaults: _,
        revision: _,
        now: _,
        next_group: _,
        nodes,
        removed: _,
        shared,
        fleet,
        users_changed: _,
        planned_work,
        generation: _,
        forgotten: _,
        standing,
        takeovers,
        joins,
    } = new;
    super::joined::note(found, &old.joins, joins);
    let mut object = found.of(ObjectKind::Cluster, ObjectKind::CLUSTER);
    object.text("planned-work", old.planned_work.to_string(), planned_work.to_string());
    let [before, after] = [&old.standing, standing].map(|standing| standing.history_label().to_owned());
    object.text("orders", before, after);
    for (lost, takeover) in takeovers {
        let text = |known: Option<&RegionTakeover>| known.map_or_else(String::new, |known| format!("by {}", known.to));
        let before = old.takeovers.get(lost).filter(|before| *before == takeover);
        object.text(&format!("takeover of {lost}"), text(before), text(Some(takeover)));
    }
    let name = |id: &NodeId| format!("node-{id}");
    let ids: BTreeSet<&NodeId> = old.nodes.keys().chain(nodes.keys()).collect();
    for id in ids {
        let address = |node: Option<&Node>| node.map(|node| node.address.clone());
        let [before, after] = [&old.nodes, nodes].map(|nodes| address(nodes.get(id)));
        if before != after {
            found.of(ObjectKind::Node, &name(id)).option("", before, after);
        }
    }
    if old.shared != *shared {
        let yes_no = |yes: bool| if yes { "yes" } else { "no" }.to_owned();
        let mut object = found.of(ObjectKind::Cluster, ObjectKind::CLUSTER);
        let [before, after] = [&old.shared, shared].map(|shared| yes_no(shared.resolve_hostnames));
        object.text("resolve-hostnames", before, after);
        let [before, after] = [&old.shared, shared].map(|shared| yes_no(shared.announce_hostnames));
        object.text("announce-hostnames", before, after);
        let [before, after] = [&old.shared, shared].map(|shared| yes_no(shared.protect_local));
        object.text("protect-local", before, after);
        let [before, after] = [&old.shared, shared].map(|shared| yes_no(shared.trusts_local));
        object.text("trust-local", before, after);
        let [before, after] = [&old.shared, shared].map(|shared| yes_no(shared.closed));
        object.text("closed", before, after);
        for id in nodes.keys() {
            let [before, after] =
                [&old.shared, shared].map(|shared| shared.outside.get(id).cloned().unwrap_or_default());
            found.of(ObjectKind::Node, &name(id)).text("outside-address", before, after);
        }
        let ids: BTreeSet<&NodeId> = old.shared.announced.keys().chain(shared.announced.keys()).collect();
        for id in ids {
            let place = |announced: Option<&AnnouncedAddress>| match announced {
                Some(AnnouncedAddress { host, port }) => format!("{host}:{port}"),
                None => String::new(),
            };
            let [before, after] = [&old.shared, shared].map(|shared| place(shared.announced.get(id)));
            found.of(ObjectKind::Node, &name(id)).text("announced", before, after);
        }
    }
    if old.fleet != *fleet {
        let none = AppliedFile::default();
        let [old, new] = [&old.fleet, fleet].map(|fleet| fleet.as_deref().unwrap_or(&none));
        let mut defaults = found.of(ObjectKind::Defaults, ObjectKind::DEFAULTS);
        inherited(&mut defaults, &old.defaults, &new.defaults, now);
        let mut object = found.of(ObjectKind::Cluster, ObjectKind::CLUSTER);
        for (kind, before, after) in [("zone", &old.zones, &new.zones), ("region", &old.regions, &new.regions)] {
            for name in before.keys().chain(after.keys()).collect::<BTreeSet<_>>() {
                let [before, after] = [before, after].map(|places| texts(places.get(name).into_iter().flatten()));
                object.text(&format!("{kind} {name}"), before, after);
            }
        }
    }
}
