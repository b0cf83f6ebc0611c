//! Plans `[joined.NAME]` sections: two active-active pools in different regions, whose servers of
//! the same name hold the same keys.

use std::collections::{BTreeMap, BTreeSet};

use cfgserver_model::pools::{
    JoinedPair, Pool, PoolConfig, PoolName, PoolServer, UnsupportedWrite, has_expired_events, with_key_events,
};
use cfgserver_model::replies::{keys_per_database, parse_info};
use cfgserver_model::resp::Reply;
use cfgserver_model::text::{count, data_size, shell};
use cfgserver_model::{Address, Group, GroupName, InstanceConnectInfo, InstanceInfo};
use cfgserver_protocol::FleetRequest;
use cfgserver_state::keepers::EXAMPLES_MAX;
use cfgserver_state::{AppliedJoined, Regions, State};

use super::effects::abbreviate_names;
use super::plan::{FleetPlanDraft, FleetPlanLine};
use super::settings::FileSettings;
use super::{FleetPlan, RefusalCode};

/// Smallest `repl-backlog-size` that draws no warning. With less, a restarting keeper gets a gap in
/// its history after a few seconds of writes.
const BACKLOG_BYTES_MIN: u64 = 16 << 20;

const NO_KEEPER: &str = "no keeper runs in";

/// INFO and permissions of an instance in a pool that is to be joined.
#[derive(Clone, Debug)]
pub struct JoinedInstance {
    info: InstanceInfo,
    text: String,
    /// The commands that the nodes' user may not run there.
    denied: Option<String>,
}

impl JoinedInstance {
    /// Reads the replies to `INFO all` and to the script that checks permissions.
    pub fn read(replies: &[Reply]) -> Result<Self, String> {
        let [Reply::Bulk(info), permissions] = replies else {
            return Err("no reply to INFO".to_owned());
        };
        let denied = match permissions {
            Reply::Error(why) => Some(format!("scripts ({why})")),
            other => other.as_text().filter(|missing| !missing.is_empty()).map(str::to_owned),
        };
        let parsed = parse_info(info).map_err(|error| error.to_string())?;
        Ok(Self { info: parsed, text: String::from_utf8_lossy(info).into_owned(), denied })
    }

    /// Returns the signs that clients of this instance use writes which cannot be replicated, each with what to do.
    fn unsupported_writes(&self) -> Vec<String> {
        let mut found = Vec::new();
        for write in [UnsupportedWrite::INCREX, UnsupportedWrite::SWAPDB] {
            if write.calls(&self.text) > 0 {
                let UnsupportedWrite { name, why, .. } = write;
                found.push(format!("has run {name}: {why}. Once no client sends it, run CONFIG RESETSTAT there"));
            }
        }
        if let Some(database) = keys_per_database(&self.text).into_keys().find(|database| *database != 0) {
            let why = UnsupportedWrite::OTHER_DATABASE.why;
            found.push(format!(
                "has keys in database {database}: {why}. Move those keys to another group, or delete them"
            ));
        }
        found
    }

    fn field(&self, name: &str) -> Option<&str> {
        self.text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'))
    }
}

fn is_covered(request: &FleetRequest, pools: &[PoolName; 2]) -> bool {
    !request.is_about_settings() && pools.iter().all(|pool| request.covers_pool(pool))
}

fn is_new(state: &State, name: &PoolName, pools: &[PoolName; 2]) -> bool {
    let known = state.joins().pools.get(name);
    known.is_none_or(|known| pools.iter().any(|pool| known.side_of(pool).is_none()))
}

/// The configuration that a pool has once the file is applied.
fn config<'a>(state: &'a State, request: &'a FleetRequest, pool: &PoolName) -> Option<&'a PoolConfig> {
    request.fleet.pools.get(pool).or_else(|| Some(&state.pool(pool.as_str())?.config))
}

/// Returns a group's current members together with the instances that the file lists for it.
fn instances(state: &State, request: &FleetRequest, group: &GroupName) -> BTreeSet<Address> {
    let listed = request.fleet.groups.get(group).into_iter().flat_map(|group| &group.instances);
    let members = state.group_named(group.as_str()).into_iter().flat_map(|group| group.members.keys());
    listed.chain(members).copied().collect()
}

