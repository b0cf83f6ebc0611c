//! Records that are a state, and records that are not a whole one.

use std::collections::BTreeMap;

use cfgserver_model::Member;
use cfgserver_state::{Command, State};

use super::{TestedState, at, member, monitor, name, run_id};

type Stored = BTreeMap<Vec<u8>, Vec<u8>>;

fn stored(state: &State) -> Stored {
    let records = state.all_records().into_iter();
    records.map(|record| (record.key, record.value.unwrap())).collect()
}

fn two_groups() -> TestedState {
    let mut world = TestedState::with_group();
    world.done(monitor("h", 7, 1));
    world
}

#[test]
fn a_process_that_two_groups_have_seen_is_known_in_both_before_and_after_a_restart() {
    let mut world = two_groups();
    let (first, second) = (world.group("g").id, world.group("h").id);
    let on = world.group("h").version;
    let members = [(at(7), member(2))].into();
    world.done(Command::Learn { group: second, on, members });
    let known = |state: &State| state.groups_of_run_id(&run_id(2)).collect::<Vec<_>>();
    let related = |state: &State| state.groups_of_replid("aaaa").collect::<Vec<_>>();
    assert_eq!(known(&world.state), [first, second]);
    assert!(related(&world.state).contains(&second));
    assert_eq!(State::from_records(stored(&world.state)).unwrap(), world.state);
    world.done(Command::Remove { name: name("h") });
    assert_eq!(known(&world.state), [first], "the first group still has it");
    assert_eq!(State::from_records(stored(&world.state)).unwrap(), world.state);
}

#[test]
fn records_that_could_not_be_written_together_are_refused() {
    let world = two_groups();
    let good = stored(&world.state);
    let refused = |change: &dyn Fn(&mut Stored), reason: &str| {
        let mut records = good.clone();
        change(&mut records);
        let error = State::from_records(records).unwrap_err().to_string();
        assert!(error.contains(reason), "{error}");
    };
    let key = |id: u64| [&b"g"[..], &id.to_be_bytes()].concat();
    let moved = |records: &mut Stored, from: u64, to: u64| {
        let value = records.remove(&key(from)).unwrap();
        records.insert(key(to), value);
    };
    refused(&|records| drop(records.remove(&b"h"[..])), "0 headers");
    refused(&|records| moved(records, 1, 2), "not where it belongs");
    refused(&|records| moved(records, 2, 9), "not where it belongs");
    refused(&|records| records.get_mut(&key(1)).unwrap().push(0), "goes on behind its end");
    // The header is older than the group records.
    let earlier = stored(&State::default())[&b"h"[..]].clone();
    refused(&|records| drop(records.insert(b"h".to_vec(), earlier.clone())), "beyond the last one");
    // A record from another state's history gives two groups the same name.
    let mut other = TestedState::default();
    other.done(monitor("g", 8, 1));
    other.done(monitor("x", 9, 1));
    other.done(Command::Remove { name: name("g") });
    other.done(monitor("g", 8, 1));
    let twin = stored(&other.state)[&key(3)].clone();
    let two = |records: &mut Stored| {
        records.insert(key(3), twin.clone());
        records.insert(b"h".to_vec(), stored(&other.state)[&b"h"[..]].clone());
    };
    refused(&two, "one name or one address");
}

/// A node of an earlier version does not know of priorities. If one made a new version of the group here, the two would
/// disagree from then on about which commands are too late.
#[test]
fn a_priority_alone_is_kept_without_a_new_version_and_outlasts_leaders_that_do_not_know_it() {
    let mut world = TestedState::with_group();
    let before = world.group("g");
    let (group, on) = (before.id, before.version);
    let learn = |priority: Option<u32>, synced: bool| {
        let info = Member { priority, synced, ..member(2) };
        Command::Learn { group, on, members: [(at(2), info)].into() }
    };
    let revision = world.state.revision();
    let applied = world.apply(learn(Some(0), true));
    assert!(applied.touched.groups.contains(&group), "it must be written to disk");
    assert_eq!((world.group("g").version, world.state.revision()), (on, revision));
    assert_eq!(world.group("g").members[&at(2)].priority, Some(0));
    world.done(learn(None, false));
    assert!(world.group("g").version > on);
    assert_eq!(world.group("g").members[&at(2)].priority, Some(0), "as reported last");
    assert_eq!(State::from_records(stored(&world.state)).unwrap(), world.state);
}
