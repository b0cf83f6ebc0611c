//! Writes a fleet as a file that `apply` reads back.

use std::collections::BTreeMap;
use std::fmt::Write;

use cfgserver_leader::fleet::{Fleet, FleetGroup};
use cfgserver_model::pools::{PoolConfig, PoolName, PoolServer, ServerName};
use cfgserver_model::settings::{self, Shown, TABLE};
use cfgserver_model::{
    GroupConfig, GroupName, OwnSettings, RedisClusterConfig, RedisClusterName, Timestamp, is_default, redis_settings,
};

/// Enough of a cluster's id to tell it from others.
const ID_CHARS: usize = 8;

/// Settings in the form of the file, by their names.
type Values = BTreeMap<&'static str, String>;

/// The file of a fleet.
pub fn to_toml(fleet: &Fleet) -> String {
    let mut text = String::new();
    if let Some(cluster) = &fleet.cluster {
        let id: String = cluster.chars().take(ID_CHARS).collect();
        _ = writeln!(text, "cluster = {}", quoted(&id));
    }
    text.push_str(&lists_section("zones", &fleet.zones));
    text.push_str(&lists_section("regions", &fleet.regions));
    let groups = fleet.groups.iter();
    let own: BTreeMap<&GroupName, Values> = groups.map(|(name, group)| (name, values(&group.own))).collect();
    let common = common(fleet, &own);
    let mut defaults = values(&fleet.defaults);
    defaults.extend(common.clone());
    if !defaults.is_empty() {
        text.push_str("\n[defaults]\n");
        put_values(&mut text, &defaults, &Values::new());
    }
    put_redis(&mut text, "defaults", &fleet.defaults);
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
    format!("\n[joined.{}]\npools = {}\n", key(name.as_str()), joined_pools(pools))
}

pub(super) fn joined_pools(pools: &[PoolName; 2]) -> String {
    list(&pools.each_ref().map(ToString::to_string))
}

/// The groups that stand with their server, with their instances.
pub(super) type Inline<'a> = BTreeMap<&'a GroupName, &'a FleetGroup>;

/// The new groups that stand with a new server. `known` is what the files have.
pub(super) fn new_inline_groups<'a>(fleet: &'a Fleet, known: &Fleet) -> Inline<'a> {
    let groups = fleet.groups.iter();
    let own = groups.map(|(name, group)| (name, values(&group.own))).collect();
    let mut inline = inline_groups(fleet, &own, &Values::new());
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

/// The sections of pools and those of groups that `known` does not have.
pub(super) fn additions(fleet: &Fleet, known: &Fleet, inline: &Inline<'_>) -> (String, String) {
    let (mut pools, mut groups) = (String::new(), String::new());
    for name in fleet.pools.keys().filter(|name| !known.pools.contains_key(*name)) {
        put_pool(&mut pools, fleet, name, inline);
    }
    let is_new = |name: &&GroupName| !known.groups.contains_key(*name) && !inline.contains_key(name);
    for name in fleet.groups.keys().filter(is_new) {
        put_group(&mut groups, fleet, name, &Values::new());
    }
    (pools, groups)
}

/// The section of all zones or of all regions; empty if there are none.
pub(super) fn lists_section(section: &str, lists: &BTreeMap<String, Vec<String>>) -> String {
    if lists.is_empty() {
        return String::new();
    }
    let lines = lists.iter().map(|(name, of)| format!("{} = {}\n", key(name), list(of)));
    format!("\n[{section}]\n{}", lines.collect::<String>())
}

/// A section that only has settings; empty if there are none.
pub(super) fn settings_section(section: &str, own: &OwnSettings) -> String {
    let (mut text, values) = (String::new(), values(own));
    if !values.is_empty() {
        _ = writeln!(text, "\n[{section}]");
        put_values(&mut text, &values, &Values::new());
    }
    put_redis(&mut text, section, own);
    text
}

