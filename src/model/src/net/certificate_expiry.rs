//! When TLS certificates expire.

use crate::Timestamp;

/// Expiry times of a node's TLS certificates. A field is `None` if there is no such certificate.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CertificateExpiry {
    /// `tls-cert-file`
    pub server: Option<Timestamp>,
    /// `tls-client-cert-file`
    pub client: Option<Timestamp>,
    /// `tls-ca-cert-file`: the CA that expires last.
    pub ca: Option<Timestamp>,
}

impl CertificateExpiry {
    /// Returns each known expiry time with the name of the option that configures its file.
    pub fn all(&self) -> Vec<(&'static str, Timestamp)> {
        let all = [
            ("tls-cert-file", self.server),
            ("tls-client-cert-file", self.client),
            ("tls-ca-cert-file", self.ca),
        ];
        all.into_iter()
            .filter_map(|(option, end)| Some((option, end?)))
            .collect()
    }
}
