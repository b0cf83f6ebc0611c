//! The bytes of the history, and of the authors of changes.

use std::collections::BTreeMap;
use std::sync::Arc;

use cfgserver_model::{
    Author, ClusterId, ConfirmedLoss, Durability, InitialDefaults, LossCount, LostWrites, NodeLostWritesFile,
    RequestedBy, StartFence, Timestamp, WriteLoss,
};
use cfgserver_state::{
    AppliedFile, ChangedValue, Command, HistoryEvent, HistoryRecord, ObjectKind, OperatorChange, SharedSetting,
    SharedSettings, State, StateHeader, SwitchKind, SwitchRecord,
};
use cfgserver_test_support::golden::Book;

use super::groups::group;
use super::values::{header, name, run_id, v4};

pub(super) fn by() -> RequestedBy {
    Some(Arc::new(Author {
        operator: "admin1@laptop".into(),
        user: "ops".into(),
        client: "10.0.0.9".into(),
        reason: "INC-4711".into(),
    }))
}

/// A cluster that a node of this version founds.
pub(super) fn found() -> Command {
    Command::Found { protected: false, defaults: Default::default(), cluster: ClusterId("0011".into()), level: 3 }
}

#[test]
fn initial_defaults_keep_their_bytes() {
    let mut book = Book::new(
        "initial-defaults.txt",
        "The entry and the header of a cluster with initial defaults: a format byte, then MessagePack.",
    );
    let found = Command::Found {
        protected: true,
        defaults: "down-after-milliseconds=5000,refused-after-milliseconds=1000".parse::<InitialDefaults>().unwrap(),
        cluster: ClusterId("0011".into()),
        level: 10,
    };
    super::record(&mut book, "found", &super::values::normal(found));
    let header = StateHeader {
        initial_defaults: "down-after-milliseconds=5000,refused-after-milliseconds=1000"
            .parse::<InitialDefaults>()
            .unwrap(),
        ..header()
    };
    super::record(&mut book, "header", &header);
    book.close();
}

#[test]
fn the_time_for_a_busy_primary_and_failed_rewrites_keep_their_bytes() {
    let mut book = Book::new(
        "rewrites.txt",
        "A group with a time for a busy primary, and with records of CONFIG REWRITE: a format byte, then MessagePack.",
    );
    let mut group = cfgserver_model::testing::group();
    let error = "ERR Rewriting config file: Permission denied".into();
    group.config.busy_down_after_ms = 30_000;
    group.config.rewrites_config = false;
    group.failed_rewrites.insert(run_id('a'), error);
    group.is_supervised = true;
    group.config.outside = cfgserver_model::OutsideAddresses::parse("redis:6379=db.example:7001").unwrap();
    let outside = &group.config.outside;
    let settings = [cfgserver_model::Setting::Outside, cfgserver_model::Setting::SomeOutside]
        .map(|setting| setting(outside.clone()));
    super::record(&mut book, "outside addresses", &settings.to_vec());
    let of_node = cfgserver_state::SharedSetting::OutsideAddress { node: 2, address: "db.example:26380".to_owned() };
    super::record(&mut book, "outside address of a node", &of_node);
    super::record(&mut book, "group", &group);
    book.close();
}

#[test]
fn start_fences_and_local_protection_keep_their_bytes() {
    let mut book = Book::new(
        "fences.txt",
        "Start fences, the verdict on confirmed writes, and protect-local: a format byte, then MessagePack.",
    );
    let fence = StartFence { process: run_id('a'), is_saved: true, rewrites: Some(3) };
    let fenced =
        Durability { fences: BTreeMap::from([(v4(1), fence)]), covered: [v4(3)].into(), ..super::groups::durability() };
    super::record(&mut book, "durability", &fenced);
    for (name, verdict) in [("lost-none", ConfirmedLoss::None), ("lost-possible", ConfirmedLoss::Possible)] {
        let lost = LostWrites { confirmed: Some(verdict), ..lost_writes() };
        super::record(&mut book, name, &lost);
    }
    let settings = vec![SharedSetting::ProtectLocal(true)];
    super::record(&mut book, "share", &super::values::normal(Command::Share { settings }));
    let shared = SharedSettings { protect_local: true, ..SharedSettings::default() };
    super::record(&mut book, "header", &StateHeader { shared, ..header() });
    book.close();
}

