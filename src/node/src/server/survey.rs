//! Surveys: replies that cover the whole fleet. With thousands of groups they are slow to render,
//! so they run on a dedicated thread while the client threads keep answering lookups.

use std::sync::Arc;
use std::time::Duration;

use cfgserver_api::commands::{DeferredReply, prepare_metrics, sample_load};
use cfgserver_api::status::LoadHistory;
use cfgserver_api::view::View;
use cfgserver_model::resp::Reply;

use crate::server::ServerState;

/// Time between two checks of the age of the metrics.
const PREPARE_EVERY: Duration = Duration::from_millis(500);

impl ServerState {
    /// Renders a reply on the survey thread, one at a time so that clients cannot occupy all CPUs.
    /// Returns `None` only while the node is stopping.
    pub(super) async fn survey(self: Arc<Self>, survey: DeferredReply) -> Option<Reply> {
        let node = self.clone();
        let made = async move { node.with_view(survey) };
        self.surveys.run(&self.tasks, "survey", made).await
    }

    /// Keeps the metrics of a large fleet pre-rendered while they are being scraped.
    pub(super) async fn prerender_metrics(self: Arc<Self>) {
        let lists = &self.board.lists;
        // Assume a recent scrape: scrapers return soon after a restart.
        lists.record_metrics_read(self.clock.now());
        loop {
            self.clock.sleep_until_tick(PREPARE_EVERY).await;
            if lists.metrics_are_due(&self.board.state(), self.clock.now()) {
                self.clone().survey(prepare_metrics()).await;
            }
        }
    }

    /// Periodically samples the load for the load graphs.
    pub(super) async fn record_load_history(self: Arc<Self>) {
        loop {
            let pause_ms = LoadHistory::interval_ms(&self.board.state());
            tokio::time::sleep(Duration::from_millis(pause_ms)).await;
            self.clone().survey(sample_load()).await;
        }
    }

    /// Calls `with` on a view of the node's current state.
    pub(super) fn with_view<T>(&self, with: impl FnOnce(&View<'_>) -> T) -> T {
        let (node, state) = self.present();
        let stats = self.stats(state.revision());
        with(&self.view(state, &node, &stats, self.clock.now()))
    }
}
