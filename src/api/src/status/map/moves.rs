//! Primary switches and key migrations that are running or ended in the last minute. Ended ones are
//! included because a failover can finish between two polls of the web UI.

use cfgserver_model::pools::Split;
use cfgserver_model::{
    Address, DurationMs, Group, PromotionKind, RedisCluster, RedisClusterSnapshot, Revision, is_default,
};
use cfgserver_redis_cluster::primary_for;
use cfgserver_state::{ChangeKind, ChangedValue, HistoryEvent, State, SwitchKind};
use serde::Serialize;

use crate::status::StatusInput;

/// How long a move stays on the map after it ends.
const SHOWN_MS: DurationMs = 60_000;

#[derive(Serialize)]
pub(super) struct Move<'a> {
    /// The group or Redis Cluster; for a split, the source group.
    name: &'a str,
    kind: MoveKind,
    from: Address,
    to: Address,
    #[serde(skip_serializing_if = "is_default")]
    running: bool,
}

#[derive(Clone, Copy, Serialize)]
#[serde(rename_all = "kebab-case")]
enum MoveKind {
    /// The primary had failed.
    Failover,
    Planned,
    Split,
    Slots,
}

impl<'a> Move<'a> {
    fn running(name: &'a str, kind: MoveKind, from: Address, to: Address) -> Self {
        Self { name, kind, from, to, running: true }
    }

    fn ended(name: &'a str, kind: MoveKind, from: Address, to: Address) -> Self {
        Self { running: false, ..Self::running(name, kind, from, to) }
    }
}

pub(super) fn moves<'a>(sources: &StatusInput<'a>) -> Vec<Move<'a>> {
    let state = sources.state;
    let mut moves = Vec::from_iter(state.groups().filter_map(|group| open_failover(group)));
    moves.extend(state.splits().filter_map(|(_, half, split)| parting(state, half.as_str(), split)));
    for cluster in state.redis_clusters() {
        let picture = sources.sightings.redis_cluster(&cluster.name);
        moves.extend(in_redis_cluster(cluster, &picture.unwrap_or_default()).into_iter().flatten());
    }
    let records = state.history().before(Revision::MAX);
    for (_, record) in records.take_while(|(_, record)| sources.times.log.0.saturating_sub(record.at.0) < SHOWN_MS) {
        match &record.what {
            HistoryEvent::Switched(switched) => {
                let has_failed = matches!(switched.kind, SwitchKind::Automatic | SwitchKind::Emptied);
                let kind = if has_failed { MoveKind::Failover } else { MoveKind::Planned };
                let to = switched.to.filter(|_| switched.fault.is_none() && switched.kind != SwitchKind::Stray);
                moves.extend(to.map(|to| Move::ended(switched.group.as_str(), kind, switched.from, to)));
            }
            HistoryEvent::Changed(changed) => moves.extend(changed.values.iter().filter_map(elected)),
        }
    }
    moves
}

fn open_failover(group: &Group) -> Option<Move<'_>> {
    let failover = group.failover.as_ref().filter(|failover| failover.is_undecided())?;
    let kind = if failover.kind.is_planned() { MoveKind::Planned } else { MoveKind::Failover };
    Some(Move::running(group.name.as_str(), kind, failover.old_primary, failover.candidate))
}

fn parting<'a>(state: &'a State, half: &str, split: &'a Split) -> Option<Move<'a>> {
    let from = state.group_named(split.from.as_str())?.primary;
    let to = state.group_named(half).map(|half| half.primary);
    let to = to.or_else(|| split.instances.first().copied())?;
    Some(Move::running(split.from.as_str(), MoveKind::Split, from, to))
}

/// Returns a Redis Cluster's running promotion and slot migration, if any.
fn in_redis_cluster<'a>(cluster: &'a RedisCluster, picture: &RedisClusterSnapshot) -> [Option<Move<'a>>; 2] {
    let (name, work) = (cluster.name.as_str(), &cluster.work);
    let primary = |shard| Some(picture.primary(shard)?.1.address);
    let promotion = || {
        let moving = work.moving.as_ref()?;
        let kind = if moving.kind == PromotionKind::Planned { MoveKind::Planned } else { MoveKind::Failover };
        let to = picture.nodes.get(&moving.to)?.address;
        Some(Move::running(name, kind, primary(moving.shard).filter(|from| *from != to)?, to))
    };
    let slots = || {
        let slots = work.slots.as_ref()?;
        let route = slots.batch.as_ref().and_then(|batch| batch.route.as_ref());
        let route = route.or_else(|| Some(&slots.plan.moves.first()?.route))?;
        let to = primary_for(picture, &route.to)?.1.address;
        Some(Move::running(name, MoveKind::Slots, primary(route.from)?, to))
    };
    [promotion(), slots()]
}

/// Returns the move for a history entry that records a shard's new primary.
fn elected(value: &ChangedValue) -> Option<Move<'_>> {
    let kind = match value.change_kind() {
        ChangeKind::ShardMove(_) => MoveKind::Planned,
        ChangeKind::ShardFailover(_) => MoveKind::Failover,
        ChangeKind::Object | ChangeKind::Reset | ChangeKind::Value => return None,
    };
    let name = value.names.first()?;
    let (from, to) = (value.before.as_ref()?.parse().ok()?, value.after.as_ref()?.parse().ok()?);
    Some(Move::ended(name, kind, from, to))
}
