//! Where commands find the nodes without options: in an operator's `client.toml`, or in the configuration of this host's node.

use std::io::ErrorKind;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};

use anyhow::{anyhow, ensure};
use cfgserver_io::files::{self, CONFIG_BYTES_MAX};
use cfgserver_model::HostPort;
use cfgserver_model::text::toml_file::argument;
use toml::de::DeValue;

use crate::file::read_entries;
use crate::{EnvVars, Layer};

/// Names another file than the usual one.
const VARIABLE: &str = "CFGSERVER_CLIENT_CONFIG";
pub(super) const NAME: &str = "client.toml";
/// The folder of the packaged service's files.
pub(super) const PACKAGE_FOLDER: &str = "/etc/cfgserver";
const KEYS: [&str; 8] =
    ["nodes", "user", "password-file", "tls", "tls-ca-cert-file", "tls-cert-file", "tls-key-file", "tls-name"];

/// The nodes of a cluster, and how to log in to them.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct ClientFile {
    pub(super) nodes: Vec<HostPort>,
    pub(super) user: Option<String>,
    pub(super) password_file: Option<PathBuf>,
    pub(super) tls: bool,
    pub(super) tls_ca_cert_file: Option<PathBuf>,
    pub(super) tls_cert_file: Option<PathBuf>,
    pub(super) tls_key_file: Option<PathBuf>,
    pub(super) tls_name: Option<String>,
}

impl ClientFile {
    /// Reads the operator's file, if there is one.
    pub(super) fn find(environment: &EnvVars) -> anyhow::Result<Option<Self>> {
        let variable = |name: &str| {
            let found = environment.iter().find(|(known, value)| known == name && !value.is_empty());
            found.map(|(_, value)| PathBuf::from(value))
        };
        let folder = variable("XDG_CONFIG_HOME").or_else(|| Some(variable("HOME")?.join(".config")));
        let named = variable(VARIABLE);
        let Some(path) = named.clone().or_else(|| Some(folder?.join("cfgserver").join(NAME))) else {
            return Ok(None);
        };
        match files::read(&path, CONFIG_BYTES_MAX) {
            Ok(content) => Self::parse(&content, &path).map(Some),
            // A service user's home may be out of its reach.
            Err(error) if named.is_none() && (error.kind() == ErrorKind::NotFound || !path.exists()) => Ok(None),
            Err(error) => Err(anyhow!("cannot read {}: {error}", path.display())),
        }
    }

    /// Paths are relative to the folder of the file.
    fn parse(content: &[u8], path: &Path) -> anyhow::Result<Self> {
        let (mut file, folder) = (Self::default(), path.parent().unwrap_or(Path::new("")));
        read_entries(content, path, &KEYS.map(str::to_owned), |name, value| {
            let text = || {
                let text = argument(value).filter(|text| !text.is_empty());
                text.ok_or_else(|| format!("{name}: expected a string that is not empty"))
            };
            let in_home = |text: &str| Some(std::env::home_dir()?.join(text.strip_prefix("~/")?));
            let beside = || text().map(|text| in_home(&text).or_else(|| Some(folder.join(text))));
            match name {
                "nodes" => file.nodes = nodes(value).map_err(|fault| format!("nodes: {fault}"))?,
                "user" => file.user = Some(text()?),
                "password-file" => file.password_file = beside()?,
                "tls" => {
                    file.tls = match text()?.to_ascii_lowercase().as_str() {
                        "yes" | "true" => true,
                        "no" | "false" => false,
                        _ => return Err("tls: expected true or false".to_owned()),
                    }
                }
                "tls-ca-cert-file" => file.tls_ca_cert_file = beside()?,
                "tls-cert-file" => file.tls_cert_file = beside()?,
                "tls-key-file" => file.tls_key_file = beside()?,
                _ => file.tls_name = Some(text()?),
            }
            Ok(())
        })?;
        let path = path.display();
        ensure!(!file.nodes.is_empty(), "{path} names no nodes: add nodes = [\"HOST\", ...]");
        ensure!(file.user.is_none() || file.password_file.is_some(), "{path}: user needs password-file");
        Ok(file)
    }
}

/// Reads a list of nodes, or one string with commas.
fn nodes(value: &DeValue<'_>) -> anyhow::Result<Vec<HostPort>> {
    let values = match value {
        DeValue::Array(values) => Vec::from_iter(values.iter().map(|value| value.get_ref())),
        value => vec![value],
    };
    let mut nodes = Vec::new();
    for value in values {
        let DeValue::String(text) = value else {
            return Err(anyhow!("expected a list of strings"));
        };
        for word in text.split(',') {
            nodes.push(HostPort::parse_node(word.trim())?);
        }
    }
    Ok(nodes)
}

