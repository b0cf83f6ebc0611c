//! What a seed decides before the run: sizes, settings, how bad the weather is.

use cfgserver_failover::detection::Probing;
use cfgserver_model::pools::DesiredMerge;
use cfgserver_test_support::chance::Chance;

use crate::faults::{
    BESIDE_GROUP_RESTART_KINDS, CONFIRMED_WRITES_KINDS, FALSE_ALARM_KINDS, FaultKind, GROUP_RESTART_KINDS, KINDS,
    MERGE_KINDS, Mode, RESTART_KINDS, WHOLE_MS, WORKLOAD_KINDS,
};
use crate::redis::Workload;

/// A split takes about so long when nothing goes wrong.
const SPLIT_MS: u64 = 6_000;

/// Enough to stop a group in turn, and to start its last instance after the timers of a failover.
const GROUP_RESTART_MS: u64 = 110_000;

const SLOW_LOAD_MS: (u64, u64) = (2_000, 20_000);
/// The time that Redis takes for 4 to 12 GiB.
const LARGE_LOAD_MS: (u64, u64) = (60_000, 180_000);
/// One seed in this many has the defaults of `cfgserver init`.
const INITIAL_DEFAULTS_EVERY: u64 = 7;

/// The settings of one monitored group.
#[derive(Clone, Debug)]
pub(crate) struct GroupSettings {
    pub(crate) replicas: u64,
    pub(crate) quorum: u32,
    pub(crate) down_after_ms: u64,
    pub(crate) busy_down_after_ms: u64,
    pub(crate) refused_after_ms: u64,
    pub(crate) reboot_down_after_ms: u64,
    pub(crate) failover_timeout_ms: u64,
    pub(crate) parallel_syncs: u32,
    pub(crate) strict: bool,
    pub(crate) observe: bool,
}

/// What a seed decides before the run.
#[derive(Clone, Debug)]
pub(crate) struct Settings {
    pub(crate) nodes: u64,
    pub(crate) groups: Vec<GroupSettings>,
    pub(crate) delay_ms: (u64, u64),
    pub(crate) spikes_permille: u64,
    pub(crate) slow_commit_permille: u64,
    pub(crate) slow_apply_permille: u64,
    pub(crate) late_order_permille: u64,
    pub(crate) loss_permille: u64,
    /// Plans are asked for twice, and must be the same.
    pub(crate) check_plans: bool,
    /// The members are known from the beginning.
    pub(crate) warm: bool,
    pub(crate) version: &'static str,
    pub(crate) lag_ms: u64,
    pub(crate) sync_ms: u64,
    pub(crate) load_ms: u64,
    /// The shortest and the longest load in [`crate::faults::Fault::SlowLoading`].
    pub(crate) slow_load_ms: (u64, u64),
    /// Instances have their data in append-only files.
    pub(crate) appends: bool,
    pub(crate) write_every_ms: u64,
    pub(crate) calm_ms: u64,
    pub(crate) chaos_ms: u64,
    pub(crate) faults: u64,
    /// The kinds that they are drawn from.
    pub(crate) fault_kinds: &'static [FaultKind],
    /// How a whole group restarts, before those faults.
    pub(crate) group_restart: Option<&'static FaultKind>,
    /// Operators change things, this often.
    pub(crate) operator_every_ms: u64,
    pub(crate) subscribers: u64,
    pub(crate) proxies: u64,
    /// How many nodes watch a primary closely.
    pub(crate) probing: Probing,
    /// Set in the simulator of workloads.
    pub(crate) workloads: Option<Workloads>,
    /// `confirming-replicas` at the start, and the argument of the clients' `WAIT`. 0 in the other simulators.
    pub(crate) confirming: u32,
    pub(crate) mode: Mode,
    /// Instances have `appendfsync always`.
    pub(crate) syncs_always: bool,
    pub(crate) work: Work,
    /// Instances stand in two regions, with keepers between them.
    pub(crate) has_regions: bool,
    /// Instances run under `cfgserver run`.
    pub(crate) is_supervised: bool,
    /// Some instances have no writable configuration file, deny `CONFIG`, or have priority 0.
    pub(crate) has_odd_instances: bool,
    /// The share of a merge's steps that a fault follows.
    pub(crate) struck_steps_permille: u64,
}

