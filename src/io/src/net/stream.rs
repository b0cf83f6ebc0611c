//! A plaintext or TLS connection.

use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use cfgserver_model::{Address, Timestamp};
use rustls::{ServerConfig, ServerConnection};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::ready::is_temporary;
use super::session::Session;
use super::socket::{self, TcpStream};
use crate::tls::{TlsCheck, TlsClient, TlsError};

/// The first byte of every TLS connection. No request begins with it.
const TLS_HANDSHAKE: u8 = 0x16;
/// Maximum size of one read. Bounded because the buffer is zeroed before each read.
const READ_BYTES_MAX: usize = 64 << 10;

/// A plaintext or TLS connection. Only one task may wait on it at a time; that task may read and
/// write concurrently.
#[derive(Debug)]
pub struct Stream {
    socket: TcpStream,
    security: StreamSecurity,
}

/// A connection that was detached from its runtime, to be attached to another one.
#[derive(Debug)]
pub struct DetachedStream {
    socket: socket::DetachedStream,
    security: StreamSecurity,
}

/// The TLS state of a connection.
#[derive(Debug)]
struct StreamSecurity {
    /// The TLS session, or `None` for plaintext. Unset until the client's first byte shows which it
    /// is.
    session: OnceLock<Option<Box<Session>>>,
    offer: Option<TlsOffer>,
}

/// The listener's TLS settings for one accepted connection.
#[derive(Clone, Debug)]
pub(super) struct TlsOffer {
    pub(super) config: Arc<ServerConfig>,
    pub(super) policy: TlsPolicy,
    pub(super) check: TlsCheck,
    pub(super) demands_certificate: bool,
}

/// Whether TLS is optional or mandatory on a listener that has a certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TlsPolicy {
    Accepted,
    Required,
}

/// A listener requirement that a client does not meet: using TLS, or presenting a client
/// certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UnmetTlsRequirement {
    Tls,
    Certificate,
}

/// Connects to `host:port` with timeout `limit`, and sets the socket options.
pub async fn connect(host_port: &str, limit: Duration) -> io::Result<Stream> {
    let socket = socket::connect(host_port, limit).await?;
    Ok(Stream::new(socket, StreamSecurity::plain()))
}

/// Like [`connect`], but uses TLS if `tls` is given. The timeout includes the handshake.
pub async fn connect_with_tls(tls: Option<&TlsClient>, host_port: &str, limit: Duration) -> io::Result<Stream> {
    if host_port.parse().is_ok_and(Address::is_placeholder) {
        // A placeholder address has no process behind it, so fail as a closed port would.
        return Err(io::ErrorKind::ConnectionRefused.into());
    }
    secure(tls, host_port, socket::connect(host_port, limit), limit).await
}

/// Like [`connect_with_tls`], but tries `addresses` in order instead of resolving the host. TLS still uses the host
/// name. Without TLS, the timeout applies to each address.
pub async fn connect_resolved(
    tls: Option<&TlsClient>,
    host_port: &str,
    addresses: &[SocketAddr],
    limit: Duration,
) -> io::Result<Stream> {
    let first_to_accept = async {
        let mut failure = io::ErrorKind::AddrNotAvailable.into();
        for address in addresses {
            match socket::connect(&address.to_string(), limit).await {
                Ok(socket) => return Ok(socket),
                Err(error) => failure = error,
            }
        }
        Err(failure)
    };
    secure(tls, host_port, first_to_accept, limit).await
}

/// Awaits `socket`, and then the TLS handshake with `host_port` if `tls` is given.
async fn secure(
    tls: Option<&TlsClient>,
    host_port: &str,
    socket: impl Future<Output = io::Result<TcpStream>>,
    limit: Duration,
) -> io::Result<Stream> {
    let Some(tls) = tls else {
        return Ok(Stream::new(socket.await?, StreamSecurity::plain()));
    };
    // Create the TLS session first, so that a missing CA file is reported without opening a connection.
    let session = Box::new(Session::new(tls.session(host_port)?));
    let connecting = async {
        let socket = socket.await?;
        poll_fn(|context| session.poll_handshake(&socket, context)).await?;
        io::Result::Ok(socket)
    };
    let timed_out = |_| io::Error::new(io::ErrorKind::TimedOut, "TLS handshake timed out");
    let socket = tokio::time::timeout(limit, connecting).await.map_err(timed_out)??;
    Ok(Stream::new(socket, StreamSecurity::by(session)))
}

