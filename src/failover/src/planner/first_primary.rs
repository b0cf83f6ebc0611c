//! Finds the primary of a group whose MONITOR named a replica: a fixed configuration names the first instance, whatever its role is by now.
//!
//! ```text
//! the monitored instance replicates from a source -> the source becomes a member -> it is a master: adopted
//! ```

use std::collections::BTreeMap;

use cfgserver_model::{Address, HostName, InstanceInfo, Member, Role};
use cfgserver_state::Command;

use crate::planner::plan_builder::PlanBuilder;
use crate::planner::safety::identity::same_replid;
use crate::planner::{adopt, host_names};

/// Looks for the real primary, as long as the group's recorded primary has never been observed as a
/// master.
pub(super) fn plan(builder: &mut PlanBuilder<'_>) {
    let group = builder.group;
    let is_new = |member: &Member| !member.synced && member.quarantine.is_none();
    if builder.has_proposal() || !group.primary_member().is_some_and(is_new) {
        return;
    }
    if let Some(command) = follow_sources(builder) {
        builder.propose(command);
    }
}

/// Walks up the chain of replication, as far as its instances are members.
fn follow_sources(builder: &mut PlanBuilder<'_>) -> Option<Command> {
    let group = builder.group;
    let (mut replica, _) = builder
        .info(group.primary)
        .filter(|_| builder.is_connected(group.primary))?;
    for _ in 0..group.members.len() {
        if replica.role != Role::Replica || !replica.primary_link_up {
            return None;
        }
        let Some(address) = replica.primary.filter(|source| group.members.contains_key(source)) else {
            return add_source(builder, &replica);
        };
        let (source, _) = builder.info(address).filter(|_| builder.is_connected(address))?;
        if source.role == Role::Primary {
            let is_its_source =
                source.lineage.is_none() || same_replid(source.lineage.as_ref(), replica.lineage.as_ref());
            let is_free = builder.input.fleet.run_id(group.id, &source.run_id).is_none();
            return adopt::adopt(builder, address).filter(|_| is_its_source && is_free);
        }
        replica = source;
    }
    None
}

fn add_source(builder: &mut PlanBuilder<'_>, replica: &InstanceInfo) -> Option<Command> {
    let (known, elsewhere) = (builder.group, builder.input.fleet);
    let (group, on) = builder.target();
    let is_free = |address: &Address| elsewhere.address(group, *address).is_none() && !elsewhere.is_keeper(*address);
    if let Some(address) = replica.primary {
        let members = BTreeMap::from([(address, Member::default())]);
        return (is_free(&address) && !known.has_address(address)).then_some(Command::Learn { group, on, members });
    }
    let host = HostName::new(&replica.primary_host)
        .ok()
        .filter(|_| elsewhere.resolves_names())?;
    let address = host_names::address_of(builder, &host, replica.primary_port).filter(is_free)?;
    let is_unnamed = !known.hosts.contains_key(&address) && !known.other_addresses.contains_key(&address);
    let hosts = BTreeMap::from([(address, host)]);
    is_unnamed.then_some(Command::Name { group, on, hosts })
}
