//! Each setting is in every function that takes or shows settings.

use super::sample::{change_of, everything_changed};
use super::*;

#[test]
fn every_row_changes_its_own_setting_and_is_found_by_its_names() {
    for row in TABLE {
        let mut config = GroupConfig::default();
        let change = change_of(row);
        apply(&mut config, &change).expect("a good value");
        assert_eq!(super::row(&change).name, row.name);
        assert_ne!((row.value)(&config, Timestamp(0)), row.default_value(), "{row:?}");
        assert_eq!(changes(&config), [change]);
        for name in row.aliases.iter().chain([&row.name]) {
            let found = find(name.to_uppercase().as_bytes()).map(|found| found.name);
            assert_eq!(found, Some(row.name), "{name}");
        }
    }
    assert!(find(b"").is_none() && find(b"down-after").is_none());
}

#[test]
fn every_field_of_a_configuration_has_a_row_in_the_table() {
    let mut config = GroupConfig::default();
    for setting in change::all(&everything_changed()) {
        apply(&mut config, &setting).expect("a good value");
        let row = row(&setting);
        assert!(TABLE.iter().any(|known| known.name == row.name), "{row:?}");
    }
    assert_eq!(config, everything_changed());
}
