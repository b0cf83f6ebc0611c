//! Plans the pools of a fleet file. A change that remaps keys to another server is refused, stating
//! the share of keys affected.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use cfgserver_model::pools::{self, Pool, PoolConfig, PoolName, PoolServer, ServerName};
use cfgserver_model::ring::{self, KeyFraction};
use cfgserver_model::text::{closest, shell};
use cfgserver_model::{GroupName, ValueChange};
use cfgserver_state::PoolChange;
use cfgserver_state::proxies::{Fork, NETEASE_CANNOT_SPLIT, ServerShape};

use super::plan::{FleetPlanDraft, FleetPlanLine};
use super::{RefusalCode, merges, splits};

pub(super) fn plan(draft: &mut FleetPlanDraft<'_>) {
    let request = draft.request;
    for (name, wanted) in request.fleet.pools.iter().filter(|(name, _)| request.covers_pool(name)) {
        if !is_possible(draft, name, wanted) {
            continue;
        }
        match draft.state.pool(name.as_str()).cloned() {
            Some(pool) => existing(draft, &pool, wanted),
            None => {
                let rules = &wanted.rules;
                draft.plan.changes.push(FleetPlanLine::AddPool {
                    pool: name.clone(),
                    servers: wanted.servers.len(),
                    ring: format!("{}, {}", rules.distribution.name(), rules.hash.name()),
                });
                put(draft, name, 0, wanted.clone());
            }
        }
    }
}

fn put(draft: &mut FleetPlanDraft<'_>, name: &PoolName, on: u64, config: PoolConfig) {
    let config = Some(Arc::new(config));
    draft.change.pools.insert(name.clone(), PoolChange { on, config });
}

fn is_possible(draft: &mut FleetPlanDraft<'_>, name: &PoolName, wanted: &PoolConfig) -> bool {
    if let Err(fault) = wanted.check() {
        let line = format!("pool {name}: {fault}");
        match fault.server() {
            Some(server) => draft.refuse(RefusalCode::Invalid, &[&"pools", name, server], vec![line]),
            None => draft.refuse(RefusalCode::Invalid, &[&"pools", name], vec![line]),
        }
        return false;
    }
    let missing = wanted.servers.iter().filter(|server| !draft.will_have(&server.group));
    let missing: Vec<PoolServer> = missing.cloned().collect();
    for server in &missing {
        let known = draft.state.groups_by_name().map(|group| group.name.as_str());
        let meant = closest(server.group.as_str(), known).map(|meant| format!("; did you mean {meant}?"));
        let lines = vec![
            format!("server {}: there is no group {}{}", server.name, server.group, meant.unwrap_or_default()),
            format!("A new group needs instances: [groups.{}], instances = [...]", server.group),
        ];
        draft.refuse(RefusalCode::UnknownGroup, &[&"pools", name, &server.name], lines);
    }
    missing.is_empty()
}

fn existing(draft: &mut FleetPlanDraft<'_>, pool: &Arc<Pool>, wanted: &PoolConfig) {
    let wanted = &merges::plan(draft, pool, wanted);
    // Only `apply` changes pools, so a pool cannot have drifted and needs no three-way merge.
    let (present, mut config) = (&pool.config, wanted.clone());
    // Until its split is done, a server stays with the group that holds its keys.
    splits::before_splits(draft, &mut config);
    let outrunning = (draft.input.proxies_with_newer_ring)(pool, wanted);
    let parts_with_more = splits::add_servers(draft, pool, wanted);
    let ignored = splits::add_ignored_proxies(draft, pool);
    if config == **present && outrunning.is_empty() && !parts_with_more && ignored.is_empty() {
        return;
    }
    if (&config.servers, &config.rules) != (&present.servers, &present.rules)
        && let Some(lines) = against_forks(draft, pool, &config)
    {
        return draft.refuse(RefusalCode::CannotChange, &[&"pools", &pool.name], lines);
    }
    let allowed = draft.request.allow_key_moves.contains(&pool.name);
    if !outrunning.is_empty() && !allowed {
        return refuse_older(draft, pool, &outrunning);
    }
    // Show the differences with the groups that the servers will have after pending splits.
    let mut values = pools::differences(&pool.desired_config(), wanted);
    if values.is_empty() && !outrunning.is_empty() {
        values.push(ValueChange::new("ring", "the proxies' ring".to_owned(), "the file's ring".to_owned()));
    }
    for proxy in ignored {
        values.push(ValueChange::new("split", format!("waits for {proxy}"), "ignores it".to_owned()));
    }
    let (old, new) = (present.ring(), config.ring());
    let share = ring::moved_fraction(old, new, |one, other| present.servers[one].group == config.servers[other].group);
    let tags_differ = present.rules.hash_tag != config.rules.hash_tag;
    if (tags_differ || !share.is_zero()) && !allowed {
        return refuse_moves(draft, pool, &config, share);
    }
    let keys = match (share.is_zero(), tags_differ) {
        (true, false) => String::new(),
        (_, true) => format!("{share}, and those with a hash tag"),
        _ => share.to_string(),
    };
    draft.plan.changes.push(FleetPlanLine::ChangePool { pool: pool.name.clone(), values, keys });
    put(draft, &pool.name, pool.changed, config);
}