impl StreamSecurity {
    fn plain() -> Self {
        Self { session: OnceLock::from(None), offer: None }
    }

    fn by(session: Box<Session>) -> Self {
        Self { session: OnceLock::from(Some(session)), offer: None }
    }
}

impl Stream {
    fn new(socket: TcpStream, security: StreamSecurity) -> Self {
        Self { socket, security }
    }

    pub(super) fn accepted(socket: TcpStream, offer: Option<TlsOffer>) -> Self {
        let security = match offer {
            None => StreamSecurity::plain(),
            offer => StreamSecurity { session: OnceLock::new(), offer },
        };
        Self::new(socket, security)
    }

    fn session(&self) -> Option<&Session> {
        self.security.session.get()?.as_deref()
    }

    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        self.socket.local_addr()
    }

    pub fn peer_addr(&self) -> io::Result<SocketAddr> {
        self.socket.peer_addr()
    }

    /// Returns when the certificate expires that the peer presented in the handshake.
    pub fn certificate_end(&self) -> Option<Timestamp> {
        self.session()?.certificate_end()
    }

    /// Sets the socket options of an accepted connection.
    pub fn prepare(&self) -> io::Result<()> {
        socket::prepare(&self.socket)
    }

    /// Whether a TLS handshake is in progress, or is required and has not started yet.
    pub fn awaits_handshake(&self) -> bool {
        match (self.security.session.get(), &self.security.offer) {
            (Some(session), _) => session.as_ref().is_some_and(|session| session.is_handshaking()),
            (None, offer) => offer.as_ref().is_some_and(|offer| offer.policy == TlsPolicy::Required),
        }
    }

    /// Whether the peer uses TLS. For an accepted connection this is known only after the first
    /// read.
    pub fn is_encrypted(&self) -> bool {
        self.session().is_some()
    }

    /// Returns the listener's TLS requirement that this client does not meet, if any. Known once a
    /// request has been read. Only a listener that
    /// [checks each request](super::Listener::with_per_request_tls_check) lets such a client get this
    /// far.
    pub fn unmet_tls_requirement(&self) -> Option<UnmetTlsRequirement> {
        let offer = self.security.offer.as_ref()?;
        match self.security.session.get()? {
            None => (offer.policy == TlsPolicy::Required).then_some(UnmetTlsRequirement::Tls),
            Some(session) => {
                let lacks_certificate = offer.demands_certificate && !session.has_certificate();
                lacks_certificate.then_some(UnmetTlsRequirement::Certificate)
            }
        }
    }

    /// Whether written bytes are still buffered in the TLS session. Waiting on this connection
    /// flushes them.
    pub fn has_unsent(&self) -> bool {
        self.session().is_some_and(Session::has_unsent)
    }

    /// Polls until a read would return data, EOF or an error.
    pub fn poll_readable(&self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.session() {
            None => socket::poll_readable(&self.socket, context),
            Some(session) => session.poll_readable(&self.socket, context),
        }
    }

    /// Waits until a read would return data, EOF or an error.
    pub async fn readable(&self) -> io::Result<()> {
        poll_fn(|context| self.poll_readable(context)).await
    }

    fn poll_writable(&self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.session() {
            None => socket::poll_writable(&self.socket, context),
            Some(session) => session.poll_writable(&self.socket, context),
        }
    }

    pub async fn writable(&self) -> io::Result<()> {
        poll_fn(|context| self.poll_writable(context)).await
    }

    /// Reads available bytes without blocking.
    pub fn try_read(&self, chunk: &mut [u8]) -> io::Result<usize> {
        match self.security.session.get() {
            Some(None) => socket::read_arrived(&self.socket, chunk),
            Some(Some(session)) => session.read(&self.socket, chunk),
            None => self.read_first(chunk),
        }
    }

    /// Reads the first bytes of an accepted connection and detects from them whether it uses TLS.
    fn read_first(&self, chunk: &mut [u8]) -> io::Result<usize> {
        let count = socket::read_arrived(&self.socket, chunk)?;
        let Some(offer) = &self.security.offer else {
            return Ok(count);
        };
        match (chunk[..count].first(), offer.policy, offer.check) {
            (None, ..) => Ok(0),
            (Some(&TLS_HANDSHAKE), ..) => {
                let connection = ServerConnection::new(offer.config.clone()).map_err(TlsError::from)?;
                let session = Session::new(connection);
                session.take(&self.socket, &chunk[..count])?;
                _ = self.security.session.set(Some(Box::new(session)));
                self.try_read(chunk)
            }
            (_, TlsPolicy::Accepted, _) | (_, _, TlsCheck::EachRequest) => {
                _ = self.security.session.set(None);
                Ok(count)
            }
            (_, TlsPolicy::Required, TlsCheck::Handshake) => Err(TlsError::not_tls().into()),
        }
    }

    /// Writes as much as possible without blocking.
    pub fn try_write(&self, bytes: &[u8]) -> io::Result<usize> {
        match self.session() {
            None if self.awaits_handshake() => Err(io::ErrorKind::NotConnected.into()),
            None => self.socket.try_write(bytes),
            Some(session) => session.write(&self.socket, bytes),
        }
    }

    /// Shuts down the write half. Reading is still possible, and is necessary while
    /// [`Stream::has_unsent`] is true.
    pub fn shutdown_write(&self) -> io::Result<()> {
        match self.session() {
            None => socket::finish(&self.socket),
            Some(session) => session.finish(&self.socket),
        }
    }

    /// Makes dropping the connection send a TCP reset instead of closing gracefully.
    pub fn reset_on_drop(&self) -> io::Result<()> {
        socket::reset(&self.socket)
    }

    /// Sets `TCP_USER_TIMEOUT`: the connection fails if sent data stays unacknowledged for `limit`.
    pub fn set_user_timeout(&self, limit: Duration) -> io::Result<()> {
        socket::limit_unreceived(&self.socket, limit)
    }

    /// Returns how long ago the peer's kernel last acknowledged bytes; `None` while some are not acknowledged. A kernel does that
    /// even while its process reads nothing.
    pub fn since_acknowledged(&self) -> Option<Duration> {
        socket::since_acknowledged(&self.socket)
    }

    /// Returns read and write halves that can be used concurrently.
    pub fn split(&mut self) -> (&Self, &Self) {
        (self, self)
    }

    /// Detaches the connection from its runtime.
    pub fn detach(self) -> io::Result<DetachedStream> {
        Ok(DetachedStream { socket: socket::detach(self.socket)?, security: self.security })
    }
}

