//! Takes what keepers report, and lists them.

use crate::core::api::{WriteError, WriteReply};
use crate::core::keepers::KeeperRequest;
use crate::node::leader::Shared;
use crate::platform::lock;

pub(super) fn answer(shared: &Shared, request: KeeperRequest) -> Result<WriteReply, WriteError> {
    let (mut keepers, now) = (lock(&shared.board.keepers), shared.now());
    match request {
        KeeperRequest::Report(report) => {
            keepers.take(*report, now);
            Ok(WriteReply::Accepted)
        }
        KeeperRequest::List => WriteReply::document(&keepers.list(now)),
    }
}
