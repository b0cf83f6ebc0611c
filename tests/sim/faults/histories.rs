//! Scripted histories of groups. All are beyond the fault model.

use cfgserver_test_support::chance::Chance;

use super::{Fault, Mode};
use crate::groups;
use crate::record::Story;
use crate::redis::{Index, Workload};
use crate::runner::{History, Run};
use crate::settings::{AcceptLoss, GroupSettings, Settings, Workloads};
use crate::world::Simulation;
use crate::world::setup::make_spares;

type Outcome = Result<(), String>;

/// The faults end then, so a script must not take longer.
const SCRIPT_MS: u64 = 45_000;
const LOAD_MS: u64 = 100;
const A0: Index = 0;
const A1: Index = 1;
const A2: Index = 2;

pub(crate) const HISTORIES: &[History] = &[
    History {
        name: "successor-restarts-while-the-former-primary-loads",
        fails_with: Some("a primary that restarted with its data stays: A0 replaces A1"),
        run: |timing, story| play(group(1), timing, story, successor_restarts),
    },
    History {
        name: "restore-while-the-successor-is-down",
        fails_with: Some("the last copy is not overwritten"),
        run: |timing, story| play(group(2), timing, story, restore_without_successor),
    },
    History {
        name: "only-a-joining-replica-confirms",
        fails_with: Some("confirmed writes survive"),
        run: |timing, story| {
            let settings = Settings { confirming: 1, mode: Mode::Inside, sync_ms: 1_000, ..group(1) };
            play(settings, timing, story, joining_replica_confirms)
        },
    },
    History {
        name: "only-a-removed-replica-confirms",
        fails_with: Some("confirmed writes survive"),
        run: |timing, story| {
            let settings = Settings { confirming: 1, mode: Mode::Inside, ..group(2) };
            play(settings, timing, story, removed_replica_confirms)
        },
    },
    History {
        name: "primary-restarts-before-its-fence-is-saved",
        fails_with: Some("confirmed writes survive"),
        run: |timing, story| {
            let mut settings = Settings { confirming: 1, mode: Mode::Inside, ..group(1) };
            settings.workloads.iter_mut().for_each(|workloads| workloads.saves = false);
            play(settings, timing, story, restarts_unfenced)
        },
    },
    History {
        name: "restore-from-two-failovers-ago",
        fails_with: None,
        run: |timing, story| play(group(2), timing, story, restore_from_long_ago),
    },
    History {
        name: "queue-emptied-after-all-restart",
        fails_with: None,
        run: |timing, story| {
            let settings = Settings { appends: true, is_supervised: true, ..group(2) };
            play(settings, timing, story, queue_is_emptied)
        },
    },
    History {
        name: "two-restarts-on-redis-6",
        fails_with: None,
        run: |timing, story| {
            let settings = Settings { version: "6.2.14", is_supervised: true, ..group(1) };
            play(settings, timing, story, restarts_twice)
        },
    },
    History {
        name: "emptied-primary-restarts-again",
        fails_with: Some("the last copy on a disk is kept"),
        run: |timing, story| play(with_defaults(group(1)), timing, story, emptied_primary_restarts_again),
    },
    History {
        name: "pair-stopped-in-turn",
        fails_with: None,
        run: |timing, story| play(with_defaults(group(1)), timing, story, stopped_in_turn),
    },
    History {
        name: "flush-cut-from-the-file",
        fails_with: None,
        run: |timing, story| play(with_defaults(group(1)), timing, story, file_is_repaired),
    },
    History {
        name: "primary-cut-off-with-a-node",
        fails_with: None,
        run: |timing, story| play(with_defaults(group(1)), timing, story, primary_is_cut_off),
    },
    History {
        name: "primary-replaced-while-it-hangs",
        fails_with: None,
        run: |timing, story| play(with_defaults(group(1)), timing, story, primary_hangs),
    },
    History {
        name: "lone-primary-cut-off",
        fails_with: None,
        run: |timing, story| {
            let settings = Settings { confirming: 1, mode: Mode::Inside, ..group(1) };
            play(settings, timing, story, lone_primary_is_cut_off)
        },
    },
];

/// Gives a group append-only files, and no setting that accepts a loss.
fn with_defaults(mut settings: Settings) -> Settings {
    settings.appends = true;
    settings.workloads.iter_mut().for_each(|workloads| workloads.accept_loss = AcceptLoss::Unset);
    settings
}

