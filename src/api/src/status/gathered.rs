//! Collects status data in one pass over all groups. The pass is slow with thousands of groups, so
//! it is split across threads.

use std::collections::BTreeMap;
use std::sync::Arc;

use cfgserver_model::{Address, Group, ReplyJob, Role, Sighting, Verdict};
use cfgserver_state::{Regions, Zones};

use super::findings::GroupIssues;
use super::hosts::HostContributions;
use super::judge::{assess, is_healthy};
use super::lag::ScannedReplica;
use super::places::ColocationScan;
use super::regions::RegionScan;
use super::{GROUPS_PER_BATCH, GroupHealth, GroupRow, StatusInput};

/// Status data collected from a batch of groups, or from all of them once merged.
#[derive(Default)]
pub(super) struct GroupScan<'a> {
    /// The health of each group, in the order of their names.
    pub(super) health: Vec<(&'a Group, GroupHealth)>,
    /// The unhealthy groups.
    pub(super) attention: Vec<GroupRow>,
    pub(super) instances: InstanceCounts,
    pub(super) replicas: Vec<ScannedReplica<'a>>,
    pub(super) hosts: HostContributions,
    pub(super) found: GroupIssues<'a>,
    pub(super) places: ColocationScan<'a>,
    pub(super) regions: RegionScan<'a>,
}

/// Number of instances in each state, as observed by this node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct InstanceCounts {
    /// Instances that respond.
    pub up: u64,
    /// Instances that are down.
    pub down: u64,
    /// Instances without a verdict.
    pub unknown: u64,
    /// Replicas in a full resync.
    pub syncing: u64,
    pub down_primaries: u64,
}

impl<'a> GroupScan<'a> {
    pub(super) fn new(sources: &StatusInput<'a>, zones: &Zones<'a>, regions: Option<&Regions<'a>>) -> Self {
        let electorate = super::nodes::voting(sources);
        let groups: Vec<&Arc<Group>> = sources.state.groups_by_name().collect();
        let chunks = groups.chunks(GROUPS_PER_BATCH);
        let mut parts: Vec<Self> = chunks.clone().map(|_| Self::default()).collect();
        let works = parts.iter_mut().zip(chunks).map(|(part, groups)| {
            let look = move || {
                sources.each_of(groups, |group, seen| {
                    part.add(sources, zones, electorate, group, seen);
                    if let Some(regions) = regions {
                        part.regions.add(sources, regions, group, seen);
                    }
                });
            };
            Box::new(look) as ReplyJob<'_>
        });
        sources.sightings.run_all(works.collect());
        let all = parts.into_iter().reduce(|mut all, part| {
            all.append(part);
            all
        });
        all.unwrap_or_default()
    }

    fn add(
        &mut self,
        sources: &StatusInput<'a>,
        zones: &Zones<'a>,
        electorate: usize,
        group: &'a Group,
        seen: &BTreeMap<Address, Sighting>,
    ) {
        let condition = match is_healthy(sources, group, seen) {
            true => None,
            false => Some(assess(sources, group, seen).0),
        };
        let health = condition.as_ref().map_or(GroupHealth::Ok, |condition| condition.health);
        self.health.push((group, health));
        self.instances.add(group, seen);
        self.replicas.extend(ScannedReplica::all(group, seen));
        self.hosts.add(sources, group, seen);
        self.found.add(sources, group, seen, electorate);
        self.places.add(group, zones);
        let row = condition.map(|condition| GroupRow::new(sources, group, condition, &[]));
        self.attention.extend(row);
    }

    /// Merges in the data of the next batch of groups.
    fn append(&mut self, next: Self) {
        let Self { health, attention, instances, replicas, hosts, found, places, regions } = next;
        self.health.extend(health);
        self.attention.extend(attention);
        self.instances.append(instances);
        self.replicas.extend(replicas);
        self.hosts.append(hosts);
        self.found.append(found);
        self.places.append(places);
        self.regions.append(regions);
    }
}

impl InstanceCounts {
    fn add(&mut self, group: &Group, seen: &BTreeMap<Address, Sighting>) {
        for address in group.members.keys() {
            let sighting = seen.get(address);
            match sighting.map_or(Verdict::Unknown, |sighting| sighting.verdict) {
                Verdict::Up => self.up += 1,
                Verdict::Down { .. } => {
                    self.down += 1;
                    self.down_primaries += u64::from(*address == group.primary);
                }
                Verdict::Unknown => self.unknown += 1,
            }
            let info = sighting.and_then(|sighting| sighting.last_info.as_ref());
            let is_syncing = info.is_some_and(|info| info.role == Role::Replica && info.sync_in_progress);
            self.syncing += u64::from(is_syncing);
        }
    }

    fn append(&mut self, next: Self) {
        self.up += next.up;
        self.down += next.down;
        self.unknown += next.unknown;
        self.syncing += next.syncing;
        self.down_primaries += next.down_primaries;
    }
}
