//! What goes wrong. What kind and when is decided before the run, to whom when it happens.

mod histories;
mod instances;
mod maintenance;
mod merges;
mod model;
mod network;
mod nodes;
mod regions;
mod restore;
mod traps;

use cfgserver_model::NodeId;
pub(crate) use histories::HISTORIES;
pub(crate) use merges::{MERGE_KINDS, merge_steps};
pub(crate) use model::{Budget, Mode, PRIMARY_RESTARTS_INSIDE, WHOLE_MS};
pub(crate) use traps::Trap;

use crate::core::START;
use crate::event::Event;
use crate::redis::Index;
use crate::world::{Simulation, group_name};

/// A fault, or its end.
#[derive(Clone, Debug)]
pub(crate) enum Fault {
    NodeCrash,
    LeaderCrash,
    NodePause,
    LeaderPause,
    /// One node on one side, the others on the other.
    IsolateNode,
    IsolateLeader,
    /// One direction only.
    OneWay,
    /// Two halves that one node reaches both.
    Bridge,
    /// A node does not reach some instances.
    NodeFromServers,
    /// Who has just been given leadership reaches no instance any more either.
    NewLeaderFromServers,
    /// No node reaches an instance, which its replicas do.
    ServerFromNodes,
    /// An instance does not reach its replicas.
    ServerFromServers,
    /// The primary together with a minority of nodes.
    PrimaryWithMinority,
    /// Instances and nodes are divided at random, and the primary's side has a minority of the nodes.
    Partition,
    /// One replica does not reach its primary.
    LinkCut,
    /// All replicas but one are cut off from the primary. That one then restarts without its last writes, and the primary dies.
    LastConfirmer,
    ConfirmerRestarts {
        primary: Index,
        who: Index,
    },
    AllNodesCrash,
    /// A node that was cut off from a primary is cut off from the other nodes as well.
    NodeFaded {
        node: NodeId,
        primary: Index,
    },
    PrimaryFollows {
        primary: Index,
    },
    Heal,
    PrimaryCrash,
    ServerCrash,
    PrimaryHang,
    ServerHang,
    PrimaryFlap,
    PrimaryEmptied,
    PrimaryAndLeader,
    /// The leader dies while a primary restarts with less data.
    RestartAndLeader,
    /// All nodes are lost, and new ones start from a backup.
    Restore,
    AllServersCrash,
    HostDown,
    PrimaryLosesPower,
    ServerLosesPower,
    AllLosePower,
    /// An operator stops all instances one after the other, and starts the last one late.
    StopInTurn,
    RollingRestart,
    NextRestart {
        group: usize,
        left: Vec<Index>,
    },
    ShutDown {
        who: Index,
    },
    /// An operator starts an instance. Unlike a restart after a crash, that is void once the faults are over.
    StartUp {
        who: Index,
    },
    ForGood,
    FileRewritten,
    FileReplaced,
    ServerUp {
        who: Index,
        keeps_data: bool,
    },
    HostUp {
        who: Index,
    },
    ServerWakes,
    ClockJump,
    ByHand,
    Foreign,
    /// An instance restarts with the paths of another package.
    PathsMoved,
    /// A client deletes everything; then the primary is cut off from its replicas, and dies.
    Flush,
    CutFromReplicas {
        who: Index,
    },
    /// A primary restarts and loads for long.
    SlowLoading,
    SlowDisk,
    DiskWell {
        node: NodeId,
    },
    FailingDisk,
    /// A node loses its disk.
    WipedDisk,
    /// An empty node in the place of one that lost its disk.
    Replace {
        node: NodeId,
    },
    NodeAdded,
    NodeRemoved,
    LeaderRemoved,
    ClientsCut,
    /// A region is cut off from the others.
    RegionCut,
    /// All hosts of a region are down.
    RegionLost,
    /// After a cut, instances are reached again, and nodes are not.
    InstancesBack,
    RegionGivenUp {
        lost: String,
    },
    RegionReturns {
        name: String,
    },
    /// To one of the keepers.
    Keeper,
    LeaderTransfer,
    Switchover,
    /// A client flushes a primary of a pool that is merged.
    KeysFlushed,
    MergeCancelled,
    /// The operator applies the file that has no merge.
    MergeWithdrawn,
    MaintenancePaused,
    /// Something waits for a moment of the next failover.
    Trap,
    Sprung(Trap),
}