/// Returns the refusal of a ring that a fork among the pool's proxies could not load. During a split, `config` has the new names
/// with the old groups.
fn against_forks(draft: &FleetPlanDraft<'_>, present: &Pool, config: &PoolConfig) -> Option<Vec<String>> {
    let pool = &present.name;
    let aliases = present.aliases_by_server();
    for (proxy, fork) in (draft.input.forks)(pool) {
        if let Some(why) = fork.ring_obstacle(&config.rules) {
            return Some(vec![format!("proxy {proxy} could not load pool {pool}: {why}.")]);
        }
        let shape = |server: &'_ PoolServer| {
            fork.obstacle(ServerShape {
                name: server.name.as_str(),
                group: aliases.get(&server.name).copied().unwrap_or(&server.group).as_str(),
                weight: server.weight,
                is_part: config.parts.contains_key(&server.name),
            })
        };
        let Some(why) = config.servers.iter().find_map(shape) else {
            continue;
        };
        let is_split = draft.splits.values().any(|split| split.pool == *pool);
        let advice = match fork {
            Fork::Netease if is_split => NETEASE_CANNOT_SPLIT,
            Fork::Netease => "Name each server after its group, without a weight.",
            Fork::Bdrp => "Behind BDRP, only a pool with slot or modula, or names that share a group, can be split.",
        };
        return Some(vec![format!("proxy {proxy} could not load pool {pool}: {why}."), advice.to_owned()]);
    }
    None
}

/// Refuses a pool whose proxies run a newer ring than the restored backup. Only the file can
/// confirm which ring is right.
fn refuse_older(draft: &mut FleetPlanDraft<'_>, pool: &Pool, proxies: &[String]) {
    let (name, first) = (&pool.name, proxies.first().map_or("", String::as_str));
    let (more, verb) = match proxies.len() {
        1 => (String::new(), "runs"),
        count => (format!(" and {} more", count - 1), "run"),
    };
    let lines = vec![
        format!(
            "proxy {first}{more} {verb} a newer ring for pool {name} than the backup that the cluster was restored from."
        ),
        format!("If this file is current and has that ring: {}", shell::option("--allow-key-moves", name)),
    ];
    draft.refuse(RefusalCode::MovesKeys, &[&"pools", name], lines);
}

fn by_name(config: &PoolConfig) -> BTreeMap<&ServerName, &PoolServer> {
    config.servers.iter().map(|server| (&server.name, server)).collect()
}

/// The part of a pool change that remaps keys, phrased for the error message.
struct KeyMoveCause {
    /// The subject of the sentence, and its verb.
    subject: String,
    verb: &'static str,
    /// The server concerned, if any.
    server: Option<ServerName>,
    /// A suggested alternative.
    advice: &'static str,
}

impl KeyMoveCause {
    fn singular(subject: &str, server: Option<&ServerName>, advice: &'static str) -> Self {
        Self { subject: subject.to_owned(), verb: "moves", server: server.cloned(), advice }
    }

    /// A change of these servers, if there are any. `{}` stands for the name in `one`, and for the count in `several`.
    fn of_servers(names: &[&ServerName], one: &str, several: &str, advice: &'static str) -> Option<Self> {
        let first = *names.first()?;
        let mut cause = Self::singular(&one.replace("{}", first.as_str()), Some(first), advice);
        if names.len() > 1 {
            (cause.subject, cause.verb) = (several.replace("{}", &names.len().to_string()), "move");
        }
        Some(cause)
    }
}

