//! Builds the problems and notes about groups and hosts: one finding per condition.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use cfgserver_failover::planner::{has_the_only_keys, is_promoted_in_remote_region, missing_keys};
use cfgserver_model::text::{count, format_duration, shell, until};
use cfgserver_model::{
    Address, AutoFailover, Group, GroupMode, GroupName, MissingKeys, RequiredCommand, Sighting, Timestamp,
};
use cfgserver_state::ObjectKind;
use cfgserver_state::sentinel::warnings_without_users;

use super::certificates;
use super::confirmed_writes::{self, ConfirmedWrites};
use super::down::{self, DownInstance};
use super::drains::{self, is_downtime_expected};
use super::hosts::{Host, Hosts};
use super::incidents::{Incident, summarize};
use super::write_refusals::{Refusal, by_code, refusing, write_refusals};
use super::{
    Downtime, Finding, GroupCondition, GroupHealth, GroupRow, Kind, ReplicaShortage, StatusInput, Subject, credentials,
    disputes, nodes, recent, regions,
};
use crate::status::order_authority;

/// Maximum number of names in a finding.
const NAMES_MAX: usize = 1_000;
/// Maximum number of groups whose authors are compared, since each needs a history search.
const AUTHORS_COMPARED: usize = 20;
const SEE_PROMOTED: &str = "see 'A second primary' in docs/multi-region/active-passive.md";
const DECLARE_ALONE: &str = "cfgserver export --format toml > exported.toml, then cfgserver apply exported.toml";
const SEE_GROUPS: &str = "cfgserver status one-copy";

