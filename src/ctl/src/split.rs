//! `cfgserver split`: fetches a pool's topology, and prints the fleet-file server entries that
//! split it into more groups.

mod servers;

use cfgserver_model::text::count;
use std::fmt::Write as _;

use cfgserver_client::ask::{EXIT_OK, block_on};
use cfgserver_client::login::ClusterClient;
use cfgserver_client::terminal::say_sanitized;
use cfgserver_model::Address;
use cfgserver_model::pools::Topology;
use cfgserver_model::resp::Reply;
use cfgserver_state::proxies::{Fork, NETEASE_CANNOT_SPLIT};
use clap::Args;
pub(crate) use servers::SplitServerEntry;
use servers::more_servers;

pub const HELP: &str = "\
Examples:
  cfgserver split sigma                       # double the servers; fill in their addresses, then run cfgserver plan FILE
  cfgserver split sigma --server server007    # split only a server that has grown too large
  cfgserver split sigma --instances 10.1.0.21:6401,10.1.0.21:6402,10.2.0.21:6401,10.2.0.21:6402

This command changes nothing. Add its output to the fleet file and apply the file; the keys then move to the new servers.

Exit codes: 0 printed, 1 refused, 64 invalid command line.";

#[derive(Debug, Args)]
pub struct SplitOptions {
    /// Pool to split
    #[arg(value_name = "POOL")]
    pool: String,
    /// Factor by which to multiply the number of groups
    #[arg(long, value_name = "N", default_value_t = 2, value_parser = clap::value_parser!(u64).range(2..=16))]
    times: u64,
    /// Split only this server
    #[arg(long, value_name = "SERVER")]
    server: Option<String>,
    /// Empty, running instances for the new groups, spread over their hosts
    #[arg(long, value_name = "ADDRESS,...", value_delimiter = ',')]
    instances: Vec<Address>,
}

/// Number of address placeholders per new group when `--instances` is not given.
const PLACEHOLDER_INSTANCES: usize = 2;

/// Runs `cfgserver split`. Returns the exit code.
pub fn run(options: &SplitOptions, nodes: &ClusterClient) -> anyhow::Result<u8> {
    let words = ["CFG", "TOPOLOGY", &options.pool];
    let pool = block_on(nodes.query_document::<Topology>(&words))?;
    let servers = pool.and_then(|pool| more_servers(&pool, options.times as usize, options.server.as_deref()));
    match servers.and_then(|servers| lines(options, &servers)) {
        Ok(text) => {
            say_sanitized(&text);
            if is_behind_netease(nodes, &options.pool) {
                nodes.print_error(&format!("Warning: {NETEASE_CANNOT_SPLIT}"));
            }
            Ok(EXIT_OK)
        }
        Err(why) => Ok(nodes.report_refusal(&why)),
    }
}

/// Whether the nodes know such a proxy of the pool. `plan` has the last word, so an error counts as no.
fn is_behind_netease(nodes: &ClusterClient, pool: &str) -> bool {
    let Ok(Ok(Reply::Array(proxies))) = block_on(nodes.query(&["CFG", "PROXIES", pool])) else {
        return false;
    };
    let mut kinds = proxies.iter().filter_map(|proxy| proxy.value("kind")?.as_text());
    kinds.any(|kind| Fork::of(kind) == Some(Fork::Netease))
}

/// Renders the server entries as a fleet-file snippet.
fn lines(options: &SplitOptions, servers: &[SplitServerEntry]) -> Result<String, String> {
    let new = servers.iter().filter(|server| server.group.is_none()).count();
    let given = &options.instances;
    if !given.is_empty() && !given.len().is_multiple_of(new) {
        let given = given.len();
        return Err(format!("{} cannot be divided evenly among {new} new groups", count(given as u64, "instance")));
    }
    let (pool, is_known) = (&options.pool, servers.iter().any(|server| server.is_existing));
    let how = if is_known { "replacing their current lines" } else { "after the existing ones" };
    let mut text = format!("# Add these servers to [pools.{pool}], {how}. Then: cfgserver plan FILE\n");
    let mut place = 0;
    for server in servers {
        let mut own = Vec::new();
        if server.group.is_none() {
            own = instances(given, place, new);
            place += 1;
        }
        _ = writeln!(text, "{}", server.line(&own));
    }
    Ok(text)
}

/// Returns the instances of the new group number `place`. They are dealt round-robin, host by host, so that a group
/// gets two on one host only if that host has more instances than there are groups.
fn instances(given: &[Address], place: usize, groups: usize) -> Vec<String> {
    if given.is_empty() {
        return vec!["\"ADDRESS\"".to_owned(); PLACEHOLDER_INSTANCES];
    }
    let mut by_host = given.to_vec();
    by_host.sort_by_key(|address| given.iter().position(|first| first.ip == address.ip));
    let own = by_host.iter().skip(place).step_by(groups);
    own.map(|address| format!("\"{address}\"")).collect()
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn each_new_group_is_spread_over_the_hosts_in_whichever_order_they_are_given() {
        for order in [["2:1", "1:1", "2:2", "1:2"], ["2:1", "2:2", "1:1", "1:2"]] {
            let given = order.map(|end| format!("10.0.0.{end}").parse().unwrap());
            assert_eq!(instances(&given, 0, 2), ["\"10.0.0.2:1\"", "\"10.0.0.1:1\""]);
            assert_eq!(instances(&given, 1, 2), ["\"10.0.0.2:2\"", "\"10.0.0.1:2\""]);
        }
    }
}
