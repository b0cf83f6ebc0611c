//! What a node does while its disk has little room.
//!
//! | the disk | leader | follower |
//! |---|---|---|
//! | short of room | hands over to a node with room; without one it refuses clients' changes, and failovers go on | follows |
//! | full | the same | takes no entries, stays a voter, and answers lookups from what it has |
//!
//! What does not live here: how much room that is (`storage`).

use std::time::Duration;

use cfgserver_leader::messages::WriteError;
use cfgserver_model::{Age, NodeId};
use tracing::{info, warn};

use super::handle::PEER_DOWN_MS;
use super::membership::successors;
use super::requests::NoRoom;
use super::shared::Core;
use crate::storage::Room;

/// How often the leader looks whether it should lead.
const LOOK_EVERY: Duration = Duration::from_millis(250);
/// Pause after a successor that did not take over.
const RETRY_PAUSE: Duration = Duration::from_secs(5);
/// The leader gets the refusal of a full disk after this time.
const REFUSAL_MS: Age = 5_000;
const ROOM_LOOK_EVERY: Duration = Duration::from_millis(50);

impl Core {
    /// Refuses changes that a client can repeat later, while the disk of this leader is short of room.
    pub(super) fn check_room(&self, no_room: NoRoom) -> Result<(), WriteError> {
        if no_room == NoRoom::Done || self.store.room() == Room::Enough {
            return Ok(());
        }
        if self.successor_with_room().is_some() {
            // Nothing was done: the same write goes to the successor within its deadline.
            return Err(WriteError::NoLeader);
        }
        Err(WriteError::Refused(format!(
            "the disk of node {}, which leads, is almost full, and no other node has room: changes are refused until there \
             is room; lookups and failovers go on",
            self.me
        )))
    }

    /// Refuses entries while the disk is full. The refusal is sent when there is room, or after a while, because the leader
    /// sends the entries again at once.
    ///
    /// Entries that have waited are never taken. Later appends on the same connection may have been answered with a
    /// conflict meanwhile, and openraft's leader ends itself if a conflict follows an entry that was taken.
    pub(super) async fn refuse_while_full(&self) -> Result<(), String> {
        if self.store.room() != Room::Full {
            return Ok(());
        }
        let until = self.clock.now().plus(REFUSAL_MS);
        while self.store.room() == Room::Full && self.clock.now() < until {
            tokio::time::sleep(ROOM_LOOK_EVERY).await;
        }
        Err(format!("the disk of node {} is full", self.me))
    }

    /// Hands leadership over while another node has more room.
    pub(super) async fn yield_to_room(&self) {
        loop {
            tokio::time::sleep(LOOK_EVERY).await;
            if self.store.room() == Room::Enough || !self.leadership.borrow().me {
                continue;
            }
            let Some(to) = self.successor_with_room() else { continue };
            info!(target: "cfgserver::raft", to, "handing leadership to a node whose disk has room");
            if let Err(error) = self.hand_over(Some(to)).await {
                warn!(target: "cfgserver::raft", to, %error, "leadership was not handed over");
                tokio::time::sleep(RETRY_PAUSE).await;
            }
        }
    }

    /// The best successor of this leader among the voters that live and have room.
    fn successor_with_room(&self) -> Option<NodeId> {
        let lately = self.clock.now().minus(PEER_DOWN_MS);
        let lives = |id| {
            let contact = self.contacts.peer(id);
            contact.is_some_and(|contact| contact.heard.unwrap_or(contact.known) >= lately)
        };
        let mut successors = successors(self.me, &self.metrics()).into_iter();
        successors.find(|id| lives(*id) && !self.contacts.lacks_room(*id))
    }
}
