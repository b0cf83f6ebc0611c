//! Options and help of `cfgserver fake-fleet`.

use std::net::SocketAddr;
use std::path::PathBuf;

use cfgserver_fake_fleet::{FakeFleetConfig, FakeFleetLayout};
use cfgserver_io::telemetry::LogLevel;
use cfgserver_io::tls::{CertificateFiles, Tls, TlsFiles};
use clap::Args;

use crate::run::run_fleet;
use crate::{Invocation, UsageError};

pub(super) const HELP: &str = "\
Instance m of group g listens on 127.<NETWORK + m>.<g / 250>.<g % 250 + 1>:PORT. Instance 0 starts as the primary.

    cfgserver fake-fleet --groups 1000 --control 127.0.0.1:7999 &
    cfgserver fake-fleet --groups 1000 --list 2 | redis-cli -p 26379
    redis-cli -p 7999 FLEET KILL primaries 0-99
    redis-cli -p 7999 FLEET STATUS
    redis-cli -p 7999 FLEET HELP

Each instance needs one file descriptor, and one more for each connection. If the per-process limit is too low, start
several fleets with different values of --first-group.";

#[derive(Debug, Args)]
pub(super) struct FakeFleetArgs {
    #[command(flatten)]
    layout: FakeFleetLayout,
    /// Loopback address on which to accept FLEET KILL, HANG, REVIVE, STATUS and STATS
    #[arg(long, value_name = "IP:PORT")]
    control: Option<SocketAddr>,
    /// Print a SENTINEL MONITOR command with this quorum for each group, and exit; with --shards, a fleet file
    #[arg(long, value_name = "QUORUM")]
    list: Option<u32>,
    /// TLS certificate for the instances, which then accept only TLS connections
    #[arg(long, value_name = "FILE", requires = "tls_key_file")]
    tls_cert_file: Option<PathBuf>,
    /// Private key for --tls-cert-file
    #[arg(long, value_name = "FILE", requires = "tls_cert_file")]
    tls_key_file: Option<PathBuf>,
    /// Log level
    #[arg(long, value_name = "LEVEL", default_value = "info")]
    log_level: LogLevel,
}

pub(super) fn read(line: FakeFleetArgs) -> Result<Invocation, UsageError> {
    let layout = line.layout;
    layout.check().map_err(UsageError::misused)?;
    if let Some(quorum) = line.list {
        return Ok(Invocation::Print(layout.monitor_lines(quorum)));
    }
    let control = line.control;
    if let Some(address) = control.filter(|address| !address.ip().is_loopback()) {
        // The control port has no authentication, so other hosts must not be able to reach it.
        return Err(UsageError::misused(format!("--control {address} is not a loopback address")));
    }
    let own = line.tls_cert_file.zip(line.tls_key_file);
    let tls = Tls::load(TlsFiles {
        server: own.map(|(certificate, key)| CertificateFiles { certificate, key }),
        ..TlsFiles::default()
    })?;
    let config = FakeFleetConfig { layout, control, tls };
    Ok(Invocation::tool(move || Ok(run_fleet(&config, line.log_level))))
}
