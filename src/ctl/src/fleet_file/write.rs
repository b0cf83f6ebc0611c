//! Writes a fleet as a file that `apply` reads back.

use std::collections::BTreeMap;

use cfgserver_model::pools::{PoolConfig, PoolName, PoolServer};
use cfgserver_model::settings::{self, SettingDisplayValue, TABLE};
use cfgserver_model::{
    GroupConfig, GroupName, RedisClusterConfig, RedisClusterName, SettingOverrides, Timestamp, is_default,
    redis_settings,
};
use cfgserver_protocol::{Fleet, FleetGroup};
use toml_edit::{Array, DocumentMut, InlineTable, Item, Table, Value};

/// Length of the cluster id prefix written to the file: enough to tell clusters apart.
const ID_CHARS: usize = 8;

/// Settings as TOML values, by name.
type TomlSettings = BTreeMap<&'static str, Value>;

/// Whether two options have the same value, or are both absent.
pub(super) fn is_same(one: Option<&Value>, other: Option<&Value>) -> bool {
    one.map(Value::to_string) == other.map(Value::to_string)
}

/// A TOML section after an empty line, as text that can be appended to any file.
fn section<K: AsRef<str>>(path: &[&str], options: impl IntoIterator<Item = (K, Value)>) -> String {
    let mut table: Table = options.into_iter().map(|(key, value)| (key.as_ref().to_owned(), value)).collect();
    table.decor_mut().set_prefix("\n");
    for key in path.iter().rev() {
        table = Table::from_iter([(*key, Item::Table(table))]);
        table.set_implicit(true);
    }
    DocumentMut::from(table).to_string()
}

/// Like [`section`], but empty if there are no options.
fn optional_section<K: AsRef<str>>(path: &[&str], options: Vec<(K, Value)>) -> String {
    match options.is_empty() {
        true => String::new(),
        false => section(path, options),
    }
}

/// Renders a fleet as a fleet file.
pub fn to_toml(fleet: &Fleet) -> String {
    to_toml_beside(fleet, &Fleet::default())
}

/// Renders a fleet that is to be added to `cluster`. Its groups keep the settings that they share if the cluster has other groups,
/// which would inherit them as defaults.
pub(super) fn to_toml_beside(fleet: &Fleet, cluster: &Fleet) -> String {
    let mut text = String::new();
    if let Some(cluster) = &fleet.cluster {
        let id: String = cluster.chars().take(ID_CHARS).collect();
        text += &DocumentMut::from(Table::from_iter([("cluster", Value::from(id))])).to_string();
    }
    text.push_str(&lists_section("zones", &fleet.zones));
    text.push_str(&lists_section("regions", &fleet.regions));
    let groups = fleet.groups.iter();
    let own: BTreeMap<&GroupName, TomlSettings> = groups.map(|(name, group)| (name, values(&group.own))).collect();
    let has_others = !cluster.redis_clusters.is_empty() || cluster.groups.keys().any(|name| !own.contains_key(name));
    let common = if has_others { TomlSettings::new() } else { common(fleet, &own) };
    let mut defaults = values(&fleet.defaults);
    defaults.extend(common.clone());
    text += &optional_section(&["defaults"], in_order(&defaults, &TomlSettings::new()));
    text += &redis_section(&["defaults"], &fleet.defaults);
    let inline = inline_groups(fleet, &own, &common);
    for name in fleet.pools.keys() {
        put_pool(&mut text, fleet, name, &inline);
    }
    for name in fleet.groups.keys().filter(|name| !inline.contains_key(name)) {
        put_group(&mut text, fleet, name, &common);
    }
    for (name, config) in &fleet.redis_clusters {
        text.push_str(&redis_cluster_section(name, config));
    }
    for (name, pools) in &fleet.joined {
        text.push_str(&joined_section(name, pools));
    }
    text
}

pub(super) fn joined_section(name: &PoolName, pools: &[PoolName; 2]) -> String {
    section(&["joined", name.as_str()], [("pools", list(pools))])
}

