//! The lines of a sentinel.conf whose loss clients or operators would notice.

use std::collections::BTreeSet;
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::settings::{CLIENT_RECONFIG_SCRIPT, NOTIFICATION_SCRIPT, SettingSpec};

pub type NoticedLines = BTreeSet<NoticedLine>;

/// A behaviour of a group's Sentinels that the nodes must have too before they manage the group. Never holds a secret.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum NoticedLine {
    ResolveHostnames,
    AnnounceHostnames,
    /// The Sentinels accept host names, but give addresses to their clients.
    AnnounceAddresses,
    AnnounceIp(String),
    AnnouncePort(u16),
    NotificationScript(String),
    ClientReconfigScript(String),
    TlsPort,
    ClientCertificatesRequired,
    ClientCertificatesOptional,
    TlsReplication,
    /// A user with a password, which the cluster lacked at the import.
    MissingUser(String),
    /// A user that the cluster had with other passwords.
    DifferentUser(String),
    /// A directive, by name, for which the nodes have no equivalent.
    Unsupported(String),
}

impl NoticedLine {
    /// Returns the directive, which is also the name by which an operator waives the line.
    pub fn directive(&self) -> &str {
        match self {
            Self::ResolveHostnames => "resolve-hostnames",
            Self::AnnounceHostnames | Self::AnnounceAddresses => "announce-hostnames",
            Self::AnnounceIp(_) => "announce-ip",
            Self::AnnouncePort(_) => "announce-port",
            Self::NotificationScript(_) => NOTIFICATION_SCRIPT.name,
            Self::ClientReconfigScript(_) => CLIENT_RECONFIG_SCRIPT.name,
            Self::TlsPort => "tls-port",
            Self::ClientCertificatesRequired | Self::ClientCertificatesOptional => "tls-auth-clients",
            Self::TlsReplication => "tls-replication",
            Self::MissingUser(_) | Self::DifferentUser(_) => "user",
            Self::Unsupported(directive) => directive,
        }
    }

    /// Returns the setting and the path, if the line names a script.
    pub fn script(&self) -> Option<(&'static SettingSpec, &str)> {
        match self {
            Self::NotificationScript(path) => Some((&NOTIFICATION_SCRIPT, path)),
            Self::ClientReconfigScript(path) => Some((&CLIENT_RECONFIG_SCRIPT, path)),
            _ => None,
        }
    }

    /// Returns the name of the user, if the line defines one.
    pub fn user(&self) -> Option<&str> {
        match self {
            Self::MissingUser(name) | Self::DifferentUser(name) => Some(name),
            _ => None,
        }
    }
}

impl fmt::Display for NoticedLine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let directive = self.directive();
        match self {
            Self::AnnounceIp(value)
            | Self::NotificationScript(value)
            | Self::ClientReconfigScript(value)
            | Self::MissingUser(value)
            | Self::DifferentUser(value) => write!(f, "{directive} {value}"),
            Self::AnnouncePort(port) => write!(f, "{directive} {port}"),
            Self::ResolveHostnames
            | Self::AnnounceHostnames
            | Self::ClientCertificatesRequired
            | Self::TlsReplication => {
                write!(f, "{directive} yes")
            }
            Self::AnnounceAddresses | Self::ClientCertificatesOptional => write!(f, "{directive} no"),
            Self::TlsPort | Self::Unsupported(_) => f.write_str(directive),
        }
    }
}
