//! Switchovers within a shard: where the primary should be, which replicas are eligible, and when
//! it may move.

use std::cmp::Reverse;

use cfgserver_failover::planner::blocker_after_catch_up;
use cfgserver_model::defects::{self, Mutation};
use cfgserver_model::text::{data_size, shell, until};
use cfgserver_model::{
    ClusterNodeId, ClusterNodeReport, ClusterWork, DurationMs, ObservedClusterNode, PromotionKind, ShardMove,
    ShardMoveBackoff, ShardNumber, Timestamp,
};

use super::{ClusterDecision, ClusterInput, ClusterOrder, OrderKind, dropped_keys};

/// Maximum replication lag of a candidate. More would pause writes for too long.
const BEHIND_BYTES_MAX: u64 = 64 << 20;
/// How long to wait for a promotion. Redis aborts one after five seconds.
const MOVE_MS_MAX: DurationMs = 10_000;
/// Backoff after an aborted switchover. Doubles with each one.
const GIVEN_UP_MS: DurationMs = 60_000;
const GIVEN_UP_MS_MAX: DurationMs = 3_600_000;

/// Why a primary moves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ShardMovePurpose {
    /// The current primary goes away, and may come back with a newer release.
    Leave,
    /// The current primary stays, and must be able to replicate from the new one.
    Stay,
}

/// Returns the replicas of a shard, best first, each with its blocker to promotion, if any.
pub fn ranked_candidates<'a>(
    input: &ClusterInput<'a>,
    shard: ShardNumber,
    purpose: ShardMovePurpose,
) -> Vec<(&'a ClusterNodeId, &'a ObservedClusterNode, Option<String>)> {
    let picture = input.snapshot;
    let replicas = picture.replicas(shard);
    let mut all: Vec<_> = replicas
        .map(|(id, node)| {
            let blocker = promotion_blocker(input, shard, id, purpose);
            (id, node, blocker.or_else(|| reluctance(input, shard, id)))
        })
        .collect();
    all.sort_by_cached_key(|(id, node, against)| {
        let on_its_host = picture.primaries().filter(|(.., other)| other.address.ip == node.address.ip);
        (
            against.is_some(),
            left_behind(input, shard, id).is_some(),
            cooldown_ms(input, shard, node),
            node.info().and_then(|info| info.priority),
            on_its_host.count(),
            Reverse(node.info().map(|info| info.replica_offset)),
        )
    });
    all
}

/// Returns the setting by which a replica is to be promoted only if an operator names it. Some
/// operators switch automatic failovers off everywhere, so that setting counts only beside a replica
/// without it.
fn reluctance(input: &ClusterInput<'_>, shard: ShardNumber, id: &ClusterNodeId) -> Option<String> {
    let is_named = input.cluster.work.wishes.get(&shard).is_some_and(|wish| wish.to == *id);
    let own = input.snapshot.nodes.get(id)?.report().filter(|_| !is_named)?;
    let mut others = input.snapshot.replicas(shard).filter(|(_, node)| !input.is_drained(node.address));
    let has_other = others.any(|(_, node)| node.report().is_some_and(|its| !its.abstains()));
    let setting = match own.instance_info.priority {
        Some(0) => "replica-priority 0",
        _ => (own.abstains() && has_other).then_some("cluster-replica-no-failover yes")?,
    };
    Some(format!("has {setting}"))
}

/// Returns why a replica cannot be promoted, apart from the cool-down.
pub(super) fn promotion_blocker(
    input: &ClusterInput<'_>,
    shard: ShardNumber,
    id: &ClusterNodeId,
    purpose: ShardMovePurpose,
) -> Option<String> {
    ineligibility(input, shard, id, purpose).or_else(|| late_gossip(input, shard, id).map(str::to_owned))
}

