//! Points replicas in a remote region at that region's keeper, whose on-disk backlog still has the
//! writes they missed long after the primary's backlog has dropped them.

use std::collections::BTreeMap;

use cfgserver_model::{Address, DurationMs, InstanceInfo, Instant};

use crate::planner::facts::topology::DesiredSource;
use crate::planner::input::PlannerInput;
use crate::planner::steps::plan_builder::PlanBuilder;
use crate::planner::steps::sources::{may_sync_from_primary, order_replicaof};

/// How long a replica may be disconnected from its keeper. After a partition it can resume there,
/// while the primary's backlog may be exhausted.
pub(crate) const UNLINKED_MS: DurationMs = 15_000;
/// How long a replica stays on the primary after it failed to connect to its keeper. A firewall may
/// be in the way, and each attempt can cost a full resync.
const REFUSED_MS: DurationMs = 3_600_000;
/// Backoff before an order is repeated; an order takes effect within this time.
const RETRY_MS: DurationMs = 5_000;

/// Returns the replicas that have been disconnected from a healthy keeper for too long. `since`
/// holds when each lost its link.
pub(crate) fn refused(
    input: &PlannerInput<'_>,
    since: &BTreeMap<Address, Instant>,
    now: Instant,
) -> impl Iterator<Item = Address> {
    let is_refused = move |(address, since): &(&Address, &Instant)| {
        let info = input.sightings.get(address).and_then(|seen| seen.last_info.as_ref());
        now.since(**since) >= UNLINKED_MS && info.is_some_and(|info| input.group.replicates_from_keeper(info))
    };
    since.iter().filter(is_refused).map(|(address, _)| *address)
}

/// Whether a replica is pointed at a keeper that no longer serves the group. Its link may still be
/// up.
fn follows_former(builder: &PlanBuilder<'_>, info: &InstanceInfo) -> bool {
    let source = builder.group.external_upstream(info);
    source.is_some_and(|source| builder.input.fleet.is_keeper(source))
}

