//! A restored or recovered cluster beside others: looks for their nodes on the instances, and begins to give orders when there
//! are none.
//!
//! What does not live here: whose a connection is (`crate::leadership`), and what the cluster does meanwhile (`cfgserver_state`).

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use cfgserver_model::{Address, Age, Group, InstanceLogin, Instant, Role, Standing, Term, Verdict};
use cfgserver_state::{Command, State};
use futures_util::{StreamExt, stream};
use tracing::{info, warn};

use crate::conversations::{InstanceConnection, LeaderContext, OrderError};
use crate::leadership::Others;

/// Pause between two looks.
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// The same once no other cluster acts: only a few instances are asked then.
const LOOK_AGAIN_EVERY: Duration = Duration::from_secs(10);
const ASKED_AGAIN: usize = 4;
/// Longest wait for CLIENT LIST.
const LIMIT: Duration = Duration::from_secs(1);
/// Instances that are asked at the same time.
const ASKED_AT_ONCE: usize = 16;
/// For so long no node of another cluster may have been seen. One that is restarted is back earlier.
const GONE_MS: Age = 10_000;
/// An instance that has not answered for so long is not waited for.
const SETTLED_MS: Age = 3_000;

/// What one leadership found.
#[derive(Default)]
pub struct StandingLooks {
    /// Where other nodes were seen last: asked first, so that one question is enough while they stay.
    seen_at: Option<Address>,
    gone_since: Option<Instant>,
    rounds: usize,
}

/// Looks for nodes of other clusters, and commits what this one does from now on, if that changes. Returns the pause until the next
/// look; `None` while none is needed.
pub async fn look_for_others(context: &dyn LeaderContext, looks: &mut StandingLooks) -> Option<Duration> {
    let state = context.state();
    let pause = match state.header().standing {
        Standing::Watches { .. } => LOOK_EVERY,
        Standing::Ready => LOOK_AGAIN_EVERY,
        Standing::Acts | Standing::Replaced { .. } => return None,
    };
    context.term()?;
    if let Some(next) = looks.next(context, &state).await {
        stand(context, &state, next).await;
    }
    Some(pause)
}

impl StandingLooks {
    /// What the cluster is to do from now on, if that changes.
    async fn next(&mut self, context: &dyn LeaderContext, state: &State) -> Option<Standing> {
        let standing = &state.header().standing;
        let mut instances = answering(context, state.groups().map(AsRef::as_ref))?;
        for cluster in state.redis_clusters() {
            let (picture, config) = (
                context.redis_clusters().picture(&cluster.name)?,
                state.config_of(&cluster.config),
            );
            let first = picture.answering().next();
            instances.extend(first.map(|(node, _)| InstanceLogin::new(node.address, &config)));
        }
        if *standing == Standing::Ready {
            self.rounds += 1;
            let skipped = self.rounds * ASKED_AGAIN % instances.len().max(1);
            instances.rotate_left(skipped);
            instances.truncate(ASKED_AGAIN);
        }
        instances.sort_by_key(|login| Some(login.address) != self.seen_at);
        let found = find_others(context, instances).await;
        if let Some((at, others)) = found {
            (self.seen_at, self.gone_since) = (Some(at), None);
            let others = others.text();
            return Some(Standing::Watches { others }).filter(|next| next != standing);
        }
        let gone_since = *self.gone_since.get_or_insert(context.now());
        match standing {
            Standing::Watches { others } if others.is_empty() => Some(Standing::Ready),
            Standing::Watches { .. } => (context.now().since(gone_since) >= GONE_MS).then_some(Standing::Ready),
            _ => None,
        }
    }
}

/// The instances of groups that answer, replicas first: they have fewer clients. `None` while some have yet to answer, or none
/// does.
fn answering<'a>(context: &dyn LeaderContext, groups: impl Iterator<Item = &'a Group>) -> Option<Vec<InstanceLogin>> {
    let (mut instances, mut has_groups) = (Vec::new(), false);
    for group in groups {
        has_groups = true;
        let seen = context.sightings().of_members(group);
        for address in group.members.keys() {
            let sighting = seen.get(address)?;
            if sighting.verdict == Verdict::Unknown && context.now().since(sighting.watched_since) < SETTLED_MS {
                return None;
            }
            if sighting.verdict == Verdict::Up {
                let role = group.recorded_role(*address);
                instances.push((role == Role::Primary, InstanceLogin::new(*address, &group.config)));
            }
        }
    }
    instances.sort_by_key(|(is_primary, _)| *is_primary);
    let instances: Vec<InstanceLogin> = instances.into_iter().map(|(_, login)| login).collect();
    (!instances.is_empty() || !has_groups).then_some(instances)
}

/// The first instance on which nodes of other clusters act, and these.
async fn find_others(context: &dyn LeaderContext, instances: Vec<InstanceLogin>) -> Option<(Address, Others)> {
    let asked = instances.into_iter().map(|login| async move {
        let address = login.address;
        // An instance that refuses CLIENT LIST shows nothing.
        let others = context.links().others(login, LIMIT).await.unwrap_or_default();
        (address, others)
    });
    let mut found = pin!(stream::iter(asked.collect::<Vec<_>>()).buffered(ASKED_AT_ONCE));
    while let Some((address, others)) = found.next().await {
        if !others.is_empty() {
            return Some((address, others));
        }
    }
    None
}

/// Whether this cluster may give an order to an instance of a group. Before the first order it looks for other clusters
/// once more, and commits that it acts.
pub async fn may_act(context: &dyn LeaderContext, group: &Group) -> bool {
    may_act_on(context, || {
        answering(context, std::iter::once(group)).unwrap_or_default()
    })
    .await
}

/// The same for any instances.
pub(super) async fn may_act_on(context: &dyn LeaderContext, instances: impl FnOnce() -> Vec<InstanceLogin>) -> bool {
    let state = context.state();
    match state.header().standing {
        Standing::Acts => return true,
        Standing::Watches { .. } | Standing::Replaced { .. } => return false,
        Standing::Ready => {}
    }
    let next = match find_others(context, instances()).await {
        Some((_, others)) => Standing::Watches { others: others.text() },
        None => Standing::Acts,
    };
    stand(context, &state, next).await;
    context.state().header().standing == Standing::Acts
}

/// Opens a connection for settings or keys, and gives way if it shows a later generation of this cluster.
pub(super) async fn open_beside(
    context: &dyn LeaderContext,
    (login, term): (InstanceLogin, Term),
    limit: Duration,
) -> Result<Box<dyn InstanceConnection>, OrderError> {
    let opened = context.links().open_beside(login, term, limit).await;
    if let Err(OrderError::Replaced { others, generation }) = &opened {
        give_way(context, others.clone(), *generation).await;
    }
    opened
}

/// A later generation of this cluster acts: this one gives no orders from now on.
pub async fn give_way(context: &dyn LeaderContext, others: Arc<str>, generation: u64) {
    let state = context.state();
    if !state.header().standing.only_watches() {
        stand(context, &state, Standing::Replaced { others, generation }).await;
    }
}

/// Commits whether the cluster gives orders, unless that has changed since `state`.
async fn stand(context: &dyn LeaderContext, state: &State, next: Standing) {
    let on = state.header().standing.clone();
    let text = format!("this cluster {next}");
    match context.propose(Command::Stand { on, next }, None).await {
        Ok(reply) if reply.is_done() => info!(target: "cfgserver::control", "{text}"),
        Ok(_) => {}
        Err(error) => warn!(target: "cfgserver::control", %error, "not committed yet: {text}"),
    }
}
