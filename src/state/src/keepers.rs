//! Keepers: what they are to follow, what they report, and where they go on in a history. A keeper stands between a primary and
//! the bridge of another region.

mod backlog;
mod data_file;
mod extent;
mod followed_primary;
mod found;
mod relays;
mod wanted_replicas;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

pub use backlog::{Backlog, StreamRequest};
use cfgserver_model::{
    Address, Age, Fork, Group, GroupConfig, GroupId, GroupName, Instant, Loss, LossCount, Revision, Switch, Timestamp,
};
pub use data_file::data_file_version;
pub use extent::{Extent, Ids, Offer};
pub use followed_primary::{FollowedPrimary, counts_keepers};
pub use relays::{
    CLOCK_MS_MAX, CheckReport, CheckedGroup, EXAMPLES_MAX, JoinedReport, KeyExample, OutdatedWrites, Pair, PairSide,
    add_counts, add_examples,
};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
pub use wanted_replicas::Counting;

use crate::{Regions, State};

/// A keeper that has been silent for so long passes nothing on.
const SILENT_MS: Age = 3_000;
/// One that has been silent for so long is gone for good.
const FORGOTTEN_MS: Age = 3_600_000;

/// The groups that a keeper follows, with their passwords.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeptGroups {
    /// Id of the cluster.
    pub cluster: String,
    pub groups: BTreeMap<GroupName, KeptGroup>,
    /// What switches may have lost that only a keeper has.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub left: BTreeMap<GroupName, LeftBehind>,
    /// The pairs of joined pools whose relays it runs.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub pairs: BTreeMap<GroupName, Pair>,
}

/// Where a former primary of the region of a keeper was left behind.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeftBehind {
    pub switch: Revision,
    pub fork: Fork,
    /// The present primary, and how to log in: it knows which keys have only expired. Nodes before 0.4.0 do not name it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub successor: Option<(Address, GroupConfig)>,
}

impl LeftBehind {
    fn of(group: &Group, is_at_home: impl Fn(&Address) -> bool) -> Option<Self> {
        let crosses = |switch: &&Switch| is_at_home(&switch.from) && !group.members.keys().all(&is_at_home);
        let switch = uncounted(group).filter(crosses)?;
        Some(Self {
            switch: switch.revision,
            fork: switch.fork.clone()?,
            successor: Some((group.primary, login(&group.config))),
        })
    }
}

