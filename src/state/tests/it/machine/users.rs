//! Users as records of the state.

use cfgserver_model::access::UserName;
use cfgserver_state::testing::set;
use cfgserver_state::{Command, CommandOutcome, Rejection};

use super::{TestedState, monitor};

fn user(text: &str) -> UserName {
    UserName::new(text).unwrap()
}

fn delete(names: &[&str]) -> Command {
    let names = names.iter().map(|name| user(name)).collect();
    Command::DeleteUsers { names }
}

#[test]
fn users_are_set_changed_and_deleted() {
    let mut world = TestedState::default();
    world.done(monitor("g", 1, 1));
    assert!(world.done(set("joe", "on >x +ping")).is_empty(), "no event tells of users");
    let made = world.state.users().get("joe").unwrap().clone();
    assert_eq!((made.created, world.state.header().users_changed), (2, 2));

    let (users, revision) = (world.state.users().clone(), world.state.revision());
    world.done(set("joe", "on >x +ping"));
    assert_eq!(world.state.revision(), revision, "a repeat changes nothing");
    assert!(std::sync::Arc::ptr_eq(&users, world.state.users()));

    world.done(set("joe", "off"));
    let changed = world.state.users().get("joe").unwrap().clone();
    assert_eq!((changed.created, changed.enabled), (2, false), "the same user");
    assert_eq!(changed.passwords, made.passwords);

    assert_eq!(world.apply(delete(&["ann", "joe"])).outcome, CommandOutcome::Count(1));
    assert_eq!(world.apply(delete(&["joe"])).outcome, CommandOutcome::Count(0));
    assert_eq!(world.state.header().users_changed, 4);
    world.done(set("joe", "on"));
    assert_eq!(world.state.users().get("joe").unwrap().created, 5, "another user");
}

#[test]
fn a_wrong_rule_changes_nothing_and_the_default_user_stays() {
    let mut world = TestedState::default();
    world.done(set("default", "resetpass >x"));
    let refused = world.refused(set("default", "off nonsense"));
    assert!(matches!(&refused, Rejection::User(text) if text.contains("'nonsense': Syntax error")), "{refused:?}");
    assert_eq!(world.refused(delete(&["default"])), Rejection::Invalid);
    assert!(world.state.users().default_user().enabled);
}

/// Commands that this version does not know are those of another one: the node that received the rule has checked it.
#[test]
fn the_names_of_commands_do_not_matter_to_the_state() {
    let mut world = TestedState::default();
    world.done(set("joe", "+command-of-tomorrow +sentinel|newer -@all +other"));
    assert_eq!(world.state.users().get("joe").unwrap().root.commands(), "-@all +other");
}
