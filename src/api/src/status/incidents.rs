//! Incidents: what makes a group's clients fail, or would after the next failover, although no instance counts as down. Each names its
//! cause and its remedy. The status of the fleet and that of the group show the same ones.

use std::collections::BTreeMap;

use cfgserver_failover::successors::{self, Difference, Harm};
use cfgserver_model::partition::RELEASE_ADVICE;
use cfgserver_model::replies::ConnectionRefusal;
use cfgserver_model::text::{format_duration, shell};
use cfgserver_model::{
    Address, DurationMs, Group, GroupMode, GroupName, Instant, Role, SetupFault, Sighting, Verdict, WriteRefusal,
    means_own_host,
};
use cfgserver_protocol::PausedPrimary;

use super::drains::is_downtime_expected;
use super::findings::finding;
use super::judge::{has_successor, without_primary};
use super::stuck_replicas::why_stuck;
use super::suspects::{PrimaryTrouble, Suspect};
use super::write_refusals::nearly_full;
use super::{Finding, Kind, StatusInput, credentials, declared, disputes};

/// A probe looks for Sentinels every ten seconds.
const SENTINELS_FOUND_MS: DurationMs = 15_000;

fn describe_pause(paused: &PausedPrimary, seen: &BTreeMap<Address, Sighting>, now: Instant) -> String {
    let PausedPrimary { primary, missing, since } = paused;
    let is_unpausable = |seen: &Sighting| {
        seen.refuses_pause || seen.last_info.as_ref().is_some_and(|info| !info.release.supports_write_pause())
    };
    let what = if seen.get(primary).is_some_and(is_unpausable) {
        format!("has a primary, {primary}, that does not accept CLIENT PAUSE WRITE, so only its address is withheld")
    } else {
        format!("has had the writes of its primary {primary} paused for {}", format_duration(now.since(*since)))
    };
    format!(
        "{what}: most nodes and the replica {missing} have fallen silent, and may have replaced it. {RELEASE_ADVICE}"
    )
}

pub(super) struct Incident<'a> {
    pub(super) kind: Kind,
    pub(super) group: &'a GroupName,
    /// The subject, unless that is the group.
    pub(super) instance: Option<Address>,
    text: String,
    /// Tells apart the causes that one kind has.
    topic: &'static str,
}