/// Returns what gossip has yet to propagate before a replica can be elected.
fn late_gossip(input: &ClusterInput<'_>, shard: ShardNumber, id: &ClusterNodeId) -> Option<&'static str> {
    let picture = input.snapshot;
    let ((primary_id, primary), node) = (picture.primary(shard)?, picture.nodes.get(id)?);
    // A voter ignores the vote request of a node that it considers a primary, or failed.
    let knows_it =
        |voter: &ClusterNodeReport| voter.view.line(id).is_some_and(|line| line.primary.as_ref() == Some(primary_id));
    let mut voters = picture.primaries().filter_map(|(.., voter)| voter.report());
    if !voters.all(knows_it) || node.is_suspected {
        return Some("is not yet known as a replica to all primaries");
    }
    let has_other_slots = node.report()?.view.line(primary_id)?.slots != primary.slots;
    has_other_slots.then_some("has not picked up the latest slot migrations")
}

/// Returns why a replica is ineligible, ignoring pending gossip. A requested switchover waits for
/// that.
pub(super) fn ineligibility(
    input: &ClusterInput<'_>,
    shard: ShardNumber,
    id: &ClusterNodeId,
    purpose: ShardMovePurpose,
) -> Option<String> {
    let picture = input.snapshot;
    let (Some((primary_id, primary)), Some(node)) = (picture.primary(shard), picture.nodes.get(id)) else {
        return Some("is not a node of the shard".to_owned());
    };
    let Some(answers) = node.report() else {
        return Some("is not responding".to_owned());
    };
    let (info, is_its) = (&answers.instance_info, answers.view.own.primary.as_ref() == Some(primary_id));
    let Some(of_primary) = primary.info().filter(|_| is_its && node.is_in_sync_with(primary)) else {
        return Some("is not in sync".to_owned());
    };
    let behind = of_primary.primary_offset.saturating_sub(info.replica_offset);
    let leaves = input.cluster.work.replacing.as_ref().is_some_and(|replacing| replacing.old == *id);
    if input.is_drained(node.address) {
        Some("is on a drained host".to_owned())
    } else if leaves {
        Some("is being replaced".to_owned())
    } else if behind > BEHIND_BYTES_MAX {
        Some(format!("is not in sync: it lags by {}", data_size(behind)))
    } else {
        lasting_fault(input, shard, id, purpose)
    }
}

/// Returns a blocker to promotion that waiting does not resolve.
fn lasting_fault(
    input: &ClusterInput<'_>,
    shard: ShardNumber,
    id: &ClusterNodeId,
    purpose: ShardMovePurpose,
) -> Option<String> {
    let (info, of_primary) = (input.snapshot.nodes.get(id)?.info()?, input.snapshot.primary(shard)?.1.info()?);
    let is_in_sync = input.snapshot.in_sync_replicas(shard).any(|(copy, _)| copy == id);
    let unfit = blocker_after_catch_up(info, of_primary).filter(|_| is_in_sync);
    let too_new = || {
        let other = left_behind(input, shard, id).or_else(|| {
            let stays = !of_primary.release.can_replicate_from(&info.release);
            input.snapshot.primary(shard).map(|(_, primary)| primary).filter(|_| stays)
        })?;
        Some(format!("runs {}, which {} could not replicate from", info.release, other.address))
    };
    let too_new = || too_new().filter(|_| purpose == ShardMovePurpose::Stay);
    let dropped = || Some(dropped_keys(input.snapshot, input.snapshot.nodes.get(id)?)?.to_string());
    unfit.map(|unfit| unfit.to_string()).or_else(dropped).or_else(too_new)
}

/// Returns another replica whose release is too old to replicate from this one.
fn left_behind<'a>(
    input: &ClusterInput<'a>,
    shard: ShardNumber,
    id: &ClusterNodeId,
) -> Option<&'a ObservedClusterNode> {
    let release = &input.snapshot.nodes.get(id)?.info()?.release;
    let mut replicas = input.snapshot.replicas(shard).map(|(_, node)| node);
    replicas.find(|node| node.info().is_some_and(|info| !info.release.can_replicate_from(release)))
}

