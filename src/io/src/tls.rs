//! TLS: certificates and keys from files, and the sessions that `crate::net` runs on its sockets.
//!
//! ```text
//! TlsFiles -- load --> Tls -- server --> accepted connections
//!                       |  \- TlsClient -> connections to Redis instances and nodes
//!                       \--- reload: when a file has changed
//! ```
//!
//! Certificates are verified against the CA file, and against a server name if one is given.

mod fault;
mod files;
mod load;
mod reload;
#[cfg(all(test, not(feature = "sim")))]
mod tests;
mod verify;

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use arc_swap::ArcSwapOption;
use cfgserver_model::CertificateExpiry;
use clap::ValueEnum;
pub use fault::{TlsError, TlsErrorKind};
pub use files::TlsFileError;
use load::TlsConfigs;
pub(crate) use load::expires;
pub use reload::{FileStamp, file_stamp};
use rustls::pki_types::ServerName;
use rustls::{ClientConnection, ServerConfig};

/// Paths of the TLS certificates, keys and CAs, and the client authentication mode.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TlsFiles {
    /// `tls-cert-file` and `tls-key-file`: presented to clients, and also to servers if `client` is
    /// unset.
    pub server: Option<CertificateFiles>,
    /// `tls-client-cert-file` and `tls-client-key-file`: presented to Redis instances and other
    /// nodes.
    pub client: Option<CertificateFiles>,
    /// `tls-ca-cert-file`: the certificates of the CAs that are trusted.
    pub ca: Option<PathBuf>,
    pub auth_clients: AuthClients,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CertificateFiles {
    /// PEM file with the certificate, followed by any intermediate CA certificates.
    pub certificate: PathBuf,
    pub key: PathBuf,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub enum AuthClients {
    /// Each client needs a certificate from a trusted CA.
    Yes,
    #[default]
    No,
    /// A client certificate is optional, but must be valid if presented.
    Optional,
}

impl AuthClients {
    /// Returns the default mode: client certificates are required if a CA file is configured.
    pub fn default_for(ca: Option<&Path>) -> Self {
        if ca.is_some() { Self::Yes } else { Self::No }
    }
}

/// The point at which a client that lacks the required TLS or client certificate is rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TlsCheck {
    /// During the handshake, before the client can send a request.
    Handshake,
    /// On each request that requires them: the server checks
    /// [`Stream::unmet_tls_requirement`](crate::net::Stream::unmet_tls_requirement).
    EachRequest,
}

/// Loaded certificates, keys and trusted CAs. They are reloaded when their files change, so new
/// connections use the current ones. Cheap to clone; the default value has no files.
#[derive(Clone, Default)]
pub struct Tls(Option<Arc<TlsState>>);

struct TlsState {
    files: TlsFiles,
    loaded: ArcSwapOption<TlsConfigs>,
    /// Metadata of the files at the last load attempt, used to detect changes.
    stamps: std::sync::Mutex<Vec<Option<FileStamp>>>,
}

impl Tls {
    pub fn load(files: TlsFiles) -> Result<Self, TlsFileError> {
        let stamps = reload::stamps(&files);
        let loaded = TlsConfigs::read(&files)?;
        Ok(Self(Some(Arc::new(TlsState {
            files,
            loaded: ArcSwapOption::from_pointee(loaded),
            stamps: std::sync::Mutex::new(stamps),
        }))))
    }

    /// Whether a server certificate is loaded, so that TLS connections can be accepted.
    pub fn can_accept(&self) -> bool {
        self.server(TlsCheck::Handshake).is_some()
    }

    pub fn expiry(&self) -> CertificateExpiry {
        self.loaded().map_or_else(CertificateExpiry::default, |loaded| loaded.expiry)
    }

    pub(crate) fn server(&self, check: TlsCheck) -> Option<Arc<ServerConfig>> {
        let loaded = self.loaded()?;
        match check {
            TlsCheck::Handshake => loaded.server.clone(),
            TlsCheck::EachRequest => loaded.server_of_probes.clone(),
        }
    }

    pub(crate) fn demands_certificates(&self) -> bool {
        let files = self.0.as_ref().map(|shared| &shared.files);
        files.is_some_and(|files| files.auth_clients == AuthClients::Yes)
    }

    fn loaded(&self) -> Option<Arc<TlsConfigs>> {
        self.0.as_ref()?.loaded.load_full()
    }
}

impl fmt::Debug for Tls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Tls").field(&self.0.as_ref().map(|shared| &shared.files)).finish()
    }
}

/// TLS settings for outgoing connections: the process's certificates and the expected server name.
#[derive(Clone, Debug)]
pub struct TlsClient {
    tls: Tls,
    name: String,
}

/// Compares only the server name, because the files are shared by the whole process.
impl PartialEq for TlsClient {
    fn eq(&self, other: &Self) -> bool {
        self.name == other.name
    }
}

impl Eq for TlsClient {}

impl TlsClient {
    /// Creates a client with the certificate and trusted CAs of `tls`. The server's certificate
    /// must be valid for `name`; if `name` is empty, any certificate from a trusted CA is accepted.
    pub fn new(tls: Tls, name: impl Into<String>) -> Self {
        Self { tls, name: name.into() }
    }

    /// Replaces the certificates and CAs, keeping the server name.
    #[must_use]
    pub fn with_certificates(self, tls: &Tls) -> Self {
        Self { tls: tls.clone(), ..self }
    }

    pub fn certificates(&self) -> &Tls {
        &self.tls
    }

    /// Returns a copy that does not verify the server name.
    #[must_use]
    pub fn with_any_name(&self) -> Self {
        Self::new(self.tls.clone(), "")
    }

    /// Begins a session with the server at `host:port`.
    pub(crate) fn session(&self, host_port: &str) -> Result<ClientConnection, TlsError> {
        let loaded = self.tls.loaded();
        let clients = loaded.as_ref().and_then(|loaded| loaded.client.as_ref());
        let clients = clients.ok_or_else(TlsError::no_ca)?;
        let (config, name) = if self.name.is_empty() {
            let host = host_port.rsplit_once(':').map_or(host_port, |(host, _)| host);
            let host = host.trim_start_matches('[').trim_end_matches(']');
            // The server name is not verified, but rustls requires a valid one.
            let name = ServerName::try_from(host).or_else(|_| ServerName::try_from("0.0.0.0"));
            (&clients.of_any_name, name)
        } else {
            (&clients.of_one_name, ServerName::try_from(self.name.as_str()))
        };
        let name = name.map_err(|_| TlsError::no_name(&self.name))?;
        Ok(ClientConnection::new(config.clone(), name.to_owned())?)
    }
}
