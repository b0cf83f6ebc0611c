//! Accounts for writes that exist only on a stray or former primary. Becoming a replica discards
//! them, so the leader reads them before it sends the order.
//!
//! ```text
//! pause writes -> disconnect clients -> read the writes since the divergence
//!     -> commit the loss report -> send the order -> unpause writes
//! ```
//!
//! The divergence point is computed in `cfgserver_failover::planner`; the files are written in
//! `cfgserver_node::lost_writes`.

use std::sync::Arc;
use std::time::Duration;

use cfgserver_failover::planner::{
    diverged_writes, effective_fork, has_appended_past, is_passed_on, is_proven_lossless, surplus_report,
    was_seen_past_fork,
};
use cfgserver_model::replies::{OrderError, count_data_requests, info_number};
use cfgserver_model::resp::request;
use cfgserver_model::text::count;
use cfgserver_model::writes::is_known_write;
use cfgserver_model::{
    Address, AofState, DurationMs, Fork, Group, InstanceConnectInfo, InstanceInfo, LossCount, LostWrites,
    NodeLostWritesFile, Role, RunId, StaleReason, Switch, Verdict, WriteLoss, has_writes_between,
};
use cfgserver_state::Command;

use crate::conversations::{Fence, LostWritesQuery, OrderConnection, within};

const REQUEST_TIMEOUT: Duration = Duration::from_millis(200);
const COMMIT_TIMEOUT: Duration = Duration::from_millis(500);
/// Duration of the write pause. Outlasts the read and the order, and expires on its own if the
/// leader dies.
const HOLD_MS: DurationMs = 10_000;

/// Whether writes are held back, and have to go on after the order.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum WritePause {
    Paused,
    NotPaused,
}

/// An instance that is about to copy the primary.
pub(super) struct PendingResync<'a> {
    pub(super) group: &'a Arc<Group>,
    pub(super) address: Address,
    /// That of the order which is to follow.
    pub(super) fence: Fence<'a>,
}

