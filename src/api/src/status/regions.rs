//! Per-region replication lag and readiness for a takeover.

use std::collections::{BTreeMap, BTreeSet};

use cfgserver_failover::planner::needs_upgrade;
use cfgserver_maintenance::planned_work::{MemberAccess, takeover_blocker};
use cfgserver_model::text::{count, format_duration, shell};
use cfgserver_model::{Address, DurationMs, Group, GroupName, Role, Sighting, Verdict};
use cfgserver_state::Regions;

use super::drains::is_downtime_expected;
use super::findings::{finding, note, subject};
use super::lag::{receives_writes, replication_lag};
use super::{Finding, Kind, NodeRow, RegionRow, StatusInput, down_since};

/// Maximum acceptable replication lag of a replica in a remote region.
const BEHIND_MS_MAX: DurationMs = 60_000;

/// Per-region data collected during the pass over all groups.
#[derive(Default)]
pub(super) struct RegionScan<'a> {
    rows: BTreeMap<&'a str, RegionRow>,
    /// The groups that each region could not take over, except those with a replica on a drained
    /// host there.
    lacking: BTreeMap<&'a str, Vec<&'a GroupName>>,
    /// The groups that have a healthy replica in another region which a takeover would not promote, each with the reason.
    ineligible: Vec<(&'a GroupName, String)>,
    /// The regions in which any instance is not down.
    alive: BTreeSet<&'a str>,
    /// For each region with a primary that is down, a region that could take that group over.
    heirs: BTreeMap<&'a str, &'a str>,
    /// The groups whose primary is outside their pool's home region.
    away: Vec<&'a GroupName>,
    /// The first lagging replica that cannot catch up on its own, with the reason.
    too_old: Option<String>,
    /// Number of groups outside joined pools: only a replica can take these over.
    unjoined: u64,
    /// Number of those groups that have an instance in each region.
    unjoined_in: BTreeMap<&'a str, u64>,
}

impl<'a> RegionScan<'a> {
    pub(super) fn add(
        &mut self,
        sources: &StatusInput<'a>,
        regions: &Regions<'a>,
        group: &'a Group,
        seen: &BTreeMap<Address, Sighting>,
    ) {
        let home = regions.of_ip(group.primary.ip);
        let here = self.rows.entry(home).or_default();
        here.primaries += 1;
        if let Some(keeper) = group.keeper {
            *here.keepers.entry(keeper.to_string()).or_default() += 1;
        }
        if let Some(own) = sources.state.home_of(&group.name).filter(|own| *own != home) {
            self.rows.entry(own).or_default().away += 1;
            self.away.push(&group.name);
        }
        let mut healthy = BTreeMap::<&str, Vec<Address>>::new();
        let (mut there, mut announced) = (BTreeSet::new(), BTreeSet::new());
        for (address, member) in group.replicas() {
            let region = regions.of_ip(address.ip);
            let row = self.rows.entry(region).or_default();
            row.replicas += 1;
            there.insert(region);
            if is_downtime_expected(sources, address.ip) {
                announced.insert(region);
            }
            let sighting = seen.get(address).filter(|sighting| sighting.verdict == Verdict::Up);
            let info = sighting.and_then(|sighting| sighting.last_info.as_deref());
            if info.is_none_or(|info| info.role != Role::Replica || info.sync_in_progress) {
                continue;
            }
            let lag = replication_lag(group, *address, seen).unwrap_or_default();
            let is_lost = seen.get(&group.primary).is_some_and(|primary| primary.verdict.is_down());
            let is_linked = receives_writes(group, *address, seen);
            if (is_linked || is_lost) && member.has_current_data() {
                row.in_sync += u64::from(is_linked && !is_lost);
                healthy.entry(region).or_default().push(*address);
            }
            if lag.ms > BEHIND_MS_MAX && self.too_old.is_none() {
                self.too_old = needs_upgrade(group, seen, *address).map(|why| format!("{address} {why}"));
            }
            if lag.bytes > row.behind_bytes {
                (row.behind_bytes, row.behind_ms) = (lag.bytes, lag.ms);
                row.furthest = group.name.to_string();
            }
        }
        let is_down = |address: &Address| seen.get(address).and_then(down_since).is_some();
        for address in group.members.keys().filter(|address| !is_down(address)) {
            let region = regions.of_ip(address.ip);
            self.alive.insert(region);
            if is_down(&group.primary) && region != home && !region.is_empty() && !home.is_empty() {
                self.heirs.insert(home, region);
            }
        }
        if sources.state.joined_of(&group.name).is_none() {
            self.unjoined += 1;
            for region in there.iter().copied().filter(|region| *region != home).chain([home]) {
                *self.unjoined_in.entry(region).or_default() += 1;
            }
        }
        for region in there.into_iter().filter(|region| *region != home) {
            let row = self.rows.entry(region).or_default();
            row.elsewhere += 1;
            let Some(replicas) = healthy.get(region) else {
                if !region.is_empty() && !announced.contains(region) {
                    self.lacking.entry(region).or_default().push(&group.name);
                }
                continue;
            };
            // The takeover also leaves a group alone that the nodes do not fail over, which has a note of its own.
            if group.config.unmanaged_reason(sources.times.wall).is_some() {
                continue;
            }
            let access =
                MemberAccess { setups: sources.sightings.setups(group), refused: sources.sightings.refused(group) };
            let blocker = |replica: &Address| {
                let why = takeover_blocker(sources.state, &access, group, seen, *replica, sources.times, sources.now)?;
                Some(format!("{replica} {why}"))
            };
            let blockers: Option<Vec<String>> = replicas.iter().map(blocker).collect();
            match blockers {
                None => row.ready += 1,
                Some(_) if region.is_empty() => {}
                Some(blockers) => self.ineligible.push((&group.name, format!("in {region}, {}", blockers.join("; ")))),
            }
        }
    }

