//! The single accidents: a primary, a replica, a keeper or a whole region goes away and returns, while clients write in both regions.
//!
//! The regions become equal without an operator, no write counts twice, and none that is saved as lost is in a region. A write may be
//! missing only if an instance took it that was replaced afterwards.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use cfgserver_test_support::{FAILOVER, Lab, Redis, SOON, Value, holds_for, wait_until};

use super::regions::{BJ, NJ, Regions};

const SNAPSHOTS: &str = "save 3600 1";
const AOF: &str = "appendonly yes";
/// Longer than down-after.
const LATE: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Part {
    Primary,
    Replica,
    Keeper,
}

use Part::{Keeper, Primary, Replica};

#[derive(Clone, Copy, Debug)]
struct Accident {
    side: usize,
    persistence: &'static str,
    /// In the order in which they return.
    parts: &'static [Part],
    is_killed: bool,
    /// Whether each part returns only when the nodes have dealt with its absence.
    is_late: bool,
}

struct Scene {
    regions: Regions,
    accident: Accident,
    /// Each acknowledged write: its field, its side, and the run id of the instance that took it.
    writes: Vec<(String, usize, String)>,
}

impl Scene {
    /// Returns the instance that the node names as a side's primary.
    fn primary(&self, side: usize) -> &Redis {
        let port = self.regions.node.primary_of(&Regions::group(side));
        let mut instances = self.regions.instances[side].iter();
        instances.find(|one| one.port == port).unwrap()
    }

    /// Writes in both regions. Returns whether both have accepted that.
    fn write(&mut self) -> bool {
        let before = self.writes.len();
        for side in [BJ, NJ] {
            let (primary, field) = (self.primary(side), format!("write-{side}-{before}-"));
            let process = primary.info("run_id");
            if primary.try_call(&["HINCRBY", &format!("counts-{side}"), &field, "1"]) == Some(Value::Integer(1)) {
                self.writes.push((field, side, process));
            }
        }
        self.writes.len() == before + 2
    }

    fn write_for(&mut self, time: Duration) {
        holds_for("clients write", time, || {
            self.write();
            true
        });
    }

    fn end(&mut self, part: Part) {
        let Accident { side, is_killed, .. } = self.accident;
        let (keeper, instances) = (&mut self.regions.keepers[side], &mut self.regions.instances[side]);
        let instance = &mut instances[usize::from(part == Replica)];
        match (part, is_killed) {
            (Keeper, true) => keeper.kill(),
            (Keeper, false) => assert!(keeper.process.take().unwrap().terminate(SOON).0.success()),
            (_, true) => instance.kill(),
            (_, false) => instance.process.stop(),
        }
    }

    fn start(&mut self, part: Part) {
        let side = self.accident.side;
        match part {
            Primary => self.regions.instances[side][0].restart(),
            Replica => self.regions.instances[side][1].restart(),
            Keeper => self.regions.keepers[side].restart(),
        }
    }

    /// Waits until each region has one primary with its replica, and a write crosses in each direction.
    fn recover(&mut self) {
        for side in [BJ, NJ] {
            wait_until("the group is whole", FAILOVER, || {
                self.write();
                let primary = self.primary(side).port;
                self.regions.instances[side].iter().any(|one| one.follows(primary))
            });
            if self.primary(side).port != self.regions.primary(side).port {
                self.regions.instances[side].swap(0, 1);
            }
        }
        wait_until("both regions take writes", SOON, || self.write());
        self.regions.wait_equal();
    }
}

