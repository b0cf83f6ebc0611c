//! Switchovers within a shard: where the primary should be, which replicas are eligible, and when
//! it may move.

use std::cmp::Reverse;

use cfgserver_failover::planner::fault_beside;
use cfgserver_model::defects::{self, Mutation};
use cfgserver_model::text::{data_size, until};
use cfgserver_model::{
    Age, ClusterNodeId, ClusterWork, GivenUpMove, NodeAnswers, PictureNode, PromotionKind, ShardMove, ShardNumber,
    Timestamp,
};

use super::{ClusterOrder, ClusterScene, Next, OrderKind};

/// Maximum replication lag of a candidate. More would pause writes for too long.
const BEHIND_BYTES_MAX: u64 = 64 << 20;
/// How long to wait for a promotion. Redis aborts one after five seconds.
const MOVE_MS_MAX: Age = 10_000;
/// Backoff after an aborted switchover. Doubles with each one.
const GIVEN_UP_MS: Age = 60_000;
const GIVEN_UP_MS_MAX: Age = 3_600_000;

/// Why a primary moves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// The current primary goes away, and may come back with a newer release.
    Leave,
    /// The current primary stays, and must be able to replicate from the new one.
    Stay,
}

/// Returns the replicas of a shard, best first, each with its blocker to promotion, if any.
pub fn successors<'a>(
    scene: &ClusterScene<'a>,
    shard: ShardNumber,
    purpose: Purpose,
) -> Vec<(&'a ClusterNodeId, &'a PictureNode, Option<String>)> {
    let picture = scene.picture;
    let replicas = picture.replicas(shard);
    let mut all: Vec<_> = replicas
        .map(|(id, node)| (id, node, against(scene, shard, id, purpose)))
        .collect();
    all.sort_by_cached_key(|(id, node, against)| {
        let on_its_host = picture
            .primaries()
            .filter(|(.., other)| other.address.ip == node.address.ip);
        (
            against.is_some(),
            left_behind(scene, shard, id).is_some(),
            too_soon_ms(scene, shard, node),
            on_its_host.count(),
            Reverse(node.facts().map(|facts| facts.replica_offset)),
        )
    });
    all
}

/// Returns why a replica cannot be promoted, apart from the cool-down.
pub(super) fn against(
    scene: &ClusterScene<'_>,
    shard: ShardNumber,
    id: &ClusterNodeId,
    purpose: Purpose,
) -> Option<String> {
    unfit(scene, shard, id, purpose).or_else(|| late_gossip(scene, shard, id).map(str::to_owned))
}

