//! Groups with fewer instances than their fleet file, and the healthy ones that look alike.

use std::collections::{BTreeMap, BTreeSet};

use cfgserver_api::status::Kind;
use cfgserver_model::{Address, GroupName, HostName, JoiningInstance, RunId};
use cfgserver_state::{
    AppliedGroup, Command, DesiredMembers, FleetChange, MembersChange, PlannedWorkChange, ResetGroup,
};

use super::constructed::ConstructedFleet;

const GROUP: &str = "shop-server001";

fn fleet() -> ConstructedFleet {
    ConstructedFleet::new(&[("shop".to_owned(), 2)])
}

fn replica(fleet: &ConstructedFleet, name: &str) -> Address {
    *fleet.group(name).replicas().next().unwrap().0
}

fn third() -> Address {
    Address::parse("10.3.0.1", "6401").unwrap()
}

/// Applies a file that declares the primary and these instances.
fn declare(fleet: &mut ConstructedFleet, others: &[Address], hosts: BTreeMap<Address, HostName>) {
    let instances = [&[fleet.group(GROUP).primary], others].concat();
    let applied = AppliedGroup { instances, hosts, ..AppliedGroup::default() };
    let applied = BTreeMap::from([(GroupName::new(GROUP).unwrap(), applied)]);
    fleet.done(Command::ApplyFleet { change: Box::new(FleetChange { applied, ..FleetChange::default() }) });
}

fn change_members(fleet: &mut ConstructedFleet, change: MembersChange) {
    let group = fleet.group(GROUP).id;
    fleet.done(Command::Planned { change: PlannedWorkChange::Members { group, change } });
}

fn missing(fleet: &ConstructedFleet) -> Option<String> {
    let mut problems = fleet.status().problems.into_iter();
    problems.find(|problem| problem.kind == Kind::MissingInstance).map(|problem| problem.text)
}

#[test]
fn a_floating_address_that_has_moved_to_another_member_is_a_problem() {
    let mut fleet = fleet();
    assert_eq!(missing(&fleet), None);
    let group = fleet.group(GROUP);
    let floating = replica(&fleet, GROUP);
    let others = BTreeSet::from([floating]);
    fleet.done(Command::CountOnce { group: group.id, on: group.version, address: group.primary, others });
    let text = missing(&fleet).unwrap();
    let expected =
        format!("has 1 of the 2 instances in its fleet file: {floating} is another address of {}", group.primary);
    assert!(text.starts_with(&expected), "{text}");
}

#[test]
fn an_instance_that_a_reset_has_dropped_is_missing_until_the_file_drops_it() {
    let mut fleet = fleet();
    let group = fleet.group(GROUP);
    let dropped = replica(&fleet, GROUP);
    let reset = ResetGroup { group: group.id, on: group.version, forget: BTreeSet::from([dropped]) };
    fleet.done(Command::Reset { groups: vec![reset] });
    assert!(missing(&fleet).unwrap().contains(&format!("{dropped} is no member")));
    declare(&mut fleet, &[], BTreeMap::new());
    assert_eq!(missing(&fleet), None);
}

#[test]
fn a_group_under_run_may_be_scaled_in() {
    let mut fleet = fleet();
    let instances = [replica(&fleet, GROUP), third()];
    declare(&mut fleet, &instances, BTreeMap::new());
    fleet.done(Command::Supervised { group: fleet.group(GROUP).id });
    assert_eq!(missing(&fleet), None);
}

#[test]
fn an_instance_that_is_down_is_not_missing() {
    let mut fleet = fleet();
    let host = replica(&fleet, GROUP).ip;
    fleet.lose_hosts(|ip| ip == host, 60_000);
    assert_eq!(missing(&fleet), None);
}

#[test]
fn a_removed_instance_is_not_missing() {
    let mut fleet = fleet();
    let address = replica(&fleet, GROUP);
    let group = fleet.group(GROUP);
    let record = group.members[&address].clone();
    fleet.done(Command::Learn { group: group.id, on: group.version, members: BTreeMap::from([(third(), record)]) });
    declare(&mut fleet, &[address, third()], BTreeMap::new());
    let wanted = DesiredMembers { leaving: BTreeSet::from([address]), ..DesiredMembers::default() };
    change_members(&mut fleet, MembersChange::Want(wanted));
    let on = fleet.revision();
    change_members(&mut fleet, MembersChange::Left { on, address });
    assert_eq!(fleet.group(GROUP).members.len(), 2);
    assert_eq!(missing(&fleet), None);
}

#[test]
fn an_instance_that_is_joining_or_whose_join_was_cancelled_is_not_missing() {
    let mut fleet = fleet();
    let instances = [replica(&fleet, GROUP), third()];
    declare(&mut fleet, &instances, BTreeMap::new());
    assert!(missing(&fleet).is_some());
    let joining = JoiningInstance { run_id: RunId::new("new"), may_discard: false, copies: false };
    let wanted = DesiredMembers { joining: BTreeMap::from([(third(), joining)]), ..DesiredMembers::default() };
    change_members(&mut fleet, MembersChange::Want(wanted));
    assert_eq!(missing(&fleet), None);
    change_members(&mut fleet, MembersChange::Cancel);
    assert_eq!(missing(&fleet), None);
}

#[test]
fn an_address_that_another_group_or_no_host_name_has_now_is_not_missing() {
    let mut fleet = fleet();
    let own = replica(&fleet, GROUP);
    let parted = replica(&fleet, "shop-server002");
    declare(&mut fleet, &[own, parted], BTreeMap::new());
    assert_eq!(missing(&fleet), None);
    declare(&mut fleet, &[own, third()], BTreeMap::from([(third(), HostName::new("redis-2.shop").unwrap())]));
    assert_eq!(missing(&fleet), None);
}
