//! A replica that was restarted, and lacks a long stretch of the primary's writes, is not promoted before the wait that the operator has
//! configured is over: the primary may be back with them.

use cfgserver_model::{FailoverKind, Group};

use super::limits::Limit;
use super::well::has_data_of_another_group;
use super::{Invariant, Scene, nodes};
use crate::fact::Fact;
use crate::redis::{Replica, Span};

/// The manual: a replica may have been away for ten times down-after, and a busy one may lag by 20 s.
const AWAY_DOWN_AFTERS: u64 = 10;
const LAG_MS: u64 = 20_000;

/// Data that lacks the writes of more than this time is stale.
pub(super) fn stale_after_ms(group: &Group) -> u64 {
    let silence_ms = group.config.effective_down_after_ms();
    (AWAY_DOWN_AFTERS * silence_ms).max(LAG_MS) + silence_ms
}

#[derive(Default)]
pub(super) struct OldData;

impl Invariant for OldData {
    fn name(&self) -> &'static str {
        "old data is not promoted before the wait is over"
    }

    fn check(&mut self, scene: &dyn Scene, fact: &Fact) -> Result<(), String> {
        let Fact::Opening {
            group,
            kind: FailoverKind::Automatic,
            candidate,
            run_id,
            applied,
            ..
        } = fact
        else {
            return Ok(());
        };
        let fleet = scene.fleet();
        let Some(group) = applied.group(*group) else {
            return Ok(());
        };
        let Some((chosen, primary)) = fleet.at(*candidate).zip(fleet.member(group, group.primary)) else {
            return Ok(());
        };
        let server = &fleet.servers[chosen];
        // A process that is gone is not promoted. Writes to a primary that came back empty are no reason to give up the data before.
        let is_related = fleet.origin_of_data(chosen) == fleet.origin_of_data(primary);
        // Nor is one that has begun to load a copy since its last INFO.
        let is_loading = matches!(server.replica, Replica::Loading { .. });
        if Limit::LoadsAfterLastInfo.applies(scene, is_loading)
            || !server.running
            || server.run_id() != *run_id
            || !is_related
            || has_data_of_another_group(scene, group, primary)
        {
            return Ok(());
        }
        scene.judges(self.name());
        let Some(Span { first, last }) = fleet.missed_writes(chosen, primary) else {
            return Ok(());
        };
        let waited_ms = scene.now() - last;
        let has_waited = group.config.accept_loss_after_ms.is_some_and(|ms| waited_ms >= ms);
        // A clock that jumps ends the wait early.
        let is_timed = nodes(scene).all(|node| !node.skewed);
        if server.started_at > first && last - first > stale_after_ms(group) && !has_waited && is_timed {
            return Err(format!(
                "{} is chosen {waited_ms} ms after the last write, and lacks the writes of {} ms",
                server.name,
                last - first
            ));
        }
        Ok(())
    }
}
