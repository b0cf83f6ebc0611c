//! The write path: executes writes locally on the leader, or forwards them to it in one hop.
//!
//! A write that was never sent is retried until its deadline. One that was sent but not answered is
//! never retried: its outcome is unknown, and the error says so.

use std::sync::Arc;
use std::time::Duration;

use cfgserver_model::defects::{self, Mutation};
use cfgserver_model::{DurationMs, GroupName, Instant, NodeId, RequestedBy, Revision};
use cfgserver_protocol::{
    AdminRequest, Requester, VoteAck, VoteReport, Write, WriteError, WriteReply, group_to_be_managed,
};
use cfgserver_state::sentinel::errors::TOO_OLD;
use cfgserver_state::{BASE_LEVEL, Command, CommandOutcome, Entry, State, migration};
use openraft::errors::{ClientWriteError, RaftError};

use super::handle::PEER_DOWN_MS;
use super::records::{decode, encode};
use super::requests::{Handler, RequestRow, leader_level, proposal_level};
use super::sequences::done;
use super::service::{ForwardBody, Forwarded};
use super::shared::ConsensusCore;
use super::types::TypeConfig;
use crate::peers::{Call, CallError, LinkPurpose};

/// Timeout for a vote report, which is stale after that.
const VOTE_REPORT_TIMEOUT: Duration = Duration::from_millis(500);
/// A write that takes longer than this is assumed to be waiting for a slow disk.
const SLOW_WRITE: Duration = Duration::from_millis(200);
/// How long a write that needs a higher feature level waits for all nodes to report theirs.
const LEVEL_REPORTS_TIMEOUT_MS: DurationMs = 2_000;
/// Backoff before retrying a write that was not sent.
const RETRY_BACKOFF: Duration = Duration::from_millis(10);

/// Whether a command of feature level `wanted` requires raising the cluster's `level`.
fn must_raise(wanted: u32, level: u32) -> bool {
    wanted > level.max(1)
}

/// Rejects feature level `wanted` unless every node supports it. `common` is the level that all
/// nodes support, if all have reported theirs.
fn check_common(wanted: u32, common: Option<u32>) -> Result<(), WriteError> {
    let reason = match common {
        Some(common) if common >= wanted => return Ok(()),
        Some(_) => TOO_OLD,
        None => "a node of the cluster is silent, and may not understand this yet: start it, or remove it",
    };
    Err(WriteError::Refused(reason.to_owned()))
}

impl ConsensusCore {
    /// Proposes a command like [`ConsensusCore::propose`], for callers that already hold the lock on the
    /// command's group name.
    pub(super) async fn propose_locked(&self, command: Command, by: RequestedBy) -> Result<Forwarded, WriteError> {
        self.raise_level_for(&command).await?;
        let entry = Entry::proposed(command, self.clock.times(), by);
        self.check_noticed_lines(&entry)?;
        if defects::is_on(Mutation::EventBeforeCommit) {
            self.feed.publish_uncommitted(&entry);
        }
        let repeated = match &entry.command {
            Command::Set { name, .. } => Some((name.clone(), entry.clone())),
            _ => None,
        };
        let written = tokio::time::timeout(self.write_timeout, self.raft.client_write(entry));
        let written = tokio::select! {
            biased;
            written = written => written,
            done = self.holds_already(repeated) => return Ok(done),
        };
        match written {
            Ok(Ok(response)) => Ok(Forwarded { index: response.log_id.index, reply: response.data }),
            Ok(Err(error)) => Err(write_error(error)),
            Err(_) => Err(WriteError::Unknown),
        }
    }

    /// Refuses to put an imported group into mode `manage` while lines of its Sentinels are unsettled. A fleet file gets the
    /// same refusal from its plan.
    fn check_noticed_lines(&self, entry: &Entry) -> Result<(), WriteError> {
        let (Command::Set { name, .. } | Command::Configure { name, .. }) = &entry.command else {
            return Ok(());
        };
        let before = self.feed.state();
        if before.group_named(name.as_str()).is_none_or(|group| group.noticed_lines.is_empty()) {
            return Ok(());
        }
        let mut after = State::clone(&before);
        cfgserver_state::apply(&mut after, entry);
        let refusal = migration::manage_refusal(&before, &after, &self.node_options());
        if refusal.is_empty() { Ok(()) } else { Err(WriteError::Refused(refusal.join(" | "))) }
    }

    /// Raises the cluster's feature level if the command needs it and every node supports it. Above
    /// the base level, this is done as late as possible: a node stops at an entry that it cannot
    /// decode, so the previous release cannot join afterwards.
    async fn raise_level_for(&self, command: &Command) -> Result<(), WriteError> {
        let wanted = command.level();
        if must_raise(wanted, self.feed.state().header().level) {
            self.check_level(wanted).await?;
            Box::pin(self.propose_locked(Command::Raise { level: wanted }, None)).await?;
        }
        Ok(())
    }

