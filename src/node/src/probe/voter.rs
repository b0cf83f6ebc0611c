//! Sends this node's votes to the leader on the schedule of [`VoteReporter`].

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use cfgserver_failover::probing::{REPORT_TIMEOUT_MS, VoteReporter};
use cfgserver_model::GroupId;
use cfgserver_protocol::VoteAck;
use tokio::sync::Notify;
use tracing::debug;

use super::{ProbeState, VoteTransport, lock};

/// The groups for which this node's vote may have changed. Bounded by the number of groups.
#[derive(Default)]
pub(super) struct ChangedVoteGroups {
    groups: Mutex<BTreeSet<GroupId>>,
    notify: Notify,
}

impl ChangedVoteGroups {
    pub(super) fn mark(&self, group: GroupId) {
        if lock(&self.groups).insert(group) {
            self.notify.notify_one();
        }
    }

    fn take(&self) -> BTreeSet<GroupId> {
        std::mem::take(&mut *lock(&self.groups))
    }

    /// Waits until at least one group is marked.
    async fn wait(&self) {
        while lock(&self.groups).is_empty() {
            self.notify.notified().await;
        }
    }
}

/// Sends vote reports to the current leader, restarting on each leadership change.
pub(super) async fn run(shared: Arc<ProbeState>, votes: Arc<dyn VoteTransport>) {
    let mut leadership = votes.leadership();
    let mut reporter = VoteReporter::new(shared.clock.wall().0);
    loop {
        let led = leadership.borrow_and_update().is_some();
        reporter.leadership_changed(led, shared.clock.now());
        tokio::select! {
            biased;
            changed = leadership.changed() => {
                if changed.is_err() {
                    return;
                }
            }
            () = report(&mut reporter, &shared, votes.as_ref()) => {}
        }
    }
}

/// Sends vote reports to one leader, one at a time.
async fn report(reporter: &mut VoteReporter, shared: &ProbeState, votes: &dyn VoteTransport) {
    let clock = shared.clock;
    while let Some(due) = reporter.due() {
        tokio::select! {
            biased;
            () = shared.changes.wait(), if reporter.reports_changes() => {}
            () = clock.sleep_until(due) => {}
        }
        let sightings = |group| shared.board.sightings(group);
        let moment = (clock.times(), clock.now());
        reporter.set_isolation(votes.last_isolation());
        let report = reporter.report(shared.changes.take(), &shared.board.state(), sightings, moment);
        let is_whole = report.whole;
        let answer = tokio::time::timeout(Duration::from_millis(REPORT_TIMEOUT_MS), votes.report(report)).await;
        let ack = answer.as_ref().ok().and_then(|answer| answer.as_ref().ok());
        if ack != Some(&VoteAck::Taken) && !is_whole {
            debug!(target: "cfgserver::probe", ?answer, "votes not accepted");
        }
        reporter.on_ack(ack, clock.now());
    }
    std::future::pending().await
}
