//! The simulators as tests, for cargo-nextest and `cargo test`.

use libtest_mimic::{Failed, Trial};

use super::sweep::Sweep;
use super::{Simulator, self_test, simulation_thread};
use crate::{SIMULATORS, expected_failures};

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
    }
    trials.extend(expected_failures::ALL.iter().map(|known| {
        let name = format!(
            "sim::{}::expected_failure_{}_{}",
            known.simulator.name, known.seed, known.variant
        );
        test_in_thread(name, || Ok(known.check()?))
    }));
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

fn check_manual(simulator: &Simulator) -> Result<(), Failed> {
    let manual = std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/internals/testing.md"))?;
    let (name, command) = (simulator.name, simulator.command);
    let (fixed, long) = (simulator.fixed_seeds().count(), simulator.long_sweep);
    let row = format!("| `{name}` | `{command}` | {fixed} | {long} |");
    if manual.replace(',', "").contains(&row) {
        return Ok(());
    }
    Err(format!("docs/internals/testing.md lacks the row {row}").into())
}