impl PendingResync<'_> {
    /// Pauses writes if needed, and returns the report on what only this instance has, by the last INFO on `connection`.
    pub(super) async fn find_lost_writes(
        &self,
        connection: &mut dyn OrderConnection,
    ) -> (WritePause, Option<LostWrites>) {
        let context = self.fence.context;
        let info = connection.last_info().clone();
        if !self.fence.may_write(&info) {
            return (WritePause::NotPaused, None);
        }
        if self.is_new() {
            // No loss is recorded here, but the pause keeps clients from writing between the
            // fence's check and the order.
            let may_pause = info.role == Role::Primary && info.accepts_write_pause();
            let is_held = may_pause && self.hold(connection).await.is_ok();
            return match is_held {
                true => (WritePause::Paused, None),
                false => (WritePause::NotPaused, None),
            };
        }
        let primary = context.sightings().sighting(self.group.id, self.group.primary);
        let primary = primary.and_then(|sighting| sighting.last_info);
        let seen = context.sightings().sighting(self.group.id, self.address);
        let streamed = seen.and_then(|seen| seen.streamed_by(&info).cloned());
        let has_lost_nothing = self.was_left_without_loss(&info, streamed.as_deref(), primary.as_deref());
        if info.role == Role::Replica {
            if has_lost_nothing && has_only_its_files(&info) {
                return (WritePause::NotPaused, None);
            }
            // A replica's writes are reported when the primary that it replicates from is demoted. That never happens
            // to a keeper, a quarantined member or a replica, and an unreachable member may be one of them by now.
            let is_accounted_later = |source| {
                let seen = context.sightings().sighting(self.group.id, source);
                let info = seen.filter(|seen| seen.verdict == Verdict::Up).and_then(|seen| seen.last_info);
                let member = self.group.members.get(&source);
                member.is_some_and(|member| member.quarantine.is_none())
                    && info.is_some_and(|info| info.role == Role::Primary)
            };
            let is_covered = info.primary_link_up && info.primary.is_none_or(is_accounted_later);
            // A replica that the leader had disconnected would have resynced by itself, and a primary's append-only file shows no position.
            let mut streams = info.position().map(|at| at.replid).into_iter().chain(streamed.clone());
            let has_former_stream = streams.any(|replid| self.group.histories.contains(&replid));
            let has_appended = primary
                .as_ref()
                .is_some_and(|primary| primary.aof == AofState::InUse && primary.fork_position().is_none());
            if info.has_stepped_down() && has_former_stream && has_appended {
                return (WritePause::NotPaused, None);
            }
            let (own, wall) = ((self.address, &info), context.times().wall);
            let lost = surplus_report(self.group, own, streamed.as_deref(), primary.as_deref(), wall);
            return (WritePause::NotPaused, lost.filter(|_| !is_covered));
        }
        let own = diverged_writes(self.group, self.address, &info, primary.as_deref(), context.times().wall);
        // A restarted primary that accepted no write loses nothing if it was a replica of this history, or has no keys.
        // A former primary's first return is still reported, because its last writes may be gone.
        let is_first_return =
            own.switch.is_some() && self.group.lost.as_ref().is_none_or(|known| known.switch != own.switch);
        let has_only_copies = has_lost_nothing
            || streamed.is_some_and(|replid| is_passed_on(self.group, &replid))
            || info.keys == 0 && !is_first_return;
        let held = match info.accepts_write_pause() {
            true => self.hold(connection).await.map_err(|error| {
                let refused = "it does not hold its writes back";
                format!("{refused}: {error}")
            }),
            false if info.loading => Err("it was loading its data".to_owned()),
            false => Err("Redis before 6.2 cannot hold its writes back".to_owned()),
        };
        let writes = if held.is_ok() { WritePause::Paused } else { WritePause::NotPaused };
        let info = connection.last_info();
        let effective = own.from.as_ref().ok();
        let effective = effective.and_then(|fork| effective_fork(self.group, fork, primary.as_deref()));
        let is_exact = effective.is_some();
        let (loss, saved) = match (&effective.map_or(own.from.clone(), Ok), held) {
            (Ok(fork), Ok(())) => match self.read(fork).await {
                (Ok(loss), saved) if is_exact => (loss, saved),
                (Ok(loss), saved) => (as_lower_bound(loss), saved),
                (Err(why), Some(saved)) => (unknown(&why, bytes_max(info, fork)), Some(saved)),
                (Err(why), None) => {
                    // With an AOF the estimate would count requests since the process started, not since the fork.
                    let changed = match info.aof {
                        AofState::Off => self.changed(&why).await,
                        AofState::Created | AofState::InUse => None,
                    };
                    (changed.unwrap_or_else(|| unknown(&why, bytes_max(info, fork))), None)
                }
            },
            (Ok(fork), Err(why)) => (unknown(&why, bytes_max(info, fork)), None),
            (Err(why), held) => {
                let since = Fork::of(info).filter(|_| held.is_ok());
                match self.read_since_start(why, since.as_ref()).await {
                    None if has_only_copies && writes == WritePause::Paused => return (writes, None),
                    // Without a saved role, a replica restarts as a master. Until it takes a write, it has only a replica's data.
                    None if own.switch.is_none() && self.is_restarted_member() && writes == WritePause::Paused => {
                        (unknown(WriteLoss::REPLICA_WITHOUT_POSITION, None), None)
                    }
                    None => (unknown(why, None), None),
                    Some(found) => found,
                }
            }
        };
        if has_only_copies && own.switch.is_none() && !loss.is_possible() {
            return (writes, None);
        }
        let lost = LostWrites {
            instance: self.address,
            at: context.times().wall,
            loss,
            saved,
            kept: None,
            switch: own.switch,
            run_id: Some(info.run_id.clone()),
            confirmed: None,
        };
        (writes, Some(lost))
    }

    /// Whether this instance has restarted with data from before a failover that is proven to have lost nothing. It was the primary then,
    /// or a replica of the history `streamed`.
    fn was_left_without_loss(
        &self,
        info: &InstanceInfo,
        streamed: Option<&str>,
        primary: Option<&InstanceInfo>,
    ) -> bool {
        let context = self.fence.context;
        let is_its_switch = |switch: &&Switch| match streamed {
            Some(replid) => switch.fork.as_ref().is_some_and(|fork| *fork.replid == *replid),
            None => switch.from == self.address,
        };
        let Some(switch) = self.group.switches.iter().rfind(is_its_switch) else {
            return false;
        };
        let (Some(fork), Some(former)) = (&switch.fork, context.sightings().sighting(self.group.id, switch.from))
        else {
            return false;
        };
        let present = context.sightings().sighting(self.group.id, self.group.primary);
        let is_kept = effective_fork(self.group, fork, primary).as_ref() == Some(fork)
            || present.is_some_and(|present| has_appended_past(self.group, fork, &present));
        let restarted = (switch.from == self.address).then_some(info);
        // Once it has replicated from the new primary, its files are no longer those of that failover.
        let has_rejoined = restarted.is_some()
            && primary
                .and_then(|primary| primary.lineage.as_ref())
                .is_some_and(|ids| !former.offset_history.key_counts(&ids.replid).is_empty());
        is_kept && !has_rejoined && is_proven_lossless(&context.state(), self.group, switch, &former, restarted)
    }

    /// Reports the writes accepted since startup by a process that replaced the one the group knew,
    /// whose data is gone. `None` if there are none.
    async fn read_since_start(
        &self,
        why: &str,
        start: Option<&Fork>,
    ) -> Option<(WriteLoss, Option<NodeLostWritesFile>)> {
        // A process that loaded its data also knows where that history ended, so its stream can be read from there.
        if let Some(start) = start {
            match self.read(start).await {
                (Ok(WriteLoss::Counted(count)), saved) => {
                    let count = LossCount { at_least: true, ..count };
                    return (count.writes > 0).then_some((WriteLoss::Counted(count), saved));
                }
                (Err(missing), Some(saved)) => {
                    return Some((unknown(&format!("{why}, and {missing}"), None), Some(saved)));
                }
                _ => {}
            }
        }
        self.changed(why).await.map(|loss| (loss, None))
    }

    /// Estimates from INFO counters how much a process has written when its stream cannot be read.
    /// `None` if it wrote nothing or the counters are unavailable.
    async fn changed(&self, why: &str) -> Option<WriteLoss> {
        let asked = ["persistence", "commandstats"].map(|section| request(["INFO", section]));
        let links = self.fence.context.links();
        let replies = links.ask(self.login(self.address), asked.into(), REQUEST_TIMEOUT).await.ok()?;
        let info = replies.first()?.as_text()?;
        // With an AOF, count requests instead: the changes since the last save include those replayed at startup.
        let (writes, requests) = if info_number(info, "aof_enabled")? == 0 {
            (info_number(info, "rdb_changes_since_last_save")?, 0)
        } else {
            let stats = replies.get(1)?.as_text()?;
            (count_data_requests(stats, is_known_write), count_data_requests(stats, |_| true))
        };
        let taken = match (writes, requests) {
            (0, 0) => return None,
            (0, _) => format!("{} since", count(requests, "request")),
            _ => format!("{} {}", count(writes, "write"), WriteLoss::LACKED),
        };
        Some(unknown(&format!("{why}{}{taken}", WriteLoss::TAKEN), None))
    }

    /// Whether the record shows no more than a restart: it may be from before the restart, or from after it.
    fn is_restarted_member(&self) -> bool {
        self.group
            .members
            .get(&self.address)
            .is_some_and(|member| member.synced || member.old == Some(StaleReason::Restarted))
    }

    /// Whether the instance has never been a full member of the group. A former primary does not
    /// count as new: it may still receive writes after leaving.
    fn is_new(&self) -> bool {
        let member = self.group.members.get(&self.address);
        let was_primary = self.group.switches_from(self.address).next().is_some();
        member.is_none_or(|member| member.joining) && !was_primary
    }

    /// Pauses writes and closes client connections, so that clients look up the primary again. Then
    /// rereads INFO.
    async fn hold(&self, connection: &mut dyn OrderConnection) -> Result<(), OrderError> {
        let fence = Fence { timeout: REQUEST_TIMEOUT, ..self.fence };
        let pause = [request(["CLIENT", "PAUSE", &HOLD_MS.to_string(), "WRITE"])];
        fence.configure(connection, &pause).await?;
        let kill = ["normal", "pubsub"].map(|kind| request(["CLIENT", "KILL", "TYPE", kind]));
        match fence.configure(connection, &kill).await {
            // A refused CLIENT KILL is no failure: the order closes these clients too, if the user is allowed to.
            Ok(()) | Err(OrderError::Refused(_)) => {}
            Err(error) => return Err(error),
        }
        connection.refresh(REQUEST_TIMEOUT).await.map(|_| ())
    }

    /// Counts the writes since `fork`, and saves them if this node has a lost-writes directory.
    async fn read(&self, fork: &Fork) -> (Result<WriteLoss, String>, Option<NodeLostWritesFile>) {
        let context = self.fence.context;
        let leaver = LostWritesQuery {
            group: self.group.clone(),
            login: self.login(self.address),
            fork: fork.clone(),
            primary: self.login(self.group.primary),
            now: context.times().wall,
        };
        let (count, saved) = context.links().own_writes(leaver).await;
        (count.and_then(loss), saved)
    }

    fn login(&self, address: Address) -> InstanceConnectInfo {
        InstanceConnectInfo::new(address, &self.group.config)
    }

    /// Returns what the switch of a report is known to have lost, if the report itself is only a doubt. It replaces the record of the
    /// switch, and must not hide an accepted gap.
    fn loss_behind_doubt(&self, lost: &LostWrites) -> Option<WriteLoss> {
        if lost.loss.is_certain() || !lost.loss.is_possible() {
            return None;
        }
        let context = self.fence.context;
        let switch = self.group.switches_from(self.address).find(|switch| Some(switch.revision) == lost.switch)?;
        let state = context.state();
        if let Some(known) = state.history().get(switch.revision).and_then(|record| record.lost())
            && matches!(known.loss, WriteLoss::Unknown { .. })
            && known.loss.is_certain()
        {
            return Some(known.loss.clone());
        }
        // The stream of a process that still runs has been judged by its content, or by its size.
        let is_restarted = switch.from_run_id.as_ref().is_some_and(|old| old != self.fence.process);
        let former = context.sightings().sighting(self.group.id, self.address)?;
        (is_restarted && was_seen_past_fork(switch, &former)).then(|| unknown(WriteLoss::RESTARTED_AHEAD, None))
    }

    /// Commits the report. If that fails the order must wait, or the writes would be discarded unreported.
    pub(super) async fn commit(&self, lost: LostWrites) -> Result<(), OrderError> {
        let lost = LostWrites { loss: self.loss_behind_doubt(&lost).unwrap_or(lost.loss), ..lost };
        let (group, address) = (&self.group.name, self.address);
        let text = cfgserver_model::text::format_loss(&lost.loss);
        tracing::info!(target: "cfgserver::control", %group, %address, loss = text, "instance is about to resync from the primary");
        let command = Command::LoseWrites { group: self.group.id, lost: lost.clone() };
        let context = self.fence.context;
        let committed = within(context, COMMIT_TIMEOUT, context.propose(command, None)).await;
        // With slow disks each commit may time out, so the previous attempt's report counts if it is committed by now.
        let state = context.state();
        let known = state.group(self.group.id).and_then(|group| group.lost.as_ref());
        let is_known =
            known.is_some_and(|known| known.covers(&lost) || known.has_same_origin(&lost) && known.loss.is_possible());
        match matches!(committed, Some(Ok(_))) || is_known || !lost.loss.is_possible() {
            true => Ok(()),
            false => Err(OrderError::LossUnreported),
        }
    }
}

