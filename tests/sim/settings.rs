//! What a seed decides before the run: sizes, settings, how bad the weather is.

use cfgserver_failover::detection::Probing;
use cfgserver_test_support::chance::Chance;

use crate::faults::{
    CONFIRMED_WRITES_KINDS, FALSE_ALARM_KINDS, Fault, INSIDE_KINDS, KINDS, Mode, RESTART_KINDS, WHOLE_MS,
    WORKLOAD_KINDS,
};
use crate::redis::Workload;

/// A split takes about so long when nothing goes wrong.
const SPLIT_MS: u64 = 6_000;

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
    /// The shortest and the longest load in [`Fault::SlowLoading`].
    pub(crate) slow_load_ms: (u64, u64),
    /// Instances have their data in append-only files.
    pub(crate) appends: bool,
    pub(crate) write_every_ms: u64,
    pub(crate) calm_ms: u64,
    pub(crate) chaos_ms: u64,
    pub(crate) faults: u64,
    /// The kinds that they are drawn from.
    pub(crate) fault_kinds: &'static [(Fault, &'static str)],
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
}

/// How instances are used and deployed.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Workloads {
    pub(crate) workload: Workload,
    /// Instances have save points.
    pub(crate) saves: bool,
    /// Instances have host names, and a new process may get another address.
    pub(crate) has_names: bool,
    pub(crate) accept_loss_after_ms: Option<u64>,
}

impl Settings {
    /// In some worlds hosts are drained. Not drawn: what else a seed decides stays as it is.
    pub(crate) fn drains_hosts(&self) -> bool {
        self.sync_ms == 200
    }

    /// In some worlds groups move to other instances.
    pub(crate) fn moves_groups(&self) -> bool {
        self.sync_ms == 1_000 || (self.sync_ms == 200 && self.load_ms == 50)
    }

    /// In some worlds instances stand in two regions. Not drawn.
    pub(crate) fn has_regions(&self) -> bool {
        self.write_every_ms == 200
    }

    /// They have keepers between them.
    pub(crate) fn has_keepers(&self) -> bool {
        self.has_regions()
    }

    /// In some worlds a whole region is cut off or lost.
    pub(crate) fn loses_regions(&self) -> bool {
        let has_regions = self.has_regions() || (self.drains_hosts() && !self.appends);
        has_regions && !self.splits_group()
    }

    /// In some worlds the first group is split while proxies write.
    pub(crate) fn splits_group(&self) -> bool {
        let pauses_writes = self.version.starts_with('7') || self.version.starts_with("6.2");
        self.sync_ms == 3_000 && self.load_ms <= 500 && pauses_writes
    }

    /// In some worlds instances run under `cfgserver run`.
    pub(crate) fn is_supervised(&self) -> bool {
        self.workloads.is_some() && self.lag_ms == 5
    }

    /// How long a copy takes. A split needs several, while things go wrong.
    pub(crate) fn copy_ms(&self) -> u64 {
        if self.splits_group() { 200 } else { self.sync_ms }
    }

    /// Whether a primary is certain to restart, and to load for minutes.
    pub(crate) fn has_large_data(&self) -> bool {
        self.slow_load_ms == LARGE_LOAD_MS
    }

    /// Whether that restart is all that happens to a healthy group.
    pub(crate) fn has_only_a_crash(&self) -> bool {
        self.has_large_data() && self.faults == 0
    }

    /// Gives some seeds the timings of a cluster that `cfgserver init` has founded, and half of those large data sets. In some of
    /// those workloads nothing else goes wrong.
    pub(crate) fn with_initial_defaults(mut self, seed: u64) -> Self {
        if !seed.is_multiple_of(INITIAL_DEFAULTS_EVERY) {
            return self;
        }
        for group in &mut self.groups {
            group.down_after_ms = 5_000;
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

    pub(crate) fn draw(chance: &mut Chance) -> Self {
        let nodes = *chance.pick(&[1, 3, 3, 3, 3, 3, 3, 3, 5]);
        let groups = *chance.pick(&[1, 1, 1, 1, 1, 2, 2, 3]);
        let rough = chance.permille(400);
        let weather = |chance: &mut Chance, share: u64, high: u64| {
            if rough && chance.permille(share) {
                chance.within(1, high)
            } else {
                0
            }
        };
        let groups: Vec<_> = (0..groups).map(|_| GroupSettings::draw(chance, nodes)).collect();
        let slowest_ms = groups.iter().map(|group| group.down_after_ms).max().unwrap_or_default();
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
            version: *chance.pick(&["7.0.15", "7.0.15", "7.0.15", "6.2.14", "6.0.16", "2.8.24"]),
            lag_ms: *chance.pick(&[1, 1, 5, 50, 500]),
            sync_ms: *chance.pick(&[20, 200, 1_000, 3_000]),
            load_ms: *chance.pick(&[5, 50, 500, 4_000]),
            slow_load_ms: SLOW_LOAD_MS,
            appends: chance.permille(500),
            write_every_ms: *chance.pick(&[70, 70, 200, 200, 1_000, 1_000, 20_000]),
            calm_ms: 1_200,
            chaos_ms: chaos_ms(chance, slowest_ms),
            faults: chance.within(1, 7),
            fault_kinds: KINDS,
            operator_every_ms: *chance.pick(&[0, 0, 3_000, 1_000]),
            subscribers: chance.within(1, 3),
            proxies: *chance.pick(&[0, 1, 1, 2]),
            probing: *chance.pick(&[Probing::All, Probing::All, Probing::All, Probing::Few]),
            workloads: None,
            confirming: 0,
            mode: Mode::Beyond,
            syncs_always: false,
        };
        if settings.splits_group() {
            settings.chaos_ms = settings.chaos_ms.max(SPLIT_MS);
        }
        settings
    }

    /// Primaries hang again and again. Among all kinds of faults, three false alarms in a row are too rare.
    pub(crate) fn draw_for_false_alarms(chance: &mut Chance) -> Self {
        Self {
            chaos_ms: 90_000,
            faults: 12,
            fault_kinds: FALSE_ALARM_KINDS,
            operator_every_ms: 0,
            ..Self::draw(chance)
        }
    }

    /// Three nodes in a good network, without operators, regions or proxies: only instances and leaders fail.
    pub(crate) fn draw_for_workloads(chance: &mut Chance) -> Self {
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
            accept_loss_after_ms: Some(*chance.pick(&[5_000, 20_000])),
        };
        let groups = if workloads.has_names { 2 } else { 1 };
        Self {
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
            chaos_ms: chance.within(2_000, 25_000),
            faults: chance.within(1, 4),
            fault_kinds: WORKLOAD_KINDS,
            operator_every_ms: 0,
            subscribers: 0,
            proxies: 0,
            probing: Probing::All,
            workloads: Some(workloads),
            confirming: 0,
            mode: Mode::Beyond,
            syncs_always: false,
        }
    }

