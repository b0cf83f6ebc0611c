//! What a node that was behind tells its subscribers.

use cfgserver_model::{AnnounceMode, EventKind, Group, Setting};
use cfgserver_state::{Command, catch_up_events};

use super::{TestedState, at, monitor, name};

#[test]
fn a_state_that_was_behind_tells_one_difference_per_moved_group() {
    let mut world = TestedState::with_group();
    let before = world.state.clone();
    for promoted in [2, 3] {
        world.done(world.open(promoted));
        world.done(world.complete(promoted));
        let Group { id: group, version: on, epoch, .. } = world.group("g");
        world.done(Command::EndFailover { group, on, epoch, timed_out: false });
    }
    let events = catch_up_events(&before, &world.state);
    let expected = EventKind::Switch { group: name("g"), from: at(1), to: at(3) };
    assert_eq!(events.iter().map(|event| &event.kind).collect::<Vec<_>>(), [&expected]);
    assert_eq!(world.group("g").primary_endpoint_at(before.revision(), AnnounceMode::Addresses), Some(at(1).into()));
    assert_eq!(
        world.group("g").primary_endpoint_at(events[0].revision.unwrap(), AnnounceMode::Addresses),
        Some(at(3).into())
    );
}

#[test]
fn the_groups_that_changed_are_found_without_looking_at_the_others() {
    let mut world = TestedState::default();
    for number in 1..=200 {
        world.done(monitor(&format!("g{number}"), number, 1));
    }
    let before = world.state.clone();
    assert_eq!(before.groups_changed_since(&before).count(), 0);
    world.done(Command::Remove { name: name("g7") });
    world.done(monitor("new", 300, 1));
    world.done(Command::Set { name: name("g150"), settings: vec![Setting::Quorum(2)] });
    let changed: Vec<_> = world.state.groups_changed_since(&before).collect();
    let gone = before.group_named("g7").unwrap().id;
    let [new, set] = ["new", "g150"].map(|name| world.state.group_named(name).unwrap());
    assert_eq!(changed, [(gone, None), (set.id, Some(set)), (new.id, Some(new))]);
}

#[test]
fn a_name_that_was_monitored_again_elsewhere_meanwhile_is_a_difference() {
    let mut world = TestedState::with_group();
    world.done(monitor("same", 7, 1));
    let before = world.state.clone();
    for (group, member) in [("g", 5), ("same", 7)] {
        world.done(Command::Remove { name: name(group) });
        world.done(monitor(group, member, 1));
    }
    let events = catch_up_events(&before, &world.state);
    let expected = EventKind::Switch { group: name("g"), from: at(1), to: at(5) };
    assert_eq!(events.iter().map(|event| &event.kind).collect::<Vec<_>>(), [&expected]);
    assert_eq!(events[0].revision, Some(world.group("g").created));
    assert_eq!(events[0].group, Some(world.group("g").id));
}

/// A client may know the name from before it was removed, with another address.
#[test]
fn a_name_that_is_new_is_told_as_monitored() {
    let mut world = TestedState::with_group();
    world.done(Command::Remove { name: name("g") });
    let before = world.state.clone();
    world.done(monitor("g", 5, 1));
    let events = catch_up_events(&before, &world.state);
    let [event] = events.as_slice() else {
        panic!("{events:?}");
    };
    assert!(matches!(event.kind, EventKind::Monitor { quorum: 1, .. }), "{event:?}");
    assert_eq!(event.revision, Some(world.group("g").created));
}
