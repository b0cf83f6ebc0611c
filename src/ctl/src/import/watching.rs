//! Detects Sentinels that still monitor groups which the nodes are about to manage.
//!
//! The nodes' knowledge of Sentinels is up to a minute old, and those may just have been stopped.
//! So this requests a fleet plan that changes the modes and is never applied, which makes the
//! leader inspect the instances again.

use std::collections::BTreeMap;
use std::time::Duration;

use cfgserver_client::ask::NodeClient;
use cfgserver_client::login::ClusterClient;
use cfgserver_io::net;
use cfgserver_maintenance::fleet::{self, hidden_sentinels_warning, sentinel_conflict_warning};
use cfgserver_model::settings::{self, MODE, SettingValueKind, mode_name};
use cfgserver_model::{Address, GroupMode, GroupName, Setting};
use cfgserver_protocol::{Fleet, FleetGroup, FleetRequest};

use super::{GroupPlan, ImportChange, ImportPlan, ImportValue, SentinelEndpoint};
use crate::fleet_file::FleetRequests;

const RESOLVE_TIMEOUT: Duration = Duration::from_secs(2);

/// The result of checking for Sentinels that would manage groups alongside the nodes.
#[derive(Debug, Default)]
pub(super) struct CompetingSentinels {
    /// Warning lines for the operator; empty if there are none.
    pub(super) text: String,
    /// Whether at least one such Sentinel was found.
    pub(super) any_found: bool,
}

/// Finds the Sentinels that would manage groups alongside the nodes once `plan` is applied.
pub(super) async fn find_sentinels(nodes: &ClusterClient, plan: &ImportPlan) -> CompetingSentinels {
    let (mut wanted, mut asked_as) = (Fleet::default(), BTreeMap::new());
    for group in &plan.groups {
        let Some((new, settings)) = managed(group) else {
            continue;
        };
        let address = match new {
            None => None,
            Some(place) => match address(place).await {
                Some(address) => Some(address),
                None => continue,
            },
        };
        // Ask under a temporary name: a group that is being replaced still exists, at another address.
        let name = address.map_or_else(|| group.name.clone(), |_| format!("{}-new", group.name));
        let (Ok(name), Ok(shown)) = (GroupName::new(&name), GroupName::new(&group.name)) else {
            continue;
        };
        wanted.groups.insert(name.clone(), FleetGroup::new(address.map(Into::into), settings.into()));
        asked_as.insert(name, shown);
    }
    if wanted.groups.is_empty() {
        return CompetingSentinels::default();
    }
    let request = FleetRequest { fleet: wanted, overwrite: true, ..FleetRequest::default() };
    let seen = match ask(nodes, &request).await {
        Ok(seen) => seen,
        Err(error) => {
            let text = format!("Cannot check whether Sentinels monitor the groups: {error:#}\n");
            return CompetingSentinels { text, any_found: false };
        }
    };
    let shown = |name: &GroupName| asked_as.get(name).cloned();
    let watched = seen.sentinels.into_iter();
    let watched: BTreeMap<_, _> = watched.filter_map(|(name, hosts)| Some((shown(&name)?, hosts))).collect();
    let unseen: Vec<GroupName> = seen.unseen_sentinels.iter().filter_map(shown).collect();
    let lines = [sentinel_conflict_warning(&watched), hidden_sentinels_warning(&unseen)];
    CompetingSentinels {
        text: lines.into_iter().flatten().map(|line| line + "\n").collect(),
        any_found: !watched.is_empty(),
    }
}

async fn ask(nodes: &ClusterClient, request: &FleetRequest) -> anyhow::Result<fleet::FleetPlan> {
    // Use a separate connection: a reply that arrives after the timeout would make the import's connection unusable.
    NodeClient::connect_any(nodes).await?.plan(request).await
}

/// If the plan puts this group in manage mode, returns its primary (`None` for an existing group)
/// and the settings needed to reach it.
fn managed(group: &GroupPlan) -> Option<(Option<&SentinelEndpoint>, Vec<Setting>)> {
    let manage = ImportValue::Plain(mode_name(GroupMode::Manage).to_owned());
    if let ImportChange::Set(changes) = &group.change {
        let is_managed = |change: &super::SettingChange| change.option == MODE.name && change.to == manage;
        let is_managed = changes.iter().any(is_managed);
        return is_managed.then(|| (None, vec![Setting::Mode(GroupMode::Manage)]));
    }
    let new = group.change.new_group()?;
    let is_managed = new.settings.contains(&(MODE.name, manage));
    let settings = new.settings.iter().flat_map(|(option, value)| settings_of(option, value));
    is_managed.then(|| (Some(&new.primary), settings.collect()))
}

/// Converts an imported setting to its fleet-file form. Numeric settings are dropped, because they
/// do not affect the check.
fn settings_of(option: &str, value: &ImportValue) -> Vec<Setting> {
    let row = settings::find(option.as_bytes());
    match (row.map(|row| &row.kind), value) {
        (Some(SettingValueKind::Text(set)), ImportValue::Plain(text) | ImportValue::Secret(text)) => {
            vec![set(text.clone())]
        }
        (Some(SettingValueKind::Choice(words)), ImportValue::Plain(text)) => {
            let chosen = words.iter().find(|(word, _)| word == text);
            chosen.map(|(_, setting)| setting.clone()).into_iter().collect()
        }
        (Some(SettingValueKind::Renamed), ImportValue::RenamedCommands(names)) => {
            let renamed =
                names.iter().map(|(command, to)| Setting::RenameCommand { command: command.clone(), to: to.clone() });
            renamed.collect()
        }
        _ => Vec::new(),
    }
}

async fn address(place: &SentinelEndpoint) -> Option<Address> {
    match place {
        SentinelEndpoint::Ip(address) => Some(*address),
        SentinelEndpoint::Named(host, port) => {
            let ips = net::resolve(host.clone(), RESOLVE_TIMEOUT).await.ok()?;
            let ip = ips.iter().find(|ip| ip.is_ipv4()).or(ips.first())?.to_canonical();
            Some(Address { ip, port: *port })
        }
    }
}
