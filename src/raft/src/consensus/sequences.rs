//! Sequences of REMOVE, MONITOR and SET that clients run on several nodes at the same time.
//!
//! Tools written for Sentinel configure each node separately: they look up a name, remove it if
//! present, monitor it, set its options, and abort at the first error. Independent Sentinels never
//! see each other's sequences. Here all nodes share one state, so the sequences interleave, and
//! these rules keep them from failing:
//!
//! - REMOVE of a name that another node has just removed succeeds.
//! - REMOVE right after a lookup refers to the group that was looked up. A group monitored since
//!   then stays.
//! - SET on a name that another node has just removed waits for it to be monitored again. If that
//!   does not happen, and a client of this node has just monitored it, the group is recreated as it
//!   was, with the setting.
//!
//! Recent removals are tracked in `recent_names`.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use cfgserver_io::clock::Clock;
use cfgserver_io::lock;
use cfgserver_model::{Event, EventKind, GroupName, InstanceRef, RequestedBy, Revision, Setting};
use cfgserver_protocol::{Requester, Write, WriteError, WriteReply};
use cfgserver_state::{Command, CommandOutcome, Rejection, State};

use super::feed::{AppliedEntry, ApplySink};
use super::recent_names::{RecentGroupNames, recreate_command};
use super::service::Forwarded;
use super::shared::ConsensusCore;

/// How long SET waits for a just-removed name to be monitored again.
const REMONITOR_TIMEOUT: Duration = Duration::from_millis(1_000);
/// Number of lock stripes. Names on the same stripe wait for each other needlessly.
const LOCK_STRIPES: usize = 64;

/// An `ApplySink` that records group removals and forwards everything to `sink`.
pub(super) struct RemovalTrackingSink {
    pub(super) sink: Arc<dyn ApplySink>,
    pub(super) lately: Arc<Mutex<RecentGroupNames>>,
    pub(super) clock: Clock,
    pub(super) before: Mutex<Arc<State>>,
}

impl RemovalTrackingSink {
    fn state_was(&self, state: &Arc<State>) -> Arc<State> {
        let mut before = lock(&self.before);
        std::mem::replace(&mut before, state.clone())
    }
}

impl ApplySink for RemovalTrackingSink {
    fn applied(&self, state: Arc<State>, events: Vec<Event>) {
        let before = self.state_was(&state);
        for event in &events {
            if let EventKind::Unmonitor(InstanceRef::Primary { group: name, .. }) = &event.kind {
                let group = before.group_named(name.as_str()).cloned();
                lock(&self.lately).record_removal(name.clone(), group, self.clock.now());
            }
        }
        self.sink.applied(state, events);
    }

    fn replaced(&self, before: Arc<State>, after: Arc<State>) {
        // Record no removals from a snapshot: the groups that it lacks may have been removed long ago.
        self.state_was(&after);
        self.sink.replaced(before, after);
    }

    fn entry(&self, entry: AppliedEntry<'_>) {
        self.sink.entry(entry);
    }

    fn snapshot(&self, index: u64, state: &State) {
        self.sink.snapshot(index, state);
    }
}

/// Striped locks that serialize creating and removing groups of the same name on the leader, so
/// that a decision based on the applied state stays valid until its command is applied.
pub(super) struct GroupNameLocks([tokio::sync::Mutex<()>; LOCK_STRIPES]);

impl Default for GroupNameLocks {
    fn default() -> Self {
        Self(std::array::from_fn(|_| tokio::sync::Mutex::default()))
    }
}

impl GroupNameLocks {
    /// Locks a name, waiting at most `limit`.
    pub(super) async fn lock_name(
        &self,
        name: &GroupName,
        limit: Duration,
    ) -> Result<tokio::sync::MutexGuard<'_, ()>, WriteError> {
        let mut hasher = DefaultHasher::new();
        name.as_str().hash(&mut hasher);
        let turn = &self.0[hasher.finish() as usize % LOCK_STRIPES];
        let taken = tokio::time::timeout(limit, turn.lock()).await;
        // A timeout means that the cluster commits no writes. Nothing was proposed, so a retry is safe.
        taken.map_err(|_| WriteError::NoLeader)
    }
}

