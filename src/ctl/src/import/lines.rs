//! Sorts the lines of a sentinel.conf into those that are imported, those that are harmless to leave out, and those whose loss
//! clients or operators would notice.
//!
//! The other directives of a group are settings, which are imported, or state that the nodes discover themselves.

use std::collections::BTreeMap;

use cfgserver_model::{NoticedLine, NoticedLines, redis_settings, settings};

use self::LineKind::{Harmless, Login, Noticed};
use super::source::{ImportValue, SentinelGroup};

#[derive(Clone, Copy, Debug)]
pub(super) enum LineKind {
    /// Defines users. They are imported, and one that is not becomes a noticed line.
    Login,
    /// Is left out, with this note.
    Harmless(&'static str),
    /// Is noticed with some values. The function gets the value, which is empty if the line is absent, and those of all lines.
    Noticed(fn(&str, &LineValues) -> Option<NoticedLine>),
}

const LISTEN: &str = "use cfgserver serve --listen instead";
const PORT: &str = "the nodes take it with cfgserver init --sentinel-port (sentinel-listen), or with --listen";
const LOG: &str = "a node logs to standard error: let the service manager collect the log";
const PROCESS: &str = "a node stays in the foreground: let the service manager run it";
const TLS: &str = "use the TLS options of cfgserver serve instead (--tls-cert-file)";
const OWN_SECRET: &str = "use --cluster-secret-file on the nodes instead";
const IGNORED: &str = "ignored, does not apply to cfgserver";
/// Replaces the note on `port` for the value 0.
pub(super) const NO_PLAINTEXT: &str = "the nodes take tls-port with cfgserver init --sentinel-port, and refuse plaintext only with --tls-listen in place of --listen";

/// The directives that need more than to be ignored, in lower case.
const TABLE: &[(&str, LineKind)] = &[
    ("aclfile", Login),
    ("requirepass", Login),
    ("user", Login),
    ("sentinel resolve-hostnames", Noticed(|value, _| is_yes(value).then_some(NoticedLine::ResolveHostnames))),
    ("sentinel announce-hostnames", Noticed(announce_hostnames)),
    ("sentinel announce-ip", Noticed(|host, _| text(host).map(NoticedLine::AnnounceIp))),
    ("sentinel announce-port", Noticed(announce_port)),
    ("sentinel notification-script", Noticed(|path, _| text(path).map(NoticedLine::NotificationScript))),
    ("sentinel client-reconfig-script", Noticed(|path, _| text(path).map(NoticedLine::ClientReconfigScript))),
    ("tls-port", Noticed(|_, all| all.has_tls_port().then_some(NoticedLine::TlsPort))),
    ("tls-auth-clients", Noticed(tls_auth_clients)),
    ("tls-auth-clients-user", Noticed(tls_auth_clients_user)),
    ("tls-replication", Noticed(|value, _| is_yes(value).then_some(NoticedLine::TlsReplication))),
    ("rename-command", Noticed(|command, _| unsupported("rename-command", command))),
    ("unixsocket", Noticed(|path, _| unsupported("unixsocket", path))),
    ("bind", Harmless(LISTEN)),
    ("client-output-buffer-limit", Harmless("use cfgserver serve --subscriber-queue-bytes to limit slow subscribers")),
    ("daemonize", Harmless(PROCESS)),
    ("dir", Harmless("use cfgserver serve --data-dir instead")),
    ("logfile", Harmless(LOG)),
    ("log-format", Harmless("use cfgserver serve --log-format instead")),
    ("loglevel", Harmless("use cfgserver serve --log-level instead")),
    ("maxclients", Harmless("use cfgserver serve --connections-max instead")),
    ("pidfile", Harmless(PROCESS)),
    ("port", Harmless(PORT)),
    ("sentinel deny-scripts-reconfig", Harmless("use cfgserver serve --deny-scripts-reconfig instead")),
    ("sentinel sentinel-pass", Harmless(OWN_SECRET)),
    ("sentinel sentinel-user", Harmless(OWN_SECRET)),
    ("supervised", Harmless(PROCESS)),
    ("syslog-enabled", Harmless(LOG)),
    ("syslog-facility", Harmless(LOG)),
    ("syslog-ident", Harmless(LOG)),
];

/// Returns the kind of a lower-case directive, or `None` if Redis does not know it.
pub(super) fn kind(directive: &str) -> Option<LineKind> {
    if let Some((_, kind)) = TABLE.iter().find(|(known, _)| *known == directive) {
        return Some(*kind);
    }
    if OF_TLS.contains(&directive) {
        return Some(Harmless(TLS));
    }
    let is_known = redis_settings::find(directive).is_some() || redis_settings::is_per_instance(directive);
    (is_known || IRRELEVANT.contains(&directive)).then_some(Harmless(IGNORED))
}

/// Returns the names that `--waive` accepts.
pub fn waivable_lines() -> impl Iterator<Item = &'static str> {
    let noticed = TABLE.iter().filter(|(_, kind)| matches!(kind, Noticed(_)));
    noticed.map(|(directive, _)| directive.trim_start_matches("sentinel ")).chain(["user"])
}

