//! Runs `cfgserver status`: queries the nodes and prints the most current reply.

use std::time::Duration;

use anyhow::{bail, ensure};
use bytes::Bytes;
use cfgserver_api::status::{Document, FleetStatus, GroupHealth, GroupList, Health, NamedStatus, Source};
use cfgserver_client::ask::{DONE, LEFT, Node, block_on, document};
use cfgserver_client::login::Nodes;
use cfgserver_client::replies::{Fields, list};
use cfgserver_client::terminal::say_document;
use cfgserver_io::complain;
use cfgserver_leader::planned_work::UnusedRow;
use cfgserver_model::HostPort;
use cfgserver_model::resp::Reply;
use cfgserver_state::sentinel::errors::ReplyKind;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use serde::de::DeserializeOwned;

use super::lists::show_list;
use super::names::{named, on_host, only, unknown};
use super::redis_cluster::show_redis_cluster;
use super::{About, StatusOptions, show, show_group};
use crate::tools::changes::left;
use crate::tools::fleet_file::Detail;

const CALL_LIMIT: Duration = Duration::from_secs(8);
/// Timeout for the other nodes once one has replied, and for leader-only data. Short, because the
/// leader may just have died.
const MORE_LIMIT: Duration = Duration::from_millis(800);

/// Error: the node has no group of the requested name.
#[derive(Debug, thiserror::Error)]
#[error("there is no such group")]
struct NoSuchGroup;

const NOTHING_UNUSED: &str = "No instance is unused.\n";

/// Runs `cfgserver status`. Returns the exit code.
pub fn run(options: &StatusOptions, nodes: &Nodes) -> anyhow::Result<u8> {
    block_on(async {
        match options.about.as_ref().unwrap_or(&About::Everything) {
            About::Unused => unused(options, nodes).await,
            About::Group(name) => match one_group(options, nodes, name).await {
                Err(fault) if fault.is::<NoSuchGroup>() => another_thing(options, nodes, name).await,
                shown => shown,
            },
            about => fleet(options, nodes, about).await,
        }
    })
}

/// Lists the instances that have left their groups. Stopping them is up to their owners.
async fn unused(options: &StatusOptions, nodes: &Nodes) -> anyhow::Result<u8> {
    let rows = left(nodes, None).await?.map_err(anyhow::Error::msg)?.unused;
    say_document(options.json, &rows, || {
        if rows.is_empty() {
            return NOTHING_UNUSED.to_owned();
        }
        let line = |row: &UnusedRow| {
            let (date, time) = row.since_ms.date_and_time();
            format!("{}   left {} at {date} {time} UTC\n", row.instance, row.group)
        };
        let lines: String = rows.iter().map(line).collect();
        lines + "Stop them. To use one for another group: CFG REPLICA FORGET ip:port\n"
    })?;
    Ok(DONE)
}

/// Shows the view or object named `word`, when no group has that name.
async fn another_thing(options: &StatusOptions, nodes: &Nodes, word: &str) -> anyhow::Result<u8> {
    let (status, is_whole) = ask(nodes, &["CFG", "STATUS"], |status: &FleetStatus| &status.source).await?;
    let about = match named(&status, word) {
        Some(about) => about,
        None => {
            let host = word
                .rsplit_once(':')
                .map_or(word, |(host, _)| host.trim_matches(['[', ']']));
            let on_it = nodes.document::<GroupList>(&["CFG", "STATUS", "HOST", host]).await?;
            match on_it.ok().and_then(|list| on_host(&list, word)) {
                Some(About::Group(group)) => return one_group(options, nodes, &group).await,
                Some(about) => about,
                None => {
                    let groups = nodes.ask(&["CFG", "GROUPS"]).await?.unwrap_or(Reply::Null);
                    let groups = list(&groups, "").unwrap_or_default().iter();
                    let groups: Vec<&str> = groups.filter_map(|group| Fields::of(group).ok()?.get("name")).collect();
                    bail!(unknown(&status, &groups, word));
                }
            }
        }
    };
    let listed = match &about {
        About::Groups => Some(["FIND", ""]),
        About::Host(host) => Some(["HOST", host]),
        About::Pool(pool) => Some(["POOL", pool]),
        _ => None,
    };
    let is_well = status.health == Health::Ok && is_whole;
    let status = only(status, &about);
    let detail = Detail::of(options.full);
    match listed {
        None => say_document(options.json, &status, || nodes.typed(&show(&status, &about, detail)))?,
        Some([kind, of]) => {
            let list = nodes.document::<GroupList>(&["CFG", "STATUS", kind, of]).await?;
            let list = list.map_err(anyhow::Error::msg)?;
            say_document(options.json, &list, || {
                nodes.typed(&(show(&status, &about, detail) + &show_list(&list, detail)))
            })?;
        }
    }
    Ok(if is_well { DONE } else { LEFT })
}

