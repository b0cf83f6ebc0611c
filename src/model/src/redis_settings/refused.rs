//! Redis settings that cannot be managed fleet-wide, with advice on what to do instead.

/// Settings that intentionally differ from one instance to the next.
const PER_INSTANCE: &[&str] = &[
    "aclfile",
    "aof_rewrite_cpulist",
    "appenddirname",
    "appendfilename",
    "bgsave_cpulist",
    "bind",
    "bind-source-addr",
    "bio_cpulist",
    "cluster-announce-bus-port",
    "cluster-announce-hostname",
    "cluster-announce-ip",
    "cluster-announce-port",
    "cluster-announce-tls-port",
    "cluster-config-file",
    "cluster-port",
    "dbfilename",
    "dir",
    "logfile",
    "pidfile",
    "port",
    "proc-title-template",
    "replica-announce-ip",
    "replica-announce-port",
    "replicaof",
    "server_cpulist",
    "slave-announce-ip",
    "slave-announce-port",
    "slaveof",
    "syslog-ident",
    "tls-port",
    "unixsocket",
];

/// Settings that Redis reads only at startup.
const ONLY_AT_START: &[&str] = &[
    "always-show-logo",
    "cluster-enabled",
    "daemonize",
    "databases",
    "disable-thp",
    "enable-debug-command",
    "enable-module-command",
    "enable-protected-configs",
    "include",
    "io-threads",
    "io-threads-do-reads",
    "loadmodule",
    "rdbchecksum",
    "rename-command",
    "supervised",
    "syslog-enabled",
    "syslog-facility",
    "tcp-backlog",
    "unixsocketperm",
];

/// Other rejected settings, each with its reason.
const OTHERS: &[(&str, &str)] = &[
    (
        "appendonly",
        "an instance that restarts before its first append-only file is complete starts empty. Set it on one instance at a time with \
         redis-cli, and send CONFIG REWRITE when INFO shows aof_rewrite_in_progress:0",
    ),
    (
        "cluster-replica-no-failover",
        "with the same value everywhere, no replica would take over. Set it on the instance, in redis.conf",
    ),
    ("masteruser", "it must change together with the password. See docs/security/tls.md"),
    (
        "replica-priority",
        "with the same value everywhere, no replica is preferred, and with 0 none is promoted. Set it on the instance, in redis.conf",
    ),
    ("replica-read-only", "writes to a replica are lost. Set it on the instance, in redis.conf"),
];

/// Returns why a Redis setting cannot be managed fleet-wide, and what to do instead.
pub(super) fn instead(name: &str) -> Option<&'static str> {
    let name = name.to_ascii_lowercase();
    let name = name.as_str();
    if matches!(name, "replicaof" | "slaveof") {
        return Some("the cluster decides which instance is the primary. Move it with: cfgserver failover GROUP");
    }
    if matches!(name, "masterauth" | "requirepass") {
        return Some(
            "a password must be changed on the instances and in the groups together. See docs/security/tls.md",
        );
    }
    if is_per_instance(name) {
        return Some("it is specific to one instance. Set it there, in redis.conf");
    }
    if ONLY_AT_START.contains(&name) {
        return Some("Redis reads it only when it starts. Set it in redis.conf");
    }
    if name.starts_with("tls-") {
        return Some("it depends on the files of each host. Set it in redis.conf");
    }
    let modern = name.replacen("slave-", "replica-", 1);
    let found = OTHERS.iter().find(|(other, _)| *other == modern);
    found.map(|(_, instead)| *instead)
}

/// Whether the setting intentionally differs between instances.
pub fn is_per_instance(name: &str) -> bool {
    PER_INSTANCE.contains(&name)
}

/// Whether the setting's value must be hidden. Matches on the name's suffix, because forks use
/// their own names: `masterauth` is `primaryauth` in Valkey.
pub fn is_secret(name: impl AsRef<[u8]>) -> bool {
    let name = name.as_ref();
    let ends_with = |end: &&str| name[name.len().saturating_sub(end.len())..].eq_ignore_ascii_case(end.as_bytes());
    ["auth", "pass", "password", "secret"].iter().any(ends_with)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn passwords_are_secret_under_every_name() {
        for name in ["masterauth", "primaryauth", "requirepass", "tls-key-file-pass"] {
            assert!(is_secret(name), "{name}");
        }
        assert!(!is_secret("tls-auth-clients") && !is_secret("masteruser"));
    }
}
