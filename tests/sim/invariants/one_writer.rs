//! With `confirming-replicas 1`, a former primary accepts no write once its successor has accepted one. Nor does the
//! candidate of a failover that was given up.

use std::collections::BTreeMap;
use std::sync::Arc;

use cfgserver_failover::planner::Order;
use cfgserver_model::{Group, RunId};
use cfgserver_state::{Command, CommandOutcome, State};

use super::{Invariant, Scene};
use crate::fact::Fact;
use crate::redis::{Index, Server};

/// The only group of these worlds.
pub(super) fn the_group(state: &State) -> Arc<Group> {
    state.groups().next().unwrap().clone()
}

/// The primaries that lookups have named, and whether the promises applied to each change.
#[derive(Default)]
pub(super) struct Succession {
    /// The instance that lookups named last.
    primary: Option<Index>,
    /// Former primaries that were replaced without the promises.
    unpromised: Vec<Index>,
    wanted: u32,
    /// Whether the setting was on when the last failover began, and has not changed since.
    is_last_promised: bool,
    is_new_and_unpromised: bool,
}

impl Succession {
    /// Returns whether the setting has changed, which ends the promises about earlier writes.
    pub(super) fn observe(&mut self, scene: &dyn Scene, fact: &Fact) -> bool {
        let (group, fleet) = (the_group(&scene.state()), scene.fleet());
        let has_changed = std::mem::replace(&mut self.wanted, group.config.confirming_replicas) != self.wanted;
        self.is_last_promised &= !has_changed;
        if let Fact::Committed { command, outcome: CommandOutcome::Done { .. }, .. } = fact
            && let Command::OpenFailover { .. } | Command::Adopt { .. } = command.as_ref()
        {
            self.is_last_promised = self.wanted > 0;
        }
        self.is_new_and_unpromised = false;
        if let Some(primary) = fleet.member(&group, group.primary).filter(|_| !group.unproven)
            && self.primary != Some(primary)
        {
            let former = self.primary.replace(primary);
            self.is_new_and_unpromised = !self.is_last_promised;
            self.unpromised.extend(former.filter(|_| !self.is_last_promised));
            self.unpromised.retain(|who| *who != primary);
        }
        has_changed
    }

    pub(super) fn primary(&self) -> Option<Index> {
        self.primary
    }

    pub(super) fn is_promised(&self, server: Index) -> bool {
        !self.unpromised.contains(&server)
    }

    pub(super) fn setting(&self) -> u32 {
        self.wanted
    }

    /// Whether the last fact has not named a primary whose failover began without the present setting.
    pub(super) fn is_primary_promised(&self) -> bool {
        !self.is_new_and_unpromised
    }

    /// Returns the present primary, if `server` is a former one.
    pub(super) fn successor_of(&self, server: Index) -> Option<Index> {
        self.primary.filter(|who| *who != server)
    }
}

#[derive(Default)]
pub(super) struct OneWriter {
    succession: Succession,
    /// The instance that accepted the last write, among those that were the primary then.
    writer: Option<Index>,
    /// Processes that a failover has promoted under the promises, and that no lookup has named since.
    unnamed: BTreeMap<Index, RunId>,
}

impl OneWriter {
    fn note_promotions(&mut self, scene: &dyn Scene, fact: &Fact, have_promises_ended: bool) {
        let fleet = scene.fleet();
        if let Fact::OrderDone { server, run_id, order: Order::Promote, .. } = fact {
            let is_promised = self.succession.is_last_promised;
            self.unnamed.extend(is_promised.then(|| (*server, run_id.clone())));
        }
        let primary = self.succession.primary();
        self.unnamed.retain(|who, run_id| {
            let server = &fleet.servers[*who];
            let is_same = server.running && server.is_primary() && server.run_id() == *run_id;
            is_same && Some(*who) != primary && !have_promises_ended
        });
    }

    /// Fails if a client that connects directly could write to an unnamed candidate while the primary accepts writes.
    fn check_unnamed(&self, scene: &dyn Scene, primary: Index) -> Result<(), String> {
        let fleet = scene.fleet();
        match self.unnamed.keys().find(|who| !fleet.lacks_replicas(**who, scene.now())) {
            None => Ok(()),
            Some(who) => Err(format!(
                "{} was promoted in vain, and would accept a write beside {}",
                fleet.servers[*who].name, fleet.servers[primary].name
            )),
        }
    }
}

impl Invariant for OneWriter {
    fn name(&self) -> &'static str {
        "one primary takes writes"
    }

    fn check(&mut self, scene: &dyn Scene, fact: &Fact) -> Result<(), String> {
        let have_promises_ended = self.succession.observe(scene, fact);
        self.note_promotions(scene, fact, have_promises_ended);
        let Fact::WriteAccepted { server } = *fact else {
            return Ok(());
        };
        // Redis can count a replica twice.
        if self.succession.setting() != 1 {
            self.writer = None;
            return Ok(());
        }
        // A former primary that is being promoted again is a successor.
        let (group, address) = (the_group(&scene.state()), scene.fleet().servers[server].address);
        let is_candidate = group.failover.as_ref().is_some_and(|failover| failover.candidate == address);
        if is_candidate && group.primary != address && !scene.server_at(group.primary).is_some_and(Server::is_primary) {
            return Ok(());
        }
        if self.succession.successor_of(server).is_none() {
            if self.writer.replace(server).is_some_and(|former| former != server) {
                scene.judges(self.name());
            }
            return self.check_unnamed(scene, server);
        }
        match self.writer.filter(|writer| *writer != server && self.succession.is_promised(server)) {
            None => Ok(()),
            Some(writer) => {
                let name = |who: Index| &scene.fleet().servers[who].name;
                Err(format!("{} accepts a write after its successor {} has", name(server), name(writer)))
            }
        }
    }
}
