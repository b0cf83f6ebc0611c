//! The log options of the processes that have no configuration file.

use cfgserver_io::telemetry::{LogFormat, LogLevel};

#[derive(Debug, clap::Args)]
#[group(skip)]
pub(crate) struct LogArgs {
    /// Log level
    #[arg(long, value_name = "LEVEL", default_value = "info")]
    pub(crate) log_level: LogLevel,
    /// Log format
    #[arg(long, value_name = "FORMAT", default_value = "text")]
    pub(crate) log_format: LogFormat,
}