    /// Fails unless the cluster has this feature level, or could be raised to it.
    async fn check_level(&self, wanted: u32) -> Result<(), WriteError> {
        // The base level needs no reports, or a silent node would block failovers.
        if wanted > BASE_LEVEL && must_raise(wanted, self.feed.state().header().level) {
            // Wait briefly: a new leader learns its peers' feature levels only from their next replies.
            let until = self.clock.now().plus(LEVEL_REPORTS_TIMEOUT_MS);
            while self.common_level(&self.metrics()).is_none() && self.clock.now() < until {
                tokio::time::sleep(RETRY_BACKOFF).await;
            }
            check_common(wanted, self.common_level(&self.metrics()))?;
        }
        Ok(())
    }

    /// Resolves if a slow `SET` turns out to be a no-op because the setting already has that value.
    /// Otherwise a client whose retries all time out would never get `OK`. The entry stays in the
    /// log for its event.
    async fn holds_already(&self, repeated: Option<(GroupName, Entry)>) -> Forwarded {
        let Some((name, entry)) = repeated else {
            return std::future::pending().await;
        };
        loop {
            tokio::time::sleep(SLOW_WRITE).await;
            // Retry if the name is locked: a pending command may be removing the group.
            let Ok(_turn) = self.name_locks.lock_name(&name, Duration::ZERO).await else {
                continue;
            };
            let index = *self.feed.watch_applied().borrow();
            let state = self.feed.state();
            let mut after = State::clone(&state);
            let outcome = cfgserver_state::apply(&mut after, &entry).outcome;
            let same =
                matches!(outcome, CommandOutcome::Done { .. }) && after.groups_changed_since(&state).next().is_none();
            if same && self.holds_lease() {
                let reply = done(state.revision());
                return Forwarded { reply, index };
            }
        }
    }

    /// Checks and executes a write on this node, which must be the leader.
    pub(super) async fn write_as_leader(
        self: &Arc<Self>,
        write: &Write,
        requester: Requester,
    ) -> Result<Forwarded, WriteError> {
        let Requester { users, by } = requester;
        let leader_api = || match self.leader_api.get() {
            Some(leader_api) if self.leadership.borrow().is_leader => Ok(leader_api),
            _ => Err(WriteError::NoLeader),
        };
        self.check_users(users)?;
        let row = RequestRow::of(write);
        self.check_disk_space(row.on_low_disk)?;
        let reply = match row.handler {
            Handler::Command(command) => {
                let managed = group_to_be_managed(&self.feed.state(), command);
                if let (Some(group), Ok(leader_api)) = (managed, leader_api()) {
                    leader_api.may_manage(group).await?;
                }
                if let (Command::Monitor { .. } | Command::Configure { .. }, Ok(leader_api)) = (command, leader_api()) {
                    leader_api.may_monitor(command.clone()).await?;
                }
                let resumed = match command {
                    Command::Planned { change } => change.resumed_group(),
                    _ => None,
                };
                let done = self.propose(command.clone(), by).await?;
                if let (Some(group), Ok(leader_api)) = (resumed, leader_api()) {
                    leader_api.resumed(group);
                }
                return Ok(done);
            }
            Handler::RemoveSeen { name, seen } => return self.remove_seen(name.clone(), seen, by).await,
            Handler::Admin(request) => self.administer(request.clone(), by).await?,
            Handler::Service(call) => {
                let leader_api = leader_api()?;
                self.check_level(proposal_level(write)).await?;
                call(leader_api.as_ref(), by).await?
            }
        };
        Ok(Forwarded { reply, index: *self.feed.watch_applied().borrow() })
    }

    /// Rejects a write that was authorized against stale ACL users: the authorizing node may have
    /// been partitioned while its client lost the permission.
    fn check_users(&self, known: Option<Revision>) -> Result<(), WriteError> {
        let changed = self.feed.state().header().users_changed;
        if known.is_none_or(|known| known >= changed) {
            return Ok(());
        }
        Err(WriteError::users_changed())
    }

    /// Executes a write on the current leader. Resolves when it is applied on this node.
    pub(super) async fn write(self: &Arc<Self>, write: Write, requester: Requester) -> Result<WriteReply, WriteError> {
        let limit = RequestRow::of(&write).timeout.duration(self.write_timeout);
        // A node that removes itself may never apply that entry, so it must not wait for it.
        let leaves = write == Write::Admin(AdminRequest::RemoveNode { id: self.me });
        let _redirect = match &write {
            Write::Admin(AdminRequest::MoveNode { id, address }) => Box::pin(self.reach_moved(*id, address)).await,
            _ => None,
        };
        let until = self.clock.now().plus(limit.as_millis() as u64);
        let done = self.try_until(write, requester, until).await?;
        if leaves {
            return Ok(done.reply);
        }
        let mut applied = self.feed.watch_applied();
        let reached = applied.wait_for(|index| *index >= done.index);
        match tokio::time::timeout(self.time_until(until), reached).await {
            Ok(Ok(_)) => Ok(done.reply),
            _ => Err(WriteError::Unknown),
        }
    }

