//! Handles keeper requests on the leader: records their reports and lists them.

use cfgserver_io::lock;
use cfgserver_protocol::{WriteError, WriteReply};
use cfgserver_state::keepers::KeeperRequest;

use crate::leader::LeaderState;

pub(super) fn answer(shared: &LeaderState, request: KeeperRequest) -> Result<WriteReply, WriteError> {
    let (mut keepers, now) = (lock(&shared.board.keepers), shared.now());
    match request {
        KeeperRequest::Report(report) => {
            keepers.record(*report, now);
            Ok(WriteReply::Accepted)
        }
        KeeperRequest::List => WriteReply::document(&keepers.list(now)),
    }
}