/// The packaged node of this host.
pub(super) struct LocalNode {
    pub(super) address: HostPort,
    /// The nodes with which it has bootstrapped, or that it has joined.
    pub(super) peers: Vec<HostPort>,
    /// Its TLS files, if it has no port without TLS.
    pub(super) tls: Option<ClientFile>,
}

/// Returns `None` if its configuration cannot be read.
pub(super) fn local_node() -> Option<LocalNode> {
    node_of(local_node_options()?)
}

/// Returns the options in the configuration of this host's node, or `None` if it cannot be read.
pub(super) fn local_node_options() -> Option<Layer> {
    let path = Path::new(PACKAGE_FOLDER).join("node.toml");
    Layer::from_toml(&files::read(&path, CONFIG_BYTES_MAX).ok()?, &path).ok()
}

fn node_of(layer: Layer) -> Option<LocalNode> {
    let (listen, peers, join) = (layer.listen.or(layer.tls_listen), layer.peers, layer.join);
    let tls = layer.listen.is_none().then(|| ClientFile {
        tls: true,
        tls_ca_cert_file: layer.tls_ca_cert_file.or(layer.tls_cert_file.clone()),
        tls_cert_file: layer.tls_client_cert_file.or(layer.tls_cert_file),
        tls_key_file: layer.tls_client_key_file.or(layer.tls_key_file),
        ..ClientFile::default()
    });
    let ip = Some(listen?.ip().to_canonical()).filter(|ip| !ip.is_unspecified());
    Some(LocalNode {
        tls,
        address: HostPort { host: ip.unwrap_or(Ipv4Addr::LOCALHOST.into()).to_string(), port: listen?.port() },
        peers: peers.into_iter().flat_map(|peers| peers.addresses.into_values()).chain(join).collect(),
    })
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Result<ClientFile, String> {
        ClientFile::parse(text.as_bytes(), Path::new("/home/a/client.toml")).map_err(|error| error.to_string())
    }

    #[test]
    fn other_spellings_give_the_same_file() {
        let file = parse("nodes = [\"a\", \"b:1\"]\nuser = \"ops\"\npassword-file = \"secret\"\ntls = true\n").unwrap();
        assert_eq!(file.password_file, Some("/home/a/secret".into()));
        assert_eq!(Vec::from_iter(file.nodes.iter().map(ToString::to_string)), ["a:26379", "b:1"]);
        let other = "\u{feff}Nodes = \"a, b:1\"\r\nUSER = 'ops'\r\npassword_file = \"/home/a/secret\"\r\ntls = \"Yes\"";
        assert_eq!(parse(other).unwrap(), file);
    }

    #[test]
    fn the_local_node_needs_tls_only_without_a_plain_port() {
        let node =
            |text: &str| node_of(Layer::from_toml(text.as_bytes(), Path::new("/etc/node.toml")).unwrap()).unwrap();
        let tls = "tls-listen = \"0.0.0.0:26380\"\ntls-cert-file = \"/a.crt\"\ntls-key-file = \"/a.key\"\n";
        let only_tls = node(&format!("{tls}tls-ca-cert-file = \"/ca.crt\""));
        assert_eq!(only_tls.address.to_string(), "127.0.0.1:26380");
        let expected = ClientFile {
            tls: true,
            tls_ca_cert_file: Some("/ca.crt".into()),
            tls_cert_file: Some("/a.crt".into()),
            tls_key_file: Some("/a.key".into()),
            ..ClientFile::default()
        };
        assert_eq!(only_tls.tls, Some(expected));
        let both = node(&format!("{tls}listen = \"10.0.0.1:26379\""));
        assert_eq!((both.address.to_string(), both.tls), ("10.0.0.1:26379".to_owned(), None));
    }

    #[test]
    fn a_wrong_file_is_refused_with_the_cause() {
        for (text, fault) in [
            ("", "names no nodes"),
            ("node = \"a\"", "line 1: unknown field `node`"),
            ("nodes = [1]", "line 1: nodes: expected a list of strings"),
            ("nodes = \"a\"\nuser = \"ops\"", "user needs password-file"),
            ("nodes = \"a\"\ntls = \"maybe\"", "line 2: tls"),
        ] {
            assert!(parse(text).unwrap_err().contains(fault), "{text}");
        }
    }
}