/// The first argument of each directive that applies to a whole Sentinel.
#[derive(Default)]
pub(super) struct LineValues(BTreeMap<String, String>);

impl LineValues {
    /// Records a value. As in Redis, the last one of a directive wins.
    pub(super) fn put(&mut self, directive: &str, value: &str) {
        self.0.insert(directive.to_owned(), value.to_owned());
    }

    pub(super) fn get(&self, directive: &str) -> &str {
        self.0.get(directive).map_or("", String::as_str)
    }

    pub(super) fn noticed(&self) -> NoticedLines {
        let noticed = TABLE.iter().filter_map(|(directive, kind)| match kind {
            Noticed(line_of) => line_of(self.get(directive), self),
            Login | Harmless(_) => None,
        });
        noticed.collect()
    }

    fn has_tls_port(&self) -> bool {
        !matches!(self.get("tls-port"), "" | "0")
    }
}

/// Returns the noticed lines among the settings of a group.
pub(crate) fn of_group(group: &SentinelGroup) -> NoticedLines {
    let mut values = LineValues::default();
    for (option, value) in &group.settings {
        match value {
            ImportValue::Plain(text) if *option == settings::TLS.name => values.put("tls-replication", text),
            ImportValue::Plain(text) => values.put(&format!("sentinel {option}"), text),
            ImportValue::Secret(_) | ImportValue::RenamedCommands(_) => {}
        }
    }
    values.noticed()
}

pub(super) fn is_yes(value: &str) -> bool {
    value.eq_ignore_ascii_case("yes")
}

fn text(value: &str) -> Option<String> {
    (!value.is_empty()).then(|| value.to_owned())
}

fn unsupported(directive: &str, value: &str) -> Option<NoticedLine> {
    (!value.is_empty()).then(|| NoticedLine::Unsupported(directive.to_owned()))
}

fn announce_hostnames(value: &str, all: &LineValues) -> Option<NoticedLine> {
    if is_yes(value) {
        return Some(NoticedLine::AnnounceHostnames);
    }
    is_yes(all.get("sentinel resolve-hostnames")).then_some(NoticedLine::AnnounceAddresses)
}

/// A Sentinel that announces the port on which it listens does what it would do without the line.
fn announce_port(value: &str, all: &LineValues) -> Option<NoticedLine> {
    const SENTINEL_PORT: u16 = 26_379;
    let port: u16 = value.parse().ok().filter(|port| *port != 0)?;
    let plain_port = all.get("port").parse().unwrap_or(SENTINEL_PORT);
    let is_own = port == plain_port || all.get("tls-port") == value;
    (!is_own).then_some(NoticedLine::AnnouncePort(port))
}

fn tls_auth_clients(value: &str, all: &LineValues) -> Option<NoticedLine> {
    if !all.has_tls_port() {
        return None;
    }
    // Redis requires certificates by default.
    let is_required = value.is_empty() || is_yes(value);
    Some(if is_required { NoticedLine::ClientCertificatesRequired } else { NoticedLine::ClientCertificatesOptional })
}

fn tls_auth_clients_user(field: &str, all: &LineValues) -> Option<NoticedLine> {
    if !all.has_tls_port() || field.eq_ignore_ascii_case("off") {
        return None;
    }
    unsupported("tls-auth-clients-user", field)
}

