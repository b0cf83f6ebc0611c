//! The cfgserver binary.

use std::process::ExitCode;

use cfgserver_io::journal;

fn main() -> ExitCode {
    // A supervisor can restart a dead process, but would not notice a dead Raft core in a living one.
    let report = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        if journal::is_standard_error() {
            journal::report_fatal(&format!("cfgserver {panic}"));
        }
        report(panic);
        std::process::abort();
    }));
    cfgserver_cli::run(std::env::args_os(), std::env::vars_os())
}
