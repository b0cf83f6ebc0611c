//! The agent's connections to nodes, including authentication.
//!
//! Unlike `redis::Link`, a connection can also read unsolicited Pub/Sub messages.

use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::sync::Mutex;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use cfgserver_client::ask::request;
use cfgserver_client::login::ClientCredentials;
use cfgserver_client::replies::{NODE_PROBE_COMMAND, ReplyError, check_server_kind};
use cfgserver_client::tls::TlsOptions;
use cfgserver_io::lock;
use cfgserver_io::net::{self, Stream};
use cfgserver_io::secret::{Secret, SecretError};
use cfgserver_io::tls::TlsClient;
use cfgserver_model::resp::{Reply, ReplyDecoder, ReplyLimits, encode_request};
use cfgserver_redis::{SentSecrets, auth_error};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::pools::ProxyLocation;
use super::replies::NodeInfo;
use crate::Config;

const READ_BYTES: usize = 4 << 10;
/// Reply size limits, large enough for SENTINEL REPLICAS with a thousand replicas. No node sends
/// more.
const LIMITS: ReplyLimits = ReplyLimits {
    depth_max: 4,
    elements_max: 1 << 17,
    line_bytes_max: 4 << 10,
    bulk_bytes_max: 1 << 20,
    reply_bytes_max: 4 << 20,
};

/// A RESP connection to a node. Unusable after any error.
pub(super) struct Connection {
    /// User name, for error messages; empty for the default user.
    user: String,
    stream: Stream,
    input: BytesMut,
    decoder: ReplyDecoder,
    secrets: SentSecrets,
}

impl Connection {
    /// Resolves the host name, connects, and verifies that the peer is a cfgserver node, each
    /// within `limit`. Any other kind of server receives nothing beyond that check.
    pub(super) async fn open(
        user: &str,
        tls: Option<&TlsClient>,
        host_port: &str,
        limit: Duration,
    ) -> Result<Self, String> {
        let stream = net::connect_with_tls(tls, host_port, limit).await.map_err(|error| error.to_string())?;
        let mut connection = Self {
            user: user.to_owned(),
            stream,
            input: BytesMut::new(),
            decoder: ReplyDecoder::new(LIMITS),
            secrets: SentSecrets::default(),
        };
        let reply = connection.query(request(&[NODE_PROBE_COMMAND]), limit).await?;
        check_server_kind(NODE_PROBE_COMMAND, &reply).map_err(|fault| fault.to_string())?;
        Ok(connection)
    }

    /// IP address and port of the node.
    pub(super) fn peer(&self) -> Result<SocketAddr, String> {
        self.stream.peer_addr().map_err(|error| error.to_string())
    }

    /// Returns the local IP address and port.
    pub(super) fn local(&self) -> Result<SocketAddr, String> {
        self.stream.local_addr().map_err(|error| error.to_string())
    }

    /// Sends requests in one write.
    pub(super) async fn send(&mut self, requests: &[Vec<Bytes>]) -> Result<(), String> {
        let mut output = BytesMut::new();
        for request in requests {
            self.secrets.record_request(request);
            encode_request(request, &mut output);
        }
        self.stream.write_all(&output).await.map_err(|error| error.to_string())
    }

    /// Returns the next reply or Pub/Sub message. Cancel-safe.
    pub(super) async fn next(&mut self) -> Result<Reply, String> {
        loop {
            let reply = self.decoder.decode(&mut self.input);
            if let Some(reply) = reply.map_err(|error| format!("malformed RESP2: {error}"))? {
                if self.input.is_empty() {
                    self.input = BytesMut::new();
                }
                return Ok(self.secrets.redact_reply(reply));
            }
            self.input.reserve(READ_BYTES);
            let read = self.stream.read_buf(&mut self.input).await;
            if read.map_err(|error| error.to_string())? == 0 {
                return Err("the node closed the connection".to_owned());
            }
        }
    }

    /// Pipelines the requests and waits up to `limit` for all replies. Must not be used on a
    /// subscribed connection.
    pub(super) async fn call(&mut self, requests: &[Vec<Bytes>], limit: Duration) -> Result<Vec<Reply>, String> {
        let exchange = async {
            self.send(requests).await?;
            let mut replies = Vec::with_capacity(requests.len());
            for _ in requests {
                replies.push(self.next().await?);
            }
            Ok(replies)
        };
        match tokio::time::timeout(limit, exchange).await {
            Ok(done) => done,
            Err(_) => Err(format!("no reply within {} ms", limit.as_millis())),
        }
    }

    /// Sends one request and waits up to `limit` for its reply.
    pub(super) async fn query(&mut self, request: Vec<Bytes>, limit: Duration) -> Result<Reply, String> {
        let reply = self.call(&[request], limit).await?.pop();
        reply.ok_or_else(|| "a reply is missing".to_owned())
    }

