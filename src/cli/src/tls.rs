//! Validates a node's TLS options.

use std::net::SocketAddr;

use anyhow::{anyhow, bail};
use cfgserver_client::tls::certificate_pair;
use cfgserver_io::tls::{AuthClients, Tls, TlsFiles};
use cfgserver_node::{BootstrapMode, TlsConfig};

use crate::{Layer, YesNo};

/// Takes the TLS options out of the merged settings, validates them and loads the files they name.
/// Also returns warnings about expired certificates.
pub(super) fn take(layer: &mut Layer, founding: &BootstrapMode) -> anyhow::Result<(TlsConfig, Vec<String>)> {
    let server = (layer.tls_cert_file.take(), layer.tls_key_file.take());
    let client = (layer.tls_client_cert_file.take(), layer.tls_client_key_file.take());
    let ca = layer.tls_ca_cert_file.take();
    let usual = AuthClients::default_for(ca.as_deref());
    let pair = |(certificate, key), options: &str| {
        certificate_pair(certificate, key).map_err(|_| anyhow!("{options} must be set together"))
    };
    let files = TlsFiles {
        server: pair(server, "tls-cert-file and tls-key-file")?,
        client: pair(client, "tls-client-cert-file and tls-client-key-file")?,
        ca,
        auth_clients: layer.tls_auth_clients.unwrap_or(usual),
    };
    let is_required = layer.listen.is_none() && layer.tls_listen.is_some();
    let towards_peers = layer.tls_peers == Some(YesNo::Yes);
    if layer.tls_listen.is_some() && files.server.is_none() {
        bail!("tls-listen needs a certificate: set tls-cert-file and tls-key-file");
    }
    if files.auth_clients != AuthClients::No && files.ca.is_none() {
        bail!("tls-auth-clients needs a CA to verify clients: set tls-ca-cert-file");
    }
    if towards_peers && (files.server.is_none() || files.ca.is_none()) {
        bail!("tls-peers yes needs tls-cert-file, tls-key-file and tls-ca-cert-file");
    }
    let is_alone = match founding {
        BootstrapMode::SingleNode => true,
        BootstrapMode::Peers(peers) => peers.len() == 1,
        BootstrapMode::Join(_) => false,
    };
    if is_required && !towards_peers && !is_alone {
        bail!(
            "tls-listen without listen needs tls-peers yes: plaintext connections between the nodes would be refused",
        );
    }
    let tls = Tls::load(files.clone())?;
    let expired = tls.expired().into_iter();
    let warnings = expired.map(|option| format!("the certificate in {option} has expired"));
    let config =
        TlsConfig { is_required, listen: layer.tls_listen.filter(|_| !is_required), to_peers: towards_peers, files };
    Ok((config, warnings.collect()))
}

/// Checks that an additional listener has its own non-zero port number, even on a different IP
/// address. Error replies redirect clients between listeners by port number alone.
pub(super) fn check_port(
    (option, address): (&str, Option<SocketAddr>),
    (other_option, other): (&str, Option<SocketAddr>),
) -> anyhow::Result<()> {
    match (address, other) {
        (Some(address), _) if address.port() == 0 => bail!("{option} needs a port other than 0"),
        (Some(address), Some(other)) if address.port() == other.port() => {
            bail!("{option} {address} must use a different port from {other_option} {other}")
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::expect_used)]
mod tests {
    use std::path::Path;

    use cfgserver_node::ServeConfig;
    use cfgserver_test_support::certificates::Authority;

    use super::*;
    use crate::check::config_of;

    fn checked(lines: &[&str]) -> Result<ServeConfig, String> {
        let layer = Layer::from_toml(lines.join("\n").as_bytes(), Path::new("test")).unwrap();
        config_of(layer).map_err(|error| error.to_string())
    }

    #[test]
    fn a_node_with_a_tls_listener_alone_has_its_address() {
        let authority = Authority::new();
        let files = authority.options("node");
        let config = checked(&["tls-listen = \"127.0.0.1:7\"", &files]).unwrap();
        assert!(config.tls.is_required && config.tls.listen.is_none());
        assert_eq!((config.listen.port(), config.advertise.port), (7, 7));
        let both = ["listen = \"127.0.0.1:6\"", "tls-listen = \"127.0.0.1:7\"", &files];
        let config = checked(&both).unwrap();
        assert!(!config.tls.is_required && config.tls.listen.is_some());
        assert_eq!((config.listen.port(), config.advertise.port), (6, 6));
        assert_eq!(config.tls.files.auth_clients, AuthClients::Yes);
    }

    #[test]
    fn contradicting_options_are_refused() {
        let authority = Authority::new();
        let files = authority.options("node");
        let listen = "tls-listen = \"127.0.0.1:7\"";
        for (lines, fault) in [
            (vec![listen], "tls-listen needs a certificate"),
            (vec!["tls-peers = \"yes\""], "tls-peers yes needs tls-cert-file"),
            (vec!["tls-auth-clients = \"yes\""], "set tls-ca-cert-file"),
            (vec!["tls-cert-file = \"/a\""], "must be set together"),
            (vec![listen, &files, "join = \"127.0.0.1:9\""], "needs tls-peers yes"),
            (vec![listen, "listen = \"127.0.0.1:7\"", &files], "must use a different port from listen"),
            (vec![listen, "proxy-listen = \"127.0.0.1:7\"", &files], "must use a different port from"),
            (vec!["tls-ca-cert-file = \"/does/not/exist\""], "/does/not/exist: cannot be read"),
        ] {
            let error = checked(&lines).unwrap_err();
            assert!(error.contains(fault) && error.lines().count() == 1, "{lines:?}: {error}");
        }
    }
}
