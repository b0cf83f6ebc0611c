//! Identifiers. Each is its own type where two of them could be confused.

use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

/// The number of a cfgserver node in its cluster: 1 and up, chosen by the operator, never reused.
pub type NodeId = u64;
/// A Raft term. Never called an epoch.
pub type Term = u64;
/// The failover epoch of a group. 0: never failed over.
pub type Epoch = u64;
/// Counts the changes of the replicated state. Every change raises it by at least one.
pub type Revision = u64;

/// The id of a group, never reused: a name that is removed and monitored again is another group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct GroupId(pub u64);

impl fmt::Display for GroupId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

/// The name of a group (Sentinel's "master name"): 1 to 255 bytes of printable ASCII, no space, no comma.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct GroupName(Arc<str>);

text_type!(GroupName, GroupNameError);

/// Why a text is not a group name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a group name must be 1 to 255 bytes of printable ASCII without spaces or commas")]
pub struct GroupNameError;

impl GroupName {
    /// Longest accepted name, in bytes.
    pub const BYTES_MAX: usize = 255;

    pub fn new(name: impl AsRef<[u8]>) -> Result<Self, GroupNameError> {
        let bytes = name.as_ref();
        let good = |b: &u8| b.is_ascii_graphic() && *b != b',';
        if bytes.is_empty() || bytes.len() > Self::BYTES_MAX || !bytes.iter().all(good) {
            return Err(GroupNameError);
        }
        let text = std::str::from_utf8(bytes).map_err(|_| GroupNameError)?;
        Ok(Self(text.into()))
    }
}

impl std::borrow::Borrow<str> for GroupName {
    fn borrow(&self) -> &str {
        &self.0
    }
}

impl From<GroupName> for String {
    fn from(name: GroupName) -> Self {
        name.0.as_ref().to_owned()
    }
}

/// The run id of one Redis process (40 hex digits in every known version). It changes on every
/// restart. Servers without one (Dragonfly) are identified by a [substitute](RunId::substitute).
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct RunId(Arc<str>);

text_type!(RunId);

impl RunId {
    /// A run id as INFO shows it.
    pub fn new(text: impl AsRef<str>) -> Self {
        Self(text.as_ref().into())
    }

    /// A substitute for servers without a run id: the port, and the process id where INFO shows one. It stays the same
    /// through every change of role. It may also stay the same through a restart (in a container the process id is
    /// always 1), and instances on other hosts may have the same.
    pub fn substitute(port: u16, process_id: Option<u64>) -> Self {
        let process_id = process_id.map_or_else(String::new, |id| format!("-process-{id}"));
        Self(format!("{SUBSTITUTE}{port}{process_id}").into())
    }

    /// Whether this is a real, unique run id rather than a substitute.
    pub fn is_real(&self) -> bool {
        !self.0.starts_with(SUBSTITUTE)
    }

    /// Returns the text as a shared string, without copying it.
    pub fn shared(&self) -> Arc<str> {
        self.0.clone()
    }
}

/// Prefix of substitutes. Run ids have no dash.
const SUBSTITUTE: &str = "no-run-id-port-";

/// Identifies a cluster of cfgserver nodes: 32 random hex digits, generated at bootstrap.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct ClusterId(pub Arc<str>);

text_type!(ClusterId);

/// The reply to `SENTINEL MYID`: 40 random hex digits, generated when the data directory is created
/// and never changed.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct MyId(pub Arc<str>);

text_type!(MyId);
