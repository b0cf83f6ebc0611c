//! The fleet file that the operator of a run maintains: what is wanted of each group.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::net::SocketAddr;
use std::path::PathBuf;

use super::fleet::Group;
use super::server::Access;
use crate::enclosure::FOLDER;

/// Names and values, as they stand in the file.
pub(crate) type Values = BTreeMap<String, String>;

/// A section of the file with group settings, and settings of the Redis instances.
#[derive(Clone, Debug, Default)]
pub(crate) struct Section {
    pub(crate) settings: Values,
    pub(crate) redis: Values,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct PoolSection {
    /// Names of servers, and their groups.
    pub(crate) servers: Vec<(String, String)>,
    pub(crate) section: Section,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct GroupSection {
    pub(crate) instances: Vec<SocketAddr>,
    /// Decides whether the instances are written by name.
    access: Access,
    pub(crate) section: Section,
}

/// The whole file.
#[derive(Clone, Debug, Default)]
pub(crate) struct FleetFile {
    pub(crate) zones: Values,
    pub(crate) regions: Values,
    pub(crate) defaults: Section,
    pub(crate) pools: BTreeMap<String, PoolSection>,
    pub(crate) groups: BTreeMap<String, GroupSection>,
    /// Its section, which never changes.
    pub(crate) redis_clusters: String,
    /// The sections of joined pools.
    pub(crate) joined: String,
}

impl FleetFile {
    pub(crate) fn path() -> PathBuf {
        PathBuf::from(format!("{FOLDER}/operator/fleet.toml"))
    }

    /// The settings that the Redis instances of a group are to have.
    pub(crate) fn redis_settings(&self, group: &str) -> Values {
        let mut values = self.defaults.redis.clone();
        let uses = |pool: &&PoolSection| pool.servers.iter().any(|(_, one)| one == group);
        for pool in self.pools.values().filter(uses) {
            values.extend(pool.section.redis.clone());
        }
        if let Some(own) = self.groups.get(group) {
            values.extend(own.section.redis.clone());
        }
        values
    }

    /// Writes a group as it is now, with the file that has its password.
    pub(crate) fn add(&mut self, group: &Group) {
        let mut section = Section::default();
        if let Some(file) = &group.access.password_file {
            let value = format!("{{ file = \"{file}\" }}");
            section.settings.insert("auth-pass".to_owned(), value);
        }
        if group.access.tls.is_some() {
            section.settings.insert("tls".to_owned(), "\"yes\"".to_owned());
        }
        let instances = group.members.iter().map(|member| member.address).collect();
        let access = group.access.clone();
        self.groups.insert(group.name.clone(), GroupSection { instances, access, section });
    }

    pub(crate) fn text(&self) -> String {
        let mut text = "[zones]\n".to_owned();
        put(&mut text, &self.zones);
        text.push_str("\n[regions]\n");
        put(&mut text, &self.regions);
        put_section(&mut text, "defaults", "", &self.defaults);
        for (name, pool) in &self.pools {
            let servers = pool.servers.iter();
            let servers: Vec<String> =
                servers.map(|(server, group)| format!("  {{ name = \"{server}\", group = \"{group}\" }},\n")).collect();
            let first = format!("servers = [\n{}]\n", servers.concat());
            put_section(&mut text, &format!("pools.{name}"), &first, &pool.section);
        }
        for (name, group) in &self.groups {
            let instances = quoted(group.instances.iter().map(|one| group.access.written(*one)));
            let first = format!("instances = {instances}\n");
            put_section(&mut text, &format!("groups.{name}"), &first, &group.section);
        }
        text + "\n" + &self.redis_clusters + &self.joined
    }
}

/// A list of texts.
pub(crate) fn quoted(items: impl Iterator<Item = String>) -> String {
    let items: Vec<String> = items.map(|item| format!("\"{item}\"")).collect();
    format!("[{}]", items.join(", "))
}

fn put_section(text: &mut String, name: &str, first: &str, section: &Section) {
    _ = write!(text, "\n[{name}]\n{first}");
    put(text, &section.settings);
    if !section.redis.is_empty() {
        _ = writeln!(text, "\n[{name}.redis]");
        put(text, &section.redis);
    }
}

fn put(text: &mut String, values: &Values) {
    for (name, value) in values {
        _ = writeln!(text, "{name} = {value}");
    }
}
