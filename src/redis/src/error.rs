//! Converts socket and TLS errors into errors of a connection to an instance.

use std::io;

use cfgserver_io::net;
use cfgserver_io::tls::{TlsError, TlsErrorKind};
use cfgserver_model::replies::LinkError;

pub(super) fn connecting(error: &io::Error) -> LinkError {
    if let Some(fault) = TlsError::from_io_error(error) {
        return securing(fault);
    }
    match error.kind() {
        _ if net::is_resource_exhaustion(error) => LinkError::OwnWant(error.to_string()),
        io::ErrorKind::ConnectionRefused | io::ErrorKind::ConnectionReset => LinkError::Refused,
        // The TLS handshake got no reply, as from the proxy of a service mesh in front of a closed port.
        io::ErrorKind::UnexpectedEof => LinkError::Closed,
        io::ErrorKind::TimedOut => LinkError::TimedOut,
        _ => LinkError::Other(error.to_string()),
    }
}

/// Converts a TLS error. If either side rejects the other's certificate, the instance is alive, and
/// this node cannot know which side is misconfigured.
fn securing(fault: &TlsError) -> LinkError {
    match fault.kind {
        TlsErrorKind::Missing => LinkError::OwnWant(fault.to_string()),
        TlsErrorKind::Refused | TlsErrorKind::Untrusted => LinkError::Certificate(fault.to_string()),
        TlsErrorKind::Other => LinkError::Other(format!("no TLS connection: {fault}")),
    }
}

/// Converts an error of an established connection.
pub(super) fn connected(error: &io::Error) -> LinkError {
    // With TLS 1.3, a server rejects a client certificate only after the client has finished its handshake.
    if let Some(fault) = TlsError::from_io_error(error) {
        return securing(fault);
    }
    match error.kind() {
        io::ErrorKind::ConnectionReset
        | io::ErrorKind::ConnectionAborted
        | io::ErrorKind::BrokenPipe
        | io::ErrorKind::UnexpectedEof
        | io::ErrorKind::NotConnected => LinkError::Closed,
        io::ErrorKind::TimedOut => LinkError::TimedOut,
        _ => LinkError::Other(error.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use rustix::io::Errno;

    use super::*;

    #[test]
    fn a_shortage_on_this_node_is_not_an_error_of_the_instance() {
        let error = |errno: Errno| connecting(&errno.into());
        for errno in [Errno::MFILE, Errno::NFILE, Errno::NOBUFS, Errno::NOMEM, Errno::ADDRNOTAVAIL] {
            assert!(matches!(error(errno), LinkError::OwnWant(_)), "{errno}");
        }
        assert_eq!(error(Errno::CONNREFUSED), LinkError::Refused);
        assert_eq!(error(Errno::TIMEDOUT), LinkError::TimedOut);
        for errno in [Errno::HOSTUNREACH, Errno::NETUNREACH, Errno::ACCESS] {
            assert!(matches!(error(errno), LinkError::Other(_)), "{errno}");
        }
    }
}