    /// Merges in the data of the next batch of groups.
    pub(super) fn append(&mut self, next: Self) {
        self.too_old = self.too_old.take().or(next.too_old);
        self.away.extend(next.away);
        self.ineligible.extend(next.ineligible);
        self.alive.extend(next.alive);
        self.heirs.extend(next.heirs);
        self.unjoined += next.unjoined;
        for (region, groups) in next.unjoined_in {
            *self.unjoined_in.entry(region).or_default() += groups;
        }
        for (region, groups) in next.lacking {
            self.lacking.entry(region).or_default().extend(groups);
        }
        for (name, part) in next.rows {
            let row = self.rows.entry(name).or_default();
            row.primaries += part.primaries;
            row.replicas += part.replicas;
            row.in_sync += part.in_sync;
            row.elsewhere += part.elsewhere;
            row.ready += part.ready;
            row.away += part.away;
            for (keeper, groups) in part.keepers {
                *row.keepers.entry(keeper).or_default() += groups;
            }
            if part.behind_bytes > row.behind_bytes {
                (row.behind_bytes, row.behind_ms, row.furthest) = (part.behind_bytes, part.behind_ms, part.furthest);
            }
        }
    }

    pub(super) fn findings(&self) -> Vec<Finding> {
        [self.lost(), self.lacking_copies(), self.behind(), self.away(), self.ineligible()]
            .into_iter()
            .flatten()
            .collect()
    }

    /// Returns a note on primaries outside their home region, whose clients must cross the
    /// inter-region link.
    fn away(&self) -> Option<Finding> {
        let text = || format!("{}: not in the home region: cfgserver region home", subject(&self.away));
        (!self.away.is_empty()).then(|| note(Kind::AwayFromHome, text(), &self.away))
    }

    /// Returns a note on groups that a region has a healthy replica of, and still could not take over. That can be intended, as with
    /// `replica-priority 0`.
    fn ineligible(&self) -> Option<Finding> {
        let (_, why) = self.ineligible.first()?;
        let mut groups: Vec<&GroupName> = self.ineligible.iter().map(|(group, _)| *group).collect();
        groups.dedup();
        let text = format!("{}: a takeover would promote no replica: {why}", subject(&groups));
        Some(note(Kind::RegionIneligible, text, &groups))
    }

    fn lost(&self) -> Option<Finding> {
        let (region, heir) = self.heirs.iter().find(|(region, _)| !self.alive.contains(*region))?;
        let text = format!(
            "has primaries, and none of its instances replies. If it is lost, see the cost and move them: cfgserver region takeover {}",
            shell::operand(heir)
        );
        finding(Kind::LostRegion, std::iter::once(region), text)
    }

