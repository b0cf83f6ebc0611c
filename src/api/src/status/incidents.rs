//! Incidents: what makes a group's clients fail, or would after the next failover, although no instance counts as down. Each names its
//! cause and its remedy. The status of the fleet and that of the group show the same ones.

use std::collections::BTreeMap;

use cfgserver_failover::planner::{PromotionRisk, promotion_risk};
use cfgserver_model::replies::ConnectionRefusal;
use cfgserver_model::text::{count_with_verb, format_duration, shell};
use cfgserver_model::{
    Address, Group, GroupMode, GroupName, InstanceInfo, SetupFault, Sighting, Verdict, WriteRefusal, means_own_host,
};
use cfgserver_state::sentinel::missing_users;

use super::findings::finding;
use super::judge::has_successor;
use super::stuck_replicas::why_stuck;
use super::suspects::{PrimaryTrouble, Suspect};
use super::{Finding, StatusInput};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum IncidentKind {
    RefusesNodes,
    PrimarySilent,
    PrimaryLoading,
    WritesToReplica,
    IgnoredPassword,
    CannotRejoin,
    ReplicaStuck,
    MissingUsers,
    WouldRefuseWrites,
    UnsavedRole,
    LoopbackAddress,
}

impl IncidentKind {
    /// Returns the `kind` of the finding, and its verbs for one subject and for several.
    fn words(self) -> (&'static str, [&'static str; 2]) {
        match self {
            Self::RefusesNodes => ("refuses-nodes", ["refuses the nodes", "refuse the nodes"]),
            Self::PrimarySilent => (
                "primary-silent",
                ["has a primary that does not reply", "have primaries that do not reply"],
            ),
            Self::PrimaryLoading => (
                "primary-loading",
                ["has a primary that is loading", "have primaries that are loading"],
            ),
            Self::WritesToReplica => (
                "writes-to-replica",
                ["is a replica that receives writes", "are replicas that receive writes"],
            ),
            Self::IgnoredPassword => (
                "password-ignored",
                ["ignores its requirepass", "ignore their requirepass"],
            ),
            Self::CannotRejoin => (
                "cannot-rejoin",
                ["lacks the right masterauth", "lack the right masterauth"],
            ),
            Self::ReplicaStuck => ("replica-stuck", ["cannot sync", "cannot sync"]),
            Self::WouldRefuseWrites => (
                "would-refuse-writes",
                [
                    "would refuse writes after a failover",
                    "would refuse writes after a failover",
                ],
            ),
            Self::UnsavedRole => (
                "unsaved-role",
                ["could not save its role", "could not save their roles"],
            ),
            Self::LoopbackAddress => (
                "loopback-address",
                ["is known by a loopback address", "are known by loopback addresses"],
            ),
            Self::MissingUsers => (
                "missing-users",
                [
                    "has a replica that lacks users or rights",
                    "have replicas that lack users or rights",
                ],
            ),
        }
    }
}

pub(super) struct Incident<'a> {
    pub(super) kind: IncidentKind,
    pub(super) group: &'a GroupName,
    /// The subject, unless that is the group.
    pub(super) instance: Option<Address>,
    text: String,
}

