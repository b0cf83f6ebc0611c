//! The parameters of an import: its source, its target cluster and its options.

use std::path::PathBuf;

use cfgserver_client::login::{ClientCredentials, ClusterClient};
use cfgserver_client::operator::Operator;
use cfgserver_model::resp::glob_matches;
use cfgserver_model::{GroupMode, HostPort, NoticedLine};

use super::source::ImportValue;

/// Options that filter or override what is imported from the source.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ImportOptions {
    /// Mode for the imported groups. With `None`, new groups get observe mode and existing ones
    /// keep theirs.
    pub mode: Option<GroupMode>,
    /// Import only groups whose name matches one of these glob patterns; all groups if empty.
    pub only: Vec<String>,
    /// Skip groups whose name matches one of these glob patterns.
    pub without: Vec<String>,
    /// Skip `notification-script` and `client-reconfig-script`, which are otherwise imported if the
    /// nodes run scripts.
    pub without_scripts: bool,
    pub users: UserImportPolicy,
    /// The directives of the noticed lines that need not be settled.
    pub waived: Vec<String>,
    /// Remove and re-add a group that the cluster has at another address.
    pub replace: bool,
    /// Whether to overwrite passwords that the cluster already has.
    pub secrets: SecretPolicy,
    /// Redis credentials for groups that have none in the source.
    pub auth: Vec<(&'static str, ImportValue)>,
}

/// Whether to import the source's ACL users.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum UserImportPolicy {
    /// Import them, unless that would lock out unauthenticated clients of a cluster that already
    /// has groups.
    #[default]
    ImportUnlessOpen,
    /// Always import them.
    Import,
    /// Never import them.
    Skip,
}

/// Whether to overwrite a password that the cluster already has, since the two cannot be compared.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum SecretPolicy {
    #[default]
    Keep,
    Overwrite,
}

impl ImportOptions {
    /// Whether the group name passes the `only` and `without` filters.
    pub(super) fn selects(&self, name: &str) -> bool {
        let matches = |pattern: &String| glob_matches(pattern.as_bytes(), name.as_bytes());
        (self.only.is_empty() || self.only.iter().any(matches)) && !self.without.iter().any(matches)
    }

    /// Whether the operator does without a line. Skipping the scripts or the users waives them too.
    pub(super) fn waives(&self, line: &NoticedLine) -> bool {
        let is_skipped_script = self.without_scripts && line.script().is_some();
        let is_skipped_user = self.users == UserImportPolicy::Skip && line.user().is_some();
        is_skipped_script || is_skipped_user || self.waived.iter().any(|directive| directive == line.directive())
    }
}

/// Where an import reads its groups from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ImportOrigin {
    /// A sentinel.conf.
    File(PathBuf),
    /// A running Sentinel.
    Live(RemoteServer),
    /// The cluster's own groups: only their mode is changed.
    Cluster(GroupMode),
}

/// The address of a Sentinel or node, with the credentials for it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RemoteServer {
    pub address: HostPort,
    pub login: ClientCredentials,
}

/// All parameters of one run of `cfgserver import`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ImportJob {
    pub origin: ImportOrigin,
    /// Nodes of the target cluster.
    pub to: ClusterClient,
    pub options: ImportOptions,
    /// Skip refused groups and lines instead of aborting the whole import.
    pub skip_refused: bool,
    /// Apply the plan instead of only printing it.
    pub apply: bool,
    /// Allow the nodes to manage groups that Sentinels still monitor.
    pub beside_sentinels: bool,
    pub operator: Operator,
}

impl ImportJob {
    /// Describes the source of the import, for messages.
    pub fn origin_text(&self) -> String {
        match &self.origin {
            ImportOrigin::File(path) => path.display().to_string(),
            ImportOrigin::Live(sentinel) => format!("the Sentinel at {}", sentinel.address),
            ImportOrigin::Cluster(_) => "the cluster's own groups".to_owned(),
        }
    }
}
