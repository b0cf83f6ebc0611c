//! The simulators as tests, for cargo-nextest and `cargo test`.

use std::collections::BTreeSet;

use libtest_mimic::{Failed, Trial};

use super::sweep::Sweep;
use super::{History, Simulator, self_test, simulation_thread};
use crate::SIMULATORS;
use crate::record::Story;

/// Expected failures of the simulator `groups`: the name of the case in the known limits, a seed, and how that seed fails.
const FAILING_SEEDS: [(&str, u64, &str); 16] = [
    // With `identity strict` and without `CONFIG`, a whole group restarts in its former roles. All members are quarantined, so nothing is reported.
    ("strict-identity-with-unsaved-roles", 1_862, "the last copy on a disk is kept"),
    // A primary before Redis 7.0 is flushed, cut off before its replica hears of that, and restarts while no node leads. With so few keys it
    // looks like one that has lost its files.
    ("flush-before-a-partition", 2_447, "a primary that restarted with its data stays"),
    // Automatic failover is switched off before a replaced primary is demoted, so its writes stay blocked.
    ("failover-off-before-the-demotion", 5_012, "the writes of A0 are held back"),
    // A replica copies a restarted primary that no node has seen, and the failover waits for a disk that has nothing more.
    ("replica-resyncs-from-an-unseen-primary", 5_435, "only writes on a disk need an operator"),
    // A primary before Redis 7.0 hangs, loses power, and restarts with all its writes. Its replica passes for connected to the end.
    ("restart-after-a-hang", 602, "a primary that restarted with its data stays"),
    // With `identity strict`, a primary restarts empty while all replicas are quarantined. They resync without a report.
    ("strict-identity-and-an-emptied-primary", 6_431, "the last copy on a disk is kept"),
    ("strict-identity-and-an-emptied-primary", 6_638, "the last copy on a disk is kept"),
    ("strict-identity-and-an-emptied-primary", 9_260, "the last copy on a disk is kept"),
    // A successor restarts as a replica of its former primary, which is quarantined, and copies it.
    ("resync-from-a-quarantined-primary", 6_542, "the last copy on a disk is kept"),
    // With `identity strict`, a successor restarts and is quarantined, so the replaced primary is not demoted, and stays paused.
    ("strict-identity-and-a-restarted-successor", 6_572, "the writes of A0 are held back"),
    // A primary crashes twice while the nodes are partitioned. `master-reboot-down-after-period` replaces it, although it has returned with more.
    ("reboot-period-and-a-lagging-replica", 9_027, "the last copy on a disk is kept"),
    // Before Redis 7.0, a primary restarts empty while its replicas are cut off, and restarts again with its new files.
    ("emptied-primary-restarts-again", 1_089, "the last copy on a disk is kept"),
    // Before Redis 7.0, replicas resync from a restarted primary before a leader has seen their data.
    ("resync-before-the-comparison", 1_454, "the last copy on a disk is kept"),
    ("resync-before-the-comparison", 3_474, "the last copy on a disk is kept"),
    // Before Redis 7.0, a primary's snapshot has a write that had not reached the replicas.
    ("last-write-only-in-a-snapshot", 4_602, "the last copy is not overwritten"),
    // The recorded primary crashes after an operator has pointed it at a replica that was promoted by hand.
    ("crash-after-a-promotion-by-hand", 3_284, "old data is not promoted before the wait is over"),
];

/// The same for the simulator of workloads.
const FAILING_WORKLOAD_SEEDS: [(&str, u64, &str); 1] = [
    // A group with host names is stopped in turn while its former primary loads, and that one starts at its successor's address. Nothing
    // shows any more what the successor had, so there is no wait and no report.
    ("former-primary-takes-the-successors-address", 3_164, "the last copy on a disk is kept"),
];

