//! Checks whether an instance can hold the data of a group or shard, and will keep it as well as the
//! primary does.

use cfgserver_model::text::{count, data_size};
use cfgserver_model::{AofState, InstanceInfo, ServerRelease};

/// The data that a joining instance is to receive.
#[derive(Clone, Copy, Debug)]
pub struct IncomingData<'a> {
    /// The release that wrote the data.
    pub release: &'a ServerRelease,
    pub bytes: u64,
    /// The highest database that has keys.
    pub last_database: Option<u32>,
}

/// The limits of a joining instance.
#[derive(Clone, Copy, Debug)]
pub struct InstanceCapacity<'a> {
    pub release: &'a ServerRelease,
    /// `maxmemory`; 0 if unlimited or unknown.
    pub max_memory: u64,
    /// The number of databases, if known.
    pub databases: Option<u32>,
}

/// Returns why an instance cannot hold the data, as predicates of the instance. `source` names
/// where the data comes from.
pub fn capacity_blockers(instance: InstanceCapacity<'_>, data: IncomingData<'_>, source: &str) -> Vec<String> {
    let mut blockers = Vec::new();
    if !instance.release.can_replicate_from(data.release) {
        let (own, other) = (instance.release, data.release.label_next_to(instance.release));
        blockers.push(format!("runs {own}, and {source} {other}"));
    }
    if (1..data.bytes).contains(&instance.max_memory) {
        let (has, needs) = (data_size(instance.max_memory), data_size(data.bytes));
        blockers.push(format!("has a maxmemory of {has}, and {source} has {needs} of data"));
    }
    if let Some((has, used)) = instance.databases.zip(data.last_database).filter(|(has, used)| used >= has) {
        blockers.push(format!(
            "has {}, and {source} has keys in database {used}: set databases in its configuration file",
            count(has.into(), "database")
        ));
    }
    blockers
}

/// An instance's INFO, and whether `save` is set there, if known.
pub type DataSafety<'a> = (&'a InstanceInfo, Option<bool>);

/// Returns the settings with which an instance would lose keys that `primary` keeps, as predicates
/// of the instance. They are warnings: a replica with such settings is better than none.
pub fn weaker_settings((own, saves): DataSafety<'_>, (primary, primary_saves): DataSafety<'_>) -> Vec<String> {
    let mut found = Vec::new();
    if own.aof == AofState::Off && primary.aof != AofState::Off {
        found.push("has appendonly no".to_owned());
    } else if own.aof == AofState::Off && (saves, primary_saves) == (Some(false), Some(true)) {
        found.push("has no save points".to_owned());
    }
    let (limit, primary_limit) = (own.memory.limit, primary.memory.limit);
    if own.memory.evicts && limit > 0 && !(primary.memory.evicts && primary_limit > 0) {
        found.push("has a maxmemory-policy that evicts keys".to_owned());
    }
    if limit > 0 && (primary_limit == 0 || limit < primary_limit) {
        found.push(format!("has a maxmemory of only {}", data_size(limit)));
    }
    found
}

#[cfg(test)]
mod tests {
    use cfgserver_model::Role;
    use cfgserver_model::testing::healthy_info;

    use super::*;

    #[test]
    fn only_settings_that_keep_fewer_keys_are_named() {
        let instance = |aof, limit: u64, evicts| {
            let mut info = healthy_info("a", Role::Primary);
            (info.aof, info.memory.limit, info.memory.evicts) = (aof, limit << 20, evicts);
            info
        };
        let (store, cache) = (instance(AofState::InUse, 200, false), instance(AofState::Off, 20, true));
        let named = |own, primary| weaker_settings((own, None), (primary, None)).join("; ");
        assert_eq!(
            named(&cache, &store),
            "has appendonly no; has a maxmemory-policy that evicts keys; has a maxmemory of only 20.0 MiB"
        );
        assert_eq!([named(&store, &cache), named(&cache, &cache)], ["", ""]);
        assert_eq!(weaker_settings((&cache, Some(false)), (&cache, Some(true))), ["has no save points"]);
    }
}
