//! Sample settings for tests, including those of other crates.

use crate::settings::{SettingSpec, SettingValueKind, TABLE, apply};
use crate::{AutoFailover, GroupConfig, OutsideAddresses, Setting};

/// A change to a value that is not the default.
pub fn change_of(row: &SettingSpec) -> Setting {
    match &row.kind {
        SettingValueKind::Ms { set, .. } => set(12_345),
        SettingValueKind::MsOrNever(set) => set(None),
        SettingValueKind::Count { set, .. } => set(7),
        SettingValueKind::Text(set) | SettingValueKind::Program { set, .. } => set("/bin/sample".to_owned()),
        SettingValueKind::Choice(words) => words.last().expect("a choice").1.clone(),
        SettingValueKind::Renamed => Setting::RenameCommand { command: "config".to_owned(), to: "hidden".to_owned() },
        SettingValueKind::Outside => {
            Setting::Outside(OutsideAddresses::parse("redis:6379=db.example:7001").expect("a good value"))
        }
        SettingValueKind::Automatic => Setting::Automatic(AutoFailover::Off),
    }
}

/// A configuration in which no setting has its default.
pub fn everything_changed() -> GroupConfig {
    let mut config = GroupConfig::default();
    for row in TABLE {
        apply(&mut config, &change_of(row)).expect("a good value");
    }
    config
}