/// The same for the simulator of confirmed writes.
const FAILING_CONFIRMED_WRITES_SEEDS: [(&str, u64, &str); 31] = [
    // A power cut takes the last seconds from the primary's append-only file, in which workers have drained a queue. The file has far
    // more keys than the group, like one that was repaired.
    ("power-cut-undoes-deletions", 459, "is held"),
    ("power-cut-undoes-deletions", 887, "is held"),
    ("power-cut-undoes-deletions", 1_019, "is held"),
    ("power-cut-undoes-deletions", 2_760, "is held"),
    ("power-cut-undoes-deletions", 3_222, "is held"),
    ("power-cut-undoes-deletions", 4_077, "is held"),
    ("power-cut-undoes-deletions", 4_352, "is held"),
    ("power-cut-undoes-deletions", 7_236, "is held"),
    ("power-cut-undoes-deletions", 7_754, "is held"),
    ("power-cut-undoes-deletions", 8_070, "is held"),
    ("power-cut-undoes-deletions", 8_702, "is held"),
    ("power-cut-undoes-deletions", 8_973, "is held"),
    ("power-cut-undoes-deletions", 10_317, "is held"),
    ("power-cut-undoes-deletions", 10_797, "is held"),
    ("power-cut-undoes-deletions", 10_829, "is held"),
    ("power-cut-undoes-deletions", 11_070, "is held"),
    ("power-cut-undoes-deletions", 12_278, "is held"),
    ("power-cut-undoes-deletions", 12_611, "is held"),
    ("power-cut-undoes-deletions", 12_782, "is held"),
    ("power-cut-undoes-deletions", 12_978, "is held"),
    ("power-cut-undoes-deletions", 13_335, "is held"),
    ("power-cut-undoes-deletions", 14_748, "is held"),
    ("power-cut-undoes-deletions", 15_107, "is held"),
    ("power-cut-undoes-deletions", 15_276, "is held"),
    ("power-cut-undoes-deletions", 15_458, "is held"),
    ("power-cut-undoes-deletions", 15_903, "is held"),
    ("power-cut-undoes-deletions", 16_248, "is held"),
    // A replaced primary returns with more keys than its group has, because workers have drained a queue.
    ("queue-drained-after-a-failover", 2_583, "is held"),
    ("queue-drained-after-a-failover", 3_371, "is held"),
    ("queue-drained-after-a-failover", 8_822, "is held"),
    // A replaced primary resyncs, and restarts before the nodes have recorded that. Its keys are compared with those at the failover.
    ("restart-just-after-the-resync", 7_014, "is held"),
];

/// The same for the simulator of merges.
const FAILING_MERGE_SEEDS: [(&str, u64, &str); 4] = [
    // A split is cancelled and applied again while its new instances are still leaving. They leave, and the split waits for them.
    ("split-applied-again-too-soon", 378, "is not an instance of shard-1"),
    // A quarantined replica of the source stays a replica of nobody, so the next split refuses to use it.
    ("merge-with-a-quarantined-replica", 731, "the pool is not Apart"),
    ("merge-with-a-quarantined-replica", 833, "the pool is not Apart"),
    // Faults break two full resyncs of a split, which then waits for a command that the simulated operator never gives.
    ("split-with-two-failed-resyncs", 1_174, "failed 2 full resyncs"),
];

/// The same for the simulator of joined pools.
const FAILING_JOINED_SEEDS: [(&str, u64, &str); 2] = [
    // A region goes back to an older snapshot twice before a relay has run, and gets an increment back that it still has.
    ("two-older-snapshots-in-a-row", 4_202_367_508_000_038_284, "a write was applied twice"),
    // In a partition, the follower replaces a hash with `SET XX`, while the decider's hash expires with its last field.
    ("set-xx-on-an-expiring-hash", 4_202_367_508_000_086_782, "the sides differ"),
];

/// The same for the simulator of whole nodes.
const FAILING_FULL_SEEDS: [(&str, u64, &str); 1] = [
    // Automatic failover is off for good, and a primary restarts during an operator's failover. Nothing is repaired while it is off, so
    // that instance stays a master whose writes are blocked.
    ("restart-while-failover-is-off", 40, "the writes of A2 are held back"),
];

pub(super) fn failing_seeds(simulator: &Simulator) -> &'static [(&'static str, u64, &'static str)] {
    match simulator.name {
        "groups" => &FAILING_SEEDS,
        "workloads" => &FAILING_WORKLOAD_SEEDS,
        "confirmed_writes" => &FAILING_CONFIRMED_WRITES_SEEDS,
        "merges" => &FAILING_MERGE_SEEDS,
        "joined" => &FAILING_JOINED_SEEDS,
        "full" => &FAILING_FULL_SEEDS,
        _ => &[],
    }
}

