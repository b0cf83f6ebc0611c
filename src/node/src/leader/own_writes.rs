//! Reads what a former primary has written alone, and saves it in the folder of this node.

use std::io;
use std::time::Duration;

use cfgserver_leader::conversations::Leaver;
use cfgserver_model::{LossCount, NodeId, SavedWrites};
use cfgserver_redis::{OwnWritesError, ResyncError, Target, read_own_writes};

use crate::LostWritesFolder;

/// How many instances are read at the same time: after the loss of a region, all its primaries come back at once.
pub(super) const READERS: usize = 8;
/// Longest time for which an instance waits until it is read.
pub(super) const TURN_LIMIT: Duration = Duration::from_secs(3);
/// Longest time for reading. An order waits no longer for what was lost.
const READ_LIMIT: Duration = Duration::from_secs(3);
/// Longest time for what is not written to the file by then.
const SAVE_LIMIT: Duration = Duration::from_millis(200);

/// Counts what was written since the fork, and saves it if there is a folder.
pub(super) async fn read(
    leaver: Leaver,
    target: Target,
    primary: Target,
    folder: Option<&LostWritesFolder>,
    node: NodeId,
) -> (Result<LossCount, String>, Option<SavedWrites>) {
    let Leaver {
        group,
        login,
        fork,
        now,
        ..
    } = leaver;
    let saving = folder.map(|folder| folder.save(&group, login.address, &fork));
    let parts = saving.as_ref().map(|saving| saving.parts.clone());
    let leaver = cfgserver_redis::Leaver {
        target,
        fork,
        primary,
        now,
    };
    let count = match tokio::time::timeout(READ_LIMIT, read_own_writes(&leaver, parts)).await {
        Ok(Ok(count)) => count,
        Ok(Err(error)) => return (Err(reason(&error)), None),
        Err(_) => return (Err("it could not be read within 3 seconds".to_owned()), None),
    };
    let Some(saving) = saving else {
        return (Ok(count), None);
    };
    let saved = tokio::time::timeout(SAVE_LIMIT, saving.finish()).await;
    let saved = saved.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
    let saved = saved.unwrap_or_else(|error| {
        tracing::warn!(target: "cfgserver::control", group = %group.name, address = %login.address, %error, "lost writes cannot be saved");
        None
    });
    let saved = saved.map(|file| SavedWrites {
        node,
        file: file.into(),
    });
    (Ok(count), saved)
}

fn reason(error: &OwnWritesError) -> String {
    match error {
        OwnWritesError::Resync(ResyncError::Refused(reply)) if reply.starts_with("NOPERM") => {
            "its user may not use PSYNC".to_owned()
        }
        _ => error.to_string(),
    }
}
