//! What goes wrong with instances.

use cfgserver_model::{Address, NodeId};

use super::{Fault, Mode};
use crate::event::Event;
use crate::fact::Fact;
use crate::redis::{Files, Index};
use crate::world::Simulation;

/// For how long [`Fault::LastConfirmer`] lets one replica confirm writes alone.
const CONFIRMS_ALONE_MS: u64 = 400;

impl Simulation {
    pub(crate) fn crash_server(&mut self, who: Index, keeps_data: bool) {
        if !self.core.fleet.servers[who].running || !self.may_restart(who) {
            return;
        }
        let name = self.name(who);
        self.says(format!("{name} crashes"));
        let now = self.core.now;
        self.core.fleet.stop(who, now);
        if self.core.settings.confirming > 0 && self.core.settings.is_supervised {
            self.report_exit(who);
        }
        let ms = *self.core.chance.pick(&[100, 500, 2_000, 6_000, 15_000]);
        let ms = self.core.chance.within(ms / 2, ms * 2);
        self.core.after(ms, Event::Fault(Fault::ServerUp { who, keeps_data }));
    }

    pub(super) fn empty(&mut self, who: Index) {
        if !self.core.fleet.servers[who].running || !self.may_restart(who) {
            return;
        }
        let name = self.name(who);
        self.says(format!("{name} is restarted without its data"));
        let now = self.core.now;
        self.core.fleet.stop(who, now);
        let ms = self.core.chance.within(1, 600);
        self.core.after(ms, Event::Fault(Fault::ServerUp { who, keeps_data: false }));
    }

    pub(super) fn leave_one_confirmer(&mut self, primary: Index) {
        let mut replicas = Vec::from_iter(self.core.fleet.streaming_from(primary));
        let Some(who) = replicas.pop() else { return };
        for other in replicas {
            self.sever(primary, other);
        }
        let restart = Fault::ConfirmerRestarts { primary, who };
        self.core.after(CONFIRMS_ALONE_MS, Event::Fault(restart));
    }

    /// The primary dies while it still counts the replicas that were cut off.
    pub(super) fn restart_confirmer(&mut self, primary: Index, who: Index) {
        let now = self.core.now;
        if !self.core.fleet.servers[who].running || !self.may_restart(who) {
            return;
        }
        self.says(format!("{} restarts without its last writes", self.name(who)));
        self.core.fleet.stop(who, now);
        self.core.fleet.keep_old_snapshot(who, 1_000);
        self.cut_link(primary, who);
        self.start_server(who, true);
        let ms = self.core.chance.within(500, 1_400);
        self.core.after(ms, Event::Fault(Fault::PrimaryFollows { primary }));
    }

    pub(super) fn start_server(&mut self, who: Index, keeps_data: bool) {
        let server = &self.core.fleet.servers[who];
        if server.running || server.asks_since.is_some() {
            return;
        }
        self.assign_address(who);
        let name = self.name(who);
        self.says(format!("{name} starts, with its data: {keeps_data}"));
        let load_ms = self.core.settings.load_ms;
        let load_ms = self.core.chance.within(1, load_ms + 1);
        let now = self.core.now;
        if keeps_data && self.core.chance.permille(250) {
            let missing_bytes = self.core.chance.within(0, 2_000);
            self.core.fleet.keep_old_snapshot(who, missing_bytes);
        }
        if self.core.settings.is_supervised && !self.core.fleet.servers[who].is_stranger {
            return self.start_parent(who, keeps_data, load_ms);
        }
        self.core.fleet.start(who, keeps_data, load_ms, now);
    }

    pub(super) fn move_paths(&mut self, who: Index) {
        self.says(format!("{} moves to the paths of another package", self.name(who)));
        self.crash_server(who, true);
        self.core.fleet.servers[who].files = Files::of(&format!("package-{}", self.core.now));
        self.note_intrusion(who);
    }

    /// A container may start at a new address, or at that of another one that is stopped.
    fn assign_address(&mut self, who: Index) {
        let servers = &self.core.fleet.servers;
        if servers[who].host.is_none() || self.core.chance.permille(300) {
            return;
        }
        let stopped = (0..servers.len())
            .find(|other| *other != who && !servers[*other].running && servers[*other].asks_since.is_none());
        // The fault model gives no instance the address of another, and `confirming-replicas` promises nothing if it happens.
        let settings = &self.core.settings;
        let stopped = stopped.filter(|_| settings.mode == Mode::Beyond && settings.confirming == 0);
        let (address, mark) = match stopped {
            Some(other) => (servers[other].address, "address: of another instance"),
            None => {
                let address = format!("10.1.{who}.{}:6379", servers[who].starts);
                (address.parse().unwrap(), "address: new")
            }
        };
        self.core.coverage.mark(mark);
        self.says(format!("{} moves from {} to {address}", self.name(who), self.core.fleet.servers[who].address));
        self.core.fleet.readdress(who, address);
    }

    /// Everything is deleted, and what is written again does not come to the replicas.
    pub(super) fn flush(&mut self, who: Index) {
        let (name, now) = (self.name(who), self.core.now);
        if !self.core.fleet.flush(who, now) {
            return;
        }
        self.says(format!("all keys of {name} are deleted"));
        if self.core.chance.permille(700) {
            let ms = self.core.chance.within(self.core.settings.lag_ms, self.core.settings.lag_ms + 20);
            self.core.after(ms, Event::Fault(Fault::CutFromReplicas { who }));
        }
    }

    pub(super) fn cut_from_replicas(&mut self, who: Index) {
        self.cut_server_from_servers(who);
        let ms = self.core.chance.within(500, 8_000);
        self.core.after(ms, Event::Fault(Fault::PrimaryCrash));
    }

