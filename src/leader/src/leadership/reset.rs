//! Plans `SENTINEL RESET`. It runs on the leader, which knows which replicas are unreachable.

use std::collections::BTreeMap;

use cfgserver_failover::detection::Tally;
use cfgserver_failover::planner::{PlannerInput, replicas_to_forget};
use cfgserver_model::resp::glob_matches;
use cfgserver_model::{Address, ClockReading, Failover, Group, GroupId, Instant, NodeId, Sighting};
use cfgserver_protocol::{WriteError, WriteReply};
use cfgserver_state::{Command, Rejection, ResetGroup, State};

/// Maximum number of attempts when groups change concurrently.
const ATTEMPTS: u32 = 5;

/// A pending `SENTINEL RESET`, with its remaining attempts.
#[derive(Debug)]
pub struct ResetRequest {
    pattern: Vec<u8>,
    attempts_left: u32,
}

impl ResetRequest {
    /// Creates a reset of the groups whose names match a glob pattern.
    pub fn new(pattern: Vec<u8>) -> Self {
        Self { pattern, attempts_left: ATTEMPTS }
    }

    /// Returns the command to propose next, or the error to send to the operator.
    pub fn plan(
        &mut self,
        state: &State,
        sightings: impl Fn(GroupId) -> BTreeMap<Address, Sighting>,
        node: NodeId,
        times: ClockReading,
        now: Instant,
    ) -> Result<Command, WriteError> {
        let Some(left) = self.attempts_left.checked_sub(1) else {
            return Err(WriteError::Refused("the groups keep changing, try again".to_owned()));
        };
        self.attempts_left = left;
        let mut groups = Vec::new();
        let named = |name: &str| glob_matches(&self.pattern, name.as_bytes());
        for group in state.groups_by_name().filter(|group| named(group.name.as_str())) {
            if group.failover.as_ref().is_some_and(Failover::is_undecided) {
                return Err(WriteError::InProgress);
            }
            let input = PlannerInput {
                group,
                sightings: &sightings(group.id),
                tally: &Tally::default(),
                fleet: state,
                node,
                times,
            };
            let mut forget = replicas_to_forget(&input, now);
            forget.retain(|address| !is_on_record(state, group, *address));
            groups.push(ResetGroup { group: group.id, on: group.version, forget });
        }
        Ok(Command::Reset { groups })
    }

    /// Returns the reply to the operator after a proposal. `None` if groups changed meanwhile, so
    /// that the reset must be replanned.
    pub fn answer(result: Result<WriteReply, WriteError>) -> Option<Result<WriteReply, WriteError>> {
        match result.as_ref().ok().and_then(WriteReply::rejection) {
            Some(Rejection::Moved | Rejection::NoSuchGroup) => None,
            Some(Rejection::InProgress) => Some(Err(WriteError::InProgress)),
            _ => Some(result),
        }
    }
}

/// Whether planned work expects a member to come back: it is being removed, or its host is drained.
/// If forgotten, it would return as a new replica, and nothing would remove it or restore its role.
fn is_on_record(state: &State, group: &Group, address: Address) -> bool {
    let membership = state.membership(group.id);
    let leaves = membership.is_some_and(|membership| membership.leaving.contains(&address));
    let is_other_process = || group.members.get(&address).is_some_and(|member| member.quarantine.is_some());
    leaves || (state.drain(address.ip).is_some() && !is_other_process())
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::collections::BTreeSet;

    use cfgserver_model::testing::{ADDRESSES, group, member};
    use cfgserver_model::{Timestamp, Verdict};
    use cfgserver_state::{CommandOutcome, DesiredMembers, Entry, MembersChange, PlannedWorkChange, apply};

    use super::*;

    fn rejected(rejection: Rejection) -> Result<WriteReply, WriteError> {
        let outcome = CommandOutcome::Rejected(rejection);
        Ok(WriteReply::Outcome { outcome, revision: 1 })
    }

    #[test]
    fn a_reset_is_planned_again_when_groups_moved_on_but_not_for_ever() {
        let mut reset = ResetRequest::new(b"*".to_vec());
        let mut plan = || reset.plan(&State::default(), |_| BTreeMap::new(), 1, ClockReading::default(), Instant(0));
        for _ in 0..ATTEMPTS {
            assert_eq!(plan(), Ok(Command::Reset { groups: Vec::new() }));
        }
        assert!(matches!(plan(), Err(WriteError::Refused(_))));
        assert_eq!(ResetRequest::answer(rejected(Rejection::Moved)), None);
        let in_progress = Some(Err(WriteError::InProgress));
        assert_eq!(ResetRequest::answer(rejected(Rejection::InProgress)), in_progress);
    }

    /// A member that is to leave, or whose host is rebooted, would come back as a stranger.
    #[test]
    fn a_reset_keeps_members_that_planned_work_has_on_record() {
        let [primary, leaving, lost] = ADDRESSES;
        let mut state = State::default();
        let mut done = |command| {
            let applied = apply(&mut state, &Entry::new(command, Timestamp(1)));
            assert!(matches!(applied.outcome, CommandOutcome::Done { .. }), "{applied:?}");
            state.clone()
        };
        let before =
            done(Command::Monitor { name: group().name, primary, host: None, quorum: 1, settings: Vec::new() });
        let (group, on) = before.groups().map(|group| (group.id, group.version)).next().unwrap();
        let members = BTreeMap::from([(primary, member("a")), (leaving, member("b")), (lost, member("c"))]);
        done(Command::Learn { group, on, members });
        let new = DesiredMembers { leaving: BTreeSet::from([leaving]), ..DesiredMembers::default() };
        let change = MembersChange::Want(new);
        let change = PlannedWorkChange::Members { group, change };
        let state = done(Command::Planned { change });
        let down = Sighting { verdict: Verdict::Down { since: Instant(0) }, ..Sighting::default() };
        let sightings = |_| BTreeMap::from([(leaving, down.clone()), (lost, down.clone())]);
        let mut reset = ResetRequest::new(b"*".to_vec());
        let Ok(Command::Reset { groups }) = reset.plan(&state, sightings, 1, ClockReading::default(), Instant(60_000))
        else {
            panic!("nothing speaks against it");
        };
        assert_eq!(groups[0].forget, BTreeSet::from([lost]));
    }
}
