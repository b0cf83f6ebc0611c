//! What is asked of an import: where the groups come from, where they go, and how.

use std::path::PathBuf;

use cfgserver_client::login::{Login, Nodes};
use cfgserver_client::operator::Operator;
use cfgserver_model::resp::glob_matches;
use cfgserver_model::{HostPort, Mode};

use super::source::Value;

/// What is asked for, besides what the source says.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ImportOptions {
    /// Mode of the groups; `None`: observe for new ones, and the others keep theirs.
    pub mode: Option<Mode>,
    /// Only groups whose names match one of these; all when empty.
    pub only: Vec<String>,
    /// Not the groups whose names match one of these.
    pub without: Vec<String>,
    /// Leave out notification-script and client-reconfig-script, which are taken over where the nodes run scripts.
    pub without_scripts: bool,
    pub users: FoundUsers,
    /// Remove a group that the cluster has at another address, and monitor it anew.
    pub replace: bool,
    /// What about a password that the cluster has.
    pub secrets: Secrets,
    /// User and password towards the instances, for groups of which the source tells none.
    pub auth: Vec<(&'static str, Value)>,
}

/// What to do about the users of the source.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum FoundUsers {
    /// Take them over, unless that would refuse clients which a cluster with groups serves without a login.
    #[default]
    TakeUnlessOpen,
    /// Take them over in any case.
    Take,
    Leave,
}

/// What to do about a password where there is one already: the two cannot be compared.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Secrets {
    #[default]
    Keep,
    Set,
}

impl ImportOptions {
    pub(super) fn asks_for(&self, name: &str) -> bool {
        let matches = |pattern: &String| glob_matches(pattern.as_bytes(), name.as_bytes());
        (self.only.is_empty() || self.only.iter().any(matches)) && !self.without.iter().any(matches)
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Origin {
    File(PathBuf),
    Live(Remote),
    /// The cluster itself: only the mode is changed.
    Cluster(Mode),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Remote {
    pub place: HostPort,
    pub login: Login,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Import {
    pub origin: Origin,
    /// Nodes of the cluster that gets the groups.
    pub to: Nodes,
    pub options: ImportOptions,
    /// Leave out refused groups and lines, instead of doing nothing at all.
    pub skip_refused: bool,
    /// Do it, instead of showing it.
    pub apply: bool,
    /// The nodes may manage groups that Sentinels watch.
    pub beside_sentinels: bool,
    pub operator: Operator,
}

impl Import {
    /// Where the groups come from, in words.
    pub fn origin_text(&self) -> String {
        match &self.origin {
            Origin::File(path) => path.display().to_string(),
            Origin::Live(sentinel) => format!("the Sentinel at {}", sentinel.place),
            Origin::Cluster(_) => "the cluster's own groups".to_owned(),
        }
    }
}