fn groups_of(config: &PoolConfig) -> BTreeSet<&GroupName> {
    config.servers.iter().map(|server| &server.group).collect()
}

/// Returns the instances of the pools that the file newly joins.
pub fn instances_to_be_joined(state: &State, request: &FleetRequest) -> Vec<InstanceConnectInfo> {
    let sections = request.fleet.joined.iter();
    let new = sections.filter(|(name, pools)| is_covered(request, pools) && is_new(state, name, pools));
    let configs = Vec::from_iter(new.flat_map(|(_, pools)| pools).filter_map(|pool| config(state, request, pool)));
    if configs.is_empty() {
        return Vec::new();
    }
    let (file, mut logins) = (FileSettings::new(state, request), Vec::new());
    for name in configs.into_iter().flat_map(groups_of) {
        let in_file = || request.fleet.groups.get(name).map(|group| file.config(name, &group.own));
        let known = state.group_named(name.as_str()).map(|group| group.config.clone());
        let config = known.or_else(in_file).unwrap_or_default();
        logins.extend(
            instances(state, request, name).into_iter().map(|address| InstanceConnectInfo::new(address, &config)),
        );
    }
    logins
}

/// Whether a plan is refused because a region has no keeper.
pub fn lacks_keeper(plan: &FleetPlan) -> bool {
    let mut refusals = plan.refused.iter().filter(|refusal| refusal.code == RefusalCode::CannotJoin);
    refusals.any(|refusal| refusal.as_reply().contains(NO_KEEPER))
}

fn refuse(draft: &mut FleetPlanDraft<'_>, name: &PoolName, why: impl std::fmt::Display) {
    draft.refuse(RefusalCode::CannotJoin, &[&"joined", name], vec![format!("joined {name}: {why}")]);
}

/// Adds the file's `[joined]` sections to the change. `after` is the state with the rest of the
/// change applied; only that has the regions of new groups.
pub(super) fn plan(draft: &mut FleetPlanDraft<'_>, after: &State) {
    let (state, request) = (draft.state, draft.request);
    let mut all = after.joins().pools.iter().map(|(name, joined)| (name, &joined.pools)).collect::<BTreeMap<_, _>>();
    all.extend(request.fleet.joined.iter().filter(|(_, pools)| is_covered(request, pools)));
    for pool in &request.fill {
        if !all.values().any(|pools| pools.contains(pool)) {
            draft.refuse(
                RefusalCode::Invalid,
                &[],
                vec![format!("--fill {pool}: this pool is not in any [joined] section")],
            );
        }
    }
    let mut owners = BTreeMap::new();
    for (name, pools) in all {
        let sides = match sides(after, name, pools, &mut owners) {
            Ok(sides) => sides,
            Err(reasons) => {
                reasons.into_iter().for_each(|why| refuse(draft, name, why));
                continue;
            }
        };
        if is_covered(request, pools) {
            let groups = sides.iter().flat_map(|(pool, _)| groups_of(&pool.config));
            let mut groups = groups.filter_map(|group| after.group_named(group.as_str()));
            draft.plan.mind.extend(groups.find_map(|group| events_warning(after, group)));
        }
        let regions = sides.map(|(_, region)| region.to_owned());
        let known = state.joins().pools.get(name);
        if known.is_some_and(|known| known.pools == *pools && known.regions == regions) {
            continue;
        }
        let fill = is_new(state, name, pools).then(|| check_new(draft, after, name, sides)).flatten();
        let line = FleetPlanLine::JoinPools {
            name: name.clone(),
            pools: pools.clone(),
            regions: regions.clone(),
            fill: fill.map(|side| pools[side].clone()),
        };
        draft.plan.changes.push(line);
        let (on, sides) = (
            known.map_or(0, |known| known.changed),
            Some([0, 1].map(|side| (pools[side].clone(), regions[side].clone()))),
        );
        draft.change.joined.insert(name.clone(), AppliedJoined { on, sides, fill });
    }
}

pub(super) fn remove(draft: &mut FleetPlanDraft<'_>, name: &PoolName, joined: &JoinedPair) {
    let ended = AppliedJoined { on: joined.changed, sides: None, fill: None };
    draft.change.joined.insert(name.clone(), ended);
    draft.plan.changes.push(FleetPlanLine::SeparatePools { name: name.clone() });
    let [one, other] = &joined.pools;
    draft
        .plan
        .mind
        .push(format!("Pools {one} and {other} keep their data, but no longer receive each other's writes."));
}