/// The TLS directives that only matter with `tls-port` or `tls-replication`.
const OF_TLS: &[&str] = &[
    "tls-auto-reload-interval",
    "tls-ca-cert-dir",
    "tls-ca-cert-file",
    "tls-cert-file",
    "tls-ciphers",
    "tls-ciphersuites",
    "tls-client-cert-file",
    "tls-client-key-file",
    "tls-client-key-file-pass",
    "tls-cluster",
    "tls-dh-params-file",
    "tls-key-file",
    "tls-key-file-pass",
    "tls-prefer-server-ciphers",
    "tls-protocols",
    "tls-session-cache-size",
    "tls-session-cache-timeout",
    "tls-session-caching",
];

/// Directives of Redis 2.6 to 8 and Valkey up to 9 that are ignored, besides those in the tables of
/// `cfgserver_model::redis_settings`.
const IRRELEVANT: &[&str] = &[
    "acl-pubsub-default",
    "always-show-logo",
    "aof-disable-auto-gc",
    "aof-rewrite-cpulist",
    "aof-timestamp-enabled",
    "appendonly",
    "availability-zone",
    "bgsave-cpulist",
    "bio-cpulist",
    "client-default-resp",
    "cluster-announce-client-ipv4",
    "cluster-announce-client-ipv6",
    "cluster-announce-human-nodename",
    "cluster-blacklist-ttl",
    "cluster-enabled",
    "cluster-ping-interval",
    "cluster-preferred-endpoint-type",
    "cluster-replica-no-failover",
    "cluster-slave-no-failover",
    "cluster-slot-stats-enabled",
    "commandlog-execution-slower-than",
    "commandlog-large-reply-max-len",
    "commandlog-large-request-max-len",
    "commandlog-reply-larger-than",
    "commandlog-request-larger-than",
    "commandlog-slow-execution-max-len",
    "crash-log-enabled",
    "crash-memcheck-enabled",
    "databases",
    "debug-context",
    "disable-thp",
    "dual-channel-replication-enabled",
    "enable-debug-assert",
    "enable-debug-command",
    "enable-module-command",
    "enable-protected-configs",
    "events-per-io-thread",
    "extended-redis-compatibility",
    "gopher-enabled",
    "hide-user-data-from-log",
    "ignore-warnings",
    "import-mode",
    "io-threads",
    "io-threads-always-active",
    "io-threads-do-reads",
    "key-load-delay",
    "latency-tracking-info-percentiles",
    "list-max-ziplist-entries",
    "list-max-ziplist-value",
    "loading-process-events-interval-bytes",
    "loadmodule",
    "locale-collate",
    "log-timestamp-format",
    "lua-enable-insecure-api",
    "lua-replicate-commands",
    "masterauth",
    "masteruser",
    "max-new-connections-per-cycle",
    "max-new-tls-connections-per-cycle",
    "mptcp",
    "oom-score-adj",
    "oom-score-adj-values",
    "prefetch-batch-max-size",
    "primaryauth",
    "primaryuser",
    "propagation-error-behavior",
    "protected-mode",
    "rdb-del-sync-files",
    "rdb-key-save-delay",
    "rdb-version-check",
    "rdbchecksum",
    "rdma-bind",
    "rdma-completion-vector",
    "rdma-port",
    "rdma-rx-size",
    "repl-diskless-sync-period",
    "repl-mptcp",
    "repl-rdb-channel",
    "replica-announced",
    "replica-full-sync-buffer-limit",
    "replica-ignore-disk-write-errors",
    "replica-priority",
    "replica-read-only",
    "req-res-logfile",
    "sanitize-dump-payload",
    "server-cpulist",
    "set-max-listpack-entries",
    "set-max-listpack-value",
    "set-proc-title",
    "shutdown-on-sigint",
    "shutdown-on-sigterm",
    "slave-announced",
    "slave-priority",
    "slave-read-only",
    "slot-migration-max-failover-repl-bytes",
    "socket-mark-id",
    "tcp-backlog",
    "unixsocketgroup",
    "unixsocketperm",
    "use-exit-on-panic",
    "watchdog-period",
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_ignored_directive_is_in_one_list_only() {
        for name in IRRELEVANT {
            assert!(matches!(kind(name), Some(Harmless(IGNORED))), "{name}");
            assert!(redis_settings::find(name).is_none(), "{name} is in the other table as well");
        }
        assert!(matches!(kind("maxmemory"), Some(Harmless(IGNORED))));
        assert!(kind("dance").is_none());
        assert!(kind("announce-ip").is_none(), "it needs the word sentinel");
    }
}
