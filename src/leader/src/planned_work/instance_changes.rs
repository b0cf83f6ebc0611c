//! Instances that join or leave groups: their current state, and the orders that they may be sent.
//!
//! They are not members, so no probe monitors them. The leader polls and reconfigures them in
//! visits instead.

mod access;
mod check;
mod orders;
mod rows;

use std::collections::BTreeSet;

pub use access::{AccessConfig, AccessSetup, JoinTarget};
use cfgserver_model::defects::{self, Mutation};
use cfgserver_model::{
    Address, DurationMs, Group, GroupId, GroupName, HostName, InstanceInfo, JoiningInstance, LoadedKeys, Membership,
    Role, RunId, Timestamp,
};
use cfgserver_state::State;
pub use check::{JoinRequirements, JoiningInstanceInfo, JoiningInstances, MembershipBlockers, check_members};
pub use orders::StaleReads;
pub use rows::{MembersPhase, MembersRow, UnusedRow};
pub(super) use rows::{group_lines, members_rows, unused_rows};
use serde::{Deserialize, Serialize};

/// Tolerance for a process's start time. Instances report uptime in whole seconds, and clocks
/// differ.
const START_MS: DurationMs = 5_000;
/// Time within which a lost former primary is assumed to be restarted.
const RESTARTED_MS: DurationMs = 600_000;

/// Arguments of `CFG REPLICA ADD` and `REMOVE`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct MembersRequest {
    pub group: GroupName,
    /// [Unresolved](Address::unresolved) if the instance is given by name.
    pub address: Address,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub host: Option<HostName>,
    pub wish: MembershipAction,
}

/// The requested membership change of one instance.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum MembershipAction {
    /// The instance joins the group, provided that it is empty.
    Join,
    /// The instance joins the group, and its data is discarded.
    JoinAndDiscard,
    Leave,
}

impl MembersRequest {
    /// Returns all instances that are to join and to leave, including changes already in progress.
    pub fn desired_changes(&self, state: &State, group: &Group) -> (BTreeSet<Address>, BTreeSet<Address>) {
        let known = state.membership(group.id);
        let mut joining: BTreeSet<Address> = known.iter().flat_map(|known| known.joining.keys().copied()).collect();
        let mut leaving: BTreeSet<Address> = known.iter().flat_map(|known| known.leaving.iter().copied()).collect();
        let is_member = group.members.contains_key(&self.address);
        match self.wish {
            MembershipAction::Leave => {
                joining.remove(&self.address);
                if is_member {
                    leaving.insert(self.address);
                }
            }
            MembershipAction::Join | MembershipAction::JoinAndDiscard => {
                leaving.remove(&self.address);
                if !is_member {
                    joining.insert(self.address);
                }
            }
        }
        (joining, leaving)
    }

    /// Returns the instances whose data may be discarded.
    pub fn discard(&self) -> BTreeSet<Address> {
        let is_named = self.wish == MembershipAction::JoinAndDiscard;
        is_named.then_some(self.address).into_iter().collect()
    }
}

/// A poll of, or an order to, an instance that is joining a group or has left it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Visit {
    pub group: GroupId,
    pub address: Address,
    pub order: VisitOrder,
}

/// The action of a visit to a non-member instance.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum VisitOrder {
    /// Reads INFO.
    Look,
    /// Makes this process replicate from a member.
    Copy { run_id: RunId, from: Address },
    /// Makes this process a replica of an unreachable address, so that it serves neither reads nor
    /// writes.
    Detach { run_id: RunId },
}

/// State of a joining instance, according to its INFO.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum JoinProgress {
    /// The instance restarted, and the new process may also join.
    Restarted(RunId),
    /// The instance cannot join, for this reason.
    Ineligible(String),
    /// The instance can start replicating.
    Ready,
    /// The instance is in, or waiting for, a full resync from a member.
    Syncing {
        from: Address,
        /// Whether the transfer has started.
        is_running: bool,
    },
    /// The instance is in sync with a replica, and can switch to the primary.
    SyncedFromReplica,
    /// The instance is in sync with the primary.
    InSync,
}

/// Returns the member that an instance replicates from.
fn follows(group: &Group, facts: &InstanceInfo) -> Option<Address> {
    let named = group.canonicalize_info(facts);
    let followed = named.as_ref().unwrap_or(facts).primary;
    followed.filter(|followed| facts.role == Role::Replica && group.members.contains_key(followed))
}

/// Whether a replica has finished its full resync and is receiving writes.
fn has_copied(facts: &InstanceInfo) -> bool {
    let is_copying = facts.is_syncing_or_loading();
    (facts.primary_link_up && !is_copying) || defects::is_on(Mutation::JoinsBeforeItsCopy)
}