/// Returns both pools with their regions, or all blockers. `owners` holds the groups claimed by
/// other sections.
fn sides<'a>(
    state: &'a State,
    name: &PoolName,
    pools: &[PoolName; 2],
    owners: &mut BTreeMap<&'a GroupName, PoolName>,
) -> Result<[(&'a Pool, &'a str); 2], Vec<String>> {
    let regions =
        Regions::of(state).ok_or_else(|| vec!["the fleet has no regions: define them under [regions]".to_owned()])?;
    let find = |pool: &PoolName| state.pool(pool.as_str()).ok_or_else(|| vec![format!("there is no pool {pool}")]);
    let (one, other) = (find(&pools[0])?, find(&pools[1])?);
    let mut reasons = Vec::from_iter(ring_fault(one, other));
    if state.pool(name.as_str()).is_some() {
        reasons.push("a pool already has this name, so proxies could not tell them apart".to_owned());
    }
    let mut found = [""; 2];
    for (side, pool) in [one, other].into_iter().enumerate() {
        if !pool.splits.is_empty() {
            reasons.push(format!(
                "pool {} cannot be split while it is joined: separate the pools, split both, and join them again",
                pool.name
            ));
        }
        let groups = groups_of(&pool.config).into_iter().filter_map(|group| state.group_named(group.as_str()));
        let groups = Vec::from_iter(groups.map(|group| &**group));
        let taken = groups.iter().filter_map(|group| Some((&group.name, owners.insert(&group.name, name.clone())?)));
        if let Some((group, owner)) = taken.last() {
            reasons.push(format!("group {group} of pool {} is already in joined {owner}", pool.name));
        }
        match region(state, regions, &groups) {
            Ok(region) => found[side] = region,
            Err(why) => reasons.push(format!("all instances of pool {} must be in one region: {why}", pool.name)),
        }
        reasons.extend(groups.iter().find_map(|group| events_fault(state, group)));
    }
    if found[0] == found[1] && !found[0].is_empty() {
        reasons.push(format!("both pools are in {}", found[0]));
    }
    if reasons.is_empty() { Ok([(one, found[0]), (other, found[1])]) } else { Err(reasons) }
}

/// Returns why the two pools would not map each key to servers of the same name, in groups that
/// hold the same keys.
fn ring_fault(one: &Pool, other: &Pool) -> Option<String> {
    let [own, others] = [one, other]
        .map(|pool| pool.config.servers.iter().map(|server| (&server.name, server)).collect::<BTreeMap<_, _>>());
    let names = format!("pools {} and {}", one.name, other.name);
    if one.config.rules != other.config.rules {
        return Some(format!("{names} differ in hash, distribution or hash-tag"));
    }
    let alone = own.keys().chain(others.keys()).filter(|name| own.contains_key(*name) != others.contains_key(*name));
    let alone = abbreviate_names(alone.map(ToString::to_string));
    if !alone.is_empty() {
        return Some(format!("{names} must have the same server names, but only one has {alone}"));
    }
    let pairs = || own.values().zip(others.values());
    if one.config.parts != other.config.parts || pairs().any(|(own, other)| own.weight != other.weight) {
        return Some(format!("the servers of {names} differ in weights or parts"));
    }
    let groups = BTreeSet::from_iter(pairs().map(|(own, other)| (&own.group, &other.group)));
    let are_paired = [one, other].iter().all(|pool| groups_of(&pool.config).len() == groups.len());
    (!are_paired).then(|| format!("servers that share a group in one of {names} must do so in both"))
}

fn region<'a>(state: &State, regions: Regions<'a>, groups: &[&Group]) -> Result<&'a str, String> {
    let joining = groups.iter().filter_map(|group| state.membership(group.id)).flat_map(|known| known.joining.keys());
    let mut all = groups.iter().flat_map(|group| group.members.keys()).chain(joining);
    let first = all.next().ok_or("the pool has no instances")?;
    let region = regions.of_ip(first.ip);
    match all.find(|other| regions.of_ip(other.ip) != region) {
        _ if region.is_empty() => Err(format!("{first} is not in any zone")),
        Some(other) => Err(format!("{first} is in {region}, but {other} is not")),
        None => Ok(region),
    }
}