    /// Its process is another one, and answers LOADING for long.
    pub(super) fn slow_loading(&mut self, who: Index) {
        if !self.core.fleet.servers[who].running || !self.may_restart(who) {
            return;
        }
        let (name, now) = (self.name(who), self.core.now);
        let (shortest_ms, longest_ms) = self.core.settings.slow_load_ms;
        let ms = self.core.chance.within(shortest_ms, longest_ms);
        self.says(format!("{name} is restarted and loads for {ms} ms"));
        self.core.fleet.stop(who, now);
        if self.core.settings.confirming > 0 && self.core.settings.is_supervised {
            return self.start_parent(who, true, ms);
        }
        self.core.fleet.start(who, true, ms, now);
    }

    pub(super) fn crash_all(&mut self, group: usize) {
        let own: Vec<Index> = (0..self.core.fleet.servers.len())
            .filter(|who| self.core.fleet.servers[*who].home == Some(group))
            .collect();
        for who in own {
            self.crash_server(who, true);
        }
    }

    pub(crate) fn hang(&mut self, who: Index) {
        let ms = self.core.chance.within(100, 9_000);
        let name = self.name(who);
        self.says(format!("{name} hangs for {ms} ms"));
        self.core.fleet.servers[who].hung_until = self.core.now + ms;
        self.streams();
        self.core.after(ms + 1, Event::Fault(Fault::ServerWakes));
    }

    pub(super) fn flap(&mut self, who: Index) {
        if !self.may_restart(who) {
            return;
        }
        let name = self.name(who);
        self.says(format!("{name} flaps"));
        let now = self.core.now;
        self.core.fleet.stop(who, now);
        let ms = self.core.chance.within(1, 1_500);
        self.core.after(ms, Event::Fault(Fault::ServerUp { who, keeps_data: true }));
        let again = ms + self.core.chance.within(10, 3_000);
        self.core.after(again, Event::Fault(Fault::PrimaryCrash));
    }

    pub(crate) fn host_down(&mut self, who: Index) {
        if !self.may_restart(who) {
            return;
        }
        let name = self.name(who);
        self.says(format!("the host of {name} is down"));
        self.core.fleet.servers[who].host_up = false;
        self.streams();
        let ms = self.core.chance.within(500, 12_000);
        self.core.after(ms, Event::Fault(Fault::HostUp { who }));
    }

    pub(super) fn host_up(&mut self, who: Index) {
        if self.core.fleet.servers[who].host_up {
            return;
        }
        let name = self.name(who);
        self.says(format!("the host of {name} is back"));
        let now = self.core.now;
        // It was down, not only away: its process is gone.
        self.core.fleet.stop(who, now);
        self.core.fleet.servers[who].host_up = true;
        self.core.fleet.ended.clear();
        self.start_server(who, true);
    }

    pub(super) fn clock_jump(&mut self, id: NodeId) {
        let by = self.core.chance.within(0, 4_000_000) as i64 - 2_000_000;
        self.says(format!("the wall clock of node {id} jumps by {by} ms"));
        self.nodes[id as usize - 1].skew_ms += by;
    }

    /// An operator moves a group with a client of Redis.
    pub(super) fn by_hand(&mut self, group: usize) {
        let (who, now) = (self.member_of(group), self.core.now);
        let Some(primary) = self.primary_of(group).filter(|primary| *primary != who) else {
            return;
        };
        if self.core.fleet.servers[who].loading(now) || !self.core.fleet.servers[who].alive() {
            return;
        }
        let address = self.core.fleet.servers[who].address;
        if self.core.settings.work.moves_groups() && self.core.log.state().group_at(address).is_none() {
            // It may hold nothing yet.
            return;
        }
        let (name, old) = (self.name(who), self.name(primary));
        let whole = self.core.chance.permille(500);
        self.says(format!("somebody makes {name} a primary by hand, and turns {old}: {whole}"));
        self.core.fleet.become_primary(who, now);
        self.core.fleet.servers[who].promoted_by_hand = true;
        self.core.fact(Fact::ByHand { server: who });
        self.note_intrusion(who);
        let address = self.core.fleet.servers[who].address;
        if whole && self.core.fleet.servers[primary].alive() {
            self.core.fleet.become_replica(primary, address, false, now);
        }
    }

    /// Another process, with other data, takes the address of a member.
    pub(super) fn foreign(&mut self, who: Index) {
        if self.core.fleet.servers[who].host.is_some() {
            // The name is the member. Its address is reused by the instances of the other group.
            return self.crash_server(who, true);
        }
        let name = self.name(who);
        self.says(format!("a stranger takes the address of {name}"));
        let now = self.core.now;
        self.core.fleet.stop(who, now);
        let (source, follows) = self.stranger(who);
        self.core.fleet.replace_with_stranger(who, source, follows, &mut self.core.chance);
        self.note_intrusion(who);
        self.core.fleet.servers[who].asks_since = None;
        let ms = self.core.chance.within(100, 5_000);
        self.core.after(ms, Event::Fault(Fault::ServerUp { who, keeps_data: true }));
    }

    /// The primary of another group whose data a stranger has, if any, and the address that it follows.
    pub(super) fn stranger(&mut self, who: Index) -> (Option<Index>, Option<Address>) {
        let other = self.core.chance.index(self.core.settings.groups.len());
        let own = self.core.fleet.servers[who].home;
        let source = self.primary_of(other);
        let source = source.filter(|primary| own != Some(other) && *primary != who);
        let followed = source.filter(|_| self.core.chance.permille(500));
        // A primary that is loading gives nobody a copy, and does not show its replication id yet.
        let source = source.filter(|primary| !self.core.fleet.servers[*primary].loading(self.core.now));
        (source, followed.map(|primary| self.core.fleet.servers[primary].address))
    }
}
