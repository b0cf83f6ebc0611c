//! Finds the primary of a group whose MONITOR named a replica: a fixed configuration names the first instance, whatever its role is by now.
//!
//! ```text
//! the monitored instance replicates from a source -> the source becomes a member -> it is a master: adopted
//! ```

use std::collections::BTreeMap;

use cfgserver_model::{Address, HostName, InstanceInfo, Member};
use cfgserver_state::Command;

use crate::planner::case::Case;
use crate::planner::facts::history::Kinship;
use crate::planner::facts::member::Link;
use crate::planner::rules::adoption;
use crate::planner::steps::host_names;
use crate::planner::steps::plan_builder::PlanBuilder;

/// Looks for the real primary, as long as the group's recorded primary has never been observed as a
/// master.
pub(crate) fn plan(builder: &mut PlanBuilder<'_>) {
    let group = builder.group;
    let is_new = |member: &Member| !member.synced && member.quarantine.is_none();
    if builder.has_proposal() || !group.primary_member().is_some_and(is_new) {
        return;
    }
    follow_sources(builder);
}

/// Walks up the chain of replication, as far as its instances are members.
fn follow_sources(builder: &mut PlanBuilder<'_>) {
    let (facts, group) = (builder.facts, builder.group);
    let connected = |address| facts.member(address).filter(|_| facts.is_connected(address));
    let mut next = connected(group.primary);
    for _ in 0..group.members.len() {
        let Some(replica) = next.filter(|replica| replica.link == Link::Up) else {
            return;
        };
        let Some(address) = replica.info.primary.filter(|source| group.members.contains_key(source)) else {
            if let Some(command) = add_source(builder, &replica.info) {
                builder.propose(command);
            }
            return;
        };
        next = connected(address);
        if let Some(master) = next.filter(|source| source.link == Link::Master) {
            let is_its_source = !master.has_ids() || Kinship::between(&master.info, &replica.info) == Kinship::Same;
            let is_free = facts.input.fleet.run_id(group.id, &master.info.run_id).is_none();
            if is_its_source && is_free && adoption::may_adopt(facts, address) {
                builder.note(Case::FollowsMaster);
                builder.adopt(address);
            }
            return;
        }
    }
}

fn add_source(builder: &mut PlanBuilder<'_>, replica: &InstanceInfo) -> Option<Command> {
    let (known, elsewhere) = (builder.group, builder.input.fleet);
    let (group, on) = builder.target();
    let is_free = |address: &Address| elsewhere.address(group, *address).is_none() && !elsewhere.is_keeper(*address);
    if let Some(address) = replica.primary {
        let members = BTreeMap::from([(address, Member::default())]);
        return (is_free(&address) && !known.has_address(address)).then_some(Command::Learn { group, on, members });
    }
    let host = HostName::new(&replica.primary_host).ok().filter(|_| elsewhere.resolves_names())?;
    let address = host_names::address_of(builder, &host, replica.primary_port).filter(is_free)?;
    let is_unnamed = !known.hosts.contains_key(&address) && !known.other_addresses.contains_key(&address);
    let hosts = BTreeMap::from([(address, host)]);
    is_unnamed.then_some(Command::Name { group, on, hosts })
}