/// Returns a blocker if the desired `notify-keyspace-events` lacks expiry events. Keepers enable
/// those, and a rollout would disable them again.
fn events_fault(state: &State, group: &Group) -> Option<String> {
    let (events, source) = state.desired_redis_settings(group).remove("notify-keyspace-events")?;
    (!has_expired_events(events)).then(|| {
        format!("notify-keyspace-events in {source} must include E and x: these events distinguish expirations from deletions")
    })
}

/// Returns a warning if the desired `notify-keyspace-events` lacks events that keepers would add.
fn events_warning(state: &State, group: &Group) -> Option<String> {
    let (events, source) = state.desired_redis_settings(group).remove("notify-keyspace-events")?;
    Some(format!(
        "Set notify-keyspace-events in {source} to \"{}\". Otherwise evicted keys and expired hash fields are deleted in both regions.",
        with_key_events(events)?
    ))
}

/// Checks the instances of newly joined pools. Returns the side that receives the initial sync.
fn check_new(
    draft: &mut FleetPlanDraft<'_>,
    after: &State,
    name: &PoolName,
    sides: [(&Pool, &str); 2],
) -> Option<usize> {
    let (state, request, around) = (draft.state, draft.request, draft.input);
    let (mut reasons, mut seen) = (Vec::new(), [Vec::new(), Vec::new()]);
    for (side, (pool, region)) in sides.into_iter().enumerate() {
        let is_there = |keeper: &Address| Regions::of(after).is_some_and(|regions| regions.of_ip(keeper.ip) == region);
        if !around.keepers.iter().any(is_there) {
            reasons.push(format!("{NO_KEEPER} {region}: start one there (cfgserver keeper --help)"));
        }
        for address in groups_of(&pool.config).into_iter().flat_map(|group| instances(state, request, group)) {
            match around.joined.get(&address) {
                Some(Ok(instance)) => seen[side].push((address, instance)),
                Some(Err(why)) => reasons.push(format!("{address} cannot be queried: {why}")),
                None => reasons.push(format!("{address} was not queried")),
            }
        }
    }
    let all = || seen.iter().flatten();
    let old = all().find(|(_, its)| !its.info.release.has_functions());
    reasons.extend(old.map(|(address, its)| {
        format!("{address} runs {}, but joined pools require Redis 7.0 or later", its.info.release.label())
    }));
    let denied = all().filter(|_| old.is_none()).find_map(|(address, its)| Some((address, its.denied.as_ref()?)));
    reasons.extend(denied.map(|(address, denied)| {
        format!("the user at {address} is not allowed to run {denied}: it needs ~* &* +@all")
    }));
    reasons.extend(release_fault(draft, sides));
    let mut unsupported = BTreeMap::<String, Vec<String>>::new();
    for (address, its) in all() {
        for why in its.unsupported_writes() {
            unsupported.entry(why).or_default().push(address.to_string());
        }
    }
    for (why, addresses) in unsupported {
        let each = if addresses.len() > 1 { "each of " } else { "" };
        reasons.push(format!("{each}{} {why}", abbreviate_names(addresses.into_iter())));
    }
    let has_keys = seen.each_ref().map(|seen| seen.iter().any(|(_, its)| its.info.keys > 0));
    let named = sides.map(|(pool, _)| request.fill.contains(&pool.name));
    let [one, other] = sides.map(|(pool, _)| &pool.name);
    let fill = match (named, has_keys) {
        ([true, true], _) => {
            reasons.push("--fill names both pools".to_owned());
            None
        }
        ([true, _], _) | ([_, false], [false, true]) => Some(0),
        ([_, true], _) | (_, [_, false]) => Some(1),
        _ => {
            reasons.push(format!(
                "both pools have keys. Choose the pool whose keys will be replaced: {} or {}",
                shell::option("--fill", other),
                shell::option("--fill", one)
            ));
            None
        }
    };
    reasons.truncate(EXAMPLES_MAX);
    reasons.into_iter().for_each(|why| refuse(draft, name, why));
    draft.plan.mind.extend(warnings(name, sides, &seen, fill));
    fill
}