/// Returns what gossip has yet to propagate before a replica can be elected.
fn late_gossip(scene: &ClusterScene<'_>, shard: ShardNumber, id: &ClusterNodeId) -> Option<&'static str> {
    let picture = scene.picture;
    let ((primary_id, primary), node) = (picture.primary(shard)?, picture.nodes.get(id)?);
    // A voter that takes it for a primary, or for failed, does not answer its request.
    let knows_it = |voter: &NodeAnswers| {
        voter
            .view
            .line(id)
            .is_some_and(|line| line.primary.as_ref() == Some(primary_id))
    };
    let mut voters = picture.primaries().filter_map(|(.., voter)| voter.answers());
    if !voters.all(knows_it) || node.is_suspected {
        return Some("is not known to all primaries as its replica yet");
    }
    let has_other_slots = node.answers()?.view.line(primary_id)?.slots != primary.slots;
    has_other_slots.then_some("has not heard of the last slots that have moved")
}

/// Returns why a replica is ineligible, ignoring pending gossip. A requested switchover waits for
/// that.
pub(super) fn unfit(
    scene: &ClusterScene<'_>,
    shard: ShardNumber,
    id: &ClusterNodeId,
    purpose: Purpose,
) -> Option<String> {
    let picture = scene.picture;
    let (Some((primary_id, primary)), Some(node)) = (picture.primary(shard), picture.nodes.get(id)) else {
        return Some("is no node of the shard".to_owned());
    };
    let Some(answers) = node.answers() else {
        return Some("does not answer".to_owned());
    };
    let (facts, is_its) = (&answers.facts, answers.view.own.primary.as_ref() == Some(primary_id));
    let Some(of_primary) = primary.facts().filter(|_| is_its && node.copies(primary)) else {
        return Some("is not in sync".to_owned());
    };
    let behind = of_primary.primary_offset.saturating_sub(facts.replica_offset);
    let leaves = scene
        .cluster
        .work
        .replacing
        .as_ref()
        .is_some_and(|replacing| replacing.old == *id);
    if scene.is_drained(node.address) {
        Some("stands on a drained host".to_owned())
    } else if leaves {
        Some("is being replaced".to_owned())
    } else if behind > BEHIND_BYTES_MAX {
        Some(format!("is not in sync: it is {} behind", data_size(behind)))
    } else {
        lasting_fault(scene, shard, id, purpose)
    }
}

/// Returns a blocker to promotion that waiting does not resolve.
fn lasting_fault(scene: &ClusterScene<'_>, shard: ShardNumber, id: &ClusterNodeId, purpose: Purpose) -> Option<String> {
    let (facts, of_primary) = (
        scene.picture.nodes.get(id)?.facts()?,
        scene.picture.primary(shard)?.1.facts()?,
    );
    let is_in_sync = scene.picture.copies(shard).any(|(copy, _)| copy == id);
    let unfit = fault_beside(facts, of_primary).filter(|_| is_in_sync);
    let too_new = || {
        let other = left_behind(scene, shard, id).or_else(|| {
            let stays = !of_primary.release.can_follow(&facts.release);
            scene
                .picture
                .primary(shard)
                .map(|(_, primary)| primary)
                .filter(|_| stays)
        })?;
        Some(format!(
            "runs {}, which {} could not follow",
            facts.release, other.address
        ))
    };
    let too_new = || too_new().filter(|_| purpose == Purpose::Stay);
    unfit.map(|unfit| unfit.to_string()).or_else(too_new)
}

/// Returns another replica whose release is too old to replicate from this one.
fn left_behind<'a>(scene: &ClusterScene<'a>, shard: ShardNumber, id: &ClusterNodeId) -> Option<&'a PictureNode> {
    let release = &scene.picture.nodes.get(id)?.facts()?.release;
    let mut replicas = scene.picture.replicas(shard).map(|(_, node)| node);
    replicas.find(|node| node.facts().is_some_and(|facts| !facts.release.can_follow(release)))
}

/// Returns how long a switchover to this replica must still wait after the last role change in its
/// shard.
///
/// A Redis replica keeps its votes for four node timeouts. Within two, it wins with them again
/// without the others knowing, and loses what clients write to it; within four, it starts no
/// election, and writes are paused for five seconds. Primaries vote once per two timeouts for a
/// shard.
pub(super) fn too_soon_ms(scene: &ClusterScene<'_>, shard: ShardNumber, replica: &PictureNode) -> Age {
    let Some((_, primary)) = scene.picture.primary(shard) else {
        return 0;
    };
    let Some((own, of_primary)) = replica.answers().zip(primary.answers()) else {
        return 0;
    };
    let lineage = of_primary.facts.lineage.as_ref();
    let never_moved = !own.info.has_stood && lineage.is_some_and(|lineage| lineage.replid2.is_none());
    let mut releases = scene.picture.answering().map(|(_, answers)| &answers.facts.release);
    if never_moved || releases.all(|release| release.elects_at_any_time()) {
        return 0;
    }
    // Replicas connect anew after each promotion. So their connections tell a node of cfgserver what happened before its start.
    let (youngest_ms, oldest_ms) = of_primary.replica_ages.unwrap_or_default();
    let left = |timeouts: u64, age_ms: Age, defect| match defects::is_on(defect) {
        true => 0,
        false => scene.election_ms().saturating_mul(timeouts).saturating_sub(age_ms),
    };
    let of_replica = left(4, replica.role_ms.max(youngest_ms), Mutation::ShardMovesBackTooSoon);
    // The longer wait would cover the shorter one, and hide that defect.
    let is_skipped = defects::is_on(Mutation::ShardMovesOnTooSoon) && !own.info.has_stood;
    let of_replica = if is_skipped { 0 } else { of_replica };
    of_replica.max(left(2, primary.role_ms.max(oldest_ms), Mutation::ShardMovesOnTooSoon))
}

