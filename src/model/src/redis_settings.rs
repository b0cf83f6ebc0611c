//! The Redis settings that a fleet file may manage.
//!
//! ```text
//! name, value -> check -> normalized form, or an error with advice
//! desired value, reply to CONFIG GET -> RedisSetting::matches
//! ```
//!
//! Covers only settings that can be changed at run time and that mean the same on every instance of
//! a group. Per-group desired values and their rollout are elsewhere.

mod refused;
mod stops;
mod table;
mod value;

pub use refused::{is_per_instance, is_secret};
pub use stops::{
    DISRUPTIVE_SETTINGS, SettingDisruption, disruptions, disruptions_from_replies, info_of_new_group, new_disruptions,
};
pub use table::{CLUSTER_TABLE, TABLE};
pub use value::RedisValueKind;

use crate::text::closest;

/// Describes one Redis setting that a fleet file may manage.
#[derive(Debug, PartialEq, Eq)]
pub struct RedisSetting {
    /// The setting's name in current Redis versions.
    pub name: &'static str,
    /// The name sent to Redis: the oldest one, which every version understands.
    pub wire_name: &'static str,
    pub kind: RedisValueKind,
    /// The first Redis version that has the setting.
    pub since: &'static str,
    /// The side effect of changing the setting.
    pub effect: SettingSideEffect,
}

/// The immediate side effect that changing a setting may have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SettingSideEffect {
    /// No side effect that needs a warning.
    Plain,
    /// An instance that is over its memory limit may evict keys.
    DeletesKeys,
}

impl RedisSetting {
    /// Whether an instance has the desired value. `wanted` must be normalized; `present` is the
    /// reply to `CONFIG GET`.
    pub fn matches(&self, wanted: &str, present: &str) -> bool {
        self.kind.holds(wanted, present)
    }

    /// Whether an instance that appears to [match](Self::matches) the desired value may really have
    /// another, which `CONFIG GET` shows identically.
    pub fn is_ambiguous(&self, wanted: &str, present: &str) -> bool {
        self.kind.is_unsure(wanted, present)
    }
}

/// Looks up a setting by its current or its oldest name, ignoring case.
pub fn find(name: &str) -> Option<&'static RedisSetting> {
    let is_named = |row: &&RedisSetting| [row.name, row.wire_name].iter().any(|own| own.eq_ignore_ascii_case(name));
    TABLE.iter().chain(CLUSTER_TABLE).find(is_named)
}

/// Validates a setting of a group, and returns its normalized name and value. The error says what
/// is wrong and what to do instead.
pub fn check(name: &str, value: &str) -> Result<(&'static str, String), String> {
    match find(name).filter(|row| CLUSTER_TABLE.contains(row)) {
        Some(_) => Err(format!(
            "'{name}' is a Redis Cluster setting and does not apply to groups: set it under [redis-clusters.NAME.redis]"
        )),
        None => check_for_cluster(name, value),
    }
}

/// Like [`check`], for the nodes of a Redis Cluster.
pub fn check_for_cluster(name: &str, value: &str) -> Result<(&'static str, String), String> {
    let Some(row) = find(name) else {
        if let Some(instead) = refused::instead(name) {
            return Err(format!("'{name}' cannot be set for a fleet: {instead}"));
        }
        let names = TABLE.iter().chain(CLUSTER_TABLE).flat_map(|row| [row.name, row.wire_name]);
        return Err(match closest(name, names) {
            Some(meant) => format!("there is no Redis setting '{name}'; did you mean {meant}?"),
            None => {
                format!("the Redis setting '{name}' cannot be managed in the fleet file: set it in redis.conf")
            }
        });
    };
    match row.kind.normal(value) {
        Ok(value) => Ok((row.name, value)),
        Err(fault) => Err(format!("{}: {fault}", row.name)),
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn a_setting_is_known_by_its_names_and_has_a_normal_form() {
        for (name, value, normal) in [
            ("maxmemory", "1gb", ("maxmemory", "1073741824")),
            ("Maxmemory-Policy", "AllKeys-LRU", ("maxmemory-policy", "allkeys-lru")),
            ("slave-lazy-flush", "yes", ("replica-lazy-flush", "yes")),
            ("lua-time-limit", "100", ("busy-reply-threshold", "100")),
            ("hash-max-ziplist-entries", "64", ("hash-max-listpack-entries", "64")),
            ("activedefrag", "true", ("activedefrag", "yes")),
        ] {
            assert_eq!(check(name, value).unwrap(), (normal.0, normal.1.to_owned()));
        }
    }

    #[test]
    fn what_cannot_be_set_is_refused_with_what_to_do_instead() {
        for (name, value, part) in [
            ("max-memory", "1gb", "did you mean maxmemory?"),
            ("port", "6379", "redis.conf"),
            ("requirepass", "x", "password"),
            ("slaveof", "no one", "cfgserver failover"),
            ("appendonly", "yes", "starts empty"),
            ("xyzzy", "1", "cannot be managed in the fleet file"),
            ("maxmemory-policy", "lru", "noeviction, allkeys-lru"),
            ("timeout", "-1", "a number of at least 0"),
        ] {
            let fault = check(name, value).unwrap_err();
            assert!(fault.contains(part), "{fault}");
        }
    }

    #[test]
    fn names_are_unique_and_nothing_is_allowed_and_refused() {
        for (at, row) in TABLE.iter().enumerate() {
            for name in [row.name, row.wire_name] {
                assert!(refused::instead(name).is_none() && !is_secret(name), "{name}");
                let mut others = TABLE.iter().enumerate().filter(|(other, _)| *other != at);
                assert!(!others.any(|(_, other)| [other.name, other.wire_name].contains(&name)), "{name}");
            }
        }
        assert!(TABLE.is_sorted_by_key(|row| row.name));
    }
}