/// Returns a blocker if paired groups run Redis versions that cannot load each other's data. Keys
/// are copied in both directions.
fn release_fault(draft: &FleetPlanDraft<'_>, sides: [(&Pool, &str); 2]) -> Option<String> {
    let releases = |server: &PoolServer| {
        let all = instances(draft.state, draft.request, &server.group).into_iter();
        Vec::from_iter(all.filter_map(|address| Some(&draft.input.joined.get(&address)?.as_ref().ok()?.info.release)))
    };
    let twins = sides[1].0.config.servers.iter().map(|server| (&server.name, server)).collect::<BTreeMap<_, _>>();
    sides[0].0.config.servers.iter().find_map(|server| {
        let (own, others) = (releases(server), releases(twins.get(&server.name)?));
        let mut across = own.iter().flat_map(|one| others.iter().map(move |other| (one, other)));
        let (one, other) = across.find(|(one, other)| !one.can_load_data_of(other) || !other.can_load_data_of(one))?;
        Some(format!(
            "server {}: {} and {} cannot both load each other's data: upgrade first",
            server.name,
            one.label(),
            other.label()
        ))
    })
}

fn warnings(
    name: &PoolName,
    sides: [(&Pool, &str); 2],
    seen: &[Vec<(Address, &JoinedInstance)>; 2],
    fill: Option<usize>,
) -> Vec<String> {
    let mut lines = vec![format!(
        "Joined {name}: a lock can be held in both regions at once, and a queue can lose or duplicate an element: cfgserver joined {} \
         counts such commands.",
        shell::operand_with(&sides[fill.map_or(0, |fill| 1 - fill)].0.name, "--dry-run")
    )];
    let mut warn = |is: &dyn Fn(&JoinedInstance) -> bool, text: &str| {
        let which =
            abbreviate_names(seen.iter().flatten().filter(|(_, its)| is(its)).map(|(address, _)| address.to_string()));
        lines.extend((!which.is_empty()).then(|| format!("{which}: {text}")));
    };
    warn(
        &|its| its.info.release.replicates_increments_of_expiring_fields_as_values(),
        "in a hash with field TTLs, Valkey replicates the result of HINCRBY, so the regions' increments do not add up.",
    );
    let limit = |its: &JoinedInstance| Some(its.info.memory.limit).filter(|limit| *limit > 0).unwrap_or(u64::MAX);
    let largest = seen.iter().flatten().map(|(_, its)| limit(its)).max().unwrap_or(0);
    warn(
        &|its| its.info.memory.evicts && limit(its) < largest / 10 * 9,
        "maxmemory is lower than elsewhere. A DEL of a key that only this region has evicted does not reach the other one.",
    );
    let backlog = |its: &JoinedInstance| its.field("repl_backlog_size").and_then(|size| size.parse::<u64>().ok());
    let is_short = |its: &JoinedInstance| backlog(its).is_some_and(|bytes| bytes < BACKLOG_BYTES_MIN);
    warn(
        &is_short,
        "repl-backlog-size should be large enough for the writes during a keeper restart; otherwise all keys are copied again.",
    );
    if let Some(fill) = fill {
        let most = |side: usize, of: fn(&InstanceInfo) -> u64| {
            seen[side].iter().map(|(_, its)| of(&its.info)).max().unwrap_or(0)
        };
        let (pool, needed) = (&sides[fill].0.name, most(1 - fill, |info| info.memory.used));
        let limits = seen[fill].iter().map(|(_, its)| its.info.memory.limit).filter(|limit| *limit > 0);
        let short = limits.min().filter(|limit| *limit < needed).map(data_size);
        lines.extend(short.map(|limit| {
            format!(
                "Each region holds all the data, up to {} per group, but an instance of {pool} is limited to {limit}.",
                data_size(needed)
            )
        }));
        let keys = most(fill, |info| info.keys);
        lines.extend((keys > 0).then(|| {
            format!(
                "The keys of {pool} will be replaced, up to {} per group. A keeper saves those that differ.",
                count(keys, "key")
            )
        }));
    }
    lines.push("Keepers add E, x, e and h to notify-keyspace-events on the primaries.".to_owned());
    lines
}