/// Groups whose instances are written inline in their server entry rather than in a section of
/// their own.
pub(super) type InlineGroups<'a> = BTreeMap<&'a GroupName, &'a FleetGroup>;

/// Returns the new groups to write inline in a new server entry. `known` is the fleet that the
/// files already describe.
pub(super) fn new_inline_groups<'a>(fleet: &'a Fleet, known: &Fleet) -> InlineGroups<'a> {
    let groups = fleet.groups.iter();
    let own = groups.map(|(name, group)| (name, values(&group.own))).collect::<BTreeMap<_, _>>();
    let mut inline = inline_groups(fleet, &own, &TomlSettings::new());
    for (name, pool) in &known.pools {
        let stays = |server: &&PoolServer| pool.servers.iter().any(|known| known.name == server.name);
        let servers = fleet.pools.get(name).map_or(&[][..], |pool| pool.servers.as_slice());
        for server in servers.iter().filter(stays) {
            inline.remove(&server.group);
        }
    }
    inline.retain(|name, _| !known.groups.contains_key(*name));
    inline
}

/// Renders the pool sections and the group sections that `known` lacks.
pub(super) fn additions(fleet: &Fleet, known: &Fleet, inline: &InlineGroups<'_>) -> (String, String) {
    let (mut pools, mut groups) = (String::new(), String::new());
    for name in fleet.pools.keys().filter(|name| !known.pools.contains_key(*name)) {
        put_pool(&mut pools, fleet, name, inline);
    }
    let is_new = |name: &&GroupName| !known.groups.contains_key(*name) && !inline.contains_key(name);
    for name in fleet.groups.keys().filter(is_new) {
        put_group(&mut groups, fleet, name, &TomlSettings::new());
    }
    (pools, groups)
}

/// The section of all zones or of all regions; empty if there are none.
pub(super) fn lists_section(name: &str, lists: &BTreeMap<String, Vec<String>>) -> String {
    optional_section(&[name], lists.iter().map(|(name, of)| (name, list(of))).collect())
}

/// A section that only has settings; empty if there are none.
pub(super) fn settings_section(path: &[&str], own: &SettingOverrides) -> String {
    optional_section(path, in_order(&values(own), &TomlSettings::new())) + &redis_section(path, own)
}

fn put_pool(text: &mut String, fleet: &Fleet, name: &PoolName, inline: &InlineGroups<'_>) {
    let Some(pool) = fleet.pools.get(name) else { return };
    let usual: TomlSettings = pool_values(&PoolConfig::default()).collect();
    let is_written = |(option, value): &(&str, Value)| {
        ["hash", "distribution"].contains(option) || !is_same(usual.get(option), Some(value))
    };
    let passed_on = fleet.pool_settings.get(name).cloned().unwrap_or_default();
    let options = pool_values(pool).filter(is_written);
    let options = options.chain(in_order(&values(&passed_on), &TomlSettings::new()));
    let path = ["pools", name.as_str()];
    *text += &section(&path, options.chain([("servers", server_list(pool, inline))]));
    *text += &optional_section(&["pools", name.as_str(), "clients"], client_values(pool));
    *text += &redis_section(&path, &passed_on);
}

fn put_group(text: &mut String, fleet: &Fleet, name: &GroupName, common: &TomlSettings) {
    let Some(group) = fleet.groups.get(name) else { return };
    let instances = (!group.instances.is_empty()).then(|| ("instances", list(&group.endpoints())));
    let path = ["groups", name.as_str()];
    *text += &section(&path, instances.into_iter().chain(in_order(&values(&group.own), common)));
    *text += &redis_section(&path, &group.own);
}

pub(super) fn redis_cluster_section(name: &RedisClusterName, config: &RedisClusterConfig) -> String {
    let settings = in_order(&values(&config.overrides()), &TomlSettings::new());
    let (path, options) = (["redis-clusters", name.as_str()], redis_cluster_values(config).chain(settings));
    section(&path, options) + &redis_section(&path, &config.overrides())
}

