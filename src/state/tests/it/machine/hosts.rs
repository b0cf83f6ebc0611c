//! Members that have host names: who they are, and where.

use cfgserver_model::{AnnounceMode, GroupId, HostName, ReconfStep};
use cfgserver_state::{AppliedGroup, FleetChange, HistoryEvent, LEVEL, Relocation, SwitchKind};

use super::*;

type Move = (u8, Option<u8>);

fn host(text: &str) -> HostName {
    HostName::new(text).unwrap()
}

/// Instance `number` at port 1, so that it can move: names are found at other IP addresses, not at other ports.
fn away(number: u8) -> Address {
    Address::parse(&format!("10.0.0.{number}"), "1").unwrap()
}

fn monitor_named(group: &str, primary: Address, host_name: &str) -> Command {
    Command::Monitor { name: name(group), primary, host: Some(host(host_name)), quorum: 2, settings: Vec::new() }
}

impl TestedState {
    /// What a command about group `g` is planned on.
    pub(super) fn version(&self) -> (GroupId, u64) {
        let group = self.group("g");
        (group.id, group.version)
    }

    /// Group `g`, monitored by the name `a` at 1, with synced replicas `b` at 2, and 3 without a name.
    fn with_names() -> Self {
        let mut world = Self::default();
        world.done(monitor_named("g", away(1), "a"));
        let (group, on) = world.version();
        let members = [1, 2, 3].map(|number| (away(number), member(u16::from(number)))).into();
        world.done(Command::Learn { group, on, members });
        world.done(world.name(2, "b"));
        world
    }

    fn name(&self, number: u8, text: &str) -> Command {
        let (group, on) = self.version();
        let hosts = BTreeMap::from([(away(number), host(text))]);
        Command::Name { group, on, hosts }
    }

    fn readdress(&self, from: u8, to: u8) -> Command {
        let (group, on) = self.version();
        let (from, to) = (away(from), away(to));
        Command::Readdress { group, on, from, to }
    }

    /// Moves of the members of groups, each from one instance number to another or to none.
    fn relocate(&self, groups: &[(&str, &[Move])]) -> Command {
        let relocation = |(name, moves): &(&str, &[Move])| Relocation {
            group: self.group(name).id,
            on: self.group(name).version,
            moves: moves.iter().map(|(from, to)| (away(*from), to.map(away))).collect(),
        };
        Command::Relocate { groups: groups.iter().map(relocation).collect() }
    }
}

#[test]
fn a_repeated_monitor_is_the_same_by_its_name_wherever_that_is() {
    let mut world = TestedState::with_names();
    let before = world.group("g");
    world.done(monitor_named("g", away(9), "a"));
    world.done(monitor_named("g", away(1), "other"));
    assert_eq!(world.refused(monitor_named("g", away(9), "other")), Rejection::DuplicateName);
    assert_eq!(world.group("g"), before);
    let configure = |address, host_name| Command::Configure {
        name: name("g"),
        primary: address,
        host: Some(host(host_name)),
        quorum: 2,
        settings: Vec::new(),
    };
    world.done(configure(away(9), "a"));
    assert_eq!(world.refused(configure(away(9), "other")), Rejection::DuplicateName);
}

#[test]
fn a_name_makes_a_member_of_who_is_none() {
    let mut world = TestedState::with_names();
    let events = world.done(world.name(4, "d"));
    assert_eq!(kinds(&events), ["Replica"]);
    assert_eq!(world.group("g").member_named(&host("d"), 1), Some(away(4)));
    let events = world.done(world.name(3, "c"));
    assert!(events.is_empty(), "a member already");
    assert_eq!(world.group("g").hosts.len(), 4);
    // A host name stays with the member that has it, and an instance of another group stays in that group.
    world.done(world.name(5, "c"));
    world.done(monitor_named("other", away(6), "e"));
    world.done(world.name(6, "f"));
    assert_eq!(world.group("g").hosts.len(), 4);
    assert_eq!(world.group("g").members.len(), 4);
}

