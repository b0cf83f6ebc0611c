//! Queries on the observed state of joining and former instances, and of their replication sources.

use cfgserver_model::text::count;
use cfgserver_model::{JoiningInstance, LinkState};
use cfgserver_state::HalfData;

use super::*;

impl NonMemberTracker {
    /// Returns an instance's last visit result, unless it is stale.
    pub(super) fn fresh(&self, address: Address, now: Instant) -> Option<&Result<InstanceInfo, QueryError>> {
        let (seen, at) = self.seen.get(&address)?;
        (now.since(*at) <= SEEN_MS_MAX).then_some(seen)
    }

    /// Whether a full resync that has not started yet still can: its source is in sync, and it has
    /// not been waiting for too long.
    pub(super) fn can_begin(
        &self,
        (group, seen): (&Group, &BTreeMap<Address, Sighting>),
        address: Address,
        from: Address,
    ) -> bool {
        let copy = self.copies.get(&address).copied().unwrap_or_default();
        let last = self.seen.get(&address).map(|(_, at)| *at);
        let tries_for = copy.begins.zip(last).map_or(0, |(since, last)| last.since(since));
        out_of_sync(group, seen, from).is_none() && tries_for < BEGIN_MS_MAX
    }

    /// Returns the hosts that are busy with full resyncs. Resyncs that cannot start do not count:
    /// groups whose primaries died would otherwise deadlock on each other's hosts.
    pub(super) fn busy_hosts(&self, state: &State, fleet: &dyn FleetObservations) -> BusyHosts {
        let mut busy = BusyHosts::new();
        for (id, membership) in state.memberships() {
            let Some(group) = state.group(*id) else { continue };
            for (address, joining) in &membership.joining {
                let Some((Ok(facts), _)) = self.seen.get(address) else {
                    continue;
                };
                if let JoinProgress::Syncing { from, is_running } = join_progress(group, joining, facts)
                    && (is_running || self.can_begin((group, &fleet.sightings(*id)), *address, from))
                {
                    busy.entry(address.ip).or_insert(*id);
                    busy.entry(from.ip).or_insert(*id);
                }
            }
        }
        busy
    }

    /// Returns a group's joining instances that have all or part of its data. Running resyncs are
    /// stopped while the group is paused.
    pub(super) fn copying(&self, group: &Group, membership: &Membership) -> BTreeSet<Address> {
        let newcomers = membership.joining.iter().filter(|(address, joining)| {
            let Some((Ok(facts), _)) = self.seen.get(*address) else {
                return false;
            };
            let newcomer = join_progress(group, joining, facts);
            matches!(
                newcomer,
                JoinProgress::Syncing { .. } | JoinProgress::SyncedFromReplica | JoinProgress::InSync
            )
        });
        newcomers.map(|(address, _)| *address).collect()
    }
}

/// Whether an instance is connected and has just replied to INFO, so that its sighting is current.
pub(super) fn has_fresh_sighting(seen: &BTreeMap<Address, Sighting>, address: Address, now: Instant) -> bool {
    seen.get(&address).is_some_and(|sighting| {
        let is_fresh = sighting.last_info_at.is_some_and(|at| now.since(at) <= SEEN_MS_MAX);
        is_fresh && sighting.link == LinkState::Connected
    })
}

/// Returns a blocker if a joining instance with an earlier copy of the group's data may hold the
/// last one, because the primary has since restarted without its data.
pub(super) fn has_more_than_primary(
    state: &State,
    of: MembershipView<'_>,
    joining: &JoiningInstance,
    address: Address,
    facts: &InstanceInfo,
) -> Option<String> {
    let (group, primary) = (of.group, of.group.primary);
    let known = of.seen.get(&primary).and_then(|sighting| sighting.last_info.as_ref())?;
    let is_former = state.former_primary(group) == Some(address);
    let has_more = match state.half_data(group).filter(|_| is_former) {
        Some(data) => data == HalfData::Lost && facts.keys > 0,
        // Without a record of its history only the number of keys is left.
        None => facts.keys / 2 > known.keys,
    };
    let has_more = has_more && joining.copies && !joining.may_discard;
    has_more.then(|| {
        let (name, keys, left) = (&group.name, count(facts.keys, "key"), known.keys);
        let back = match is_former {
            true => format!("SENTINEL FAILOVER {name} ALLOW-OLD-DATA TO {address} goes back to them, "),
            false => String::new(),
        };
        format!(
            "{address} holds {keys}, and the primary {primary} {left}: was it restarted without its data? {back}CFG REPLICA ADD {name} \
             {address} DISCARD-DATA gives up what {address} holds"
        )
    })
}
