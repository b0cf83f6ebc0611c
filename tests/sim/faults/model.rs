//! The fault model, as the generator keeps it. Its N is `confirming-replicas`, and 1 in the simulators without that setting. The budget of
//! restarts reads only the simulated world: processes, links, cuts, and whether a leader exists.

use std::collections::BTreeSet;

use super::{Fault, FaultKind};
use crate::core::START;
use crate::event::Event;
use crate::invariants::{Scene as _, is_reported};
use crate::redis::{Index, Minimum, NOWHERE, Server};
use crate::settings::Settings;
use crate::world::{Simulation, group_name};

/// For how long all members must replicate from one primary, under a leader, until the group is whole again.
pub(crate) const WHOLE_MS: u64 = 10_000;
/// What an append-only file can lack after a power cut.
const UNSYNCED_MS: u64 = 2_000;
/// How old the last snapshot can be at a power cut.
const UNSAVED_MS: u64 = 30_000;

/// How long an accident waits until it is tried again.
const POSTPONED_MS: u64 = 500;

/// How a history relates to the fault model.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mode {
    /// At most N instances restart until the group is whole again, and everything returns.
    Inside,
    /// N instances and a node of a whole group fail together, and never return.
    ForGood,
    /// Any number of restarts, and also restores, priority 0, files that are rewritten, replaced or read-only, and pauses of automatic
    /// failover. Without `confirming-replicas`, also unrelated servers, other paths, reused addresses and commands by hand.
    Beyond,
}

impl Mode {
    pub(crate) fn of(seed: u64) -> Self {
        [Self::Inside, Self::ForGood, Self::Beyond][(seed % 3) as usize]
    }

    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Inside => "mode: inside the model",
            Self::ForGood => "mode: failures for good",
            Self::Beyond => "mode: beyond the model",
        }
    }
}

pub(crate) const PRIMARY_RESTARTS_INSIDE: &str = "inside the model: a primary restarts";

/// What the generator has spent since the group was last whole.
#[derive(Default)]
pub(crate) struct Budget {
    restarted: BTreeSet<Index>,
    /// The setting at that time, or 0 if it has changed since.
    allowed: u32,
    /// Since when the group has looked whole, and with which setting.
    whole_since: Option<(u64, u32)>,
    /// Whether `status` has been `OK` with `confirming-replicas` on.
    was_protected: bool,
    /// When the last accident struck.
    struck_at: u64,
    /// The instance whose role or identity was changed behind the nodes' backs, until that is settled.
    intruder: Option<Index>,
    /// The instances that never return.
    pub(crate) lost: BTreeSet<Index>,
    /// When they failed, until the primary has accepted a write again.
    pub(crate) lost_at: Option<u64>,
}

impl Budget {
    /// A world whose members the nodes know has long been whole. With `confirming-replicas`, the leader first has to set it up.
    pub(crate) fn at_start(settings: &Settings) -> Self {
        let is_whole = settings.warm && settings.confirming == 0;
        Self { allowed: u32::from(is_whole), whole_since: is_whole.then_some((0, 1)), ..Self::default() }
    }
}

impl Simulation {
    /// The N of the model.
    fn setting(&self) -> u32 {
        if self.core.settings.confirming == 0 {
            return 1;
        }
        let state = self.core.log.state();
        let group = state.group_named(group_name(0).as_str());
        group.map_or(0, |group| group.config.confirming_replicas)
    }

    /// Renews the budget if the world has been whole for long enough.
    pub(crate) fn look_at_budget(&mut self) {
        let (now, setting) = (self.core.now, self.setting());
        let is_starting = self.core.settings.confirming == 0 && now < START + self.core.settings.calm_ms;
        if is_starting || self.core.quiet {
            return;
        }
        if self.budget.allowed != setting {
            self.budget.allowed = 0;
        }
        let known = self.budget.whole_since.filter(|(_, known)| *known == setting);
        self.budget.whole_since = self.looks_whole().then_some(known.unwrap_or((now, setting)));
        self.budget.was_protected = setting > 0 && (self.budget.was_protected || self.looks_protected());
        if self.has_been_whole() && self.budget.was_protected {
            if !self.budget.restarted.is_empty() {
                self.core.coverage.mark("the budget of restarts is renewed");
            }
            self.budget.restarted.clear();
            self.budget.allowed = setting;
        }
    }

    /// The model of `confirming-replicas` begins when `status` is first `OK`.
    fn looks_protected(&self) -> bool {
        let (stage, state) = (self.stage(), self.core.log.state());
        self.core.settings.confirming == 0
            || state.groups().all(|group| stage.complaint(group).is_some_and(|text| text.is_empty()))
    }

    fn has_been_whole(&self) -> bool {
        let since = self.budget.whole_since;
        since.is_some_and(|(since, _)| self.core.now - since >= WHOLE_MS)
    }

    fn looks_whole(&self) -> bool {
        let net = &self.core.net;
        let is_led = self.core.log.led && self.core.log.leader.is_some_and(|leader| net.in_contact(leader, leader));
        let has_no_cut = net.cut.is_empty() && net.cut_to.is_empty() && net.cut_from.is_empty();
        is_led && has_no_cut && (0..self.core.settings.groups.len()).all(|group| self.has_one_stream(group))
    }