/// One healthy group on Redis 7 with snapshots, whose clients keep adding keys.
fn group(replicas: u64) -> Settings {
    let group = GroupSettings {
        replicas,
        quorum: 2,
        down_after_ms: 1_000,
        busy_down_after_ms: 0,
        refused_after_ms: 0,
        reboot_down_after_ms: 0,
        failover_timeout_ms: 30_000,
        parallel_syncs: 1,
        strict: false,
        observe: false,
    };
    let workloads = Workloads {
        workload: Workload::Growing,
        saves: true,
        has_names: false,
        accept_loss: AcceptLoss::AfterMs(5_000),
        rewrites_config: true,
        save_every_ms: None,
        delays_full_sync: false,
    };
    Settings {
        groups: vec![group],
        workloads: Some(workloads),
        version: "7.0.15",
        lag_ms: 1,
        sync_ms: 100,
        load_ms: LOAD_MS,
        appends: false,
        write_every_ms: 100,
        chaos_ms: SCRIPT_MS,
        faults: 0,
        is_supervised: false,
        has_odd_instances: false,
        ..Settings::draw_for_workloads(&mut Chance::new(0), Mode::Beyond)
    }
}

fn play(settings: Settings, timing: u64, story: Story, script: fn(&mut Simulation) -> Outcome) -> Run {
    groups::play(Simulation::new(settings, Chance::new(timing), story), script)
}

/// The primary restarts and loads for over a minute. Its successor restarts too, from a snapshot that is older than the failover, and
/// its queue stays empty from then on.
fn successor_restarts(world: &mut Simulation) -> Outcome {
    world.wait(10_000)?;
    world.stop(A0);
    world.core.fleet.start(A0, true, 75_000, world.core.now);
    world.wait_for_primary(A1)?;
    world.wait(1_000)?;
    world.stop(A1);
    world.core.fleet.keep_old_snapshot(A1, 15_000);
    world.core.settings.write_every_ms = 2_000;
    world.core.fleet.workload = Workload::EmptyQueue;
    world.start(A1);
    Ok(())
}

/// The nodes are restored from a backup that has one failover and lacks the next, while the last successor is down. It returns as a replica,
/// from a configuration file that could not be rewritten. The report on the first failover seems to cover its writes.
fn restore_without_successor(world: &mut Simulation) -> Outcome {
    world.core.fleet.servers[A1].priority = 5;
    world.core.fleet.servers[A2].priority = 10;
    world.wait(3_000)?;
    world.stop(A0);
    world.wait_for_primary(A1)?;
    world.start(A0);
    world.wait(6_000)?;
    let backup = world.core.log.entries.len();
    world.sever(A2, A0);
    world.stop(A1);
    world.wait_for_primary(A2)?;
    world.wait(1_000)?;
    world.stop(A2);
    world.core.fleet.servers[A2].saved_follows = Some(world.core.fleet.servers[A0].address);
    world.restore(backup);
    world.start(A1);
    world.wait(15_000)?;
    world.start(A2);
    Ok(())
}

/// A joining instance copies from a replica, and maintenance is paused before it is a member. That replica becomes the primary, gets its
/// last writes confirmed by the joining instance alone, and restarts empty.
fn joining_replica_confirms(world: &mut Simulation) -> Outcome {
    const SPARE: Index = 3;
    make_spares(&mut world.core, 0);
    world.wait(3_000)?;
    world.admin_wants("CFG CHANGES RESUME".to_owned());
    world.wait(9_000)?;
    let spare = world.core.fleet.servers[SPARE].address;
    world.admin_wants(format!("CFG REPLICA ADD shard-1 {spare}"));
    world.wait_until(|world| world.core.fleet.servers[SPARE].follows.is_some())?;
    world.admin_wants("CFG CHANGES PAUSE".to_owned());
    world.wait(3_000)?;
    world.admin_wants("SENTINEL FAILOVER shard-1 COORDINATED TO 10.0.0.2:6379".to_owned());
    world.wait_for_primary(A1)?;
    world.wait(2_000)?;
    world.sever(A1, A0);
    world.wait(500)?;
    world.stop(A1);
    world.core.fleet.start(A1, false, LOAD_MS, world.core.now);
    world.wait(3_000)?;
    world.heal();
    Ok(())
}