fn put_pool(text: &mut String, fleet: &Fleet, name: &PoolName, inline: &Inline<'_>) {
    let Some(pool) = fleet.pools.get(name) else { return };
    _ = writeln!(text, "\n[pools.{}]", key(name.as_str()));
    let usual: Vec<_> = pool_values(&PoolConfig::default()).collect();
    let is_written = |value: &(&str, String)| ["hash", "distribution"].contains(&value.0) || !usual.contains(value);
    for (option, value) in pool_values(pool).filter(is_written) {
        _ = writeln!(text, "{option} = {value}");
    }
    let passed_on = fleet.pool_settings.get(name);
    if let Some(passed_on) = passed_on {
        put_values(text, &values(passed_on), &Values::new());
    }
    text.push_str("servers = [\n");
    for server in &pool.servers {
        let group = inline.get(&server.group).copied();
        _ = writeln!(text, "  {},", one_server(server, pool.parts.get(&server.name), group));
    }
    text.push_str("]\n");
    let section = format!("pools.{}", key(name.as_str()));
    put_part(text, &section, "clients", client_values(pool));
    if let Some(passed_on) = passed_on {
        put_redis(text, &section, passed_on);
    }
}

fn put_group(text: &mut String, fleet: &Fleet, name: &GroupName, common: &Values) {
    let Some(group) = fleet.groups.get(name) else { return };
    _ = writeln!(text, "\n[groups.{}]", key(name.as_str()));
    if !group.instances.is_empty() {
        _ = writeln!(text, "instances = {}", list(&group.places()));
    }
    put_values(text, &values(&group.own), common);
    put_redis(text, &format!("groups.{}", key(name.as_str())), &group.own);
}

pub(super) fn redis_cluster_section(name: &RedisClusterName, config: &RedisClusterConfig) -> String {
    let mut text = format!("\n[redis-clusters.{}]\n", key(name.as_str()));
    for (option, value) in redis_cluster_values(config) {
        _ = writeln!(text, "{option} = {value}");
    }
    put_values(&mut text, &values(&config.settings.clone().into()), &Values::new());
    text
}

/// What a Redis Cluster has besides settings of groups, in the order of the file.
pub(super) fn redis_cluster_values(config: &RedisClusterConfig) -> impl Iterator<Item = (&'static str, String)> {
    let replace_after = Some(config.replace_after).filter(|after| !is_default(after));
    let values = [
        ("seeds", (!config.seeds.is_empty()).then(|| list(&config.seeds))),
        ("spares", (!config.spares.is_empty()).then(|| list(&config.spares))),
        ("replace-after", replace_after.map(|after| quoted(&after.to_string()))),
        ("shards", config.shape.shards.map(|shards| shards.to_string())),
        ("replicas", config.shape.replicas.map(|replicas| replicas.to_string())),
    ];
    values.into_iter().filter_map(|(option, value)| Some((option, value?)))
}

fn put_redis(text: &mut String, of: &str, own: &OwnSettings) {
    put_part(text, of, "redis", redis_values(own));
}

/// A section below another one; nothing if it is empty.
fn put_part(text: &mut String, of: &str, part: &str, values: Vec<(String, String)>) {
    if !values.is_empty() {
        _ = writeln!(text, "\n[{of}.{part}]");
    }
    for (name, value) in values {
        _ = writeln!(text, "{} = {value}", key(&name));
    }
}

/// Redis settings as people write them.
pub(super) fn redis_values(own: &OwnSettings) -> Vec<(String, String)> {
    let value = |(name, value): (&String, &String)| {
        let setting = redis_settings::find(name);
        let value = setting.map_or_else(|| value.clone(), |setting| setting.kind.written(value));
        (name.clone(), quoted(&value))
    };
    own.redis.iter().map(value).collect()
}

/// The clients of a pool, with their rights.
pub(super) fn client_values(pool: &PoolConfig) -> Vec<(String, String)> {
    let clients = pool.clients.iter();
    clients
        .map(|(range, rights)| (range.to_string(), quoted(rights.word())))
        .collect()
}

/// The groups that stand with their server: they are named after it, no other server has them, and they have no settings
/// of their own.
fn inline_groups<'a>(fleet: &'a Fleet, own: &BTreeMap<&GroupName, Values>, common: &Values) -> Inline<'a> {
    let mut users: BTreeMap<&GroupName, usize> = BTreeMap::new();
    for server in fleet.pools.values().flat_map(|pool| &pool.servers) {
        *users.entry(&server.group).or_default() += 1;
    }
    let mut inline = BTreeMap::new();
    for (name, pool) in &fleet.pools {
        for server in &pool.servers {
            let Some(group) = fleet
                .groups
                .get(&server.group)
                .filter(|group| !group.instances.is_empty())
            else {
                continue;
            };
            let is_named_after = name.group_of(&server.name).as_ref() == Ok(&server.group);
            let has_own = own[&server.group] != *common || !group.own.redis.is_empty();
            if is_named_after && users[&server.group] == 1 && !has_own {
                inline.insert(&server.group, group);
            }
        }
    }
    inline
}

