//! The group settings that a cluster is bootstrapped with.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::settings::{self, DOWN_AFTER, REFUSED_AFTER, SettingValueKind};
use crate::{GroupConfig, Setting, SettingOverrides, Timestamp};

/// Timings that replace the built-in ones in one cluster. They are fixed when the cluster is bootstrapped, and rank below
/// the defaults of a fleet file. As text: `KEY=VALUE`, joined by commas.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct InitialDefaults(SettingOverrides);

impl InitialDefaults {
    /// Returns the values that `cfgserver init` gives a new cluster.
    pub fn recommended() -> Self {
        Self(vec![Setting::DownAfterMs(5_000), Setting::RefusedAfterMs(1_000)].into())
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the values as a level of inheritance.
    pub fn level(&self) -> &SettingOverrides {
        &self.0
    }

    /// Returns the configuration of a group for which nothing else is set.
    pub fn config(&self) -> GroupConfig {
        settings::inherited(&GroupConfig::default(), std::iter::once(self.0.settings.as_slice()))
    }
}

impl FromStr for InitialDefaults {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let mut all: Vec<Setting> = Vec::new();
        for assignment in text.split(',').filter(|part| !part.trim().is_empty()) {
            let setting = timing(assignment)?;
            let row = settings::row(&setting);
            if all.iter().any(|earlier| settings::belongs_to_row(row, earlier)) {
                return Err(format!("{} is given twice", row.name));
            }
            all.push(setting);
        }
        Ok(Self(all.into()))
    }
}

/// Parses one `KEY=VALUE`.
fn timing(assignment: &str) -> Result<Setting, String> {
    let expected = || format!("expected {}=MS or {}=MS", DOWN_AFTER.name, REFUSED_AFTER.name);
    let (name, value) = assignment.split_once('=').ok_or_else(expected)?;
    let mut rows = [&DOWN_AFTER, &REFUSED_AFTER].into_iter();
    let row = rows.find(|row| row.name == name.trim()).ok_or_else(expected)?;
    let SettingValueKind::Ms { least, set } = row.kind else {
        return Err(expected());
    };
    // The limit is that of `SENTINEL SET`, which reads a signed number.
    let ms = value.trim().parse::<i64>().ok().and_then(|ms| u64::try_from(ms).ok());
    let ms = ms.filter(|ms| *ms >= least);
    ms.map(set)
        .ok_or_else(|| format!("{} must be a whole number of at least {least}", row.name))
}

impl fmt::Display for InitialDefaults {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let config = self.config();
        let rows = self.0.settings.iter().map(settings::row);
        let assignments = rows.map(|row| format!("{}={}", row.name, (row.value)(&config, Timestamp(0))));
        f.write_str(&Vec::from_iter(assignments).join(","))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_text_has_the_values_and_reads_back() {
        let text = "down-after-milliseconds=5000,refused-after-milliseconds=1000";
        assert_eq!(InitialDefaults::recommended().to_string(), text);
        assert_eq!(text.parse(), Ok(InitialDefaults::recommended()));
        let spaced = text.replace(',', ", ").replace('=', " = ");
        assert_eq!(spaced.parse(), Ok(InitialDefaults::recommended()));
        assert_eq!("".parse(), Ok(InitialDefaults::default()));
    }

    #[test]
    fn only_valid_timings_are_accepted() {
        for text in [
            "yes",
            "quorum=1",
            "down-after-milliseconds=5",
            "down-after-milliseconds=5s",
            "refused-after-milliseconds=-1",
            "refused-after-milliseconds=1,refused-after-milliseconds=2",
        ] {
            assert!(text.parse::<InitialDefaults>().is_err(), "{text}");
        }
    }
}
