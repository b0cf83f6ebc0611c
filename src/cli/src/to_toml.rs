//! Writes the effective configuration of a node as TOML, which `--config` can read again.

use std::path::PathBuf;

use cfgserver_ctl::fleet_file::toml_number;
use cfgserver_node::{BootstrapMode, ServeConfig};
use clap::ValueEnum;
use toml_edit::{Table, Value};

use crate::{ConfigDraft, Peers, YesNo};

/// Renders the configuration as TOML. Includes the paths of secret files, but not the secrets.
pub(super) fn to_toml(config: &ServeConfig) -> String {
    table(config).to_string()
}

/// Like [`to_toml`], without the id and the address where they are left to the node's data.
pub(super) fn draft_to_toml(draft: &ConfigDraft) -> String {
    let mut table = table(&draft.config);
    if draft.node_id.is_none() {
        table.remove("node-id");
    }
    if draft.advertise.is_none() {
        table.remove("advertise");
    }
    table.to_string()
}

fn table(config: &ServeConfig) -> Table {
    let yes_no = |yes: bool| keyword(if yes { &YesNo::Yes } else { &YesNo::No });
    let path = |path: &PathBuf| text(path.display());
    let (tls, limits) = (&config.tls, &config.limits);
    let (server, client) = (tls.files.server.as_ref(), tls.files.client.as_ref());
    let (peers, join) = match &config.bootstrap {
        BootstrapMode::SingleNode => (None, None),
        BootstrapMode::Peers(peers) => (Some(Peers { addresses: peers.clone(), has_ids: true }), None),
        BootstrapMode::Join(seed) => (None, Some(seed)),
    };
    let lost_writes = config.lost_writes.as_ref();
    let listen = if tls.is_required { "tls-listen" } else { "listen" };
    let lines = [
        ("node-id", Some(toml_number(config.node_id))),
        (listen, Some(text(config.listen))),
        ("tls-listen", tls.listen.map(text)),
        ("tls-cert-file", server.map(|own| path(&own.certificate))),
        ("tls-key-file", server.map(|own| path(&own.key))),
        ("tls-client-cert-file", client.map(|own| path(&own.certificate))),
        ("tls-client-key-file", client.map(|own| path(&own.key))),
        ("tls-ca-cert-file", tls.files.ca.as_ref().map(path)),
        ("tls-auth-clients", Some(keyword(&tls.files.auth_clients))),
        ("tls-peers", Some(yes_no(tls.to_peers))),
        ("sentinel-listen", config.sentinel_listen.map(text)),
        ("proxy-listen", config.proxy_listen.map(text)),
        ("proxy-allow", config.proxy_allow.as_ref().map(text)),
        ("outside-listen", config.outside_listen.map(text)),
        ("outside-address", config.outside_address.as_ref().map(text)),
        ("http-listen", config.http_listen.map(text)),
        ("data-dir", Some(path(&config.data_dir))),
        ("lost-writes-dir", lost_writes.map(|folder| path(&folder.path))),
        ("lost-writes-bytes", Some(toml_number(lost_writes.map_or(0, |folder| folder.bytes_max)))),
        ("peers", peers.map(text)),
        ("join", join.map(text)),
        ("advertise", Some(text(&config.advertise))),
        ("cluster-secret-file", config.cluster_secret_file.as_ref().map(path)),
        ("previous-cluster-secret-file", config.previous_cluster_secret_file.as_ref().map(path)),
        ("initial-password-file", config.initial_password_file.as_ref().map(path)),
        ("default-password-file", config.default_password_file.as_ref().map(path)),
        ("run-password-file", config.run_password_file.as_ref().map(path)),
        ("initial-admin-hash", config.initial_admin_hash.as_ref().map(|hash| text(hash.as_str()))),
        ("initial-maintenance", Some(yes_no(config.initial_maintenance))),
        ("initial-protect-local", config.initial_protect_local.then(|| yes_no(true))),
        ("initial-defaults", config.initial_defaults.as_ref().map(text)),
        ("log-level", Some(keyword(&config.log_level))),
        ("log-format", Some(keyword(&config.log_format))),
        ("strict-sentinel", Some(yes_no(config.strict_sentinel))),
        ("protected", config.protected.map(yes_no)),
        ("protect-new-cluster", config.protect_new_cluster.then(|| yes_no(true))),
        ("read-policy", Some(keyword(&config.read_policy))),
        ("probed-by", Some(text(config.probed_by.as_str()))),
        ("deny-scripts-reconfig", Some(yes_no(config.deny_scripts_reconfig))),
        ("run-scripts", Some(keyword(&config.run_scripts))),
        ("round-trip-ms", Some(toml_number(limits.round_trip.ms()))),
        ("connections-max", Some(toml_number(limits.connections_max))),
        ("connections-reserve", Some(toml_number(limits.connections_reserve))),
        ("subscriber-queue-bytes", Some(toml_number(limits.subscriber_queue_bytes))),
        ("half-frame-ms", Some(toml_number(limits.partial_request_timeout.as_millis()))),
        ("forward-ms", Some(toml_number(limits.write_timeout.as_millis()))),
        ("probe-floor-ms", Some(toml_number(limits.probe_interval_min.as_millis()))),
        ("info-every-ms", Some(toml_number(limits.info_interval.as_millis()))),
        ("stall-ms", Some(toml_number(limits.stall_threshold.as_millis()))),
    ];
    let set = lines.into_iter().filter_map(|(name, value)| Some((name, value?)));
    set.collect()
}