#[test]
fn the_closing_of_a_cluster_keeps_its_bytes() {
    let mut book =
        Book::new("closing.txt", "Closing a cluster, and trusting local accounts: a format byte, then MessagePack.");
    let settings = vec![SharedSetting::TrustLocal, SharedSetting::Close];
    super::record(&mut book, "share", &super::values::normal(Command::Share { settings }));
    let shared = SharedSettings { trusts_local: true, closed: true, ..SharedSettings::default() };
    super::record(&mut book, "header", &StateHeader { shared, ..header() });
    book.close();
}

fn changed() -> HistoryEvent {
    let values = vec![ChangedValue {
        kind: ObjectKind::Group,
        option: "quorum".into(),
        before: Some("2".into()),
        after: Some("3".into()),
        names: vec!["orders".into(), "users".into()],
    }];
    HistoryEvent::Changed(OperatorChange { values, left_out: 1 })
}

fn switched() -> SwitchRecord {
    SwitchRecord {
        group: name("orders"),
        kind: SwitchKind::Coordinated,
        from: v4(1),
        to: Some(v4(2)),
        outage_ms: Some(1_050),
        opened_ms: Some(12),
        promoted_ms: Some(38),
        followed_ms: Some(1_200),
        left_behind: 1,
        lost: Some(Arc::new(lost_writes())),
        fault: Some("the candidate failed".into()),
        case: None,
        cause: None,
        new_group: None,
    }
}

#[test]
fn records_of_the_history_keep_their_bytes() {
    let mut book = Book::new("history.txt", "Records of the history, and what names their authors: MessagePack.");
    let at = Timestamp(1_700_000_000_000);
    let file = AppliedFile { files: vec!["fleet.toml".to_owned()], at: Some(at), by: by(), ..AppliedFile::default() };
    let header = StateHeader { level: 3, founded: 3, fleet: Some(Arc::new(file)), ..header() };
    let mut planned = group();
    if let Some(failover) = &mut planned.failover {
        failover.by = by();
    }
    let key = |kind: &[u8], number: u64| [kind, &number.to_be_bytes()].concat();
    let record = |what| rmp_serde::to_vec_named(&HistoryRecord { at, date: None, by: by(), what }).unwrap();
    let explained = SwitchRecord {
        case: Some("the primary is down".into()),
        cause: Some("the drain of 10.0.0.1".into()),
        ..switched()
    };
    let records = [
        ("header", b"h".to_vec(), rmp_serde::to_vec_named(&header).unwrap()),
        ("group in a planned failover", key(b"g", 7), rmp_serde::to_vec_named(&planned).unwrap()),
        ("change", key(b"y", 280), record(changed())),
        ("switch", key(b"y", 290), record(HistoryEvent::Switched(switched()))),
        ("switch with its reason", key(b"y", 291), record(HistoryEvent::Switched(explained))),
    ];
    for (name, key, value) in &records {
        let again = |bytes: &[u8]| {
            let others = records.iter().filter(|(_, other, _)| other != key);
            let others = others.map(|(_, key, value)| (key.clone(), value.clone()));
            let state = State::from_records(others.chain([(key.clone(), bytes.to_vec())]));
            let mut written = state.map_err(std::io::Error::other)?.all_records().into_iter();
            Ok(written.find(|record| record.key == *key).unwrap().value.unwrap())
        };
        book.bytes(&format!("{name}, key"), key);
        book.record(name, 0, value, again);
    }
    book.close();
}

pub(super) fn lost_writes() -> LostWrites {
    LostWrites {
        instance: v4(1),
        at: Timestamp(1_700_000_000_000),
        loss: WriteLoss::Counted(LossCount { writes: 7, keys: 5, bytes: 924, at_least: false }),
        saved: Some(NodeLostWritesFile { node: 2, file: "orders.10.0.0.1-6379.101.resp".into() }),
        kept: None,
        switch: Some(70),
        run_id: None,
        confirmed: None,
    }
}

#[test]
fn a_group_that_never_pauses_keeps_its_bytes() {
    let mut book =
        Book::new("partition-pause.txt", "A group with partition-pause no: a format byte, then MessagePack.");
    let mut group = cfgserver_model::testing::group();
    group.config.pauses_in_partition = false;
    super::record(&mut book, "group", &group);
    book.close();
}

#[test]
fn a_group_with_noticed_lines_keeps_its_bytes() {
    let mut book =
        Book::new("noticed-lines.txt", "An imported group with noticed lines: a format byte, then MessagePack.");
    let mut group = cfgserver_model::testing::group();
    group.noticed_lines = super::noticed_lines::all();
    super::record(&mut book, "group", &group);
    book.close();
}
