//! Detects Sentinel-aware proxies for CFG PROXIES. They send no reports, so they are recognized by
//! their queries and subscriptions.

use std::collections::{BTreeMap, BTreeSet};

use cfgserver_model::pools::PoolName;
use cfgserver_model::{GroupName, NodeId};
use cfgserver_state::State;
use cfgserver_state::proxies::{ProxyReport, ProxyState};
use imbl::OrdMap;

use crate::commands::Session;
use crate::commands::proxies::source_host;

/// Tracks what was last reported about the Sentinel-aware proxy on a connection.
#[derive(Debug, Default)]
pub(super) struct LegacyProxyTracker(Option<LegacyReportInputs>);

/// Inputs of the last report, kept to skip duplicates: a proxy repeats its subscription every
/// second, usually with nothing changed.
#[derive(Debug)]
struct LegacyReportInputs {
    kind: &'static str,
    names: usize,
    pools: OrdMap<GroupName, Vec<PoolName>>,
}

impl Session {
    /// Returns a report on the Sentinel-aware proxy on this connection; `None` if there is no such
    /// proxy or nothing changed since the last call.
    pub fn take_legacy_proxy_report(&mut self, state: &State, node: NodeId) -> Option<ProxyReport> {
        if !self.subscribes_as_legacy_proxy() {
            return None;
        }
        let (kind, names, pools) =
            (self.sent_addresses.legacy_proxy_kind()?, self.sent_addresses.name_count(), state.pools_by_group());
        let is_same =
            |noted: &LegacyReportInputs| (noted.kind, noted.names) == (kind, names) && noted.pools.ptr_eq(pools);
        if self.legacy_proxy.0.as_ref().is_some_and(is_same) {
            return None;
        }
        self.legacy_proxy.0 = Some(LegacyReportInputs { kind, names, pools: pools.clone() });
        let groups = self.sent_addresses.looked_up_groups();
        let used: BTreeSet<&PoolName> = groups.flat_map(|group| state.pools_of(group)).collect();
        Some(ProxyReport {
            refused: false,
            source: source_host(self, state, node),
            address: self.peer().to_owned(),
            kind: kind.to_owned(),
            state: ProxyState::Connected,
            pools: used.into_iter().map(|pool| (pool.clone(), 0)).collect(),
            ejects: false,
            hangs: false,
            named: false,
            rings: BTreeMap::new(),
            chars: None,
            routing: Default::default(),
            requests: BTreeMap::new(),
        })
    }
}
