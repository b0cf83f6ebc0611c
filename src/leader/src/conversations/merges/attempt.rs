//! One attempt at a merge: purges the target, copies all keys, and copies the changes until the source can be closed.

use bytes::Bytes;
use cfgserver_maintenance::planned_work::{
    Convergence, FleetObservations, MergePhase, MergedGroups, Round, RoundVerdict, in_sync_replicas, wait_reason,
};
use cfgserver_model::defects::{self, Mutation};
use cfgserver_model::pools::MergeStage;
use cfgserver_model::replies::missing_libraries;
use cfgserver_model::{DurationMs, Instant};
use cfgserver_state::MergeStep;
use futures_util::future::try_join;
use tracing::info;

use super::closing::{self, ClosingOutcome};
use super::source::{Backlog, Consumers, Source};
use super::target::Target;
use super::{Interruption, MergeJob, POLL_INTERVAL, survey};
use crate::conversations::{LeaderObservations, may_send_orders};

/// The scan is interrupted by a round once so many keys have changed, which bounds the memory for their names.
const CHANGED_KEYS_IN_SCAN: usize = 100_000;
/// After so many bytes the copy waits for the target's replicas, whose buffers would overflow, and checks the target's memory.
const BYTES_BETWEEN_CHECKS: u64 = 8 << 20;
/// How long the copy waits for a replica before it goes on. The source is closed only when every replica is in sync.
const REPLICA_WAIT_MS: DurationMs = 5_000;
/// Time between rounds while the source cannot be closed yet.
const CAUGHT_UP_MS: DurationMs = 300;

pub(super) async fn run(mut job: MergeJob<'_>) -> Result<(), Interruption> {
    let MergeJob { context, term, .. } = job;
    let state = context.state();
    let merge = job.record(&state).cloned().ok_or(Interruption::Waits(Vec::new()))?;
    let is_cancelled = merge.stage != MergeStage::Copying;
    if is_cancelled && merge.copies == 0 {
        job.commit(MergeStep::Purged).await?;
        return Ok(());
    }
    let seen = LeaderObservations::new(context, term, &state);
    let needed = if is_cancelled { vec![&job.groups.target] } else { vec![&job.groups.source, &job.groups.target] };
    let waits = MergedGroups::waits(&state, &needed, &seen, context.times().wall);
    job.groups.chars = seen.chars(&job.groups.pool.name, &merge.desired.ignored_proxies);
    drop(seen);
    drop(state);
    if !waits.is_empty() {
        return Err(Interruption::Waits(waits));
    }
    if !may_send_orders(context, &job.groups.target).await {
        return Err(Interruption::Waits(vec!["this cluster is in observe-only mode".to_owned()]));
    }

    let job = &job;
    let mut target = Target::connect(job, merge.writer.as_ref()).await?;
    let mut position = None;
    loop {
        while job.is_paused()? {
            context.sleep(POLL_INTERVAL).await;
        }
        position = target.purge(position.as_ref(), &merge).await?;
        if position.is_none() {
            break;
        }
    }
    if is_cancelled {
        job.commit(MergeStep::Purged).await?;
        info!(target: "cfgserver::control", group = %job.name(), "keys of the cancelled merge deleted");
        return Ok(());
    }
    prepare(job, &mut target).await?;
    let mut copier = Copier { job, source: Source::track(job).await?, target };
    copier.target.begin_copy().await?;
    job.commit(MergeStep::Copy).await?;
    info!(target: "cfgserver::control", group = %job.name(), into = %merge.desired.into, "merge copies the keys");
    copier.copy_all().await?;
    Ok(copier.catch_up().await?)
}