    fn lacking_copies(&self) -> Option<Finding> {
        let text = match self.lacking.first_key_value() {
            Some((region, groups)) if self.lacking.len() == 1 => match groups.as_slice() {
                [group] => format!(
                    "has no healthy replica of {group} and could not take it over: cfgserver status {}",
                    shell::operand(group)
                ),
                _ => format!(
                    "has no healthy replica of {} and could not take them over: cfgserver region switch {}",
                    count(groups.len() as u64, "group"),
                    shell::operand_with(region, "--dry-run")
                ),
            },
            _ => "have no healthy replica of some groups and could not take them over: cfgserver region".to_owned(),
        };
        finding(Kind::RegionNotReady, self.lacking.keys(), text)
    }

    fn behind(&self) -> Option<Finding> {
        let rows = self.rows.iter();
        let late = rows.filter(|(region, row)| !region.is_empty() && row.behind_ms > BEHIND_MS_MAX);
        let late: Vec<(&&str, &RegionRow)> = late.collect();
        let advice = self.too_old.as_deref().unwrap_or("cfgserver region");
        let text = match late.as_slice() {
            [(_, row)] => format!(
                "is lagging: its replica of {} lags by {}: {advice}",
                row.furthest,
                format_duration(row.behind_ms)
            ),
            _ => format!("are lagging: {advice}"),
        };
        finding(Kind::RegionBehind, late.iter().map(|(region, _)| region), text)
    }

    /// Returns one row per region, in name order; empty if the fleet file defines no regions.
    pub(super) fn rows(
        mut self,
        sources: &StatusInput<'a>,
        regions: Option<&Regions<'a>>,
        nodes: &[NodeRow],
    ) -> Vec<RegionRow> {
        let Some(regions) = regions else { return Vec::new() };
        for name in regions.names() {
            self.rows.entry(name).or_default();
        }
        let now = sources.times.log;
        let row = |(name, mut row): (&str, RegionRow)| {
            name.clone_into(&mut row.name);
            // A region with nodes but no instances is not meant to take over, so it lacks no replicas.
            if !name.is_empty() && row.primaries + row.replicas > 0 {
                row.without_replica = self.unjoined - self.unjoined_in.get(name).copied().unwrap_or(0);
            }
            for node in nodes {
                let host = node.address.rsplit_once(':').map_or("", |(host, _)| host);
                if regions.of_host(host.trim_matches(['[', ']'])) == name {
                    row.nodes += 1;
                    row.nodes_up += u64::from(!node.down);
                }
            }
            let takeover = sources.state.header().takeovers.get(name);
            if let Some(takeover) = takeover.filter(|takeover| takeover.until > now) {
                row.taken_over_by.clone_from(&takeover.to);
            }
            row
        };
        self.rows.into_iter().map(row).collect()
    }
}

/// Reports the region of a group's primary, if all of that region is lost.
pub(super) fn lost_with(
    sources: &StatusInput<'_>,
    group: &Group,
    seen: &BTreeMap<Address, Sighting>,
) -> Option<Finding> {
    let regions = Regions::of(sources.state)?;
    let mut scan = RegionScan::default();
    scan.add(sources, &regions, group, seen);
    let lost = scan.lost()?;
    let home = regions.of_ip(group.primary.ip);
    let is_alive_there = |other: &Group| {
        let seen = sources.seen(other);
        let mut there = other.members.keys().filter(|address| regions.of_ip(address.ip) == home);
        there.any(|address| seen.get(address).and_then(down_since).is_none())
    };
    if sources.state.groups().any(|other| is_alive_there(other)) { None } else { Some(lost) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_groups_of_a_keeper_are_counted_over_all_batches() {
        let batch = |groups| {
            let mut batch = RegionScan::default();
            batch.rows.entry("east").or_default().keepers.insert("keeper".to_owned(), groups);
            batch
        };
        let mut all = batch(50);
        all.append(batch(7));
        assert_eq!(all.rows["east"].keepers["keeper"], 57);
    }
}
