//! Delays a failover while an instance that may have more data than any candidate could still
//! return. The wait starts with the outage and ends after `accept-loss-after-milliseconds`.

use cfgserver_model::{Address, InstanceInfo, Member, OrderBy, Role, Sighting, Timestamp};

use crate::planner::Ineligible;
use crate::planner::data::{DataGrade, ObservedReplica, freshness};
use crate::planner::plan_builder::PlanBuilder;

/// Checks that a replica with doubtful data may replace the primary now. `why` is the problem with
/// its data.
pub(super) fn check(
    builder: &PlanBuilder<'_>,
    replica: ObservedReplica<'_>,
    grade: DataGrade,
    why: Ineligible,
) -> Result<(), Ineligible> {
    let group = builder.group;
    let others = || {
        let members = group.members.iter();
        members.filter(|(address, member)| **address != replica.address && member.quarantine.is_none())
    };
    let mut awaited: Vec<Address> = others()
        .filter(|(address, member)| may_return_with_more(builder, **address, member))
        .map(|(address, _)| *address)
        .collect();
    awaited.order_by_key(|address| *address != group.primary);
    if grade == DataGrade::Empty {
        // Whoever has the keys would be overwritten as a replica of this one.
        let has_more = |(address, member): (&Address, &Member)| {
            let info = builder.info(*address).filter(|_| builder.accepts_commands(*address));
            info.is_some_and(|(info, _)| info.keys > replica.info.keys && (member.synced || *address == group.primary))
        };
        let has_keys = group
            .primary_member()
            .is_none_or(|primary| primary.non_empty || !primary.synced);
        let is_on_disk = has_keys && awaited.iter().any(|address| !is_ephemeral(builder, *address));
        if is_on_disk || others().any(has_more) {
            return Err(why);
        }
        // Older keys on the disk of a replica that left earlier are still more than none.
        let has_file = |(address, member): &(&Address, &Member)| {
            member.synced
                && member.non_empty
                && !builder.accepts_commands(**address)
                && !is_ephemeral(builder, **address)
        };
        awaited.extend(others().filter(has_file).map(|(address, _)| *address));
    }
    let Some(on) = awaited.first().copied() else {
        return Ok(());
    };
    let now = builder.input.times.log;
    let since = group.outage.as_ref().map_or(now, |outage| outage.since);
    let wait_ms = group.config.accept_loss_after_ms;
    let until = wait_ms.map(|ms| Timestamp(since.0.saturating_add(ms)));
    if until.is_some_and(|until| until <= now) {
        return Ok(());
    }
    let why = why.into();
    Err(Ineligible::Waiting { on, until, why })
}

/// Whether a member had the latest data, and may be available with it soon.
fn may_return_with_more(builder: &PlanBuilder<'_>, address: Address, member: &Member) -> bool {
    let is_primary = address == builder.group.primary;
    if builder.accepts_commands(address) {
        let info = builder.info(address).map(|(info, _)| info);
        let may_have_more = |info: &InstanceInfo| match is_primary {
            // Its source may be a successor that the nodes do not know.
            true if info.role == Role::Replica => {
                info.keys > 0 || info.primary.is_none_or(|source| !builder.group.has_address(source))
            }
            true => info.keys > 0 || builder.sees_up(address),
            false => info.keys > 0 && member.was_restarted(info),
        };
        return info.is_none_or(|info| info.loading || may_have_more(&info));
    }
    let lost_at = builder.now.minus(freshness::primary_down_ms(builder));
    let had_it = member.has_current_data() && builder.state.was_lost_with_primary(builder.input, address, lost_at);
    (is_primary || had_it) && !is_gone_with_its_data(builder, address)
}

/// Whether the process is known to have ended, and has left nothing on disk.
pub(crate) fn is_gone_with_its_data(builder: &PlanBuilder<'_>, address: Address) -> bool {
    builder.sighting(address).is_some_and(|seen| seen.refused) && is_ephemeral(builder, address)
}

/// Whether a member has no persistence. If that is unknown, it counts as persistent.
pub(crate) fn is_ephemeral(builder: &PlanBuilder<'_>, address: Address) -> bool {
    let recorded = || Some(builder.group.members.get(&address)?.ephemeral);
    let seen = builder.sighting(address).and_then(Sighting::is_ephemeral);
    seen.or_else(recorded).unwrap_or_default()
}
