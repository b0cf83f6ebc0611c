//! TLS options for a tool's connections to nodes.

use std::path::PathBuf;

use cfgserver_io::tls::{CertificateFiles, Tls, TlsClient, TlsFileError, TlsFiles};

/// Combines a certificate and its key. Fails if only one of them is given.
pub fn certificate_pair(
    certificate: Option<PathBuf>,
    key: Option<PathBuf>,
) -> Result<Option<CertificateFiles>, &'static str> {
    match (certificate, key) {
        (None, None) => Ok(None),
        (Some(certificate), Some(key)) => Ok(Some(CertificateFiles { certificate, key })),
        _ => Err("tls-cert-file and tls-key-file must be set together"),
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TlsOptions {
    /// Certificates of the trusted CAs.
    pub ca: PathBuf,
    /// Client certificate and key, if the nodes require one.
    pub certificate: Option<CertificateFiles>,
    /// The name required in the nodes' certificates; empty accepts any.
    pub name: String,
}

impl TlsOptions {
    /// Validates the TLS options; `None` if TLS is off. The error names the missing option.
    pub fn checked(
        tls: bool,
        ca: Option<PathBuf>,
        certificate: Option<PathBuf>,
        key: Option<PathBuf>,
        name: Option<String>,
    ) -> Result<Option<Self>, &'static str> {
        let certificate = certificate_pair(certificate, key)?;
        match (tls, ca) {
            (true, Some(ca)) => Ok(Some(Self { ca, certificate, name: name.unwrap_or_default() })),
            (true, None) => Err("tls needs tls-ca-cert-file (the trusted CAs)"),
            (false, None) if certificate.is_none() && name.is_none() => Ok(None),
            (false, _) => Err("the certificate options require tls"),
        }
    }

    pub fn client(&self) -> Result<TlsClient, TlsFileError> {
        let files = TlsFiles { client: self.certificate.clone(), ca: Some(self.ca.clone()), ..TlsFiles::default() };
        Ok(TlsClient::new(Tls::load(files)?, &self.name))
    }
}
