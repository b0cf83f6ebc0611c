//! Limits on wall time. They are benchmarks: beside other tests they would measure the load of the machine.

use std::time::Duration;

/// `scripts/bench --time-limits` selects tests by this suffix.
const SUFFIX: &str = "_timed";

/// Prints a measured time. Enforces its limit only under `scripts/bench --time-limits`, where one test runs at a time.
#[track_caller]
pub fn bench_limit(what: &str, took: Duration, limit: Duration) {
    if let Ok(test) = std::env::var("NEXTEST_TEST_NAME") {
        assert!(test.ends_with(SUFFIX), "a test with a time limit must be named *{SUFFIX}");
    }
    println!("{what}: {took:.1?} (limit {limit:.1?})");
    if std::env::var_os("CFGSERVER_TEST_TIME_LIMITS").is_some() {
        assert!(took < limit, "{what} took {took:?}, the limit is {limit:?}");
    }
}