/// The last switch of a group, while nobody has counted what it has lost.
fn uncounted(group: &Group) -> Option<&Switch> {
    // A coordinated one, which has no process, loses nothing.
    let switch = group.switches.last().filter(|switch| switch.from_run_id.is_some())?;
    let lost = group.lost.as_ref().filter(|lost| lost.switch == Some(switch.revision));
    let is_counted = lost.is_some_and(|lost| matches!(lost.loss, Loss::Counted(_)));
    (!is_counted).then_some(switch)
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeptGroup {
    /// The instances whose stream is taken, the best one first. The last one is the primary.
    pub sources: Vec<Address>,
    /// All addresses of instances of the group: others get no data.
    pub instances: BTreeSet<Address>,
    /// How to log in to them; the other settings have their defaults.
    pub login: GroupConfig,
    /// It is in a joined pool: its stream gets notes, and relays may read it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_joined: bool,
    /// Its writes are counted for the check that ends then.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub checked_until: Option<Timestamp>,
}

impl KeptGroups {
    /// What a keeper at this address follows: the groups with a primary in its region, and replicas or a joined pool in another one.
    pub fn of(state: &State, keeper: Address) -> Self {
        let Some(regions) = Regions::of(state) else {
            return Self::default();
        };
        let home = regions.of_ip(keeper.ip);
        let is_at_home = |address: &Address| regions.of_ip(address.ip) == home;
        let is_joined = |group: &Group| !state.joins().pools.is_empty() && state.joined_of(&group.name).is_some();
        let checked_until = |group: &Group| {
            let check = state.joins().check.as_ref()?;
            let mut pools = state.pools_of(&group.name).iter();
            pools.any(|pool| check.pools.contains(pool)).then_some(check.until)
        };
        let is_needed =
            |group: &Group| may_have_keeper(group, regions) || is_joined(group) || checked_until(group).is_some();
        let is_its = |group: &&Arc<Group>| is_at_home(&group.primary) && is_needed(group);
        let kept = state.groups().filter(is_its).map(|group| {
            let good = group
                .replicas()
                .filter(|(address, member)| is_at_home(address) && member.has_copy() && member.quarantine.is_none());
            let mut sources: Vec<Address> = good.map(|(address, _)| *address).collect();
            // The other region would wait for a replica that hangs.
            if is_joined(group) && !sources.is_empty() {
                sources.insert(0, group.primary);
            }
            // The primary would count a keeper as a replica.
            sources.push(group.primary);
            let kept = KeptGroup {
                sources,
                instances: group.addresses().copied().collect(),
                login: login(&group.config),
                is_joined: is_joined(group),
                checked_until: checked_until(group),
            };
            (group.name.clone(), kept)
        });
        let left = state.groups().filter_map(|group| {
            let left = LeftBehind::of(group, is_at_home)?;
            Some((group.name.clone(), left))
        });
        let cluster = state.header().cluster.as_ref();
        Self {
            cluster: cluster.map_or_else(String::new, |id| id.0.to_string()),
            groups: kept.collect(),
            left: left.collect(),
            pairs: relays::pairs_of(state, regions, keeper),
        }
    }

    /// Of several keepers, the one with the lowest rank serves a group: so the groups are spread, and few move when one is gone.
    fn rank(keeper: Address, group: &GroupName) -> String {
        Self::digest(format!("{keeper} {group}").as_bytes())
    }

    /// The same for the same content.
    pub fn digest(text: &[u8]) -> String {
        let digest = Sha256::digest(text);
        digest.iter().take(8).map(|byte| format!("{byte:02x}")).collect()
    }
}

/// Whether a group has replicas in another region than that of its primary, which get their data through a keeper.
fn may_have_keeper(group: &Group, regions: Regions<'_>) -> bool {
    let home = regions.of_ip(group.primary.ip);
    let is_abroad = |(address, _): (&Address, _)| regions.of_ip(address.ip) != home;
    !home.is_empty() && group.replicas().any(is_abroad)
}

fn login(config: &GroupConfig) -> GroupConfig {
    GroupConfig {
        auth_user: config.auth_user.clone(),
        auth_pass: config.auth_pass.clone(),
        other_auth_pass: config.other_auth_pass.clone(),
        renamed: config.renamed.clone(),
        tls: config.tls,
        tls_name: config.tls_name.clone(),
        ..GroupConfig::default()
    }
}

/// What a keeper says of itself, about every second.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeeperReport {
    /// Where replicas connect to it.
    pub address: Address,
    /// Whether it has a certificate, which groups that speak TLS need.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub tls: bool,
    /// How many groups it follows.
    pub groups: u64,
    /// The groups that it has received nothing of for a moment.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub waiting: BTreeSet<GroupName>,
    /// The groups that it cannot pass on for longer, and why.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub faults: BTreeMap<GroupName, String>,
    /// The groups that it gets nothing of because their only instance in its region is a primary that would count it for
    /// `min-replicas-to-write`. They are among those that wait.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub left_out: BTreeSet<GroupName>,
    /// What is wrong with its disk: it has only the newest part of each history then.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub disk_fault: Option<String>,
    /// Bytes on its disk.
    #[serde(default)]
    pub disk_bytes: u64,
    /// Replicas that try to follow it, had the data of these groups from it, and belong to no group now.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub strays: BTreeMap<GroupName, BTreeSet<Address>>,
    /// What switches have lost, as far as it had that.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub lost: BTreeMap<GroupName, KeptLoss>,
    /// Its relays, by the names of the joined pools.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub joined: BTreeMap<String, JoinedReport>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub check: Option<CheckReport>,
    /// What its clock shows, if it has joined groups: it dates their writes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub time: Option<Timestamp>,
}

/// What a keeper has found and saved of the writes that a switch has lost.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeptLoss {
    pub switch: Revision,
    pub count: LossCount,
    /// On its host.
    pub file: String,
}

