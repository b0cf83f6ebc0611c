//! The probes of a node: started, informed and stopped as the real `probing::Roster` decides.

use std::collections::BTreeMap;
use std::sync::Arc;

use cfgserver_failover::detection::Probing;
use cfgserver_failover::probing::{GroupContext, ProbeAction, ProbeEvent, ProbeSettings, Roster, RosterChange};
use cfgserver_model::runtime_settings::RuntimeSettings;
use cfgserver_model::{Address, GroupId, Instant, NodeId};

use super::Node;
use super::probe::Probe;
use crate::core::Core;

pub(super) struct Probes {
    wanted: Roster,
    pub(super) settings: ProbeSettings,
    pub(super) runtime_settings: Arc<RuntimeSettings>,
    pub(super) groups: BTreeMap<GroupId, Watched>,
    /// Empty between two turns: its memory is kept.
    pub(super) actions: Vec<ProbeAction>,
}

pub(super) struct Watched {
    pub(super) context: GroupContext,
    pub(super) probes: BTreeMap<Address, Probe>,
}

impl Probes {
    pub(super) fn new(node: NodeId, probing: Probing) -> Self {
        Self {
            wanted: Roster::new(node, probing),
            settings: ProbeSettings { probing, ..ProbeSettings::default() },
            runtime_settings: Arc::default(),
            groups: BTreeMap::new(),
            actions: Vec::new(),
        }
    }

    pub(super) fn get(&mut self, (group, address): (GroupId, Address)) -> Option<&mut Probe> {
        self.groups.get_mut(&group)?.probes.get_mut(&address)
    }
}

impl Node {
    /// Probes fit the published state and the leader that this node knows.
    pub(super) fn follow_state(&mut self, core: &mut Core) {
        let (state, leader) = (self.state.clone(), self.view.leader);
        for change in self.probes.wanted.reconcile(state, leader, Instant(core.now)) {
            match change {
                RosterChange::Move(id, moves) => {
                    if let Some((watched, seen)) = self.probes.groups.get_mut(&id).zip(self.seen.0.get(&id)) {
                        watched.context.transfer_sightings(&moves, seen);
                    }
                }
                RosterChange::Stop(id, address) => {
                    let watched = self.probes.groups.get_mut(&id);
                    if let Some(probe) = watched.and_then(|watched| watched.probes.remove(&address)) {
                        probe.end(core);
                    }
                    if let Some(seen) = self.seen.0.get_mut(&id) {
                        seen.remove(&address);
                    }
                }
                RosterChange::Update(group, levels) => {
                    let id = group.id;
                    let watched = self.probes.groups.entry(id).or_insert_with(|| Watched {
                        context: GroupContext::new(group.clone(), levels),
                        probes: BTreeMap::new(),
                    });
                    watched.context.group = group;
                    watched.context.levels = levels;
                    self.voter_mark(core, id);
                    self.inform(core, id);
                }
                RosterChange::Start(id, address, at) => self.start_probe(core, (id, address), at.0),
                RosterChange::Forget(id) => {
                    let probes = self.probes.groups.remove(&id).map(|watched| watched.probes);
                    probes.into_iter().flatten().for_each(|(_, probe)| probe.end(core));
                    self.seen.0.remove(&id);
                    self.voter_mark(core, id);
                }
            }
        }
    }

    /// The probes of a group go by another context.
    pub(super) fn inform(&mut self, core: &mut Core, id: GroupId) {
        let Some(watched) = self.probes.groups.get(&id) else {
            return;
        };
        let addresses: Vec<Address> = watched.probes.keys().copied().collect();
        for address in addresses {
            // The probe of the primary may have changed it once more.
            if let Some(watched) = self.probes.groups.get(&id) {
                let context = watched.context.clone();
                self.probe_turn(core, (id, address), ProbeEvent::Context(context));
            }
        }
    }

    /// Fresh INFO of a group is wanted.
    pub(super) fn hasten(&mut self, core: &mut Core, group: GroupId) {
        if let Some(watched) = self.probes.groups.get_mut(&group) {
            watched.context.request_info(Instant(core.now));
        }
        self.inform(core, group);
    }
}