    /// Queries the node's `INFO raft`.
    pub(super) async fn node_info(&mut self, limit: Duration) -> Result<NodeInfo, String> {
        let reply = self.query(request(&["INFO", "raft"]), limit).await?;
        NodeInfo::read(&reply).map_err(|error| match error {
            ReplyError::Refused(text) => {
                let login = ClientCredentials { user: self.user.clone(), ..ClientCredentials::default() };
                let explained = login.explain_auth_error(&text, PASSWORD_FILE);
                explained.unwrap_or_else(|| ReplyError::Refused(text).to_string())
            }
            error => error.to_string(),
        })
    }
}

/// Name of the configuration key for the password file.
pub(super) const PASSWORD_FILE: &str = "password-file";
/// Timeout for resolving a node's host name.
const RESOLVE_TIMEOUT: Duration = Duration::from_millis(1_000);
/// Timeout for the reply to AUTH, which nodes delay after a wrong password.
const AUTH_TIMEOUT: Duration = Duration::from_millis(3_000);

/// Opens authenticated connections to nodes.
pub struct Connector {
    config: Config,
    /// The cached password. When a node rejects it the file is read again, so the password can be
    /// rotated while the agent runs.
    password: Mutex<Option<Secret>>,
}

impl Connector {
    /// Creates a connector without reading the password file: the agent must run its proxy even if
    /// the password is unavailable.
    pub fn new(config: &Config) -> Self {
        Self { config: config.clone(), password: Mutex::default() }
    }

    /// Returns this host's location: the configured region, or else its IP address. `connection` is
    /// any open connection to a node.
    pub(super) async fn location(&self, connection: &Connection) -> Result<ProxyLocation, String> {
        Ok(match &self.config.region {
            Some(region) => ProxyLocation::Region(region.clone()),
            None => ProxyLocation::Host(self.own_host(connection.local()?.ip()).await),
        })
    }

    /// Returns the IP address that identifies this host in reports: the source address towards the
    /// first configured node on another host.
    ///
    /// `present`, the source address of the current connection, is used only if no node is on
    /// another host. On a multi-homed host it varies from node to node, which would make one proxy
    /// count as several.
    pub(super) async fn own_host(&self, present: IpAddr) -> IpAddr {
        for node in &self.config.nodes {
            let mut ips = match node.host.parse::<IpAddr>() {
                Ok(ip) => vec![ip],
                Err(_) => net::resolve(node.host.clone(), RESOLVE_TIMEOUT).await.unwrap_or_default(),
            };
            ips.sort_unstable();
            let own = |ip| net::source_address(SocketAddr::new(ip, node.port)).ok();
            if let Some(own) = seen_by_others(ips.into_iter().filter_map(own)) {
                return own;
            }
        }
        present
    }

    /// Resolves the host name and connects within `limit`, then authenticates.
    pub(super) async fn open(&self, host_port: &str, limit: Duration) -> Result<Connection, String> {
        let user = self.config.user.clone().unwrap_or_default();
        // Reread the TLS files for each connection, so that certificates can be rotated without a restart.
        let tls = self.config.tls.as_ref().map(TlsOptions::client).transpose();
        let tls = tls.map_err(|error| error.to_string())?;
        let mut connection = Connection::open(&user, tls.as_ref(), host_port, limit).await?;
        let Some(file) = &self.config.password_file else {
            return Ok(connection);
        };
        let known = lock(&self.password).clone();
        let mut login = ClientCredentials { user, tls, password: Some(known.map_or_else(|| self.read(file), Ok)?) };
        while let Some(refusal) = log_in(&mut connection, &login).await? {
            let newest = Some(self.read(file)?);
            if newest == login.password {
                return Err(login.explain_auth_error(&refusal, PASSWORD_FILE).unwrap_or(refusal));
            }
            login.password = newest;
        }
        Ok(connection)
    }

    fn read(&self, file: &Path) -> Result<Secret, String> {
        let password = read_password(file).map_err(|error| error.to_string())?;
        *lock(&self.password) = Some(password.clone());
        Ok(password)
    }
}

/// Returns the first of this host's addresses that is not a loopback address.
fn seen_by_others(mut own: impl Iterator<Item = IpAddr>) -> Option<IpAddr> {
    let found = own.find(|ip| !ip.to_canonical().is_loopback());
    found.map(|ip| ip.to_canonical())
}

pub fn read_password(file: &Path) -> Result<Secret, SecretError> {
    Secret::read(file, PASSWORD_FILE)
}

/// Sends AUTH. Returns the node's error message if it rejects the credentials.
async fn log_in(connection: &mut Connection, login: &ClientCredentials) -> Result<Option<String>, String> {
    let Some(request) = login.request() else {
        return Ok(None);
    };
    Ok(auth_error(&connection.query(request, AUTH_TIMEOUT).await?))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn a_host_is_not_known_by_its_loopback_address() {
        let seen = |own: &[&str]| seen_by_others(own.iter().map(|ip| ip.parse().unwrap()));
        assert_eq!(seen(&["127.0.0.1", "::1", "::ffff:127.0.0.1"]), None, "a node runs here");
        let several = ["127.0.0.1", "::ffff:10.1.0.5", "10.2.0.5"];
        assert_eq!(seen(&several), Some("10.1.0.5".parse().unwrap()));
    }
}
