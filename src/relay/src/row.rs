//! Joined pools as operators see them: the record, and what the keepers report of their relays.

use std::collections::BTreeMap;

use cfgserver_model::is_default;
use cfgserver_model::pools::PoolName;
use cfgserver_model::text::count;
use cfgserver_state::State;
use cfgserver_state::keepers::{CheckReport, JoinedReport, KeeperRow};
use serde::{Deserialize, Serialize};

/// `CFG JOINED`
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct JoinedRequest {
    /// All if there is none.
    pub name: Option<PoolName>,
    pub action: JoinedAction,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum JoinedAction {
    Show,
    /// Compare all keys now.
    Compare,
    /// Copy the keys that are too big to be copied by themselves.
    Big,
    /// Replace this pool's side of the servers in which no side is known to be right.
    Fill(PoolName),
    /// Read the streams of pools for so many milliseconds, and count what does not fit.
    Check(u64),
}

/// The reply to `CFG JOINED`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", default)]
pub struct JoinedStatus {
    pub joined: Vec<JoinedRow>,
    /// The check that is under way, or has ended a moment ago.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub check: Option<CheckReport>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", default)]
pub struct JoinedRow {
    pub name: String,
    /// The pool that is to decide, and the other one.
    pub pools: [String; 2],
    pub regions: [String; 2],
    /// The pairs of groups.
    pub pairs: u64,
    /// The order to compare all keys, until it is carried out.
    #[serde(skip_serializing_if = "is_default")]
    pub compare_order: u64,
    /// The keepers that run relays for it. Without any, the rest is empty.
    pub keepers: Vec<String>,
    #[serde(flatten)]
    pub report: JoinedReport,
}

impl JoinedRow {
    /// The rows of all joined pools, without what keepers report.
    pub fn all(state: &State) -> Vec<Self> {
        let rows = state.joins().pools.iter().map(|(name, joined)| {
            let order = [joined.decider, 1 - joined.decider];
            Self {
                name: name.to_string(),
                pools: order.map(|side| joined.pools[side].to_string()),
                regions: order.map(|side| joined.regions[side].clone()),
                pairs: state.pairs_of(joined).len() as u64,
                compare_order: joined.compare,
                ..Self::default()
            }
        });
        rows.collect()
    }

    pub fn add(&mut self, keepers: &[KeeperRow]) {
        for keeper in keepers.iter().filter(|keeper| keeper.silent_ms.is_none()) {
            if let Some(report) = keeper.report.joined.get(&self.name) {
                self.keepers
                    .extend((report.assigned() > 0).then(|| keeper.report.address.to_string()));
                self.report.add(report);
            }
        }
    }

    /// The pairs between which nothing is passed on, but for those whose relay is about to run.
    pub fn stopped(&self) -> u64 {
        self.pairs.saturating_sub(self.report.running + self.report.starting)
    }

    /// Why that is so for the first of them.
    pub fn why_stopped(&self) -> String {
        match self.report.faults.first_key_value() {
            Some((server, why)) => format!("{server}: {why}"),
            None => format!("no keeper in {} runs a relay for them", self.regions[1]),
        }
    }

    /// What an operator has to decide, if anything.
    pub fn decision(&self) -> Option<String> {
        let (name, undecided) = (&self.name, &self.report.undecided);
        let (first, servers) = (undecided.first()?, count(undecided.len() as u64, "server"));
        Some(format!(
            "no region is known to have all data of {servers} ({first}). Name the pool to replace: cfgserver joined {name} --fill POOL"
        ))
    }

    /// Whether all relays run, and pass writes on in both directions.
    pub fn is_running(&self) -> bool {
        self.report.running >= self.pairs && self.report.faults.is_empty()
    }

    /// Whether both regions have the same data, but for the writes of a moment.
    pub fn is_level(&self) -> bool {
        self.is_running() && self.report.filling + self.report.unsettled + self.report.turned == 0
    }
}

impl JoinedStatus {
    pub fn new(state: &State, keepers: &[KeeperRow], name: Option<&PoolName>) -> Self {
        let mut joined = JoinedRow::all(state);
        joined.retain(|row| name.is_none_or(|name| row.name == name.as_str()));
        joined.iter_mut().for_each(|row| row.add(keepers));
        let check = state.joins().check.as_ref().map(|wanted| {
            // All keepers of a region read the same streams.
            let mut groups = BTreeMap::new();
            let reports = keepers.iter().filter_map(|keeper| keeper.report.check.as_ref());
            for report in reports.filter(|report| report.until == wanted.until) {
                groups.extend(report.groups.clone());
            }
            let all = wanted.pools.iter().filter_map(|pool| state.pool(pool.as_str()));
            for server in all.flat_map(|pool| &pool.config.servers) {
                groups.entry(server.group.clone()).or_default();
            }
            CheckReport {
                until: wanted.until,
                groups,
            }
        });
        Self { joined, check }
    }
}