/// Returns why a switchover to an eligible replica cannot begin yet.
pub(super) fn not_now(scene: &ClusterScene<'_>, shard: ShardNumber, replica: &PictureNode) -> Option<Next> {
    let (_, primary) = scene.picture.primary(shard)?;
    let migrates = |answers: &NodeAnswers| answers.migrates || !answers.view.marks.is_empty();
    if primary.answers().is_some_and(migrates) {
        return Some(Next::Wait(format!("shard {shard}: its slots are open, or being moved")));
    }
    let at = |ms: Age| until(Timestamp(scene.times.wall.0.saturating_add(ms)), scene.times.wall);
    if let Some(given_up) = scene
        .cluster
        .work
        .given_up
        .as_ref()
        .filter(|given_up| given_up.until > scene.times.log)
    {
        let (why, name) = (&given_up.why, &scene.cluster.name);
        let end = at(given_up.until.0 - scene.times.log.0);
        return Some(Next::Wait(format!(
            "the last move was given up ({why}): the next one waits {end}, or for cfgserver changes resume {name}"
        )));
    }
    let ms = too_soon_ms(scene, shard, replica);
    (ms > 0).then(|| {
        let (_, time) = Timestamp(scene.times.wall.0.saturating_add(ms).div_ceil(1_000) * 1_000).date_and_time();
        let why = "so soon after a change of roles, Redis would lose or hold writes";
        Next::Await(format!("shard {shard}: the move waits until {time} UTC: {why}"))
    })
}

/// Returns a shard's next primary by the highest-priority goal, or why there is none; `None` if the
/// primary is where it should be.
fn destination<'a>(scene: &ClusterScene<'a>, shard: ShardNumber) -> Option<Result<&'a ClusterNodeId, String>> {
    let work = &scene.cluster.work;
    let (id, primary) = scene.picture.primary(shard)?;
    let is_replaced = work.replacing.as_ref().is_some_and(|replacing| replacing.old == *id);
    if is_replaced || scene.is_drained(primary.address) {
        let all = successors(scene, shard, Purpose::Leave);
        // An operator's choice goes first.
        let wished = work.wishes.get(&shard).map(|wish| &wish.to);
        let mut fit = all.iter().filter(|(.., against)| against.is_none()).map(|(id, ..)| *id);
        let best = fit.clone().find(|id| Some(*id) == wished).or_else(|| fit.next());
        return Some(best.ok_or_else(|| reasons(&all)));
    }
    let returns = |id: &&ClusterNodeId| {
        scene
            .picture
            .nodes
            .get(id)
            .is_some_and(|node| !scene.is_drained(node.address))
    };
    let wished = work.wishes.get(&shard).map(|wish| &wish.to);
    let to = wished.or_else(|| work.taken.get(&shard).filter(returns))?;
    let address = scene.picture.nodes.get(to)?.address;
    Some(match against(scene, shard, to, Purpose::Stay) {
        Some(why) => Err(format!("{address} {why}")),
        None => Ok(to),
    })
}

/// Describes why none of the replicas can be promoted.
pub fn reasons(replicas: &[(&ClusterNodeId, &PictureNode, Option<String>)]) -> String {
    let reason =
        |(_, node, why): &(_, &PictureNode, Option<String>)| Some(format!("{} {}", node.address, why.as_ref()?));
    let reasons: Vec<String> = replicas.iter().filter_map(reason).collect();
    if reasons.is_empty() {
        "it has no replica".to_owned()
    } else {
        reasons.join("; ")
    }
}

/// Begins the first switchover that is ready.
pub(super) fn next(scene: &ClusterScene<'_>) -> Next {
    let mut waits = None;
    for (shard, from, primary) in scene.picture.primaries() {
        let Some(to) = destination(scene, shard) else { continue };
        let found = to
            .map_err(|why| Next::Wait(format!("shard {shard}: {why}")))
            .and_then(|to| {
                let node = scene.picture.nodes.get(to);
                node.and_then(|node| not_now(scene, shard, node)).map_or(Ok(to), Err)
            });
        match found {
            Ok(to) => {
                let mut work = scene.work();
                if scene.is_drained(primary.address) {
                    work.taken.entry(shard).or_insert_with(|| from.clone());
                }
                return begin(scene, work, shard, to, PromotionKind::Planned);
            }
            Err(wait) => _ = waits.get_or_insert(wait),
        }
    }
    waits.unwrap_or(Next::Rest)
}

