//! Listening sockets.

use std::io;
use std::net::SocketAddr;

use super::stream::TlsOffer;
use super::{Stream, TlsPolicy, socket};
use crate::tls::{Tls, TlsCheck};

/// A socket that is bound but not yet listening. Connections to it are refused immediately.
pub struct BoundSocket(socket::Bound);

/// Binds `address`, even while old connections of it are in TIME_WAIT. `[::]` stands for all IPv4 and IPv6 addresses that exist.
pub fn bind(address: SocketAddr) -> io::Result<BoundSocket> {
    socket::bind(address).map(BoundSocket)
}

pub fn listen(address: SocketAddr) -> io::Result<Listener> {
    bind(address)?.listen()
}

impl BoundSocket {
    pub fn listen(self) -> io::Result<Listener> {
        let socket = self.0.listen()?;
        Ok(Listener { socket, tls: None, check: TlsCheck::Handshake })
    }
}

/// A TCP listener that can accept both plaintext and TLS connections on one port.
pub struct Listener {
    socket: socket::TcpListener,
    tls: Option<(Tls, TlsPolicy)>,
    check: TlsCheck,
}

impl Listener {
    /// Offers or requires TLS according to `policy`. Has no effect if `tls` has no server
    /// certificate.
    #[must_use]
    pub fn with_tls(self, tls: &Tls, policy: TlsPolicy) -> Self {
        let tls = tls.can_accept().then(|| (tls.clone(), policy));
        Self { tls, ..self }
    }

    /// Also accepts clients that lack the required TLS or client certificate. The server must then
    /// reject their requests, except those that need neither.
    #[must_use]
    pub fn with_per_request_tls_check(self) -> Self {
        Self { check: TlsCheck::EachRequest, ..self }
    }

    /// Accepts the next connection and returns it with its remote address. Socket options are not
    /// set yet: see [`Stream::prepare`].
    pub async fn accept(&self) -> io::Result<(Stream, SocketAddr)> {
        let (socket, peer) = self.socket.accept().await?;
        let offer = self.tls.as_ref().and_then(|(tls, policy)| {
            Some(TlsOffer {
                config: tls.server(self.check)?,
                policy: *policy,
                check: self.check,
                demands_certificate: tls.demands_certificates(),
            })
        });
        Ok((Stream::accepted(socket, offer), peer))
    }

    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        self.socket.local_addr()
    }
}
