//! Compares each possible successor with the primary, over one table of what clients and replication depend on. `status` and `group add`
//! show the result; no failover depends on it.
//!
//! A difference is a problem if the clients that the primary serves today would fail after a failover. Any other is a note.

use std::collections::BTreeMap;

use cfgserver_model::text::{count, data_size};
use cfgserver_model::{Address, Group, InstanceInfo, InstanceSetup, InstanceSetups, RightsDifference, Sighting};

use crate::planner::{FleetLookup, PRIORITY_DEFAULT, PromotionRisk, is_full, promotion_risk};

/// What clients would suffer after a failover.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Harm {
    RefusesWrites,
    FailsClients,
    LacksUsers,
}

/// One way in which a successor would serve worse than the primary.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Difference {
    pub successor: Address,
    /// The row of the table.
    pub topic: &'static str,
    /// `None` makes it a note.
    pub harm: Option<Harm>,
    /// The difference and its remedy, with the successor as the subject of the sentence.
    pub text: String,
}

type Row = fn(&Pair<'_>) -> Option<Difference>;

/// Everything that is compared. The manual's page on monitoring has the same table.
const ROWS: [(&str, Row); 11] = [
    ("maxmemory", memory_and_disk),
    ("maxmemory-policy", eviction_policy),
    ("maxclients", max_clients),
    ("databases", databases),
    ("modules", modules),
    ("TLS", tls),
    ("min-replicas-to-write", min_replicas),
    ("passwords", passwords),
    ("keys", keys),
    ("channels", channels),
    ("rights", other_rights),
];

/// Returns the differences of all successors. What is unknown of either side is not compared.
pub fn compare(
    fleet: &dyn FleetLookup,
    group: &Group,
    seen: &BTreeMap<Address, Sighting>,
    setups: &InstanceSetups,
) -> Vec<Difference> {
    let unknown = InstanceSetup::default();
    let side = |address: Address| {
        Some(Side {
            info: seen.get(&address)?.last_info.as_deref()?,
            setup: setups.get(&address).map_or(&unknown, |setup| setup),
        })
    };
    let mut found = Vec::new();
    for address in group.successors() {
        if let (Some(primary), Some(next)) = (side(group.primary), side(address)) {
            for (topic, row) in ROWS {
                found.extend(row(&Pair { fleet, group, seen, setups, address, topic, primary, next }));
            }
        }
    }
    found
}

#[derive(Clone, Copy)]
struct Side<'a> {
    info: &'a InstanceInfo,
    setup: &'a InstanceSetup,
}

struct Pair<'a> {
    fleet: &'a dyn FleetLookup,
    group: &'a Group,
    seen: &'a BTreeMap<Address, Sighting>,
    setups: &'a InstanceSetups,
    address: Address,
    topic: &'static str,
    primary: Side<'a>,
    next: Side<'a>,
}

impl Pair<'_> {
    fn note(&self, text: String) -> Difference {
        Difference { successor: self.address, topic: self.topic, harm: None, text }
    }

    fn problem(&self, harm: Harm, text: String) -> Difference {
        Difference { harm: Some(harm), ..self.note(text) }
    }

    fn is_remote(&self, address: Address) -> bool {
        self.fleet.are_apart(self.group.primary, address)
    }

    /// Releases differ in their bundled modules, and in how they list the same rights.
    fn is_of_one_series(&self) -> bool {
        self.next.info.release.is_of_series(&self.primary.info.release)
    }

    /// Members with equal setups share one, which spares most groups the comparison of their users.
    fn has_one_setup(&self) -> bool {
        std::ptr::eq(self.next.setup, self.primary.setup)
    }

    /// Names the users whose rights differ from the primary's in this way, if there are any.
    fn users_with(&self, wanted: RightsDifference) -> Option<String> {
        if self.has_one_setup() {
            return None;
        }
        let differences = self.next.setup.users.as_ref()?.rights_differences(self.primary.setup.users.as_ref()?);
        let users: Vec<String> =
            differences.filter(|(_, difference)| *difference == wanted).map(|(name, _)| name.to_owned()).collect();
        (!users.is_empty()).then(|| some_of(&users))
    }
}

fn can_evict(info: &InstanceInfo) -> bool {
    let has_lasting_keys = info.volatile_keys < info.keys / 2;
    info.memory.evicts && !(info.capacity.evicts_only_volatile && has_lasting_keys)
}