/// What a Redis Cluster has besides settings of groups, in the order of the file.
pub(super) fn redis_cluster_values(config: &RedisClusterConfig) -> impl Iterator<Item = (&'static str, Value)> {
    let replace_after = Some(config.replace_after).filter(|after| !is_default(after));
    let values = [
        ("seeds", (!config.seeds.is_empty()).then(|| list(&config.seeds))),
        ("spares", (!config.spares.is_empty()).then(|| list(&config.spares))),
        ("replace-after", replace_after.map(|after| after.to_string().into())),
        ("shards", config.shape.shards.map(toml_number)),
        ("replicas", config.shape.replicas.map(toml_number)),
        ("remove-first", (!config.remove_first.is_empty()).then(|| list(&config.remove_first))),
        ("migration-rate", config.migration.rate.map(|rate| rate.to_string().into())),
        ("migrate-key-by-key", config.migration.key_by_key.then(|| true.into())),
        ("migrate-atomically", config.migration.atomic.then(|| true.into())),
    ];
    values.into_iter().filter_map(|(option, value)| Some((option, value?)))
}

fn redis_section(parent: &[&str], own: &SettingOverrides) -> String {
    optional_section(&[parent, &["redis"]].concat(), redis_values(own))
}

/// Redis settings as people write them.
pub(super) fn redis_values(own: &SettingOverrides) -> Vec<(String, Value)> {
    let value = |(name, value): (&String, &String)| {
        let setting = redis_settings::find(name);
        let value = setting.map_or_else(|| value.clone(), |setting| setting.kind.format_value(value));
        (name.clone(), value.into())
    };
    own.redis.iter().map(value).collect()
}

/// The clients of a pool, with their rights.
pub(super) fn client_values(pool: &PoolConfig) -> Vec<(String, Value)> {
    let clients = pool.clients.iter();
    clients.map(|(range, rights)| (range.to_string(), rights.word().into())).collect()
}

/// Returns the groups to write inline in their server entry: those that are named after the server,
/// used by no other server, and have no settings of their own.
fn inline_groups<'a>(
    fleet: &'a Fleet,
    own: &BTreeMap<&GroupName, TomlSettings>,
    common: &TomlSettings,
) -> InlineGroups<'a> {
    let mut users: BTreeMap<&GroupName, usize> = BTreeMap::new();
    for server in fleet.pools.values().flat_map(|pool| &pool.servers) {
        *users.entry(&server.group).or_default() += 1;
    }
    let mut inline = BTreeMap::new();
    for (name, pool) in &fleet.pools {
        for server in &pool.servers {
            let Some(group) = fleet.groups.get(&server.group).filter(|group| !group.instances.is_empty()) else {
                continue;
            };
            let is_named_after = name.group_name_for(&server.name).as_ref() == Ok(&server.group);
            let own = &own[&server.group];
            let differs = |name| !is_same(own.get(name), common.get(name));
            let has_own = own.keys().chain(common.keys()).any(differs) || !group.own.redis.is_empty();
            if is_named_after && users[&server.group] == 1 && !has_own {
                inline.insert(&server.group, group);
            }
        }
    }
    inline
}

/// The servers of a pool, one per line.
pub(super) fn server_list(pool: &PoolConfig, inline: &InlineGroups<'_>) -> Value {
    let line = |server| server_entry(pool, server, inline).decorated("\n  ", "");
    let mut list = Array::new();
    pool.servers.iter().for_each(|server| list.push_formatted(line(server)));
    list.set_trailing_comma(true);
    list.set_trailing("\n");
    list.into()
}

pub(super) fn server_entry(pool: &PoolConfig, server: &PoolServer, inline: &InlineGroups<'_>) -> Value {
    let mut table = InlineTable::new();
    table.insert("name", server.name.as_str().into());
    if let Some(whole) = pool.parts.get(&server.name) {
        table.insert("part-of", whole.as_str().into());
    }
    match inline.get(&server.group) {
        Some(group) => table.insert("instances", list(&group.endpoints())),
        None => table.insert("group", server.group.as_str().into()),
    };
    if server.weight != 1 {
        table.insert("weight", toml_number(server.weight));
    }
    table.into()
}

