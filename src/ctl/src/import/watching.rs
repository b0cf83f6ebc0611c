//! Detects Sentinels that still monitor groups which the nodes are about to manage.
//!
//! The Sentinels may have been stopped since the nodes last looked. So for existing groups this requests a fleet plan that changes the
//! modes and is never applied, which makes the leader inspect the instances again. New groups were inspected for their admission.

use std::collections::{BTreeMap, BTreeSet};

use cfgserver_client::ask::NodeClient;
use cfgserver_client::login::ClusterClient;
use cfgserver_maintenance::fleet::{FleetPlan, hidden_sentinels_warning, sentinel_conflict_warning};
use cfgserver_model::settings::{MODE, mode_name};
use cfgserver_model::{GroupMode, GroupName, Setting};
use cfgserver_protocol::{Fleet, FleetGroup, FleetRequest};

use super::{GroupPlan, ImportChange, ImportPlan, ImportValue};
use crate::fleet_file::FleetRequests;

/// The result of checking for Sentinels that would manage groups alongside the nodes.
#[derive(Debug, Default)]
pub(super) struct CompetingSentinels {
    /// Warning lines for the operator; empty if there are none.
    pub(super) text: String,
    /// Whether at least one such Sentinel was found.
    pub(super) any_found: bool,
}

/// Finds the Sentinels that would manage groups alongside the nodes once `plan` is applied. `admitted` is the verdict on its new groups.
pub(super) async fn find_sentinels(
    nodes: &ClusterClient,
    plan: &ImportPlan,
    admitted: &FleetPlan,
) -> CompetingSentinels {
    let mut managed = BTreeSet::new();
    let mut existing = Fleet::default();
    for group in plan.groups.iter().filter(|group| becomes_managed(group)) {
        let Ok(name) = GroupName::new(&group.name) else { continue };
        if group.change.new_group().is_none() {
            existing.groups.insert(name.clone(), FleetGroup::new([], vec![Setting::Mode(GroupMode::Manage)].into()));
        }
        managed.insert(name);
    }
    let mut text = String::new();
    let seen = ask(nodes, existing).await.unwrap_or_else(|error| {
        text = format!("Cannot check whether Sentinels monitor the groups: {error:#}\n");
        FleetPlan::default()
    });
    let mut watched: BTreeMap<_, _> = seen.sentinels.into_iter().chain(admitted.sentinels.clone()).collect();
    watched.retain(|name, _| managed.contains(name));
    let mut unseen = [seen.unseen_sentinels, admitted.unseen_sentinels.clone()].concat();
    unseen.retain(|name| managed.contains(name));
    let lines = [sentinel_conflict_warning(&watched), hidden_sentinels_warning(&unseen)];
    text.extend(lines.into_iter().flatten().map(|line| line + "\n"));
    CompetingSentinels { text, any_found: !watched.is_empty() }
}

async fn ask(nodes: &ClusterClient, fleet: Fleet) -> anyhow::Result<FleetPlan> {
    if fleet.groups.is_empty() {
        return Ok(FleetPlan::default());
    }
    let request = FleetRequest { fleet, overwrite: true, ..FleetRequest::default() };
    // Use a separate connection: a reply that arrives after the timeout would make the import's connection unusable.
    NodeClient::connect_any(nodes).await?.plan(&request).await
}

fn becomes_managed(group: &GroupPlan) -> bool {
    let manage = ImportValue::Plain(mode_name(GroupMode::Manage).to_owned());
    match &group.change {
        ImportChange::Set(changes) => changes.iter().any(|change| change.option == MODE.name && change.to == manage),
        ImportChange::Monitor(new) => new.settings.contains(&(MODE.name, manage)),
        ImportChange::Nothing | ImportChange::Refused(_) => false,
    }
}
