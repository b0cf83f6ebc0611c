//! The releases of Redis and Valkey that a run has.

use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;
use std::process::{Command, Stdio};

/// What the runner outside of the enclosure tells the one inside: where the servers are.
pub(crate) const VARIABLE: &str = "HOSTS_REDIS_SERVERS";

/// A release of Redis or Valkey.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Release {
    Redis6,
    Redis7,
    Redis8,
    Valkey8,
    Valkey9,
}

const ALL: [Release; 5] = [Release::Redis6, Release::Redis7, Release::Redis8, Release::Valkey8, Release::Valkey9];

impl Release {
    /// The word that `scripts/lib/redis-server` knows it by; `None` for the one that Debian has.
    fn word(self) -> Option<&'static str> {
        match self {
            Self::Redis6 => Some("6.2"),
            Self::Redis7 => None,
            Self::Redis8 => Some("8"),
            Self::Valkey8 => Some("valkey-8"),
            Self::Valkey9 => Some("valkey-9"),
        }
    }

    /// Whether it can have a wall clock of its own: libfaketime and the allocator of Debian's build wait for each other at the start.
    pub(crate) fn takes_clock(self) -> bool {
        self != Self::Redis7
    }

    /// What an operator upgrades it to.
    pub(crate) fn next(self) -> Option<Self> {
        match self {
            Self::Redis6 => Some(Self::Redis7),
            Self::Redis7 => Some(Self::Redis8),
            Self::Valkey8 => Some(Self::Valkey9),
            Self::Redis8 | Self::Valkey9 => None,
        }
    }
}

impl fmt::Display for Release {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Redis6 => "Redis 6.2",
            Self::Redis7 => "Redis 7.0",
            Self::Redis8 => "Redis 8",
            Self::Valkey8 => "Valkey 8",
            Self::Valkey9 => "Valkey 9",
        })
    }
}

/// Where the programs are.
#[derive(Clone, Debug)]
pub(crate) struct Programs(BTreeMap<Release, PathBuf>);

impl Programs {
    /// Has the script fetch what this machine lacks; returns the value of [`VARIABLE`].
    pub(crate) fn provide() -> Result<String, String> {
        let script = concat!(env!("CARGO_MANIFEST_DIR"), "/scripts/lib/redis-server");
        let mut paths = Vec::new();
        for word in ALL.into_iter().filter_map(Release::word) {
            let mut command = Command::new(script);
            let output = command.arg(word).stderr(Stdio::inherit()).output();
            let output = output.map_err(|error| format!("{script}: {error}"))?;
            if !output.status.success() {
                return Err(format!("{script} {word} failed"));
            }
            paths.push(String::from_utf8_lossy(&output.stdout).trim().to_owned());
        }
        Ok(paths.join(":"))
    }

    /// Reads [`VARIABLE`].
    pub(crate) fn given() -> Self {
        let value = std::env::var(VARIABLE).unwrap_or_default();
        let mut paths = value.split(':').map(PathBuf::from);
        let path = |release: Release| match release.word() {
            Some(_) => paths.next().unwrap_or_default(),
            None => PathBuf::from("redis-server"),
        };
        let programs: Vec<PathBuf> = ALL.into_iter().map(path).collect();
        Self(ALL.into_iter().zip(programs).collect())
    }

    pub(crate) fn of(&self, release: Release) -> &PathBuf {
        &self.0[&release]
    }
}
