//! What a Sentinel says, from wherever it was read.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use cfgserver_io::secret::Secret;
use cfgserver_model::settings::TLS;
use cfgserver_model::{Address, GroupName};

use super::users::WantedUsers;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Source {
    /// The groups, in the order of their names.
    pub groups: Vec<WantedGroups>,
    /// Groups that cannot be taken over as the source has them, in the order of their names.
    pub refused: Vec<RefusedGroup>,
    pub users: WantedUsers,
    /// `requirepass`, for nodes that have it from an earlier import.
    pub required_password: Option<Secret>,
    /// What is not taken over.
    pub notes: Vec<Note>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RefusedGroup {
    /// Its name, which may be one that no group can have here.
    pub name: String,
    pub faults: Vec<ConfError>,
}

/// A line of the file, or of one that it includes.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Spot {
    /// The included file; `None` for the file itself.
    pub file: Option<Arc<str>>,
    /// Counted from 1.
    pub line: usize,
}

impl fmt::Display for Spot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.file {
            Some(file) => write!(f, "{file} line {}", self.line),
            None => write!(f, "line {}", self.line),
        }
    }
}

/// A line that is refused.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
#[error("{at}: {fault}")]
pub struct ConfError {
    pub at: Spot,
    /// What is wrong; never a value.
    pub fault: String,
}

impl ConfError {
    /// As compilers write it; `file` is the name of the file itself.
    pub fn in_file(&self, file: &str) -> String {
        let file = self.at.file.as_deref().unwrap_or(file);
        format!("{file}:{}: {}", self.at.line, self.fault)
    }
}

/// Something that is not taken over, and what to do about it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Note {
    pub at: Spot,
    /// Names a directive, never a value: it could be a secret.
    pub text: String,
}

/// A group as the Sentinel has it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WantedGroups {
    pub name: GroupName,
    pub primary: DirectivePlace,
    pub quorum: u32,
    /// Its other settings, as SENTINEL SET takes them. What is not here is left as it is.
    pub settings: Vec<(&'static str, Value)>,
    /// The replicas that the Sentinel knows.
    pub replicas: Vec<DirectivePlace>,
    /// How many other Sentinels it knows.
    pub sentinels: usize,
    /// What people should know about this group.
    pub notes: Vec<String>,
    /// Why the cluster cannot have it so.
    pub fault: Option<String>,
}

impl WantedGroups {
    /// Has the nodes speak TLS with its instances, because of this reason.
    pub(super) fn use_tls(&mut self, reason: &str) {
        self.settings.push((TLS.name, Value::Open("yes".to_owned())));
        self.notes.push(format!(
            "the nodes speak TLS with its Redis instances ({reason}): each node needs --tls-ca-cert-file"
        ));
    }
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum DirectivePlace {
    At(Address),
    /// At a host name, which the cluster resolves.
    Named(String, u16),
}

impl DirectivePlace {
    /// From the two texts; `None` when they mean no place.
    pub(super) fn parse(host: &str, port: &str) -> Option<Self> {
        const HOST_BYTES_MAX: usize = 253;
        if let Ok(address) = Address::parse(host, port) {
            return Some(Self::At(address));
        }
        let port = port.parse::<u16>().ok().filter(|port| *port != 0)?;
        let good = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'-' | b'_');
        let named = !host.is_empty() && host.len() <= HOST_BYTES_MAX && host.bytes().all(good);
        named.then(|| Self::Named(host.to_ascii_lowercase(), port))
    }

    /// Host and port, as requests have them.
    pub(super) fn words(&self) -> (String, String) {
        match self {
            Self::At(address) => (address.ip.to_string(), address.port.to_string()),
            Self::Named(host, port) => (host.clone(), port.to_string()),
        }
    }
}

impl fmt::Display for DirectivePlace {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::At(address) => address.fmt(f),
            Self::Named(host, port) => write!(f, "{host}:{port}"),
        }
    }
}

#[derive(Clone, PartialEq, Eq)]
pub enum Value {
    /// May be shown.
    Open(String),
    /// Is never shown, and cannot be compared with what the cluster has.
    Secret(String),
    /// What commands are called, by their usual names in lower case; the usual name itself takes another one back.
    Names(BTreeMap<String, String>),
}

impl Value {
    /// As SENTINEL SET takes it, the name of the option included.
    pub fn on_the_wire(&self, option: &str) -> Vec<String> {
        match self {
            Self::Open(text) | Self::Secret(text) => vec![option.to_owned(), text.clone()],
            Self::Names(names) => {
                let words = names.iter().flat_map(|(usual, name)| [option, usual, name]);
                words.map(str::to_owned).collect()
            }
        }
    }
}

/// What people may see.
impl fmt::Display for Value {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Open(text) => f.write_str(text),
            Self::Secret(_) => f.write_str("******"),
            Self::Names(names) => {
                let pairs: Vec<_> = names.iter().map(|(usual, name)| format!("{usual}={name}")).collect();
                f.write_str(&pairs.join(","))
            }
        }
    }
}

impl fmt::Debug for Value {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self}")
    }
}