/// Returns how long a switchover to this replica must still wait after the last role change in its
/// shard.
///
/// A Redis replica keeps its votes for four node timeouts. Within two, it wins with them again
/// without the others knowing, and loses what clients write to it; within four, it starts no
/// election, and writes are paused for five seconds. Primaries vote once per two timeouts for a
/// shard.
pub(super) fn cooldown_ms(input: &ClusterInput<'_>, shard: ShardNumber, replica: &ObservedClusterNode) -> DurationMs {
    let Some((_, primary)) = input.snapshot.primary(shard) else {
        return 0;
    };
    let Some((own, of_primary)) = replica.report().zip(primary.report()) else {
        return 0;
    };
    let lineage = of_primary.instance_info.lineage.as_ref();
    let never_moved = !own.info.has_requested_votes && lineage.is_some_and(|lineage| lineage.replid2.is_none());
    let mut releases = input.snapshot.reachable_nodes().map(|(_, answers)| &answers.instance_info.release);
    if never_moved || releases.all(|release| release.has_no_election_cooldown()) {
        return 0;
    }
    // Replicas reconnect after each promotion, so their connection ages date promotions from before cfgserver started.
    let (youngest_ms, oldest_ms) = of_primary.replica_ages.unwrap_or_default();
    let left = |timeouts: u64, age_ms: DurationMs, defect| match defects::is_on(defect) {
        true => 0,
        false => input.election_ms().saturating_mul(timeouts).saturating_sub(age_ms),
    };
    let of_replica = left(4, replica.role_ms.max(youngest_ms), Mutation::ShardMovesBackTooSoon);
    // With the injected defect, skip the longer wait too: it would cover the shorter one and hide the defect.
    let is_skipped = defects::is_on(Mutation::ShardMovesOnTooSoon) && !own.info.has_requested_votes;
    let of_replica = if is_skipped { 0 } else { of_replica };
    of_replica.max(left(2, primary.role_ms.max(oldest_ms), Mutation::ShardMovesOnTooSoon))
}

/// Returns why a switchover to an eligible replica cannot begin yet.
pub(super) fn reason_to_wait(
    input: &ClusterInput<'_>,
    shard: ShardNumber,
    replica: &ObservedClusterNode,
) -> Option<ClusterDecision> {
    let (_, primary) = input.snapshot.primary(shard)?;
    let migrates = |answers: &ClusterNodeReport| answers.is_migrating || !answers.view.marks.is_empty();
    if primary.report().is_some_and(migrates) {
        return Some(ClusterDecision::Blocked(format!("shard {shard}: its slots are open or being migrated")));
    }
    let at = |ms: DurationMs| until(Timestamp(input.times.wall.0.saturating_add(ms)), input.times.wall);
    if let Some(given_up) = input.cluster.work.given_up.as_ref().filter(|given_up| given_up.until > input.times.log) {
        let (why, name) = (&given_up.why, &input.cluster.name);
        let end = at(given_up.until.0 - input.times.log.0);
        return Some(ClusterDecision::Blocked(format!(
            "the last switchover was aborted ({why}): the next one waits {end}, or for cfgserver maintenance resume {}",
            shell::operand(name)
        )));
    }
    let ms = cooldown_ms(input, shard, replica);
    (ms > 0).then(|| {
        let (_, time) = Timestamp(input.times.wall.0.saturating_add(ms).div_ceil(1_000) * 1_000).date_and_time();
        let why = "this soon after a role change, Redis would lose or block writes";
        ClusterDecision::InProgress(format!("shard {shard}: the switchover waits until {time} UTC: {why}"))
    })
}

