//! Completes JSON documents with data that only the leader has, identically for RESP and HTTP.

use std::sync::Arc;
use std::time::Duration;

use cfgserver_api::commands::{Session, Survey, refusal};
use cfgserver_api::status::{Document, FleetStatus, NamedStatus, Whole};
use cfgserver_leader::planned_work::DrainPlan;
use cfgserver_model::resp::{Reply, Request};
use cfgserver_state::sentinel::errors;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::ServerState;

/// Timeout for the leader's part of a document. The leader may just have died, which is when the
/// document is needed most.
const REST_LIMIT: Duration = Duration::from_secs(1);

impl ServerState {
    /// Renders a document for a RESP request, including the leader's data.
    pub(super) async fn whole(self: Arc<Self>, mut session: Session, made: Survey, whole: Whole) -> Reply {
        let audience = session.audience();
        let reply = async {
            let made = self.clone().survey(made).await;
            let reply = made.unwrap_or(Reply::error(errors::LOADING));
            self.complete(&mut session, reply, whole).await
        };
        self.share(audience, whole, reply).await
    }

    /// Executes an HTTP request for a document, and adds the leader's data.
    pub(super) async fn ask_whole(self: &Arc<Self>, session: &mut Session, question: &Request, whole: Whole) -> Reply {
        let audience = session.audience();
        let reply = async {
            let reply = self.ask(session, question).await;
            self.complete(session, reply, whole).await
        };
        self.share(audience, whole, reply).await
    }

    /// Coalesces concurrent requests for the full fleet status into one reply.
    async fn share(&self, audience: (String, bool), whole: Whole, reply: impl Future<Output = Reply>) -> Reply {
        let now = || (self.board.state().revision(), self.clock.now());
        match whole {
            Whole::Fleet => self.fleet_statuses.get(audience, now, reply).await,
            Whole::FirstRows(_) | Whole::Group | Whole::Drain => reply.await,
        }
    }

    async fn complete(self: &Arc<Self>, session: &mut Session, reply: Reply, whole: Whole) -> Reply {
        match whole {
            Whole::Fleet => self.add_rest(session, reply, |_: &mut FleetStatus| {}).await,
            // The leader adds problems of pools, also of those that are left out.
            Whole::FirstRows(rows) => {
                let shorten = move |status: &mut FleetStatus| status.shorten(rows);
                self.add_rest(session, reply, shorten).await
            }
            Whole::Group => self.add_rest(session, reply, |_: &mut NamedStatus| {}).await,
            // The reason is the same, and this one asks for no login.
            Whole::Drain if reply == Reply::error(errors::PROTECTED) => Reply::error(errors::PLANNED_WORK_NEEDS_USER),
            Whole::Drain => self.add_rest(session, reply, |_: &mut DrainPlan| {}).await,
        }
    }

    /// Runs a document's follow-up requests, as far as the user is permitted, and merges their
    /// replies into it.
    async fn add_rest<T>(
        self: &Arc<Self>,
        session: &mut Session,
        reply: Reply,
        finish: impl FnOnce(&mut T) + Send + 'static,
    ) -> Reply
    where
        T: Document + Serialize + DeserializeOwned + Send + 'static,
    {
        let Reply::Bulk(text) = reply else { return reply };
        let unchanged = Reply::Bulk(text.clone());
        // With thousands of groups, the documents take long to read and to write.
        let read = async move { serde_json::from_slice::<T>(&text).ok() };
        let Some(Some(mut document)) = self.surveys.run(&self.tasks, "survey", read).await else {
            return unchanged;
        };
        let further = document.further();
        let replies = async {
            let mut replies = Vec::new();
            for request in further {
                replies.push(match self.look(|view| refusal(session, view, &request)) {
                    Some(refusal) => refusal,
                    None => self.ask(session, &request).await,
                });
            }
            replies
        };
        let replies = tokio::time::timeout(REST_LIMIT, replies).await.unwrap_or_default();
        let write = async move {
            document.add(&replies);
            finish(&mut document);
            serde_json::to_vec(&document).ok()
        };
        let written = self.surveys.run(&self.tasks, "survey", write).await.flatten();
        written.map_or(unchanged, |document| Reply::Bulk(document.into()))
    }
}
