//! The settings of Redis instances that a fleet file may have.
//!
//! ```text
//! name, value -> check -> normal form, or what is wrong and what to do instead
//! wanted value, reply to CONFIG GET -> RedisSetting::holds
//! ```
//!
//! Only settings that can be changed while Redis runs, and that mean the same on every instance of a group. What does not
//! live here: what is wanted of which group, and how instances get it.

mod refused;
mod stops;
mod table;
mod value;

pub use refused::{is_of_one_instance, is_secret};
pub use stops::{DECISIVE, Stop, begun, info_of_new_group, stopped_now, stops};
pub use table::TABLE;
pub use value::Kind;

use crate::text::closest;

#[derive(Debug, PartialEq, Eq)]
pub struct RedisSetting {
    /// Its name, as the present version of Redis has it.
    pub name: &'static str,
    /// Its name on the wire: the oldest one, which every version understands.
    pub first_name: &'static str,
    pub kind: Kind,
    /// The first version of Redis that has it.
    pub since: &'static str,
    /// What else a change does.
    pub effect: Effect,
}

/// What a change of a setting may do at once.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Effect {
    /// Nothing that needs a word.
    Plain,
    /// An instance may delete keys, if it uses more memory than it may.
    DeletesKeys,
}

impl RedisSetting {
    /// Whether an instance has what is wanted of it. `wanted` is a normal form, `present` the reply to CONFIG GET.
    pub fn holds(&self, wanted: &str, present: &str) -> bool {
        self.kind.holds(wanted, present)
    }

    /// Whether an instance that [`holds`](Self::holds) the wanted value may have another one, which CONFIG GET shows the same way.
    pub fn is_unsure(&self, wanted: &str, present: &str) -> bool {
        self.kind.is_unsure(wanted, present)
    }
}

/// The setting of this name, or of one of its names.
pub fn find(name: &str) -> Option<&'static RedisSetting> {
    let is_named = |row: &&RedisSetting| {
        [row.name, row.first_name]
            .iter()
            .any(|own| own.eq_ignore_ascii_case(name))
    };
    TABLE.iter().find(is_named)
}

/// The name and the value in their normal forms. The error says what is wrong, and what to do instead.
pub fn check(name: &str, value: &str) -> Result<(&'static str, String), String> {
    let Some(row) = find(name) else {
        if let Some(instead) = refused::instead(name) {
            return Err(format!("'{name}' cannot be set for a fleet: {instead}"));
        }
        let names = TABLE.iter().flat_map(|row| [row.name, row.first_name]);
        return Err(match closest(name, names) {
            Some(meant) => format!("there is no Redis setting '{name}'; did you mean {meant}?"),
            None => {
                format!("the Redis setting '{name}' is not among those that a fleet can have: set it in redis.conf")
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
            ("slaveof", "no one", "SENTINEL FAILOVER"),
            ("appendonly", "yes", "starts empty"),
            ("xyzzy", "1", "is not among those"),
            ("maxmemory-policy", "lru", "noeviction, allkeys-lru"),
            ("timeout", "-1", "a number from 0"),
        ] {
            let fault = check(name, value).unwrap_err();
            assert!(fault.contains(part), "{fault}");
        }
    }

    #[test]
    fn names_are_unique_and_nothing_is_allowed_and_refused() {
        for (at, row) in TABLE.iter().enumerate() {
            for name in [row.name, row.first_name] {
                assert!(refused::instead(name).is_none() && !is_secret(name), "{name}");
                let mut others = TABLE.iter().enumerate().filter(|(other, _)| *other != at);
                assert!(
                    !others.any(|(_, other)| [other.name, other.first_name].contains(&name)),
                    "{name}"
                );
            }
        }
        assert!(TABLE.is_sorted_by_key(|row| row.name));
    }
}