/// Lets clients write again. They find a replica, unless the order failed.
pub(super) async fn unpause_writes(connection: &mut dyn OrderConnection, process: &RunId) {
    if connection.last_info().run_id == *process {
        // Ignore a failure: the pause times out anyway.
        let unpause = [request(["CLIENT", "UNPAUSE"])];
        _ = connection.send(&unpause, &|_| true, REQUEST_TIMEOUT).await;
    }
}

/// The loss if the primary may also lack writes from before the fork.
fn as_lower_bound(loss: WriteLoss) -> WriteLoss {
    match loss {
        WriteLoss::Counted(LossCount { writes: 0, .. }) => {
            unknown("the primary has restarted since, and may have less", None)
        }
        WriteLoss::Counted(count) => WriteLoss::Counted(LossCount { at_least: true, ..count }),
        WriteLoss::Unknown { .. } => loss,
    }
}

/// Whether the stream of a replica shows no write since it has loaded its files. A former primary that has restarted as a master, and was
/// then disconnected, forks from the end of its snapshot.
fn has_only_its_files(info: &InstanceInfo) -> bool {
    let ends_at_fork = info.fork_position().is_some_and(|fork| !has_writes_between(fork.offset, info.data_offset()));
    info.data_offset() <= InstanceInfo::NO_OFFSET || info.has_stepped_down() && ends_at_fork
}

fn unknown(why: &str, bytes_max: Option<u64>) -> WriteLoss {
    let why = why.into();
    WriteLoss::Unknown { why, bytes_max }
}

/// Converts a count into a loss. Fails if it contains only deletions that may be key expirations.
fn loss(count: LossCount) -> Result<WriteLoss, String> {
    if count.writes == 0 && count.at_least {
        return Err(WriteLoss::ONLY_DELETIONS.to_owned());
    }
    Ok(WriteLoss::Counted(count))
}

/// Returns an upper bound on the bytes written since `fork`. Includes replication pings.
fn bytes_max(info: &InstanceInfo, fork: &Fork) -> Option<u64> {
    Some((info.primary_offset + 1).saturating_sub(fork.first))
}
