//! CFG METRICS: metrics in the Prometheus text format.

use bytes::Bytes;
use cfgserver_model::resp::Reply;

use crate::commands::status::sources;
use crate::commands::{DeferredReply, Effect, Session};
use crate::metrics;
use crate::view::View;

pub(super) fn metrics(_: &mut Session, _: &View<'_>, _: &[Bytes]) -> Result<Effect, Reply> {
    Ok(Effect::Deferred(Box::new(|view: &View<'_>| {
        let mut text = String::new();
        let render = &mut |counts: &mut _| text = metrics::render(view, &sources(view), counts);
        view.knowledge.switch_counts(render);
        Reply::Bulk(text.into())
    })))
}

/// Returns a job that precomputes the metrics of a large fleet before they are scraped.
pub fn prepare_metrics() -> DeferredReply {
    Box::new(|view: &View<'_>| {
        metrics::prepare(view, &sources(view));
        Reply::OK
    })
}