/// Classifies a joining instance by its INFO.
pub(super) fn join_progress(group: &Group, joining: &JoiningInstance, facts: &InstanceInfo) -> JoinProgress {
    let (followed, is_copying) = (follows(group, facts), facts.is_syncing_or_loading());
    let may_discard = joining.may_discard || defects::is_on(Mutation::JoinsWithOtherData);
    let holds = || format!("holds {}", cfgserver_model::text::count(facts.keys, "key"));
    if facts.run_id != joining.run_id {
        return match followed {
            None if facts.loading => JoinProgress::Ineligible("is loading its data".to_owned()),
            // It was stopped as a replica of nothing, and came back as one with what it had.
            None if joining.copies && facts.is_detached() => JoinProgress::Restarted(facts.run_id.clone()),
            None if facts.keys > 0 => JoinProgress::Ineligible(format!(
                "is another process than the one that was checked, and {}",
                holds()
            )),
            _ => JoinProgress::Restarted(facts.run_id.clone()),
        };
    }
    match followed {
        Some(from) if !has_copied(facts) => JoinProgress::Syncing {
            from,
            is_running: is_copying,
        },
        Some(from) if from == group.primary => JoinProgress::InSync,
        Some(_) => JoinProgress::SyncedFromReplica,
        None if facts.loading => JoinProgress::Ineligible("is loading its data".to_owned()),
        None if facts.keys == 0 || may_discard => JoinProgress::Ready,
        // It was stopped in the middle of a copy, and nothing else has been done with it since.
        None if joining.copies && facts.is_detached() => JoinProgress::Ready,
        None => JoinProgress::Ineligible(holds()),
    }
}

/// Whether an instance must be detached. Either it has left the group, but still replicates from it
/// or could accept writes from clients that take it for the primary; or its full resyncs keep
/// failing. A process that is not the recorded one and lacks its data belongs to a new owner of the
/// address, and is left alone.
pub(super) fn must_detach(
    state: &State,
    (group, membership): (&Group, &Membership),
    address: Address,
    facts: &InstanceInfo,
) -> bool {
    if facts.is_detached() || defects::is_on(Mutation::LeftAndServes) {
        return false;
    }
    let follows_group = follows(group, facts).is_some();
    let is_former = state.former_primary(group) == Some(address);
    if let Some(left) = membership.left.get(&address) {
        let same_process = left.run_id.as_ref() == Some(&facts.run_id) && facts.run_id.is_real();
        let lineages = left.lineage.as_ref().zip(facts.lineage.as_ref());
        let has_its_data = lineages.is_some_and(|(one, other)| one.related(other));
        let is_it = same_process || has_its_data || is_former && is_restarted(state, group, left.at, facts);
        return is_it && (left.was_member || follows_group);
    }
    let Some(joining) = membership.joining.get(&address) else {
        return false;
    };
    let same_process = joining.run_id == facts.run_id;
    if is_former && !same_process && facts.role == Role::Primary {
        // No proxy uses it any more. Later the address may have a new owner, whose data is its own.
        let is_soon = began(state, facts) <= membership.since.0 + RESTARTED_MS;
        return (is_soon || group.shares_history_with(facts)) && is_restarted(state, group, membership.since, facts);
    }
    membership.held.is_some() && same_process && follows_group && !facts.primary_link_up
}

/// Whether a master at a former primary's address is that instance, restarted without what `CONFIG
/// REWRITE` had saved, as containers are. Proxies that have not switched yet still write there, so
/// only a process with data of its own counts as a new owner.
fn is_restarted(state: &State, group: &Group, since: Timestamp, facts: &InstanceInfo) -> bool {
    let has_other_data =
        matches!(facts.loaded, LoadedKeys::Snapshot(keys) if keys > 0) && !group.shares_history_with(facts);
    facts.role == Role::Primary && began(state, facts) + START_MS >= since.0 && !has_other_data
}

/// Returns a process's start time, in milliseconds since the Unix epoch.
fn began(state: &State, facts: &InstanceInfo) -> DurationMs {
    state.header().now.0.saturating_sub(facts.uptime_s * 1_000)
}

/// Whether an instance is the former primary of a split group, judging by its run id, its data, or
/// its being detached. An unrelated instance may have taken over its address.
pub fn is_former_primary(state: &State, group: &Group, facts: &InstanceInfo) -> bool {
    let process = state.former_primary(group).and_then(|address| {
        let membership = state.membership(state.joining_or_left_group(address)?)?;
        let left = membership.left.get(&address).and_then(|left| left.run_id.as_ref());
        left.or_else(|| membership.joining.get(&address).map(|joining| &joining.run_id))
    });
    let is_it = facts.run_id.is_real() && process == Some(&facts.run_id);
    is_it || facts.is_detached() || group.shares_history_with(facts)
}