fn memory_and_disk(pair: &Pair<'_>) -> Option<Difference> {
    let refusal = |replica: &InstanceInfo| match promotion_risk(replica, Some(pair.primary.info)) {
        Some(PromotionRisk::Memory { .. }) if can_evict(replica) && pair.primary.info.memory.evicts => None,
        risk => risk.filter(|risk| risk.is_certain() && replica.is_streaming()),
    };
    let Some(risk) = refusal(pair.next.info) else {
        let own = pair.next.info.memory.limit;
        let primary = pair.primary.info.memory.limit;
        let is_lower = own > 0 && (primary == 0 || own < primary);
        return is_lower
            .then(|| pair.note(format!("has a maxmemory of {}, which is less than the primary has", data_size(own))));
    };
    let text = match risk {
        PromotionRisk::Memory { .. } if can_evict(pair.next.info) => {
            format!(
                "{risk}, so it would evict keys after a failover, which the primary never does. Raise its maxmemory"
            )
        }
        PromotionRisk::Memory { .. } => {
            format!("{risk}, so it would refuse writes after a failover. Raise its maxmemory")
        }
        _ => risk.to_string(),
    };
    // Among replicas of one priority, a failover prefers one without such a risk, but does not leave the region for that.
    let priority = |address: &Address| {
        pair.group.members.get(address).and_then(|member| member.priority).unwrap_or(PRIORITY_DEFAULT)
    };
    let mut all = pair
        .group
        .successors()
        .filter(|address| priority(address) <= priority(&pair.address))
        .filter(|address| pair.is_remote(pair.address) || !pair.is_remote(*address))
        .filter_map(|address| pair.seen.get(&address)?.last_info.as_deref());
    if all.any(|other| other.is_streaming() && refusal(other).is_none()) {
        return Some(pair.note(text));
    }
    let evicts = matches!(risk, PromotionRisk::Memory { .. }) && can_evict(pair.next.info);
    Some(pair.problem(if evicts { Harm::FailsClients } else { Harm::RefusesWrites }, text))
}

fn eviction_policy(pair: &Pair<'_>) -> Option<Difference> {
    let evicted = |info: &InstanceInfo| match (info.memory.evicts, info.capacity.evicts_only_volatile) {
        (false, _) => "no keys",
        (true, true) => "only keys with a TTL",
        (true, false) => "any key",
    };
    let next = pair.next.info;
    let primary = pair.primary.info;
    if next.memory.limit == 0 || evicted(next) == evicted(primary) {
        return None;
    }
    let text =
        format!("has a maxmemory-policy that evicts {}, and the primary's evicts {}", evicted(next), evicted(primary));
    let needs_eviction = primary.memory.evicts && (is_full(primary.memory) || primary.evicted_keys > 0);
    if needs_eviction && !can_evict(next) {
        let text =
            format!("{text}, so it would refuse writes (OOM) after a failover. Give it the primary's maxmemory-policy");
        return Some(pair.problem(Harm::RefusesWrites, text));
    }
    Some(pair.note(text))
}

fn max_clients(pair: &Pair<'_>) -> Option<Difference> {
    let own = pair.next.info.capacity.clients_max;
    let primary = pair.primary.info;
    if own == 0 || own >= primary.capacity.clients_max {
        return None;
    }
    if primary.clients < own {
        return Some(pair.note(format!("has maxclients {own}, and the primary {}", primary.capacity.clients_max)));
    }
    let text = format!(
        "has maxclients {own}, so after a failover it would refuse some of the primary's {}. Raise its maxclients",
        count(primary.clients, "client")
    );
    Some(pair.problem(Harm::FailsClients, text))
}

fn databases(pair: &Pair<'_>) -> Option<Difference> {
    let own = pair.next.setup.databases?;
    let primary = pair.primary.setup.databases?;
    if own >= primary {
        return None;
    }
    let used = pair.primary.info.capacity.last_database;
    if used < own {
        return Some(pair.note(format!("has databases {own}, and the primary {primary}")));
    }
    let text = format!(
        "has databases {own}, but the primary has keys in database {used}. Set \"databases {primary}\" and restart it"
    );
    Some(pair.problem(Harm::FailsClients, text))
}

fn modules(pair: &Pair<'_>) -> Option<Difference> {
    let own = &pair.next.info.capacity.modules;
    let wanted = &pair.primary.info.capacity.modules;
    let missing: Vec<&str> = wanted.iter().filter(|name| !own.contains(name)).map(String::as_str).collect();
    if missing.is_empty() {
        return None;
    }
    let text = format!("lacks modules of the primary ({})", missing.join(", "));
    if !pair.is_of_one_series() {
        return Some(pair.note(text));
    }
    let text = format!(
        "{text}, so their commands would fail after a failover. Add loadmodule to its redis.conf, and restart it"
    );
    Some(pair.problem(Harm::FailsClients, text))
}

