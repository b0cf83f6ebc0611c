//! Checks which spares may join a shard, and selects the best one.

use std::net::IpAddr;

use cfgserver_failover::planner::promotion_risk;
use cfgserver_model::text::{count, data_size};
use cfgserver_model::{Address, ClusterNodeId, ClusterNodeReport, Role, ShardNumber};
use cfgserver_state::Zones;

use super::ClusterInput;

/// Returns why an instance cannot be a spare for `shard` or, without one, for any shard.
pub fn spare_blocker(input: &ClusterInput<'_>, address: Address, shard: Option<ShardNumber>) -> Option<String> {
    let answers = match input.snapshot.outside.get(&address) {
        None => return Some("was not asked yet".to_owned()),
        Some(Err(why)) => return Some(why.to_string()),
        Some(Ok(answers)) => answers,
    };
    let (info, view) = (&answers.instance_info, &answers.view);
    if let Some(group) = input.state.group_at(address) {
        return Some(format!("belongs to group {}", group.name));
    }
    // One that had other data could be promoted with that before its first copy is complete.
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
        return Some("was replaced under its present id: CLUSTER RESET HARD there".to_owned());
    }
    if let Some(why) = input.snapshot.unadmitted.get(&address) {
        return Some(format!("cannot join: {why}"));
    }
    match shard {
        Some(shard) => unfit_for(input, answers, shard),
        None => {
            let mut faults = input
                .snapshot
                .shards
                .keys()
                .map(|shard| unfit_for(input, answers, *shard));
            faults
                .try_fold(String::new(), |_, fault| fault)
                .filter(|why| !why.is_empty())
        }
    }
}

/// Returns why an empty instance could not hold a shard's data.
fn unfit_for(input: &ClusterInput<'_>, spare: &ClusterNodeReport, shard: ShardNumber) -> Option<String> {
    let (_, primary) = input.snapshot.primary(shard)?;
    let (info, of_primary) = (&spare.instance_info, primary.info()?);
    if !info.release.can_replicate_from(&of_primary.release) {
        let (own, its) = (&info.release, &of_primary.release);
        return Some(format!(
            "runs {own}, which is older than {its} of {}, or cannot load its data",
            primary.address
        ));
    }
    let data = of_primary.memory.used.saturating_sub(of_primary.memory.uncounted);
    if info.memory.limit > 0 && info.memory.limit < data {
        let (limit, data) = (data_size(info.memory.limit), data_size(data));
        return Some(format!(
            "has a maxmemory of {limit}, and {} has {data} of data",
            primary.address
        ));
    }
    let hindered = promotion_risk(info, Some(of_primary)).filter(|found| found.is_certain());
    hindered.map(|hindered| hindered.to_string())
}

/// Selects the spare that replaces `old`: preferably in a zone without a node of the shard, and
/// never on the primary's host. The error gives the reason for each spare.
pub fn choose_spare(input: &ClusterInput<'_>, shard: ShardNumber, old: &ClusterNodeId) -> Result<Address, String> {
    let (picture, zones) = (input.snapshot, Zones::of(input.state));
    let stays = picture.primary(shard).into_iter().chain(picture.replicas(shard));
    let stays = stays.filter(|(id, node)| *id != old && node.is_up());
    let hosts: Vec<IpAddr> = stays.map(|(_, node)| node.address.ip).collect();
    let (mut fit, mut faults) = (Vec::new(), Vec::new());
    for address in input.cluster.spares() {
        let placed_badly = || match address.ip {
            _ if input.is_drained(address) => Some("stands on a drained host".to_owned()),
            _ if input.cluster.work.joining().any(|other| other == address) => Some("becomes a new node".to_owned()),
            ip if hosts.first() == Some(&ip) => Some("stands on the host of the primary".to_owned()),
            _ => None,
        };
        match spare_blocker(input, address, Some(shard)).or_else(placed_badly) {
            Some(why) => faults.push(format!("{address} {why}")),
            None => fit.push(address),
        }
    }
    let best = fit.into_iter().min_by_key(|address| {
        let shares_zone = hosts.iter().any(|host| zones.of_ip(*host) == zones.of_ip(address.ip));
        (shares_zone, hosts.contains(&address.ip))
    });
    best.ok_or_else(|| match faults.is_empty() {
        true => format!(
            "there is no spare: add one to spares in [redis-clusters.{}]",
            input.cluster.name
        ),
        false => format!("no spare fits: {}", faults.join("; ")),
    })
}