impl<'a> Incident<'a> {
    pub(super) fn of_group(
        sources: &StatusInput<'_>,
        group: &'a Group,
        seen: &BTreeMap<Address, Sighting>,
    ) -> Vec<Self> {
        let name = &group.name;
        let mut found = Vec::new();
        let mut add = |kind: Kind, instance: Option<Address>, text: String| {
            found.push(Self { kind, group: name, instance, text, topic: "" });
        };
        let setups = disputes::setups(sources, group);
        let faults = SetupFault::of_access(group, seen, &setups);
        for (address, fault) in &faults {
            let kind = match fault {
                SetupFault::Refuses(ConnectionRefusal::MaxClients) if refuses_clients(seen.get(address)) => continue,
                SetupFault::Refuses(_) => Kind::RefusesNodes,
                SetupFault::IgnoredPassword { .. } if credentials::are_new(sources, group) => continue,
                SetupFault::IgnoredPassword { .. } => Kind::PasswordIgnored,
                _ => Kind::CannotRejoin,
            };
            add(kind, Some(*address), format!("of {name} {}", fault.describe(name)));
        }
        for (kind, address, text) in credentials::of_instances(sources, group, seen, &setups) {
            add(kind, Some(address), text);
        }
        if let Some(paused) = sources.node.paused_primary(group) {
            add(Kind::PrimaryPaused, None, describe_pause(paused, seen, sources.now));
        }
        if let Some(text) = seen.get(&group.primary).and_then(nearly_full) {
            add(Kind::NearlyFull, None, text);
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
                add(Kind::PrimarySilent, None, text);
            }
            Some(trouble @ PrimaryTrouble::Loading) => {
                let other = failover().map(|command| format!(", or promote a replica: {command}"));
                let what = trouble.describe(group, seen, sources.now);
                let text = format!("{what}. Wait for it{}", other.unwrap_or_default());
                add(Kind::PrimaryLoading, None, text);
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
                add(Kind::WritesToReplica, Some(*address), text);
            }
            // Without a primary nothing is demoted, and the group's own finding has the remedy.
            let is_awaited = member.quarantine.is_none() && without_primary(group, seen).is_none();
            if is_awaited && has_restarted_as_master(sources, group, *address, sighting) {
                let text = format!(
                    "of {name} has started as a master, because config-rewrite is off. Wait until the leader has made it a replica again"
                );
                add(Kind::SecondMaster, Some(*address), text);
            }
            let is_explained = member.quarantine.is_some() || faults.iter().any(|(faulty, _)| faulty == address);
            if !is_explained && let Some(why) = why_stuck(sources, group, *address, seen, &setups) {
                add(Kind::ReplicaStuck, Some(*address), format!("of {name} {why}"));
            }
        }
        if let Some(text) = unknown_replica(sources, group, seen)
            && !has_successor(sources, group, seen)
        {
            add(Kind::UnknownReplica, None, text);
        }
        if let Some(text) = declared::missing_instances(sources.state, group) {
            add(Kind::MissingInstance, None, text);
        }
        if !group.config.outside.is_empty() {
            for address in group.members.keys().filter(|address| group.outside_address(**address).is_none()) {
                let is_needed = *address == group.primary || group.successors().any(|other| other == *address);
                let kind = if is_needed { Kind::NoOutsideAddress } else { Kind::SuccessorDiffers };
                let setting = format!("outside-addresses={address}=HOST:PORT");
                let text = format!(
                    "of {name} has no outside address, so clients outside cannot reach it: cfgserver group set {} {}",
                    shell::operand(name),
                    shell::word(&setting)
                );
                add(kind, Some(*address), text);
            }
        }
        if is_unmanaged(sources, group) {
            let text = format!(
                "is in mode observe, and no Sentinel monitors it, so nothing would fail it over: cfgserver group set {0} mode=manage. If that \
                 is intended: cfgserver group pause {0}",
                shell::operand(name)
            );
            add(Kind::Unmanaged, None, text);
        }
        for (address, error) in group.unsaved_members(&setups) {
            let fault = SetupFault::UnwritableConfigFile(error.to_owned());
            let text = format!(
                "of {name} {0}, and then save the role: cfgserver group add --check-rewrite {1} {address}. If another tool owns the file: \
                 cfgserver group set {1} config-rewrite=no",
                fault.describe(name),
                shell::operand(name)
            );
            add(Kind::UnsavedRole, Some(address), text);
        }
        for address in loopback_members(sources, group) {
            let remedy = loopback_remedy(sources, group, address);
            let text = format!(
                "of {name} is known by a loopback address, which means another instance on each host. {remedy}"
            );
            add(Kind::LoopbackAddress, Some(address), text);
        }
        let differences = successors::compare(sources.state, group, seen, &setups);
        found.extend(differences.into_iter().map(|difference| Self::of_difference(name, difference)));
        found
    }

    fn of_difference(group: &'a GroupName, difference: Difference) -> Self {
        let Difference { successor, topic, harm, text } = difference;
        let kind = match harm {
            Some(Harm::RefusesWrites) => Kind::WouldRefuseWrites,
            Some(Harm::FailsClients) => Kind::WouldRefuseClients,
            Some(Harm::LacksUsers) => Kind::MissingUsers,
            None => Kind::SuccessorDiffers,
        };
        // Programs expect the names of groups in a finding about users.
        let (instance, text) = if kind == Kind::MissingUsers {
            (None, format!("has a replica {successor} that {text}"))
        } else {
            (Some(successor), format!("of {group} {text}"))
        };
        Self { kind, group, instance, text, topic }
    }

    fn subject(&self) -> String {
        self.instance.map_or_else(|| self.group.to_string(), |address| address.to_string())
    }
}

