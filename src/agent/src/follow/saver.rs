//! Saves the agent's state in the background, so that no lookup waits for the disk.

use std::sync::Arc;

use cfgserver_io::watch;
use tokio_util::sync::CancellationToken;
use tracing::{error, info};

use crate::run::Board;
use crate::state::{SavedState, StateDir};

/// Saves each new [`Board::unsaved`] until `stop` is cancelled, and then the last one.
pub async fn save_states(
    dir: Arc<StateDir>,
    board: Arc<Board>,
    mut states: watch::Receiver<Option<SavedState>>,
    stop: CancellationToken,
) {
    loop {
        tokio::select! {
            biased;
            Ok(()) = states.changed() => {}
            () = stop.cancelled() => return,
        }
        let (dir, state) = (dir.clone(), states.borrow_and_update().clone());
        let saving = tokio::task::spawn_blocking(move || dir.save(&state?).err());
        let fault = saving.await.ok().flatten().map(|fault| fault.to_string());
        match (board.save_fault.send_replace(fault.clone()), fault) {
            (Some(_), None) => info!(target: "cfgserver::agent", "the state can be saved again"),
            (known, Some(fault)) if known.as_ref() != Some(&fault) => {
                error!(target: "cfgserver::agent", fault, "cannot save the state");
            }
            _ => {}
        }
    }
}
