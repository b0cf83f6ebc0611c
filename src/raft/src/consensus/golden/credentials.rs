//! Fixed values about the passwords of instances, and the notes on them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use cfgserver_model::access::PasswordHash;
use cfgserver_model::{Credentials, Group, GroupId, InstanceNotes, KnownPassword, ManagedUser, RunState, Timestamp};
use cfgserver_state::{Command, CredentialsUpdate};

use super::values::{name, run_id, v4};

fn users() -> BTreeMap<String, ManagedUser> {
    let user = ManagedUser {
        current: KnownPassword::new("new"),
        previous: vec![KnownPassword::new("old")],
        former: vec![KnownPassword::from_hash(PasswordHash::of(b"dropped"))],
        rules: Some("~* +get".to_owned()),
        since: Timestamp(1_700_000_000_000),
        in_file: Some(PasswordHash::of(b"old")),
        ends_with: BTreeSet::from([run_id('a')]),
    };
    BTreeMap::from([("app".to_owned(), user)])
}

fn notes() -> InstanceNotes {
    let runs = [('a', RunState::Working), ('b', RunState::NotReady("why".into())), ('c', RunState::Silent)];
    InstanceNotes {
        open: BTreeMap::from([(v4(1), run_id('a'))]),
        runs: runs.map(|(letter, state)| (run_id(letter), state)).into(),
        waiting: BTreeMap::from([(v4(2), "why".into())]),
    }
}

pub(super) fn commands() -> [Command; 2] {
    let update = CredentialsUpdate { on: 290, users: users() };
    [
        Command::SetCredentials { updates: BTreeMap::from([(name("orders"), update)]) },
        Command::NoteInstances { groups: BTreeMap::from([(GroupId(7), notes())]) },
    ]
}

pub(super) fn with_credentials(mut group: Group) -> Group {
    group.config.credentials = Some(Arc::new(Credentials { users: users(), changed: 290 }));
    group.notes = Arc::new(notes());
    group
}