impl Fault {
    /// Whether it changes roles or identities behind the nodes' backs. Such a fault strikes only a whole world.
    const fn is_intrusion(&self) -> bool {
        matches!(self, Self::ByHand | Self::Foreign | Self::PathsMoved)
    }

    /// Whether the fault model excludes it, however few instances restart.
    const fn is_beyond_model(&self) -> bool {
        self.is_intrusion() || matches!(self, Self::Restore | Self::FileRewritten | Self::FileReplaced)
    }
}

/// A fault that can be drawn, and its coverage mark.
pub(crate) type FaultKind = (Fault, &'static str);

/// Every kind that is drawn.
pub(crate) const KINDS: &[FaultKind] = &[
    (Fault::NodeCrash, "fault: node crash"),
    (Fault::LeaderCrash, "fault: leader crash"),
    (Fault::NodePause, "fault: node pause"),
    (Fault::LeaderPause, "fault: leader pause"),
    (Fault::IsolateNode, "fault: node isolated"),
    (Fault::IsolateLeader, "fault: leader isolated"),
    (Fault::OneWay, "fault: one-way loss"),
    (Fault::Bridge, "fault: bridge"),
    (Fault::NodeFromServers, "fault: node cut from instances"),
    (Fault::ServerFromNodes, "fault: instance cut from nodes"),
    (Fault::ServerFromServers, "fault: instance cut from instances"),
    (Fault::PrimaryWithMinority, "fault: primary with a minority"),
    (Fault::PrimaryCrash, "fault: primary crash"),
    (Fault::PrimaryCrash, "fault: primary crash"),
    (Fault::PrimaryCrash, "fault: primary crash"),
    (Fault::ServerCrash, "fault: replica crash"),
    (Fault::PrimaryHang, "fault: primary hang"),
    (Fault::ServerHang, "fault: replica hang"),
    (Fault::PrimaryFlap, "fault: primary flap"),
    (Fault::PrimaryEmptied, "fault: primary emptied"),
    (Fault::PrimaryAndLeader, "fault: primary and leader"),
    (Fault::AllServersCrash, "fault: all instances crash"),
    (Fault::HostDown, "fault: host down"),
    (Fault::ClockJump, "fault: clock jump"),
    (Fault::ByHand, "fault: moved by hand"),
    (Fault::Foreign, "fault: foreign instance"),
    (Fault::PathsMoved, "fault: other paths"),
    (Fault::Flush, "fault: flushed"),
    (Fault::SlowLoading, "fault: slow loading"),
    (Fault::SlowDisk, "fault: slow disk"),
    (Fault::FailingDisk, "fault: failing disk"),
    (Fault::WipedDisk, "fault: wiped disk"),
    (Fault::NodeAdded, "fault: node added"),
    (Fault::NodeRemoved, "fault: node removed"),
    (Fault::LeaderRemoved, "fault: leader removed"),
    (Fault::ClientsCut, "fault: connections of clients cut"),
    (Fault::Trap, "fault: trap"),
    (Fault::Trap, "fault: trap"),
    (Fault::Trap, "fault: trap"),
    (Fault::Trap, "fault: trap"),
];

/// The kinds that the simulator of workloads draws.
pub(crate) const WORKLOAD_KINDS: &[FaultKind] = &[
    (Fault::PrimaryCrash, "fault: primary crash"),
    (Fault::PrimaryCrash, "fault: primary crash"),
    (Fault::ServerCrash, "fault: replica crash"),
    (Fault::ServerCrash, "fault: replica crash"),
    (Fault::PrimaryHang, "fault: primary hang"),
    (Fault::ServerHang, "fault: replica hang"),
    (Fault::PrimaryFlap, "fault: primary flap"),
    (Fault::PrimaryEmptied, "fault: primary emptied"),
    (Fault::PrimaryAndLeader, "fault: primary and leader"),
    (Fault::RestartAndLeader, "fault: new leader while a primary restarts"),
    (Fault::AllServersCrash, "fault: all instances crash"),
    (Fault::ServerFromNodes, "fault: instance cut from nodes"),
    (Fault::ServerFromServers, "fault: instance cut from instances"),
    (Fault::HostDown, "fault: host down"),
    (Fault::Foreign, "fault: foreign instance"),
    (Fault::PathsMoved, "fault: other paths"),
    (Fault::Flush, "fault: flushed"),
    (Fault::SlowLoading, "fault: slow loading"),
    (Fault::LeaderCrash, "fault: leader crash"),
    (Fault::Restore, "fault: restore"),
];

/// What happens first in the workloads that restart a whole group. All but the first kind are the harmless look-alikes.
pub(crate) const GROUP_RESTART_KINDS: &[FaultKind] = &[
    (Fault::StopInTurn, "fault: all instances are stopped in turn"),
    (Fault::StopInTurn, "fault: all instances are stopped in turn"),
    (Fault::StopInTurn, "fault: all instances are stopped in turn"),
    (Fault::StopInTurn, "fault: all instances are stopped in turn"),
    (Fault::RollingRestart, "fault: rolling restart"),
    (Fault::AllLosePower, "fault: power cut of all instances"),
];

/// What else may happen in those.
pub(crate) const BESIDE_GROUP_RESTART_KINDS: &[FaultKind] = &[
    (Fault::LeaderCrash, "fault: leader crash"),
    (Fault::AllNodesCrash, "fault: all nodes crash"),
    (Fault::LinkCut, "fault: one replica cut from its primary"),
    (Fault::PrimaryCrash, "fault: primary crash"),
    (Fault::PrimaryEmptied, "fault: primary emptied"),
];

/// The kinds that the simulator of confirmed writes draws. The first ones end processes and cut no link.
pub(crate) const CONFIRMED_WRITES_KINDS: &[FaultKind] = &[
    (Fault::PrimaryCrash, "fault: primary crash"),
    (Fault::PrimaryCrash, "fault: primary crash"),
    (Fault::ServerCrash, "fault: replica crash"),
    (Fault::ServerCrash, "fault: replica crash"),
    (Fault::PrimaryFlap, "fault: primary flap"),
    (Fault::PrimaryEmptied, "fault: primary emptied"),
    (Fault::SlowLoading, "fault: slow loading"),
    (Fault::AllServersCrash, "fault: all instances crash"),
    (Fault::PrimaryLosesPower, "fault: power cut of the primary"),
    (Fault::PrimaryLosesPower, "fault: power cut of the primary"),
    (Fault::ServerLosesPower, "fault: power cut of an instance"),
    (Fault::AllLosePower, "fault: power cut of all instances"),
    (Fault::PrimaryAndLeader, "fault: primary and leader"),
    (Fault::RestartAndLeader, "fault: new leader while a primary restarts"),
    (Fault::LeaderCrash, "fault: leader crash"),
    (Fault::AllNodesCrash, "fault: all nodes crash"),
    (Fault::Partition, "fault: partition"),
    (Fault::Partition, "fault: partition"),
    (Fault::Partition, "fault: partition"),
    (Fault::LinkCut, "fault: one replica cut from its primary"),
    (Fault::LinkCut, "fault: one replica cut from its primary"),
    (Fault::LastConfirmer, "fault: the last confirming replica restarts"),
    (Fault::PrimaryWithMinority, "fault: primary with a minority"),
    (Fault::ServerFromNodes, "fault: instance cut from nodes"),
    (Fault::ServerFromNodes, "fault: instance cut from nodes"),
    (Fault::ServerFromServers, "fault: instance cut from instances"),
    (Fault::NodeFromServers, "fault: node cut from instances"),
    (Fault::PrimaryHang, "fault: primary hang"),
    (Fault::ServerHang, "fault: replica hang"),
    (Fault::LeaderPause, "fault: leader pause"),
    (Fault::IsolateLeader, "fault: leader isolated"),
    (Fault::ClockJump, "fault: clock jump"),
    (Fault::Trap, "fault: trap"),
    (Fault::Trap, "fault: trap"),
    (Fault::Restore, "fault: restore"),
    (Fault::FileRewritten, "fault: somebody rewrites a file"),
    (Fault::FileReplaced, "fault: a file is replaced"),
];

/// Those of [`CONFIRMED_WRITES_KINDS`] that make no running instance unreachable.
pub(crate) const RESTART_KINDS: &[FaultKind] = CONFIRMED_WRITES_KINDS.split_at(16).0;

pub(crate) const FALSE_ALARM_KINDS: &[FaultKind] = &[(Fault::PrimaryHang, "fault: primary hang")];

/// What should be reached besides.
pub(crate) fn moments() -> impl Iterator<Item = &'static str> {
    traps::names().chain(regions::names()).chain(crate::keepers::MOMENTS.iter().copied())
}

