//! Sample settings for tests, including those of other crates.

use crate::settings::{Kind, Row, TABLE, put};
use crate::{Automatic, GroupConfig, Setting};

/// A change to a value that is not the default.
pub fn change_of(row: &Row) -> Setting {
    match &row.kind {
        Kind::Ms { set, .. } => set(12_345),
        Kind::MsOrNever(set) => set(None),
        Kind::Count(set) => set(7),
        Kind::Text(set) | Kind::Program { set, .. } => set("/bin/sample".to_owned()),
        Kind::Choice(words) => words.last().expect("a choice").1.clone(),
        Kind::Renamed => Setting::RenameCommand {
            command: "config".to_owned(),
            to: "hidden".to_owned(),
        },
        Kind::Automatic => Setting::Automatic(Automatic::Off),
    }
}

/// A configuration in which no setting has its default.
pub fn everything_changed() -> GroupConfig {
    let mut config = GroupConfig::default();
    for row in TABLE {
        put(&mut config, &change_of(row)).expect("a good value");
    }
    config
}
