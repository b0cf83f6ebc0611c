//! Settings as changes: a configuration is the defaults with settings put on them, one after another.

use std::collections::BTreeMap;

use super::{
    ACCEPT_LOSS_AFTER, AUTH_PASS, AUTH_USER, CLIENT_RECONFIG_SCRIPT, DOWN_AFTER, FAILOVER, FAILOVER_REGION,
    FAILOVER_TIMEOUT, IDENTITY, Kind, MASK, MODE, NOTIFICATION_SCRIPT, OTHER_AUTH_PASS, PARALLEL_SYNCS, QUORUM,
    REBOOT_DOWN_AFTER, REFUSED_AFTER, RENAME_COMMAND, REPLICAS_LISTED, Row, Shown, TLS, TLS_NAME, find,
};
use crate::{GroupConfig, Setting, Timestamp};

/// The value that takes an own value back.
pub const INHERIT: &str = "inherit";

/// Commands of one group that have another name. Redis has some 240, of which a handful is ever sent.
const RENAMED_MAX: usize = 256;

/// Makes the table out of lines `ROW: Change(field)`, and one in brackets for renamed commands, which are a change each.
/// A field, or a [`Setting`], without a line does not compile.
macro_rules! table {
    (
        $($row:ident: $change:ident($field:ident),)*
        [$renames:ident],
        $($later_row:ident: $later_change:ident($later_field:ident),)*
    ) => {
        /// All settings, in the order of CFG GROUPS.
        pub static TABLE: &[&Row] = &[$(&$row,)* &$renames, $(&$later_row,)*];

        pub fn all(config: &GroupConfig) -> Vec<Setting> {
            let GroupConfig { $($field,)* renamed, $($later_field,)* } = config;
            let others = [
                $(Setting::$change(Clone::clone($field)),)*
                $(Setting::$later_change(Clone::clone($later_field)),)*
            ];
            let renamed = renamed.iter().map(|(command, to)| Setting::RenameCommand {
                command: command.clone(),
                to: to.clone(),
            });
            others.into_iter().chain(renamed).collect()
        }

        pub fn row(setting: &Setting) -> &'static Row {
            match setting {
                $(Setting::$change(_) => &$row,)*
                $(Setting::$later_change(_) => &$later_row,)*
                Setting::RenameCommand { .. } => &$renames,
                // It is only made of names that are in the table.
                Setting::Inherit(name) => find(name.as_bytes()).unwrap_or(&QUORUM),
            }
        }

        /// Puts a value in its place. Renames and inherited values have none.
        fn replace(config: &mut GroupConfig, setting: &Setting) {
            match setting {
                $(Setting::$change(value) => config.$field.clone_from(value),)*
                $(Setting::$later_change(value) => config.$later_field.clone_from(value),)*
                Setting::RenameCommand { .. } | Setting::Inherit(_) => {}
            }
        }
    };
}

// New ones go to the end, where clients that read by position do not miss them.
table! {
    QUORUM: Quorum(quorum),
    DOWN_AFTER: DownAfterMs(down_after_ms),
    FAILOVER_TIMEOUT: FailoverTimeoutMs(failover_timeout_ms),
    PARALLEL_SYNCS: ParallelSyncs(parallel_syncs),
    REBOOT_DOWN_AFTER: RebootDownAfterMs(reboot_down_after_ms),
    REFUSED_AFTER: RefusedAfterMs(refused_after_ms),
    MODE: Mode(mode),
    IDENTITY: Identity(identity),
    AUTH_USER: AuthUser(auth_user),
    AUTH_PASS: AuthPass(auth_pass),
    NOTIFICATION_SCRIPT: NotificationScript(notification_script),
    CLIENT_RECONFIG_SCRIPT: ClientReconfigScript(client_reconfig_script),
    [RENAME_COMMAND],
    FAILOVER: Automatic(automatic),
    TLS: Tls(tls),
    TLS_NAME: TlsName(tls_name),
    OTHER_AUTH_PASS: OtherAuthPass(other_auth_pass),
    FAILOVER_REGION: FailoverRegion(failover_region),
    REPLICAS_LISTED: ReplicasListed(replicas_listed),
    ACCEPT_LOSS_AFTER: AcceptLossAfterMs(accept_loss_after_ms),
}

/// The settings that make this configuration out of the defaults.
pub fn changes(config: &GroupConfig) -> Vec<Setting> {
    let defaults = all(&GroupConfig::default());
    let own = all(config).into_iter();
    own.filter(|setting| !defaults.contains(setting)).collect()
}

/// The configuration with values that are accepted today. Earlier versions took fewer milliseconds, which count as much as the
/// least that is accepted: so a file with this value changes nothing.
pub fn accepted(config: &GroupConfig) -> GroupConfig {
    let mut config = config.clone();
    for row in TABLE {
        if let (Kind::Ms { least, set }, Shown::Number(ms)) = (&row.kind, (row.value)(&config, Timestamp(0)))
            && ms < *least
        {
            put(&mut config, &set(*least));
        }
    }
    config
}

pub fn level(setting: &Setting) -> u32 {
    match setting {
        // Older nodes know neither the word nor the settings that are newer than they are.
        Setting::Inherit(_) => row(setting).level.max(3),
        own => row(own).level,
    }
}

/// The rows of which two configurations have different values.
pub fn differing(before: &GroupConfig, after: &GroupConfig) -> Vec<&'static Row> {
    if before == after {
        return Vec::new();
    }
    let (before, after) = (all(before), all(after));
    let lacks = |one: &[Setting], other: &[Setting], wanted: &Row| {
        let mut own = one.iter().filter(|setting| std::ptr::eq(row(setting), wanted));
        own.any(|setting| !other.contains(setting))
    };
    let differs = |row: &&'static Row| lacks(&before, &after, row) || lacks(&after, &before, row);
    TABLE.iter().copied().filter(differs).collect()
}

/// Puts a setting in its place. Gives its value as subscribers see it; `None`: no group can have this value.
pub fn put(config: &mut GroupConfig, setting: &Setting) -> Option<String> {
    match setting {
        Setting::Quorum(0) | Setting::DownAfterMs(0) | Setting::FailoverTimeoutMs(0) | Setting::ParallelSyncs(0) => {
            None
        }
        Setting::RenameCommand { command, to } => {
            rename(&mut config.renamed, command, to)?;
            Some(format!("{command} {to}"))
        }
        // The value comes from elsewhere.
        Setting::Inherit(name) => find(name.as_bytes()).map(|_| INHERIT.to_owned()),
        own => {
            replace(config, own);
            let row = row(own);
            Some(match row.is_secret {
                true => MASK.to_owned(),
                false => (row.value)(config, Timestamp(0)).to_string(),
            })
        }
    }
}

/// The same name twice restores the usual name.
fn rename(renamed: &mut BTreeMap<String, String>, command: &str, to: &str) -> Option<()> {
    if command.is_empty() || to.is_empty() {
        return None;
    }
    let usual = command.to_ascii_lowercase();
    if command.eq_ignore_ascii_case(to) {
        renamed.remove(&usual);
    } else {
        renamed.insert(usual, to.to_owned());
    }
    (renamed.len() <= RENAMED_MAX).then_some(())
}
