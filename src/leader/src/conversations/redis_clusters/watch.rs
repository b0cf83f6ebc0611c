//! The polling loop of one Redis Cluster. On the leader, each turn also takes the next step of any
//! work.

use std::sync::Arc;
use std::time::Duration;

use cfgserver_model::{
    ClusterWork, DurationMs, GroupConfig, Instant, PlannedWorkMode, RedisCluster, RedisClusterName,
    RedisClusterSnapshot, Revision, ShardMove, Term,
};
use cfgserver_redis_cluster::{
    ClusterDecision, ClusterInput, ClusterOrder, ClusterSightings, ClusterStep, OrderKind, known_nodes, next_step,
    renewed_pause,
};
use cfgserver_state::{Command, RedisClusterChange, State};

use super::calls::{SlotClient, SlotConnectionCache};
use super::orders::StepOrders;
use super::questions::ClusterPoller;
use super::slot_run::SlotRun;
use super::survey::SlotSurvey;
use crate::conversations::LeaderContext;

/// Interval between turns while idle.
const CALM_MS: DurationMs = 1_000;
/// Interval between turns while work is waiting.
const WAITING_MS: DurationMs = 250;
/// Interval between turns while clients are waiting. Also the minimum interval.
const MOVING_MS: DurationMs = 20;
/// How long after a change every turn polls an unhealthy cluster in full. Its nodes suspect an
/// unreachable peer only after a timeout.
const ALERT_MS: DurationMs = 20_000;
/// Interval between full polls of an unhealthy cluster that has not changed recently.
const UNHEALTHY_EVERY_MS: DurationMs = 2_000;
/// Interval between full polls of a healthy cluster.
const CALM_EVERY_MS: DurationMs = 10_000;
/// Minimum delay before the same orders are repeated. Nodes need a moment to reflect them.
const AGAIN_MS: DurationMs = 1_000;
/// Backoff before repeating orders that failed.
const FAILED_MS: DurationMs = 5_000;

/// State of the polling loop of one Redis Cluster.
pub struct ClusterWatch {
    name: RedisClusterName,
    questions: ClusterPoller,
    /// Cached connections, kept only while slot work is in progress.
    kept: SlotConnectionCache,
    survey: SlotSurvey,
    picture: Option<Arc<RedisClusterSnapshot>>,
    news_at: Option<Instant>,
    /// The relevant parts of the replicated state, as of the last turn.
    known: StepDependencies,
    /// The promotion that this node has ordered.
    ordered: Option<ShardMove>,
    last_orders: Option<LastOrders>,
    /// What the work waits for, and since when no step was taken.
    waits: Option<(String, Instant)>,
}

struct LastOrders {
    orders: Vec<ClusterOrder>,
    again_at: Instant,
    fault: Option<String>,
}

/// The parts of the replicated state that the next step depends on.
type StepDependencies = (Option<Revision>, Vec<Revision>, PlannedWorkMode);

impl ClusterWatch {
    pub fn new(name: RedisClusterName) -> Self {
        Self {
            name,
            questions: ClusterPoller::new(GroupConfig::default(), ClusterSightings::default()),
            kept: SlotConnectionCache::default(),
            survey: SlotSurvey::default(),
            picture: None,
            news_at: None,
            known: StepDependencies::default(),
            ordered: None,
            last_orders: None,
            waits: None,
        }
    }

    /// Whether `state` has changed in a way that should start the next turn immediately.
    pub fn has_relevant_change(&self, state: &State) -> bool {
        self.known != self.concerns(state)
    }

    fn concerns(&self, state: &State) -> StepDependencies {
        let cluster = state.redis_cluster(self.name.as_str());
        let is_its = |host| cluster.is_some_and(|cluster| cluster.nodes_on(host).next().is_some());
        let drains = state.drains().filter(|(host, _)| is_its(**host));
        (
            cluster.map(|cluster| cluster.version),
            drains.map(|(_, drain)| drain.version).collect(),
            state.header().planned_work,
        )
    }