fn text(value: impl ToString) -> Value {
    value.to_string().into()
}

/// The spelling of a value on the command line.
fn keyword(value: &impl ValueEnum) -> Value {
    let word = value.to_possible_value();
    word.as_ref().map_or("", |word| word.get_name()).into()
}

#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::expect_used)]
mod tests {
    use std::path::Path;

    use cfgserver_test_support::certificates::Authority;
    use clap::{Args, Command};

    use super::*;
    use crate::Layer;
    use crate::check::config_of;

    fn read(text: &str) -> ServeConfig {
        config_of(Layer::from_toml(text.as_bytes(), Path::new("shown")).unwrap()).unwrap()
    }

    #[test]
    fn the_toml_reads_back_as_the_same_configuration() {
        for text in [
            "",
            "node-id = 2\nlisten = \"[::1]:5\"\npeers = \"2=[::1]:5,3=localhost:7\"\nstrict-sentinel = \"yes\"\nprotected = \"yes\"\nread-policy = \"contact\"",
            "proxy-listen = \"[::1]:9\"\nproxy-allow = \"10.0.0.0/8, ::1\"\njoin = \"127.0.0.1:9\"\nlog-format = \"json\"\nlog-level = \"trace\"\nstall-ms = 123\nprotect-new-cluster = \"yes\"",
            "data-dir = \"/a \\\"b\\\" \\\\ \\u0001 c\"\nconnections-max = 999\nround-trip-ms = 300",
            "initial-defaults = \"\"\ninitial-maintenance = \"no\"\nlost-writes-bytes = 0",
            "initial-defaults = \"refused-after-milliseconds=50, down-after-milliseconds=700\"",
        ] {
            let config = read(text);
            assert_eq!(read(&to_toml(&config)), config, "{}", to_toml(&config));
        }
    }

    #[test]
    fn the_toml_has_every_option_but_not_the_secret() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), "open sesame").unwrap();
        let path = file.path().display();
        let secret = format!("cluster-secret-file = \"{path}\"\nprevious-cluster-secret-file = \"{path}\"\n");
        let authority = Authority::new();
        let files = authority.options("node") + &authority.client_options("client");
        let listen = "listen = \"127.0.0.1:7\"\ntls-listen = \"127.0.0.1:6\"\n";
        let secured = to_toml(&read(&format!("{files}{listen}")));
        let founding = to_toml(&read(&format!(
            "{secret}initial-password-file = \"{path}\"\ndefault-password-file = \"{path}\"\nrun-password-file = \"{path}\"\npeers = \"1=127.0.0.1:26379\"\nprotected = \"no\"\ninitial-defaults = \"down-after-milliseconds=700\""
        )));
        let joining = to_toml(&read(&format!(
            "{secret}join = \"127.0.0.1:9\"\nproxy-listen = \"127.0.0.1:5\"\nsentinel-listen = \"127.0.0.1:2\"\noutside-listen = \"127.0.0.1:3\"\noutside-address = \"db:3\"\nproxy-allow = \"::1\"\nhttp-listen = \"127.0.0.1:4\"\ninitial-maintenance = \"yes\"\ninitial-protect-local = \"yes\"\ninitial-admin-hash = \"{:064}\"\nlost-writes-dir = \"/lost\"\nprotect-new-cluster = \"yes\"",
            1
        )));
        let shown = founding + &joining + &secured;
        for option in Layer::augment_args(Command::new("test")).get_arguments() {
            let name = option.get_long().unwrap();
            assert!(name == "config" || shown.contains(&format!("{name} = ")), "{name}");
        }
        assert!(!shown.contains("sesame"));
    }
}
