//! Loads a node's configuration, including its TOML file, whose keys are the option names.
//! Command-line options override the environment, which overrides the file.

use std::ffi::{OsStr, OsString};
use std::path::Path;

use anyhow::anyhow;
use cfgserver_io::files::{self, CONFIG_BYTES_MAX};
use cfgserver_io::secret::Secret;
use cfgserver_model::text::toml_file::{self, argument};
use cfgserver_model::text::{self, LineError};
#[cfg(test)]
use cfgserver_node::ServeConfig;
use toml::de::DeValue;

use crate::Layer;
use crate::check::{ConfigDraft, draft_of};

/// The one variable without an option, because a command line is public.
const INITIAL_PASSWORD: &str = "CFGSERVER_INITIAL_PASSWORD";

impl Layer {
    /// Parses settings from the content of a TOML file. `path` is only used in error messages.
    ///
    /// Values are parsed as on the command line, so a number may be quoted.
    pub fn from_toml(content: &[u8], path: &Path) -> anyhow::Result<Self> {
        let mut layer = Self::default();
        read_entries(content, path, &Self::names(), |name, value| {
            let value = argument(value).ok_or_else(|| format!("{name}: expected a string or a number"))?;
            layer = Self::of_option(name, OsStr::new(&value))?.over(std::mem::take(&mut layer));
            Ok(())
        })?;
        Ok(layer)
    }
}