/// The maintenance that goes on beside the faults.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Work {
    None,
    /// The groups are the servers of a pool, whose weights change.
    Pool,
    /// Hosts are drained.
    Drains,
    /// Groups move to other instances.
    Moves,
    DrainsAndMoves,
    /// The first group is split while proxies write.
    Split,
    /// All groups are merged into the first one and split off again, in turn, while proxies write.
    Merges,
}

impl Work {
    pub(crate) const fn drains_hosts(self) -> bool {
        matches!(self, Self::Drains | Self::DrainsAndMoves)
    }

    pub(crate) const fn moves_groups(self) -> bool {
        matches!(self, Self::Moves | Self::DrainsAndMoves)
    }
}

/// How instances are used and deployed.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Workloads {
    pub(crate) workload: Workload,
    /// Instances have save points.
    pub(crate) saves: bool,
    /// Instances have host names, and a new process may get another address.
    pub(crate) has_names: bool,
    pub(crate) accept_loss: AcceptLoss,
    /// The group's `config-rewrite`.
    pub(crate) rewrites_config: bool,
    /// How often a save point is due, if that happens within a run.
    pub(crate) save_every_ms: Option<u64>,
    /// Instances have `repl-diskless-sync yes`, with the default delay.
    pub(crate) delays_full_sync: bool,
}

/// What an operator has made of `accept-loss-after-milliseconds`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AcceptLoss {
    Unset,
    AfterMs(u64),
    Never,
}

impl Settings {
    /// Whether a whole region is cut off or lost.
    pub(crate) fn loses_regions(&self) -> bool {
        let has_regions = self.has_regions || (self.work.drains_hosts() && !self.appends);
        has_regions && !self.splits_group()
    }

    pub(crate) fn splits_group(&self) -> bool {
        self.work == Work::Split
    }

    pub(crate) fn merges_groups(&self) -> bool {
        self.work == Work::Merges
    }

    /// Whether clients write single keys through proxies with agents.
    pub(crate) fn has_ring_proxies(&self) -> bool {
        self.splits_group() || self.merges_groups()
    }

    /// The `--max-pause` that this network needs: a merge's round has about ten round trips, and waits for the slowest replica.
    pub(crate) fn max_pause_ms(&self) -> u64 {
        (40 * self.delay_ms.1 + 12 * self.lag_ms).max(DesiredMerge::DEFAULT_PAUSE_MS)
    }

    /// Whether a primary is certain to restart, and to load for minutes.
    pub(crate) fn has_large_data(&self) -> bool {
        self.slow_load_ms == LARGE_LOAD_MS
    }

    /// Whether that restart is all that happens to a healthy group.
    pub(crate) fn has_only_a_crash(&self) -> bool {
        self.has_large_data() && self.faults == 0 && self.group_restart.is_none()
    }

    /// Gives some seeds the timings of a cluster that `cfgserver init` has founded, and half of those large data sets. In some of
    /// those workloads nothing else goes wrong.
    pub(crate) fn with_initial_defaults(mut self, seed: u64) -> Self {
        if !seed.is_multiple_of(INITIAL_DEFAULTS_EVERY) {
            return self;
        }
        for group in &mut self.groups {
            group.down_after_ms = 5_000;
            group.busy_down_after_ms = 30_000;
            group.refused_after_ms = 1_000;
            group.reboot_down_after_ms = 0;
        }
        // Hangs and partitions must have the time to outlast down-after.
        self.chaos_ms = self.chaos_ms.max(12_000);
        if seed.is_multiple_of(2) {
            self.slow_load_ms = LARGE_LOAD_MS;
        }
        if seed.is_multiple_of(6) && self.workloads.is_some() && self.confirming == 0 {
            self.faults = 0;
        }
        self
    }

