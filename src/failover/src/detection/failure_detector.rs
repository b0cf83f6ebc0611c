//! Failure detector for one instance: turns probe results into a verdict.
//!
//! The caller records probes, replies, connection errors and local stalls.
//! [`FailureDetector::update_verdict`] then updates the verdict, and [`FailureDetector::deadline`] says when
//! it can next change.
//!
//! An instance is Down while at least one [`DownCause`] holds; otherwise it is Up after its first
//! acceptable reply. A node that cannot open connections for a local reason reaches no Down
//! verdict.
//!
//! As in Sentinel, down-after counts from the first probe without an acceptable reply, never from the last reply. So the PING
//! interval affects how late an instance is Down, but cannot make it Down early.
//!
//! A busy primary and a lost host both miss their PINGs. But the busy primary's kernel still acknowledges them, or it replies `BUSY`.
//! Each such *sign of life* restarts down-after, until busy-down-after has passed since the first unanswered probe.

use cfgserver_model::defects::{self, Mutation};
use cfgserver_model::{DurationMs, InstanceInfo, Instant, Role, RunId, Verdict};

use crate::detection::Stall;

/// Maximum interval between connection attempts, and between PINGs while the group has a failure or
/// a Down vote.
const PERIOD_MAX_MS: DurationMs = 1_000;
/// Maximum PING interval in a healthy group.
const CALM_MAX_MS: DurationMs = 3_000;
/// Number of PINGs per down-after period, unless the minimum interval allows fewer.
const PINGS_IN_DOWN_AFTER: DurationMs = 10;
/// The last probe of a failing instance is sent this fraction of down-after before the verdict.
const LAST_PROBE_DIVISOR: DurationMs = 100;
/// Minimum PING interval for a replica at [`ProbeLevel::Sparse`].
const SPARSE_REPLICA_MS: DurationMs = 2_000;
/// Time beyond down-after for which an instance recorded as primary may report `role:slave`. INFO is read once a
/// second, and one report is not enough.
const ROLE_GRACE_MS: DurationMs = 2_000;

/// Maximum PING interval for a replica about which this node decides nothing.
const DISTANT_MAX_MS: DurationMs = 5_000;

/// PING and INFO interval for an instance that other nodes probe closely.
pub(crate) const REMOTE_MS: DurationMs = 60_000;

/// Minimum time for which rejected credentials count as a sign of life. Authentication is retried
/// once a second.
const LOCKED_MS_MIN: DurationMs = 2 * PERIOD_MAX_MS;

/// Parameters of a failure detector: the group's settings, the instance's recorded role and the
/// probe level.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DetectorRules {
    /// The instance's role in the replicated state.
    pub recorded_role: Role,
    /// How long a probe may go without an acceptable reply before the instance is Down.
    pub down_after_ms: DurationMs,
    /// How long signs of life can keep a primary Up, and how long a script may run before it is killed.
    pub busy_down_after_ms: DurationMs,
    /// Refused connections for this long make the instance Down; 0 turns that off.
    pub refused_after_ms: DurationMs,
    /// A restarted primary that keeps replying LOADING for this long is Down; 0 turns that off.
    pub reboot_down_after_ms: DurationMs,
    /// Minimum PING interval.
    pub min_interval_ms: DurationMs,
    /// Maximum PING interval. Takes effect only if it is below a second.
    pub max_interval_ms: DurationMs,
    /// How closely this node probes the instance.
    pub level: ProbeLevel,
}

/// How closely a node probes an instance.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ProbeLevel {
    /// Lowest rate: the group is healthy, and other nodes probe the instance closely. May also
    /// apply to the primary.
    Remote,
    /// Reduced rate: the group is healthy, and another node leads. A replica that was Up is probed
    /// rarely, because the leader selects candidates from its own sightings and nodes vote only on
    /// primaries.
    Distant,
    /// Down to half the normal rate, in a healthy group of a large fleet.
    Sparse,
    /// Normal rate in a healthy group.
    #[default]
    Calm,
    /// The group is healthy, but this node has no connection to the instance or no Up verdict.
    Near,
    /// The group has a Down vote: replicas are probed as closely as the primary.
    Alert,
}

/// An instance's reply to PING, as classified for failure detection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PingReply {
    /// `+PONG`
    Pong,
    /// `-LOADING` or `-MASTERDOWN`: alive, but not ready.
    NotReady,
    /// `-BUSY`: a script or a module blocks the instance.
    Busy,
    /// The instance rejects this node's credentials or has reached `maxclients`. It may still serve
    /// other clients.
    Locked,
    /// Any other reply: the process answers, but does not serve.
    Unacceptable,
}