fn tls(pair: &Pair<'_>) -> Option<Difference> {
    let next = pair.next.setup;
    let primary = pair.primary.setup;
    let text = if primary.has_tls_port? && !next.has_tls_port? {
        "has no tls-port, so it would refuse the primary's TLS clients after a failover. Give all instances one, or none"
    } else if primary.replicates_by_tls? != next.replicates_by_tls? {
        "differs from the primary in tls-replication, so the primary could not replicate from it after a failover. Set the same value on both"
    } else if primary.has_tls_port? && next.demands_certificates? && !primary.demands_certificates? {
        "has tls-auth-clients yes, unlike the primary, so it would refuse clients without a certificate after a failover. Set the same \
         value on both"
    } else {
        return None;
    };
    Some(pair.problem(Harm::FailsClients, text.to_owned()))
}

fn min_replicas(pair: &Pair<'_>) -> Option<Difference> {
    if !pair.next.info.needs_replicas || pair.group.manages_minimum() {
        return None;
    }
    // INFO shows only that there is a minimum.
    let needed = pair.next.setup.min_replicas.unwrap_or(1).max(1);
    // A replica behind a bridge in another region confirms nothing to the primary.
    let is_direct = |address: Address| {
        !pair.fleet.are_apart(pair.address, address)
            || pair.group.bridge_for(address, |address| pair.fleet.region(address)).is_none()
    };
    let others =
        pair.group.replicas().filter(|(address, member)| **address != pair.address && member.quarantine.is_none());
    let left = others.filter(|(address, _)| is_direct(**address)).count() as u64;
    if needed <= left {
        return None;
    }
    let text = format!(
        "has min-replicas-to-write {needed}, but a failover would leave it {}, so it would refuse writes (NOREPLICAS) until the former \
         primary is back. Add a replica, lower that setting, or let the nodes manage it with confirming-replicas",
        count(left, "replica")
    );
    Some(pair.problem(Harm::RefusesWrites, text))
}

fn passwords(pair: &Pair<'_>) -> Option<Difference> {
    if pair.has_one_setup() {
        return None;
    }
    if let Some(users) = InstanceSetup::locked_out_users(pair.group, pair.setups).get(&pair.address) {
        let text = format!(
            "lacks users of the primary, or has other passwords for them, so their clients could not log in after a failover: {}. Redis \
             replicates neither users nor requirepass: set them on every instance",
            some_of(users)
        );
        return Some(pair.problem(Harm::LacksUsers, text));
    }
    let own = pair.next.setup.users.as_ref()?;
    let users: Vec<String> = own.missing_from(pair.primary.setup.users.as_ref()?).map(str::to_owned).collect();
    if users.is_empty() {
        return None;
    }
    Some(pair.note(format!(
        "has its own password for {}, so clients that follow the primary cannot use that login",
        some_of(&users)
    )))
}

fn keys(pair: &Pair<'_>) -> Option<Difference> {
    let users = pair.users_with(RightsDifference::LacksKeys)?;
    let text = format!(
        "gives fewer rights than the primary to {users}, so keys would be denied after a failover. Compare ACL LIST on both, and run the \
         same ACL SETUSER on every instance"
    );
    Some(pair.problem(Harm::LacksUsers, text))
}

fn channels(pair: &Pair<'_>) -> Option<Difference> {
    let users = pair.users_with(RightsDifference::LacksChannels)?;
    let text = format!(
        "gives fewer rights than the primary to {users}, so channels would be denied after a failover. Compare ACL LIST on both, and run \
         the same ACL SETUSER on every instance. Since Redis 7, a user has only the channels that its rules name, or all with allchannels"
    );
    Some(pair.problem(Harm::LacksUsers, text))
}

fn other_rights(pair: &Pair<'_>) -> Option<Difference> {
    let users = pair.users_with(RightsDifference::Other)?;
    let mut text = format!("has rules for {users} that differ from the primary's. Compare ACL LIST on both");
    if !pair.is_of_one_series() {
        text.push_str(": their releases may only list the same rights in different ways");
    }
    Some(pair.note(text))
}

fn some_of(names: &[String]) -> String {
    const NAMED_MAX: usize = 3;
    match names.split_at_checked(NAMED_MAX) {
        Some((named, rest)) if !rest.is_empty() => format!("{} and {} more", named.join(", "), rest.len()),
        _ => names.join(", "),
    }
}

#[cfg(test)]
mod tests;
