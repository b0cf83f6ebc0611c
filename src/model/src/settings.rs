//! The table of group settings, one row per setting. All code that parses, displays, imports or
//! exports settings is driven by it.
//!
//! ```text
//! SENTINEL SET, CFG MONITOR --- kind --> Setting --- apply --> GroupConfig --- value --> MASTER, CFG GROUPS
//! sentinel.conf, a live Sentinel <--- in_sentinel ---> import, export
//! ```
//!
//! A group's configuration is the defaults with a sequence of [`Setting`]s applied. Inherited
//! settings are applied before the group's own, and the last one for each row wins.
//!
//! The behaviour that each setting controls is implemented elsewhere.

mod change;
mod inherit;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::LazyLock;

use bytes::BytesMut;
pub use change::{INHERIT, TABLE, accepted, all, changes, differing, level, put, row};
pub use inherit::{inherit, inherited, is_of, of_row};

use crate::resp::Value;
use crate::{Automatic, FailoverRegion, GroupConfig, Identity, Mode, Password, ReplicasListed, Setting, Timestamp};

const NO_NOTIFICATION_SCRIPT: &str = "ERR Notification script seems non existing or non executable";
const NO_RECONFIG_SCRIPT: &str = "ERR Client reconfiguration script seems non existing or non executable";

/// The text displayed in place of a secret.
pub const MASK: &str = "******";

/// The value that disables a timeout.
pub const NEVER: &str = "never";

/// One row of the settings table: a group setting's names, value type and presentation.
pub struct Row {
    /// The setting's name in requests, replies and events.
    pub name: &'static str,
    /// Other names by which it can be set.
    pub aliases: &'static [&'static str],
    /// The feature level that the cluster must have, because older nodes cannot read the setting.
    /// See `cfgserver_state::LEVEL`.
    pub level: u32,
    pub kind: Kind,
    /// Reads the setting's value from a configuration, as of the given time.
    pub value: fn(&GroupConfig, Timestamp) -> Shown<'_>,
    /// Whether the value must never be displayed.
    pub is_secret: bool,
    /// How SENTINEL MASTER shows it.
    pub in_master: InMaster,
    /// How Redis Sentinel represents the setting.
    pub in_sentinel: InSentinel,
}

/// The values that a setting accepts, with the constructor of the corresponding change.
pub enum Kind {
    /// Milliseconds, at least `least`.
    Ms { least: u64, set: fn(u64) -> Setting },
    /// Milliseconds, or [`NEVER`].
    MsOrNever(fn(Option<u64>) -> Setting),
    /// A count, at least 1.
    Count(fn(u32) -> Setting),
    /// A text; empty for none.
    Text(fn(String) -> Setting),
    /// One of these words.
    Choice(&'static [(&'static str, Setting)]),
    /// The path of a program that the nodes run; empty for none.
    Program {
        set: fn(String) -> Setting,
        /// The error when a node has no such program.
        missing: &'static str,
    },
    /// A command and its new name on the instances.
    Renamed,
    /// `on`, `off`, or `until` and a time.
    Automatic,
}

/// Where a setting appears in the reply to `SENTINEL MASTER`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InMaster {
    /// Not shown.
    Hidden,
    /// At the position where clients expect it, which `sentinel::instance` defines.
    Placed,
    /// After all other fields, under this name.
    Last(&'static str),
}

/// How Redis Sentinel represents a setting, for import and export.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InSentinel {
    /// Sentinel has no such setting.
    Unknown,
    /// Part of the `monitor` line in `sentinel.conf`.
    Monitor,
    /// A number, in `sentinel.conf` and in `SENTINEL MASTER`.
    Number,
    /// A string, in `sentinel.conf` and in `SENTINEL MASTER`.
    Text,
    /// A string, in `sentinel.conf` only.
    HiddenText,
    /// One line per renamed command, in `sentinel.conf` only.
    Renamed,
}

