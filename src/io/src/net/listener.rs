//! Listening sockets.

use std::io;
use std::net::SocketAddr;

use super::stream::TlsOffer;
use super::{Stream, TlsPolicy, socket};
use crate::tls::{Tls, TlsCheck};

/// A bound address that does not listen yet: connections to it are refused at once.
pub struct Bound(socket::Bound);

/// Binds `address`, even while old connections of it are in TIME_WAIT.
pub fn bind(address: SocketAddr) -> io::Result<Bound> {
    socket::bind(address).map(Bound)
}

pub fn listen(address: SocketAddr) -> io::Result<Listener> {
    bind(address)?.listen()
}

impl Bound {
    pub fn listen(self) -> io::Result<Listener> {
        let socket = self.0.listen()?;
        Ok(Listener {
            socket,
            tls: None,
            check: TlsCheck::Handshake,
        })
    }
}

pub struct Listener {
    socket: socket::TcpListener,
    tls: Option<(Tls, TlsPolicy)>,
    check: TlsCheck,
}

impl Listener {
    /// Lets clients speak TLS, if `tls` has a certificate, or demands it.
    #[must_use]
    pub fn with_tls(self, tls: &Tls, policy: TlsPolicy) -> Self {
        let tls = tls.can_accept().then(|| (tls.clone(), policy));
        Self { tls, ..self }
    }

    /// Accepts clients as well that speak no TLS or have no certificate, although they must: the server has to refuse their
    /// requests, unless these need neither.
    #[must_use]
    pub fn checking_each_request(self) -> Self {
        Self {
            check: TlsCheck::EachRequest,
            ..self
        }
    }

    /// The next connection and its remote address. Its socket options are not set yet: see [`Stream::prepare`].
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