/// A replica is removed, and is cut off with the primary before the leader has detached it. It alone confirms the primary's last
/// writes, and the primary restarts empty.
fn removed_replica_confirms(world: &mut Simulation) -> Outcome {
    world.wait(3_000)?;
    world.admin_wants("CFG CHANGES RESUME".to_owned());
    world.wait(3_000)?;
    let removed = world.core.fleet.servers[A2].address;
    world.admin_wants(format!("CFG REPLICA REMOVE shard-1 {removed}"));
    world.wait_until(|world| world.core.log.state().groups().all(|group| !group.members.contains_key(&removed)))?;
    world.sever_from_nodes(A0);
    world.sever_from_nodes(A2);
    world.sever(A0, A1);
    world.wait(2_000)?;
    world.stop(A0);
    world.core.fleet.start(A0, false, LOAD_MS, world.core.now);
    world.heal();
    Ok(())
}

/// `confirming-replicas` is turned on while the nodes cannot reach the primary, which then restarts empty and without its fence.
fn restarts_unfenced(world: &mut Simulation) -> Outcome {
    for node in 1..=world.core.net.nodes {
        world.core.net.cut_from.insert((node, A0));
    }
    world.wait(12_000)?;
    world.stop(A0);
    world.core.fleet.start(A0, false, LOAD_MS, world.core.now);
    world.wait(3_000)?;
    world.heal();
    Ok(())
}

/// The primary loses its replica, and the nodes let it accept writes alone. Then they lose it too. Nothing can stop its writes now, so
/// the replica must not replace it.
fn lone_primary_is_cut_off(world: &mut Simulation) -> Outcome {
    world.wait(8_000)?;
    world.wait_until(|world| world.core.fleet.servers[A0].minimum.is_set())?;
    world.sever(A0, A1);
    world.wait_until(|world| !world.core.fleet.servers[A0].minimum.is_set())?;
    world.sever_from_nodes(A0);
    world.wait(20_000)?;
    world.heal();
    Ok(())
}

/// The nodes are restored from a backup that is two failovers old, and the primary is then lost. Redis keeps two replication ids,
/// so no instance shows one that the backup knows, and the command that `status` prints must end the wait.
fn restore_from_long_ago(world: &mut Simulation) -> Outcome {
    world.wait(5_000)?;
    let backup = world.core.log.entries.len();
    for (old, new) in [(A0, A1), (A1, A2)] {
        world.core.fleet.servers[new].priority = 10 - new as u32;
        world.stop(old);
        world.wait_for_primary(new)?;
        world.start(old);
        world.wait(8_000)?;
    }
    world.restore(backup);
    world.stop(A2);
    world.budget.lost.insert(A2);
    Ok(())
}

/// All instances restart from files that show no position, and clients empty the primary's queue before the replicas are attached. The
/// replicas then seem to have the only keys, and the command that `status` prints must end that.
fn queue_is_emptied(world: &mut Simulation) -> Outcome {
    world.wait(5_000)?;
    for who in [A0, A1, A2] {
        world.stop(who);
    }
    world.core.fleet.workload = Workload::EmptyQueue;
    world.start(A0);
    world.wait_until(|world| world.core.fleet.servers[A0].serves(world.core.now))?;
    world.core.fleet.flush(A0, world.core.now);
    world.start(A1);
    world.start(A2);
    world.wait(15_000)?;
    world.follow_status();
    world.wait_until(|world| world.has_one_stream(0))
}

/// The primary restarts, and its replica copies it. Before any node has seen that, it restarts again, from an older snapshot that
/// has more keys. The replica must take over.
fn restarts_twice(world: &mut Simulation) -> Outcome {
    world.wait(25_000)?;
    world.stop(A1);
    world.stop(A0);
    world.start(A0);
    world.wait_until(|world| world.core.fleet.servers[A0].serves(world.core.now))?;
    world.wait(3_000)?;
    world.core.fleet.flush(A0, world.core.now);
    world.wait(200)?;
    for node in 1..=world.core.net.nodes {
        world.core.net.cut_from.insert((node, A1));
    }
    world.core.fleet.start(A1, true, LOAD_MS, world.core.now);
    world.wait_until(|world| world.core.fleet.servers[A1].link_up())?;
    world.stop(A0);
    world.core.fleet.keep_old_snapshot(A0, 2_000);
    world.heal();
    world.wait(500)?;
    world.start(A0);
    world.wait_for_primary(A1)
}