/// A setting's value in displayable form, with secrets masked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Shown<'a> {
    Number(u64),
    /// A text; empty for none.
    Text(&'a str),
    /// `command=name`, joined by commas.
    Renamed(&'a BTreeMap<String, String>),
    /// Displayed as `SENTINEL SET` accepts it.
    Automatic(Automatic),
}

/// Default field values for rows. Every row overrides the name, kind and value.
const ROW: Row = Row {
    name: "",
    aliases: &[],
    level: 1,
    kind: Kind::Renamed,
    value: |config, _| Shown::Renamed(&config.renamed),
    is_secret: false,
    in_master: InMaster::Placed,
    in_sentinel: InSentinel::Unknown,
};

pub static QUORUM: Row = Row {
    name: "quorum",
    kind: Kind::Count(Setting::Quorum),
    value: |config, _| Shown::Number(config.quorum.into()),
    in_sentinel: InSentinel::Monitor,
    ..ROW
};

/// `down-after-milliseconds`
pub static DOWN_AFTER: Row = Row {
    name: "down-after-milliseconds",
    kind: Kind::Ms {
        least: GroupConfig::DOWN_AFTER_MS_MIN,
        set: Setting::DownAfterMs,
    },
    value: |config, _| Shown::Number(config.down_after_ms),
    in_sentinel: InSentinel::Number,
    ..ROW
};

pub static FAILOVER_TIMEOUT: Row = Row {
    name: "failover-timeout",
    kind: Kind::Ms {
        least: 1,
        set: Setting::FailoverTimeoutMs,
    },
    value: |config, _| Shown::Number(config.failover_timeout_ms),
    in_sentinel: InSentinel::Number,
    ..ROW
};

pub static PARALLEL_SYNCS: Row = Row {
    name: "parallel-syncs",
    kind: Kind::Count(Setting::ParallelSyncs),
    value: |config, _| Shown::Number(config.parallel_syncs.into()),
    in_sentinel: InSentinel::Number,
    ..ROW
};

pub static REBOOT_DOWN_AFTER: Row = Row {
    name: "master-reboot-down-after-period",
    aliases: &["primary-reboot-down-after-period"],
    kind: Kind::Ms {
        least: 0,
        set: Setting::RebootDownAfterMs,
    },
    value: |config, _| Shown::Number(config.reboot_down_after_ms),
    in_sentinel: InSentinel::Number,
    ..ROW
};

pub static REFUSED_AFTER: Row = Row {
    name: "refused-after-milliseconds",
    kind: Kind::Ms {
        least: 0,
        set: Setting::RefusedAfterMs,
    },
    value: |config, _| Shown::Number(config.refused_after_ms),
    ..ROW
};

pub static MODE: Row = Row {
    name: "mode",
    kind: Kind::Choice(MODES),
    value: |config, _| Shown::Text(mode_name(config.mode)),
    ..ROW
};

pub static IDENTITY: Row = Row {
    name: "identity",
    kind: Kind::Choice(IDENTITIES),
    value: |config, _| Shown::Text(word(IDENTITIES, &Setting::Identity(config.identity))),
    ..ROW
};

pub static AUTH_USER: Row = Row {
    name: "auth-user",
    kind: Kind::Text(Setting::AuthUser),
    value: |config, _| Shown::Text(&config.auth_user),
    in_sentinel: InSentinel::HiddenText,
    ..ROW
};

pub static AUTH_PASS: Row = Row {
    name: "auth-pass",
    kind: Kind::Text(|password| Setting::AuthPass(password.into())),
    value: |config, _| Shown::Text(masked(&config.auth_pass)),
    is_secret: true,
    in_master: InMaster::Hidden,
    in_sentinel: InSentinel::HiddenText,
    ..ROW
};

pub static NOTIFICATION_SCRIPT: Row = Row {
    name: "notification-script",
    kind: Kind::Program {
        set: Setting::NotificationScript,
        missing: NO_NOTIFICATION_SCRIPT,
    },
    value: |config, _| Shown::Text(&config.notification_script),
    in_sentinel: InSentinel::Text,
    ..ROW
};

pub static CLIENT_RECONFIG_SCRIPT: Row = Row {
    name: "client-reconfig-script",
    kind: Kind::Program {
        set: Setting::ClientReconfigScript,
        missing: NO_RECONFIG_SCRIPT,
    },
    value: |config, _| Shown::Text(&config.client_reconfig_script),
    in_sentinel: InSentinel::Text,
    ..ROW
};

pub static RENAME_COMMAND: Row = Row {
    name: "rename-command",
    kind: Kind::Renamed,
    value: |config, _| Shown::Renamed(&config.renamed),
    in_sentinel: InSentinel::Renamed,
    ..ROW
};

pub static FAILOVER: Row = Row {
    name: "failover",
    kind: Kind::Automatic,
    value: |config, now| Shown::Automatic(config.automatic.at(now)),
    in_master: InMaster::Last("automatic-failover"),
    ..ROW
};

pub static TLS: Row = Row {
    name: "tls",
    level: 3,
    kind: Kind::Choice(YES_OR_NO),
    value: |config, _| Shown::Text(word(YES_OR_NO, &Setting::Tls(config.tls))),
    in_master: InMaster::Last("tls"),
    ..ROW
};

pub static TLS_NAME: Row = Row {
    name: "tls-name",
    level: 3,
    kind: Kind::Text(Setting::TlsName),
    value: |config, _| Shown::Text(&config.tls_name),
    in_master: InMaster::Last("tls-name"),
    ..ROW
};

pub static OTHER_AUTH_PASS: Row = Row {
    name: "other-auth-pass",
    level: 3,
    kind: Kind::Text(|password| Setting::OtherAuthPass(password.into())),
    value: |config, _| Shown::Text(masked(&config.other_auth_pass)),
    is_secret: true,
    in_master: InMaster::Hidden,
    ..ROW
};

pub static FAILOVER_REGION: Row = Row {
    name: "failover-region",
    level: 4,
    kind: Kind::Choice(FAILOVER_REGIONS),
    value: |config, _| Shown::Text(word(FAILOVER_REGIONS, &Setting::FailoverRegion(config.failover_region))),
    in_master: InMaster::Hidden,
    ..ROW
};

pub static REPLICAS_LISTED: Row = Row {
    name: "replicas-listed",
    level: 4,
    kind: Kind::Choice(REPLICAS_LISTED_VALUES),
    value: |config, _| {
        Shown::Text(word(
            REPLICAS_LISTED_VALUES,
            &Setting::ReplicasListed(config.replicas_listed),
        ))
    },
    in_master: InMaster::Hidden,
    ..ROW
};

pub static ACCEPT_LOSS_AFTER: Row = Row {
    name: "accept-loss-after-milliseconds",
    level: 6,
    kind: Kind::MsOrNever(Setting::AcceptLossAfterMs),
    value: |config, _| config.accept_loss_after_ms.map_or(Shown::Text(NEVER), Shown::Number),
    in_master: InMaster::Hidden,
    ..ROW
};

const YES_OR_NO: &[(&str, Setting)] = &[("no", Setting::Tls(false)), ("yes", Setting::Tls(true))];

const MODES: &[(&str, Setting)] = &[
    ("manage", Setting::Mode(Mode::Manage)),
    ("observe", Setting::Mode(Mode::Observe)),
];

const IDENTITIES: &[(&str, Setting)] = &[
    ("open", Setting::Identity(Identity::Open)),
    ("strict", Setting::Identity(Identity::Strict)),
];

const FAILOVER_REGIONS: &[(&str, Setting)] = &[
    ("auto", Setting::FailoverRegion(FailoverRegion::Auto)),
    ("same", Setting::FailoverRegion(FailoverRegion::Same)),
    ("any", Setting::FailoverRegion(FailoverRegion::Any)),
];

const REPLICAS_LISTED_VALUES: &[(&str, Setting)] = &[
    ("all", Setting::ReplicasListed(ReplicasListed::All)),
    ("near", Setting::ReplicasListed(ReplicasListed::Near)),
];

fn masked(password: &Password) -> &'static str {
    if password.is_none() { "" } else { MASK }
}

