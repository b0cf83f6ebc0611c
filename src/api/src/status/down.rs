//! What is known of an instance that counts as down, and what to do about it.

use std::collections::BTreeMap;

use cfgserver_model::text::shell;
use cfgserver_model::{Address, DurationMs, Group, InstanceInfo, LinkState, Role, Sighting, Verdict};

use super::findings::finding;
use super::{Downtime, Finding, Kind, StatusInput};

/// A source that still has fresh acknowledgements this long after an instance's last reply has heard from it since.
const STILL_LISTED_MS: DurationMs = 5_000;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum DownCause {
    /// The instance replies to `PING` with this error code.
    Replies(String),
    /// The recorded primary replies, as a replica.
    WrongRole,
    /// The instance replicates, so it runs.
    ListedOnline,
    NoSignOfLife,
}

impl DownCause {
    pub(super) fn of(group: &Group, address: Address, seen: &BTreeMap<Address, Sighting>) -> Self {
        let Some(sighting) = seen.get(&address) else {
            return Self::NoSignOfLife;
        };
        let code = sighting.last_error().split(' ').next().unwrap_or_default();
        if code.len() > 1 && code != "TLS" && code.bytes().all(|byte| byte.is_ascii_uppercase()) {
            return Self::Replies(code.to_owned());
        }
        let is_replica = sighting.last_info.as_ref().is_some_and(|info| info.role == Role::Replica);
        let still_replies = sighting.link == LinkState::Connected
            && matches!(sighting.verdict, Verdict::Down { since } if sighting.ok_reply_at >= since);
        if address == group.primary && is_replica && still_replies {
            return Self::WrongRole;
        }
        let lists_it = |source: &Sighting| {
            let is_fresh = source.verdict == Verdict::Up
                && source.last_info_at >= Some(sighting.ok_reply_at.plus(STILL_LISTED_MS));
            is_fresh && source.last_info.as_ref().is_some_and(|info| acknowledges(group, address, info))
        };
        if seen.values().any(lists_it) { Self::ListedOnline } else { Self::NoSignOfLife }
    }
}

/// Whether a source's INFO shows recent acknowledgements of a replica.
fn acknowledges(group: &Group, replica: Address, source: &InstanceInfo) -> bool {
    let host_name = group.hosts.get(&replica).map(|name| name.as_str());
    source.acking_replicas.all > 0 && source.unacknowledged_ms(replica, host_name) == Some(0)
}

pub(super) struct DownInstance<'a> {
    pub(super) address: Address,
    group: &'a Group,
    downtime: Downtime,
    cause: DownCause,
}

impl<'a> DownInstance<'a> {
    pub(super) fn of(
        sources: &StatusInput<'_>,
        group: &'a Group,
        address: Address,
        seen: &BTreeMap<Address, Sighting>,
    ) -> Option<Self> {
        let sighting = seen.get(&address)?;
        let downtime = Downtime::of(sighting, sources.now)?;
        // An instance in protected mode counts as down, and is reported for that cause.
        if sighting.refusal().is_some() {
            return None;
        }
        Some(Self { address, group, downtime, cause: DownCause::of(group, address, seen) })
    }

    fn describe(&self) -> String {
        let Self { address, group, .. } = self;
        let is_primary = *address == group.primary;
        let role = if is_primary { "primary" } else { "replica" };
        let remove = format!("cfgserver replica remove {} {}", shell::operand(&group.name), shell::word(address));
        let remove = if group.members.len() > 2 { remove } else { format!("add another replica, then {remove}") };
        let rest = match &self.cause {
            DownCause::Replies(code) if code == "MISCONF" => {
                ", replies MISCONF because it cannot save. Free disk space, or make its dir writable, then send it BGSAVE".to_owned()
            }
            DownCause::Replies(code) => format!(", replies {code}. See its log"),
            DownCause::WrongRole => format!(
                ", but it runs as a replica. If no failover follows, promote a member: cfgserver failover {}. If you have added the group by \
                 a replica's address, remove it and add it by the primary's",
                shell::operand(&group.name)
            ),
            DownCause::ListedOnline => format!(
                ", but its primary lists it as online. Check its bind, the firewall, and replica-announce-ip and -port. If it is a sync tool, \
                 or is not meant to be reached: {remove}"
            ),
            DownCause::NoSignOfLife if is_primary => ". Start it".to_owned(),
            DownCause::NoSignOfLife => format!(". Start it, or if it is gone for good: {remove}"),
        };
        format!("down for {}: {role} of {}{rest}", self.downtime, group.name)
    }
}

/// Builds one finding for these instances, with an example of each cause.
pub(super) fn summarize(down: &[&DownInstance<'_>]) -> Option<Finding> {
    let mut examples = BTreeMap::new();
    for one in down {
        examples.entry(&one.cause).or_insert(one);
    }
    let text = if let [one] = down {
        one.describe()
    } else {
        let each: Vec<String> = examples.values().map(|one| format!("{} is {}", one.address, one.describe())).collect();
        format!("are down. For example, {}", each.join(". And "))
    };
    finding(Kind::InstanceDown, down.iter().map(|one| one.address), text)
}