    /// Whether all members of a group replicate from one that serves, directly or through others.
    pub(super) fn has_one_stream(&self, group: usize) -> bool {
        let (fleet, now) = (&self.core.fleet, self.core.now);
        let is_member = |server: &Server| server.home == Some(group) && server.follows != Some(NOWHERE);
        let members = Vec::from_iter((0..fleet.servers.len()).filter(|who| is_member(&fleet.servers[*who])));
        let Some(primary) = members.iter().find(|who| fleet.servers[**who].serves(now)) else {
            return false;
        };
        let mut reached = vec![*primary];
        let mut next = 0;
        while let Some(source) = reached.get(next).copied() {
            reached.extend(fleet.streaming_from(source).filter(|who| who != primary));
            next += 1;
        }
        members.iter().all(|who| reached.contains(who))
    }

    /// Lets a drawn fault strike. An intrusion strikes only a whole world, and nothing else strikes until the world is whole again, or
    /// `status` has named the case.
    pub(crate) fn accident(&mut self, kind: &'static FaultKind) {
        let ((fault, name), now) = (kind, self.core.now);
        if self.core.quiet {
            return;
        }
        self.look_at_budget();
        let is_switching = self.core.log.state().groups().any(|group| group.failover.is_some());
        let is_whole = self.has_been_whole() && now - self.budget.struck_at >= WHOLE_MS && !is_switching;
        let is_named = |who: Index| is_reported(&self.stage(), self.core.fleet.servers[who].address);
        let intruder = self.budget.intruder.filter(|who| !is_whole && !is_named(*who));
        self.budget.intruder = intruder;
        if intruder.is_some() || fault.is_intrusion() && !is_whole {
            return self.core.after(POSTPONED_MS, Event::Accident(kind));
        }
        self.core.coverage.mark(name);
        self.budget.struck_at = now;
        self.fault(fault.clone());
    }

    pub(super) const fn note_intrusion(&mut self, who: Index) {
        self.budget.intruder = Some(who);
        self.budget.struck_at = self.core.now;
    }

    /// Whether the model lets an instance restart now. If not, it hangs instead.
    pub(super) fn may_restart(&mut self, who: Index) -> bool {
        if self.core.settings.mode == Mode::Beyond {
            return true;
        }
        self.look_at_budget();
        let (budget, servers) = (&mut self.budget, &self.core.fleet.servers);
        let is_beside =
            |other: &&Index| self.core.settings.groups.len() == 1 || servers[**other].home == servers[who].home;
        let spent = budget.restarted.iter().filter(is_beside).count();
        if budget.restarted.contains(&who) || spent < budget.allowed as usize {
            budget.restarted.insert(who);
            budget.whole_since = None;
            if self.core.fleet.servers[who].is_primary() {
                self.core.coverage.mark(PRIMARY_RESTARTS_INSIDE);
            }
            return true;
        }
        if !self.core.settings.gives_up_soon() {
            self.hang(who);
        }
        false
    }

    /// An instance and a node lose power together. The files lack what was not synced.
    pub(super) fn power_cut(&mut self, who: Index) {
        if !self.core.fleet.servers[who].alive() || !self.may_restart(who) {
            return;
        }
        let node = self.core.chance.within(1, self.core.net.nodes);
        self.says(format!("{} and node {node} lose power", self.name(who)));
        self.crash_node(node);
        self.lose_power(who);
        let ms = self.core.chance.within(500, 12_000);
        self.core.after(ms, Event::Fault(Fault::HostUp { who }));
    }

    /// A host falls silent, without closing any connection.
    fn lose_power(&mut self, who: Index) {
        let server = &mut self.core.fleet.servers[who];
        server.host_up = false;
        let longest_ms = if server.appends { UNSYNCED_MS } else { UNSAVED_MS };
        let lost_ms = if server.syncs_always() { 0 } else { self.core.chance.within(0, longest_ms) };
        server.saved_until = Some(self.core.now - lost_ms);
        self.streams();
    }

    /// As many hosts as the setting allows, and a node, fail and never return.
    pub(super) fn fail_for_good(&mut self) {
        self.look_at_budget();
        if self.budget.allowed == 0 || !self.looks_whole() {
            return self.core.after(1_000, Event::Fault(Fault::ForGood));
        }
        if self.core.chance.permille(800) {
            self.budget.lost.extend(self.primary_of(0));
        }
        while self.budget.lost.len() < self.budget.allowed as usize {
            let who = self.member_of(0);
            self.budget.lost.insert(who);
        }
        for who in self.budget.lost.clone() {
            self.says(format!("{} is lost for good", self.name(who)));
            if self.core.chance.permille(500) { self.lose_power(who) } else { self.core.fleet.stop(who, self.core.now) }
        }
        let node = self.core.chance.within(1, self.core.net.nodes);
        self.says(format!("node {node} is lost for good"));
        self.end_node(node);
        self.nodes[node as usize - 1].gone = true;
        self.budget.lost_at = Some(self.core.now);
        self.core.coverage.mark("fault: hosts are lost for good");
    }

    /// Somebody sends `CONFIG REWRITE`, which saves the real role.
    pub(super) fn rewrite_file(&mut self, who: Index) {
        self.says(format!("somebody rewrites the file of {}", self.name(who)));
        if self.core.fleet.servers[who].alive() {
            let server = &mut self.core.fleet.servers[who];
            server.was_rewritten_by_others = server.rewrite_config();
        }
    }

    /// A tool puts a primary's configuration file back, and restarts the instance.
    pub(super) fn replace_file(&mut self, who: Index) {
        self.says(format!("the file of {} is replaced", self.name(who)));
        let server = &mut self.core.fleet.servers[who];
        (server.saved_follows, server.saved_minimum) = (None, Minimum::default());
        self.crash_server(who, true);
    }
}
