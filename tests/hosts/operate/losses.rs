//! What `cfgserver lost` says: writes to primaries that others had replaced must be counted there.

use std::collections::BTreeSet;

use serde_json::Value as Json;

use super::checks::MISSING;
use super::fleet::Fleet;
use super::operator;

#[derive(Default)]
pub(crate) struct Losses {
    /// Reports of earlier rounds.
    known: BTreeSet<String>,
}

fn reports(fleet: &Fleet) -> Vec<Json> {
    let reply = fleet.nodes.iter().find_map(|node| operator::ask(node, &["CFG", "LOST"]));
    let reports = reply.and_then(|reply| serde_json::from_str(reply.text()).ok());
    reports.unwrap_or_default()
}

impl Losses {
    /// Says that this group lost writes which no report counts. One whose number cannot be known has a reason.
    pub(crate) fn uncounted(&self, fleet: &Fleet, group: &str, lost: usize) -> Option<String> {
        if lost == 0 {
            return None;
        }
        let new = reports(fleet).into_iter();
        let new: Vec<Json> =
            new.filter(|report| report["group"] == group && !self.known.contains(&report.to_string())).collect();
        let counted: u64 = new.iter().filter_map(|report| report["writes"].as_u64()).sum();
        // A keeper may lack the last moment.
        let is_explained =
            new.iter().any(|report| report["unknown"].is_string() || counted > 0 && report["at-least"] == true);
        let is_counted = usize::try_from(counted).is_ok_and(|counted| counted >= lost);
        (!is_counted && !is_explained).then(|| {
            format!(
                "{group}: {lost} writes to a primary that was replaced are {MISSING}, and cfgserver lost counts {counted}: {}",
                Json::Array(new)
            )
        })
    }

    pub(crate) fn remember(&mut self, fleet: &Fleet) {
        self.known.extend(reports(fleet).iter().map(Json::to_string));
    }
}