#[test]
fn a_replica_that_moved_keeps_what_is_on_record() {
    let mut world = TestedState::with_names();
    let events = world.done(world.readdress(2, 8));
    assert_eq!(kinds(&events), ["Replica"]);
    let group = world.group("g");
    assert_eq!(group.members.get(&away(8)), Some(&member(2)));
    assert_eq!(group.hosts.get(&away(8)), Some(&host("b")));
    assert!(!group.members.contains_key(&away(2)) && group.switches.is_empty());
    assert_eq!(group.primary, away(1));
}

#[test]
fn a_primary_that_moved_is_a_switch_of_its_address_and_of_nothing_else() {
    let mut world = TestedState::with_names();
    let before = world.state.revision();
    let events = world.done(world.readdress(1, 9));
    assert_eq!(kinds(&events), ["NewEpoch", "Switch", "Replica", "Replica"]);
    let group = world.group("g");
    assert_eq!((group.primary, group.epoch, group.config_epoch), (away(9), 1, 1));
    assert!(!group.switches[0].automatic);
    let told = |revision, naming| group.primary_endpoint_at(revision, naming).unwrap().to_string();
    assert_eq!(told(before, AnnounceMode::Addresses), "10.0.0.1:1");
    assert_eq!(told(world.state.revision(), AnnounceMode::Addresses), "10.0.0.9:1");
    assert_eq!([told(before, AnnounceMode::Names), told(world.state.revision(), AnnounceMode::Names)], ["a:1", "a:1"]);
    assert!(world.state.group_at(away(1)).is_none(), "anybody may have the old address");
}

#[test]
fn a_member_moves_only_to_where_nobody_else_is() {
    let mut world = TestedState::with_names();
    world.done(monitor_named("other", away(6), "e"));
    assert_eq!(world.refused(world.readdress(2, 6)), Rejection::AddressTaken(name("other")));
    assert_eq!(world.refused(world.readdress(2, 1)), Rejection::Invalid, "the primary's");
    assert_eq!(world.refused(world.readdress(1, 2)), Rejection::Invalid, "another name's");
    assert_eq!(world.refused(world.readdress(1, 3)), Rejection::Invalid, "a replica's");
    assert_eq!(world.refused(world.readdress(3, 9)), Rejection::Invalid, "it has no name");
    // An instance discovered by address before the name was resolved is the same instance.
    world.done(world.readdress(2, 3));
    assert_eq!(world.group("g").members.len(), 2);
    assert_eq!(world.group("g").members.get(&away(3)), Some(&member(3)));
}

#[test]
fn nobody_moves_in_the_middle_of_a_failover() {
    let mut world = TestedState::with_names();
    let (group, on) = world.version();
    world.done(Command::OpenFailover {
        group,
        on,
        kind: FailoverKind::Automatic,
        votes: 2,
        silent_ms: None,
        candidate: away(2),
        run_id: run_id(2),
        check: Default::default(),
        gap_ms: None,
        cutoffs: Default::default(),
        why: None,
    });
    assert_eq!(world.refused(world.readdress(1, 9)), Rejection::InProgress);
    world.done(world.complete(2));
    let group = world.group("g");
    assert!(
        matches!(&group.failover.as_ref().unwrap().stage, FailoverStage::Reconfigure { steps } if steps[&away(1)] == ReconfStep::Waiting)
    );
    assert_eq!(group.switches[0].from_host, Some(host("a")));
    assert_eq!(world.refused(world.readdress(1, 9)), Rejection::InProgress);
}

#[test]
fn who_is_forgotten_has_no_name_left() {
    let mut world = TestedState::with_names();
    let (group, on) = world.version();
    let forget = BTreeSet::from([away(2), away(3)]);
    world.done(Command::Reset { groups: vec![ResetGroup { group, on, forget }] });
    assert_eq!(world.group("g").hosts.keys().copied().collect::<Vec<_>>(), [away(1)]);
}