pub(super) fn one_server(server: &PoolServer, part_of: Option<&ServerName>, group: Option<&FleetGroup>) -> String {
    let mut text = format!("{{ name = {}, ", quoted(server.name.as_str()));
    if let Some(whole) = part_of {
        _ = write!(text, "part-of = {}, ", quoted(whole.as_str()));
    }
    _ = match group {
        Some(group) => write!(text, "instances = {}", list(&group.places())),
        None => write!(text, "group = {}", quoted(server.group.as_str())),
    };
    if server.weight != 1 {
        _ = write!(text, ", weight = {}", server.weight);
    }
    text + " }"
}

/// What a pool has besides servers and settings of groups, in the order of the file.
pub(super) fn pool_values(pool: &PoolConfig) -> impl Iterator<Item = (&'static str, String)> {
    let (rules, reads) = (&pool.rules, &pool.reads);
    let requests = Some(pool.requests_per_second).filter(|number| *number > 0);
    let values = [
        ("home", (!pool.home.is_empty()).then(|| quoted(&pool.home))),
        ("hash", Some(quoted(rules.hash.name()))),
        ("distribution", Some(quoted(rules.distribution.name()))),
        ("hash-tag", rules.hash_tag.as_ref().map(|tag| quoted(tag.as_str()))),
        ("read-replicas", Some(reads.read_replicas.to_string())),
        ("max-replica-lag-bytes", Some(reads.max_replica_lag_bytes.to_string())),
        (
            "read-return-after-seconds",
            Some(reads.read_return_after_seconds.to_string()),
        ),
        ("min-replicas-to-read", Some(reads.min_replicas_to_read.to_string())),
        ("requests-per-second", requests.map(|number| number.to_string())),
    ];
    values.into_iter().filter_map(|(option, value)| Some((option, value?)))
}

fn put_values(text: &mut String, values: &Values, inherited: &Values) {
    for row in TABLE {
        if let Some(value) = values
            .get(row.name)
            .filter(|value| inherited.get(row.name) != Some(value))
        {
            _ = writeln!(text, "{} = {value}", row.name);
        }
    }
}

pub(super) fn values(own: &OwnSettings) -> Values {
    let mut config = GroupConfig::default();
    let mut names = Vec::new();
    for setting in &own.settings {
        settings::put(&mut config, setting);
        names.push(settings::row(setting).name);
    }
    let rows = TABLE.iter().filter(|row| names.contains(&row.name) && !row.is_secret);
    let value = |shown: Shown<'_>| match shown {
        Shown::Number(number) => number.to_string(),
        Shown::Text(text) => quoted(text),
        Shown::Renamed(names) => {
            let names = names
                .iter()
                .map(|(command, to)| format!("{} = {}", key(command), quoted(to)));
            format!("{{ {} }}", names.collect::<Vec<_>>().join(", "))
        }
        Shown::Automatic(automatic) => quoted(&automatic.to_string()),
    };
    rows.map(|row| (row.name, value((row.value)(&config, Timestamp(0)))))
        .collect()
}

/// What all groups have, which stands in the file once: nothing if the fleet has defaults already, or a pool has others.
fn common(fleet: &Fleet, groups: &BTreeMap<&GroupName, Values>) -> Values {
    if !fleet.defaults.settings.is_empty() {
        return Values::new();
    }
    let mut groups = groups.values();
    let mut common = groups.next().cloned().unwrap_or_default();
    for values in groups {
        common.retain(|name, value| values.get(name) == Some(value));
    }
    // Redis Clusters would inherit it too.
    common.retain(|name, _| fleet.redis_clusters.is_empty() || !RedisClusterConfig::SETTINGS.contains(name));
    for pool in fleet.pool_settings.values() {
        let pool = values(pool);
        common.retain(|name, _| !pool.contains_key(name));
    }
    common
}

pub(super) fn list(items: &[impl ToString]) -> String {
    let items: Vec<String> = items.iter().map(|item| quoted(&item.to_string())).collect();
    format!("[{}]", items.join(", "))
}

/// A key, in quotes where it needs them.
pub(super) fn key(name: &str) -> String {
    let is_bare = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_');
    match !name.is_empty() && name.bytes().all(is_bare) {
        true => name.to_owned(),
        false => quoted(name),
    }
}

/// A text in quotes. The escapes of JSON are those of TOML.
pub(super) fn quoted(text: &str) -> String {
    serde_json::Value::from(text).to_string()
}