/// Points replicas at their region's keeper, and away from a keeper that no longer serves the
/// group. The latter happens even while automatic failover is off: without a source, the replicas
/// would not count towards the primary's `min-replicas-to-write`.
pub(crate) fn plan(builder: &mut PlanBuilder<'_>) {
    let group = builder.group;
    if !builder.sees_up(group.primary) {
        return;
    }
    let is_off = builder.input.is_failover_off();
    let replicas = group.replicas().filter(|(_, member)| member.quarantine.is_none());
    for (address, member) in replicas {
        let Some((info, facts_at)) = builder.info(*address).filter(|_| builder.accepts_commands(*address)) else {
            continue;
        };
        let is_recent = |at, ms| builder.now.since(at) < ms;
        let last = builder.state.orders.get(address);
        let is_left_over = follows_former(builder, &info) && !info.is_syncing_or_loading();
        let source = match DesiredSource::of(builder.input, *address) {
            DesiredSource::Keeper(keeper) if !is_off => {
                let refused = builder.state.keeper_refused_at.get(address);
                let follows_primary = info.primary == Some(group.primary) && !group.replicates_from_keeper(&info);
                let is_free = is_left_over || info.is_streaming() && follows_primary;
                if !is_free || refused.is_some_and(|at| is_recent(*at, REFUSED_MS)) {
                    continue;
                }
                keeper
            }
            DesiredSource::Keeper(_) | DesiredSource::Primary if is_left_over => group.primary,
            _ => continue,
        };
        if member.run_id.as_ref() != Some(&info.run_id) || builder.has_order_for(*address) {
            continue;
        }
        if let Some(last) = last {
            // Do not hurry a replica to the keeper after a switch: the keeper may not have found the new primary yet,
            // and would pass on a full resync.
            let is_same = last.order == builder.replicaof_order(source, false);
            let is_early = is_recent(last.at, RETRY_MS) && (is_same || !is_left_over);
            if last.answer.is_none() || is_early {
                builder.wake_by(last.at.plus(RETRY_MS).max(builder.now.plus(1)));
                continue;
            }
        }
        // A keeper passes on the primary's data, so the same check applies to both sources.
        if may_sync_from_primary(builder, (&info, facts_at), Instant(0)) {
            order_replicaof(builder, (*address, &info.run_id), source, false);
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use cfgserver_model::testing::{ADDRESSES, group, healthy_info, member, up_sighting};
    use cfgserver_model::{AutoFailover, Role};

    use super::*;
    use crate::planner::facts::group::Facts;
    use crate::planner::fleet_lookup::FleetLookup;
    use crate::planner::order::{Action, Order};
    use crate::planner::state::{PlannerState, SentOrder};
    use crate::planner::testing::scene;

    const NOW: Instant = Instant(100_000);
    const PRIMARY: Address = ADDRESSES[0];
    const ABROAD: Address = ADDRESSES[1];
    const KEEPER: Address = Address { port: 6_390, ..ADDRESSES[2] };

    struct Regions(&'static str);

    impl FleetLookup for Regions {
        fn region(&self, address: Address) -> &str {
            if address == ABROAD { self.0 } else { "bj" }
        }

        fn is_keeper(&self, address: Address) -> bool {
            address == KEEPER
        }
    }

    #[test]
    fn a_replica_that_cannot_connect_to_the_keeper_is_left_alone_for_long() {
        let mut group = group();
        group.members.insert(ABROAD, member("b"));
        group.keeper = Some(KEEPER);
        let mut replica = healthy_info("b", Role::Replica);
        (replica.primary, replica.primary_link_up) = (Some(KEEPER), false);
        (replica.primary_host, replica.primary_port) = (KEEPER.ip.to_string(), KEEPER.port);
        let sightings = BTreeMap::from([(ABROAD, up_sighting(replica, NOW))]);
        let input = PlannerInput { group: &group, sightings: &sightings, fleet: &Regions("nj"), ..scene() };
        let refused = |ms| refused(&input, &[(ABROAD, NOW.minus(ms))].into(), NOW).count();
        assert_eq!((refused(UNLINKED_MS - 1), refused(UNLINKED_MS)), (0, 1));
    }

    /// The instance that a replica in `region` is told to follow.
    fn ordered(region: &'static str, keeper: Option<Address>, change: fn(&mut InstanceInfo)) -> Option<Address> {
        ordered_while(AutoFailover::On, region, keeper, change)
    }

    fn ordered_while(
        automatic: AutoFailover,
        region: &'static str,
        keeper: Option<Address>,
        change: fn(&mut InstanceInfo),
    ) -> Option<Address> {
        let mut group = group();
        group.config.automatic = automatic;
        group.members.insert(ABROAD, member("b"));
        group.keeper = keeper;
        let mut replica = healthy_info("b", Role::Replica);
        (replica.primary, replica.primary_host) = (Some(PRIMARY), PRIMARY.ip.to_string());
        change(&mut replica);
        let mut memory = PlannerState::new(Instant(0));
        memory.info_read(ABROAD, Ok(replica.clone()), NOW);
        let last = SentOrder {
            run_id: cfgserver_model::RunId::new("a"),
            order: Order::ReplicaOf { primary: KEEPER, host: None, disconnect_clients: false },
            at: Instant(0),
            epoch: None,
            answer: Some(Ok(None)),
        };
        memory.orders.insert(ABROAD, last);
        let sightings = BTreeMap::from([
            (PRIMARY, up_sighting(healthy_info("a", Role::Primary), NOW)),
            (ABROAD, up_sighting(replica, NOW)),
        ]);
        let input = PlannerInput { group: &group, sightings: &sightings, fleet: &Regions(region), ..scene() };
        let facts = Facts::new(&input, &memory, NOW);
        let mut builder = PlanBuilder::new(&facts);
        plan(&mut builder);
        let order = |action| match action {
            Action::Order { order: Order::ReplicaOf { primary, .. }, .. } => Some(primary),
            _ => None,
        };
        builder.finish().actions.into_iter().find_map(order)
    }

    #[test]
    fn a_replica_in_another_region_follows_the_keeper() {
        assert_eq!(ordered("nj", Some(KEEPER), |_| {}), Some(KEEPER));
        assert_eq!(ordered("nj", None, |_| {}), None);
        assert_eq!(ordered("bj", Some(KEEPER), |_| {}), None, "it is beside the primary");
        let copying = |info: &mut InstanceInfo| info.sync_in_progress = true;
        assert_eq!(ordered("nj", Some(KEEPER), copying), None, "its copy would begin anew");
        let follows = |info: &mut InstanceInfo| {
            info.primary = Some(KEEPER);
            (info.primary_host, info.primary_port) = (KEEPER.ip.to_string(), KEEPER.port);
        };
        assert_eq!(ordered("nj", Some(KEEPER), follows), None, "it does already");
        assert_eq!(ordered("nj", None, follows), Some(PRIMARY), "the keeper is none any more");
        let off = |keeper, change| ordered_while(AutoFailover::Off, "nj", keeper, change);
        assert_eq!(off(None, follows), Some(PRIMARY), "the primary may need it for its writes");
        assert_eq!(off(Some(KEEPER), follows), None);
        assert_eq!(off(Some(KEEPER), |_| {}), None, "nothing else changes while failover is off");
    }
}