/// The reason for a Down verdict.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DownCause {
    /// No acceptable reply arrived for down-after.
    Silence,
    /// No acceptable reply arrived for down-after, because the instance rejects this node's
    /// credentials or has reached `maxclients`. This node cannot tell whether it serves other
    /// clients.
    Locked,
    /// Connections were refused for refused-after.
    Refused,
    /// The process was restarted and has been loading for reboot-down-after.
    Reboot,
    /// The instance is recorded as primary and reports `role:slave`.
    WrongRole,
}

impl std::fmt::Display for DownCause {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Silence => "no reply",
            Self::Locked => "login rejected or too many clients",
            Self::Refused => "connection refused",
            Self::Reboot => "still loading after a restart",
            Self::WrongRole => "the primary reports that it is a replica",
        })
    }
}

/// Changes detected by comparing an INFO reply with the previous one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct InfoChanges {
    /// Whether a different process replied than before.
    pub rebooted: bool,
    /// The reported role, if it differs from the previous one (initially the recorded role).
    pub new_role: Option<Role>,
}

/// Tracks the probe results of one instance and derives this node's verdict about it.
#[derive(Clone, Debug)]
pub struct FailureDetector {
    rules: DetectorRules,
    verdict: Verdict,
    /// Last acceptable reply.
    ok_at: Option<Instant>,
    /// Present if a PING was sent or a connection attempted since the last acceptable reply.
    silence: Option<Silence>,
    refused: Option<Streak>,
    /// Since when a local error has kept this node from opening connections.
    unable_since: Option<Instant>,
    /// Whether a local connection error made the verdict Unknown, with no acceptable reply since.
    out_of_sight: bool,
    /// When the instance last rejected this node's credentials, or was at `maxclients`.
    locked_at: Option<Instant>,
    wrong_role: Option<Streak>,
    rebooted_at: Option<Instant>,
    /// Run id and uptime of the process that replied last.
    process: Option<(RunId, u64)>,
    role: Role,
    role_since: Instant,
}

/// The wait for an acceptable reply.
#[derive(Clone, Copy, Debug)]
struct Silence {
    /// When the first probe was sent, moved forward by this node's stalls.
    from: Instant,
    /// The earliest time for a verdict: see [`FailureDetector::on_turn`].
    not_before: Instant,
    /// The last sign of life since then, moved forward likewise.
    alive_at: Option<Instant>,
    /// Whether the allowed time had passed in an earlier turn.
    has_run_out: bool,
}

/// An uninterrupted run of the same observation.
#[derive(Clone, Copy, Debug)]
struct Streak {
    first: Instant,
    last: Instant,
}

impl DetectorRules {
    /// Whether signs of life postpone the verdict.
    pub fn tolerates_busy(&self) -> bool {
        self.recorded_role == Role::Primary && self.busy_down_after_ms > self.down_after_ms
    }

    /// Returns the maximum milliseconds between connection attempts: the PING interval, capped at a
    /// second.
    pub fn retry_ms(&self) -> DurationMs {
        self.period_ms().min(self.slowest_ms())
    }

    fn slowest_ms(&self) -> DurationMs {
        self.max_interval_ms.clamp(1, PERIOD_MAX_MS)
    }

    /// Returns the PING interval in milliseconds.
    pub fn period_ms(&self) -> DurationMs {
        let slowest = self.slowest_ms();
        let share_ms = self.down_after_ms / PINGS_IN_DOWN_AFTER;
        let bounded = |ms: DurationMs| ms.clamp(self.min_interval_ms.min(slowest), slowest);
        let rarely_ms = match (self.recorded_role, self.level) {
            (_, ProbeLevel::Remote) => REMOTE_MS,
            (Role::Replica, ProbeLevel::Distant) => self.down_after_ms.clamp(PERIOD_MAX_MS, DISTANT_MAX_MS),
            (Role::Replica, ProbeLevel::Near) => slowest,
            (Role::Replica, ProbeLevel::Calm) => share_ms.clamp(PERIOD_MAX_MS, CALM_MAX_MS),
            (Role::Replica, ProbeLevel::Sparse) => self.down_after_ms.clamp(SPARSE_REPLICA_MS, CALM_MAX_MS),
            (Role::Primary, ProbeLevel::Distant | ProbeLevel::Sparse | ProbeLevel::Calm)
                if share_ms > PERIOD_MAX_MS =>
            {
                share_ms.min(CALM_MAX_MS)
            }
            (Role::Primary, ProbeLevel::Sparse) => return bounded(2 * share_ms),
            _ => return bounded(share_ms),
        };
        // A maximum interval below one second was set by an operator, and applies at every probe level.
        if slowest < PERIOD_MAX_MS { slowest } else { rarely_ms }
    }
}