/// Runs the preflight checks, now that the purge has made room, and gives the target the source's functions.
async fn prepare(job: &MergeJob<'_>, target: &mut Target<'_>) -> Result<(), String> {
    let groups = &job.groups;
    let found = survey(job.context, job.term, groups).await;
    let blockers = groups.blockers(&job.context.state(), &found);
    if !blockers.is_empty() {
        return Err(blockers.join("; "));
    }
    let libraries = |group| found.primary_of(group).map(|primary| primary.libraries.clone()).unwrap_or_default();
    let missing = missing_libraries(&libraries(&groups.source), &libraries(&groups.target)).unwrap_or_default();
    let load = |code: Bytes| vec![Bytes::from_static(b"FUNCTION"), Bytes::from_static(b"LOAD"), code];
    target.write(&missing.into_iter().map(load).collect::<Vec<_>>()).await
}

impl MergeJob<'_> {
    /// Whether maintenance is paused. Fails if the attempt must end.
    fn is_paused(&self) -> Result<bool, String> {
        let state = self.context.state();
        if self.context.term() != Some(self.term) || self.record(&state).is_none() {
            return Err("the merge has changed".to_owned());
        }
        let wall = self.context.times().wall;
        if state.header().planned_work.is_enabled(wall) {
            return Ok(false);
        }
        self.show_waits(wait_reason(&state, &self.groups.target, None, wall).iter().map(ToString::to_string).collect());
        Ok(true)
    }
}

/// The two ends of an attempt.
pub(super) struct Copier<'a> {
    pub(super) job: &'a MergeJob<'a>,
    pub(super) source: Source<'a>,
    pub(super) target: Target<'a>,
}

/// Why keys are copied.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Pass {
    Scan,
    Round,
    /// The source is closed, so nothing may hold the copy up, and every replica of the target must have the keys by this time.
    Closing(Instant),
}

