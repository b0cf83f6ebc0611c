//! Status of joined pools for operators: the replicated record combined with the keepers' relay
//! reports.

use std::collections::BTreeMap;

use cfgserver_model::is_default;
use cfgserver_model::pools::PoolName;
use cfgserver_model::text::{count, shell};
use cfgserver_state::State;
use cfgserver_state::keepers::{JoinedReport, KeeperRow, StreamCheckReport};
use serde::{Deserialize, Serialize};

/// The request of `CFG JOINED`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct JoinedRequest {
    /// The joined pools to act on; `None` means all.
    pub name: Option<PoolName>,
    pub action: JoinedAction,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum JoinedAction {
    Show,
    /// Compare all keys now.
    Compare,
    /// Copy the keys that are too big to be copied automatically.
    Big,
    /// Overwrite this pool's side of each pair in which neither side is known to have all data.
    Fill(PoolName),
    /// Read the pools' streams for this many milliseconds, and count the commands that are unsafe
    /// in joined pools.
    Check(u64),
    /// Delete all keys of both pools.
    Flush,
}

/// The reply to `CFG JOINED`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", default)]
pub struct JoinedStatus {
    pub joined: Vec<JoinedRow>,
    /// The compatibility check that is running or has just finished.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub check: Option<StreamCheckReport>,
}

/// Status of one pair of joined pools.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", default)]
pub struct JoinedRow {
    pub name: String,
    /// The desired decider pool, then the follower pool.
    pub pools: [String; 2],
    pub regions: [String; 2],
    /// Number of group pairs.
    pub pairs: u64,
    /// The pending request to compare all keys; 0 if there is none.
    #[serde(skip_serializing_if = "is_default")]
    pub compare_order: u64,
    /// The pending request to flush both pools; 0 if there is none.
    #[serde(skip_serializing_if = "is_default")]
    pub flush_order: u64,
    /// The keepers that run relays for these pools. If there are none, the report is empty.
    pub keepers: Vec<String>,
    #[serde(flatten)]
    pub report: JoinedReport,
}

impl JoinedRow {
    /// Returns a row for each pair of joined pools, without keeper reports.
    pub fn all(state: &State) -> Vec<Self> {
        let rows = state.joins().pools.iter().map(|(name, joined)| {
            let order = [joined.decider, 1 - joined.decider];
            Self {
                name: name.to_string(),
                pools: order.map(|side| joined.pools[side].to_string()),
                regions: order.map(|side| joined.regions[side].clone()),
                pairs: state.pairs_of(joined).len() as u64,
                compare_order: joined.compare,
                flush_order: joined.flush,
                ..Self::default()
            }
        });
        rows.collect()
    }

    /// Merges the reports of all reachable keepers into this row.
    pub fn add_reports(&mut self, keepers: &[KeeperRow]) {
        for keeper in keepers.iter().filter(|keeper| keeper.silent_ms.is_none()) {
            if let Some(report) = keeper.report.joined.get(&self.name) {
                self.keepers.extend((report.assigned() > 0).then(|| keeper.report.address.to_string()));
                self.report.merge(report);
            }
        }
    }

    /// Returns the number of pairs whose relay is neither running nor starting.
    pub fn stopped(&self) -> u64 {
        self.pairs.saturating_sub(self.report.running + self.report.starting)
    }

    /// Returns why the first stopped pair forwards no writes.
    pub fn why_stopped(&self) -> String {
        match self.report.faults.first_key_value() {
            Some((server, why)) => format!("{server}: {why}"),
            None => format!("no keeper in {} is running a relay for them", self.regions[1]),
        }
    }

    /// Returns the message that asks an operator which pool to overwrite, if that decision is
    /// needed.
    pub fn pending_decision(&self) -> Option<String> {
        let (name, undecided) = (&self.name, &self.report.undecided);
        let (first, servers) = (undecided.first()?, count(undecided.len() as u64, "server"));
        Some(format!(
            "no region is known to have all the data of {servers} ({first}). Choose the pool to overwrite: cfgserver joined {}",
            shell::operand_with(name, "--fill POOL")
        ))
    }

    /// Whether all relays are running and forward writes in both directions.
    pub fn is_running(&self) -> bool {
        self.report.running >= self.pairs && self.report.faults.is_empty()
    }

    /// Whether both regions have the same data, apart from in-flight writes.
    pub fn is_in_sync(&self) -> bool {
        self.is_running() && self.report.filling + self.report.unsettled + self.report.turned == 0
    }
}

impl JoinedStatus {
    pub fn new(state: &State, keepers: &[KeeperRow], name: Option<&PoolName>) -> Self {
        let mut joined = JoinedRow::all(state);
        joined.retain(|row| name.is_none_or(|name| row.name == name.as_str()));
        joined.iter_mut().for_each(|row| row.add_reports(keepers));
        let check = state.joins().check.as_ref().map(|wanted| {
            // Keep one report per group instead of adding them up: all keepers of a region read the same streams.
            let mut groups = BTreeMap::new();
            let reports = keepers.iter().filter_map(|keeper| keeper.report.check.as_ref());
            for report in reports.filter(|report| report.until == wanted.until) {
                groups.extend(report.groups.clone());
            }
            let all = wanted.pools.iter().filter_map(|pool| state.pool(pool.as_str()));
            for server in all.flat_map(|pool| &pool.config.servers) {
                groups.entry(server.group.clone()).or_default();
            }
            StreamCheckReport { until: wanted.until, groups }
        });
        Self { joined, check }
    }
}
