//! The section `[pools]`: which pools of the proxy's file follow which pools of the cluster.

use std::collections::{BTreeMap, BTreeSet};

use cfgserver_model::pools::PoolName;
use serde::Deserialize;

/// Which pools of the proxy's file follow which pools of the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PoolNames {
    /// Only the pools in `names` follow one.
    pub only_named: bool,
    /// Pool of the file -> pool of the cluster; `None`: it follows none.
    pub names: BTreeMap<String, Option<String>>,
    /// Pools of the file whose keys may move when they begin to follow.
    pub may_move_keys: BTreeSet<String>,
    /// Pools of the file whose servers are replicas: their addresses stay.
    pub for_reads: BTreeSet<String>,
    /// Pools of the file whose servers are replicas that the agent chooses, and what serves reads without one.
    pub reads: BTreeMap<String, WithoutReplica>,
}

/// What a pool for reads has in place of a replica, while there is none.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WithoutReplica {
    /// Nothing: its requests fail.
    Unreachable,
    /// The primary, which takes writes as well.
    Primary,
}

impl PoolNames {
    /// The pool of the cluster that a pool of the file follows, if the cluster has it.
    pub fn followed_by<'a>(&'a self, pool: &'a str) -> Option<&'a str> {
        match self.names.get(pool) {
            _ if self.for_reads.contains(pool) => None,
            Some(name) => name.as_deref(),
            None => Some(pool).filter(|_| !self.only_named),
        }
    }
}

#[derive(Debug, Default, Deserialize)]
pub(super) struct PoolsSection {
    follow: Option<Follow>,
    #[serde(rename = "allow-key-moves", default)]
    allow_key_moves: BTreeSet<String>,
    #[serde(rename = "for-reads", default)]
    for_reads: BTreeSet<String>,
    #[serde(flatten)]
    names: BTreeMap<String, Follow>,
}

#[derive(Debug, Deserialize)]
#[serde(
    untagged,
    expecting = "the name of a pool of the cluster, false, or { pool = \"NAME\", reads = true }"
)]
enum Follow {
    Switch(bool),
    Name(String),
    Reads(ReadsSection),
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
struct ReadsSection {
    pool: String,
    #[serde(default)]
    reads: bool,
    #[serde(default)]
    or_primary: bool,
}

impl PoolsSection {
    pub(super) fn checked(self) -> Result<PoolNames, String> {
        let only_named = match self.follow {
            None | Some(Follow::Switch(true)) => false,
            Some(Follow::Switch(false)) => true,
            Some(Follow::Name(word)) => match word.trim().to_ascii_lowercase().as_str() {
                "yes" => false,
                "no" => true,
                _ => return Err(format!("[pools] follow is yes or no, not '{word}'")),
            },
            Some(Follow::Reads(_)) => return Err("[pools] follow is yes or no".to_owned()),
        };
        let (mut names, mut reads) = (BTreeMap::new(), BTreeMap::new());
        for (pool, name) in self.names {
            let name = match name {
                Follow::Switch(true) => Some(pool.clone()),
                Follow::Switch(false) => None,
                Follow::Name(name) => Some(checked_name(&pool, name)?),
                Follow::Reads(section) => {
                    if section.reads {
                        let without_replica = match section.or_primary {
                            true => WithoutReplica::Primary,
                            false => WithoutReplica::Unreachable,
                        };
                        reads.insert(pool.clone(), without_replica);
                    } else if section.or_primary {
                        return Err(format!("[pools] {pool}: or-primary needs reads = true"));
                    }
                    Some(checked_name(&pool, section.pool)?)
                }
            };
            names.insert(pool, name);
        }
        Ok(PoolNames {
            only_named,
            names,
            may_move_keys: self.allow_key_moves,
            for_reads: self.for_reads,
            reads,
        })
    }
}

fn checked_name(pool: &str, name: String) -> Result<String, String> {
    PoolName::new(&name).map_err(|error| format!("[pools] {pool} = '{name}': {error}"))?;
    Ok(name)
}
