//! The text that Prometheus reads: what one node knows of its fleet, its cluster, its clients and itself.
//!
//! ```text
//! history  -> switches     counted from one reading to the next: records of the history are removed, counters must not fall
//! state, sightings -> fleet, groups, load
//! status, counters -> node
//! ```
//!
//! The names and labels of metrics are part of the surface: boards and alert rules use them.
//! What does not live here: HTTP, and the permission to read this.

mod exposition;
mod fleet;
mod groups;
mod load;
mod node;
mod switches;

use cfgserver_model::Timestamp;
use exposition::Exposition;

use crate::status::{Sources, Survey};
use crate::view::{SwitchCounts, View};

/// All metrics of a node. `counts` has what was counted before.
pub fn render(view: &View<'_>, sources: &Sources<'_>, counts: &mut SwitchCounts) -> String {
    let mut text = Exposition::default();
    let up_ms = view.now.since(view.node.started);
    let started = Timestamp(view.times.wall.0.saturating_sub(up_ms));
    counts.update(view.state.history(), started);
    node::write(&mut text, view, started);
    fleet::proxies(&mut text, view);
    switches::write(&mut text, counts);
    let mut text = text.into_string();
    let lists = view.knowledge.lists();
    text.push_str(&lists.metrics(view, Box::new(|| of_fleet(view, sources))));
    text
}

/// Makes the metrics of a large fleet in advance.
pub fn prepare(view: &View<'_>, sources: &Sources<'_>) {
    let lists = view.knowledge.lists();
    lists.renew_metrics(view, Box::new(|| of_fleet(view, sources)));
}

/// Metrics for which every group has to be looked at.
fn of_fleet(view: &View<'_>, sources: &Sources<'_>) -> String {
    let mut text = Exposition::default();
    let mut survey = Survey::new(sources);
    fleet::write(&mut text, view, sources, &mut survey);
    groups::write(&mut text, &survey.health);
    view.knowledge
        .loads(&mut |loads| load::write(&mut text, &view.state, loads));
    text.into_string()
}
