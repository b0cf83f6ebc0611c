//! Handles `CFG REGION SWITCH`, `HOME` and `TAKEOVER` on the leader: runs the preflight checks and
//! commits the desired state.

use std::collections::BTreeSet;

use cfgserver_maintenance::planned_work::{check_switch, check_takeover};
use cfgserver_model::pools::PoolName;
use cfgserver_model::{InstanceConnectInfo, RequestedBy};
use cfgserver_protocol::{SwitchRequest, TakeoverRequest, WriteError, WriteReply};
use cfgserver_state::{Command, JoinedChange, PlannedWorkChange, Regions, State};
use tracing::info;

use crate::conversations::checked_change::{AppliedChange, CheckedChange};
use crate::conversations::drain::{logins, read_settings};
use crate::conversations::{LeaderContext, LeaderObservations};

/// Commits placement goals that move the primaries of groups to another region.
pub(super) async fn switch(
    context: &dyn LeaderContext,
    request: &SwitchRequest,
    by: RequestedBy,
) -> Result<WriteReply, WriteError> {
    let mut checked = CheckedChange::new(context, by, "the fleet");
    loop {
        let (term, state) = checked.next_check()?;
        let settings = read_settings(context, moving(&state, request)).await;
        let (seen, times) = (LeaderObservations::new(context, term, &state), state.times(context.times()));
        let (plan, mut groups) = check_switch(&state, request, &seen, &settings, times, seen.now);
        if request.check || (plan.refused.is_empty() && plan.does_nothing()) {
            return WriteReply::document(&plan);
        }
        let mut refused = plan.refused.clone();
        if !request.partly && !plan.stays.is_empty() {
            refused.extend(plan.staying());
        }
        if !refused.is_empty() {
            let mut reasons = refused.join("; ");
            groups.retain(|_, wish| wish.is_none());
            if !groups.is_empty() {
                // Even if the request is refused, cancel the earlier switchover's moves that have not begun.
                let change = PlannedWorkChange::Wish { groups };
                if checked.propose(Command::Planned { change }).await?.is_none() {
                    continue;
                }
                reasons =
                    format!("the previous region switchover has stopped, but cannot be fully reverted yet: {reasons}");
            }
            return Err(WriteError::RefusedWithCode(format!("CANNOTSWITCH {reasons}")));
        }
        if !decide(&checked, &plan.joined, &request.to).await? {
            continue;
        }
        let change = PlannedWorkChange::Wish { groups };
        if let Some(AppliedChange { revision, .. }) = checked.propose(Command::Planned { change }).await? {
            let (moves, reason) = (plan.moves, &request.reason);
            let to = if request.home { "home" } else { &request.to };
            info!(target: "cfgserver::control", revision, moves, to, reason, "region switchover started");
            return WriteReply::document(&plan);
        }
    }
}

/// Makes `region` the decider (authoritative region) of these joined pools. Returns `false` if they
/// have changed since the check.
async fn decide(checked: &CheckedChange<'_>, names: &BTreeSet<PoolName>, region: &str) -> Result<bool, WriteError> {
    let change = JoinedChange::Decide { names: names.clone(), region: region.to_owned() };
    Ok(names.is_empty() || checked.propose(Command::Joined(change)).await?.is_some())
}

/// Returns the primaries of all groups that may move, and their replicas in the target region.
fn moving(state: &State, request: &SwitchRequest) -> Vec<InstanceConnectInfo> {
    let Some(regions) = Regions::of(state) else {
        return Vec::new();
    };
    let mut asked = Vec::new();
    for group in state.groups() {
        let to = request.region_for(state, group);
        let Some(to) = to.filter(|to| regions.of_ip(group.primary.ip) != *to) else {
            continue;
        };
        let is_asked =
            |login: &InstanceConnectInfo| login.address == group.primary || regions.of_ip(login.address.ip) == to;
        asked.extend(logins(group).into_iter().filter(is_asked));
    }
    asked
}

/// Commits a takeover, which lets groups fail over out of a lost region.
pub(super) async fn take_over(
    context: &dyn LeaderContext,
    request: &TakeoverRequest,
    by: RequestedBy,
) -> Result<WriteReply, WriteError> {
    let mut checked = CheckedChange::new(context, by, "the fleet");
    loop {
        let (term, state) = checked.next_check()?;
        let (seen, times) = (LeaderObservations::new(context, term, &state), state.times(context.times()));
        let (plan, takeover) = check_takeover(&state, request, &seen, times, seen.now);
        if request.check {
            return WriteReply::document(&plan);
        }
        if !plan.refused.is_empty() {
            let reasons = plan.refused.join("; ");
            return Err(WriteError::RefusedWithCode(format!("CANNOTTAKEOVER {reasons}")));
        }
        if !decide(&checked, &plan.joined, &request.to).await? {
            continue;
        }
        let lost = request.lost.clone();
        let change = PlannedWorkChange::TakeOver { lost, takeover };
        if let Some(AppliedChange { revision, .. }) = checked.propose(Command::Planned { change }).await? {
            let (groups, to, lost, reason) = (plan.groups, &request.to, &request.lost, &request.reason);
            info!(target: "cfgserver::control", revision, groups, to, lost, reason, "region takeover started");
            // Plan all groups again: their failovers may have been waiting for this takeover.
            state.groups().for_each(|group| context.mark_dirty(group.id));
            return WriteReply::document(&plan);
        }
    }
}