impl ConsensusCore {
    /// Proposes a command; this node must be the leader. Resolves when it is applied here.
    pub(super) async fn propose(&self, command: Command, by: RequestedBy) -> Result<Forwarded, WriteError> {
        let _turn = match &command {
            Command::Monitor { name, .. } | Command::Configure { name, .. } | Command::Remove { name } => {
                Some(self.name_locks.lock_name(name, self.write_timeout).await?)
            }
            _ => None,
        };
        self.propose_locked(command, by).await
    }

    /// Removes a group that a client observed at revision `seen`, unless it was created after that.
    /// This node must be the leader.
    pub(super) async fn remove_seen(
        &self,
        name: GroupName,
        seen: Revision,
        by: RequestedBy,
    ) -> Result<Forwarded, WriteError> {
        let _turn = self.name_locks.lock_name(&name, self.write_timeout).await?;
        if !self.leadership.borrow().is_leader {
            return Err(WriteError::NoLeader);
        }
        let index = *self.feed.watch_applied().borrow();
        let state = self.feed.state();
        let is_newer = state.group_named(name.as_str()).is_some_and(|group| group.created > seen);
        if is_newer {
            let reply = done(state.revision());
            return Ok(Forwarded { reply, index });
        }
        self.propose_locked(Command::Remove { name }, by).await
    }

    /// Executes a local client's write, tolerating the same REMOVE/MONITOR/SET sequence running on
    /// other nodes.
    pub(super) async fn write_in_sequence(
        self: &Arc<Self>,
        write: Write,
        requester: Requester,
    ) -> Result<WriteReply, WriteError> {
        let removes = match &write {
            Write::Command(Command::Set { name, settings }) => return self.set(name, settings, requester).await,
            Write::Command(Command::Remove { name }) | Write::RemoveSeen { name, .. } => Some(name.clone()),
            _ => None,
        };
        let monitors = write.monitors().cloned();
        let reply = self.write(write, requester).await?;
        let now = self.clock.now();
        if let Some(name) = removes.filter(|_| reply.is_done() || is_missing(&reply)) {
            let by_another_node = lock(&self.recent_names).take_removal(&name, now);
            if let WriteReply::Outcome { revision, .. } = &reply
                && by_another_node
            {
                return Ok(done(*revision));
            }
        }
        if let Some(name) = monitors.filter(|_| reply.is_done()) {
            lock(&self.recent_names).record_monitor(name, now);
        }
        Ok(reply)
    }

    async fn set(
        self: &Arc<Self>,
        name: &GroupName,
        settings: &[Setting],
        requester: Requester,
    ) -> Result<WriteReply, WriteError> {
        let until = self.clock.now().plus(self.write_timeout.as_millis() as u64);
        loop {
            let command = Command::Set { name: name.clone(), settings: settings.to_vec() };
            let reply = self.write(Write::Command(command), requester.clone()).await?;
            let now = self.clock.now();
            if !is_missing(&reply) || now >= until || !lock(&self.recent_names).was_removed(name, now) {
                return Ok(reply);
            }
            if self.comes_back(name).await {
                continue;
            }
            let Some(lost) = lock(&self.recent_names).removed_during_setup(name, self.clock.now()) else {
                return Ok(reply);
            };
            let back = self.write(Write::Command(recreate_command(&lost, settings)), requester.clone()).await?;
            if back.is_done() {
                return Ok(back);
            }
            if back.rejection() != Some(&Rejection::DuplicateName) {
                return Ok(reply);
            }
            // Another client has monitored the name at another address meanwhile: retry the SET on that group.
        }
    }

    async fn comes_back(&self, name: &GroupName) -> bool {
        let mut applied = self.feed.watch_applied();
        let back = async {
            while self.feed.state().group_named(name.as_str()).is_none() {
                if applied.changed().await.is_err() {
                    return false;
                }
            }
            true
        };
        tokio::time::timeout(REMONITOR_TIMEOUT, back).await.unwrap_or(false)
    }
}

pub(super) fn done(revision: Revision) -> WriteReply {
    let outcome = CommandOutcome::Done { revision };
    WriteReply::Outcome { outcome, revision }
}

fn is_missing(reply: &WriteReply) -> bool {
    reply.rejection() == Some(&Rejection::NoSuchGroup)
}