impl FailureDetector {
    /// Creates a detector that has had no reply yet.
    pub fn new(rules: DetectorRules, now: Instant) -> Self {
        Self {
            rules,
            verdict: Verdict::Unknown,
            ok_at: None,
            silence: None,
            refused: None,
            unable_since: None,
            out_of_sight: false,
            locked_at: None,
            wrong_role: None,
            rebooted_at: None,
            process: None,
            role: rules.recorded_role,
            role_since: now,
        }
    }

    pub fn rules(&self) -> &DetectorRules {
        &self.rules
    }

    /// Replaces the rules. A new down-after also applies to a probe that is already unanswered.
    pub fn configure(&mut self, rules: DetectorRules) {
        if rules.recorded_role != self.rules.recorded_role {
            self.wrong_role = None;
            self.rebooted_at = None;
        }
        self.rules = rules;
    }

    /// Records that a PING was sent or a connection attempt started.
    pub fn on_probe_sent(&mut self, now: Instant) {
        self.silence.get_or_insert(Silence { from: now, not_before: now, alive_at: None, has_run_out: false });
    }

    /// Records that the probe runs, `late_ms` after it was due.
    ///
    /// After a pause of this node, even one too short for a stall, timers can fire before the replies that arrived meanwhile
    /// are read. So the verdict never falls in the turn in which down-after runs out, and a late turn postpones it by its
    /// lateness. Later turns do not, or an overloaded node would never vote.
    pub fn on_turn(&mut self, late_ms: DurationMs, now: Instant) {
        if let Some(silence) = &mut self.silence
            && !silence.has_run_out
            && !self.verdict.is_down()
        {
            let reading_ms = late_ms.min(self.rules.down_after_ms / 2).max(1);
            silence.not_before = silence.not_before.max(now.plus(reading_ms));
            silence.has_run_out = now >= silence.runs_out_at(&self.rules);
        }
    }

    /// Records a reply to PING.
    pub fn on_ping_reply(&mut self, answer: PingReply, now: Instant) {
        self.on_local_recovery(now);
        self.refused = None;
        self.locked_at = (answer == PingReply::Locked).then_some(now);
        if answer == PingReply::Pong {
            self.rebooted_at = None;
        }
        match answer {
            PingReply::Pong | PingReply::NotReady => {
                self.ok_at = Some(now);
                self.out_of_sight = false;
                self.silence = None;
            }
            PingReply::Busy => self.on_sign_of_life(now),
            // Clients that wait for a busy instance can fill `maxclients`.
            PingReply::Locked => {}
            // An instance that replies with another error is broken, not busy.
            PingReply::Unacceptable => {
                if let Some(silence) = &mut self.silence {
                    silence.alive_at = None;
                }
            }
        }
    }

    /// Records that the instance replied `BUSY`, or that its host acknowledged a probe, at that time.
    pub fn on_sign_of_life(&mut self, at: Instant) {
        if self.seeks_signs_of_life(at)
            && let Some(silence) = &mut self.silence
            && at > silence.alive_at.unwrap_or(silence.from)
        {
            silence.alive_at = Some(at);
            silence.has_run_out = false;
        }
    }

    /// Whether a sign of life would postpone a Down verdict, or end one that an outage of the network has caused.
    pub fn seeks_signs_of_life(&self, now: Instant) -> bool {
        let has_time = |silence: Silence| now.since(silence.from) < self.rules.busy_down_after_ms;
        self.rules.tolerates_busy() && self.silence.is_some_and(has_time) && !defects::is_on(Mutation::BusyIsDown)
    }

    /// Returns since when a primary has not replied, if it is not Down and still shows signs of life.
    pub fn busy_since(&self, now: Instant) -> Option<Instant> {
        let silence = self.silence?;
        let is_recent = now.since(silence.alive_at?) < self.rules.down_after_ms / 2;
        (is_recent && self.rules.tolerates_busy() && !self.verdict.is_down()).then_some(silence.from)
    }

    /// Whether the instance is Down, and has had all the time that a busy one gets.
    pub fn has_exceeded_busy_time(&self, now: Instant) -> bool {
        let is_over = |silence: Silence| now.since(silence.from) >= self.rules.busy_down_after_ms;
        self.verdict.is_down() && self.silence.is_some_and(is_over)
    }

    /// Records a connection that was refused, or reset before any reply. Attempts that are far
    /// apart do not form a streak.
    pub fn on_connection_refused(&mut self, now: Instant) {
        let gap_max_ms = 2 * self.rules.retry_ms() + PERIOD_MAX_MS;
        self.refused = Some(Streak::extend(self.refused, now, gap_max_ms));
    }