impl<'a> Incident<'a> {
    pub(super) fn of_group(
        sources: &StatusInput<'_>,
        group: &'a Group,
        seen: &BTreeMap<Address, Sighting>,
    ) -> Vec<Self> {
        let name = &group.name;
        let mut found = Vec::new();
        let mut add = |kind: IncidentKind, instance: Option<Address>, text: String| {
            found.push(Self {
                kind,
                group: name,
                instance,
                text,
            });
        };
        let setups = sources.sightings.setups(group);
        let faults = SetupFault::of_access(group, seen, &setups);
        for (address, fault) in &faults {
            let kind = match fault {
                SetupFault::Refuses(ConnectionRefusal::MaxClients) if refuses_clients(seen.get(address)) => continue,
                SetupFault::Refuses(_) => IncidentKind::RefusesNodes,
                SetupFault::IgnoredPassword { .. } => IncidentKind::IgnoredPassword,
                _ => IncidentKind::CannotRejoin,
            };
            add(kind, Some(*address), format!("of {name} {}", fault.describe(name)));
        }
        let failover = || {
            let is_managed = group.config.mode == GroupMode::Manage;
            let is_possible = is_managed && has_successor(sources, group, seen);
            is_possible.then(|| format!("cfgserver failover {}", shell::operand(name)))
        };
        match PrimaryTrouble::of(sources, group, seen) {
            Some(trouble @ PrimaryTrouble::Silent { .. }) => {
                let next = Suspect::of_group(sources, group, seen).map(|suspect| suspect.outlook(sources.now));
                let remedy = failover().map_or_else(
                    || "Start the primary, or see its log and its host".to_owned(),
                    |command| format!("To fail over now: {command}"),
                );
                let what = trouble.describe(group, seen, sources.now);
                let text = format!("{what}; {}. {remedy}", next.unwrap_or_default());
                add(IncidentKind::PrimarySilent, None, text);
            }
            Some(trouble @ PrimaryTrouble::Loading) => {
                let other = failover().map(|command| format!(", or promote a replica: {command}"));
                let what = trouble.describe(group, seen, sources.now);
                let text = format!("{what}. Wait for it{}", other.unwrap_or_default());
                add(IncidentKind::PrimaryLoading, None, text);
            }
            None => {}
        }
        for (address, member) in group.replicas() {
            let Some(sighting) = seen.get(address).filter(|sighting| sighting.verdict == Verdict::Up) else {
                continue;
            };
            if let Some(since) = sighting.trend.misdirected_since() {
                let text = format!(
                    "of {name} is a replica, and has rejected writes (READONLY) for {}: a client or proxy does not use the primary {}. \
                     CLIENT LIST there shows it; restart it, or correct its address",
                    format_duration(sources.now.since(since)),
                    group.primary
                );
                add(IncidentKind::WritesToReplica, Some(*address), text);
            }
            let is_explained = member.quarantine.is_some() || faults.iter().any(|(faulty, _)| faulty == address);
            if !is_explained && let Some(why) = why_stuck(sources, group, *address, seen, &setups) {
                add(IncidentKind::ReplicaStuck, Some(*address), format!("of {name} {why}"));
            }
        }
        for (address, risk) in risky_successors(group, seen) {
            let remedy = match risk {
                PromotionRisk::Memory { .. } => ", so it would refuse writes after a failover. Raise its maxmemory",
                _ => "",
            };
            add(
                IncidentKind::WouldRefuseWrites,
                Some(address),
                format!("of {name} {risk}{remedy}"),
            );
        }
        for (address, fault) in SetupFault::of_rights(group, seen, &setups) {
            add(
                IncidentKind::MissingUsers,
                None,
                format!("has a replica {address} that {}", fault.describe(name)),
            );
        }
        for why in missing_users(group, sources.sightings) {
            let text = format!("{why}. Redis replicates neither users nor requirepass: set them on every instance");
            add(IncidentKind::MissingUsers, None, text);
        }
        for (address, error) in group.unsaved_members() {
            let fault = SetupFault::UnwritableConfigFile(error.to_owned());
            let text = format!(
                "of {name} {0}, and then save the role: cfgserver group add --check-rewrite {1} {address}. If another tool owns the file: \
                 cfgserver group set {1} config-rewrite=no",
                fault.describe(name),
                shell::operand(name)
            );
            add(IncidentKind::UnsavedRole, Some(address), text);
        }
        for address in loopback_members(sources, group) {
            let remedy = if address == group.primary {
                format!(
                    "Run cfgserver group remove {0}, and then cfgserver group add {0} with an address that all hosts reach",
                    shell::operand(name)
                )
            } else {
                format!(
                    "Give it a replicaof, or a replica-announce-ip, that all hosts reach, and then send SENTINEL RESET {}",
                    shell::word(name)
                )
            };
            let text = format!(
                "of {name} is known by a loopback address, which means another instance on each host. {remedy}"
            );
            add(IncidentKind::LoopbackAddress, Some(address), text);
        }
        found
    }

    fn subject(&self) -> String {
        self.instance
            .map_or_else(|| self.group.to_string(), |address| address.to_string())
    }
}

/// Returns the members with a loopback address, if the nodes are on several hosts.
fn loopback_members(sources: &StatusInput<'_>, group: &Group) -> impl Iterator<Item = Address> {
    let on_loopback = |address: &Address| means_own_host(address.ip) && sources.node.has_remote_peer();
    group.members.keys().copied().filter(on_loopback)
}

/// Returns the replicas that may be promoted, if all of them would refuse writes afterwards. A failover prefers one that would not.
fn risky_successors(group: &Group, seen: &BTreeMap<Address, Sighting>) -> Vec<(Address, PromotionRisk)> {
    let info = |address: &Address| seen.get(address)?.last_info.as_deref();
    let successors = group.replicas().filter(|(address, member)| {
        let is_streaming = info(address).is_some_and(InstanceInfo::is_streaming);
        is_streaming && member.priority != Some(0) && member.quarantine.is_none() && !member.joining
    });
    let risk = |address: &Address| {
        let (replica, primary) = (info(address)?, info(&group.primary)?);
        let risk = promotion_risk(replica, Some(primary)).filter(|risk| risk.is_certain())?;
        let evicts = matches!(risk, PromotionRisk::Memory { .. }) && replica.memory.evicts;
        (!evicts).then_some((*address, risk))
    };
    Option::from_iter(successors.map(|(address, _)| risk(address))).unwrap_or_default()
}

/// Whether a primary is reported as refusing writes because of `maxclients`.
fn refuses_clients(sighting: Option<&Sighting>) -> bool {
    let is_full = |refusal: &WriteRefusal| matches!(refusal, WriteRefusal::Connections { .. });
    sighting.is_some_and(|sighting| sighting.verdict == Verdict::Up && sighting.write_refusals.iter().any(is_full))
}

/// Builds one finding for these incidents, which are of one kind. Of several, it explains the first.
pub(super) fn summarize(incidents: &[&Incident<'_>]) -> Option<Finding> {
    let first = incidents.first()?;
    let (kind, verbs) = first.kind.words();
    let noun = if first.instance.is_some() { "instance" } else { "group" };
    let mut subjects = Vec::from_iter(incidents.iter().map(|incident| incident.subject()));
    subjects.dedup();
    let text = match subjects.as_slice() {
        [_] => first.text.clone(),
        _ if first.instance.is_some() => format!("{}. For example, {} {}", verbs[1], first.subject(), first.text),
        _ => format!("{}. For example, {}: {}", verbs[1], first.subject(), first.text),
    };
    let brief = |number| count_with_verb(number, noun, verbs);
    finding(kind, noun, subjects.iter(), text, brief)
}
