//! Replicated states for tests.

use std::collections::BTreeMap;
use std::sync::Arc;

use cfgserver_model::{Address, Group, GroupName, Setting, Timestamp};
use cfgserver_state::{Command, Entry, ReplicatedMember, State, apply};

/// An instance on one host, by its port.
pub(super) fn address(port: usize) -> Address {
    format!("10.0.0.1:{port}").parse().unwrap()
}

pub(super) fn name(port: usize) -> GroupName {
    GroupName::new(format!("group{port}")).unwrap()
}

pub(super) fn after(state: &State, command: Command) -> Arc<State> {
    let mut state = state.clone();
    let at = Timestamp(1_700_000_000_000);
    apply(&mut state, &Entry::new(command, at));
    Arc::new(state)
}

/// The state with one more group, whose primary is at this port.
pub(super) fn with_group(state: &State, port: usize) -> Arc<State> {
    let monitor =
        Command::Monitor { host: None, name: name(port), primary: address(port), quorum: 1, settings: Vec::new() };
    after(state, monitor)
}

/// The state in which the group of that port has another member.
pub(super) fn with_member(state: &State, group: usize, port: usize) -> Arc<State> {
    let group = state.group_named(name(group).as_str()).unwrap();
    let learn = Command::Learn {
        group: group.id,
        on: group.version,
        members: BTreeMap::from([(address(port), ReplicatedMember::default())]),
    };
    after(state, learn)
}

/// A group with its primary at port 1, a replica at port 2, and these settings.
pub(super) fn group(settings: &[Setting]) -> Arc<Group> {
    let state = with_member(&with_group(&State::default(), 1), 1, 2);
    let set = Command::Set { name: name(1), settings: settings.to_vec() };
    let state = if settings.is_empty() { state } else { after(&state, set) };
    state.group_named("group1").unwrap().clone()
}