    /// Runs one turn: polls the nodes if due, and takes the next step if this node is the leader.
    /// Returns the interval until the next turn, or `None` once the Redis Cluster is removed from
    /// the state.
    pub async fn turn(&mut self, context: &dyn LeaderContext) -> Option<Duration> {
        let (state, began) = (context.state(), context.now());
        let Some(cluster) = state.redis_cluster(self.name.as_str()) else {
            context.redis_clusters().forget(&self.name);
            return None;
        };
        let config = state.config_of(cluster);
        let has_other_login = config.connection_params() != self.questions.config.connection_params();
        if has_other_login {
            self.questions = ClusterPoller::new(config, std::mem::take(&mut self.questions.sightings));
        } else {
            self.questions.config = config;
        }
        if has_other_login || cluster.work.slots.is_none() || context.term().is_none() {
            self.kept = SlotConnectionCache::default();
        }
        let is_concerned = self.has_relevant_change(&state) || has_other_login;
        self.known = self.concerns(&state);
        // A pending step forces a new poll, so that no step is based on replies from an earlier turn.
        let is_working = context.term().is_some() && self.has_step(context, &state, cluster);
        let mut pause_ms = CALM_MS;
        // Poll on every turn during a rollout, which judges a changed node by its next INFO.
        let is_rolled_out =
            !cluster.config.redis.is_empty() && state.rollout().is_some_and(|rollout| rollout.is_open());
        if is_concerned || is_working || is_rolled_out || self.is_due(began) || self.has_news(began).await {
            let mut picture = self.look(context, cluster).await;
            if let Some(term) = context.term() {
                pause_ms = self.lead(context, term, (&state, cluster), &picture).await;
            } else {
                self.waits = None;
            }
            if picture.is_healthy() && !cluster.work.is_pending() && cluster.work.moving.is_none() && !is_working {
                self.survey.refresh(context, &self.questions.config, &picture).await;
            }
            picture.notable = self.survey.found();
            if let Some((why, since)) = &self.waits {
                (picture.waits, picture.waits_ms) = (vec![why.clone()], context.now().since(*since));
            }
            let picture = Arc::new(picture);
            self.picture = Some(picture.clone());
            context.redis_clusters().put(&self.name, picture, self.questions.sightings.clone());
        }
        let took_ms = context.now().since(began);
        Some(Duration::from_millis(pause_ms.saturating_sub(took_ms).max(MOVING_MS)))
    }

    /// Whether there is anything to do or wait for, judging by the last snapshot at the current
    /// time.
    fn has_step(&self, context: &dyn LeaderContext, state: &State, cluster: &RedisCluster) -> bool {
        let Some(picture) = &self.picture else { return true };
        let input = step_input(context, state, cluster, picture);
        let is_soon = |id| input.replaced_in_ms(id).is_some_and(|ms| ms <= UNHEALTHY_EVERY_MS);
        next_step(&input, false) != ClusterDecision::Idle
            || self.waits.is_some()
            || picture.nodes.keys().any(is_soon)
            || known_nodes(cluster, picture) != cluster.nodes
    }

    fn is_due(&self, now: Instant) -> bool {
        let Some(picture) = &self.picture else { return true };
        let is_alert = self.news_at.is_some_and(|at| now.since(at) < ALERT_MS.max(2 * picture.node_timeout_ms));
        let every_ms = match picture.is_healthy() {
            true => CALM_EVERY_MS,
            false if is_alert => 0,
            false => UNHEALTHY_EVERY_MS,
        };
        now.since(picture.at) + CALM_MS / 2 >= every_ms
    }

    async fn has_news(&mut self, now: Instant) -> bool {
        let has_news = self.questions.has_changed().await;
        self.news_at = has_news.then_some(now).or(self.news_at);
        has_news
    }

    async fn look(&mut self, context: &dyn LeaderContext, cluster: &RedisCluster) -> RedisClusterSnapshot {
        let slots = |picture: &RedisClusterSnapshot| (picture.uncovered.count(), picture.disputed.count());
        let presences =
            |picture: &RedisClusterSnapshot| picture.nodes.values().map(|node| node.is_up()).collect::<Vec<_>>();
        let mut picture = self.questions.poll(context, cluster).await;
        // Poll again: nodes reply at different times, so a promotion in between looks like slots with no owner or two.
        if slots(&picture) != (0, 0) && self.picture.as_deref().map(slots) != Some(slots(&picture)) {
            picture = self.questions.poll(context, cluster).await;
        }
        if self.picture.as_deref().map(presences) != Some(presences(&picture)) {
            self.news_at = Some(picture.at);
        }
        picture
    }

