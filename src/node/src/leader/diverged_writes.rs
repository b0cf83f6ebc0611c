//! Reads the writes that a former primary accepted after it diverged, and saves them in this node's
//! lost-writes directory.

use std::io;
use std::time::Duration;

use cfgserver_leader::conversations::LostWritesQuery;
use cfgserver_model::text::count;
use cfgserver_model::{LossCount, NodeId, NodeLostWritesFile};
use cfgserver_redis::{DivergedWrites, DivergedWritesError, InstanceTarget, ResyncError, read_diverged_writes};

use crate::LostWritesFolder;

/// Maximum number of instances read concurrently. After a region outage, all its primaries return
/// at once.
pub(super) const READERS: usize = 8;
/// Timeout for waiting for a free reader slot.
pub(super) const READER_SLOT_TIMEOUT: Duration = Duration::from_secs(3);
/// Timeout for reading the lost writes, which bounds how long they delay an order.
const READ_TIMEOUT: Duration = Duration::from_secs(3);
/// Time for finishing the file, in addition to what reading has left of [`READ_TIMEOUT`]. A busy disk
/// needs more than this to sync.
const SAVE_GRACE: Duration = Duration::from_millis(200);

/// Counts a former primary's writes since the point of divergence, and saves them if a directory is
/// configured. If the first writes are missing, there is no count, but the rest is saved.
pub(super) async fn read(
    leaver: LostWritesQuery,
    target: InstanceTarget,
    primary: InstanceTarget,
    folder: Option<&LostWritesFolder>,
    node: NodeId,
) -> (Result<LossCount, String>, Option<NodeLostWritesFile>) {
    let LostWritesQuery { group, login, fork, now, .. } = leaver;
    let saving = folder.map(|folder| folder.save(&group, login.address, &fork));
    let parts = saving.as_ref().map(|saving| saving.chunks.clone());
    let leaver = cfgserver_redis::DivergedWritesSource { target, fork, primary, now };
    let time_is_up = tokio::time::sleep(READ_TIMEOUT + SAVE_GRACE);
    let count = match tokio::time::timeout(READ_TIMEOUT, read_diverged_writes(&leaver, parts)).await {
        Ok(Ok(writes)) => whole_count(writes),
        Ok(Err(error)) => return (Err(reason(&error)), None),
        Err(_) => return (Err("it could not be read within 3 seconds".to_owned()), None),
    };
    let Some(saving) = saving else {
        return (count, None);
    };
    let saved = tokio::select! {
        biased;
        saved = saving.finish() => saved,
        () = time_is_up => Err(io::ErrorKind::TimedOut.into()),
    };
    let saved = saved.unwrap_or_else(|error| {
        tracing::warn!(target: "cfgserver::control", group = %group.name, address = %login.address, %error, "cannot save lost writes");
        None
    });
    let saved = saved.map(|file| NodeLostWritesFile { node, file: file.into() });
    (count, saved)
}

/// Returns the count if it covers all writes, and otherwise says what is missing.
fn whole_count(writes: DivergedWrites) -> Result<LossCount, String> {
    if writes.missing_bytes == 0 {
        return Ok(writes.count);
    }
    let missing = count(writes.missing_bytes, "byte");
    let rest = count(writes.count.writes, "write");
    Err(format!("its replication backlog is too short: it lacks the first {missing}, and has the last {rest}"))
}

fn reason(error: &DivergedWritesError) -> String {
    match error {
        DivergedWritesError::Resync(ResyncError::Refused(reply)) if reply.starts_with("NOPERM") => {
            "its user may not use PSYNC".to_owned()
        }
        _ => error.to_string(),
    }
}