/// A primary's address is corrected where the group came from: adding it by hand would lose the settings of its file.
fn loopback_remedy(sources: &StatusInput<'_>, group: &Group, member: Address) -> String {
    let name = shell::operand(&group.name);
    if member != group.primary {
        format!(
            "Give it a replicaof, or a replica-announce-ip, that all hosts reach, and then run: cfgserver group reset {name}"
        )
    } else if sources.state.applied(group.id).is_some() {
        format!("Run cfgserver group remove {name}, and then apply the fleet file with an address that all hosts reach")
    } else if group.config.mode == GroupMode::Observe {
        "Put an address that all hosts reach into the sentinel.conf, and then run: cfgserver import FILE --replace --apply".to_owned()
    } else {
        format!(
            "Run cfgserver group remove {name}, and then cfgserver group add {name} with an address that all hosts reach"
        )
    }
}

/// Returns the members with a loopback address, if the nodes are on several hosts.
fn loopback_members(sources: &StatusInput<'_>, group: &Group) -> impl Iterator<Item = Address> {
    let on_loopback = |address: &Address| means_own_host(address.ip) && sources.node.has_remote_peer();
    group.members.keys().copied().filter(on_loopback)
}

/// Whether a replica whose role is never saved is still a master. A tool that restarts the instances must wait for that to end.
fn has_restarted_as_master(sources: &StatusInput<'_>, group: &Group, address: Address, sighting: &Sighting) -> bool {
    if group.config.rewrites_config || group.failover.is_some() || is_downtime_expected(sources, address.ip) {
        return false;
    }
    sighting.last_info.as_ref().is_some_and(|info| info.role == Role::Primary)
}

/// Describes a replica that is no member because it announces a host name. That is a problem if the group needs it, and otherwise a note.
pub(super) fn unknown_replica(
    sources: &StatusInput<'_>,
    group: &Group,
    seen: &BTreeMap<Address, Sighting>,
) -> Option<String> {
    let listed = &seen.get(&group.primary)?.last_info.as_ref()?.named_replicas;
    let replica = listed.iter().find(|line| group.member_named(&line.host, line.port).is_none())?;
    let remedy = if sources.state.header().shared.resolve_hostnames {
        "make that name resolve on the nodes' hosts"
    } else {
        "allow host names: cfgserver call SENTINEL CONFIG SET resolve-hostnames yes"
    };
    Some(format!(
        "has a replica that announces the host name {}, and so is not monitored. Put an address into its replica-announce-ip and restart it, or {remedy}",
        replica.host
    ))
}

/// Whether the nodes only observe a group, and are sure that no Sentinel manages it.
fn is_unmanaged(sources: &StatusInput<'_>, group: &Group) -> bool {
    if group.config.mode != GroupMode::Observe || group.config.automatic.is_off(sources.times.wall) {
        return false;
    }
    // Only this node's own probe looks for Sentinels.
    let has_looked = sources.sightings.sighting(group.id, group.primary).is_some_and(|own| {
        let since = own.watched_since.max(own.continuity.ready_at).max(own.role_since);
        own.verdict == Verdict::Up && own.shows_sentinels && sources.now.since(since) >= SENTINELS_FOUND_MS
    });
    has_looked && !sources.sightings.had_foreign_sentinel(group.id, sources.now)
}

/// Whether a primary is reported as refusing writes because of `maxclients`.
fn refuses_clients(sighting: Option<&Sighting>) -> bool {
    let is_full = |refusal: &WriteRefusal| matches!(refusal, WriteRefusal::Connections { .. });
    sighting.is_some_and(|sighting| sighting.verdict == Verdict::Up && sighting.write_refusals.iter().any(is_full))
}

/// Builds one finding for these incidents, which are of one kind. Of several, it explains the first of each topic.
pub(super) fn summarize(incidents: &[&Incident<'_>]) -> Option<Finding> {
    let first = incidents.first()?;
    let mut subjects = Vec::from_iter(incidents.iter().map(|incident| incident.subject()));
    subjects.dedup();
    let mut examples = BTreeMap::new();
    for incident in incidents {
        examples.entry(incident.topic).or_insert(incident);
    }
    let text = if subjects.len() == 1 && examples.len() == 1 {
        first.text.clone()
    } else {
        let colon = if first.instance.is_some() { "" } else { ":" };
        let each: Vec<String> = examples.values().map(|one| format!("{}{colon} {}", one.subject(), one.text)).collect();
        format!("{}. For example, {}", first.kind.verb(subjects.len()), each.join(". And "))
    };
    finding(first.kind.clone(), subjects.iter(), text)
}
