//! Two groups become one: one entry moves the servers, and only if nothing has changed since the source was closed.

use std::collections::{BTreeMap, BTreeSet};

use cfgserver_model::pools::{DesiredMerge, MergeWriter};
use cfgserver_model::{Event, EventKind, Revision};
use cfgserver_state::{
    Command, FleetChange, LEVEL, MembersChange, MergeStep, PlannedWorkChange, Rejection, catch_up_events,
};

use super::splits::{apply, command, pool};
use super::{TestedState, at, member, monitor, name, run_id};

/// Group b, on instance 4, is to be merged into g, and a writer is connected to the primary of g.
fn merging() -> TestedState {
    let mut world = TestedState::with_group();
    world.done(Command::Raise { level: LEVEL });
    world.done(monitor("b", 4, 1));
    let source = world.group("b");
    world.done(Command::Learn { group: source.id, on: source.version, members: [(at(4), member(4))].into() });
    world.done(command(apply("p", 0, &[("s", "g"), ("t", "b")])));
    let desired = DesiredMerge {
        into: name("g"),
        max_pause_ms: 100,
        drops_foreign_keys: false,
        ignored_proxies: BTreeSet::new(),
    };
    let merges = BTreeMap::from([(pool(), BTreeMap::from([(name("b"), Some(desired))]))]);
    world.done(command(FleetChange { merges, ..FleetChange::default() }));
    world.done(step(&world, MergeStep::Connected(writer(1))));
    world
}

fn writer(client_id: u64) -> MergeWriter {
    MergeWriter { process: run_id(1), client_id }
}

fn step(world: &TestedState, step: MergeStep) -> Command {
    let on = world.state.pool("p").unwrap().merges["b"].version;
    Command::Planned { change: PlannedWorkChange::Merge { pool: pool(), group: name("b"), on, step } }
}

/// Closes the source, and returns the entry that completes the merge.
fn close(world: &mut TestedState) -> Command {
    world.done(step(world, MergeStep::Close));
    step(world, MergeStep::Complete { writer: writer(1), closed_at: world.state.revision() })
}

fn changed(world: &TestedState) -> Revision {
    world.state.pool("p").unwrap().changed
}

fn switches(events: &[Event]) -> Vec<(String, u16, u16)> {
    let switch = |event: &Event| match &event.kind {
        EventKind::Switch { group, from, to } => Some((group.to_string(), from.port, to.port)),
        _ => None,
    };
    events.iter().filter_map(switch).collect()
}

#[test]
fn the_name_of_a_merged_group_follows_the_target_until_its_server_is_gone() {
    let mut world = merging();
    let complete = close(&mut world);
    let before = world.state.clone();
    assert_eq!(switches(&world.done(complete)), [("b".to_owned(), 4, 1)]);
    assert!(world.state.group_named("b").is_none());
    assert!(world.state.listed_group("b").unwrap().version > before.group_named("b").unwrap().version);
    assert_eq!(world.state.joining_or_left_group(at(4)), Some(world.group("g").id));
    assert_eq!(world.state.pool("p").unwrap().moved, world.state.revision());

    world.done(world.open(2));
    assert_eq!(switches(&world.done(world.complete(2))), [("g".to_owned(), 1, 2), ("b".to_owned(), 1, 2)]);
    assert!(switches(&catch_up_events(&before, &world.state)).contains(&("b".to_owned(), 4, 2)));
    let alias = world.state.listed_group("b").unwrap();
    assert_eq!(alias.primary_endpoint_at(before.revision(), Default::default()).unwrap().address, at(4));
    assert_eq!(world.refused(monitor("b", 9, 1)), Rejection::DuplicateName);

    world.done(command(apply("p", changed(&world), &[("s", "g")])));
    assert!(world.state.listed_group("b").is_none());
}

#[test]
fn a_late_entry_completes_no_merge() {
    type Change = fn(&mut TestedState);
    let changes: [Change; 5] = [
        |world| _ = world.done(step(world, MergeStep::Abandon)),
        |world| {
            world.done(step(world, MergeStep::Reopen));
            close(world);
        },
        |world| _ = world.done(world.open(2)),
        |world| {
            world.done(world.open(2));
            world.done(world.complete(2));
        },
        |world| {
            let change = PlannedWorkChange::Members { group: world.group("b").id, change: MembersChange::Cancel };
            world.done(Command::Planned { change });
        },
    ];
    for change in changes {
        let mut world = merging();
        let complete = close(&mut world);
        change(&mut world);
        assert_eq!(world.refused(complete), Rejection::Moved);
        world.done(step(&world, MergeStep::Reopen));
    }
}

#[test]
fn a_closed_source_keeps_its_primary_and_its_ring() {
    let mut world = merging();
    close(&mut world);
    let source = world.group("b");
    let outage = Command::OutageOver { group: source.id, on: source.version };
    assert_eq!(world.refused(outage), Rejection::InProgress);
    assert_eq!(world.refused(command(apply("p", changed(&world), &[("s", "g")]))), Rejection::Moved);
}

#[test]
fn no_other_pool_may_use_the_groups_of_a_merge() {
    let mut world = merging();
    for group in ["g", "b"] {
        let refusal = world.refused(command(apply("other", 0, &[("x", group)])));
        assert!(refusal.to_string().contains("also holds keys of pool other"), "{refusal}");
    }
}

#[test]
fn an_alias_belongs_to_the_server_that_proxies_know_by_that_name() {
    let mut world = merging();
    world.done(command(apply("p", changed(&world), &[("s", "g"), ("a", "b"), ("b", "b")])));
    let complete = close(&mut world);
    world.done(complete);
    assert_eq!(world.state.pool("p").unwrap().aliases["b"].server.as_str(), "b");
}