/// What a pool has besides servers and settings of groups, in the order of the file.
pub(super) fn pool_values(pool: &PoolConfig) -> impl Iterator<Item = (&'static str, Value)> {
    let (rules, reads) = (&pool.rules, &pool.reads);
    let requests = Some(pool.requests_per_second).filter(|number| *number > 0);
    let values = [
        ("home", (!pool.home.is_empty()).then(|| pool.home.as_str().into())),
        ("hash", Some(rules.hash.name().into())),
        ("distribution", Some(rules.distribution.name().into())),
        ("hash-tag", rules.hash_tag.as_ref().map(|tag| tag.as_str().into())),
        ("read-replicas", Some(reads.read_replicas.into())),
        ("max-replica-lag-bytes", Some(toml_number(reads.max_replica_lag_bytes))),
        ("read-return-after-seconds", Some(toml_number(reads.read_return_after_seconds))),
        ("min-replicas-to-read", Some(toml_number(reads.min_replicas_to_read))),
        ("requests-per-second", requests.map(toml_number)),
    ];
    values.into_iter().filter_map(|(option, value)| Some((option, value?)))
}

/// The values that are not inherited, in the order of the table of settings.
fn in_order(values: &TomlSettings, inherited: &TomlSettings) -> Vec<(&'static str, Value)> {
    let own = TABLE.iter().filter_map(|row| Some((row.name, values.get(row.name)?.clone())));
    own.filter(|(name, value)| !is_same(inherited.get(name), Some(value))).collect()
}

/// Returns the non-secret group settings in `own` as TOML text.
pub(super) fn values(own: &SettingOverrides) -> TomlSettings {
    let mut config = GroupConfig::default();
    let mut names = Vec::new();
    for setting in &own.settings {
        settings::apply(&mut config, setting);
        names.push(settings::row(setting).name);
    }
    let rows = TABLE.iter().filter(|row| names.contains(&row.name) && !row.is_secret);
    let value = |shown: SettingDisplayValue<'_>| match shown {
        SettingDisplayValue::Number(value) => toml_number(value),
        SettingDisplayValue::Text(text) => text.into(),
        SettingDisplayValue::Pairs(names) => Value::from_iter(names.iter().map(|(command, to)| (command, to.as_str()))),
        SettingDisplayValue::Automatic(automatic) => automatic.to_string().into(),
    };
    rows.map(|row| (row.name, value((row.value)(&config, Timestamp(0))))).collect()
}

/// Returns the settings that all groups share, to be written once as defaults. Empty if the fleet
/// already has defaults. Omits settings that a pool sets or that Redis Clusters would inherit.
fn common(fleet: &Fleet, groups: &BTreeMap<&GroupName, TomlSettings>) -> TomlSettings {
    if !fleet.defaults.settings.is_empty() {
        return TomlSettings::new();
    }
    let mut groups = groups.values();
    let mut common = groups.next().cloned().unwrap_or_default();
    for values in groups {
        common.retain(|name, value| is_same(values.get(name), Some(value)));
    }
    common.retain(|name, _| fleet.redis_clusters.is_empty() || !RedisClusterConfig::SETTINGS.contains(name));
    common.remove(settings::OUTSIDE.name);
    // As defaults, Sentinel's timings would override the cluster's initial ones for all other groups too.
    for row in settings::TIMINGS {
        common.retain(|name, value| *name != row.name || value.to_string() != row.default_value().to_string());
    }
    for pool in fleet.pool_settings.values() {
        let pool = values(pool);
        common.retain(|name, _| !pool.contains_key(name));
    }
    common
}

pub(super) fn list(items: &[impl ToString]) -> Value {
    items.iter().map(ToString::to_string).collect()
}

/// TOML integers are signed, so a larger number is written as a string. The reader accepts both.
pub fn toml_number(number: impl TryInto<i64> + ToString + Copy) -> Value {
    number.try_into().map_or_else(|_| number.to_string().into(), Value::from)
}