/// Issues collected from the groups, other than their health.
#[derive(Default)]
pub(super) struct GroupIssues<'a> {
    down: Vec<DownInstance<'a>>,
    /// Groups whose primaries refuse writes, and why.
    refusing: Vec<(&'a GroupName, Vec<Refusal>)>,
    /// Groups whose confirmed writes have less protection than asked, and why.
    unprotected: Vec<(&'a GroupName, String)>,
    /// Quarantined members, which get no commands, with the reason.
    quarantined: Vec<(Address, &'a str)>,
    /// Instances that an unknown party promoted in a region other than the primary's.
    promoted: Vec<(Address, &'a GroupName)>,
    /// Instances that have keys while their primary is empty, with the key count.
    only_keys: Vec<(Address, &'a GroupName, u64)>,
    /// Replicas that have dropped keys, and how many.
    missing_keys: Vec<(Address, &'a GroupName, MissingKeys)>,
    /// When the certificates of instances expire.
    certificate_ends: Vec<(Address, Timestamp)>,
    /// Groups whose quorum exceeds the size of the electorate.
    outvoted: Vec<&'a Group>,
    /// Groups with instances that reject SLAVEOF from the nodes.
    refusing_orders: Vec<&'a GroupName>,
    /// Groups with other warnings.
    warned: Vec<&'a GroupName>,
    /// Groups with automatic failover disabled, keyed by when that ends.
    off: BTreeMap<Option<Timestamp>, Vec<&'a GroupName>>,
    /// Groups in mode `observe`.
    observed: Vec<&'a GroupName>,
    /// Groups that external Sentinels monitor, with the addresses of those.
    foreign: Vec<(&'a GroupName, Vec<Address>)>,
    incidents: Vec<Incident<'a>>,
    /// Number of instances that have not finished their initial sync.
    pub(super) joining: u64,
}

impl<'a> GroupIssues<'a> {
    pub(super) fn add(
        &mut self,
        sources: &StatusInput<'_>,
        group: &'a Group,
        seen: &BTreeMap<Address, Sighting>,
        electorate: usize,
    ) {
        for (address, member) in &group.members {
            self.down.extend(DownInstance::of(sources, group, *address, seen));
            let info = seen.get(address).and_then(|sighting| sighting.last_info.as_deref());
            if info.is_some_and(|info| {
                is_promoted_in_remote_region(group, sources.state, *address, info, sources.times.log)
            }) {
                self.promoted.push((*address, &group.name));
            }
            let alone = info.filter(|_| has_the_only_keys(group, seen, *address));
            self.only_keys.extend(alone.map(|info| (*address, &group.name, info.keys)));
            let missing = info.filter(|_| *address != group.primary && member.quarantine.is_none());
            let missing = missing.and_then(|info| missing_keys(group, seen, *address, info));
            self.missing_keys.extend(missing.map(|missing| (*address, &group.name, missing)));
            let end = seen.get(address).and_then(|sighting| sighting.certificate_end);
            self.certificate_ends.extend(end.map(|end| (*address, end)));
            let why = member.quarantine.as_deref();
            self.quarantined.extend(why.map(|why| (*address, why)));
            self.joining += u64::from(member.joining && *address != group.primary);
        }
        self.incidents.extend(Incident::of_group(sources, group, seen));
        let refusals = write_refusals(sources, group, seen);
        if !refusals.is_empty() {
            self.refusing.push((&group.name, refusals));
        }
        let degraded = ConfirmedWrites::of(sources, group, seen).map(|confirmed| confirmed.degraded);
        self.unprotected.extend(degraded.filter(|why| !why.is_empty()).map(|why| (&group.name, why)));
        if group.config.quorum as usize > electorate {
            self.outvoted.push(group);
        }
        let mut refused = sources.sightings.refused(group).into_values().flatten();
        if refused.any(|permission| permission == RequiredCommand::SLAVEOF) {
            self.refusing_orders.push(&group.name);
        }
        // `usize::MAX` suppresses the quorum warning, which is a separate finding.
        if !warnings_without_users(group, usize::MAX, sources.sightings).is_empty() {
            self.warned.push(&group.name);
        }
        match group.config.automatic.at(sources.times.wall) {
            AutoFailover::On => {}
            AutoFailover::Off => self.off.entry(None).or_default().push(&group.name),
            AutoFailover::OffUntil(end) => self.off.entry(Some(end)).or_default().push(&group.name),
        }
        if group.config.mode == GroupMode::Observe {
            self.observed.push(&group.name);
        }
        let foreign = sources.sightings.foreign_sentinels(group.id, sources.now);
        if !foreign.is_empty() {
            self.foreign.push((&group.name, foreign));
        }
    }

    /// Merges in the issues of the next batch of groups.
    pub(super) fn append(&mut self, next: Self) {
        let Self {
            down,
            refusing,
            unprotected,
            quarantined,
            promoted,
            only_keys,
            missing_keys,
            certificate_ends,
            outvoted,
            refusing_orders,
            warned,
            off,
            observed,
            foreign,
            incidents,
            joining,
        } = next;
        self.down.extend(down);
        self.refusing.extend(refusing);
        self.unprotected.extend(unprotected);
        self.quarantined.extend(quarantined);
        self.promoted.extend(promoted);
        self.only_keys.extend(only_keys);
        self.missing_keys.extend(missing_keys);
        self.certificate_ends.extend(certificate_ends);
        self.outvoted.extend(outvoted);
        self.refusing_orders.extend(refusing_orders);
        self.warned.extend(warned);
        for (end, names) in off {
            self.off.entry(end).or_default().extend(names);
        }
        self.observed.extend(observed);
        self.foreign.extend(foreign);
        self.incidents.extend(incidents);
        self.joining += joining;
    }

    /// Returns the number of groups that reject writes, by reason.
    pub(super) fn write_refusals(&self) -> BTreeMap<String, u64> {
        let counts = by_code(&self.refusing).into_iter();
        counts.map(|(code, number)| (code.to_owned(), number)).collect()
    }

    /// Returns the findings about the whole fleet. `groups` are the unhealthy groups.
    pub(super) fn of_fleet(&self, sources: &StatusInput<'_>, groups: &[GroupRow], hosts: &Hosts) -> Vec<Finding> {
        let mut by_kind: BTreeMap<&Kind, Vec<&Incident<'_>>> = BTreeMap::new();
        for incident in &self.incidents {
            by_kind.entry(&incident.kind).or_default().push(incident);
        }
        let mut found = self.problems(sources, groups, hosts);
        for summary in by_kind.values().filter_map(|incidents| summarize(incidents)) {
            found.push(if summary.kind.is_note() { summary.into_note(" ") } else { summary });
        }
        found.extend(hosts_down(sources, hosts));
        found.extend(self.notes(sources));
        found
    }

    /// Returns the problems, other than incidents, that the status of a group has too.
    fn problems(&self, sources: &StatusInput<'_>, groups: &[GroupRow], hosts: &Hosts) -> Vec<Finding> {
        let mut one_copies = with_health(groups, GroupHealth::OneCopy);
        one_copies.retain(|row| !drains::is_degraded_by_drain(sources, row));
        let troubled =
            self.incidents.iter().filter(|one| matches!(one.kind, Kind::PrimarySilent | Kind::PrimaryLoading));
        let troubled: BTreeSet<&str> = troubled.map(|incident| incident.group.as_str()).collect();
        let mut unknowns = with_health(groups, GroupHealth::Unknown);
        unknowns.retain(|row| !troubled.contains(row.name.as_str()));
        let found = [
            order_authority::only_watches(sources.state),
            without_primary(with_health(groups, GroupHealth::NoPrimary)),
            refusing(&self.refusing),
            self.instances_down(sources, hosts),
            one_copy(one_copies),
            confirmed_writes::unprotected(&self.unprotected),
            self.promoted(),
            self.only_keys(),
            self.missing_keys(),
            self.quarantined(),
            certificates::of_instances(sources, &self.certificate_ends, Kind::InstanceCertificate),
            self.outvoted(),
            self.refusing_orders(),
            unknown(unknowns),
        ];
        found.into_iter().flatten().collect()
    }

    /// Reports instances that are down while their host is neither down nor drained.
    fn instances_down(&self, sources: &StatusInput<'_>, hosts: &Hosts) -> Option<Finding> {
        let is_explained = |ip: IpAddr| hosts.get(&ip).is_some_and(Host::is_down) || is_downtime_expected(sources, ip);
        let down: Vec<_> = self.down.iter().filter(|one| !is_explained(one.address.ip)).collect();
        down::summarize(&down)
    }

    fn quarantined(&self) -> Option<Finding> {
        let text = match self.quarantined.as_slice() {
            [(_, why)] => format!("is quarantined and is not reconfigured: {why}"),
            _ => "are quarantined and are not reconfigured: cfgserver status GROUP".to_owned(),
        };
        let addresses = self.quarantined.iter().map(|(address, _)| address);
        finding(Kind::Quarantined, addresses, text)
    }

    fn promoted(&self) -> Option<Finding> {
        let text = match self.promoted.as_slice() {
            [(_, group)] => format!("was promoted alongside the primary of {group} and keeps its data: {SEE_PROMOTED}"),
            _ => format!("were promoted alongside the primaries of their groups and keep their data: {SEE_PROMOTED}"),
        };
        let addresses = self.promoted.iter().map(|(address, _)| address);
        finding(Kind::PromotedElsewhere, addresses, text)
    }

    fn only_keys(&self) -> Option<Finding> {
        let (address, group, keys) = self.only_keys.iter().max_by_key(|(.., keys)| *keys)?;
        let command = shell::operand_with(group, &format!("--allow-old-data {}", shell::option("--to", address)));
        let text = if self.only_keys.len() == 1 {
            format!(
                "has {} but the primary of {group} is empty, so it is left untouched. To promote it: cfgserver failover {command}",
                count(*keys, "key")
            )
        } else {
            format!(
                "have keys but their primaries are empty, so they are left untouched. To promote the fullest: cfgserver failover {command}"
            )
        };
        let addresses = self.only_keys.iter().map(|(address, ..)| address);
        finding(Kind::OnlyKeys, addresses, text)
    }

    fn missing_keys(&self) -> Option<Finding> {
        let text = match self.missing_keys.as_slice() {
            [(_, group, missing)] => format!(
                "{missing}; it does not count as a replica of {group}. Give it the primary's maxmemory, and resync it"
            ),
            _ => "have dropped keys and do not count as replicas: cfgserver status GROUP".to_owned(),
        };
        let addresses = self.missing_keys.iter().map(|(address, ..)| address);
        finding(Kind::MissingKeys, addresses, text)
    }

    fn outvoted(&self) -> Option<Finding> {
        let quorum = self.outvoted.iter().map(|group| group.config.quorum).max()?;
        let verb = if self.outvoted.len() == 1 { "requires" } else { "require" };
        let text = format!(
            "{verb} {quorum} votes, more than there are voting nodes: no automatic failover. Add or start nodes, or run: cfgserver group set {} quorum=N",
            match self.outvoted.as_slice() {
                [group] => shell::operand(&group.name),
                _ => shell::operand("GROUP"),
            }
        );
        let names = self.outvoted.iter().map(|group| &group.name);
        finding(Kind::QuorumTooHigh, names, text)
    }

    fn refusing_orders(&self) -> Option<Finding> {
        let text = "the nodes are not allowed to run SLAVEOF: failover is impossible. Grant +slaveof to their user, or tell them the command's \
                    name with the group's setting rename-command".to_owned();
        finding(Kind::RefusesOrders, self.refusing_orders.iter(), text)
    }

    /// Returns the informational findings.
    fn notes(&self, sources: &StatusInput<'_>) -> Vec<Finding> {
        let mut notes = Vec::new();
        notes.extend(certificates::of_instances(sources, &self.certificate_ends, Kind::InstanceCertificateSoon));
        for (end, names) in &self.off {
            let end = end.map(|end| format!(" {}", until(end, sources.times.wall)));
            let by = decided(sources, names, "failover");
            let text = format!("{}: failover off{}{by}", subject(names), end.unwrap_or_default());
            notes.push(note(Kind::FailoverOff, text, names));
        }
        notes.extend(credentials::rotations(sources));
        if !self.observed.is_empty() {
            let by = decided(sources, &self.observed, "mode");
            let text = format!(
                "{}: observe mode, the nodes do not fail over{by} (to change this: cfgserver import --mode manage --apply)",
                subject(&self.observed)
            );
            notes.push(note(Kind::Observed, text, &self.observed));
        }
        if !self.foreign.is_empty() {
            let sentinels = self.foreign.iter().flat_map(|(_, sentinels)| sentinels);
            let names: Vec<_> = self.foreign.iter().map(|(name, _)| *name).collect();
            let text = format!(
                "{}: also monitored by {}, which may start a failover",
                subject(&names),
                sentinels_on(&sentinels.map(|sentinel| sentinel.ip).collect())
            );
            notes.push(note(Kind::ForeignSentinel, text, &names));
        }
        if !self.warned.is_empty() {
            let group = if let [name] = self.warned.as_slice() { name.as_str() } else { "GROUP" };
            let text = format!(
                "{}: settings or permissions need fixing: cfgserver status {}",
                subject(&self.warned),
                shell::operand(group)
            );
            notes.push(note(Kind::Warning, text, &self.warned));
        }
        notes
    }
}

/// Returns the problems of one group. The status of the fleet has the same ones.
pub(super) fn of_group(
    sources: &StatusInput<'_>,
    group: &Group,
    seen: &BTreeMap<Address, Sighting>,
    condition: &GroupCondition,
) -> Vec<Finding> {
    let mut issues = GroupIssues::default();
    issues.add(sources, group, seen, nodes::voting(sources));
    let rows = [GroupRow::new(sources, group, condition.clone(), &[])];
    let mut problems = issues.problems(sources, &rows, &Hosts::default());
    problems.extend(issues.incidents.iter().filter(|one| !one.kind.is_note()).filter_map(|one| summarize(&[one])));
    problems.extend(regions::lost_with(sources, group, seen));
    problems.extend(disputes::dissenters(sources, Some(group)));
    problems.extend(recent::lost_writes(sources, std::iter::once(group)));
    // The status of a group does not report its hosts, so the loss of its region takes their place.
    problems.sort_by_key(|problem| match &problem.kind {
        Kind::LostRegion => Kind::HostDown,
        kind => kind.clone(),
    });
    problems
}

/// Formats hosts as `Sentinels on 10.0.0.1, 10.0.0.2 and 10.0.0.3`. Omits the ports, which are often unknown.
fn sentinels_on(hosts: &BTreeSet<IpAddr>) -> String {
    const NAMED_MAX: usize = 3;
    let mut parts = Vec::from_iter(hosts.iter().take(NAMED_MAX).map(ToString::to_string));
    if hosts.len() > NAMED_MAX {
        parts.push(count((hosts.len() - NAMED_MAX) as u64, "more host"));
    }
    let last = parts.pop().unwrap_or_default();
    if parts.is_empty() {
        format!("a Sentinel on {last}")
    } else {
        format!("Sentinels on {} and {last}", parts.join(", "))
    }
}

/// Formats who set an option, such as `, admin1, "INC-4711"`, if operator and reason are the same
/// for all the groups.
fn decided(sources: &StatusInput<'_>, names: &[&GroupName], option: &str) -> String {
    if !sources.shows_user_names {
        return String::new();
    }
    let history = sources.state.history();
    let authors = names.iter().take(AUTHORS_COMPARED).map(|name| {
        let (_, record) = history.latest(ObjectKind::Group, name.as_str(), option)?;
        let by = record.by.as_ref()?;
        Some((by.short_name(), by.reason.clone()))
    });
    let mut authors: Vec<_> = authors.collect();
    authors.dedup();
    match authors.as_slice() {
        [Some((name, reason))] if reason.is_empty() => format!(", {name}"),
        [Some((name, reason))] => format!(", {name}, \"{reason}\""),
        _ => String::new(),
    }
}

/// Formats groups as `orders-17` or `12 groups`.
pub(super) fn subject(names: &[&GroupName]) -> String {
    match names {
        [name] => name.to_string(),
        several => count(several.len() as u64, "group"),
    }
}

impl Finding {
    /// Builds a finding about one subject, without names.
    pub(super) fn new(kind: Kind, what: String, text: String) -> Self {
        Self { brief: kind.brief(&what, 1), kind, what, text, count: 1, names: Vec::new() }
    }

    /// Moves the subject into the text, where a note has it.
    pub(super) fn into_note(self, separator: &str) -> Self {
        let text = format!("{}{separator}{}", self.what, self.text);
        Self { what: self.kind.label().to_owned(), text, brief: String::new(), ..self }
    }
}

pub(super) fn note(kind: Kind, text: String, names: &[&GroupName]) -> Finding {
    let what = kind.label().to_owned();
    let listed = names.iter().take(NAMES_MAX).map(ToString::to_string).collect();
    Finding { count: names.len() as u64, names: listed, ..Finding::new(kind, what, text) }
}

/// Builds one finding for all `things`; `None` if there are none.
pub(super) fn finding<T: ToString>(
    kind: Kind,
    things: impl ExactSizeIterator<Item = T>,
    text: String,
) -> Option<Finding> {
    let number = things.len() as u64;
    let noun = kind.subject().noun();
    let mut names: Vec<String> = things.take(NAMES_MAX).map(|thing| thing.to_string()).collect();
    let what = match names.as_slice() {
        [] => return None,
        [name] => format!("{noun} {name}"),
        _ => count(number, noun),
    };
    if matches!(kind.subject(), Subject::Unhealthy(_)) {
        names.clear();
    }
    Some(Finding { brief: kind.brief(&what, number), kind, what, text, count: number, names })
}

fn with_health(groups: &[GroupRow], health: GroupHealth) -> Vec<&GroupRow> {
    groups.iter().filter(|row| row.condition.health == health).collect()
}

fn without_primary(groups: Vec<&GroupRow>) -> Option<Finding> {
    let text = match groups.as_slice() {
        [row] => {
            let since = row.condition.downtime().map(|downtime| format!(" for {downtime}"));
            let verb = if since.is_some() { "has had" } else { "has" };
            format!("{verb} no primary{}: {}", since.unwrap_or_default(), row.condition.reason)
        }
        _ => format!("have no primary: {SEE_GROUPS}"),
    };
    finding(Kind::NoPrimary, groups.iter().map(|row| &row.name), text)
}

fn one_copy(groups: Vec<&GroupRow>) -> Option<Finding> {
    // A replica that cannot be promoted still has the data, so its group is not reported as having no healthy replica.
    let alone = groups.iter().all(|row| row.condition.copies <= 1);
    let has_none = |row: &&GroupRow| row.condition.shortage == Some(ReplicaShortage::NoneKnown);
    let text = match (groups.as_slice(), alone) {
        ([row], true) if has_none(row) => format!(
            "has no healthy replica and cannot fail over: {}. Start one; if one is running, check its masterauth and \
             the primary's protected-mode. If it is meant to be alone, declare that: {DECLARE_ALONE}",
            row.condition.reason
        ),
        ([row], true) => format!("has no healthy replica and cannot fail over: {}", row.condition.reason),
        ([row], false) => format!("cannot fail over: {}", row.condition.reason),
        (_, true) if groups.iter().any(has_none) => format!(
            "have no healthy replica and cannot fail over: {SEE_GROUPS}. To declare lone instances as intended: {DECLARE_ALONE}"
        ),
        (_, true) => format!("have no healthy replica and cannot fail over: {SEE_GROUPS}"),
        (_, false) => format!("cannot fail over: {SEE_GROUPS}"),
    };
    let is_barred = |row: &&GroupRow| row.condition.shortage == Some(ReplicaShortage::PriorityZero);
    let text =
        if groups.iter().all(is_barred) { format!("{text}. Give a replica a replica-priority above 0") } else { text };
    let mut found = finding(Kind::OneCopy, groups.iter().map(|row| &row.name), text)?;
    if !alone {
        found.brief = format!("{} cannot fail over", count(found.count, "group"));
    }
    Some(found)
}

fn unknown(groups: Vec<&GroupRow>) -> Option<Finding> {
    let reason = groups.first().map(|row| row.condition.reason.clone())?;
    let text = match groups.iter().all(|row| row.condition.reason == reason) {
        true => format!("state unknown: {reason}"),
        false => format!("state unknown: {SEE_GROUPS}"),
    };
    finding(Kind::UnknownState, groups.iter().map(|row| &row.name), text)
}

fn hosts_down(sources: &StatusInput<'_>, hosts: &Hosts) -> Option<Finding> {
    let down = hosts.iter().filter(|(_, host)| host.is_down());
    let down: Vec<_> = down.filter(|(ip, _)| !is_downtime_expected(sources, **ip)).collect();
    let mut all = Host::default();
    down.iter().for_each(|(_, host)| all.merge(host));
    let (verb, its) = if down.len() == 1 { ("", "its") } else { ("are ", "their") };
    let since = all.downtime(sources.now);
    let text = format!(
        "{verb}down for {since}: {}; {}. If that is for good: cfgserver replica remove GROUP HOST:PORT",
        count(all.instances, "instance"),
        fate(&all, its, since)
    );
    finding(Kind::HostDown, down.iter().map(|(ip, _)| ip), text)
}

/// Describes whether the primaries of down hosts failed over.
fn fate(host: &Host, its: &str, downtime: Downtime) -> String {
    let within = format_duration(host.replaced_ms);
    match (host.replaced, host.lost) {
        // Primaries may have failed over before this node could see it.
        (0, 0) if downtime.never_seen_up => "no primary is there now".to_owned(),
        (0, 0) => "no primary was affected".to_owned(),
        (1, 0) => format!("{its} primary failed over in {within}"),
        (replaced, 0) => format!("{its} {replaced} primaries failed over in {within}"),
        (0, 1) => format!("{its} primary has not failed over"),
        (0, lost) => format!("{its} {lost} primaries have not failed over"),
        (replaced, lost) => {
            let all = replaced + lost;
            format!("{replaced} of {all} primaries failed over in {within}")
        }
    }
}