fn cause(before: &PoolConfig, after: &PoolConfig) -> KeyMoveCause {
    const LARGER: &str = "To add memory, give the same servers larger instances: no keys move.";
    const MOVE: &str = "To move a server's data, change the instances of its group: no keys move.";
    let (old, new) = (by_name(before), by_name(after));
    let added: Vec<&ServerName> = new.keys().filter(|name| !old.contains_key(*name)).copied().collect();
    let removed: Vec<&ServerName> = old.keys().filter(|name| !new.contains_key(*name)).copied().collect();
    let both = old.iter().filter_map(|(name, server)| Some((*name, *server, *new.get(name)?)));
    let both: Vec<(&ServerName, &PoolServer, &PoolServer)> = both.collect();
    let other = |differ: fn(&PoolServer, &PoolServer) -> bool| -> Vec<&ServerName> {
        let servers = both.iter().filter(|(_, old, new)| differ(old, new));
        servers.map(|(name, ..)| *name).collect()
    };
    let regrouped = other(|old, new| old.group != new.group);
    let weighed = other(|old, new| old.weight != new.weight);
    let rules = if before.rules.hash != after.rules.hash {
        Some("changing the hash")
    } else if before.rules.distribution != after.rules.distribution {
        Some("changing the distribution")
    } else if before.rules.hash_tag != after.rules.hash_tag {
        Some("changing the hash tag")
    } else {
        None
    };
    if let Some(rule) = rules {
        const AGREE: &str = "Proxies and clients must agree on the ring: leave it unchanged.";
        return KeyMoveCause::singular(rule, None, AGREE);
    }
    if let ([name, ..], [_, ..]) = (added.as_slice(), removed.as_slice()) {
        const KEEP: &str = "A server's name determines which keys it gets: keep the name when the instances change.";
        return KeyMoveCause::singular("renaming a server", Some(name), KEEP);
    }
    let removal = || {
        const REPLACE: &str = "To replace a server's instances, change them in its group: no keys move.";
        let servers = KeyMoveCause::of_servers(&removed, "server {}", "{} servers", REPLACE)?.subject;
        Some(KeyMoveCause::singular(&format!("removing {servers}"), None, REPLACE))
    };
    KeyMoveCause::of_servers(&regrouped, "changing the group of server {}", "new groups for {} servers", MOVE)
        .or_else(|| KeyMoveCause::of_servers(&added, "a new server", "{} new servers", LARGER))
        .or_else(removal)
        .or_else(|| {
            KeyMoveCause::of_servers(&weighed, "changing the weight of server {}", "new weights for {} servers", LARGER)
        })
        .unwrap_or_else(|| KeyMoveCause::singular("this change", None, LARGER))
}

fn refuse_moves(draft: &mut FleetPlanDraft<'_>, pool: &Pool, config: &PoolConfig, share: KeyFraction) {
    let KeyMoveCause { subject, verb, server, advice } = cause(&pool.config, config);
    let name = &pool.name;
    let share_text = match share.is_zero() {
        true => "the keys that have a hash tag".to_owned(),
        false => format!("{share} of its keys"),
    };
    let mut lines = vec![format!("{subject} in pool {name} {verb} {share_text} to a server that does not have them.")];
    if let Some(keys) = keys_of(draft, &pool.config).filter(|_| !share.is_zero()) {
        lines.push(format!(
            "Clients would find about {} keys missing. While proxies restart, some use the old ring and some the new one.",
            out_of(u128::from(keys) * u128::from(share.millionths) / 1_000_000, keys)
        ));
    }
    lines.push(advice.to_owned());
    lines.push(format!(
        "To add servers to the pool and move their keys with them: cfgserver split {}",
        shell::operand(name)
    ));
    lines.push(format!("To use fewer groups and keep their keys: cfgserver merge {}", shell::operand(name)));
    lines.push(format!("If losing the keys is acceptable (a cache): {}", shell::option("--allow-key-moves", name)));
    match server {
        Some(server) => draft.refuse(RefusalCode::MovesKeys, &[&"pools", name, &server], lines),
        None => draft.refuse(RefusalCode::MovesKeys, &[&"pools", name], lines),
    }
}

/// Returns the total number of keys in a pool, if it is known for all of its groups.
fn keys_of(draft: &FleetPlanDraft<'_>, config: &PoolConfig) -> Option<u64> {
    let groups: BTreeSet<&GroupName> = config.servers.iter().map(|server| &server.group).collect();
    let keys = |group: &GroupName| (draft.input.keys)(draft.state.group_named(group.as_str())?);
    groups.into_iter().map(keys).sum::<Option<u64>>().filter(|keys| *keys > 0)
}

/// Formats a share, such as `1.9 of 230 million` or `19 of 230`.
fn out_of(some: u128, all: u64) -> String {
    const MILLION: u128 = 1_000_000;
    let all = u128::from(all);
    if all < 10 * MILLION {
        return format!("{some} of {all}");
    }
    let tenths = (some * 10 + MILLION / 2) / MILLION;
    format!("{}.{} of {} million", tenths / 10, tenths % 10, (all + MILLION / 2) / MILLION)
}

#[cfg(test)]
mod tests {
    use super::out_of;

    #[test]
    fn many_keys_are_shown_in_millions() {
        assert_eq!(out_of(1_900_000, 230_400_000), "1.9 of 230 million");
        assert_eq!(out_of(19, 230), "19 of 230");
    }
}
