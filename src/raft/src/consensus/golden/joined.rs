//! The bytes of joined pools: their record, the commands that change it, and the requests about them.

use std::collections::{BTreeMap, BTreeSet};

use cfgserver_model::Timestamp;
use cfgserver_model::pools::{JoinedPair, JoinedPoolsRecord, PoolName, StreamCheck};
use cfgserver_protocol::{FleetRequest, JoinedAction, JoinedRequest, PlannedRequest};
use cfgserver_state::{AppliedJoined, Command, FleetChange, JoinedChange, StateHeader};
use cfgserver_test_support::golden::Book;

use super::values::{header, v4};

const EPOCH: u64 = 1_700_000_000_000;

fn pool(name: &str) -> PoolName {
    PoolName::new(name).unwrap()
}

fn check() -> StreamCheck {
    StreamCheck { pools: BTreeSet::from([pool("sigma")]), until: Timestamp(EPOCH) }
}

pub(super) fn commands() -> Vec<Command> {
    let name = || pool("carts");
    let changes = [
        JoinedChange::Decide { names: BTreeSet::from([name()]), region: "nj".to_owned() },
        JoinedChange::Fill { name: name(), pool: pool("carts-nj") },
        JoinedChange::Filled { name: name(), epoch: EPOCH },
        JoinedChange::Compare { name: name() },
        JoinedChange::Big { name: name() },
        JoinedChange::Served { name: name(), compare: EPOCH, big: 0 },
        JoinedChange::Check(Some(check())),
        JoinedChange::Keepers(BTreeSet::from([v4(9)])),
    ];
    let sides = Some(["bj", "nj"].map(|region| (pool(&format!("carts-{region}")), region.to_owned())));
    let change = Box::new(FleetChange {
        joined: BTreeMap::from([
            (name(), AppliedJoined { on: 0, sides, fill: Some(1) }),
            (pool("old"), AppliedJoined { on: 7, sides: None, fill: None }),
        ]),
        ..FleetChange::default()
    });
    changes.map(Command::Joined).into_iter().chain([Command::ApplyFleet { change }]).collect()
}

#[test]
fn records_and_requests_of_joined_pools_keep_their_bytes() {
    let mut book = Book::new("joined.txt", "The header with joined pools, and requests about them: MessagePack.");
    let pools = [pool("carts-bj"), pool("carts-nj")];
    let joined = JoinedPair {
        pools: pools.clone(),
        regions: ["bj".to_owned(), "nj".to_owned()],
        changed: 280,
        decider: 1,
        epoch: EPOCH,
        fill: Some((0, EPOCH + 1)),
        compare: EPOCH + 2,
        big: EPOCH + 3,
        flush: 0,
    };
    let mut header = header();
    header.joins = std::sync::Arc::new(JoinedPoolsRecord {
        pools: BTreeMap::from([(pool("carts"), joined)]),
        keepers: BTreeSet::from([v4(9)]),
        check: Some(check()),
    });
    book.record("header", 0, &rmp_serde::to_vec_named(&header).unwrap(), |bytes| {
        let header: StateHeader = rmp_serde::from_slice(bytes).map_err(std::io::Error::other)?;
        rmp_serde::to_vec_named(&header).map_err(std::io::Error::other)
    });
    for (title, action) in [
        ("show", JoinedAction::Show),
        ("compare", JoinedAction::Compare),
        ("big", JoinedAction::Big),
        ("fill", JoinedAction::Fill(pool("carts-nj"))),
        ("check", JoinedAction::Check(60_000)),
    ] {
        let request = PlannedRequest::Joined(JoinedRequest { name: Some(pool("carts")), action });
        book.bytes(title, &rmp_serde::to_vec_named(&request).unwrap());
    }
    let mut request = FleetRequest::default();
    request.fleet.joined.insert(pool("carts"), pools);
    request.fill.push(pool("carts-nj"));
    book.bytes("fleet", &rmp_serde::to_vec_named(&request).unwrap());
    let flush = PlannedRequest::Joined(JoinedRequest { name: Some(pool("carts")), action: JoinedAction::Flush });
    book.bytes("flush", &rmp_serde::to_vec_named(&flush).unwrap());
    let name = pool("carts");
    for (title, change) in [
        ("flush-begun", JoinedChange::Flush { name: name.clone() }),
        ("flush-done", JoinedChange::Flushed { name, epoch: EPOCH }),
    ] {
        book.bytes(title, &rmp_serde::to_vec_named(&Command::Joined(change)).unwrap());
    }
    book.close();
}