impl KeeperReport {
    /// A keeper that follows nothing yet.
    pub fn new(address: Address) -> Self {
        Self {
            address,
            tls: false,
            groups: 0,
            waiting: BTreeSet::new(),
            faults: BTreeMap::new(),
            left_out: BTreeSet::new(),
            disk_fault: None,
            disk_bytes: 0,
            strays: BTreeMap::new(),
            lost: BTreeMap::new(),
            joined: BTreeMap::new(),
            check: None,
            time: None,
        }
    }
}

/// What is asked of the leader about keepers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum KeeperRequest {
    Report(Box<KeeperReport>),
    List,
}

/// A keeper as the leader knows it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeeperRow {
    #[serde(flatten)]
    pub report: KeeperReport,
    /// For how long it has been silent, if that is too long.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub silent_ms: Option<Age>,
}

/// The keepers as the leader knows them.
#[derive(Clone, Debug, Default)]
pub struct Keepers {
    reports: BTreeMap<Address, (KeeperReport, Instant)>,
    /// The groups whose replicas have to follow the primary itself, which counts them ([`Counting`]).
    counted: BTreeSet<GroupName>,
    /// Replicas that only keepers know, and since when.
    strays: BTreeMap<Address, Instant>,
}

impl Keepers {
    pub fn take(&mut self, report: KeeperReport, now: Instant) {
        self.reports.insert(report.address, (report, now));
    }

    /// Sets the groups whose replicas have to follow the primary itself.
    pub fn count(&mut self, groups: BTreeSet<GroupName>) {
        self.counted = groups;
    }

    pub fn list(&self, now: Instant) -> Vec<KeeperRow> {
        let row = |(report, at): &(KeeperReport, Instant)| {
            let mut report = report.clone();
            report.time = report.time.map(|time| Timestamp(time.0.saturating_add(now.since(*at))));
            report.left_out.extend(self.counted.iter().cloned());
            KeeperRow {
                report,
                silent_ms: Some(now.since(*at)).filter(|ms| *ms >= SILENT_MS),
            }
        };
        let rows = self.reports.values().map(row);
        rows.filter(|row| row.silent_ms.is_none_or(|ms| ms < FORGOTTEN_MS))
            .collect()
    }

    /// Those that have reported lately.
    pub fn present(&self, now: Instant) -> impl Iterator<Item = &KeeperReport> {
        let is_present = move |(_, at): &&(KeeperReport, Instant)| now.since(*at) < SILENT_MS;
        self.reports.values().filter(is_present).map(|(report, _)| report)
    }

    /// The groups whose bridges should get their data another way than now: through another keeper, or none.
    pub fn changes(&self, state: &State, now: Instant) -> BTreeMap<GroupId, Option<Address>> {
        let mut changes = BTreeMap::new();
        let Some(regions) = Regions::of(state) else {
            let kept = state.groups().filter(|group| group.keeper.is_some());
            return kept.map(|group| (group.id, None)).collect();
        };
        let reporting: Vec<&KeeperReport> = self.present(now).collect();
        // Without keepers, the groups of a large fleet are not looked at.
        let may_change = |group: &&Arc<Group>| !reporting.is_empty() || group.keeper.is_some();
        let groups = state.groups().filter(|group| group.failover.is_none());
        for group in groups.filter(may_change) {
            let home = regions.of_ip(group.primary.ip);
            let can = |keeper: &&KeeperReport| {
                let receives = !keeper.faults.contains_key(&group.name) && !keeper.waiting.contains(&group.name);
                let speaks = keeper.tls || !group.config.tls;
                receives && speaks && regions.of_ip(keeper.address.ip) == home
            };
            let mut fit: Vec<&KeeperReport> = reporting.iter().copied().filter(|keeper| can(keeper)).collect();
            // After a cut, one without a disk has too little.
            if fit.iter().any(|keeper| keeper.disk_fault.is_none()) {
                fit.retain(|keeper| keeper.disk_fault.is_none());
            }
            let fit: Vec<Address> = fit.into_iter().map(|keeper| keeper.address).collect();
            let wanted = match group.keeper {
                _ if !may_have_keeper(group, regions) || self.counted.contains(&group.name) => None,
                Some(present) if fit.contains(&present) => Some(present),
                // Spread over all of them.
                _ => fit
                    .into_iter()
                    .min_by_key(|keeper| KeptGroups::rank(*keeper, &group.name)),
            };
            if wanted != group.keeper {
                changes.insert(group.id, wanted);
            }
        }
        changes
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests;
