//! The simulators as tests, for cargo-nextest and `cargo test`.

use libtest_mimic::{Failed, Trial};

use super::sweep::Sweep;
use super::{History, Simulator, self_test, simulation_thread};
use crate::SIMULATORS;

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
