//! TLS connection errors, with messages that an operator can act on.

use std::io;

use TlsErrorKind::{Missing, Other, Refused, Untrusted};
use rustls::{AlertDescription, CertificateError, Error};

/// A TLS connection failure, with a category and a readable message.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{text}")]
pub struct TlsError {
    pub kind: TlsErrorKind,
    text: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TlsErrorKind {
    /// A required local file is not configured.
    Missing,
    /// The peer rejected our certificate.
    Refused,
    /// We rejected the peer's certificate. The cause may be local: the list of trusted CAs, or a
    /// wrong server name in the settings.
    Untrusted,
    /// Any other failure, such as an expired peer certificate.
    Other,
}

impl TlsError {
    fn new(kind: TlsErrorKind, text: impl Into<String>) -> Self {
        Self { kind, text: text.into() }
    }

    pub(super) fn no_ca() -> Self {
        Self::new(Missing, "no CA is trusted: set tls-ca-cert-file")
    }

    pub(super) fn no_name(name: &str) -> Self {
        Self::new(Untrusted, format!("'{name}' is no name that a certificate can have"))
    }

    pub(crate) fn not_tls() -> Self {
        Self::new(Other, "the other side does not speak TLS")
    }

    /// Returns the TLS error wrapped in `error`, if any.
    pub fn from_io_error(error: &io::Error) -> Option<&Self> {
        error.get_ref()?.downcast_ref()
    }
}

impl From<TlsError> for io::Error {
    fn from(fault: TlsError) -> Self {
        Self::new(io::ErrorKind::InvalidData, fault)
    }
}

impl From<Error> for TlsError {
    fn from(error: Error) -> Self {
        match &error {
            Error::AlertReceived(alert) => of_alert(*alert),
            Error::InvalidCertificate(fault) => {
                let (kind, text) = of_certificate(fault);
                Self::new(kind, format!("the certificate of the other side {text}"))
            }
            Error::InvalidMessage(_) => Self::not_tls(),
            Error::NoCertificatesPresented => Self::new(Other, "the other side has no certificate"),
            Error::PeerIncompatible(reason) => {
                Self::new(Other, format!("the two sides have no version or cipher of TLS in common ({reason:?})"))
            }
            _ => Self::new(Other, error.to_string()),
        }
    }
}

/// Describes the alert with which the peer aborted the handshake.
fn of_alert(alert: AlertDescription) -> TlsError {
    let (kind, text) = match alert {
        AlertDescription::UnknownCA => (Refused, "the other side does not know the CA of this certificate"),
        AlertDescription::CertificateExpired => (Refused, "the other side refuses this certificate: it has expired"),
        AlertDescription::CertificateRequired | AlertDescription::NoCertificate => {
            (Refused, "the other side asks for a certificate, and there is none")
        }
        // TLS 1.2 servers send this alert when the client presents no certificate.
        AlertDescription::HandshakeFailure => {
            (Refused, "the other side ended the handshake: it asks for a certificate, or for another cipher")
        }
        AlertDescription::BadCertificate
        | AlertDescription::UnsupportedCertificate
        | AlertDescription::CertificateRevoked
        | AlertDescription::CertificateUnknown
        | AlertDescription::AccessDenied
        | AlertDescription::DecryptError => {
            return TlsError::new(Refused, format!("the other side refuses this certificate ({alert:?})"));
        }
        AlertDescription::ProtocolVersion => (Other, "the other side speaks neither TLS 1.2 nor TLS 1.3"),
        _ => return TlsError::new(Other, format!("the other side ended the connection ({alert:?})")),
    };
    TlsError::new(kind, text)
}

/// Describes a certificate error. The text completes a sentence whose subject is the certificate.
pub(super) fn of_certificate(fault: &CertificateError) -> (TlsErrorKind, String) {
    let (kind, text) = match fault {
        CertificateError::Expired | CertificateError::ExpiredContext { .. } => (Other, "has expired"),
        CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. } => {
            (Other, "is not valid yet: compare the clocks")
        }
        CertificateError::Revoked => (Other, "was revoked"),
        CertificateError::BadEncoding => (Other, "is damaged"),
        CertificateError::UnknownIssuer => (Untrusted, "is from no CA in tls-ca-cert-file"),
        CertificateError::NotValidForNameContext { expected, presented } => {
            let names = presented.join(", ");
            let text = format!("is for other names ({names}) than {}", expected.to_str());
            return (Untrusted, text);
        }
        CertificateError::InvalidPurpose | CertificateError::InvalidPurposeContext { .. } => {
            (Untrusted, "is for another purpose (extendedKeyUsage)")
        }
        _ => {
            let reason = format!("{fault:?}");
            let text = if reason.contains("CaUsedAsEndEntity") {
                "is that of a CA: use one that the CA has signed".to_owned()
            } else if reason.contains("UnsupportedCertVersion") {
                "has the old version 1: make one with extensions, which has version 3".to_owned()
            } else {
                format!("cannot be used ({reason})")
            };
            return (Untrusted, text);
        }
    };
    (kind, text.to_owned())
}
