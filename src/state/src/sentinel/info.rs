//! Builds the `INFO` reply and its Sentinel section.
//!
//! Modern clients parse it by key, but Sentinel-aware proxies from 2014 parse it by position. They
//! expect exactly three lines between the count and the first master line, so all lines that
//! Sentinel added later come after the last master line. They also stop at the first group that
//! they cannot parse. A client recognised as such a proxy gets a list without those groups; for
//! everyone else they come last, so that an unrecognised proxy still picks up all others. With
//! `--strict-sentinel yes` the order is Sentinel's own. Lines specific to cfgserver come last in
//! every layout.

use std::fmt::{Display, Write};
use std::net::IpAddr;

use cfgserver_model::{AnnounceMode, DurationMs, Endpoint, Group, Sighting};

/// Builder for an `INFO` reply: sections of `key:value` lines, separated by empty lines.
#[derive(Debug, Default)]
pub struct InfoText(String);

impl InfoText {
    pub fn section(&mut self, name: &str) {
        if !self.0.is_empty() {
            self.0.push_str("\r\n");
        }
        self.push(format_args!("# {name}"));
    }

    pub fn line(&mut self, key: impl Display, value: impl Display) {
        self.push(format_args!("{key}:{value}"));
    }

    pub fn into_string(self) -> String {
        self.0
    }

    fn push(&mut self, line: std::fmt::Arguments<'_>) {
        // Writing to a `String` cannot fail.
        let _ = self.0.write_fmt(line);
        self.0.push_str("\r\n");
    }
}

/// Selects the line order of the Sentinel section, and which groups it lists.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InfoLayout {
    /// The default: all groups, starting with those that Sentinel-aware proxies can parse.
    ByPosition,
    /// Like `ByPosition`, but omits the groups that Sentinel-aware proxies cannot parse.
    SentinelAwareProxies,
    /// As in Sentinel 7.0.
    Sentinel,
}

/// The rendered `masterN` lines of the Sentinel section.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct GroupLines {
    text: String,
    listed: usize,
    groups: usize,
}

impl GroupLines {
    /// Renders the lines for `groups`, each given with this node's sighting of its primary. `nodes`
    /// includes this node.
    pub fn new<'a>(
        groups: impl IntoIterator<Item = (&'a Group, Option<Sighting>)>,
        nodes: usize,
        layout: InfoLayout,
        naming: AnnounceMode,
    ) -> Self {
        let plain = layout == InfoLayout::Sentinel;
        // Sentinel-aware proxies read only the address, not the status, so an unproven primary is unsafe for them.
        let safe = |group: &Group| {
            !group.unproven && is_safe_for_sentinel_aware_proxies(group.name.as_str(), &group.primary_endpoint(naming))
        };
        let (mut listed, others): (Vec<_>, Vec<_>) = groups.into_iter().partition(|(group, _)| plain || safe(group));
        let all = listed.len() + others.len();
        if layout != InfoLayout::SentinelAwareProxies {
            listed.extend(others);
        }
        let mut lines = InfoText::default();
        for (index, (group, sighting)) in listed.iter().enumerate() {
            lines.line(format_args!("master{index}"), group_line(group, sighting.as_ref(), nodes, naming));
        }
        Self { text: lines.into_string(), listed: listed.len(), groups: all }
    }
}

/// The contents of the Sentinel section of `INFO`.
#[derive(Debug)]
pub struct SentinelSection<'a> {
    pub groups: &'a GroupLines,
    pub layout: InfoLayout,
    /// The active `SIMULATE-FAILURE` flags, as Sentinel's bit mask.
    pub simulated: u8,
    /// Number of running scripts, and number of running or waiting ones.
    pub scripts: (usize, usize),
    /// How long this node has withheld verdicts after a stall (Sentinel's TILT mode); `None` in
    /// normal operation.
    pub stalled_ms: Option<DurationMs>,
}

impl SentinelSection<'_> {
    pub fn render(&self, text: &mut InfoText) {
        let plain = self.layout == InfoLayout::Sentinel;
        let tilt_seconds = self.stalled_ms.map_or(-1, |ms| (ms / 1000) as i64);
        text.section("Sentinel");
        text.line("sentinel_masters", self.groups.listed);
        text.line("sentinel_tilt", u8::from(self.stalled_ms.is_some()));
        if plain {
            text.line("sentinel_tilt_since_seconds", tilt_seconds);
        }
        text.line("sentinel_running_scripts", self.scripts.0);
        text.line("sentinel_scripts_queue_length", self.scripts.1);
        if plain {
            text.line("sentinel_simulate_failure_flags", self.simulated);
        }
        text.0.push_str(&self.groups.text);
        if !plain {
            text.line("sentinel_tilt_since_seconds", tilt_seconds);
            text.line("sentinel_simulate_failure_flags", self.simulated);
        }
        text.line("cfgserver_groups", self.groups.groups);
    }
}

fn group_line(group: &Group, sighting: Option<&Sighting>, nodes: usize, naming: AnnounceMode) -> String {
    let down = sighting.is_some_and(|sighting| sighting.verdict.is_down());
    let status = match (group.outage.is_some() || group.unproven, down) {
        (true, _) => "odown",
        (false, true) => "sdown",
        (false, false) => "ok",
    };
    let replicas = group.replicas().count();
    format!(
        "name={},status={status},address={},slaves={replicas},sentinels={nodes}",
        group.name,
        group.primary_endpoint(naming)
    )
}

/// Whether proxies that parse `INFO` by position can handle this group. They need a name with two
/// parts around its first dash and without their separator characters, and an IPv4 address. They
/// would resolve a host name in their event loop, and write it truncated into their configuration
/// file.
pub fn is_safe_for_sentinel_aware_proxies(name: &str, primary: &Endpoint) -> bool {
    let (IpAddr::V4(_), None) = (primary.address.ip, &primary.host) else {
        return false;
    };
    let Some((pool, server)) = name.split_once('-') else {
        return false;
    };
    let cuts = |c: char| matches!(c, ',' | '=' | ' ');
    !pool.is_empty() && !server.is_empty() && !pool.contains(|c| cuts(c) || c == ':') && !server.contains(cuts)
}