impl Copier<'_> {
    async fn copy_all(&mut self) -> Result<(), String> {
        let mut backlog = Backlog::of_all_keys();
        self.job.show_waits(Vec::new());
        while !self.copy(&mut backlog, Pass::Scan).await? {
            self.round(Pass::Round).await?;
        }
        self.job.context.merges().of(self.job.name()).phase = MergePhase::CatchingUp;
        Ok(())
    }

    /// Copies a backlog, reading the next keys while the last ones are written. Returns whether it is done: a scan gives way to a round.
    async fn copy(&mut self, backlog: &mut Backlog, pass: Pass) -> Result<bool, String> {
        let mut writes = Vec::new();
        let mut checked_at_bytes = backlog.round.bytes;
        loop {
            let (next, ()) = try_join(self.source.read_next(backlog), self.target.write(&writes)).await?;
            let Some(next) = next else { return Ok(true) };
            writes = next;
            if matches!(pass, Pass::Closing(_)) {
                continue;
            }
            self.wait(0).await?;
            if backlog.round.bytes >= checked_at_bytes + BYTES_BETWEEN_CHECKS {
                checked_at_bytes = backlog.round.bytes;
                self.settle(pass).await?;
            }
            if pass == Pass::Scan {
                self.show_scan(backlog.round.keys);
                if self.source.changed_count() > CHANGED_KEYS_IN_SCAN {
                    self.target.write(&writes).await?;
                    return Ok(false);
                }
            }
        }
    }

    fn show_scan(&self, copied: u64) {
        let mut merges = self.job.context.merges();
        let progress = merges.of(self.job.name());
        progress.phase = MergePhase::Copying;
        progress.keys_copied = copied;
        progress.keys = self.source.key_count();
    }

    /// Checks the target, and waits for its replicas. Returns how long that wait took, and which replica has not caught up.
    async fn settle(&mut self, pass: Pass) -> Result<(DurationMs, Option<String>), String> {
        let context = self.job.context;
        let info = self.target.check().await?;
        let began = context.now();
        let state = context.state();
        let target = state.group(self.job.groups.target.id).ok_or("the merge has changed")?;
        let (replicas, deadline) = match pass {
            Pass::Closing(_) if defects::is_on(Mutation::MergeWithoutReplicas) => return Ok((0, None)),
            Pass::Closing(deadline) => {
                let members = target.replicas().filter(|(_, member)| member.quarantine.is_none());
                (members.map(|(address, _)| *address).collect(), deadline)
            }
            Pass::Scan | Pass::Round => {
                (in_sync_replicas(target, &context.seen(target.id)), began.plus(REPLICA_WAIT_MS))
            }
        };
        let lagging = self.target.await_replicas(&replicas, &info, deadline).await.err();
        Ok((context.now().since(began), lagging))
    }

    /// Copies all that has changed before this call.
    pub(super) async fn round(&mut self, pass: Pass) -> Result<Round, String> {
        let began = self.job.context.now();
        self.source.find_changes(Consumers::MayHaveRun).await?;
        let mut backlog = self.source.take_changes();
        self.copy(&mut backlog, pass).await?;
        let (replicas_ms, lagging_replica) = self.settle(pass).await?;
        Ok(Round { took_ms: self.job.context.now().since(began), replicas_ms, lagging_replica, ..backlog.round })
    }

    /// Waits so long, and for as long as maintenance is paused. Fails if the attempt must end.
    async fn wait(&mut self, ms: DurationMs) -> Result<(), String> {
        let context = self.job.context;
        let until = context.now().plus(ms);
        let mut was_paused = false;
        loop {
            if let Some(group) = self.job.groups.replaced_in(&context.state()) {
                return Err(format!("{group} has another primary"));
            }
            let is_paused = self.job.is_paused()?;
            if was_paused && !is_paused {
                self.job.show_waits(Vec::new());
            }
            was_paused = is_paused;
            if !is_paused && context.now() >= until {
                return Ok(());
            }
            context.sleep(POLL_INTERVAL).await;
            self.source.listen().await?;
            self.target.check().await?;
        }
    }

    /// Copies in rounds until the merge is complete.
    async fn catch_up(&mut self) -> Result<(), String> {
        let job = self.job;
        let mut convergence = Convergence::default();
        loop {
            let held_for = job.context.merges().turn_blocker(job.name(), job.context.now());
            held_for.map_or(Ok(()), Err)?;
            self.wait(0).await?;
            let round = self.round(Pass::Round).await?;
            let state = job.context.state();
            // An operator may have allowed a longer pause, or ignored a proxy, since the attempt began.
            let current = job
                .record(&state)
                .and_then(|merge| MergedGroups::of(&state, &job.groups.pool, job.name(), &merge.desired));
            let current = current.ok_or("the merge has changed")?;
            let max_pause_ms = current.desired.max_pause_ms;
            let obstacle = match convergence.judge(&round, max_pause_ms) {
                RoundVerdict::Repeat => continue,
                RoundVerdict::Rest => round.obstacle(job.name(), max_pause_ms),
                RoundVerdict::Close => {
                    let seen = LeaderObservations::new(job.context, job.term, &state);
                    let waits = current.closing_waits(&state, &seen, job.context.times(), seen.now);
                    drop(seen);
                    let is_ready = waits.is_empty() && closing::take_turn(job.context);
                    if !is_ready {
                        [&current.source, &current.target]
                            .into_iter()
                            .for_each(|group| job.context.request_info(group.id));
                        job.show_waits(waits);
                        self.wait(CAUGHT_UP_MS).await?;
                        continue;
                    }
                    match closing::close(self, max_pause_ms).await? {
                        ClosingOutcome::Merged => return Ok(()),
                        ClosingOutcome::Reopened(why) => why,
                    }
                }
            };
            job.show_waits(vec![obstacle]);
            self.rest(convergence.rest(), max_pause_ms).await?;
        }
    }

    /// Rests so long, or until an operator changes the limit of the pause.
    async fn rest(&mut self, ms: DurationMs, max_pause_ms: DurationMs) -> Result<(), String> {
        let job = self.job;
        let until = job.context.now().plus(ms);
        let has_limit =
            || job.record(&job.context.state()).is_some_and(|merge| merge.desired.max_pause_ms == max_pause_ms);
        while job.context.now() < until && has_limit() && self.source.changed_count() < 10 * CHANGED_KEYS_IN_SCAN {
            self.wait(CAUGHT_UP_MS).await?;
        }
        Ok(())
    }
}
