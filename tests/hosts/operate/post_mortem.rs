//! After a run, `cfgserver history` must explain every switch that the nodes have made.

use serde_json::Value as Json;

use super::fleet::Fleet;

/// Returns the switches that lack a cause, or a word on lost writes.
pub(crate) fn unexplained_switches(fleet: &Fleet) -> Vec<String> {
    let done = fleet.command(&["history", "--since", "1d", "--json"]);
    let Ok(records) = serde_json::from_str::<Vec<Json>>(&done.output) else {
        return vec![format!("the history cannot be read: {}", done.last_words())];
    };
    let mut unexplained = Vec::new();
    for switch in records.iter().map(|record| &record["what"]["switched"]) {
        let is_made = ["automatic", "emptied", "planned", "coordinated"].iter().any(|kind| switch["kind"] == *kind);
        let is_explained = switch["cause"].is_string() && switch["writes"].is_string();
        if is_made && switch["fault"].is_null() && !is_explained {
            unexplained.push(format!("the history does not explain {switch}"));
        }
    }
    unexplained
}
