//! The `CLUSTER` command of a simulated instance. With `--shards`, consecutive groups form the
//! shards of one Redis Cluster. Its nodes detect failures instantly, and never fail over on their
//! own.

use std::fmt::Write as _;
use std::net::IpAddr;
use std::ops::Range;

use bytes::Bytes;
use cfgserver_model::resp::Reply;
use cfgserver_model::{Address, Instant, Slots};

use crate::answer::uppercase_arg;
use crate::state::{FakeInstance, FleetState, ProcessState};

pub(super) fn answer(fleet: &mut FleetState, index: usize, arguments: &[Bytes], now: Instant) -> Reply {
    let Some(shards) = fleet.layout.shards else {
        return Reply::error("ERR This instance has cluster support disabled");
    };
    let size = shards as usize * fleet.layout.members();
    let all = index / size * size..(index / size + 1) * size;
    match arguments.first().map(uppercase_arg).as_deref() {
        Some("INFO") => Reply::bulk(info(&fleet.instances[all], &fleet.instances[index])),
        Some("MYID") => Reply::bulk(id(fleet.instances[index].address)),
        Some("NODES") => Reply::bulk(nodes(fleet, all, index)),
        Some("FAILOVER") if fleet.instances[index].is_primary() => {
            Reply::error("ERR You should send CLUSTER FAILOVER to a replica")
        }
        Some("FAILOVER") => {
            let address = fleet.instances[index].address;
            fleet.instances[index].epoch = current_epoch(&fleet.instances[all]) + 1;
            fleet.set_primary(index, None, now);
            for other in fleet.group_of(index).filter(|other| *other != index) {
                fleet.set_primary(other, Some(address), now);
            }
            Reply::OK
        }
        _ => Reply::error("ERR unknown subcommand. Try CLUSTER HELP."),
    }
}

fn id(address: Address) -> String {
    let number = match address.ip {
        IpAddr::V4(ip) => u128::from(ip.to_bits()),
        IpAddr::V6(ip) => ip.to_bits(),
    };
    format!("{number:036x}{:04x}", address.port)
}

fn current_epoch(all: &[FakeInstance]) -> u64 {
    all.iter().map(|node| node.epoch).max().unwrap_or(0)
}

fn info(all: &[FakeInstance], own: &FakeInstance) -> String {
    let primaries = || all.iter().filter(|node| node.is_primary());
    let is_ok = primaries().all(|node| node.process == ProcessState::Running);
    format!(
        "cluster_state:{}\r\ncluster_slots_assigned:{}\r\ncluster_known_nodes:{}\r\ncluster_size:{}\r\n\
         cluster_current_epoch:{}\r\ncluster_my_epoch:{}\r\n",
        if is_ok { "ok" } else { "fail" },
        Slots::COUNT,
        all.len(),
        primaries().count(),
        current_epoch(all),
        own.epoch
    )
}

fn nodes(fleet: &FleetState, all: Range<usize>, own: usize) -> String {
    let (members, mut text) = (fleet.layout.members(), String::new());
    let first_slot = |shard: usize| usize::from(Slots::COUNT) * shard / (all.len() / members);
    for index in all.clone() {
        let (node, shard) = (&fleet.instances[index], (index - all.start) / members);
        let myself = if index == own { "myself," } else { "" };
        let (role, primary) = node.primary.map_or(("master", "-".to_owned()), |its| ("slave", id(its)));
        let (fail, link) = match node.process {
            ProcessState::Running => ("", "connected"),
            ProcessState::Hung | ProcessState::Killed => (",fail", "disconnected"),
        };
        let (address, epoch) = (node.address, node.epoch);
        let bus_port = address.port.saturating_add(10_000);
        // Writing to a string does not fail.
        _ = write!(text, "{} {address}@{bus_port} {myself}{role}{fail} {primary} 0 0 {epoch} {link}", id(address));
        if node.is_primary() {
            _ = write!(text, " {}-{}", first_slot(shard), first_slot(shard + 1) - 1);
        }
        text.push('\n');
    }
    text
}

#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::expect_used)]
mod tests {
    use cfgserver_model::replies::{parse_cluster_info, parse_cluster_nodes};

    use super::*;
    use crate::state::tests::fleet;

    #[test]
    fn a_monitor_sees_the_shards_of_one_redis_cluster_and_a_promotion() {
        let mut fleet = fleet(6, 1);
        fleet.layout.shards = Some(3);
        let mut ask = |index, word: &'static str| answer(&mut fleet, index, &[word.into()], Instant(1_000_000));
        assert!(matches!(ask(6, "failover"), Reply::Error(_)));
        assert_eq!(ask(7, "failover"), Reply::OK);
        let view = parse_cluster_nodes(ask(7, "nodes").as_text().unwrap()).unwrap();
        assert_eq!((view.own.slots.to_string(), view.others.len()), ("0-5460".to_owned(), 5));
        let epochs =
            [0, 11].map(|index| parse_cluster_info(ask(index, "info").as_text().unwrap()).unwrap().current_epoch);
        assert_eq!(epochs, [0, 1]);
    }
}