    /// Takes the next step as the leader. Returns the interval until the next turn.
    async fn lead(
        &mut self,
        context: &dyn LeaderContext,
        term: Term,
        (state, cluster): (&State, &RedisCluster),
        picture: &RedisClusterSnapshot,
    ) -> DurationMs {
        let input = step_input(context, state, cluster, picture);
        if let Some(pause) = renewed_pause(&input) {
            let orders = StepOrders::new(context, term, cluster, &self.questions.config);
            let pause = [pause];
            if orders.blocker(&pause).await.is_none() {
                // A failure is logged, and the next turn sends the order again.
                orders.send_all(&pause).await;
            }
        }
        let nodes = known_nodes(cluster, picture);
        if nodes != cluster.nodes {
            let on = cluster.version;
            let is_done = commit(context, &self.name, RedisClusterChange::Nodes { on, nodes }).await.is_some();
            return if is_done { MOVING_MS } else { CALM_MS };
        }
        let was_ordered = self.ordered.is_some() && self.ordered == cluster.work.moving;
        let next = next_step(&input, was_ordered);
        let moves_on = matches!(next, ClusterDecision::InProgress(_));
        let waits = match next {
            ClusterDecision::Idle => {
                (self.waits, self.last_orders) = (None, None);
                let due_ms = picture.nodes.keys().filter_map(|id| input.replaced_in_ms(id));
                return due_ms.filter(|ms| *ms > 0).fold(CALM_MS, DurationMs::min);
            }
            ClusterDecision::Blocked(why) | ClusterDecision::InProgress(why) => Some(why),
            ClusterDecision::Step(ClusterStep { job: Some(job), .. }) => {
                let (config, kept) = (&self.questions.config, &self.kept);
                let waited_ms = self.waits.as_ref().map_or(0, |(_, since)| context.now().since(*since));
                let run = SlotRun::new(SlotClient { context, config, kept }, term, cluster, picture, waited_ms);
                run.run(*job).await.err()
            }
            ClusterDecision::Step(step) => self.take(context, term, cluster, step).await.err(),
        };
        let since = self.waits.take().filter(|_| !moves_on).map_or(context.now(), |(_, since)| since);
        self.waits = waits.map(|why| (why, since));
        match &self.waits {
            Some(_) if context.now().since(since) > ALERT_MS => CALM_MS,
            // Poll often during a replacement: the spare's steps are short, except for its full resync.
            Some(_) if cluster.work.replacing.is_some() && !moves_on && context.now().since(since) < CALM_MS => {
                3 * MOVING_MS
            }
            // Poll often during a migration: if the source dies, clients miss moved keys until its successor is told.
            Some(_) if cluster.work.slots.is_some() => 3 * MOVING_MS,
            Some(_) if cluster.work.moving.is_none() && cluster.work.recovery.is_none() => WAITING_MS,
            _ => MOVING_MS,
        }
    }

    /// Commits a step and sends its orders. The error describes what the step is waiting for.
    async fn take(
        &mut self,
        context: &dyn LeaderContext,
        term: Term,
        cluster: &RedisCluster,
        step: ClusterStep,
    ) -> Result<(), String> {
        let last = self.last_orders.as_ref().filter(|last| last.orders == step.orders);
        if let Some(last) = last.filter(|last| context.now() < last.again_at) {
            let given =
                || last.orders.first().map(|order| format!("command sent to {}: {}", order.address, order.kind));
            return Err(last.fault.clone().or_else(given).unwrap_or_default());
        }
        let config = self.questions.config.clone();
        let mut orders = StepOrders::new(context, term, cluster, &config);
        let mut fault = orders.blocker(&step.orders).await;
        let committed;
        if let Some(work) = step.work.filter(|work| fault.is_none() && **work != cluster.work) {
            committed = commit_work(context, cluster, work).await?;
            orders.cluster = &committed;
        }
        if step.orders.is_empty() {
            return Ok(());
        }
        if fault.is_none() {
            for (address, failed) in orders.send_all(&step.orders).await {
                self.questions.sightings.note_order(cluster, address, failed.as_deref(), context.now());
                fault = fault.or(failed);
            }
            self.ordered = orders.cluster.work.moving.clone().filter(|_| *orders.was_sent.get_mut());
        }
        let migrates = step.orders.iter().any(|order| matches!(order.kind, OrderKind::Migrate { .. }));
        if let Some(fault) = fault.as_ref().filter(|_| migrates) {
            let mut work = Box::new(orders.cluster.work.clone());
            let batches = work.slots.iter_mut().filter_map(|slots| slots.batch.as_mut());
            batches.for_each(|batch| batch.fault.clone_from(fault));
            commit_work(context, orders.cluster, work).await?;
            return Err(fault.clone());
        }
        self.last_orders = Some(LastOrders {
            orders: step.orders,
            again_at: context.now().plus(if fault.is_some() { FAILED_MS } else { AGAIN_MS }),
            fault: fault.clone(),
        });
        fault.map_or(Ok(()), Err)
    }
}

/// Commits `work` to the cluster record, and returns the updated record.
pub(super) async fn commit_work(
    context: &dyn LeaderContext,
    cluster: &RedisCluster,
    work: Box<ClusterWork>,
) -> Result<RedisCluster, String> {
    let change = RedisClusterChange::Work { on: cluster.version, work: work.clone() };
    let version = commit(context, &cluster.name, change).await;
    Ok(RedisCluster { version: version.ok_or("the next step is not committed yet")?, work: *work, ..cluster.clone() })
}

/// Commits a change and returns the record's new version. A rejected change is replanned in the
/// next turn.
async fn commit(context: &dyn LeaderContext, name: &RedisClusterName, change: RedisClusterChange) -> Option<Revision> {
    let name = name.clone();
    let reply = context.propose(Command::RedisCluster { name, change }, None).await;
    reply.ok()?.done_at()
}

/// Bundles the input for planning the next step in a Redis Cluster.
pub(super) fn step_input<'a>(
    context: &dyn LeaderContext,
    state: &'a State,
    cluster: &'a RedisCluster,
    picture: &'a RedisClusterSnapshot,
) -> ClusterInput<'a> {
    ClusterInput { state, cluster, snapshot: picture, times: state.times(context.times()) }
}
