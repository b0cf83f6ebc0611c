//! Reads noticed lines from a running Sentinel and from a cluster, and carries the cluster-wide ones over.

use std::time::Duration;

use anyhow::{Context, bail};
use cfgserver_client::ask::NodeClient;
use cfgserver_client::login::ClientCredentials;
use cfgserver_model::NoticedLines;
use cfgserver_redis::{Link, request};
use cfgserver_state::migration::Migration;

use super::live::read_noticed_lines;
use super::settle::LinesPlan;

/// Request timeout. Longer than a node waits for its leader.
const CALL_TIMEOUT: Duration = Duration::from_secs(20);

/// Returns the noticed lines that a running Sentinel reveals.
pub(super) async fn ask_sentinel(link: &mut Link, login: &ClientCredentials) -> anyhow::Result<NoticedLines> {
    let requests = [request(["SENTINEL", "CONFIG", "GET", "*"]), request(["INFO", "server"]), request(["ACL", "LIST"])];
    let replies = link.call(&requests, CALL_TIMEOUT).await?;
    Ok(read_noticed_lines(&replies[0], &replies[1], &replies[2], login))
}

/// Returns what the cluster knows of its migration, or `None` if the node is too old, or refuses this user.
pub(super) async fn ask_cluster(node: &mut NodeClient) -> anyhow::Result<Option<Migration>> {
    let Ok(reply) = node.query_optional(&["CFG", "MIGRATION"], CALL_TIMEOUT).await? else {
        return Ok(None);
    };
    let document = reply.as_text().unwrap_or_default();
    serde_json::from_str(document).context("unexpected reply to CFG MIGRATION")
}

pub(super) async fn carry_over(node: &mut NodeClient, plan: &LinesPlan) -> anyhow::Result<()> {
    for words in plan.requests() {
        if let Err(refusal) = node.query_optional(&words, CALL_TIMEOUT).await? {
            bail!("{}: {refusal}", words.join(" "));
        }
    }
    Ok(())
}
