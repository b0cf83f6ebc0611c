//! Finds the certificates with which `cfgserver snapshot` reaches the instances, and starts it.

use anyhow::Context as _;
use cfgserver_client::ask::block_on;
use cfgserver_client::login::ClusterClient;
use cfgserver_client::tls::certificate_pair;
use cfgserver_ctl::snapshot::{self, SnapshotOptions};
use cfgserver_io::tls::{Tls, TlsFiles};

use crate::nodes::{QueryArgs, invocation_with_nodes, nodes};
use crate::run::StopSignals;
use crate::{EnvVars, Invocation, UsageError, client_file};

pub(super) fn read(mut line: QueryArgs<SnapshotOptions>, variables: EnvVars) -> Result<Invocation, UsageError> {
    let given = if line.nodes.tls.has_ca() { Some(line.nodes.tls.load_server_tls()?) } else { None };
    let (nodes, _) = nodes(line.nodes, variables)?;
    Ok(invocation_with_nodes(nodes, move |nodes| {
        block_on(async {
            let mut signals = StopSignals::new()?;
            let certificates = || given.map_or_else(|| default_certificates(nodes), Ok);
            // Dropping the work removes its unfinished folder.
            tokio::select! {
                biased;
                signal = signals.received() => anyhow::bail!("interrupted by {signal}. {}", snapshot::NOTHING_SAVED),
                ended = snapshot::run(&line.own, nodes, certificates) => ended,
            }
        })
    }))
}

/// Returns the certificates of the connection to the nodes, or else those of this host's node.
fn default_certificates(nodes: &ClusterClient) -> anyhow::Result<Tls> {
    if let Some(client) = &nodes.login.tls {
        return Ok(client.certificates().clone());
    }
    let node = client_file::local_node_options().filter(|node| node.tls_ca_cert_file.is_some()).context(
        "the instances use TLS: add --tls-ca-cert-file, and --tls-cert-file with --tls-key-file if they require a certificate",
    )?;
    let client = certificate_pair(node.tls_client_cert_file, node.tls_client_key_file).map_err(anyhow::Error::msg)?;
    let server = certificate_pair(node.tls_cert_file, node.tls_key_file).map_err(anyhow::Error::msg)?;
    Ok(Tls::load(TlsFiles { client: client.or(server), ca: node.tls_ca_cert_file, ..TlsFiles::default() })?)
}
