//! The bytes of groups that become one.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use cfgserver_model::pools::{DesiredMerge, GroupAlias, Merge, MergeStage, MergeWriter, Pool, PoolName, ServerName};
use cfgserver_state::{Command, FleetChange, MergeStep, PlannedWorkChange, decode_exact};
use cfgserver_test_support::golden::Book;

use super::values::{name, run_id, v4};

fn pool_name() -> PoolName {
    PoolName::new("sigma").unwrap()
}

fn desired() -> DesiredMerge {
    let ignored_proxies = BTreeSet::from(["10.1.9.4:22121".to_owned()]);
    DesiredMerge { into: name("sigma-s1"), max_pause_ms: 100, drops_foreign_keys: true, ignored_proxies }
}

fn writer() -> MergeWriter {
    MergeWriter { process: run_id('a'), client_id: 4_711 }
}

pub(super) fn commands() -> Vec<Command> {
    let merges = BTreeMap::from([(name("sigma-b-s1"), Some(desired())), (name("sigma-b-s2"), None)]);
    let change = FleetChange { merges: BTreeMap::from([(pool_name(), merges)]), ..FleetChange::default() };
    let steps = [
        MergeStep::Connected(writer()),
        MergeStep::Copy,
        MergeStep::Close,
        MergeStep::Complete { writer: writer(), closed_at: 290 },
        MergeStep::Abandon,
        MergeStep::Reopen,
        MergeStep::Purged,
    ];
    let commit = |step| Command::Planned {
        change: PlannedWorkChange::Merge { pool: pool_name(), group: name("sigma-b-s1"), on: 280, step },
    };
    std::iter::once(Command::ApplyFleet { change: Box::new(change) }).chain(steps.map(commit)).collect()
}

#[test]
fn records_of_merges_keep_their_bytes() {
    let mut book = Book::new("merges.txt", "A pool with a merge in each stage, and an alias: MessagePack.");
    let again = |bytes: &[u8]| {
        let pool: Pool = decode_exact(bytes).map_err(std::io::Error::other)?;
        Ok(rmp_serde::to_vec_named(&pool).unwrap())
    };
    let stages = [MergeStage::Copying, MergeStage::Cancelling, MergeStage::Withdrawing, MergeStage::Cancelled];
    let merge = |stage| Merge { desired: desired(), stage, version: 280, writer: Some(writer()), copies: 2 };
    let server = ServerName::new("s2").unwrap();
    let alias = GroupAlias { server, group: name("sigma-s1"), since: 270, former: v4(3) };
    let pool = Pool {
        merges: Arc::new(["a", "b", "c", "d"].map(name).into_iter().zip(stages.map(merge)).collect()),
        aliases: Arc::new(BTreeMap::from([(name("sigma-s2"), alias)])),
        ..Pool::new(pool_name(), Arc::default(), 260)
    };
    book.record("pool", 0, &rmp_serde::to_vec_named(&pool).unwrap(), again);
    book.close();
}