/// Returns a shard's next primary by the highest-priority goal, or why there is none; `None` if the
/// primary is where it should be.
fn destination<'a>(input: &ClusterInput<'a>, shard: ShardNumber) -> Option<Result<&'a ClusterNodeId, String>> {
    let work = &input.cluster.work;
    let (id, primary) = input.snapshot.primary(shard)?;
    let is_replaced = work.replacing.as_ref().is_some_and(|replacing| replacing.old == *id);
    if is_replaced || input.is_drained(primary.address) {
        let all = ranked_candidates(input, shard, ShardMovePurpose::Leave);
        // Prefer the replica that an operator has chosen, if it is eligible.
        let wished = work.wishes.get(&shard).map(|wish| &wish.to);
        let mut fit = all.iter().filter(|(.., against)| against.is_none()).map(|(id, ..)| *id);
        let best = fit.clone().find(|id| Some(*id) == wished).or_else(|| fit.next());
        return Some(best.ok_or_else(|| describe_blockers(&all)));
    }
    let returns =
        |id: &&ClusterNodeId| input.snapshot.nodes.get(id).is_some_and(|node| !input.is_drained(node.address));
    let wished = work.wishes.get(&shard).map(|wish| &wish.to);
    let to = wished.or_else(|| work.taken.get(&shard).filter(returns))?;
    let address = input.snapshot.nodes.get(to)?.address;
    Some(match promotion_blocker(input, shard, to, ShardMovePurpose::Stay) {
        Some(why) => Err(format!("{address} {why}")),
        None => Ok(to),
    })
}

/// Describes why none of the replicas can be promoted.
pub fn describe_blockers(replicas: &[(&ClusterNodeId, &ObservedClusterNode, Option<String>)]) -> String {
    let reason = |(_, node, why): &(_, &ObservedClusterNode, Option<String>)| {
        Some(format!("{} {}", node.address, why.as_ref()?))
    };
    let reasons: Vec<String> = replicas.iter().filter_map(reason).collect();
    if reasons.is_empty() { "it has no replica".to_owned() } else { reasons.join("; ") }
}

/// Begins the first switchover that is ready.
pub(super) fn next(input: &ClusterInput<'_>) -> ClusterDecision {
    let mut waits = None;
    for (shard, from, primary) in input.snapshot.primaries() {
        let Some(to) = destination(input, shard).filter(|_| !input.is_stuck(shard)) else {
            continue;
        };
        let found = to.map_err(|why| ClusterDecision::Blocked(format!("shard {shard}: {why}"))).and_then(|to| {
            let node = input.snapshot.nodes.get(to);
            node.and_then(|node| reason_to_wait(input, shard, node)).map_or(Ok(to), Err)
        });
        match found {
            Ok(to) => {
                let mut work = input.work();
                if input.is_drained(primary.address) {
                    work.taken.entry(shard).or_insert_with(|| from.clone());
                }
                return begin(input, work, shard, to, PromotionKind::Planned);
            }
            Err(wait) => _ = waits.get_or_insert(wait),
        }
    }
    waits.unwrap_or(ClusterDecision::Idle)
}

/// Records a promotion, and orders it.
pub(super) fn begin(
    input: &ClusterInput<'_>,
    mut work: ClusterWork,
    shard: ShardNumber,
    to: &ClusterNodeId,
    kind: PromotionKind,
) -> ClusterDecision {
    let node = input.snapshot.nodes.get(to);
    let found = node.and_then(|node| Some((node.address, node.report()?, input.snapshot.primary(shard)?.1.address)));
    let Some((address, answers, primary)) = found else {
        return ClusterDecision::Idle;
    };
    work.moving = Some(ShardMove { shard, to: to.clone(), kind, at: input.times.log, epoch: input.epoch() });
    let order = ClusterOrder::new(address, answers, OrderKind::Promote { kind, primary });
    ClusterDecision::record_and_order(work, vec![order])
}