impl Simulation {
    pub(crate) fn plan_faults(&mut self) {
        let core = &mut self.core;
        let (from, until) = (core.settings.calm_ms, core.settings.calm_ms + core.settings.chaos_ms);
        let is_possible = |(fault, _): &&FaultKind| core.settings.mode == Mode::Beyond || !fault.is_beyond_model();
        let kinds = Vec::from_iter(core.settings.fault_kinds.iter().filter(is_possible));
        for _ in 0..core.settings.faults {
            let kind = *core.chance.pick(&kinds);
            // Most histories are whole only at their beginning.
            let latest = if kind.0.is_intrusion() { from } else { until };
            let at = START + core.chance.within(from, latest);
            core.push(at, Event::Accident(kind));
        }
        if core.settings.mode == Mode::ForGood {
            return core.push(START + from, Event::Fault(Fault::ForGood));
        }
        if let Some(kind) = core.settings.group_restart {
            core.push(START + from, Event::Accident(kind));
        }
        if core.settings.has_large_data() {
            let at = START + core.chance.within(from, until);
            core.push(at, Event::Accident(&(Fault::SlowLoading, "fault: a load of minutes")));
        }
        self.plan_region_faults();
    }

    pub(crate) fn fault(&mut self, fault: Fault) {
        if self.core.quiet && !matches!(fault, Fault::ServerUp { .. } | Fault::Replace { .. }) {
            return;
        }
        (0..self.core.fleet.servers.len()).for_each(|who| self.core.note_service(who));
        let any_node = self.core.chance.within(1, self.core.net.nodes);
        let leader = self.core.log.leader.unwrap_or(any_node);
        let group = self.core.chance.index(self.core.settings.groups.len());
        let primary = self.primary_of(group);
        let any_server = self.member_of(group);
        match fault {
            Fault::NodeCrash => self.crash_node(any_node),
            Fault::LeaderCrash => self.crash_node(leader),
            Fault::NodePause => self.pause_node(any_node),
            Fault::LeaderPause => self.pause_node(leader),
            Fault::IsolateNode => self.isolate(any_node),
            Fault::IsolateLeader => self.isolate(leader),
            Fault::OneWay => self.one_way(any_node),
            Fault::Bridge => self.bridge(any_node),
            Fault::NodeFromServers => {
                let node = if self.core.chance.permille(500) { leader } else { any_node };
                match primary.filter(|_| self.core.chance.permille(500)) {
                    Some(primary) => self.fade(node, group, primary),
                    None => self.cut_node_from_servers(node),
                }
            }
            Fault::NewLeaderFromServers => {
                self.says(format!("node {leader} is cut off from all instances"));
                self.cut_all_servers(leader);
                self.heal_later();
            }
            Fault::ServerFromNodes => self.cut_server_from_nodes(primary.unwrap_or(any_server)),
            Fault::ServerFromServers => self.cut_server_from_servers(any_server),
            Fault::PrimaryWithMinority => self.primary_with_minority(primary.unwrap_or(any_server), any_node),
            Fault::Partition => self.partition(primary.unwrap_or(any_server), any_node),
            Fault::LinkCut => self.cut_link(primary.unwrap_or(any_server), any_server),
            Fault::LastConfirmer => self.leave_one_confirmer(primary.unwrap_or(any_server)),
            Fault::ConfirmerRestarts { primary, who } => self.restart_confirmer(primary, who),
            Fault::AllNodesCrash => (1..=self.core.net.nodes).for_each(|id| self.crash_node(id)),
            Fault::NodeFaded { node, primary } => self.faded(node, primary),
            Fault::PrimaryFollows { primary } => self.crash_server(primary, true),
            Fault::Heal => self.heal(),
            Fault::PrimaryCrash => self.crash_server(primary.unwrap_or(any_server), true),
            Fault::ServerCrash => {
                let keeps = self.core.chance.permille(700);
                self.crash_server(any_server, keeps);
            }
            Fault::PrimaryHang => self.hang(primary.unwrap_or(any_server)),
            Fault::ServerHang => self.hang(any_server),
            Fault::PrimaryFlap => self.flap(primary.unwrap_or(any_server)),
            Fault::PrimaryEmptied => self.empty(primary.unwrap_or(any_server)),
            Fault::PrimaryAndLeader => {
                self.crash_server(primary.unwrap_or(any_server), true);
                self.crash_node(leader);
            }
            Fault::RestartAndLeader => {
                self.crash_node(leader);
                match self.core.chance.permille(500) {
                    true => self.empty(primary.unwrap_or(any_server)),
                    false => self.flap(primary.unwrap_or(any_server)),
                }
            }
            // A backup from before a move names instances that were retired, which is for the operator to sort out.
            Fault::Restore if self.core.settings.work.moves_groups() => {}
            Fault::Restore => self.restore_any_backup(),
            Fault::AllServersCrash => self.crash_all(group),
            Fault::HostDown => self.host_down(any_server),
            Fault::PrimaryLosesPower => self.power_cut(primary.unwrap_or(any_server)),
            Fault::ServerLosesPower => self.power_cut(any_server),
            Fault::AllLosePower => {
                let own =
                    (0..self.core.fleet.servers.len()).filter(|who| self.core.fleet.servers[*who].home == Some(group));
                Vec::from_iter(own).into_iter().for_each(|who| self.power_cut(who));
            }
            Fault::StopInTurn => self.stop_in_turn(group),
            Fault::RollingRestart => self.begin_rolling_restart(group),
            Fault::NextRestart { group, left } => self.restart_next(group, left),
            Fault::ShutDown { who } => self.shut_down(who),
            Fault::StartUp { who } => self.start_server(who, true),
            Fault::ForGood => self.fail_for_good(),
            Fault::FileRewritten => self.rewrite_file(any_server),
            Fault::FileReplaced => self.replace_file(primary.unwrap_or(any_server)),
            Fault::ServerUp { who, keeps_data } => self.start_server(who, keeps_data),
            Fault::HostUp { who } => self.host_up(who),
            Fault::ServerWakes => self.streams(),
            Fault::ClockJump => self.clock_jump(any_node),
            Fault::ByHand => self.by_hand(group),
            Fault::Foreign => self.foreign(any_server),
            Fault::PathsMoved => self.move_paths(any_server),
            Fault::CutFromReplicas { who } => self.cut_from_replicas(who),
            Fault::Flush => self.flush(primary.unwrap_or(any_server)),
            Fault::SlowLoading => self.slow_loading(primary.unwrap_or(any_server)),
            Fault::SlowDisk => {
                let at_leader = self.core.chance.permille(400);
                self.slow_disk(if at_leader { leader } else { any_node });
            }
            Fault::DiskWell { node } => self.disk_well(node),
            Fault::FailingDisk => self.failing_disk(any_node),
            Fault::WipedDisk => self.wipe_node(any_node),
            Fault::Replace { node } => self.replace_node(node),
            Fault::NodeAdded => self.add_node(),
            Fault::NodeRemoved => self.remove_node(any_node),
            Fault::LeaderRemoved => self.remove_node(leader),
            Fault::ClientsCut => self.cut_clients(any_node),
            Fault::RegionCut => self.cut_region(),
            Fault::RegionLost => self.lose_region(),
            Fault::InstancesBack => self.instances_back(),
            Fault::RegionGivenUp { lost } => self.give_region_up(lost),
            Fault::RegionReturns { name } => self.return_to_region(&name),
            Fault::Keeper => self.keeper_fault(),
            Fault::LeaderTransfer => self.admin_wants("CFG LEADER TRANSFER".to_owned()),
            Fault::Switchover => self.admin_wants(format!("SENTINEL FAILOVER {} COORDINATED", group_name(group))),
            Fault::KeysFlushed => self.flush_keys(primary.unwrap_or(any_server)),
            Fault::MergeCancelled => self.interrupt_reshaping(format!("CFG CHANGES CANCEL {}", group_name(group))),
            Fault::MergeWithdrawn => self.withdraw_merge(),
            Fault::MaintenancePaused => self.interrupt_reshaping("CFG CHANGES PAUSE".to_owned()),
            Fault::Trap => self.set_trap(group, primary.unwrap_or(any_server)),
            Fault::Sprung(trap) => self.sprung(trap, leader),
        }
        self.core.drain_fleet();
    }

