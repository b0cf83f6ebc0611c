//! The bytes of roll-outs of Redis settings.

use std::collections::BTreeSet;

use cfgserver_model::Timestamp;
use cfgserver_protocol::SettingsQuery;
use cfgserver_state::{CanaryGroup, Command, Rollout, RolloutOptions, RolloutStage, RolloutUpdate};

use super::values::{name, v4, v6};

pub(super) fn new() -> RolloutOptions {
    RolloutOptions { soak_ms: 600_000, only: vec!["sigma".to_owned()], ..RolloutOptions::default() }
}

fn stages() -> [RolloutStage; 6] {
    let first = CanaryGroup { group: name("orders"), ill: BTreeSet::from([v6()]) };
    [
        RolloutStage::Begun,
        RolloutStage::First(first.clone()),
        RolloutStage::Soaking { first, until: Timestamp(1_700_000_600_000) },
        RolloutStage::Rest,
        RolloutStage::Stopped { group: name("orders"), instance: v4(1), reason: "refused: ERR no".into() },
        RolloutStage::Done,
    ]
}

/// The record, with each stage.
pub(super) fn records() -> Vec<Rollout> {
    let record = |stage| Rollout {
        begun: 290,
        at: Timestamp(1_700_000_000_000),
        wanted: new(),
        stage,
        unsaved: BTreeSet::from([v4(2)]),
    };
    stages().map(record).into()
}

pub(super) fn commands() -> Vec<Command> {
    let news = |stage| {
        Command::RollOut(RolloutUpdate {
            begun: 290,
            stage,
            unsaved: BTreeSet::from([v4(2)]),
            saved: BTreeSet::from([v4(1)]),
        })
    };
    stages().map(news).into()
}

pub(super) fn queries() -> [SettingsQuery; 2] {
    let pattern = "max*".to_owned();
    [SettingsQuery::Rollout, SettingsQuery::Config { pattern }]
}