/// Ends the recorded promotion when all primaries acknowledge the new one, or when Redis has
/// aborted it.
pub(super) fn follow_up(input: &ClusterInput<'_>, moving: &ShardMove, was_ordered: bool) -> ClusterDecision {
    let picture = input.snapshot;
    let node = picture.nodes.get(&moving.to);
    let is_promoted = picture.is_primary(&moving.to);
    let names_it =
        |voter: &ClusterNodeReport| voter.view.line(&moving.to).map(|line| &line.slots) == node.map(|node| &node.slots);
    let mut voters = picture.primaries().filter_map(|(.., voter)| voter.report());
    let is_done = is_promoted && picture.disputed.is_empty() && voters.all(names_it);
    let address = node.map_or_else(|| moving.to.to_string(), |node| node.address.to_string());
    let is_left = defects::is_on(Mutation::ShardsMoveTogether);
    if !is_done && !is_left && input.since(moving.at) < MOVE_MS_MAX {
        return ClusterDecision::InProgress(format!("shard {}: {address} is being promoted", moving.shard));
    }
    let mut work = input.work();
    work.moving = None;
    if is_left {
        // For the injected defect, drop the wish, or this shard would be chosen again and no other move would begin.
        work.wishes.remove(&moving.shard);
    }
    if let Some(recovery) = &mut work.recovery {
        recovery.promoted_at = Some(input.times.log);
    }
    // A former leader may have died before sending the order. No election ran then, so retry without a backoff.
    let was_tried = was_ordered || input.epoch() != moving.epoch;
    // If the primary died meanwhile and another replica won the election, the next switchover needs no backoff.
    let primary = picture.primary(moving.shard).and_then(|(_, primary)| primary.report());
    let was_overtaken = primary.is_some_and(|primary| primary.view.own.epoch > moving.epoch);
    if is_promoted {
        work.given_up = None;
    } else if moving.kind == PromotionKind::Planned && was_tried && !was_overtaken && !is_left {
        let count = work.given_up.map_or(1, |given_up| given_up.count.saturating_add(1));
        let pause_ms = (GIVEN_UP_MS << (count - 1).min(16)).min(GIVEN_UP_MS_MAX);
        work.given_up = Some(ShardMoveBackoff {
            count,
            until: input.log_time_in(pause_ms.max(4 * input.election_ms())),
            why: format!("{address} was not elected"),
        });
    }
    let paused = picture.replicas(moving.shard).filter_map(|(_, node)| {
        let its = node.report().filter(|_| is_promoted && moving.kind == PromotionKind::Planned)?;
        let is_paused = its.instance_info.release.stays_paused_after_switchover();
        is_paused.then(|| ClusterOrder::new(node.address, its, OrderKind::ReleaseWrites))
    });
    ClusterDecision::record_and_order(work, paused.collect())
}

/// Removes placement goals that are fulfilled, or never will be.
pub(super) fn drop_ended(input: &ClusterInput<'_>, work: &mut ClusterWork) {
    let picture = input.snapshot;
    work.wishes.retain(|shard, wish| {
        !picture.is_primary(&wish.to) && !has_left(input, *shard, &wish.to) && wish.until > input.times.log
    });
    work.taken.retain(|shard, id| {
        let drain = input.cluster.nodes.get(id).and_then(|node| input.state.drain(node.address.ip));
        let may_return = || !picture.is_primary(id) && stays_away(input, *shard, id).is_none();
        !has_left(input, *shard, id) && drain.is_some_and(|drain| drain.is_active() || may_return())
    });
}

/// Returns why a shard's primary is not moved back to this node after a drain.
pub fn stays_away(input: &ClusterInput<'_>, shard: ShardNumber, id: &ClusterNodeId) -> Option<String> {
    if has_left(input, shard, id) {
        return Some("the node has left the shard".to_owned());
    }
    let address = input.snapshot.nodes.get(id)?.address;
    lasting_fault(input, shard, id, ShardMovePurpose::Stay).map(|why| format!("{address} {why}"))
}

fn has_left(input: &ClusterInput<'_>, shard: ShardNumber, id: &ClusterNodeId) -> bool {
    let picture = input.snapshot;
    // While some slots have no owner, a node can wrongly appear to have left its shard.
    picture.uncovered.is_empty() && picture.nodes.get(id).is_none_or(|node| node.shard != Some(shard))
}
