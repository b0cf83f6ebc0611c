//! Clients that follow each write with `WAIT`. Some of them never look the primary up again, and keep writing to a former one until it
//! tells them that it is a replica.

use cfgserver_model::PlannedWorkMode;

use crate::event::Event;
use crate::fact::Fact;
use crate::faults::Mode;
use crate::redis::{Index, Position};
use crate::world::{Simulation, group_name};

/// A client that waits for the acknowledgements of a write.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Waiter {
    server: Index,
    starts: u32,
    write: Position,
    replicas: u32,
    until: u64,
}

const WAIT_MS: u64 = 3_000;
pub(crate) const ADVICE_FOLLOWED: &str = "operator: runs the command that status prints";

impl Simulation {
    pub(crate) fn write_and_wait(&mut self) {
        let (state, now) = (self.core.log.state(), self.core.now);
        let group = state.group_named(group_name(0).as_str()).unwrap();
        let (fleet, targets) = (&self.core.fleet, &mut self.clients.write_targets);
        targets.retain(|who| !fleet.servers[*who].running || fleet.servers[*who].is_primary());
        let named = fleet.member(group, group.primary).filter(|_| !group.unproven);
        targets.extend(named.filter(|who| !targets.contains(who)));
        for server in targets.clone() {
            let bytes = self.core.chance.within(1, 200);
            if self.core.fleet.write(server, bytes, now) {
                self.core.fact(Fact::WriteAccepted { server });
                self.note_write_after_loss(server, named);
                self.wait_for_replicas(Waiter {
                    server,
                    starts: self.core.fleet.servers[server].starts,
                    write: self.core.fleet.position(server),
                    replicas: group.config.confirming_replicas,
                    until: now + WAIT_MS,
                });
                continue;
            }
            let instance = &self.core.fleet.servers[server];
            let answers = instance.alive() && instance.serves(now) && !instance.hung(now);
            if answers && self.core.fleet.lacks_replicas(server, now) {
                let is_calm = self.core.settings.is_calm();
                self.core.fact(Fact::WriteRefused { server, is_calm });
            }
        }
    }

    /// A primary that has lost its replicas accepts writes for some seconds more, so only one with a live minimum counts.
    pub(crate) fn note_write_after_loss(&mut self, server: Index, named: Option<Index>) {
        let fleet = &self.core.fleet;
        let has_replicas = fleet.streaming_from(server).count() >= fleet.servers[server].minimum.replicas as usize;
        if Some(server) == named && has_replicas {
            self.budget.lost_at = None;
        }
    }

    /// Runs the command that `status` prints for a group, if it prints one.
    pub(crate) fn follow_advice(&mut self, name: &str, status: &str) {
        let status = status.replace("failover GROUP", &format!("failover {name}"));
        let Some((_, rest)) = status.split_once(&format!("cfgserver failover {name} --allow-old-data")) else {
            return;
        };
        let target = rest.strip_prefix(" --to ").and_then(|rest| rest.split_whitespace().next());
        let target = target.map(|target| target.trim_end_matches('.'));
        let target = target.map_or_else(String::new, |target| format!(" TO {target}"));
        self.core.coverage.mark(ADVICE_FOLLOWED);
        self.admin_wants(format!("SENTINEL FAILOVER {name} ALLOW-OLD-DATA{target}"));
    }

    pub(crate) fn wait_for_replicas(&mut self, waiter: Waiter) {
        let Waiter { server, write, replicas, .. } = waiter;
        let instance = &self.core.fleet.servers[server];
        let is_connected = instance.alive() && instance.starts == waiter.starts && instance.is_primary();
        if !is_connected || replicas == 0 || self.core.now > waiter.until {
            return;
        }
        if self.core.fleet.confirmations(server, write) >= replicas as usize {
            return self.core.fact(Fact::WriteConfirmed { server, write, replicas });
        }
        let waited_ms = self.core.now + WAIT_MS - waiter.until;
        self.core.after(self.core.settings.lag_ms.max(waited_ms), Event::Waiting(waiter));
    }

    /// What operators ask of a group with `confirming-replicas`. None of it accepts the loss of data.
    pub(super) fn draw_careful_request(&mut self) -> String {
        let (name, wanted) = (group_name(0), self.core.settings.confirming);
        let state = self.core.log.state();
        if state.group_named(name.as_str()).is_some_and(|group| group.config.confirming_replicas == 0) {
            return format!("SENTINEL SET {name} confirming-replicas {wanted}");
        }
        let server = self.core.chance.index(self.core.fleet.servers.len());
        let address = self.core.fleet.servers[server].address;
        match self.core.chance.index(14) {
            0..=2 => format!("SENTINEL FAILOVER {name} COORDINATED"),
            3 | 4 => format!("SENTINEL FAILOVER {name}"),
            5 => format!("SENTINEL FAILOVER {name} TO {address}"),
            6 => "CFG LEADER TRANSFER".to_owned(),
            7 if self.core.settings.mode == Mode::Beyond => format!("SENTINEL SET {name} failover until +3s"),
            8 => format!("SENTINEL SET {name} confirming-replicas {}", self.core.chance.index(3)),
            _ if state.header().planned_work != PlannedWorkMode::On => "CFG CHANGES RESUME".to_owned(),
            _ => match state.drains().next() {
                Some((host, _)) if self.core.chance.permille(500) => format!("CFG UNDRAIN {host}"),
                _ => format!("CFG DRAIN {} FOR 10s FULL-COPIES", address.ip),
            },
        }
    }
}
