//! Sentinel directives, and parsers for their arguments.

use std::ops::RangeInclusive;

use cfgserver_model::GroupName;
use cfgserver_model::settings::{self, SentinelRepresentation, SettingSpec, SettingValueKind};
use cfgserver_model::text::{NOT_UTF8, is_garbled};

/// The kind of a `sentinel ...` directive.
#[derive(Clone, Copy, Debug)]
pub(super) enum SentinelDirective {
    Monitor,
    /// A directive about a group that a `monitor` line defines.
    OfGroup(GroupDirective),
    MyId,
    CurrentEpoch,
    /// A Sentinel-wide directive with any value, by name.
    Global(&'static str),
    /// A Sentinel-wide yes/no directive: its name, and its default.
    YesNo(&'static str, &'static str),
    /// `state-config-file`: the groups are stored in another file.
    StateConfigFile,
}

/// A Sentinel directive that applies to one group.
#[derive(Clone, Copy, Debug)]
pub(super) enum GroupDirective {
    /// A group setting that cfgserver also has.
    Setting(&'static SettingSpec),
    /// One of Sentinel's epoch counters, which is validated but not imported.
    Epoch(&'static str),
    KnownReplica,
    KnownSentinel,
}

/// Looks up a Sentinel directive by its lower-case name. Returns its kind and the allowed number of
/// arguments.
pub(super) fn directive(name: &[u8]) -> Option<(SentinelDirective, RangeInclusive<usize>)> {
    use GroupDirective::{Epoch, KnownReplica, KnownSentinel, Setting};
    use SentinelDirective::{CurrentEpoch, Global, Monitor, MyId, OfGroup, StateConfigFile, YesNo};
    Some(match name {
        b"monitor" => (Monitor, 4..=4),
        b"config-epoch" => (OfGroup(Epoch("config-epoch")), 2..=2),
        b"leader-epoch" => (OfGroup(Epoch("leader-epoch")), 2..=2),
        b"known-replica" | b"known-slave" => (OfGroup(KnownReplica), 3..=3),
        b"known-sentinel" => (OfGroup(KnownSentinel), 3..=4),
        b"myid" => (MyId, 1..=1),
        b"current-epoch" => (CurrentEpoch, 1..=1),
        b"announce-ip" => (Global("announce-ip"), 1..=1),
        b"announce-port" => (Global("announce-port"), 1..=1),
        b"sentinel-user" => (Global("sentinel-user"), 1..=1),
        b"sentinel-pass" => (Global("sentinel-pass"), 1..=1),
        b"deny-scripts-reconfig" => (YesNo("deny-scripts-reconfig", "yes"), 1..=1),
        b"resolve-hostnames" => (YesNo("resolve-hostnames", "no"), 1..=1),
        b"announce-hostnames" => (YesNo("announce-hostnames", "no"), 1..=1),
        b"state-config-file" => (StateConfigFile, 1..=1),
        _ => {
            let row = settings::find(name)?;
            let words = match row.in_sentinel {
                SentinelRepresentation::Unknown | SentinelRepresentation::Monitor => return None,
                SentinelRepresentation::Number | SentinelRepresentation::Text | SentinelRepresentation::HiddenText => {
                    2..=2
                }
                SentinelRepresentation::Renamed => 3..=3,
            };
            (OfGroup(Setting(row)), words)
        }
    })
}

/// Returns the numeric settings that every Sentinel has, sorted by name.
pub(super) fn numeric_settings() -> Vec<&'static SettingSpec> {
    let rows = settings::TABLE.iter().copied();
    let mut numbers: Vec<_> = rows.filter(|row| row.in_sentinel == SentinelRepresentation::Number).collect();
    numbers.sort_by_key(|row| row.name);
    numbers
}

/// Returns the minimum value that Sentinel accepts for a setting.
pub(super) fn sentinel_minimum(row: &SettingSpec) -> i64 {
    match row.kind {
        SettingValueKind::Ms { least: 1.., .. } => 1,
        _ => 0,
    }
}

/// Parses a group name. Rejects unexpanded template placeholders.
pub(super) fn group_name(word: &[u8]) -> Result<GroupName, String> {
    let name = GroupName::new(word).map_err(|error| error.to_string())?;
    if is_garbled(name.as_str()) {
        return Err(NOT_UTF8.to_owned());
    }
    if has_placeholder(name.as_str()) {
        return Err("the group name is an unexpanded placeholder".to_owned());
    }
    Ok(name)
}

/// Parses a text argument. Rejects an unexpanded template placeholder, which would otherwise be
/// imported as, say, a wrong password.
pub(super) fn text_arg<'a>(word: &'a [u8], directive: &str) -> Result<&'a str, String> {
    let text = std::str::from_utf8(word).map_err(|_| format!("{directive}: not valid UTF-8"))?;
    if is_garbled(text) {
        return Err(format!("{directive}: {NOT_UTF8}"));
    }
    if text.bytes().any(|byte| byte.is_ascii_control()) {
        return Err(format!("{directive}: control characters are not supported"));
    }
    let whole = text.starts_with(['$', '{', '<']) && text.ends_with(['}', '>']);
    match whole && has_placeholder(text) {
        true => Err(format!("{directive}: the value is an unexpanded placeholder")),
        false => Ok(text),
    }
}

/// Whether a text has a template variable: `${NAME}`, `{{ name }}` or `<% name %>`.
fn has_placeholder(text: &str) -> bool {
    [("${", "}"), ("{{", "}}"), ("<%", "%>")].iter().any(|(open, close)| {
        let inside = text.split_once(open).and_then(|(_, rest)| rest.split_once(close));
        inside.is_some_and(|(name, _)| name.contains(|letter: char| letter.is_ascii_alphabetic()))
    })
}

/// Parses an integer argument that must be at least `least`.
pub(super) fn number(word: &[u8], directive: &str, least: i64) -> Result<i64, String> {
    let text = std::str::from_utf8(word).ok().filter(|text| !text.starts_with('+'));
    match text.and_then(|text| text.parse::<i64>().ok()) {
        Some(number) if number >= least => Ok(number),
        Some(_) => Err(format!("{directive}: must be {least} or more")),
        None => Err(format!("{directive}: not a number")),
    }
}

/// Directives that take any number of arguments. Redis has no trailing comments, so for other
/// directives a comment counts as surplus arguments.
const VARIADIC: &[&str] = &[
    "bind",
    "client-output-buffer-limit",
    "latency-tracking-info-percentiles",
    "loadmodule",
    "oom-score-adj-values",
    "rdma-bind",
    "save",
    "shutdown-on-sigint",
    "shutdown-on-sigterm",
    "user",
];
const TWO_ARGS: &[&str] = &["rename-command", "replicaof", "slaveof"];

/// Whether the redis.conf directive `name` accepts this number of arguments.
pub(super) fn accepts_arg_count(name: &str, words: usize) -> bool {
    match words {
        0 => false,
        1 => !TWO_ARGS.contains(&name),
        2 => TWO_ARGS.contains(&name) || VARIADIC.contains(&name),
        _ => VARIADIC.contains(&name),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::import::lines;

    #[test]
    fn each_directive_with_several_arguments_is_known() {
        assert!(VARIADIC.iter().chain(TWO_ARGS).all(|name| lines::kind(name).is_some()));
    }
}