impl DetachedStream {
    /// Attaches the connection to the current runtime.
    pub fn attach(self) -> io::Result<Stream> {
        Ok(Stream::new(socket::attach(self.socket)?, self.security))
    }
}

impl AsyncRead for &Stream {
    fn poll_read(self: Pin<&mut Self>, context: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let room = buffer.remaining().min(READ_BYTES_MAX);
        loop {
            ready!(self.poll_readable(context))?;
            match self.try_read(buffer.initialize_unfilled_to(room)) {
                Err(error) if is_temporary(&error) => {}
                read => {
                    buffer.advance(read?);
                    return Poll::Ready(Ok(()));
                }
            }
        }
    }
}

impl AsyncWrite for &Stream {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        loop {
            ready!(self.poll_writable(context))?;
            match self.try_write(bytes) {
                Err(error) if is_temporary(&error) => {}
                written => return Poll::Ready(written),
            }
        }
    }

    /// Resolves when the socket has accepted everything that was written.
    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.session() {
            None => Poll::Ready(Ok(())),
            Some(session) => session.poll_sent(&self.socket, context),
        }
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.shutdown_write()?;
        self.poll_flush(context)
    }
}

impl AsyncRead for Stream {
    fn poll_read(self: Pin<&mut Self>, context: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut &*self).poll_read(context, buffer)
    }
}

impl AsyncWrite for Stream {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut &*self).poll_write(context, bytes)
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut &*self).poll_flush(context)
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut &*self).poll_shutdown(context)
    }
}
