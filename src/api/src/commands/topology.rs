//! CFG TOPOLOGY: serves a pool's routing document to the tools that keep proxies up to date.
//!
//! A client sends the version it has and gets a newer document or `unchanged`. It therefore never
//! receives a version twice or out of order, even from a lagging node.

use std::sync::Arc;

use bytes::Bytes;
use cfgserver_model::pools::{JoinedPoolRouting, Pool, PoolName, PoolServer};
use cfgserver_model::resp::Reply;
use cfgserver_model::{DurationMs, Revision};
use cfgserver_state::Regions;
use cfgserver_state::proxies::ObservedProxy;
use cfgserver_state::sentinel::errors;

use crate::commands::client::parse_unsigned;
use crate::commands::pools::named;
use crate::commands::{Effect, Session};
use crate::view::View;

/// Time after a node starts within which every proxy's agent reports.
const REPORTED_MS: DurationMs = 75_000;
/// The version sent by a client that has no document yet.
const NO_VERSION: Revision = 0;

pub(super) fn topology(_: &mut Session, view: &View<'_>, args: &[Bytes]) -> Result<Effect, Reply> {
    if view.node.cut_off {
        // This node may have missed a failover behind the partition. On an error, proxies keep their current topology.
        return Err(Reply::error(errors::LOADING));
    }
    reply(view, args).map(Effect::Reply)
}

fn reply(view: &View<'_>, args: &[Bytes]) -> Result<Reply, Reply> {
    match &args[2..] {
        [] => Ok(list(view, NO_VERSION)),
        [since, version] if is(since, "since") => Ok(list(view, parse_version(version)?)),
        [pool] => document(view, pool, None),
        [name, word] if is(word, "sides") => sides(view, name),
        [pool, since, version] if is(since, "since") => document(view, pool, Some((parse_version(version)?, None))),
        [pool, since, version, reads, reads_version] if is(since, "since") && is(reads, "reads") => {
            let known = (parse_version(version)?, Some(parse_version(reads_version)?));
            document(view, pool, Some(known))
        }
        _ => Err(errors::subcommand_syntax("CFG", &args[1])),
    }
}

fn sides(view: &View<'_>, name: &[u8]) -> Result<Reply, Reply> {
    let joined = PoolName::new(name).ok().and_then(|name| view.state.joins().pools.get(&name));
    let (joined, regions) = joined.zip(Regions::of(&view.state)).ok_or(Reply::error(errors::NO_SUCH_POOL))?;
    let sides = JoinedPoolRouting {
        pools: joined.regions.clone().into_iter().zip(joined.pools.clone()).collect(),
        regions: regions.networks().collect(),
    };
    serde_json::to_vec(&sides).map(Reply::bulk).map_err(errors::refused)
}

fn is(word: &[u8], expected: &str) -> bool {
    word.eq_ignore_ascii_case(expected.as_bytes())
}

fn parse_version(word: &[u8]) -> Result<Revision, Reply> {
    parse_unsigned(word).ok_or(Reply::error(errors::INVALID_VERSION))
}

/// Returns the pool's document if it is newer than the client's: by topology version, and by reads
/// version if the client sent one.
fn document(view: &View<'_>, name: &[u8], known: Option<(Revision, Option<Revision>)>) -> Result<Reply, Reply> {
    let pool = named(view, name)?;
    if !is_proven(view, &pool) {
        return Err(Reply::error(errors::LOADING));
    }
    if is_outrun(view, &pool, known.map_or(NO_VERSION, |(version, _)| version)) {
        return Err(Reply::error(errors::RING_AHEAD_OF_BACKUP));
    }
    let is_known = known.is_some_and(|(version, reads)| {
        let reads_are_known = reads.is_none_or(|reads| pool.readable.version <= reads);
        pool.version <= version && reads_are_known
    });
    Ok(if is_known { Reply::Simple("unchanged".into()) } else { Reply::Bulk(view.state.topology_document(&pool)) })
}

/// Whether the addresses of all the pool's servers are confirmed. After a restore they may predate
/// the last switch, so proxies keep their current topology until then.
fn is_proven(view: &View<'_>, pool: &Pool) -> bool {
    let group = |server: &PoolServer| view.state.group_named(server.group.as_str());
    let mut servers = pool.config.servers.iter();
    !servers.any(|server| group(server).is_some_and(|group| group.unproven))
}

/// Whether proxies may have a newer hash ring than this pool, which was restored from a backup. The
/// pool is then withheld from all proxies, which would otherwise route keys to the wrong servers.
/// `known` is the client's version.
fn is_outrun(view: &View<'_>, pool: &Pool, known: Revision) -> bool {
    let state = &view.state;
    if !state.is_from_backup(pool) {
        return false;
    }
    let proxies = view.knowledge.proxies(view.now);
    // A restarted agent does not send the version that its proxy runs, so wait for a first report on the pool.
    let is_known = proxies.iter().any(|proxy| proxy.report.pools.contains_key(&pool.name));
    let is_early = known == NO_VERSION && !is_known && view.now.since(view.node.started) < REPORTED_MS;
    // A client with a lost version may have a different ring. Wait for a proxy's report, which identifies the ring.
    let has_reported = |proxy: &ObservedProxy| proxy.report.pools.get(&pool.name) == Some(&known);
    let is_unknown = state.is_version_lost(pool, known) && !proxies.iter().any(has_reported);
    is_early || is_unknown || proxies.iter().any(|proxy| proxy.report.is_ahead_of_backup(state, pool))
}

/// Lists the versions of the pools that are newer than `since`.
fn list(view: &View<'_>, since: Revision) -> Reply {
    let entry = |pool: &Arc<Pool>| {
        Reply::map([
            ("name", Reply::bulk(pool.name.as_str())),
            ("version", Reply::bulk(pool.version.to_string())),
            ("reads-version", Reply::bulk(pool.readable.version.to_string())),
        ])
    };
    let is_new = |pool: &&Arc<Pool>| pool.version.max(pool.readable.version) > since;
    Reply::Array(
        view.state
            .pools()
            .filter(is_new)
            .filter(|pool| is_proven(view, pool) && !is_outrun(view, pool, since))
            .map(entry)
            .collect(),
    )
}
