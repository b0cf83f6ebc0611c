//! Builds a group from the directives of a sentinel.conf, line by line.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use cfgserver_model::settings::{DOWN_AFTER, RENAME_COMMAND, SentinelRepresentation, SettingSpec, SettingValueKind};
use cfgserver_model::{GroupConfig, GroupName};

use super::directive::{GroupDirective, number, numeric_settings, sentinel_minimum, text_arg};
use super::source::{ImportValue, SentinelEndpoint, SentinelGroup};

/// The directives read so far for one group of a sentinel.conf.
pub(super) struct SentinelGroupBuilder {
    primary: SentinelEndpoint,
    quorum: u32,
    /// Include depth of the file that contains the group's `monitor` line.
    depth: usize,
    settings: BTreeMap<&'static str, ImportValue>,
    replicas: BTreeSet<SentinelEndpoint>,
    /// Ids of the other Sentinels.
    sentinels: BTreeSet<Bytes>,
    renamed: BTreeMap<String, String>,
    notes: Vec<String>,
}

impl SentinelGroupBuilder {
    /// Creates a group from the host, port and quorum of a `monitor` line.
    pub(super) fn from_monitor_line(values: &[Bytes], depth: usize) -> Result<Self, String> {
        let primary = place(values, "monitor")?;
        let quorum = number(&values[2], "monitor", 1).map_err(|_| "monitor: the quorum must be 1 or greater")?;
        let quorum = u32::try_from(quorum).map_err(|_| "monitor: the quorum is too large")?;
        let defaults = numeric_settings().into_iter();
        let defaults = defaults.map(|row| (row.name, ImportValue::Plain(row.default_value().to_string())));
        Ok(Self {
            primary,
            quorum,
            depth,
            settings: defaults.collect(),
            replicas: BTreeSet::new(),
            sentinels: BTreeSet::new(),
            renamed: BTreeMap::new(),
            notes: Vec::new(),
        })
    }

    /// Handles another `monitor` line for the same group. If they differ, it wins only when it is
    /// in a less deeply included file.
    ///
    /// A running Sentinel repeats the groups of included files in its own file, and keeps their
    /// addresses current only there.
    pub(super) fn merge_duplicate(&mut self, later: Self) -> Result<(), &'static str> {
        if (&self.primary, self.quorum) == (&later.primary, later.quorum) {
            return Ok(());
        }
        if later.depth >= self.depth {
            return Err("is defined twice");
        }
        let note = format!(
            "an included file has it at {} with quorum {}: the line in the Sentinel's own file takes precedence",
            self.primary, self.quorum
        );
        *self = later;
        self.notes.push(note);
        Ok(())
    }

    /// Applies a directive to this group. `values` starts with the group name.
    pub(super) fn set(&mut self, directive: GroupDirective, values: &[Bytes]) -> Result<(), String> {
        match directive {
            GroupDirective::Setting(row) => self.put(row, values)?,
            GroupDirective::Epoch(name) => _ = number(&values[1], name, 0)?,
            GroupDirective::KnownReplica => {
                self.replicas.insert(place(&values[1..], "known-replica")?);
            }
            GroupDirective::KnownSentinel => {
                place(&values[1..], "known-sentinel")?;
                // Sentinel ignores the old form, which has no id.
                self.sentinels.extend(values.get(3).cloned());
            }
        }
        Ok(())
    }

    fn put(&mut self, row: &'static SettingSpec, values: &[Bytes]) -> Result<(), String> {
        let name = row.name;
        match row.in_sentinel {
            SentinelRepresentation::Unknown | SentinelRepresentation::Monitor => {
                return Err(format!("{name}: not a separate directive"));
            }
            SentinelRepresentation::Number => {
                let number = number(&values[1], name, sentinel_minimum(row))?;
                let number = convert_number(row, number.unsigned_abs(), &mut self.notes)?;
                self.settings.insert(name, ImportValue::Plain(number.to_string()));
            }
            SentinelRepresentation::Text | SentinelRepresentation::HiddenText => match text_arg(&values[1], name)? {
                // An empty value unsets the option, as in Sentinel.
                "" => _ = self.settings.remove(name),
                text if row.is_secret => _ = self.settings.insert(name, ImportValue::Secret(text.to_owned())),
                text => _ = self.settings.insert(name, ImportValue::Plain(text.to_owned())),
            },
            SentinelRepresentation::Renamed => {
                let usual = text_arg(&values[1], name)?.to_ascii_lowercase();
                let own = text_arg(&values[2], name)?.to_owned();
                if usual.is_empty() || own.is_empty() {
                    return Err(format!("{name}: a name is empty"));
                }
                if self.renamed.get(&usual).is_some_and(|known| *known != own) {
                    return Err(format!("{name}: the same command is renamed twice"));
                }
                self.renamed.insert(usual, own);
            }
        }
        Ok(())
    }

    /// Returns the finished group, once all lines have been read.
    pub(super) fn build(mut self, name: GroupName) -> SentinelGroup {
        // During an unfinished failover, Sentinel also lists the promoted instance as a replica.
        self.replicas.remove(&self.primary);
        if !self.renamed.is_empty() {
            self.settings.insert(RENAME_COMMAND.name, ImportValue::RenamedCommands(self.renamed));
        }
        self.notes.dedup();
        SentinelGroup {
            name,
            primary: self.primary,
            quorum: self.quorum,
            settings: self.settings.into_iter().collect(),
            replicas: self.replicas.into_iter().collect(),
            sentinels: self.sentinels.len(),
            notes: self.notes,
            error: None,
        }
    }
}

/// Parses the host and port at the start of `values`.
fn place(values: &[Bytes], directive: &str) -> Result<SentinelEndpoint, String> {
    let (host, port) = (text_arg(&values[0], directive)?, text_arg(&values[1], directive)?);
    SentinelEndpoint::parse(host, port).ok_or_else(|| format!("{directive}: invalid host or port"))
}

/// Converts a numeric Sentinel setting to the value that a node accepts, and adds a note where its
/// meaning differs. Fails if a node would reject it.
pub(super) fn convert_number(row: &SettingSpec, number: u64, notes: &mut Vec<String>) -> Result<u64, String> {
    let name = row.name;
    match row.kind {
        // Sentinel accepts a value that was meant as seconds, but a node would refuse the whole group.
        SettingValueKind::Ms { least, .. } if number < least => {
            Err(format!("{name}: the unit is milliseconds, and the minimum is {least}"))
        }
        SettingValueKind::Count { .. } if u32::try_from(number).is_err() => {
            Err(format!("{name}: the number is too large"))
        }
        // With 0, Sentinel repoints the replicas only after the failover timeout. Nodes have no such mode.
        SettingValueKind::Count { least: 1, .. } if number == 0 => {
            notes.push(format!(
                "{name} 0 becomes 1: with 0, the replicas would replicate from a new primary only after failover-timeout"
            ));
            Ok(1)
        }
        _ => {
            let counts = GroupConfig::EFFECTIVE_DOWN_AFTER_MS_MIN;
            if name == DOWN_AFTER.name && number < counts {
                notes.push(format!("{name}: values below {counts} milliseconds are treated as {counts}"));
            }
            Ok(number)
        }
    }
}