    pub(crate) fn draw_for_groups(chance: &mut Chance, mode: Mode) -> Self {
        let nodes = *chance.pick(&[1, 3, 3, 3, 3, 3, 3, 3, 5]);
        let groups = *chance.pick(&[1, 1, 1, 1, 1, 2, 2, 3]);
        let rough = chance.permille(400);
        let weather = |chance: &mut Chance, share: u64, high: u64| {
            if rough && chance.permille(share) { chance.within(1, high) } else { 0 }
        };
        let groups: Vec<_> = (0..groups).map(|_| GroupSettings::draw(chance, nodes)).collect();
        let slowest_ms = groups.iter().map(|group| group.down_after_ms).max().unwrap_or_default();
        let version = *chance.pick(&["7.0.15", "7.0.15", "7.0.15", "6.2.14", "6.0.16", "2.8.24"]);
        let pauses_writes = version.starts_with('7') || version.starts_with("6.2");
        // With the time of a full resync. A split needs several, while things go wrong.
        let (work, sync_ms) = match chance.index(16) {
            0..=3 => (Work::Pool, 20),
            4..=6 => (Work::Drains, 200),
            7 => (Work::DrainsAndMoves, 200),
            8..=11 => (Work::Moves, 1_000),
            12..=14 if pauses_writes => (Work::Split, 200),
            _ => (Work::None, 3_000),
        };
        let mut settings = Self {
            nodes,
            groups,
            delay_ms: *chance.pick(&[(1, 1), (1, 2), (1, 5), (2, 20), (10, 60)]),
            spikes_permille: weather(chance, 500, 30),
            slow_commit_permille: weather(chance, 500, 200),
            slow_apply_permille: weather(chance, 500, 200),
            late_order_permille: weather(chance, 600, 250),
            loss_permille: weather(chance, 400, 100),
            check_plans: chance.permille(100),
            warm: chance.permille(850),
            version,
            lag_ms: *chance.pick(&[1, 1, 5, 50, 500]),
            sync_ms,
            load_ms: *chance.pick(&[5, 50, 500, 4_000]),
            slow_load_ms: SLOW_LOAD_MS,
            appends: chance.permille(500),
            write_every_ms: *chance.pick(&[70, 70, 200, 200, 1_000, 1_000, 20_000]),
            calm_ms: 1_200,
            chaos_ms: chaos_ms(chance, slowest_ms),
            faults: chance.within(1, 7),
            fault_kinds: KINDS,
            group_restart: None,
            operator_every_ms: *chance.pick(&[0, 0, 3_000, 1_000]),
            subscribers: chance.within(1, 3),
            proxies: *chance.pick(&[0, 1, 1, 2]),
            probing: *chance.pick(&[Probing::All, Probing::All, Probing::All, Probing::Few]),
            workloads: None,
            confirming: 0,
            mode,
            syncs_always: false,
            work,
            has_regions: chance.permille(280),
            is_supervised: false,
            has_odd_instances: true,
            struck_steps_permille: 0,
        };
        if settings.splits_group() {
            settings.chaos_ms = settings.chaos_ms.max(SPLIT_MS);
            settings.load_ms = settings.load_ms.min(500);
        }
        settings.within_mode()
    }

    /// Takes out what the mode excludes.
    fn within_mode(mut self) -> Self {
        if self.mode != Mode::Beyond {
            self.has_odd_instances = false;
            self.groups.iter_mut().for_each(|group| group.strict = false);
        }
        if self.mode == Mode::ForGood {
            (self.chaos_ms, self.faults, self.operator_every_ms) = (5_000, 0, 0);
            (self.work, self.warm, self.nodes) = (Work::None, true, self.nodes.max(3));
            self.write_every_ms = self.write_every_ms.min(1_000);
            for group in &mut self.groups {
                // The nodes that are left must be able to decide.
                (group.quorum, group.observe) = (group.quorum.min(self.nodes as u32 - 1), false);
            }
        }
        self
    }

    /// Primaries hang again and again. Among all kinds of faults, three false alarms in a row are too rare.
    pub(crate) fn draw_for_false_alarms(chance: &mut Chance, mode: Mode) -> Self {
        let settings = Self {
            chaos_ms: 90_000,
            faults: 12,
            fault_kinds: FALSE_ALARM_KINDS,
            operator_every_ms: 0,
            ..Self::draw_for_groups(chance, mode)
        };
        settings.within_mode()
    }