/// While its replica is stopped, the primary restarts without its files, takes writes, and restarts with those. Only its first process
/// showed that it had loaded nothing, and the replica is back only for the second.
fn emptied_primary_restarts_again(world: &mut Simulation) -> Outcome {
    world.wait(8_000)?;
    world.stop(A1);
    world.wait(200)?;
    world.stop(A0);
    world.core.fleet.start(A0, false, LOAD_MS, world.core.now);
    world.wait(10_000)?;
    world.stop(A0);
    world.start(A1);
    world.start(A0);
    world.wait(5_000)
}

/// The replica stops three seconds before the primary, which the usual interval of INFO would not show. The nodes restart too, and the
/// primary starts late. It must still be the primary then.
fn stopped_in_turn(world: &mut Simulation) -> Outcome {
    world.wait(5_000)?;
    world.stop(A1);
    world.wait(3_000)?;
    world.stop(A0);
    world.wait(2_000)?;
    world.fault(Fault::AllNodesCrash);
    world.start(A1);
    world.wait(25_000)?;
    world.start(A0);
    world.wait_for_primary(A0)?;
    world.wait_until(|world| world.has_one_stream(0))
}

/// A client deletes all keys. An operator stops the primary, cuts the `FLUSHALL` from its append-only file, and starts it after the
/// failover. Its keys must last until an operator decides.
fn file_is_repaired(world: &mut Simulation) -> Outcome {
    world.wait(15_000)?;
    let keys = world.core.fleet.keys(A0);
    let offset = world.core.fleet.position(A0).1;
    world.core.fleet.flush(A0, world.core.now);
    world.wait(500)?;
    world.stop(A0);
    world.core.fleet.repair_file(A0, offset);
    world.wait_for_primary(A1)?;
    world.start(A0);
    world.wait(20_000)?;
    if world.core.fleet.servers[A0].was_overwritten {
        return Err(format!("the {keys} keys of the repaired file are gone"));
    }
    Ok(())
}

impl Simulation {
    fn wait_until(&mut self, holds: impl Fn(&Self) -> bool) -> Outcome {
        while !holds(self) {
            if self.core.quiet {
                return Err("the script waits in vain".to_owned());
            }
            self.step()?;
        }
        Ok(())
    }

    fn wait(&mut self, ms: u64) -> Outcome {
        let until = self.core.now + ms;
        self.wait_until(|world| world.core.now >= until)
    }

    fn wait_for_primary(&mut self, who: Index) -> Outcome {
        self.wait_until(|world| world.primary_of(0) == Some(who))
    }

    fn stop(&mut self, who: Index) {
        self.says(format!("{} crashes", self.name(who)));
        self.core.note_service(who);
        self.core.fleet.stop(who, self.core.now);
    }

    /// Starts an instance with its files.
    fn start(&mut self, who: Index) {
        self.says(format!("{} starts", self.name(who)));
        if self.core.settings.is_supervised {
            self.start_parent(who, true, LOAD_MS);
        } else {
            self.core.fleet.start(who, true, LOAD_MS, self.core.now);
        }
    }
}

/// The host of the primary and of the first node is cut off. From four seconds later until its demotion, the primary takes no write.
fn primary_is_cut_off(world: &mut Simulation) -> Outcome {
    world.core.fleet.shows_lag = true;
    world.wait(5_000)?;
    let net = &mut world.core.net;
    for other in 2..=net.nodes {
        net.cut.extend([(1, other), (other, 1)]);
        for links in [&mut net.cut_to, &mut net.cut_from] {
            links.extend([(other, A0), (1, A1)]);
        }
    }
    world.core.topology_changed();
    world.sever(A0, A1);
    world.wait(4_000)?;
    stays_paused(world, 25_000)?;
    world.wait_for_primary(A1)?;
    world.heal();
    stays_paused(world, 10_000)
}

fn primary_hangs(world: &mut Simulation) -> Outcome {
    const HANG_MS: u64 = 20_000;
    world.wait(5_000)?;
    let wakes_at = world.core.now + HANG_MS;
    world.core.fleet.servers[A0].hung_until = wakes_at;
    world.wait_for_primary(A1)?;
    world.wait(wakes_at - world.core.now)?;
    stays_paused(world, 10_000)
}

/// Fails if the first primary could take a write within this time.
fn stays_paused(world: &mut Simulation, ms: u64) -> Outcome {
    let end = world.core.now + ms;
    while world.core.now < end {
        world.wait(1)?;
        let server = &world.core.fleet.servers[A0];
        if server.is_primary() && server.paused_until <= world.core.now {
            return Err(format!("{} takes writes, although it may have been replaced", server.name));
        }
    }
    Ok(())
}