#[test]
fn members_exchange_addresses_in_one_entry_and_keep_their_records() {
    let mut world = TestedState::with_names();
    world.done(Command::Raise { level: LEVEL });
    world.done(world.relocate(&[("g", &[(1, Some(2)), (2, Some(1))])]));
    let group = world.group("g");
    assert_eq!((group.primary, &group.hosts[&away(2)]), (away(2), &host("a")));
    assert_eq!((&group.members[&away(1)], &group.members[&away(2)]), (&member(2), &member(1)));
    let record = world.state.history().get(world.state.revision()).unwrap();
    assert!(matches!(&record.what, HistoryEvent::Switched(switched) if switched.kind == SwitchKind::Readdressed));
}

#[test]
fn an_address_is_claimed_only_together_with_the_move_of_its_holder() {
    let mut world = TestedState::with_names();
    world.done(monitor_named("other", away(6), "e"));
    let alone = world.relocate(&[("g", &[(2, Some(6))])]);
    assert_eq!(world.refused(alone), Rejection::AddressTaken(name("other")));
    for invalid in [&[(1, Some(9)), (2, Some(9))][..], &[(3, Some(9))], &[(6, None)]] {
        assert_eq!(world.refused(world.relocate(&[("g", invalid)])), Rejection::Invalid);
    }
    world.done(world.relocate(&[("g", &[(2, Some(6)), (3, None)]), ("other", &[(6, None)])]));
    let (group, other) = (world.group("g"), world.group("other"));
    assert_eq!(Vec::from_iter(group.members.keys().copied()), [away(1), away(6)]);
    assert_eq!(world.state.group_at(away(6)).unwrap().id, group.id);
    assert!(other.primary.is_placeholder());
    assert_eq!(other.member_named(&host("e"), 1), Some(other.primary));
}

#[test]
fn a_failover_completes_after_its_primary_and_its_candidate_have_moved() {
    let mut world = TestedState::with_names();
    let (group, on) = world.version();
    world.done(Command::OpenFailover {
        group,
        on,
        kind: FailoverKind::Automatic,
        votes: 2,
        silent_ms: None,
        candidate: away(2),
        run_id: run_id(2),
        check: Default::default(),
        gap_ms: None,
        cutoffs: Default::default(),
        why: None,
    });
    world.done(world.relocate(&[("g", &[(1, None), (2, Some(1))])]));
    world.done(world.complete(2));
    let group = world.group("g");
    assert_eq!((group.primary, &group.hosts[&away(1)]), (away(1), &host("b")));
    assert_eq!(Vec::from_iter(group.switches.iter().map(|switch| switch.epoch)), [2, 3]);
}

#[test]
fn a_quarantined_replica_yields_its_address_to_a_monitor() {
    let mut world = TestedState::with_names();
    let (group, on) = world.version();
    let mut quarantined = member(3);
    quarantined.quarantine = Some("is a master, and was never seen as a replica of this group".into());
    let members = BTreeMap::from([(away(3), quarantined)]);
    world.done(Command::Learn { group, on, members });
    let taken = Rejection::AddressTaken(name("g"));
    assert_eq!(world.refused(monitor_named("other", away(3), "e")), taken, "older nodes refuse it");
    world.done(Command::Raise { level: LEVEL });
    assert_eq!(world.refused(monitor_named("other", away(2), "e")), taken);
    world.done(monitor_named("other", away(3), "e"));
    assert!(!world.group("g").has_address(away(3)));
}

#[test]
fn the_last_apply_follows_the_instances_that_its_file_gave_by_name() {
    let mut world = TestedState::with_names();
    let applied = |instances: [u8; 3]| AppliedGroup {
        instances: instances.map(away).into(),
        hosts: BTreeMap::from([(away(instances[2]), host("c"))]),
        ..AppliedGroup::default()
    };
    let change =
        Box::new(FleetChange { applied: BTreeMap::from([(name("g"), applied([1, 2, 3]))]), ..FleetChange::default() });
    world.done(Command::ApplyFleet { change });
    assert_eq!(world.group("g").member_named(&host("c"), 1), Some(away(3)));
    world.done(world.relocate(&[("g", &[(2, Some(8)), (3, Some(9))])]));
    assert_eq!(**world.state.applied(world.group("g").id).unwrap(), applied([1, 2, 9]));
}