    /// One group with `confirming-replicas`, in any weather, with partitions of all shapes and with operators.
    pub(crate) fn draw_for_confirmed_writes(chance: &mut Chance, mode: Mode) -> Self {
        let (weather, mut settings) = (Self::draw(chance), Self::draw_for_workloads(chance));
        let (replicas, confirming) = *chance.pick(&[(1, 1), (2, 1), (2, 1), (2, 1), (2, 2), (4, 1), (4, 2), (4, 2)]);
        settings.groups.truncate(1);
        settings.groups[0].replicas = replicas;
        // Faults overlap in short histories, and the budget of restarts is spent several times in long ones.
        let longest_ms = *chance.pick(&[12_000, 20_000, 30_000, 70_000]);
        let is_busy = mode != Mode::ForGood;
        let moves = chance.permille(100) && is_busy;
        let workloads = settings.workloads.map(|workloads| Workloads {
            workload: *chance.pick(&[Workload::Steady, Workload::Growing, Workload::Growing, Workload::Queue]),
            has_names: workloads.has_names && !moves,
            accept_loss_after_ms: *chance.pick(&[None, Some(120_000), Some(120_000), Some(5_000)]),
            ..workloads
        });
        let mut settings = Self {
            delay_ms: weather.delay_ms,
            spikes_permille: weather.spikes_permille,
            slow_commit_permille: weather.slow_commit_permille,
            slow_apply_permille: weather.slow_apply_permille,
            late_order_permille: weather.late_order_permille,
            loss_permille: weather.loss_permille,
            lag_ms: *chance.pick(if moves { &[1, 50, 1, 500] } else { &[1, 5, 50, 500] }),
            sync_ms: if moves { 1_000 } else { *chance.pick(&[100, 2_000]) },
            write_every_ms: *chance.pick(&[100, 300]),
            calm_ms: WHOLE_MS + 1_500,
            chaos_ms: chance.within(5_000, longest_ms),
            faults: chance.within(2, 8),
            fault_kinds: CONFIRMED_WRITES_KINDS,
            operator_every_ms: *chance.pick(&[0, 0, 0, 10_000, 3_000]),
            workloads,
            confirming,
            mode,
            syncs_always: chance.permille(200),
            ..settings
        };
        match mode {
            Mode::ForGood => (settings.chaos_ms, settings.faults, settings.operator_every_ms) = (5_000, 0, 0),
            // An instance that is unreachable for that long counts as lost, and must not return behind a partition.
            _ if settings.gives_up_soon() => settings.fault_kinds = RESTART_KINDS,
            Mode::Inside => settings.fault_kinds = INSIDE_KINDS,
            Mode::Beyond => {}
        }
        settings
    }

    /// Whether a fault can outlast `accept-loss-after-milliseconds`.
    pub(crate) fn gives_up_soon(&self) -> bool {
        let limit_ms = self.workloads.and_then(|workloads| workloads.accept_loss_after_ms);
        limit_ms.is_some_and(|ms| ms < 60_000)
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
            refused_after_ms: *chance.pick(&[0, 0, 100, 300]),
            reboot_down_after_ms: *chance.pick(&[0, 0, 500]),
            failover_timeout_ms: *chance.pick(&[5_000, 30_000, 180_000]),
            parallel_syncs: *chance.pick(&[1, 1, 2, 5]),
            strict: chance.permille(100),
            observe: chance.permille(40),
        }
    }
}
