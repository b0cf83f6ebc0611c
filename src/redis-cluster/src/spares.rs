//! Checks which spares may join a shard, and selects the best one.

use std::net::IpAddr;

use cfgserver_failover::planner::{
    DataSafety, IncomingData, InstanceCapacity, capacity_blockers, promotion_risk, weaker_settings,
};
use cfgserver_model::text::count;
use cfgserver_model::{Address, ClusterNodeId, ClusterNodeReport, Role, ShardNumber};
use cfgserver_state::Zones;

use super::ClusterInput;

/// The warning for spares that join while the ACL users cannot be copied.
pub const UNREAD_USERS: &str = "the ACL users of the primaries cannot be read, so new nodes will not get them and may refuse clients: \
                                grant +acl|list +acl|setuser +acl|save to cfgserver's user, or create the users on the new nodes";

/// Returns why an instance is not chosen as a spare for `shard` or, without one, for any shard.
pub fn spare_blocker(input: &ClusterInput<'_>, address: Address, shard: Option<ShardNumber>) -> Option<String> {
    let failed = input.snapshot.failed_joins.get(&address);
    failed.map(|(_, why)| why.clone()).or_else(|| join_blocker(input, address, shard))
}

impl ClusterInput<'_> {
    /// Whether this spare has taken too long to join.
    pub(super) fn has_failed_to_join(&self, id: &ClusterNodeId, address: Address) -> bool {
        let failed = self.snapshot.failed_joins.get(&address);
        failed.is_some_and(|(failed, _)| failed == id)
    }
}

/// Returns why an instance cannot join, even if an operator names it.
pub(super) fn join_blocker(input: &ClusterInput<'_>, address: Address, shard: Option<ShardNumber>) -> Option<String> {
    let answers = match input.snapshot.outside.get(&address) {
        None => return Some("has not been queried yet".to_owned()),
        Some(Err(why)) => return Some(why.to_string()),
        Some(Ok(answers)) => answers,
    };
    let (info, view) = (&answers.instance_info, &answers.view);
    if let Some((_, why)) = input.snapshot.failed_joins.get(&address).filter(|(id, _)| *id == view.id) {
        return Some(why.clone());
    }
    if let Some(owner) = input.state.other_owner(input.cluster, address, &view.id) {
        return Some(owner.to_string());
    }
    // A spare with unrelated keys could be promoted with them before its first sync completes.
    if info.keys > 0 || info.loading {
        return Some(format!("has {}", count(info.keys, "key")));
    }
    if !view.own.slots.is_empty() {
        return Some(format!("has {}", count(view.own.slots.count(), "slot")));
    }
    if !view.others.is_empty() || info.role == Role::Replica {
        return Some(format!("knows {}", count(view.others.len() as u64, "other node")));
    }
    if input.cluster.work.is_retired(&view.id) {
        return Some("was replaced under its current id: run CLUSTER RESET HARD on it".to_owned());
    }
    if let Some(why) = input.snapshot.unadmitted.get(&address) {
        return Some(format!("cannot join: {why}"));
    }
    match shard {
        Some(shard) => unfit_for(input, answers, shard),
        None => {
            let mut faults = input.snapshot.shards.keys().map(|shard| unfit_for(input, answers, *shard));
            faults.try_fold(String::new(), |_, fault| fault).filter(|why| !why.is_empty())
        }
    }
}

/// Returns why an empty instance could not hold a shard's data.
fn unfit_for(input: &ClusterInput<'_>, spare: &ClusterNodeReport, shard: ShardNumber) -> Option<String> {
    let (_, primary) = input.snapshot.primary(shard)?;
    let of_primary = primary.report()?;
    let (info, memory) = (&spare.instance_info, of_primary.instance_info.memory);
    let data = data_of(of_primary, memory.used.saturating_sub(memory.uncounted));
    let blocker = capacity_blockers(capacity_of(spare), data, &primary.address.to_string()).into_iter().next();
    let risk = promotion_risk(info, Some(&of_primary.instance_info)).filter(|found| found.is_certain());
    blocker.or(risk.map(|risk| risk.to_string()))
}