pub(crate) fn all() -> Vec<Trial> {
    // Simulated time does not care how slowly it passes, but the real processes of other tests do.
    _ = rustix::process::nice(19);
    let mut trials = Vec::new();
    for simulator in SIMULATORS {
        let name = |test: &str| format!("sim::{}::{test}", simulator.name);
        trials.extend([
            test_in_thread(name("sweep"), || sweep(simulator)),
            test_in_thread(name("is_deterministic"), || Ok(simulator.run_and_replay(1).result?)),
            test_in_thread(name("the_manual_states_its_seeds"), || check_manual(simulator)),
        ]);
        let mut cases = BTreeSet::new();
        for &(case, seed, failure) in failing_seeds(simulator) {
            let test = name(&format!("expected_failure_seed_{seed}"));
            let trial = test_in_thread(test, move || check_failing_seed(simulator, case, seed, failure));
            // Only `--all` runs further seeds of a case, and whole nodes, which wait over a minute for a group that never recovers.
            let is_repeat = !cases.insert(case);
            trials.push(trial.with_ignored_flag(is_repeat || simulator.name == "full"));
        }
        for history in simulator.histories {
            let kind = history.fails_with.map_or("history", |_| "expected_failure");
            let test = format!("{kind}_{}", history.name.replace('-', "_"));
            trials.push(test_in_thread(name(&test), || check_history(history)));
        }
    }
    trials.extend(self_test::TESTS.iter().map(|test| trial("runner", *test)));
    trials.extend(crate::full::model_tests().map(|test| trial("full::model", test)));
    trials
}

fn test_in_thread(name: String, test: impl FnOnce() -> Result<(), Failed> + Send + 'static) -> Trial {
    Trial::test(name, || {
        let result = simulation_thread().spawn(test)?.join();
        result.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}

fn trial(module: &str, (sentence, test): (&str, fn())) -> Trial {
    let name = sentence.to_lowercase().replace(',', "").replace(' ', "_");
    test_in_thread(format!("sim::{module}::{name}"), move || {
        test();
        Ok(())
    })
}

fn sweep(simulator: &Simulator) -> Result<(), Failed> {
    let sweep = Sweep::fixed(simulator);
    let report = sweep.run();
    sweep.print_summary(&report);
    Ok(sweep.judge(&report)?)
}

fn check_failing_seed(simulator: &Simulator, case: &str, seed: u64, failure: &str) -> Result<(), Failed> {
    if !read_page("known-limits.md")?.contains(&format!("`{case}`")) {
        return Err(format!("docs/internals/known-limits.md does not name {case}").into());
    }
    match (simulator.run)(seed, Story::default()).result {
        Err(why) if why.contains(failure) => Ok(()),
        other => Err(format!("seed {seed} no longer fails with \"{failure}\": {other:?}").into()),
    }
}

fn read_page(name: &str) -> std::io::Result<String> {
    std::fs::read_to_string(format!("{}/../../docs/internals/{name}", env!("CARGO_MANIFEST_DIR")))
}

fn check_history(history: &History) -> Result<(), Failed> {
    if let Some((_, why)) = history.surprise() {
        return Err(format!("scripts/sim --history {}: {why}", history.name).into());
    }
    let is_listed = read_page("known-limits.md")?.contains(&format!("`{}`", history.name));
    if is_listed != history.fails_with.is_some() {
        return Err("docs/internals/known-limits.md must name the expected failures, and no other history".into());
    }
    Ok(())
}

fn check_manual(simulator: &Simulator) -> Result<(), Failed> {
    let manual = read_page("testing.md")?;
    let (name, command) = (simulator.name, simulator.command);
    let (fixed, long) = (simulator.fixed_seeds().count(), simulator.long_sweep);
    let row = format!("| `{name}` | `{command}` | {fixed} | {long} |");
    if manual.replace(',', "").contains(&row) {
        return Ok(());
    }
    Err(format!("docs/internals/testing.md lacks the row {row}").into())
}
