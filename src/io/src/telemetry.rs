//! Logging to standard error: one line per event, as text or JSON.

use std::io::{self, IsTerminal};
use std::sync::OnceLock;

use cfgserver_model::macros::named_enum;
use cfgserver_model::runtime_settings::SentinelLogLevel;
use tracing_subscriber::EnvFilter;

use crate::journal;

named_enum! {
    #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize, clap::ValueEnum)]
    #[serde(rename_all = "lowercase")]
    pub enum LogLevel {
        Error = "error",
        /// Errors and warnings.
        Warn = "warn",
        /// Adds important events.
        #[default]
        Info = "info",
        /// Adds the reasons for decisions.
        Debug = "debug",
        /// Adds every step.
        Trace = "trace",
    }

    pub fn as_str;
}

impl LogLevel {
    /// Returns the closest Sentinel log level.
    pub fn to_sentinel_level(self) -> SentinelLogLevel {
        match self {
            Self::Error | Self::Warn => SentinelLogLevel::Warning,
            Self::Info => SentinelLogLevel::Notice,
            Self::Debug | Self::Trace => SentinelLogLevel::Debug,
        }
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize, clap::ValueEnum)]
#[serde(rename_all = "lowercase")]
pub enum LogFormat {
    #[default]
    Text,
    /// One JSON object per line.
    Json,
}

/// Why logging could not be set up.
#[derive(Debug, thiserror::Error)]
pub enum LogError {
    /// The level is neither a level nor a filter.
    #[error(
        "log level '{0}' is neither one of error, warn, info, debug, trace nor a filter such as info,openraft=debug"
    )]
    Level(String),
    /// Logging was already initialized.
    #[error("logging is already set up")]
    Twice,
}

/// Replaces the filter; set when logging is set up.
static FILTER: OnceLock<Box<dyn Fn(EnvFilter) + Send + Sync>> = OnceLock::new();

/// Builds the filter string for a plain level or an explicit filter. A plain level applies only to
/// cfgserver; libraries log at `warn` and above.
fn filter(level: &str) -> String {
    let plain = ["error", "warn", "info", "debug", "trace"].contains(&level);
    if plain { format!("warn,openraft=error,cfgserver={level}") } else { level.to_owned() }
}

/// Initializes logging. `level` is a plain level or a `tracing` filter.
pub fn start(level: &str, format: LogFormat) -> Result<(), LogError> {
    let filter = EnvFilter::try_new(filter(level)).map_err(|_| LogError::Level(level.to_owned()))?;
    let lines = tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_writer(journal::StandardError)
        .with_ansi(io::stderr().is_terminal());
    // Reload errors are ignored: a reload fails only once the subscriber is gone and nothing is logged anyway.
    let started = match format {
        // The journal adds its own timestamp.
        LogFormat::Text if journal::is_standard_error() => {
            let lines = lines.without_time().with_filter_reloading();
            let handle = lines.reload_handle();
            _ = FILTER.set(Box::new(move |filter| _ = handle.reload(filter)));
            lines.try_init()
        }
        LogFormat::Text => {
            let lines = lines.with_filter_reloading();
            let handle = lines.reload_handle();
            _ = FILTER.set(Box::new(move |filter| _ = handle.reload(filter)));
            lines.try_init()
        }
        LogFormat::Json => {
            let lines = lines.json().flatten_event(true).with_filter_reloading();
            let handle = lines.reload_handle();
            _ = FILTER.set(Box::new(move |filter| _ = handle.reload(filter)));
            lines.try_init()
        }
    };
    started.map_err(|_| LogError::Twice)
}

/// Changes the log level. Does nothing if logging was not set up.
pub fn set_level(word: SentinelLogLevel) {
    let level = match word {
        SentinelLogLevel::Debug => "debug",
        SentinelLogLevel::Verbose | SentinelLogLevel::Notice => "info",
        SentinelLogLevel::Warning => "warn",
        SentinelLogLevel::Nothing => "off",
    };
    if let (Some(set), Ok(filter)) = (FILTER.get(), EnvFilter::try_new(filter(level))) {
        set(filter);
    }
}
