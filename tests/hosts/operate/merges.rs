//! The group that is merged into another one. It keeps its place in the fleet until the round is over, because other steps go on striking it.

use std::net::SocketAddr;
use std::time::Duration;

use serde_json::Value as Json;

use super::complaints::split_or_merge_complaint;
use super::design::{DESIGNS, SPLIT_POOL};
use super::fleet::Fleet;
use super::run::Run;
use super::server::Server;
use super::{operator, todo};
use crate::moment::within;

/// The leader has seen an emptied instance that has restarted by then, and has detached it again.
const DETACHED: Duration = Duration::from_secs(60);

/// The places of two groups in the fleet.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Merge {
    pub(crate) source: usize,
    pub(crate) target: usize,
}

/// The place of the group that has this name in the fleet file. A split may have taken the name of a merged group.
pub(crate) fn place_of(fleet: &Fleet, name: &str) -> Option<usize> {
    (0..fleet.groups.len()).find(|place| fleet.groups[*place].name == name && !fleet.is_merged(*place))
}

/// Whether the pool has a group that a split has made.
pub(crate) fn has_half(fleet: &Fleet) -> bool {
    let mut servers = fleet.file.pools[SPLIT_POOL].servers.iter();
    servers.any(|(_, group)| DESIGNS.iter().all(|design| design.name != group))
}

/// Says why the pool is not yet as the fleet file has it.
pub(crate) fn unfinished(fleet: &Fleet) -> Option<String> {
    let reply = fleet.nodes.iter().find_map(|node| operator::ask(node, &["CFG", "TOPOLOGY", SPLIT_POOL]));
    let topology: Json = reply.and_then(|reply| serde_json::from_str(reply.text()).ok()).unwrap_or_default();
    let servers = topology["servers"].as_array().cloned().unwrap_or_default();
    let is_there = |(name, group): &(String, String)| {
        servers.iter().any(|server| server["name"] == name.as_str() && server["group"] == group.as_str())
    };
    let wanted = &fleet.file.pools[SPLIT_POOL].servers;
    if servers.len() != wanted.len() || !wanted.iter().all(is_there) {
        return Some(format!("the cluster does not have the servers of {SPLIT_POOL} that the file has"));
    }
    split_or_merge_complaint(fleet)
}

/// The file is applied: checks that the emptied instances refuse writes, stops them, and takes their group out of the fleet.
pub(crate) fn end(run: &mut Run) {
    let Some(merge) = run.fleet.merge.take() else { return };
    await_detachment(run, merge.source);
    for mut member in run.fleet.groups.remove(merge.source).members {
        member.stop();
        todo::forget(run, member.address);
    }
    run.clients.books.remove(merge.source);
    run.books.merge(merge);
}

fn await_detachment(run: &mut Run, source: usize) {
    let addresses: Vec<SocketAddr> = run.fleet.groups[source].members.iter().map(|member| member.address).collect();
    let detached = within(DETACHED, || {
        run.fleet.launch(&addresses);
        run.fleet.groups[source].members.iter().all(Server::is_detached).then_some(())
    });
    if detached.is_none() {
        let group = &run.fleet.groups[source];
        let others: Vec<String> =
            group.members.iter().filter(|member| !member.is_detached()).map(Server::name).collect();
        run.violate(format!("{} was merged, and {others:?} are not detached after {DETACHED:?}", group.name));
    }
}
