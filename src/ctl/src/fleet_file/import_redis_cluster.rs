//! Runs `import --redis-cluster`: queries one Redis Cluster node for the topology, and prints the
//! matching fleet-file section.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use cfgserver_client::ask::{EXIT_OK, block_on};
use cfgserver_client::login::ClientCredentials;
use cfgserver_client::terminal::say;
use cfgserver_model::replies::parse_cluster_nodes;
use cfgserver_model::resp::{Reply, request};
use cfgserver_model::{ClusterView, FailureFlag, HostPort, RedisClusterConfig, RedisClusterName, Setting};
use cfgserver_redis::Link;

use super::write::redis_cluster_section;

const SERVER_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum number of seed addresses to list: enough that one of them should be up.
const SEEDS: usize = 3;

/// Prints the fleet-file section for the Redis Cluster that `node` belongs to. Returns the exit
/// code.
pub fn import_redis_cluster(node: &HostPort, name: &RedisClusterName, login: &ClientCredentials) -> anyhow::Result<u8> {
    block_on(async {
        let view = ask(node, login).await.with_context(|| node.to_string())?;
        ensure!(view.knows_slots(), "{node} is not part of a Redis Cluster with assigned slots");
        // Pick at most one seed per host, so that losing a host leaves the other seeds reachable.
        let mut hosts: BTreeSet<_> = view.own.address.map(|address| address.ip).into_iter().collect();
        let others = view.others.values().filter(|line| line.failing == FailureFlag::No);
        let others: BTreeSet<_> = others.filter_map(|line| line.address).collect();
        let others = others.iter().filter(|address| hosts.insert(address.ip)).map(ToString::to_string);
        let user = (!login.user.is_empty()).then(|| Setting::AuthUser(login.user.clone()));
        let config = RedisClusterConfig {
            seeds: std::iter::once(node.to_string()).chain(others).take(SEEDS).collect(),
            settings: user.into_iter().chain(login.tls.is_some().then_some(Setting::Tls(true))).collect(),
            ..RedisClusterConfig::default()
        };
        say(&redis_cluster_section(name, &config));
        if login.password.is_some() {
            say("# Add its password: auth-pass = { file = \"FILE\" }\n");
        }
        Ok(EXIT_OK)
    })
}

async fn ask(node: &HostPort, login: &ClientCredentials) -> anyhow::Result<ClusterView> {
    let mut link = Link::dial(node, login.tls.as_ref(), login.request(), SERVER_TIMEOUT).await?;
    match link.call(&[request(["CLUSTER", "NODES"])], SERVER_TIMEOUT).await?.first() {
        Some(Reply::Error(why)) if why.starts_with("NOAUTH") => bail!("authentication required: --auth-pass-file FILE"),
        Some(Reply::Error(why)) => bail!("CLUSTER NODES failed: {why}"),
        reply => Ok(parse_cluster_nodes(reply.and_then(Reply::as_text).unwrap_or_default())?),
    }
}
