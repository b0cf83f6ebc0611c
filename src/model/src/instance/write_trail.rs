//! The latest writes that a node has seen a master take, and save.

use crate::{InstanceInfo, Instant, ReplicationPosition, Role, has_writes_between};

/// A write of a client, which an INFO has shown.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SeenWrite {
    /// When that INFO arrived. The write came after the INFO before it.
    pub seen_at: Instant,
    /// The end of the master's stream in that INFO.
    pub position: ReplicationPosition,
}

/// Writes are recognised by `rdb_changes_since_last_save`. The offset would also count expiries and `PUBLISH`, and stands still on a
/// master without a backlog.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WriteTrail {
    pub latest: Option<SeenWrite>,
    /// The latest write that is known to be in a snapshot.
    pub saved: Option<SeenWrite>,
    /// The latest write from before the running save. The next snapshot has it.
    savable: Option<SeenWrite>,
}

impl WriteTrail {
    /// Records an INFO reply. `before` is the previous one.
    pub(crate) fn on_info(&mut self, before: &InstanceInfo, info: &InstanceInfo, now: Instant) {
        if info.role == Role::Replica {
            *self = Self::default();
            return;
        }
        if before.run_id != info.run_id || before.loading {
            return;
        }
        let has_saved =
            info.snapshots.saved_at_s != before.snapshots.saved_at_s || info.unsaved_changes < before.unsaved_changes;
        if has_written(before, info, has_saved) {
            self.latest = Some(SeenWrite { seen_at: now, position: stream_end(info) });
        }
        if has_saved {
            self.saved = if info.unsaved_changes == 0 { self.latest.clone() } else { self.savable.clone() };
        }
        if !info.snapshots.is_saving {
            self.savable.clone_from(&self.latest);
        }
    }
}

fn has_written(before: &InstanceInfo, info: &InstanceInfo, has_saved: bool) -> bool {
    let has_more_changes = info.unsaved_changes > before.unsaved_changes;
    if before.role == Role::Replica {
        // Changes from before the promotion are the former primary's.
        let fork = info.fork_position();
        return has_more_changes && fork.is_some_and(|fork| has_writes_between(fork.offset, info.primary_offset));
    }
    // A save resets the counter, and so may hide a write.
    has_more_changes || has_saved && has_writes_between(before.primary_offset, info.primary_offset)
}

/// Before Redis 4.0, the run id names the stream.
fn stream_end(info: &InstanceInfo) -> ReplicationPosition {
    let by_run_id = || ReplicationPosition { replid: info.run_id.as_str().into(), offset: info.primary_offset };
    info.position().unwrap_or_else(by_run_id)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Snapshots;
    use crate::testing::healthy_info;

    fn master(offset: u64, unsaved_changes: u64, snapshots: Snapshots) -> InstanceInfo {
        InstanceInfo { primary_offset: offset, unsaved_changes, snapshots, ..healthy_info("a", Role::Primary) }
    }

    fn saved_at(saved_at_s: u64) -> Snapshots {
        Snapshots { saved_at_s, is_saving: false }
    }

    /// Returns the offsets of the latest write, and of the latest saved one.
    fn offsets_after(infos: &[InstanceInfo]) -> [Option<u64>; 2] {
        let mut trail = WriteTrail::default();
        for pair in infos.windows(2) {
            trail.on_info(&pair[0], &pair[1], Instant(1));
        }
        [trail.latest, trail.saved].map(|write| write.map(|write| write.position.offset))
    }

    #[test]
    fn an_expiry_is_no_write_and_a_write_needs_no_backlog() {
        assert_eq!(offsets_after(&[master(100, 5, saved_at(1)), master(125, 5, saved_at(1))]), [None, None]);
        assert_eq!(offsets_after(&[master(0, 5, saved_at(1)), master(0, 6, saved_at(1))]), [Some(0), None]);
    }

    #[test]
    fn a_snapshot_has_the_writes_from_before_its_start() {
        let saving = Snapshots { is_saving: true, ..saved_at(1) };
        let infos = [
            master(100, 0, saved_at(1)),
            master(130, 1, saved_at(1)),
            master(160, 2, saving),
            master(190, 2, saved_at(9)),
        ];
        assert_eq!(offsets_after(&infos), [Some(190), Some(130)]);
    }

    #[test]
    fn a_write_and_its_save_between_two_infos_are_seen() {
        assert_eq!(offsets_after(&[master(100, 0, saved_at(1)), master(130, 0, saved_at(2))]), [Some(130); 2]);
        assert_eq!(offsets_after(&[master(100, 0, saved_at(1)), master(114, 0, saved_at(2))]), [None; 2]);
    }
}