    /// Whether a connection was refused since the last reply to PING.
    pub fn was_refused(&self) -> bool {
        self.refused.is_some()
    }

    /// Records that this node cannot open connections, for example because it is out of file
    /// descriptors. Until it can, the instance does not become Down; after down-after its verdict
    /// is Unknown.
    pub fn on_local_error(&mut self, now: Instant) {
        self.unable_since.get_or_insert(now);
    }

    /// Records that this node can attempt connections again, whatever their result. The time in
    /// which it could not does not count towards down-after.
    pub fn on_local_recovery(&mut self, now: Instant) {
        if let Some(from) = self.unable_since.take() {
            self.discount_stall(Stall { from, to: now });
        }
    }

    /// Records an INFO reply, and returns whether the process or its role changed.
    pub fn on_info(&mut self, info: &InstanceInfo, now: Instant) -> InfoChanges {
        self.refused = None;
        let restarted = |(run_id, uptime_s): &(RunId, u64)| {
            // A substitute run id may stay the same after a restart, so a lower uptime counts as a restart too.
            let younger = !run_id.is_real() && info.uptime_s < *uptime_s;
            *run_id != info.run_id || younger
        };
        let rebooted = self.process.as_ref().is_some_and(restarted);
        if rebooted {
            self.rebooted_at = Some(now);
        }
        self.process = Some((info.run_id.clone(), info.uptime_s));
        let new_role = (self.role != info.role).then_some(info.role);
        if new_role.is_some() {
            self.role = info.role;
            self.role_since = now;
        }
        let wrong = self.rules.recorded_role == Role::Primary && info.role == Role::Replica;
        self.wrong_role = wrong.then(|| Streak::extend(self.wrong_role, now, DurationMs::MAX));
        InfoChanges { rebooted, new_role }
    }

    /// Discounts a stall of this node, during which replies could not be read. An existing Down
    /// verdict stays; if its cause was not silence, the stall is still subtracted from the silence.
    pub fn discount_stall(&mut self, stall: Stall) {
        if defects::is_on(Mutation::StallJudged) {
            return;
        }
        if self.verdict.is_down() {
            if !matches!(self.cause(stall.from), Some(DownCause::Silence | DownCause::Locked)) {
                self.discount_silence(stall);
            }
            return;
        }
        self.discount_silence(stall);
        self.rebooted_at = self.rebooted_at.map(|at| stall.discount(at));
        for streak in [&mut self.refused, &mut self.wrong_role].into_iter().flatten() {
            streak.first = stall.discount(streak.first);
        }
    }

    /// Re-evaluates the verdict, and returns it if it changed.
    pub fn update_verdict(&mut self, now: Instant) -> Option<Verdict> {
        let cause = self.cause(now);
        self.out_of_sight |= cause.is_some() && self.unable_since.is_some() && !self.verdict.is_down();
        let verdict = match cause {
            Some(_) if self.verdict.is_down() => self.verdict,
            Some(_) if self.unable_since.is_some() => Verdict::Unknown,
            Some(_) => Verdict::Down { since: now },
            None if self.ok_at.is_some() && !self.out_of_sight => Verdict::Up,
            None => Verdict::Unknown,
        };
        let changed = verdict != self.verdict;
        self.verdict = verdict;
        changed.then_some(verdict)
    }

    pub fn verdict(&self) -> Verdict {
        self.verdict
    }

    /// Returns why the instance is Down, or would be after the next [`FailureDetector::update_verdict`].
    pub fn cause(&self, now: Instant) -> Option<DownCause> {
        let holds = |from: Option<Instant>, limit_ms: DurationMs| from.is_some_and(|from| now.since(from) >= limit_ms);
        let rules = &self.rules;
        let loading = self.rebooted_at.filter(|_| self.reboot_counts());
        let refusing = self.refused.filter(|_| rules.refused_after_ms > 0);
        let role_limit_ms = rules.down_after_ms.saturating_add(ROLE_GRACE_MS);
        let silent = self.silence_ends().is_some_and(|end| now >= end);
        if silent && !self.is_locked(now) {
            Some(DownCause::Silence)
        } else if refusing.is_some_and(|streak| streak.length_ms() >= rules.refused_after_ms) {
            Some(DownCause::Refused)
        } else if holds(loading, rules.reboot_down_after_ms) {
            Some(DownCause::Reboot)
        } else if self.wrong_role.is_some_and(|streak| streak.length_ms() >= role_limit_ms) {
            Some(DownCause::WrongRole)
        } else {
            silent.then_some(DownCause::Locked)
        }
    }