/// Records a promotion, and orders it.
pub(super) fn begin(
    scene: &ClusterScene<'_>,
    mut work: ClusterWork,
    shard: ShardNumber,
    to: &ClusterNodeId,
    kind: PromotionKind,
) -> Next {
    let node = scene.picture.nodes.get(to);
    let found = node.and_then(|node| Some((node.address, node.answers()?, scene.picture.primary(shard)?.1.address)));
    let Some((address, answers, primary)) = found else {
        return Next::Rest;
    };
    work.moving = Some(ShardMove {
        shard,
        to: to.clone(),
        kind,
        at: scene.times.log,
        epoch: scene.epoch(),
    });
    let order = ClusterOrder::new(address, answers, OrderKind::Promote { kind, primary });
    Next::record_and_order(work, vec![order])
}

/// Ends the recorded promotion when all primaries acknowledge the new one, or when Redis has
/// aborted it.
pub(super) fn follow_up(scene: &ClusterScene<'_>, moving: &ShardMove, was_ordered: bool) -> Next {
    let picture = scene.picture;
    let node = picture.nodes.get(&moving.to);
    let is_promoted = picture.is_primary(&moving.to);
    let names_it =
        |voter: &NodeAnswers| voter.view.line(&moving.to).map(|line| &line.slots) == node.map(|node| &node.slots);
    let mut voters = picture.primaries().filter_map(|(.., voter)| voter.answers());
    let is_done = is_promoted && picture.disputed.is_empty() && voters.all(names_it);
    let address = node.map_or_else(|| moving.to.to_string(), |node| node.address.to_string());
    let is_left = defects::is_on(Mutation::ShardsMoveTogether);
    if !is_done && !is_left && scene.since(moving.at) < MOVE_MS_MAX {
        return Next::Await(format!("shard {}: {address} is being promoted", moving.shard));
    }
    let mut work = scene.work();
    work.moving = None;
    if is_left {
        // The same shard would be first again, and no other move would begin.
        work.wishes.remove(&moving.shard);
    }
    if let Some(recovery) = &mut work.recovery {
        recovery.promoted_at = Some(scene.times.log);
    }
    // A former leader may have died before its order. That has cost nothing, and the move can begin again.
    let was_tried = was_ordered || scene.epoch() != moving.epoch;
    if is_promoted {
        work.given_up = None;
    } else if moving.kind == PromotionKind::Planned && was_tried && !is_left {
        let count = work.given_up.map_or(1, |given_up| given_up.count.saturating_add(1));
        let pause_ms = (GIVEN_UP_MS << (count - 1).min(16)).min(GIVEN_UP_MS_MAX);
        work.given_up = Some(GivenUpMove {
            count,
            until: scene.log_time_in(pause_ms.max(4 * scene.election_ms())),
            why: format!("{address} was not elected"),
        });
    }
    Next::record(work)
}

/// Removes placement goals that are fulfilled, or never will be.
pub(super) fn drop_ended(scene: &ClusterScene<'_>, work: &mut ClusterWork) {
    let picture = scene.picture;
    // While slots have no owner, a node can seem to have left its shard.
    let has_left = |shard: ShardNumber, id: &ClusterNodeId| {
        picture.uncovered.is_empty() && picture.nodes.get(id).is_none_or(|node| node.shard != Some(shard))
    };
    work.wishes.retain(|shard, wish| {
        !picture.is_primary(&wish.to) && !has_left(*shard, &wish.to) && wish.until > scene.times.log
    });
    work.taken.retain(|shard, id| {
        let drain = scene
            .cluster
            .nodes
            .get(id)
            .and_then(|node| scene.state.drain(node.address.ip));
        let stays_away = || picture.is_primary(id) || lasting_fault(scene, *shard, id, Purpose::Stay).is_some();
        !has_left(*shard, id) && drain.is_some_and(|drain| drain.is_in_force() || !stays_away())
    });
}
