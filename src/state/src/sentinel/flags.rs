//! The `flags` field of an instance, in Sentinel's order. A healthy instance has exactly one flag
//! (`master`, `slave` or `sentinel`), because clients compare the field for equality.

use cfgserver_model::{Address, FailoverKind, FailoverStage, Group, LinkState, ReconfStep, Sighting};

use super::RenderTime;

pub fn primary_flags(group: &Group, sighting: Option<&Sighting>) -> String {
    // Clear the failover flags at `+switch-master`: node-redis does not use a primary that has them.
    let failover = group.failover.as_ref();
    let failover = failover.filter(|failover| !matches!(failover.stage, FailoverStage::Reconfigure { .. }));
    let is = |kind: FailoverKind| failover.is_some_and(|failover| failover.kind == kind);
    join(&[
        (is_down(sighting) || group.unproven, "s_down"),
        (group.outage.is_some() || group.unproven, "o_down"),
        (true, "master"),
        (is_disconnected(sighting), "disconnected"),
        (failover.is_some(), "failover_in_progress"),
        (is(FailoverKind::Operator), "force_failover"),
        (is(FailoverKind::Coordinated), "coordinated_failover"),
        (is_script_killed(sighting), "script_kill_sent"),
        (sighting.is_some_and(|sighting| sighting.rebooting), "master_reboot"),
    ])
}

pub fn replica_flags(group: &Group, address: Address, sighting: Option<&Sighting>, moment: RenderTime) -> String {
    let step = reconf_step(group, address);
    let is_lost = sighting.is_some_and(|sighting| is_lost_primary(group, address, sighting, moment));
    join(&[
        (is_down(sighting) || is_lost, "s_down"),
        (true, "slave"),
        (is_disconnected(sighting), "disconnected"),
        (is_candidate(group, address), "promoted"),
        (step == Some(ReconfStep::Sent), "reconf_sent"),
        (step == Some(ReconfStep::InProgress), "reconf_inprog"),
        (step == Some(ReconfStep::Done), "reconf_done"),
        (is_script_killed(sighting), "script_kill_sent"),
    ])
}

pub fn node_flags(down: bool) -> String {
    join(&[(down, "s_down"), (true, "sentinel"), (down, "disconnected")])
}

fn is_down(sighting: Option<&Sighting>) -> bool {
    sighting.is_some_and(|sighting| sighting.verdict.is_down())
}

/// Whether a failover replaced this instance, and it has not replied since. This node's own verdict can come later than the
/// quorum's, and node-redis holds back all commands while it connects to a hung replica that is listed as healthy.
fn is_lost_primary(group: &Group, address: Address, sighting: &Sighting, moment: RenderTime) -> bool {
    group.switches.last().is_some_and(|switch| {
        let replaced_ms = moment.times.log.0.saturating_sub(switch.at.0);
        switch.automatic && switch.from == address && moment.now.since(sighting.reply_at) > replaced_ms
    })
}

fn is_disconnected(sighting: Option<&Sighting>) -> bool {
    sighting.is_none_or(|sighting| sighting.link == LinkState::Disconnected)
}

fn is_script_killed(sighting: Option<&Sighting>) -> bool {
    sighting.is_some_and(|sighting| sighting.script_killed)
}

fn is_candidate(group: &Group, address: Address) -> bool {
    let failover = group.failover.as_ref();
    failover.is_some_and(|failover| failover.stage == FailoverStage::Promote && failover.candidate == address)
}

fn reconf_step(group: &Group, address: Address) -> Option<ReconfStep> {
    match &group.failover.as_ref()?.stage {
        FailoverStage::Promote | FailoverStage::Undo { .. } => None,
        FailoverStage::Reconfigure { steps } => steps.get(&address).copied(),
    }
}

fn join(flags: &[(bool, &'static str)]) -> String {
    let set: Vec<_> = flags.iter().filter(|(set, _)| *set).map(|(_, name)| *name).collect();
    set.join(",")
}

#[cfg(test)]
mod tests {
    use cfgserver_model::testing::{ADDRESSES, group, healthy_info, up_sighting};
    use cfgserver_model::{ClockReading, Instant, Role, Switch, Timestamp};

    use super::*;

    #[test]
    fn a_failed_primary_is_down_on_every_node_until_it_replies() {
        let flags = |automatic, replied_at| {
            let mut group = group();
            group.switches.push(Switch {
                revision: 1,
                from: ADDRESSES[1],
                from_host: None,
                to: group.primary,
                epoch: 1,
                at: Timestamp(900),
                automatic,
                fork: None,
                from_run_id: None,
                to_run_id: None,
                to_replid: None,
            });
            let times = ClockReading { log: Timestamp(1_000), ..ClockReading::default() };
            let now = Instant(1_000);
            let sighting = up_sighting(healthy_info("b", Role::Primary), Instant(replied_at));
            replica_flags(&group, ADDRESSES[1], Some(&sighting), RenderTime { now, times })
        };
        assert_eq!(flags(true, 100), "s_down,slave");
        assert_eq!(flags(true, 950), "slave");
        assert_eq!(flags(false, 100), "slave", "a switchover says nothing about its health");
    }
}
