//! Runs the invocation that the command line describes.

use std::ffi::OsString;
use std::io;
use std::process::ExitCode;
use std::time::Duration;

use cfgserver_io::clock::Clock;
use cfgserver_io::telemetry::{self, LogFormat, LogLevel};
use cfgserver_io::{complain, journal, output};
use cfgserver_keeper::{Keeper, KeeperConfig};
use cfgserver_node::open_files;
use tokio::runtime;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tracing::info;

use super::{agent, serve};
use crate::to_toml::to_toml;
use crate::{EXIT_CANNOT_START, EXIT_FATAL, EXIT_OK, Invocation};

/// File descriptors for each instance of a simulated fleet: its listener, and two connections from each of three Sentinels.
const DESCRIPTORS_PER_INSTANCE: usize = 7;

const FLEET_STOP_TIMEOUT: Duration = Duration::from_secs(5);
/// File descriptors for a keeper: enough for two connections per group in a large fleet.
const KEEPER_DESCRIPTORS: usize = 16_000;

/// Runs the program. The first element of `argv` is the program name.
pub fn run(
    argv: impl IntoIterator<Item = OsString>,
    environment: impl IntoIterator<Item = (OsString, OsString)>,
) -> ExitCode {
    let code = match crate::read(argv, environment) {
        Ok(Invocation::Print(text)) => print(&text),
        Ok(Invocation::Check(config)) => {
            print_warnings(config.warnings());
            print(&to_toml(&config))
        }
        Ok(Invocation::Serve(config)) => serve::serve(*config),
        Ok(Invocation::Agent(verb, config)) => agent::run(verb.as_ref(), &config),
        Ok(Invocation::Tool(tool)) => (tool.0)().unwrap_or_else(|fault| cannot_start(&fault)),
        Err(refusal) => {
            journal::report_fatal(&refusal.to_string());
            refusal.code
        }
    };
    ExitCode::from(checked_output(code))
}

/// Returns `code`, or a failure code if writing to stdout failed.
fn checked_output(code: u8) -> u8 {
    match output::write_error() {
        None => code,
        Some(error) => {
            complain!("cfgserver: standard output is incomplete: {error}");
            EXIT_CANNOT_START
        }
    }
}

/// Runs a simulated fleet until the process is signalled, and returns the exit code. Uses a single
/// thread, so that it takes at most one core away from the system under test.
pub(super) fn run_fleet(config: &cfgserver_fake_fleet::FakeFleetConfig, level: LogLevel) -> u8 {
    let mut runtime = runtime::Builder::new_current_thread();
    run_on(&mut runtime, level, LogFormat::Text, async {
        let mut signals = StopSignals::new()?;
        let layout = &config.layout;
        open_files::raise_open_files(layout.instances() * DESCRIPTORS_PER_INSTANCE);
        let fleet = cfgserver_fake_fleet::start(config, Clock::start())?;
        info!(
            target: "cfgserver::app", groups = layout.groups, instances = layout.instances(),
            first = %layout.address(layout.first_group, 0), "fleet started"
        );
        signals.received().await;
        fleet.shut_down(FLEET_STOP_TIMEOUT).await;
        Ok(EXIT_OK)
    })
}

/// Runs a keeper until the process is signalled; returns the exit code.
pub(super) fn run_keeper(config: &KeeperConfig, level: LogLevel, format: LogFormat) -> u8 {
    let mut runtime = runtime::Builder::new_multi_thread();
    runtime.worker_threads(2).thread_name("cfgserver-keeper");
    run_service(&mut runtime, level, format, async {
        let mut signals = StopSignals::new()?;
        open_files::raise_open_files(KEEPER_DESCRIPTORS);
        let keeper = tokio::select! {
            biased;
            _ = signals.received() => return Ok(EXIT_OK),
            keeper = Keeper::start(config.clone(), Clock::start()) => keeper?,
        };
        info!(
            target: "cfgserver::app", listen = %config.listen, dir = %config.dir.display(), version = env!("CARGO_PKG_VERSION"),
            "keeper started"
        );
        let signal = signals.received().await;
        info!(target: "cfgserver::app", signal, "stopping");
        keeper.stop().await;
        Ok(EXIT_OK)
    })
}

/// Listeners for SIGTERM and SIGINT, which stop the program.
pub(super) struct StopSignals {
    terminate: Signal,
    interrupt: Signal,
}

impl StopSignals {
    /// Installs the signal handlers. From then on, the signals no longer terminate the process by
    /// default.
    pub(super) fn new() -> io::Result<Self> {
        Ok(Self { terminate: signal(SignalKind::terminate())?, interrupt: signal(SignalKind::interrupt())? })
    }

    /// Waits for a signal and returns its name. Cancel-safe.
    pub(super) async fn received(&mut self) -> &'static str {
        tokio::select! {
            biased;
            _ = self.terminate.recv() => "SIGTERM",
            _ = self.interrupt.recv() => "SIGINT",
        }
    }
}

pub(super) fn print_warnings(warnings: impl IntoIterator<Item = String>) {
    for warning in warnings {
        complain!("cfgserver: warning: {warning}");
    }
}

pub(super) fn print(text: &str) -> u8 {
    output::print(text);
    EXIT_OK
}

/// Prints the error to stderr and returns `EXIT_CANNOT_START`.
pub(super) fn cannot_start(fault: &anyhow::Error) -> u8 {
    journal::report_fatal(&format!("cfgserver: {fault:#}"));
    EXIT_CANNOT_START
}

/// Runs a node, an agent, a keeper or `cfgserver run`. After an error that can heal by itself, the exit code asks for a restart.
pub(super) fn run_service(
    runtime: &mut runtime::Builder,
    level: LogLevel,
    format: LogFormat,
    service: impl Future<Output = anyhow::Result<u8>>,
) -> u8 {
    // Boxed, because each wrapper of this large future would copy it on the stack.
    let service = Box::pin(service);
    run_on(runtime, level, format, async {
        match service.await {
            Err(fault) if is_transient(&fault) => {
                journal::report_fatal(&format!("cfgserver: {fault:#}"));
                Ok(EXIT_FATAL)
            }
            ended => ended,
        }
    })
}

/// Whether an error can heal by itself: the disk is full, or this host does not have its address yet.
fn is_transient(fault: &anyhow::Error) -> bool {
    use io::ErrorKind::{AddrNotAvailable, QuotaExceeded, StorageFull};
    let mut causes = fault.chain().filter_map(|cause| cause.downcast_ref::<io::Error>());
    causes.any(|error| matches!(error.kind(), StorageFull | QuotaExceeded | AddrNotAvailable))
}

/// Initialises logging, builds the runtime and runs `program` on it. Returns the exit code.
fn run_on(
    runtime: &mut runtime::Builder,
    level: LogLevel,
    format: LogFormat,
    program: impl Future<Output = anyhow::Result<u8>>,
) -> u8 {
    let ended = telemetry::start(level.as_str(), format).map_err(anyhow::Error::from).and_then(|()| {
        let runtime = runtime.enable_all().build()?;
        let code = runtime.block_on(program);
        // Do not wait for blocking tasks, which could delay the exit indefinitely.
        runtime.shutdown_background();
        code
    });
    ended.unwrap_or_else(|fault| cannot_start(&fault))
}