fn suffer(accident: Accident) {
    let Some(lab) = Lab::open() else { return };
    println!("{accident:?}");
    let regions = Regions::start_with(&lab, Path::new("redis-server"), 2, accident.persistence);
    regions.join();
    regions.accept_loss_soon(accident.side);
    regions.wait_running();
    let mut scene = Scene { regions, accident, writes: Vec::new() };
    scene.recover();
    for instance in &scene.regions.instances[accident.side] {
        assert!(instance.call(&["SAVE"]).is_ok());
    }
    scene.write_for(Duration::from_millis(300));
    scene.recover();
    let crossed = scene.writes.len();
    // Otherwise the snapshots are newer than the keeper's disk, which is a known limit.
    let (last, ..) = scene.writes.iter().rfind(|(_, side, _)| *side == accident.side).unwrap();
    wait_until("the keeper has saved them", SOON, || scene.regions.has_stored(accident.side, last));

    // The replica goes last, so that a primary that stops does not wait for it.
    for part in [Keeper, Primary, Replica] {
        if accident.parts.contains(&part) {
            scene.end(part);
        }
    }
    for part in accident.parts {
        if accident.is_late {
            scene.write_for(LATE);
        }
        scene.start(*part);
        scene.write();
    }
    scene.recover();
    check(&scene, crossed);
}

/// The first `crossed` writes were in both regions before the accident.
fn check(scene: &Scene, crossed: usize) {
    let (regions, processes) = (&scene.regions, [BJ, NJ].map(|side| scene.primary(side).info("run_id")));
    let row = regions.row();
    let files = row["lost"].as_array().into_iter().flatten();
    let saved = files.flat_map(|lost| std::fs::read(lost["file"].as_str().unwrap()).unwrap_or_default());
    let saved = String::from_utf8_lossy(&Vec::from_iter(saved)).into_owned();
    // Overwritten values are saved as dumps, in which a field is not a line of its own.
    let reported = BTreeSet::from_iter(saved.lines());
    for (number, (field, side, process)) in scene.writes.iter().enumerate() {
        let count = regions.call(BJ, &["HGET", &format!("counts-{side}"), field]);
        let may_be_lost = number >= crossed && *process != processes[*side];
        match count.text() {
            "1" => assert!(!reported.contains(field.as_str()), "{field} is saved as lost: {row}"),
            "" => assert!(may_be_lost, "{field} is missing: {row}"),
            times => panic!("{field} was applied {times} times"),
        }
    }
}

fn killed(side: usize, persistence: &'static str, parts: &'static [Part], is_late: bool) -> Accident {
    Accident { side, persistence, parts, is_killed: true, is_late }
}

#[test]
fn a_region_returns_from_a_power_cut_with_its_replica_first() {
    suffer(killed(BJ, SNAPSHOTS, &[Replica, Keeper, Primary], true));
}

#[test]
fn a_primary_crashes_and_is_restarted_at_once() {
    suffer(killed(BJ, SNAPSHOTS, &[Primary], false));
}

#[test]
fn a_region_with_append_only_files_returns_from_a_power_cut() {
    suffer(killed(NJ, AOF, &[Primary, Replica, Keeper], false));
}

fn suffer_all(side: usize, persistence: &'static str) {
    let victims: [&[Part]; 5] =
        [&[Primary], &[Replica], &[Keeper], &[Keeper, Primary, Replica], &[Replica, Keeper, Primary]];
    for parts in victims {
        for (is_killed, is_late) in [(true, false), (true, true), (false, false), (false, true)] {
            suffer(Accident { is_killed, ..killed(side, persistence, parts, is_late) });
        }
    }
}

#[test]
#[ignore = "scripts/test --all"]
fn every_accident_in_the_authoritative_region_with_snapshots() {
    suffer_all(BJ, SNAPSHOTS);
}

#[test]
#[ignore = "scripts/test --all"]
fn every_accident_in_the_authoritative_region_with_append_only_files() {
    suffer_all(BJ, AOF);
}

#[test]
#[ignore = "scripts/test --all"]
fn every_accident_in_the_other_region_with_snapshots() {
    suffer_all(NJ, SNAPSHOTS);
}

#[test]
#[ignore = "scripts/test --all"]
fn every_accident_in_the_other_region_with_append_only_files() {
    suffer_all(NJ, AOF);
}
