//! The bytes of groups that become two.

use std::collections::{BTreeMap, BTreeSet};

use cfgserver_model::pools::{PoolName, ServerName, Split, SplitStage};
use cfgserver_model::{Fork, GroupId, Lineage, SplitCandidate, Timestamp};
use cfgserver_state::{Command, FleetChange, PlannedWorkChange, SplitChange, SwitchProof, decode_exact};
use cfgserver_test_support::golden::Book;

use super::values::{name, run_id, v4};

fn split(stage: SplitStage) -> Split {
    let histories = match stage {
        SplitStage::Copying => BTreeMap::new(),
        SplitStage::Following { .. } | SplitStage::Cleaning { .. } => {
            BTreeMap::from([(name("sigma-s1"), "e".repeat(40).into())])
        }
    };
    Split {
        from: name("sigma-s1"),
        servers: BTreeSet::from([ServerName::new("b-s1").unwrap()]),
        kin: BTreeSet::from([name("sigma-s1"), name("sigma-b-s1")]),
        instances: vec![v4(3), v4(4)],
        quorum: 2,
        own: vec![cfgserver_model::Setting::DownAfterMs(5_000)].into(),
        names: 280,
        since: Timestamp(1_700_000_000_000),
        version: 290,
        ignored_proxies: BTreeSet::from(["10.1.9.4:22121".to_owned()]),
        stage,
        histories,
    }
}

pub(super) fn commands() -> Vec<Command> {
    let (group, on) = (GroupId(7), 280);
    let proof = |letter| SwitchProof {
        run_id: run_id(letter),
        lineage: Some(Lineage { replid: "e".repeat(40).into(), replid2: None }),
        fork: Some(Fork { replid: "f".repeat(40).into(), first: 4_711 }),
    };
    let (pool, new) = (PoolName::new("sigma").unwrap(), name("sigma-b-s1"));
    let splits = BTreeMap::from([(new.clone(), split(SplitStage::Copying))]);
    let change = FleetChange { splits: BTreeMap::from([(pool.clone(), splits)]), ..FleetChange::default() };
    let step = |change| Command::Planned {
        change: PlannedWorkChange::Split { pool: pool.clone(), group: new.clone(), change },
    };
    vec![
        Command::OpenSplit {
            group,
            on,
            candidate: v4(2),
            run_id: run_id('b'),
            twin: SplitCandidate { address: v4(3), run_id: run_id('c') },
            why: None,
        },
        Command::CompleteSplit { group, on, epoch: 70_001, proof: proof('b'), twin: proof('c') },
        Command::ApplyFleet { change: Box::new(change) },
        step(SplitChange::Followed { on }),
        step(SplitChange::Cleaned { on, group: name("sigma-s1") }),
    ]
}

#[test]
fn records_of_splits_keep_their_bytes() {
    let mut book = Book::new("splits.txt", "Servers that get groups of their own: MessagePack.");
    let again = |bytes: &[u8]| {
        let split: Split = decode_exact(bytes).map_err(std::io::Error::other)?;
        Ok(rmp_serde::to_vec_named(&split).unwrap())
    };
    let left = BTreeSet::from([name("sigma-s1")]);
    let stages = [SplitStage::Copying, SplitStage::Following { former: v4(1) }, SplitStage::Cleaning { left }];
    for (name, stage) in ["copying", "following", "cleaning"].into_iter().zip(stages) {
        book.record(name, 0, &rmp_serde::to_vec_named(&split(stage)).unwrap(), again);
    }
    book.close();
}