    /// Three nodes in a good network, without operators, regions or proxies: only instances and leaders fail.
    pub(crate) fn draw_for_workloads(chance: &mut Chance, mode: Mode) -> Self {
        use AcceptLoss::{AfterMs, Unset};
        use Workload::{Expiring, Growing, IdleQueue, Queue, Steady};
        let group = |chance: &mut Chance| GroupSettings {
            replicas: *chance.pick(&[1, 2, 2]),
            quorum: 2,
            down_after_ms: *chance.pick(&[1_000, 2_000]),
            strict: false,
            observe: false,
            ..GroupSettings::draw(chance, 3)
        };
        let workloads = Workloads {
            workload: *chance.pick(&[Steady, Growing, Queue, Queue, IdleQueue, Expiring]),
            saves: chance.permille(600),
            has_names: chance.permille(300),
            accept_loss: *chance.pick(&[Unset, Unset, AfterMs(5_000), AfterMs(20_000)]),
            rewrites_config: chance.permille(750),
            save_every_ms: *chance.pick(&[None, None, Some(4_000), Some(15_000)]),
            delays_full_sync: chance.permille(300),
        };
        let groups = if workloads.has_names { 2 } else { 1 };
        // The budget of restarts is spent several times in long histories.
        let (longest_ms, most_faults) = if mode == Mode::Inside { (60_000, 7) } else { (25_000, 4) };
        let settings = Self {
            nodes: 3,
            groups: (0..groups).map(|_| group(chance)).collect(),
            delay_ms: (1, 5),
            spikes_permille: 0,
            slow_commit_permille: 0,
            slow_apply_permille: 0,
            late_order_permille: 0,
            loss_permille: 0,
            check_plans: chance.permille(100),
            warm: true,
            version: *chance.pick(&["7.0.15", "7.0.15", "6.2.14"]),
            lag_ms: *chance.pick(&[1, 5, 50]),
            sync_ms: *chance.pick(&[100, 2_000, 5_000]),
            load_ms: *chance.pick(&[5, 100, 2_000]),
            slow_load_ms: SLOW_LOAD_MS,
            appends: chance.permille(400),
            write_every_ms: *chance.pick(&[100, 300, 2_000]),
            calm_ms: 3_000,
            chaos_ms: chance.within(2_000, longest_ms),
            faults: chance.within(1, most_faults),
            fault_kinds: WORKLOAD_KINDS,
            group_restart: None,
            operator_every_ms: 0,
            subscribers: 0,
            proxies: 0,
            probing: Probing::All,
            workloads: Some(workloads),
            confirming: 0,
            mode,
            syncs_always: false,
            work: Work::None,
            has_regions: false,
            is_supervised: chance.permille(330),
            has_odd_instances: true,
            struck_steps_permille: 0,
        };
        settings.within_mode()
    }

    /// All instances of one group with persistence restart, and little else happens. Mostly no setting accepts a loss.
    pub(crate) fn draw_for_group_restarts(chance: &mut Chance, mode: Mode) -> Self {
        let mut settings = Self::draw_for_workloads(chance, mode);
        settings.groups.truncate(1);
        // With a short down-after, the replica that stopped first is stale, and waits for an operator anyway.
        settings.groups[0].down_after_ms = *chance.pick(&[2_000, 5_000, 5_000]);
        let workloads = settings.workloads.map(|workloads| Workloads {
            saves: true,
            accept_loss: if chance.permille(750) { AcceptLoss::Unset } else { workloads.accept_loss },
            rewrites_config: chance.permille(500),
            ..workloads
        });
        Self {
            chaos_ms: GROUP_RESTART_MS,
            faults: *chance.pick(&[0, 0, 1, 2]),
            fault_kinds: BESIDE_GROUP_RESTART_KINDS,
            group_restart: Some(chance.pick(GROUP_RESTART_KINDS)),
            workloads,
            has_odd_instances: false,
            ..settings
        }
    }

    /// One group with `confirming-replicas`, in any weather, with partitions of all shapes and with operators.
    pub(crate) fn draw_for_confirmed_writes(chance: &mut Chance, mode: Mode) -> Self {
        use AcceptLoss::{AfterMs, Never, Unset};
        let weather = Self::draw_for_groups(chance, mode);
        let mut settings = Self::draw_for_workloads(chance, mode);
        let (replicas, confirming) = *chance.pick(&[(1, 1), (2, 1), (2, 1), (2, 1), (2, 2), (4, 1), (4, 2), (4, 2)]);
        settings.groups.truncate(1);
        settings.groups[0].replicas = replicas;
        // Faults overlap in short histories, and the budget of restarts is spent several times in long ones.
        let longest_ms = *chance.pick(&[12_000, 20_000, 30_000, 70_000]);
        let moves = chance.permille(100);
        let workloads = settings.workloads.map(|workloads| Workloads {
            workload: *chance.pick(&[Workload::Steady, Workload::Growing, Workload::Growing, Workload::Queue]),
            has_names: workloads.has_names && !moves,
            accept_loss: *chance.pick(&[Never, Unset, AfterMs(120_000), AfterMs(5_000)]),
            // The setting needs files that the nodes may rewrite.
            rewrites_config: true,
            ..workloads
        });
        let mut settings = Self {
            delay_ms: weather.delay_ms,
            spikes_permille: weather.spikes_permille,
            slow_commit_permille: weather.slow_commit_permille,
            slow_apply_permille: weather.slow_apply_permille,
            late_order_permille: weather.late_order_permille,
            loss_permille: weather.loss_permille,
            lag_ms: *chance.pick(&[1, 5, 50, 500]),
            sync_ms: if moves { 1_000 } else { *chance.pick(&[100, 2_000]) },
            write_every_ms: *chance.pick(&[100, 300]),
            calm_ms: WHOLE_MS + 1_500,
            chaos_ms: chance.within(5_000, longest_ms),
            faults: chance.within(2, 8),
            fault_kinds: CONFIRMED_WRITES_KINDS,
            operator_every_ms: *chance.pick(&[0, 0, 0, 10_000, 3_000]),
            workloads,
            confirming,
            syncs_always: chance.permille(200),
            work: if moves { Work::Moves } else { Work::None },
            is_supervised: settings.is_supervised && !moves,
            ..settings
        };
        // An instance that is unreachable for that long counts as lost, and must not return behind a partition.
        if settings.gives_up_soon() {
            settings.fault_kinds = RESTART_KINDS;
        }
        settings.within_mode()
    }