    /// The committed primary of a group.
    pub(crate) fn primary_of(&self, group: usize) -> Option<Index> {
        let state = self.core.log.state();
        let group = state.group_named(group_name(group).as_str())?;
        self.core.fleet.member(group, group.primary)
    }

    fn member_of(&mut self, group: usize) -> Index {
        let own: Vec<Index> = (0..self.core.fleet.servers.len())
            .filter(|who| {
                self.core.fleet.servers[*who].first_address.ip.to_string().starts_with(&format!("10.0.{group}."))
            })
            .collect();
        *self.core.chance.pick(&own)
    }

    fn says(&mut self, what: String) {
        self.core.tell("fault", || what);
    }

    fn name(&self, who: Index) -> String {
        self.core.fleet.servers[who].name.clone()
    }

    /// The faults are over: everything that can be is whole again.
    pub(crate) fn make_quiet(&mut self) {
        self.core.tell("world", || "the faults are over".to_owned());
        self.heal();
        self.core.quiet = true;
        self.wants_split();
        for id in 1..=self.core.net.nodes {
            self.core.slow_disk(id, 0);
            let node = &mut self.nodes[id as usize - 1];
            if node.paused_until > 0 {
                node.paused_until = self.core.now;
                node.resume(&mut self.core);
            }
            let node = &self.nodes[id as usize - 1];
            if !node.running && !node.gone {
                self.nodes[id as usize - 1].start(&mut self.core);
            }
        }
        // Apart from those that are lost for good, instances stay away only beyond the model, and not with `confirming-replicas` or merges.
        let settings = &self.core.settings;
        let all_return = settings.confirming > 0 || settings.merges_groups() || settings.mode != Mode::Beyond;
        for who in 0..self.core.fleet.servers.len() {
            self.core.fleet.servers[who].hung_until = 0;
            if self.budget.lost.contains(&who) {
                continue;
            }
            if !self.core.fleet.servers[who].host_up {
                self.host_up(who);
            } else if !self.core.fleet.servers[who].running && (self.core.chance.permille(850) || all_return) {
                self.start_server(who, true);
            }
        }
        self.streams();
        self.core.drain_fleet();
    }
}