/// `manage` or `observe`.
pub fn mode_name(mode: Mode) -> &'static str {
    word(MODES, &Setting::Mode(mode))
}

/// Returns the keyword for `value`.
fn word(choices: &'static [(&'static str, Setting)], value: &Setting) -> &'static str {
    let chosen = choices.iter().find(|(_, setting)| setting == value);
    chosen.map_or("", |(word, _)| word)
}

/// Looks up a setting by its name or an alias, ignoring case.
pub fn find(name: &[u8]) -> Option<&'static Row> {
    let is_it = |known: &&str| name.eq_ignore_ascii_case(known.as_bytes());
    let mut rows = TABLE.iter().copied();
    rows.find(|row| is_it(&row.name) || row.aliases.iter().any(is_it))
}

impl Row {
    /// Returns the value for a group that never set this setting.
    pub fn default_value(&self) -> Shown<'static> {
        static DEFAULTS: LazyLock<GroupConfig> = LazyLock::new(GroupConfig::default);
        (self.value)(&DEFAULTS, Timestamp(0))
    }
}

impl fmt::Debug for Row {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name)
    }
}

impl fmt::Display for Shown<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Number(number) => write!(f, "{number}"),
            Self::Text(text) => f.write_str(text),
            Self::Renamed(names) => {
                let pairs: Vec<_> = names.iter().map(|(command, to)| format!("{command}={to}")).collect();
                f.write_str(&pairs.join(","))
            }
            Self::Automatic(automatic) => write!(f, "{automatic}"),
        }
    }
}

impl Value for Shown<'_> {
    fn put(&self, out: &mut BytesMut) {
        match self {
            Self::Number(number) => number.put(out),
            Self::Text(text) => text.put(out),
            Self::Renamed(_) | Self::Automatic(_) => self.to_string().put(out),
        }
    }
}

#[cfg(any(test, feature = "test-support"))]
#[allow(clippy::expect_used)]
pub mod sample;
#[cfg(test)]
#[allow(clippy::expect_used)]
mod tests;