/// Passes each entry of a flat TOML file to `take`. Keys are case-insensitive and may use `_` for `-`.
pub(super) fn read_entries(
    content: &[u8],
    path: &Path,
    names: &[String],
    mut take: impl FnMut(&str, &DeValue<'_>) -> Result<(), String>,
) -> anyhow::Result<()> {
    let in_file = |error: LineError| anyhow!("{} {error}", path.display());
    let text = text::decode(content);
    let table = toml_file::parse(&text).map_err(in_file)?;
    let mut given = Vec::new();
    for entry in toml_file::entries(table.get_ref()) {
        let refuse = |fault: String| in_file(LineError::at(&text, entry.at, &fault));
        if !names.contains(&entry.option) {
            return Err(refuse(format!("unknown field `{}`, expected one of {}", entry.name, names.join(", "))));
        }
        if given.contains(&entry.option) {
            return Err(refuse(format!("duplicate key: {} is given twice", entry.option)));
        }
        take(&entry.option, entry.value).map_err(refuse)?;
        given.push(entry.option);
    }
    Ok(())
}

/// Like [`load_draft`], for a node whose id must be clear now.
#[cfg(test)]
pub(super) fn load(
    flags: Layer,
    environment: impl IntoIterator<Item = (OsString, OsString)>,
) -> anyhow::Result<ServeConfig> {
    load_draft(flags, environment)?.resolve()
}

/// Merges the command-line options, the environment and the configuration file (if one is named),
/// and validates the result.
pub(super) fn load_draft(
    flags: Layer,
    environment: impl IntoIterator<Item = (OsString, OsString)>,
) -> anyhow::Result<ConfigDraft> {
    let environment = Vec::from_iter(environment);
    let mut draft = merge(flags.over(Layer::from_environment(environment.clone())?))?;
    if draft.config.initial_password.is_none() {
        let mut variables = environment.iter();
        let set = variables.find(|(name, value)| name == INITIAL_PASSWORD && !value.is_empty());
        draft.config.initial_password = set.map(|(_, value)| Secret::new(value.as_encoded_bytes()));
    }
    Ok(draft)
}

/// Puts the configuration file, if one is named, below the other settings.
fn merge(above: Layer) -> anyhow::Result<ConfigDraft> {
    let Some(path) = above.config.clone() else {
        return draft_of(above);
    };
    let content =
        files::read(&path, CONFIG_BYTES_MAX).map_err(|error| anyhow!("cannot read {}: {error}", path.display()))?;
    let file = Layer::from_toml(&content, &path)?;
    let empty = file == Layer::default();
    let mut draft = draft_of(above.over(file))?;
    if empty {
        let remark = format!("{} has no settings: using the defaults, see cfgserver serve --help", path.display());
        draft.config.remarks.push(remark);
    }
    Ok(draft)
}

#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::expect_used)]
mod tests {
    use cfgserver_io::telemetry::LogLevel;
    use cfgserver_node::ReadPolicy;

    use super::*;
    use crate::YesNo;

    fn read(text: &str) -> Result<Layer, String> {
        Layer::from_toml(text.as_bytes(), Path::new("a.toml")).map_err(|error| error.to_string())
    }

    #[test]
    fn a_file_has_the_names_of_the_options() {
        let text = "node-id = 3\nlisten = \"127.0.0.1:9\"\npeers = \"3=127.0.0.1:9\"\nlog-level = \"debug\"\n\
                    strict-sentinel = \"yes\"\nread-policy = \"contact\"\nconnections-max = 500\n";
        let layer = read(text).unwrap();
        assert_eq!(layer.node_id.unwrap().get(), 3);
        assert_eq!(layer.log_level, Some(LogLevel::Debug));
        assert_eq!(layer.peers.as_ref().unwrap().to_string(), "3=127.0.0.1:9");
        assert_eq!(layer.strict_sentinel, Some(YesNo::Yes));
        assert_eq!(layer.read_policy, Some(ReadPolicy::Contact));
        assert_eq!(layer.connections_max.unwrap().get(), 500);
        let spelled = "NODE_ID = \"3\"\nListen = \" 127.0.0.1:9 \"\n\"peers\" = '3=127.0.0.1:9'\nlog_level = \"DEBUG\"\n\
                       strict-sentinel = true\nread-policy = \"Contact\"\nconnections-max = 0x1f4\n";
        assert_eq!(read(spelled).unwrap(), layer);
    }

    #[test]
    fn an_error_has_the_line_of_the_fault() {
        for (text, line, fault) in [
            ("node-id = 1\nnode_id = 2\n", 2, "node-id is given twice"),
            ("node-id = 1\nnode-ids = 2\n", 2, "unknown field `node-ids`"),
            ("\n\nlisten = \"nowhere\"", 3, "is not IP:PORT"),
            ("stall-ms = 200\nnode-id = 0", 2, "must be a whole number from 1"),
            ("node-id = 99999999999999999999", 1, "must be a whole number from 1"),
            ("node-id = 1.5", 1, "expected a string or a number"),
            ("data-dir = \"\"", 1, "a value is required"),
            ("log-level = \"loud\"", 1, "[possible values: error, warn, info"),
            ("config = \"other.toml\"", 1, "unknown field `config`"),
            ("[cluster]\nnode-id = 1\n", 1, "unknown field `cluster`"),
            ("node-id = 1\nnode-id = 1\n", 2, "duplicate key"),
            ("node-id =", 1, ""),
            ("stall-ms = 200\nnode-id =\u{a0}1", 2, ""),
            ("node-id = ${NODE}", 1, ""),
        ] {
            let error = read(text).unwrap_err();
            assert!(error.starts_with(&format!("a.toml line {line}: ")), "{error}");
            assert!(error.contains(fault) && error.lines().count() == 1, "{error}");
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::expect_used)]
mod config_tests {
    use std::io::Write;
    use std::time::Duration;

    use cfgserver_io::telemetry::LogLevel;

    use super::*;

    #[test]
    fn options_win_over_environment_over_file() {
        let mut file = tempfile::NamedTempFile::new().unwrap();
        file.write_all(b"node-id = 3\nlog-level = \"warn\"\nstall-ms = 900\n").unwrap();
        let flags = Layer { node_id: Some("5".parse().unwrap()), ..Layer::default() };
        let environment = [
            ("CFGSERVER_CONFIG".into(), file.path().as_os_str().to_owned()),
            ("CFGSERVER_NODE_ID".into(), "4".into()),
            ("CFGSERVER_LOG_LEVEL".into(), "error".into()),
        ];
        let config = load(flags, environment).unwrap();
        assert_eq!(config.node_id, 5);
        assert_eq!(config.log_level, LogLevel::Error);
        assert_eq!(config.limits.stall_threshold, Duration::from_millis(900));
    }

    #[test]
    fn the_error_names_a_missing_file() {
        let flags = Layer { config: Some("/does/not/exist.toml".into()), ..Layer::default() };
        let error = load(flags, []).unwrap_err().to_string();
        assert!(error.starts_with("cannot read /does/not/exist.toml: "), "{error}");
    }

    #[test]
    fn a_file_without_settings_is_accepted_with_a_warning() {
        let warnings = |content: &str| {
            let mut file = tempfile::NamedTempFile::new().unwrap();
            file.write_all(content.as_bytes()).unwrap();
            let flags = Layer { config: Some(file.path().to_owned()), ..Layer::default() };
            load(flags, []).unwrap().warnings()
        };
        for empty in ["", "# node-id = 1\n", "\u{feff}\r\n"] {
            assert!(warnings(empty)[0].contains("has no settings"), "{empty:?}");
        }
        assert!(warnings("node-id = 1").is_empty());
    }

    #[test]
    fn an_even_number_of_nodes_is_accepted_with_a_warning() {
        let with = |peers: &str| {
            let layer = Layer { peers: Some(peers.parse().unwrap()), ..Layer::default() };
            load(layer, []).unwrap().warnings().len()
        };
        assert_eq!(with("1=127.0.0.1:26379,2=127.0.0.1:26380"), 1);
        assert_eq!(with("1=127.0.0.1:26379,2=127.0.0.1:26380,3=127.0.0.1:26381"), 0);
    }
}
