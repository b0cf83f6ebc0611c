//! Files, plans and texts, without a node.
#![allow(clippy::unwrap_used, clippy::expect_used)]

mod files;
mod included;
mod live;
mod noticed;
mod plans;
mod random;
mod refused;
mod users;

use std::collections::{BTreeMap, BTreeSet};

use cfgserver_model::{Address, GroupMode, GroupName};

use super::*;

fn parsed(text: &str) -> ImportSource {
    parse_conf(text.as_bytes()).unwrap_or_else(|faults| panic!("{faults:?}"))
}

fn at(text: &str) -> Address {
    text.parse().unwrap()
}

fn name(text: &str) -> GroupName {
    GroupName::new(text).unwrap()
}

fn empty(electorate: u32) -> ClusterState {
    ClusterState {
        cluster: "c1".to_owned(),
        electorate,
        runs_scripts: false,
        has_initial_defaults: false,
        groups: BTreeMap::new(),
    }
}

fn having(group: &str, primary: &str, settings: &[(&str, &str)]) -> ClusterState {
    let mut present = empty(3);
    let defaults = [
        ("quorum", "2"),
        ("down-after-milliseconds", "30000"),
        ("failover-timeout", "180000"),
        ("parallel-syncs", "1"),
        ("master-reboot-down-after-period", "0"),
        ("mode", "manage"),
        ("auth-user", ""),
        ("auth-pass", ""),
    ];
    let settings = defaults.iter().chain(settings);
    let standing = ExistingGroup {
        host: String::new(),
        primary: at(primary),
        replicas: BTreeSet::from([at("10.9.9.9:6379")]),
        settings: settings.map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect(),
    };
    present.groups.insert(name(group), standing);
    present
}

fn change(text: &str, present: &ClusterState, options: &ImportOptions) -> ImportChange {
    let plan = ImportPlan::new(&parsed(text), present, options);
    plan.groups.into_iter().next().unwrap().change
}

fn in_mode(mode: GroupMode) -> ImportOptions {
    ImportOptions { mode: Some(mode), ..ImportOptions::default() }
}

const ONE: &str = "sentinel monitor a 10.0.0.1 6379 2\n";