    /// Retries a write until it succeeds, is rejected, has an unknown outcome, or the deadline
    /// passes.
    async fn try_until(
        self: &Arc<Self>,
        write: Write,
        requester: Requester,
        until: Instant,
    ) -> Result<Forwarded, WriteError> {
        // Wait for a leader only for the normal write timeout: longer deadlines are for executing the request.
        let patience_ms = self.write_timeout.as_millis() as u64;
        let mut led_at = self.clock.now();
        loop {
            let leadership = *self.leadership.borrow();
            // Ignore a silent leader: Raft reports it until the next election, and a forwarded write would hang.
            let leader = leadership.leader.filter(|leader| *leader == self.me || self.hears_leader());
            if leader.is_some() {
                led_at = self.clock.now();
            }
            let attempt = match leader {
                Some(leader) if leader == self.me => self.write_as_leader(&write, requester.clone()).await,
                Some(leader) => self.forward(leader, &write, &requester, self.time_until(until)).await,
                None => Err(WriteError::NoLeader),
            };
            match attempt {
                Err(WriteError::NoLeader) if self.clock.now() < until.min(led_at.plus(patience_ms)) => {}
                attempt => return attempt,
            }
            let mut changes = self.leadership.subscribe();
            let changed = changes.wait_for(|now| *now != leadership);
            _ = tokio::time::timeout(RETRY_BACKOFF.min(self.time_until(until)), changed).await;
        }
    }

    /// A node that was restarted at another address hears no leader, but must be able to forward its own move.
    fn hears_leader(&self) -> bool {
        let heard = self.contacts.leader();
        heard.is_none_or(|heard| self.clock.now().since(heard) <= PEER_DOWN_MS)
    }

    async fn forward(
        &self,
        leader: NodeId,
        write: &Write,
        requester: &Requester,
        limit: Duration,
    ) -> Result<Forwarded, WriteError> {
        let address = self.address_of(leader).ok_or(WriteError::NoLeader)?;
        if self.contacts.level(leader).is_some_and(|level| level < leader_level(write)) {
            return Err(WriteError::Refused(TOO_OLD.to_owned()));
        }
        let link = self.links.get(leader, &address, RequestRow::of(write).connection);
        let body = encode(&ForwardBody::new(write.clone(), requester.clone()));
        match link.call_within(Call::Write, body, limit).await {
            Ok(answer) => decode::<Result<Forwarded, WriteError>>(&answer).map_err(|_| WriteError::Unknown)?,
            Err(error) if error.not_sent() => Err(WriteError::NoLeader),
            Err(_) => Err(WriteError::Unknown),
        }
    }

    pub(super) async fn report_votes(&self, report: VoteReport) -> Result<VoteAck, WriteError> {
        let leadership = *self.leadership.borrow();
        let Some(leader) = leadership.leader else {
            return Err(WriteError::NoLeader);
        };
        if leader == self.me {
            let leader_api = self.leader_api.get().filter(|_| leadership.is_leader);
            return Ok(leader_api.map_or(VoteAck::NotLeader, |leader_api| leader_api.votes(self.me, report)));
        }
        let address = self.address_of(leader).ok_or(WriteError::NoLeader)?;
        let link = self.links.get(leader, &address, LinkPurpose::Votes);
        let answer = link.call(Call::Votes, encode(&report), VOTE_REPORT_TIMEOUT).await;
        let answer = answer.map_err(|error| match error {
            CallError::Lost(_) => WriteError::Unknown,
            _ => WriteError::NoLeader,
        })?;
        decode(&answer).map_err(|error| WriteError::Refused(error.to_string()))
    }

    pub(super) fn time_until(&self, until: Instant) -> Duration {
        Duration::from_millis(until.since(self.clock.now()))
    }
}

/// Converts an openraft write error into the error for the client.
pub(super) fn write_error(error: RaftError<TypeConfig, ClientWriteError<TypeConfig>>) -> WriteError {
    match error {
        RaftError::APIError(ClientWriteError::ForwardToLeader(_)) => WriteError::NoLeader,
        RaftError::APIError(ClientWriteError::LogEntryDiscarded(_)) | RaftError::Fatal(_) => WriteError::Unknown,
        RaftError::APIError(ClientWriteError::ChangeMembershipError(error)) => WriteError::Refused(error.to_string()),
        RaftError::APIError(ClientWriteError::PreconditionFailed(error)) => WriteError::Refused(error.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_level_rises_when_a_command_needs_it_and_every_node_understands_that() {
        assert!(!must_raise(1, 0), "a state without a level has the first one");
        assert!(!must_raise(2, 2));
        assert!(must_raise(2, 1) && must_raise(3, 1));
        assert_eq!(check_common(2, Some(2)), Ok(()));
        for common in [None, Some(1), Some(2)] {
            assert!(matches!(check_common(3, common), Err(WriteError::Refused(_))));
        }
    }
}