    /// Whether the instance recently rejected this node. A rejection is a sign of life, so the
    /// cause is `Silence` only after the usual time without any reply.
    fn is_locked(&self, now: Instant) -> bool {
        self.locked_at.is_some_and(|at| now.since(at) < self.locked_for_ms())
    }

    fn locked_for_ms(&self) -> DurationMs {
        self.rules.down_after_ms.max(LOCKED_MS_MIN)
    }

    /// Whether half of down-after has passed without an acceptable reply. A second connection is
    /// then tried before the verdict, because the first one may be broken.
    pub fn wants_second_connection(&self, now: Instant) -> bool {
        self.silence.is_some_and(|silence| now.since(silence.from) >= self.rules.down_after_ms / 2)
    }

    /// The next time after `now` at which the verdict or [`FailureDetector::wants_second_connection`] changes if no
    /// reply arrives.
    pub fn deadline(&self, now: Instant) -> Option<Instant> {
        let loading = self.rebooted_at.filter(|_| self.reboot_counts());
        let moments = [
            self.silence.map(|silence| silence.from.plus(self.rules.down_after_ms / 2)),
            self.silence_ends(),
            loading.map(|from| from.plus(self.rules.reboot_down_after_ms)),
            self.locked_at.map(|at| at.plus(self.locked_for_ms())),
        ];
        moments.into_iter().flatten().filter(|moment| *moment > now).min()
    }

    /// Returns the time at which one more refused connection would make the instance Down, so that
    /// an attempt can be scheduled for it.
    pub fn refused_due(&self) -> Option<Instant> {
        let streak = self.refused.filter(|_| self.rules.refused_after_ms > 0)?;
        let due = streak.first.plus(self.rules.refused_after_ms);
        (streak.last < due).then_some(due)
    }

    /// Returns when to probe for the last time before the verdict. An instance that refused or rejected the previous probe may
    /// have recovered since, and cannot say so unasked.
    pub fn last_probe_due(&self) -> Option<Instant> {
        let silence = self.silence.filter(|_| self.locked_at.is_none())?;
        let lead_ms = self.rules.down_after_ms / LAST_PROBE_DIVISOR;
        Some(silence.runs_out_at(&self.rules).minus(lead_ms))
    }

    /// Whether the instance reports `role:slave` although it is recorded as primary. INFO is then read every second.
    pub fn reports_wrong_role(&self) -> bool {
        self.wrong_role.is_some()
    }

    /// Whether the process of a recorded primary was restarted and has not replied PONG since, while reboot-down-after
    /// is set.
    pub fn is_rebooting(&self) -> bool {
        self.rebooted_at.is_some() && self.reboot_counts()
    }

    /// Time of the last acceptable reply.
    pub fn ok_at(&self) -> Option<Instant> {
        self.ok_at
    }

    /// Returns when the first PING or connection attempt without an acceptable reply was made.
    pub fn unanswered_since(&self) -> Option<Instant> {
        self.silence.map(|silence| silence.from)
    }

    pub fn role_since(&self) -> Instant {
        self.role_since
    }

    /// Returns when the current silence makes the instance Down.
    fn silence_ends(&self) -> Option<Instant> {
        let silence = self.silence?;
        Some(silence.runs_out_at(&self.rules).max(silence.not_before))
    }

    fn discount_silence(&mut self, stall: Stall) {
        if let Some(silence) = &mut self.silence {
            silence.from = stall.discount(silence.from);
            silence.alive_at = silence.alive_at.map(|at| stall.discount(at));
            silence.has_run_out = false;
        }
    }

    fn reboot_counts(&self) -> bool {
        self.rules.recorded_role == Role::Primary && self.rules.reboot_down_after_ms > 0
    }
}

impl Silence {
    /// Returns when the instance has gone without an acceptable reply for as long as it may.
    fn runs_out_at(&self, rules: &DetectorRules) -> Instant {
        match self.alive_at {
            Some(alive_at) if rules.tolerates_busy() => {
                let busy_end = self.from.plus(rules.busy_down_after_ms);
                alive_at.plus(rules.down_after_ms).min(busy_end)
            }
            _ => self.from.plus(rules.down_after_ms),
        }
    }
}

impl Streak {
    fn extend(before: Option<Self>, now: Instant, gap_max_ms: DurationMs) -> Self {
        let unbroken = before.filter(|streak| now.since(streak.last) <= gap_max_ms);
        Self { first: unbroken.map_or(now, |streak| streak.first), last: now }
    }

    fn length_ms(&self) -> DurationMs {
        self.last.since(self.first)
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::expect_used)]
mod tests;