    /// Two or three groups of one pool, in any weather. The only operator is the one who merges and splits them.
    pub(crate) fn draw_for_merges(chance: &mut Chance, mode: Mode) -> Self {
        let weather = Self::draw_for_groups(chance, mode);
        let group = |chance: &mut Chance| GroupSettings {
            replicas: *chance.pick(&[1, 1, 2]),
            quorum: 2,
            strict: false,
            observe: false,
            ..GroupSettings::draw(chance, 3)
        };
        Self {
            nodes: 3,
            groups: (0..*chance.pick(&[2, 2, 2, 3])).map(|_| group(chance)).collect(),
            delay_ms: *chance.pick(&[(1, 1), (1, 2), (1, 5), (2, 20)]),
            warm: true,
            version: *chance.pick(&["7.0.15", "7.0.15", "6.2.14"]),
            lag_ms: *chance.pick(&[1, 1, 5, 50]),
            sync_ms: 200,
            load_ms: *chance.pick(&[5, 50, 500]),
            write_every_ms: *chance.pick(&[20, 70, 200]),
            chaos_ms: *chance.pick(&[8_000, 15_000, 40_000]),
            faults: chance.within(0, 3),
            fault_kinds: MERGE_KINDS,
            operator_every_ms: 0,
            subscribers: 0,
            proxies: 0,
            work: Work::Merges,
            has_regions: false,
            has_odd_instances: false,
            struck_steps_permille: *chance.pick(&[100, 200, 400]),
            ..weather
        }
    }

    /// Whether a fault can outlast `accept-loss-after-milliseconds`.
    pub(crate) fn gives_up_soon(&self) -> bool {
        self.workloads.is_some_and(|workloads| matches!(workloads.accept_loss, AcceptLoss::AfterMs(..60_000)))
    }

    /// Whether nothing is slow, late or lost but for the faults.
    pub(crate) fn is_calm(&self) -> bool {
        let weather = [
            self.spikes_permille,
            self.slow_commit_permille,
            self.slow_apply_permille,
            self.late_order_permille,
            self.loss_permille,
        ];
        weather == [0; 5]
    }
}

/// How long things go wrong: as many windows of silence, whatever those last; now and then for long.
fn chaos_ms(chance: &mut Chance, down_after_ms: u64) -> u64 {
    if chance.permille(150) {
        return chance.within(8_000, 25_000);
    }
    let window_ms = down_after_ms.clamp(700, 2_500);
    chance.within(window_ms * 2, window_ms * 6)
}

impl GroupSettings {
    fn draw(chance: &mut Chance, nodes: u64) -> Self {
        let majority = (nodes / 2 + 1) as u32;
        Self {
            replicas: *chance.pick(&[1, 2, 2, 2, 3, 4]),
            quorum: *chance.pick(&[majority, majority, majority, 1, nodes as u32]),
            down_after_ms: *chance.pick(&[500, 1_000, 1_000, 2_000, 5_000]),
            busy_down_after_ms: 0,
            refused_after_ms: *chance.pick(&[0, 0, 100, 300]),
            reboot_down_after_ms: *chance.pick(&[0, 0, 500]),
            failover_timeout_ms: *chance.pick(&[5_000, 30_000, 180_000]),
            parallel_syncs: *chance.pick(&[1, 1, 2, 5]),
            strict: chance.permille(100),
            observe: chance.permille(40),
        }
    }
}
