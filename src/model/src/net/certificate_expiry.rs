//! When TLS certificates expire.

use crate::{DAY_MS, DurationMs, Timestamp};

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
    /// A certificate that expires within this time is noted in the log and in `status`.
    pub const SOON_MS: DurationMs = 30 * DAY_MS;
    /// A certificate that expires within this time is a problem.
    pub const URGENT_MS: DurationMs = 7 * DAY_MS;

    /// Returns each known expiry time with the name of the option that configures its file.
    pub fn all(&self) -> Vec<(&'static str, Timestamp)> {
        let all =
            [("tls-cert-file", self.server), ("tls-client-cert-file", self.client), ("tls-ca-cert-file", self.ca)];
        all.into_iter().filter_map(|(option, end)| Some((option, end?))).collect()
    }
}
