//! When TLS certificates expire.

use crate::Timestamp;

/// When the certificates of a node expire. `None`: there is none.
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
    /// Those that there are, with the options that name their files.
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
