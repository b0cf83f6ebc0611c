//! Request coalescing: clients that request an expensive reply while it is being rendered share it.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use cfgserver_io::lock;
use cfgserver_model::resp::Reply;
use cfgserver_model::{Instant, Revision};

/// Coalesces concurrent identical requests, separately for each audience.
#[derive(Default)]
pub(super) struct SharedReplies(Mutex<BTreeMap<Audience, Arc<SharedReplySlot>>>);

/// Key for the clients that may see the same reply; see
/// [`Session::audience`](cfgserver_api::commands::Session::audience).
type Audience = (String, bool);
type SharedReplySlot = tokio::sync::Mutex<Option<RenderedReply>>;

struct RenderedReply {
    /// Revision of the state when rendering started.
    revision: Revision,
    at: Instant,
    reply: Reply,
}

impl SharedReplies {
    /// Returns a reply that was completed after this call began and reflects all earlier changes,
    /// rendering one if needed. `now` returns the current revision and time.
    pub(super) async fn get(
        &self,
        audience: Audience,
        now: impl Fn() -> (Revision, Instant),
        make: impl Future<Output = Reply>,
    ) -> Reply {
        let (known, asked_at) = now();
        let shelf = {
            let mut shelves = lock(&self.0);
            // Drop the slots that no client waits on: their replies are too old for the next client.
            shelves.retain(|_, shelf| Arc::strong_count(shelf) > 1);
            shelves.entry(audience).or_default().clone()
        };
        let mut last = shelf.lock().await;
        if let Some(made) = last.as_ref().filter(|made| made.revision >= known && made.at >= asked_at) {
            return made.reply.clone();
        }
        let (revision, _) = now();
        let reply = make.await;
        *last = Some(RenderedReply { revision, at: now().1, reply: reply.clone() });
        reply
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering};

    use super::*;

    /// Three clients ask while the first reply is made; a change comes before the last of them. Returns who got which reply.
    #[tokio::test]
    async fn clients_that_ask_meanwhile_share_a_reply_unless_something_changed() {
        let (replies, revision, time, made) =
            (SharedReplies::default(), AtomicU64::new(1), AtomicU64::new(1), AtomicU64::new(0));
        let now = || (revision.load(Ordering::Relaxed), Instant(time.load(Ordering::Relaxed)));
        let make = || async {
            let number = made.fetch_add(1, Ordering::Relaxed);
            tokio::task::yield_now().await;
            time.fetch_add(1, Ordering::Relaxed);
            Reply::Integer(i64::try_from(number).unwrap())
        };
        let user = |name: &str| (name.to_owned(), false);
        let changed = async {
            revision.fetch_add(1, Ordering::Relaxed);
            replies.get(user("a"), now, make()).await
        };
        let got = tokio::join!(
            replies.get(user("a"), now, make()),
            replies.get(user("a"), now, make()),
            replies.get(user("b"), now, make()),
            changed,
        );
        let number = Reply::Integer;
        assert_eq!(got, (number(0), number(0), number(1), number(2)));
        let later = replies.get(user("a"), now, make()).await;
        assert_eq!(later, number(3), "nobody waited for it");
    }
}
