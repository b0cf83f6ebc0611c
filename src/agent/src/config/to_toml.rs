//! Writes the effective configuration as TOML that the agent can read again.

use std::path::Path;

use cfgserver_io::telemetry::{LogFormat, LogLevel};
use serde::Serialize;
use sha2::{Digest, Sha256};

use crate::config::WithoutReplica;
use crate::{Config, PoolNames, Process};

impl Config {
    /// Digest of all settings but those of the log. `agent status` compares it to find a configuration that changed.
    pub fn digest(&self) -> String {
        let without_log = Self {
            log_level: LogLevel::default(),
            log_format: LogFormat::default(),
            ..self.clone()
        };
        digest(&without_log.to_toml())
    }

    /// The configuration as TOML. Relative paths in its commands start at the folder of the original file.
    pub fn to_toml(&self) -> String {
        let mut lines = Lines::default();
        let nodes: Vec<String> = self.nodes.iter().map(ToString::to_string).collect();
        lines.put("nodes", &nodes);
        lines.put("cluster", &self.cluster);
        lines.put("user", &self.user);
        lines.put("password-file", &self.password_file.as_deref().map(path));
        if let Some(tls) = &self.tls {
            lines.put("tls", &true);
            lines.put("tls-ca-cert-file", &path(&tls.ca));
            if let Some(own) = &tls.certificate {
                lines.put("tls-cert-file", &path(&own.certificate));
                lines.put("tls-key-file", &path(&own.key));
            }
            if !tls.name.is_empty() {
                lines.put("tls-name", &tls.name);
            }
        }
        lines.put("region", &self.region);
        lines.put("state-dir", &path(&self.state_dir));
        lines.put("log-level", self.log_level.as_str());
        lines.put("log-format", &self.log_format);
        if let Some(proxy) = &self.proxy {
            lines.section("proxy");
            lines.put("kind", &proxy.kind);
            lines.put("template", &path(&proxy.template));
            lines.put("output", &path(&proxy.output));
            lines.put("clients-file", &proxy.clients_file.as_deref().map(path));
            lines.put("check", &proxy.check);
            match &proxy.process {
                Process::Restart(command) => lines.put("restart", command),
                Process::Run(command) => lines.put("run", command),
            }
            if let Some(names) = &proxy.names {
                lines.put("names", &true);
                lines.put("hosts", &path(&names.hosts));
            }
            match &proxy.stats {
                Some(address) => lines.put("stats", &address.to_string()),
                None => lines.put("stats", &false),
            }
            lines.section("groups");
            for (server, group) in &self.groups {
                lines.put(&literal(server), group);
            }
            if self.pools != PoolNames::default() {
                lines.section("pools");
                lines.put("follow", &!self.pools.only_named);
                lines.put("allow-key-moves", &self.pools.may_move_keys);
                if !self.pools.for_reads.is_empty() {
                    lines.put("for-reads", &self.pools.for_reads);
                }
                for (pool, name) in &self.pools.names {
                    match name {
                        Some(name) if self.pools.reads.contains_key(pool) => {
                            let or_primary = self.pools.reads[pool] == WithoutReplica::Primary;
                            let (pool, name) = (literal(pool), literal(name));
                            let value = format!("{{ pool = {name}, reads = true, or-primary = {or_primary} }}");
                            lines.0.push_str(&format!("{pool} = {value}\n"));
                        }
                        Some(name) => lines.put(&literal(pool), name),
                        None => lines.put(&literal(pool), &false),
                    }
                }
            }
        }
        if let Some(hook) = &self.hook {
            lines.section("hook");
            lines.put("command", &hook.command);
            lines.put("groups", &hook.groups);
            lines.put("timeout-ms", &(hook.timeout.as_millis() as u64));
        }
        lines.section("pace");
        lines.put("debounce-ms", &self.pace.debounce_ms);
        lines.put("debounce-max-ms", &self.pace.debounce_max_ms);
        lines.put("restart-pause-ms", &self.pace.restart_pause_ms);
        lines.put("settle-ms", &self.pace.settle_ms);
        lines.put("refresh-ms", &self.pace.refresh_ms);
        lines.0
    }
}

/// SHA-256 in hexadecimal.
pub(crate) fn digest(text: &str) -> String {
    let hash = Sha256::digest(text.as_bytes());
    hash.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn path(path: &Path) -> String {
    path.to_string_lossy().into_owned()
}

#[derive(Default)]
struct Lines(String);

impl Lines {
    fn section(&mut self, name: &str) {
        self.0.push_str(&format!("\n[{name}]\n"));
    }

    /// Adds a setting, unless its value is `None`.
    fn put(&mut self, name: &str, value: &(impl Serialize + ?Sized)) {
        let value = literal(value);
        if value != "null" {
            self.0.push_str(&format!("{name} = {value}\n"));
        }
    }
}

/// A TOML value. JSON has the same syntax for texts, numbers and lists, except that TOML requires DEL to be escaped.
fn literal(value: &(impl Serialize + ?Sized)) -> String {
    let json = serde_json::to_string(value).unwrap_or_default();
    json.replace('\u{7f}', "\\u007F")
}