pub(super) fn data_of(source: &ClusterNodeReport, bytes: u64) -> IncomingData<'_> {
    IncomingData { release: &source.instance_info.release, bytes, last_database: source.last_database }
}

pub(super) fn capacity_of(node: &ClusterNodeReport) -> InstanceCapacity<'_> {
    let has_one_database = node.settings.node_timeout_ms.map(|_| 1);
    InstanceCapacity {
        release: &node.instance_info.release,
        max_memory: node.instance_info.memory.limit,
        databases: node.settings.databases.or(has_one_database),
    }
}

fn safety_of(node: &ClusterNodeReport) -> DataSafety<'_> {
    (&node.instance_info, node.settings.has_save_points)
}

/// Returns the settings with which an instance would keep fewer keys than the primary of `shard`
/// or, without one, than any primary.
pub fn settings_warning(
    input: &ClusterInput<'_>,
    own: &ClusterNodeReport,
    shard: Option<ShardNumber>,
) -> Option<String> {
    let primaries = input.snapshot.primaries();
    let mut compared = primaries.filter(|(number, ..)| shard.is_none_or(|shard| shard == *number));
    compared.find_map(|(.., primary)| {
        let weaker = weaker_settings(safety_of(own), safety_of(primary.report()?));
        (!weaker.is_empty()).then(|| format!("{}, unlike {}", weaker.join(", "), primary.address))
    })
}

/// Returns the warnings for a plan in which these spares join.
pub(super) fn join_warnings(input: &ClusterInput<'_>, spares: &[Address], shard: Option<ShardNumber>) -> Vec<String> {
    let differing = spares.iter().filter_map(|spare| {
        let why = settings_warning(input, input.outside(*spare)?, shard)?;
        Some(format!("{spare} {why}"))
    });
    let users = (input.snapshot.has_unread_users && !spares.is_empty()).then(|| UNREAD_USERS.to_owned());
    differing.chain(users).collect()
}

/// Selects the spare that replaces `old`. An empty instance at its address comes first. Others
/// should have the primary's settings, and be in a zone without a node of the shard; they are never
/// on the primary's host. The error gives the reason for each spare.
pub fn choose_spare(input: &ClusterInput<'_>, shard: ShardNumber, old: &ClusterNodeId) -> Result<Address, String> {
    let (picture, zones) = (input.snapshot, Zones::of(input.state));
    let stays = picture.primary(shard).into_iter().chain(picture.replicas(shard));
    let stays = stays.filter(|(id, node)| *id != old && node.is_up());
    let hosts: Vec<IpAddr> = stays.map(|(_, node)| node.address.ip).collect();
    let (mut fit, mut faults) = (Vec::new(), Vec::new());
    let old_address = picture.nodes.get(old).map(|node| node.address);
    for address in input.spares() {
        let placed_badly = || match address.ip {
            _ if input.is_drained(address) => Some("is on a drained host".to_owned()),
            _ if input.cluster.work.joining().any(|other| other == address) => {
                Some("is already joining as a new node".to_owned())
            }
            _ if Some(address) == old_address => None,
            ip if hosts.first() == Some(&ip) => Some("is on the same host as the primary".to_owned()),
            _ => None,
        };
        match spare_blocker(input, address, Some(shard)).or_else(placed_badly) {
            Some(why) => faults.push(format!("{address} {why}")),
            None => fit.push(address),
        }
    }
    let best = fit.into_iter().min_by_key(|address| {
        let shares_zone = hosts.iter().any(|host| zones.of_ip(*host) == zones.of_ip(address.ip));
        let differs = input.outside(*address).and_then(|own| settings_warning(input, own, Some(shard)));
        let is_needed_there = picture.node_at(*address).is_some();
        (Some(*address) != old_address, is_needed_there, differs.is_some(), shares_zone, hosts.contains(&address.ip))
    });
    best.ok_or_else(|| match faults.is_empty() {
        true => format!("there is no spare: add one to spares in [redis-clusters.{}]", input.cluster.name),
        false => format!("no spare is eligible: {}", faults.join("; ")),
    })
}