async fn fleet(options: &StatusOptions, nodes: &Nodes, about: &About) -> anyhow::Result<u8> {
    let (status, is_whole) = ask(nodes, &["CFG", "STATUS"], |status: &FleetStatus| &status.source).await?;
    say_document(options.json, &status, || {
        nodes.typed(&show(&status, about, Detail::of(options.full)))
    })?;
    let is_well = status.health == Health::Ok && is_whole;
    Ok(if is_well { DONE } else { LEFT })
}

async fn one_group(options: &StatusOptions, nodes: &Nodes, name: &str) -> anyhow::Result<u8> {
    let words = ["CFG", "STATUS", name];
    let (status, is_whole) = match ask(nodes, &words, NamedStatus::source).await? {
        (NamedStatus::Group(status), is_whole) => (status, is_whole),
        (NamedStatus::RedisCluster(status), _) => {
            let detail = Detail::of(options.full);
            say_document(options.json, &status, || {
                nodes.typed(&show_redis_cluster(&status, detail))
            })?;
            let is_well = status.redis_cluster.health == Health::Ok && status.source.is_current();
            return Ok(if is_well { DONE } else { LEFT });
        }
    };
    say_document(options.json, &status, || {
        nodes.typed(&show_group(&status, status.explained.as_deref().unwrap_or_default()))
    })?;
    let takes_writes = status.condition.health == GroupHealth::Ok && status.refuses_writes.is_empty();
    let is_well = takes_writes && status.source.is_current() && is_whole;
    Ok(if is_well { DONE } else { LEFT })
}

/// A status document, and whether it includes the data that only the leader has.
type Shown<T> = (T, bool);

/// Returns the document of the first node whose state is current, or else the one with the highest
/// revision. Queries all nodes concurrently, so that a dead node does not delay the others.
async fn ask<T: Document + DeserializeOwned>(
    nodes: &Nodes,
    words: &[&str],
    source: fn(&T) -> &Source,
) -> anyhow::Result<Shown<T>> {
    let mut best: Option<Shown<T>> = None;
    let (mut faults, mut is_unknown) = (Vec::new(), false);
    let asked = nodes
        .places
        .iter()
        .map(async |place| (place, call::<T>(nodes, place, words).await));
    let mut asked: FuturesUnordered<_> = asked.collect();
    loop {
        let next = match best {
            None => asked.next().await,
            Some(_) => tokio::time::timeout(MORE_LIMIT, asked.next()).await.unwrap_or(None),
        };
        match next {
            None => break,
            Some((_, Ok(answer))) => {
                let is_current = source(&answer.0).is_current();
                let revision = |answer: &Shown<T>| source(&answer.0).revision;
                if is_current || best.as_ref().is_none_or(|known| revision(&answer) > revision(known)) {
                    best = Some(answer);
                }
                if is_current {
                    break;
                }
            }
            Some((place, Err(fault))) => {
                is_unknown |= fault.is::<NoSuchGroup>();
                faults.push(format!("the node at {place}: {fault:#}"));
            }
        }
    }
    let Some(best) = best else {
        ensure!(!is_unknown, NoSuchGroup);
        bail!("{}", faults.join("; "));
    };
    faults.iter().for_each(|fault| complain!("cfgserver: {fault}"));
    if !best.1 {
        complain!("cfgserver: the leader does not reply: what only it knows is missing, such as proxies that fail");
    }
    Ok(best)
}

async fn call<T: Document + DeserializeOwned>(
    nodes: &Nodes,
    place: &HostPort,
    words: &[&str],
) -> anyhow::Result<Shown<T>> {
    let mut node = Node::reach(nodes, place).await?;
    let mut status: T = match document(node.answer(words, CALL_LIMIT).await?)? {
        Ok(status) => status,
        Err(refusal) if ReplyKind::of(&refusal) == ReplyKind::NoSuchGroup => bail!(NoSuchGroup),
        Err(refusal) => bail!(refusal),
    };
    let further: Vec<Vec<Bytes>> = status.further().into_iter().map(|request| request.0).collect();
    // There is something to show without them.
    let replies = match further.is_empty() {
        true => Some(Vec::new()),
        false => node.link.call(&further, MORE_LIMIT).await.ok(),
    };
    let is_whole = replies.is_some();
    status.add(&replies.unwrap_or_default());
    Ok((status, is_whole))
}
