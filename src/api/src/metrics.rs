//! Prometheus metrics of one node: its fleet, cluster, clients and process.
//!
//! ```text
//! history  -> switches     counted from one reading to the next: records of the history are removed, counters must not fall
//! state, sightings -> fleet, groups, load
//! status, counters -> node
//! ```
//!
//! Metric names and labels are a public interface: dashboards and alert rules depend on them. HTTP
//! and authorization are handled in `http` and `commands`.

mod exposition;
mod fleet;
mod groups;
mod load;
mod node;
mod switches;

use cfgserver_model::Timestamp;
use exposition::Exposition;

use crate::status::{FleetSurvey, StatusInput};
use crate::view::{SwitchCounts, View};

/// Renders all metrics of a node. `counts` carries the switch counters between scrapes.
pub fn render(view: &View<'_>, sources: &StatusInput<'_>, counts: &mut SwitchCounts) -> String {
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

/// Precomputes the metrics of a large fleet before they are scraped.
pub fn prepare(view: &View<'_>, sources: &StatusInput<'_>) {
    let lists = view.knowledge.lists();
    lists.renew_metrics(view, Box::new(|| of_fleet(view, sources)));
}

/// Renders the metrics that require a pass over all groups.
fn of_fleet(view: &View<'_>, sources: &StatusInput<'_>) -> String {
    let mut text = Exposition::default();
    let mut survey = FleetSurvey::new(sources);
    fleet::write(&mut text, view, sources, &mut survey);
    groups::write(&mut text, &survey.health);
    groups::write_replicas(&mut text, &survey.replicas, survey.replica_count);
    view.knowledge.loads(&mut |loads| load::write(&mut text, &view.state, loads));
    text.into_string()
}
