//! Gives Redis instances the settings that are wanted of them while a roll-out is open, and looks at them now and then
//! otherwise.
//!
//! What does not live here: which group is changed when, and what stops a roll-out (`crate::rollout`).

use std::sync::Arc;
use std::time::Duration;

use cfgserver_model::{Age, Group, InstanceLogin, Instant, Term};
use cfgserver_state::{Command, Outcome, RolloutNews, RolloutStage, State};
use tracing::{info, warn};

use crate::conversations::settings::{read_replies, requests_for, unanswered};
use crate::conversations::{ASK_LIMIT, ASKED_AT_ONCE, LeaderContext, at_once, rollout_change};
use crate::messages::WriteReply;
use crate::rollout::{KnownSettings, RolloutEngine, RolloutStep, RolloutView, SeenSettings, WantedSettings, wanted};

/// How soon a new roll-out is noticed.
const LOOK_EVERY: Duration = Duration::from_millis(100);
/// Pause after a failed commit.
const RETRY_PAUSE: Duration = Duration::from_millis(500);

/// Without a roll-out every instance is asked this often, few at a time.
const DRIFT_MS: Age = 300_000;
const DRIFT_AT_ONCE: usize = 8;
/// How often it is looked which instances are due.
const DRIFT_EVERY_MS: Age = 10_000;
/// A committed step is looked for this often until this node shows it.
const APPLIED_EVERY: Duration = Duration::from_millis(5);

/// What a leadership remembers of roll-outs.
#[derive(Default)]
struct Turns {
    engine: RolloutEngine,
    drift_at: Instant,
}

/// Gives instances the settings that are wanted of them, until this leadership ends.
pub async fn roll_out(context: &dyn LeaderContext, term: Term) {
    // Another leader may have changed instances since.
    *context.redis_settings() = KnownSettings::default();
    let mut turns = Turns::default();
    while context.term() == Some(term) {
        take_turn(context, term, &mut turns).await;
    }
}

/// The next step of the open roll-out, or a look at the settings of some instances.
async fn take_turn(context: &dyn LeaderContext, term: Term, turns: &mut Turns) {
    let state = context.state();
    let due = |age_max| due_for_settings(context, &state, &|group| wanted(&state, group), age_max);
    match look_at_settings(context, &state, |look| turns.engine.next(look)) {
        RolloutStep::Idle => {
            if context.now() >= turns.drift_at {
                ask_for_settings(context, due(DRIFT_MS), DRIFT_AT_ONCE).await;
                turns.drift_at = context.now().plus(DRIFT_EVERY_MS);
            }
            context.sleep(LOOK_EVERY).await;
        }
        RolloutStep::Ask(age_max) => ask_for_settings(context, due(age_max), ASKED_AT_ONCE).await,
        RolloutStep::Note(news) => note(context, &mut turns.engine, news).await,
        // Nothing could be sent, and the same step would follow at once.
        RolloutStep::Change(_) if state.only_watches() || !context.holds_lease() => context.sleep(RETRY_PAUSE).await,
        RolloutStep::Change(groups) => rollout_change::groups(context, term, &mut turns.engine, &state, &groups).await,
        RolloutStep::Wait(ms, groups) => {
            groups.into_iter().for_each(|group| context.request_info(group));
            context.sleep(Duration::from_millis(ms)).await;
        }
    }
}

/// Commits how far the roll-out is, and waits until this node has applied it.
async fn note(context: &dyn LeaderContext, engine: &mut RolloutEngine, news: RolloutNews) {
    let stage = news.stage.clone();
    match context.propose(Command::RollOut(news), None).await {
        Ok(WriteReply::Outcome { outcome, revision }) => {
            if matches!(outcome, Outcome::Done { .. }) {
                engine.noted();
                log(&stage);
            }
            while context.state().revision() < revision {
                context.sleep(APPLIED_EVERY).await;
            }
        }
        result => {
            warn!(target: "cfgserver::control", ?result, "progress of the roll-out was not committed");
            context.sleep(RETRY_PAUSE).await;
        }
    }
}

fn log(stage: &RolloutStage) {
    match stage {
        RolloutStage::Stopped {
            group,
            instance,
            reason,
        } => {
            warn!(target: "cfgserver::control", %group, %instance, %reason, "roll-out of Redis settings stopped");
        }
        stage => info!(target: "cfgserver::control", ?stage, "roll-out of Redis settings"),
    }
}

/// One look at what is wanted, what instances have, and how they are.
pub(super) fn look_at_settings<T>(
    context: &dyn LeaderContext,
    state: &State,
    with: impl FnOnce(&RolloutView<'_>) -> T,
) -> T {
    with(&RolloutView {
        state,
        wanted: &|group| wanted(state, group),
        known: &context.redis_settings(),
        sightings: context.sightings(),
        times: state.times(context.times()),
        now: context.now(),
    })
}

/// Instances that have to be asked, with what is wanted of them.
type Due = Vec<(InstanceLogin, Arc<WantedSettings>)>;

/// The instances that have to be asked, but for those that were asked within `age_max`.
pub(super) fn due_for_settings(
    context: &dyn LeaderContext,
    state: &State,
    wanted: &dyn Fn(&Group) -> WantedSettings,
    age_max: Age,
) -> Due {
    let due = context.redis_settings().due(state, wanted, age_max, context.now());
    let login = |(address, group, wanted): (_, &Arc<Group>, _)| (InstanceLogin::new(address, &group.config), wanted);
    due.into_iter().map(login).collect()
}

/// Asks instances for their settings.
pub(super) async fn ask_for_settings(context: &dyn LeaderContext, due: Due, number: usize) {
    let asked = due.into_iter().map(|(login, wanted)| async move {
        let address = login.address;
        let seen = read_settings(context, login, &wanted).await;
        context.redis_settings().put(address, seen, context.now());
    });
    at_once::<_, ()>(number, asked).await;
}

/// What an instance has of the settings that are wanted.
pub(super) async fn read_settings(
    context: &dyn LeaderContext,
    login: InstanceLogin,
    wanted: &WantedSettings,
) -> SeenSettings {
    match context.links().ask(login, requests_for(wanted), ASK_LIMIT).await {
        Ok(replies) => read_replies(wanted, replies),
        Err(error) => unanswered(&error),
    }
}
