//! A Sentinel's configuration, whether read from a sentinel.conf or from a running Sentinel.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use cfgserver_io::secret::Secret;
use cfgserver_model::settings::TLS;
use cfgserver_model::{Address, GroupName, NoticedLines};

use super::users::SourceUsers;

/// The groups and users read from a sentinel.conf or a running Sentinel.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ImportSource {
    /// The groups, sorted by name.
    pub groups: Vec<SentinelGroup>,
    /// Groups that cannot be imported as the source defines them, sorted by name.
    pub refused: Vec<RefusedGroup>,
    pub users: SourceUsers,
    /// The `requirepass` value, used to authenticate to nodes that got it from an earlier import.
    pub required_password: Option<Secret>,
    /// The noticed lines that apply to all groups, except the users of a file.
    pub noticed_lines: NoticedLines,
    /// Notes on the harmless lines that are not imported.
    pub notes: Vec<ImportNote>,
}

/// A group of the source that cannot be imported, with its errors.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RefusedGroup {
    /// The group name, which may be invalid in cfgserver.
    pub name: String,
    pub errors: Vec<ConfError>,
}

/// A line in a sentinel.conf or in one of its included files.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ConfLocation {
    /// The included file; `None` for the main file.
    pub file: Option<Arc<str>>,
    /// The line number, starting at 1.
    pub line: usize,
}

impl fmt::Display for ConfLocation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.file {
            Some(file) => write!(f, "{file} line {}", self.line),
            None => write!(f, "line {}", self.line),
        }
    }
}

/// A rejected line of a sentinel.conf.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
#[error("{at}: {fault}")]
pub struct ConfError {
    pub at: ConfLocation,
    /// The error message. Never contains a value, which could be a secret.
    pub fault: String,
}

impl ConfError {
    /// Formats the error as `file:line: message`. `file` is the name of the main file.
    pub fn in_file(&self, file: &str) -> String {
        let file = self.at.file.as_deref().unwrap_or(file);
        format!("{file}:{}: {}", self.at.line, self.fault)
    }
}

/// A note about a directive that is not imported, with advice on what to do instead.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ImportNote {
    pub at: ConfLocation,
    /// The note's text. Names the directive but never its value, which could be a secret.
    pub text: String,
}

/// One group as the Sentinel defines it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SentinelGroup {
    pub name: GroupName,
    pub primary: SentinelEndpoint,
    pub quorum: u32,
    /// The settings other than the quorum, in `SENTINEL SET` form. Settings not listed are left
    /// unchanged.
    pub settings: Vec<(&'static str, ImportValue)>,
    /// The replicas that the Sentinel knows.
    pub replicas: Vec<SentinelEndpoint>,
    /// Number of other Sentinels known for this group.
    pub sentinels: usize,
    /// Notes for the operator about this group.
    pub notes: Vec<String>,
    /// Why the cluster cannot accept the group as defined, if so.
    pub error: Option<String>,
}

impl SentinelGroup {
    /// Enables TLS for the group's instances, and adds a note with the reason.
    pub(super) fn use_tls(&mut self, reason: &str) {
        self.settings.push((TLS.name, ImportValue::Plain("yes".to_owned())));
        self.notes.push(format!(
            "the nodes use TLS to connect to its Redis instances ({reason}): each node needs --tls-ca-cert-file"
        ));
    }
}

/// An instance's address as Sentinel has it: an IP address or a host name, with a port.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum SentinelEndpoint {
    Ip(Address),
    /// A host name and port. The cluster resolves the name.
    Named(String, u16),
}

impl SentinelEndpoint {
    /// Parses a host and a port. Returns `None` if either is invalid.
    pub(super) fn parse(host: &str, port: &str) -> Option<Self> {
        const HOST_BYTES_MAX: usize = 253;
        if let Ok(address) = Address::parse(host, port) {
            return Some(Self::Ip(address));
        }
        let port = port.parse::<u16>().ok().filter(|port| *port != 0)?;
        let good = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'-' | b'_');
        let named = !host.is_empty() && host.len() <= HOST_BYTES_MAX && host.bytes().all(good);
        named.then(|| Self::Named(host.to_ascii_lowercase(), port))
    }

    /// Returns the host and port as command arguments.
    pub(super) fn to_args(&self) -> (String, String) {
        match self {
            Self::Ip(address) => (address.ip.to_string(), address.port.to_string()),
            Self::Named(host, port) => (host.clone(), port.to_string()),
        }
    }
}

impl fmt::Display for SentinelEndpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Ip(address) => address.fmt(f),
            Self::Named(host, port) => write!(f, "{host}:{port}"),
        }
    }
}

/// The value of an imported group setting.
#[derive(Clone, PartialEq, Eq)]
pub enum ImportValue {
    /// A value that is safe to print.
    Plain(String),
    /// A password: never printed, and not comparable with the cluster's value.
    Secret(String),
    /// Command renames, keyed by the original name in lower case. Mapping a command to its original
    /// name undoes a rename.
    RenamedCommands(BTreeMap<String, String>),
}

impl ImportValue {
    /// Returns the arguments for `SENTINEL SET`, including the option name.
    pub fn to_args(&self, option: &str) -> Vec<String> {
        match self {
            Self::Plain(text) | Self::Secret(text) => vec![option.to_owned(), text.clone()],
            Self::RenamedCommands(names) => {
                let words = names.iter().flat_map(|(usual, name)| [option, usual, name]);
                words.map(str::to_owned).collect()
            }
        }
    }
}

/// Formats the value for display, with secrets masked.
impl fmt::Display for ImportValue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Plain(text) => f.write_str(text),
            Self::Secret(_) => f.write_str("******"),
            Self::RenamedCommands(names) => {
                let pairs: Vec<_> = names.iter().map(|(usual, name)| format!("{usual}={name}")).collect();
                f.write_str(&pairs.join(","))
            }
        }
    }
}

impl fmt::Debug for ImportValue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self}")
    }
}
