//! What `cfgserver run` reports before it starts Redis, and the leader's reply (`CFG START`).

use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use crate::{Address, DurationMs, Group, RunId, is_default};

/// What the parent of an instance knows before Redis listens.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct StartReport {
    /// The instance's host name, or its IP address.
    pub host: String,
    pub port: u16,
    /// The addresses to which `host` resolves.
    pub ips: Vec<IpAddr>,
    /// The age of the newest file that Redis will load; `None` if it will start empty.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub saved_ms: Option<DurationMs>,
    /// How long the instance has been asking. Its previous process ended before that.
    #[serde(default)]
    pub waited_ms: DurationMs,
    /// The process whose exit the parent has just seen. Only that proves its end: a second parent may have the same name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ended: Option<RunId>,
}

/// The role in which an instance starts.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "role", rename_all = "kebab-case", rename_all_fields = "kebab-case")]
pub enum StartRole {
    Primary {
        /// The `min-replicas-to-write` to start with, because the configuration file may be read-only.
        #[serde(default, skip_serializing_if = "is_default")]
        min_replicas: u32,
    },
    /// A replica of this process.
    Replica { primary: Address, run_id: RunId },
    /// A replica of nothing, until it is safe to sync.
    Detached,
    /// Not yet: ask again.
    Wait { reason: String },
}

impl StartReport {
    /// Whether the instance is the member at `address`.
    pub fn is_member(&self, group: &Group, address: Address) -> bool {
        self.is_at(address, group.hosts.get(&address).map(|host| host.as_str()))
    }

    /// Whether the instance is the one with this address and host name. One that has a name is that name, whatever its address.
    pub fn is_at(&self, address: Address, host: Option<&str>) -> bool {
        match host.filter(|_| self.host.parse::<IpAddr>().is_err()) {
            Some(host) => address.port == self.port && host.eq_ignore_ascii_case(&self.host),
            None => self.has_address(address),
        }
    }

    pub fn has_address(&self, address: Address) -> bool {
        address.port == self.port && self.ips.contains(&address.ip)
    }
}

impl StartRole {
    pub fn wait(reason: impl Into<String>) -> Self {
        Self::Wait { reason: reason.into() }
    }
}
