//! Backups that a release has written.
//!
//! No node is started from them: it would connect to the recorded addresses, which the test does not own.

use std::fs;

use cfgserver_state::backup::Backup;
use cfgserver_test_support::{Lab, cfgserver, shown};

use super::unpack;

#[test]
fn the_backups_of_0_8_0_are_restored() {
    restores("backup-0.8.0");
}

fn restores(archive: &str) {
    let lab = Lab::bare();
    let folder = unpack(&lab, archive);
    let backup = Backup::read(&fs::read(folder.join("plain")).unwrap()).unwrap();
    assert_eq!(backup.state.joins().pools.len(), 1);
    assert_eq!(backup.state.group_named("group-23").unwrap().primary.port, 7023);

    for line in ["plain --data-dir from-plain", "encrypted --key-file key --data-dir from-encrypted"] {
        let output = cfgserver().current_dir(&folder).arg("restore").args(line.split(' ')).output().unwrap();
        let (code, text) = shown(&output);
        assert_eq!(code, 0, "{text}");
        assert!(text.contains(&format!("{} groups", backup.state.groups().count())), "{text}");
    }
}
