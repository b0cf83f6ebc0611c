//! What is known of instances that join or have left, and of those that they copy.

use cfgserver_model::text::count;
use cfgserver_model::{Joining, LinkState};
use cfgserver_state::HalfData;

use super::*;

impl Outsiders {
    pub(super) fn fresh(&self, address: Address, now: Instant) -> Option<&Result<InstanceInfo, AskError>> {
        let (seen, at) = self.seen.get(&address)?;
        (now.since(*at) <= SEEN_MS_MAX).then_some(seen)
    }

    /// Whether an instance can begin to copy a member, if that copy is not running yet.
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

    /// Hosts that are busy with copies. Copies that cannot begin keep no host: groups whose primaries died would wait for each
    /// other's hosts for ever.
    pub(super) fn busy_hosts(&self, state: &State, fleet: &dyn Observed) -> BusyHosts {
        let mut busy = BusyHosts::new();
        for (id, membership) in state.memberships() {
            let Some(group) = state.group(*id) else { continue };
            for (address, joining) in &membership.joining {
                let Some((Ok(facts), _)) = self.seen.get(address) else {
                    continue;
                };
                if let Newcomer::Copies { from, is_running } = judge(group, joining, facts)
                    && (is_running || self.can_begin((group, &fleet.sightings(*id)), *address, from))
                {
                    busy.entry(address.ip).or_insert(*id);
                    busy.entry(from.ip).or_insert(*id);
                }
            }
        }
        busy
    }

    /// The newcomers of a group that have its data, or half of it: while the group is held, copies in progress are stopped.
    pub(super) fn copying(&self, group: &Group, membership: &Membership) -> BTreeSet<Address> {
        let newcomers = membership.joining.iter().filter(|(address, joining)| {
            let Some((Ok(facts), _)) = self.seen.get(*address) else {
                return false;
            };
            let newcomer = judge(group, joining, facts);
            matches!(newcomer, Newcomer::Copies { .. } | Newcomer::Copied | Newcomer::InSync)
        });
        newcomers.map(|(address, _)| *address).collect()
    }
}

/// Whether an instance has just replied, so that what is seen of it holds now.
pub(super) fn is_here(seen: &BTreeMap<Address, Sighting>, address: Address, now: Instant) -> bool {
    seen.get(&address).is_some_and(|sighting| {
        let is_fresh = sighting.facts_at.is_some_and(|at| now.since(at) <= SEEN_MS_MAX);
        is_fresh && sighting.link == LinkState::Connected
    })
}

/// A copy of the group that was left alone may be the last one, if the primary has come back without its data meanwhile.
pub(super) fn has_more_than_primary(
    state: &State,
    of: Changing<'_>,
    joining: &Joining,
    address: Address,
    facts: &InstanceInfo,
) -> Option<String> {
    let (group, primary) = (of.group, of.group.primary);
    let known = of.seen.get(&primary).and_then(|sighting| sighting.facts.as_ref())?;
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
