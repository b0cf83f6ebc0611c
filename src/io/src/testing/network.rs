//! Sockets of the simulated network: turmoil's sockets, adapted to behave like a kernel's.
//!
//! - A partition delays bytes instead of dropping them ([`network_faults`]).
//! - Connecting across a partition times out instead of being refused.
//! - Connections to a suspended process are accepted by its kernel.
//!
//! A task of the simulated kernel waits for a partition to heal, and keeps running while the
//! process is suspended.

mod socket;

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use futures_util::FutureExt;
use socket::Socket;
pub use socket::{break_connections, orphan_connections};
use tokio::io::ReadBuf;
use tokio::sync::mpsc;

use super::network_faults;
use crate::tasks;

/// A connection detached from its runtime. A simulated machine has only one runtime, so this is the
/// same type.
pub(crate) type DetachedStream = TcpStream;

/// Size of the accept queue.
const BACKLOG: usize = 1024;

/// A bound address that does not listen yet: connections to it are refused.
pub(crate) struct Bound(SocketAddr);

pub(crate) fn bind(address: SocketAddr) -> io::Result<Bound> {
    Ok(Bound(address))
}

impl Bound {
    /// Starts listening, on all addresses of the machine.
    pub(crate) fn listen(self) -> io::Result<TcpListener> {
        let any = SocketAddr::new(std::net::Ipv4Addr::UNSPECIFIED.into(), self.0.port());
        let unready = || io::Error::other("a simulated port is bound at once");
        let listener = turmoil::net::TcpListener::bind(any).now_or_never().ok_or_else(unready)??;
        let address = listener.local_addr()?;
        let (backlog, accepted) = mpsc::channel(BACKLOG);
        tasks::spawn_in_kernel(async move {
            while let Ok((stream, peer)) = listener.accept().await {
                let stream = TcpStream::new(stream);
                if backlog.send((stream, peer)).await.is_err() {
                    return;
                }
            }
        });
        Ok(TcpListener { address, accepted: tokio::sync::Mutex::new(accepted) })
    }
}

pub(crate) struct TcpListener {
    address: SocketAddr,
    accepted: tokio::sync::Mutex<mpsc::Receiver<(TcpStream, SocketAddr)>>,
}

impl TcpListener {
    /// The next connection and its remote address.
    pub(crate) async fn accept(&self) -> io::Result<(TcpStream, SocketAddr)> {
        let accepted = self.accepted.lock().await.recv().await;
        accepted.ok_or_else(|| io::ErrorKind::ConnectionAborted.into())
    }

    pub(crate) fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(self.address)
    }
}

pub(crate) async fn connect(host_port: &str, limit: Duration) -> io::Result<TcpStream> {
    let invalid = |_| io::Error::new(io::ErrorKind::InvalidInput, "only addresses are known here");
    let peer: SocketAddr = host_port.parse().map_err(invalid)?;
    let connected = tokio::time::timeout(limit, connect_to(peer)).await;
    connected.map_err(|_| io::Error::new(io::ErrorKind::TimedOut, "connect timed out"))?
}

/// Resolves `host` if it is an IP address: the simulation has no host names.
pub async fn resolve(host: String, _limit: Duration) -> io::Result<Vec<IpAddr>> {
    let ip = host.parse();
    ip.map(|ip| vec![ip]).map_err(|_| io::Error::new(io::ErrorKind::NotFound, "only addresses are known here"))
}

pub fn source_address(_to: SocketAddr) -> io::Result<IpAddr> {
    own_address().ok_or_else(|| io::ErrorKind::AddrNotAvailable.into())
}

async fn connect_to(peer: SocketAddr) -> io::Result<TcpStream> {
    if let Some(own) = own_address() {
        network_faults::open((own, peer.ip())).await;
        network_faults::open((peer.ip(), own)).await;
    }
    if network_faults::refuses(peer.ip()) {
        // A refused connection also takes a network round trip.
        tokio::time::sleep(Duration::from_millis(1)).await;
        return Err(io::ErrorKind::ConnectionRefused.into());
    }
    Ok(TcpStream::new(turmoil::net::TcpStream::connect(peer).await?))
}

fn own_address() -> Option<IpAddr> {
    Some(crate::testing::host::Host::current()?.address())
}

/// Does nothing: small writes are sent at once, and there is no keepalive to configure.
pub(crate) fn prepare(_stream: &TcpStream) -> io::Result<()> {
    Ok(())
}

pub(crate) fn read_arrived(stream: &TcpStream, chunk: &mut [u8]) -> io::Result<usize> {
    stream.try_read(chunk)
}

/// Polls until a read would return data, EOF or an error.
pub(crate) fn poll_readable(stream: &TcpStream, context: &mut Context<'_>) -> Poll<io::Result<()>> {
    stream.0.poll_readable(context)
}

pub(crate) fn poll_writable(stream: &TcpStream, context: &mut Context<'_>) -> Poll<io::Result<()>> {
    stream.0.poll_writable(context)
}

/// Does nothing: turmoil resets a connection that is dropped with unread bytes.
pub(crate) fn reset(_stream: &TcpStream) -> io::Result<()> {
    Ok(())
}

/// Does nothing: simulated peers never vanish silently for long.
pub(crate) fn limit_unreceived(_stream: &TcpStream, _limit: Duration) -> io::Result<()> {
    Ok(())
}

/// A simulated kernel acknowledges at once, unless it cannot be reached.
pub(crate) fn since_acknowledged(stream: &TcpStream) -> Option<Duration> {
    stream.0.is_acknowledged().then_some(Duration::ZERO)
}

/// Shuts down the write half. Reading is still possible.
pub(crate) fn finish(stream: &TcpStream) -> io::Result<()> {
    stream.0.finish();
    Ok(())
}

/// Detaches a connection from its runtime.
pub(crate) fn detach(stream: TcpStream) -> io::Result<DetachedStream> {
    Ok(stream)
}

/// Attaches a connection to the current runtime.
pub(crate) fn attach(stream: DetachedStream) -> io::Result<TcpStream> {
    Ok(stream)
}

#[derive(Debug)]
pub(crate) struct TcpStream(Arc<Socket>);

impl TcpStream {
    fn new(stream: turmoil::net::TcpStream) -> Self {
        Self(Socket::open(stream))
    }

    pub(crate) fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(self.0.local)
    }

    pub(crate) fn peer_addr(&self) -> io::Result<SocketAddr> {
        Ok(self.0.peer)
    }

    pub(crate) fn try_read(&self, buffer: &mut [u8]) -> io::Result<usize> {
        let mut buffer = ReadBuf::new(buffer);
        let mut context = Context::from_waker(Waker::noop());
        match self.0.poll_read(&mut context, &mut buffer) {
            Poll::Ready(result) => result.map(|()| buffer.filled().len()),
            Poll::Pending => Err(io::ErrorKind::WouldBlock.into()),
        }
    }

    pub(crate) fn try_write(&self, bytes: &[u8]) -> io::Result<usize> {
        let mut context = Context::from_waker(Waker::noop());
        match self.0.poll_write(&mut context, bytes) {
            Poll::Ready(result) => result,
            Poll::Pending => Err(io::ErrorKind::WouldBlock.into()),
        }
    }
}

impl Drop for TcpStream {
    /// Closes the connection after any bytes delayed by a partition.
    fn drop(&mut self) {
        // `sim_elapsed` is `None` while the whole simulation is being dropped, when the network is already gone.
        if turmoil::sim_elapsed().is_none() {
            return;
        }
        if network_faults::is_dying(self.0.local.ip()) {
            return socket::end_all(self.0.local.ip());
        }
        self.0.finish();
    }
}
