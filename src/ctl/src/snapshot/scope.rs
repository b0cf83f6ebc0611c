//! The groups that a snapshot consists of, and the rings that place their keys.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, anyhow, bail, ensure};
use cfgserver_client::ask::{FLEET_TIMEOUT, NodeClient, strip_error_code};
use cfgserver_client::login::ClusterClient;
use cfgserver_model::pools::Pool;
use cfgserver_model::resp::Reply;
use cfgserver_model::{ClusterId, Group, GroupName};
use cfgserver_state::State;
use cfgserver_state::backup::Backup;

use super::manifest::{SavedGroup, SavedRing};
use crate::current_node::current_node;

const ELECTION_WAIT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// What a name means in the nodes' state at one moment.
pub(super) struct Scope {
    pub(super) cluster: ClusterId,
    pub(super) state: State,
    pub(super) groups: Vec<Arc<Group>>,
    /// The named pool, and the pools that use the named group.
    pools: Vec<Arc<Pool>>,
}

impl Scope {
    /// Reads the state as a backup, so that the right to see the groups' passwords is decided in one place.
    pub(super) async fn read(nodes: &ClusterClient, name: &str) -> anyhow::Result<Self> {
        let reply = await_current_node(nodes).await?.query(&["CFG", "BACKUP"], FLEET_TIMEOUT).await?;
        let Reply::Bulk(file) = reply.map_err(|refusal| anyhow!("{}", strip_error_code(&refusal)))? else {
            bail!("unexpected reply from the node");
        };
        let Backup { cluster, state, .. } = Backup::read(&file).context("the state that the node sent")?;

        // If a group and a pool have the same name, both are saved.
        let mut names: BTreeSet<&GroupName> = BTreeSet::new();
        let mut pool_names: BTreeSet<&str> = BTreeSet::new();
        if let Some(pool) = state.pool(name) {
            names.extend(pool.config.servers.iter().map(|server| &server.group));
            pool_names.insert(name);
        }
        if let Some(group) = state.group_named(name) {
            names.insert(&group.name);
            pool_names.extend(state.pools_of(&group.name).iter().map(|pool| pool.as_str()));
        }
        if names.is_empty() {
            ensure!(
                state.redis_cluster(name).is_none(),
                "{name} is a Redis Cluster, and snapshots are for groups and pools"
            );
            bail!("there is no group or pool {name}. To list them: cfgserver status");
        }
        let record = |name: &GroupName| {
            state.group_named(name.as_str()).cloned().with_context(|| format!("there is no group {name}"))
        };
        let groups = names.into_iter().map(record).collect::<anyhow::Result<_>>()?;
        let pools = pool_names.into_iter().filter_map(|name| state.pool(name)).cloned().collect();
        Ok(Self { cluster, state, groups, pools })
    }

    /// Fails if keys may have moved between groups, because the files would then lack them.
    pub(super) fn check_unchanged(&self, end: &Self) -> anyhow::Result<()> {
        for pool in &self.pools {
            // The revision also shows a split that a merge has undone.
            let is_same = end.state.pool(pool.name.as_str()).is_some_and(|now| now.changed == pool.changed);
            ensure!(
                is_same,
                "pool {} has changed during the snapshot, so keys may have moved: run the command again",
                pool.name
            );
        }
        Ok(())
    }

    /// Fails if a file is from a primary that has been replaced. Behind a partition, it may have lacked its successor's writes.
    pub(super) fn check_primaries(&self, files: &[SavedGroup]) -> anyhow::Result<()> {
        for saved in files.iter().filter(|saved| saved.from_primary) {
            let primary = self.state.group_named(saved.group.as_str()).map(|group| group.primary.to_string());
            ensure!(
                primary.as_ref() == Some(&saved.source),
                "{} is no longer the primary of {}: run the command again",
                saved.source,
                saved.group
            );
        }
        Ok(())
    }

    /// Returns the rings of a snapshot that began in this state and ended in `end`.
    pub(super) fn rings(&self, end: &Self) -> Vec<SavedRing> {
        let ring = |pool: &Arc<Pool>| SavedRing {
            pool: pool.name.to_string(),
            rules: pool.config.rules.clone(),
            servers: pool.config.servers.clone(),
            parts: pool.config.parts.clone(),
            has_foreign_keys: has_foreign_keys(pool)
                || end.state.pool(pool.name.as_str()).is_some_and(|now| has_foreign_keys(now)),
        };
        self.pools.iter().map(ring).collect()
    }
}

/// Connects to a node that knows the present primaries, and waits for an election if necessary.
async fn await_current_node(nodes: &ClusterClient) -> anyhow::Result<NodeClient> {
    for _ in 0..ELECTION_WAIT.as_millis() / POLL_INTERVAL.as_millis() {
        if let Some(node) = current_node(nodes).await? {
            return Ok(node);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    bail!(
        "no node that was asked is in contact with a leader, so its primaries may have been replaced: see cfgserver status"
    )
}

/// Whether a split or a merge keeps copies of keys in a group that does not serve them.
fn has_foreign_keys(pool: &Pool) -> bool {
    pool.splits.values().any(|split| !split.is_pending()) || pool.merges.values().any(|merge| merge.is_active())
}
