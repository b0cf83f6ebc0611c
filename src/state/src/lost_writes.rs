//! Records lost writes: those that only one instance had when it was made a replica.

use std::sync::Arc;

use cfgserver_model::{EventKind, GroupId, LostWrites};

use crate::Rejection;
use crate::apply::{ApplyContext, replica_of};

pub(super) fn lose(change: &mut ApplyContext<'_>, id: GroupId, lost: &LostWrites) -> Result<(), Rejection> {
    let group = change.state.group(id).ok_or(Rejection::NoSuchGroup)?;
    if group.lost.as_ref().is_some_and(|known| known.covers(lost)) {
        // Ignore duplicates: each retry of the order to replicate reads and reports the same lost writes.
        return Ok(());
    }
    let mut group = group.as_ref().clone();
    group.lost = Some(Arc::new(LostWrites {
        at: change.now(),
        confirmed: group.confirmed_loss_of(lost.instance),
        ..lost.clone()
    }));
    if lost.loss.is_possible() {
        let kind = EventKind::LostWrites { instance: replica_of(&group, lost.instance), loss: lost.loss.clone() };
        change.emit(id, kind);
    }
    change.put(group);
    Ok(())
}