/// Whether a visit's order may be written now. `facts` is the last INFO read on its connection.
pub fn may_order(state: &State, visit: &Visit, facts: &InstanceInfo, wall: Timestamp) -> bool {
    let Some((group, membership)) = state.group(visit.group).zip(state.membership(visit.group)) else {
        return false;
    };
    if !state.may_send_orders() {
        return false;
    }
    match &visit.order {
        VisitOrder::Look => false,
        VisitOrder::Copy { run_id, from } => {
            let goes_on = state.header().planned_work.is_enabled(wall) && membership.held.is_none();
            let joining = membership.joining.get(&visit.address);
            let is_fit = joining
                .filter(|joining| joining.run_id == *run_id)
                .is_some_and(|joining| {
                    let newcomer = join_progress(group, joining, facts);
                    matches!(
                        newcomer,
                        JoinProgress::Ready | JoinProgress::Syncing { .. } | JoinProgress::SyncedFromReplica
                    )
                });
            goes_on && group.failover.is_none() && group.members.contains_key(from) && is_fit
        }
        VisitOrder::Detach { run_id } => {
            facts.run_id == *run_id && must_detach(state, (group, membership), visit.address, facts)
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use cfgserver_model::FormerMember;
    use cfgserver_model::testing::{ADDRESSES, group, healthy_info};

    use super::*;

    const NEW: Address = ADDRESSES[2];

    fn joining(run_id: &str) -> JoiningInstance {
        JoiningInstance {
            run_id: RunId::new(run_id),
            may_discard: false,
            copies: false,
        }
    }

    #[test]
    fn only_the_checked_process_loses_data_and_only_if_an_operator_named_it() {
        let mut full = healthy_info("new", Role::Primary);
        let unfit = |joining: &JoiningInstance, facts: &InstanceInfo| {
            matches!(join_progress(&group(), joining, facts), JoinProgress::Ineligible(_))
        };
        assert!(unfit(&joining("new"), &full));
        let named = JoiningInstance {
            may_discard: true,
            ..joining("new")
        };
        assert_eq!(join_progress(&group(), &named, &full), JoinProgress::Ready);
        let other = JoiningInstance {
            may_discard: true,
            ..joining("before")
        };
        assert!(unfit(&other, &full), "another process than the one that was checked");
        full.keys = 0;
        assert_eq!(join_progress(&group(), &joining("new"), &full), JoinProgress::Ready);
        assert_eq!(
            join_progress(&group(), &joining("before"), &full),
            JoinProgress::Restarted(RunId::new("new"))
        );
        full.loading = true;
        assert!(unfit(&joining("new"), &full), "its keys are not counted yet");
    }

    #[test]
    fn an_instance_is_in_sync_only_with_the_primary() {
        let mut copy = healthy_info("new", Role::Replica);
        let judged = |facts: &InstanceInfo| join_progress(&group(), &joining("new"), facts);
        assert_eq!(judged(&copy), JoinProgress::InSync);
        copy.sync_in_progress = true;
        let from = ADDRESSES[0];
        assert_eq!(judged(&copy), JoinProgress::Syncing { from, is_running: true });
        (copy.sync_in_progress, copy.primary_link_up) = (false, false);
        assert_eq!(
            judged(&copy),
            JoinProgress::Syncing {
                from,
                is_running: false
            }
        );
    }

    #[test]
    fn half_a_copy_is_discarded_only_while_the_instance_follows_nothing() {
        let held = JoiningInstance {
            copies: true,
            ..joining("new")
        };
        let mut half = healthy_info("new", Role::Replica);
        (half.primary, half.primary_host, half.primary_link_up) = (None, "127.0.0.1".to_owned(), false);
        assert_eq!(join_progress(&group(), &held, &half), JoinProgress::Ready);
        (half.primary_host, half.primary_port) = ("10.9.9.9".to_owned(), 6379);
        assert!(
            matches!(join_progress(&group(), &held, &half), JoinProgress::Ineligible(_)),
            "it has the data of another primary"
        );
    }

    /// A new owner of a reused address is never touched.
    #[test]
    fn an_instance_that_left_is_known_by_its_process_or_its_data() {
        let left = |was_member| {
            let former = FormerMember {
                run_id: Some(RunId::new("a".repeat(40))),
                lineage: healthy_info("", Role::Primary).lineage,
                was_member,
                at: Timestamp(1),
            };
            let mut membership = Membership::default();
            membership.left.insert(NEW, former);
            membership
        };
        let state = State::default();
        let must =
            |membership: &Membership, facts: &InstanceInfo| must_detach(&state, (&group(), membership), NEW, facts);
        let mut back = healthy_info(&"a".repeat(40), Role::Primary);
        assert!(must(&left(true), &back), "the process");
        assert!(!must(&left(false), &back), "it has never copied the group");
        back.run_id = RunId::new("b".repeat(40));
        assert!(must(&left(true), &back), "its data");
        back.lineage.as_mut().unwrap().replid = "other".into();
        assert!(!must(&left(true), &back), "a new owner");
        let mut detached = healthy_info(&"a".repeat(40), Role::Replica);
        (detached.primary, detached.primary_host, detached.primary_port) = (None, "127.0.0.1".to_owned(), 0);
        assert!(!must(&left(true), &detached));
    }
}
