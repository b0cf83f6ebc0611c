//! TCP sockets of the operating system.

use std::io::{self, Read};
pub(super) use std::net::TcpStream as DetachedStream;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs, UdpSocket};
use std::task::{Context, Poll};
use std::time::Duration;

use socket2::{Domain, SockRef, Socket, TcpKeepalive, Type};
use tokio::io::Interest;
pub(super) use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;

/// Size of the accept queue. Large, because a whole fleet of proxies can reconnect at the same
/// moment.
const BACKLOG: i32 = 4096;
/// Idle time before TCP keepalive probes start. The connection is closed after four unanswered
/// probes.
const KEEPALIVE: Duration = Duration::from_secs(30);

pub(super) struct Bound(Socket);

pub(super) fn bind(address: SocketAddr) -> io::Result<Bound> {
    let is_dual_stack = address.is_ipv6() && address.ip().is_unspecified();
    let socket = match Socket::new(Domain::for_address(address), Type::STREAM, None) {
        // The kernel has no IPv6.
        Err(error) if is_dual_stack && error.raw_os_error() == Some(rustix::io::Errno::AFNOSUPPORT.raw_os_error()) => {
            return bind((std::net::Ipv4Addr::UNSPECIFIED, address.port()).into());
        }
        socket => socket?,
    };
    if is_dual_stack {
        socket.set_only_v6(false)?;
    }
    socket.set_reuse_address(true)?;
    socket.set_nonblocking(true)?;
    socket.bind(&address.into())?;
    Ok(Bound(socket))
}

impl Bound {
    pub(super) fn listen(self) -> io::Result<TcpListener> {
        self.0.listen(BACKLOG)?;
        TcpListener::from_std(self.0.into())
    }
}

pub(super) fn detach(stream: TcpStream) -> io::Result<DetachedStream> {
    stream.into_std()
}

pub(super) fn attach(stream: DetachedStream) -> io::Result<TcpStream> {
    let stream = TcpStream::from_std(stream)?;
    prepare(&stream)?;
    Ok(stream)
}

pub(super) async fn connect(host_port: &str, limit: Duration) -> io::Result<TcpStream> {
    let stream = tokio::time::timeout(limit, TcpStream::connect(host_port))
        .await
        .map_err(|_| io::Error::new(io::ErrorKind::TimedOut, "connect timed out"))??;
    prepare(&stream)?;
    Ok(stream)
}

/// Maximum number of concurrent DNS lookups. Each blocks a thread until the system resolver
/// returns, which can take half a minute if no name server replies. Further calls wait, and fail at
/// their timeout.
const LOOKUPS_MAX: usize = 16;
static LOOKUPS: Semaphore = Semaphore::const_new(LOOKUPS_MAX);

/// Resolves `host` with the system resolver, timing out after `limit`.
pub async fn resolve(host: String, limit: Duration) -> io::Result<Vec<IpAddr>> {
    const ANY_PORT: u16 = 0;
    let looking = async {
        let permit = LOOKUPS.acquire().await.map_err(io::Error::other)?;
        let lookup = tokio::task::spawn_blocking(move || {
            // Hold the permit until the resolver returns: the lookup still occupies a thread after the caller
            // times out.
            let _permit = permit;
            let found = (host.as_str(), ANY_PORT).to_socket_addrs()?;
            Ok(found.map(|address| address.ip()).collect())
        });
        lookup.await.map_err(io::Error::other)?
    };
    let timed_out = |_| io::Error::new(io::ErrorKind::TimedOut, "no reply from the resolver in time");
    tokio::time::timeout(limit, looking).await.map_err(timed_out)?
}

/// Returns the local IP address that this host would use to reach `to`. No packet is sent.
pub fn source_address(to: SocketAddr) -> io::Result<IpAddr> {
    let any = match to {
        SocketAddr::V4(_) => IpAddr::from([0_u8; 4]),
        SocketAddr::V6(_) => IpAddr::from([0_u8; 16]),
    };
    let socket = UdpSocket::bind((any, 0))?;
    socket.connect(to)?;
    Ok(socket.local_addr()?.ip())
}

/// Enables `TCP_NODELAY`, and TCP keepalive to detect dead peers.
pub(super) fn prepare(stream: &TcpStream) -> io::Result<()> {
    stream.set_nodelay(true)?;
    let keepalive = TcpKeepalive::new().with_time(KEEPALIVE).with_interval(KEEPALIVE / 4).with_retries(4);
    SockRef::from(stream).set_tcp_keepalive(&keepalive)
}

/// Reads available bytes without blocking. A short read means that the socket is drained, so
/// readiness is cleared and [`poll_readable`] waits for more data, which saves a read that would
/// find nothing. Bytes that arrive during the read are not missed: tokio only clears the readiness
/// that it saw before the read.
pub(super) fn read_arrived(stream: &TcpStream, chunk: &mut [u8]) -> io::Result<usize> {
    let mut read = None;
    let tried = stream.try_io(Interest::READABLE, || {
        let count = (&*SockRef::from(stream)).read(chunk)?;
        read = Some(count);
        let was_all = (1..chunk.len()).contains(&count);
        if was_all { Err(io::ErrorKind::WouldBlock.into()) } else { Ok(()) }
    });
    match read {
        Some(count) => Ok(count),
        None => tried.map(|()| 0),
    }
}

pub(super) fn poll_readable(stream: &TcpStream, context: &mut Context<'_>) -> Poll<io::Result<()>> {
    stream.poll_read_ready(context)
}

pub(super) fn poll_writable(stream: &TcpStream, context: &mut Context<'_>) -> Poll<io::Result<()>> {
    stream.poll_write_ready(context)
}

pub(super) fn reset(stream: &TcpStream) -> io::Result<()> {
    SockRef::from(stream).set_linger(Some(Duration::ZERO))
}

pub(super) fn limit_unreceived(stream: &TcpStream, limit: Duration) -> io::Result<()> {
    SockRef::from(stream).set_tcp_user_timeout(Some(limit))
}

pub(super) fn since_acknowledged(stream: &TcpStream) -> Option<Duration> {
    super::tcp_info::since_acknowledged(stream)
}

pub(super) fn finish(stream: &TcpStream) -> io::Result<()> {
    SockRef::from(stream).shutdown(std::net::Shutdown::Write)
}

#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::expect_used)]
mod tests {
    use tokio::io::AsyncReadExt;

    use super::*;

    async fn pair() -> (TcpStream, TcpStream) {
        let listener = bind("127.0.0.1:0".parse().unwrap()).unwrap().listen().unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let connected = connect(&address, Duration::from_secs(10)).await.unwrap();
        (connected, listener.accept().await.unwrap().0)
    }

    #[tokio::test]
    async fn a_prepared_connection_sends_small_writes_at_once() {
        let (connected, accepted) = pair().await;
        assert!(connected.nodelay().unwrap() && !accepted.nodelay().unwrap());
        prepare(&accepted).unwrap();
        assert!(accepted.nodelay().unwrap());
    }

    #[tokio::test]
    async fn bytes_that_the_peer_does_not_read_are_acknowledged() {
        let (connected, _accepted) = pair().await;
        let idle = Duration::from_millis(300);
        tokio::time::sleep(idle).await;
        assert!(since_acknowledged(&connected).unwrap() > idle / 2);
        let is_fresh = || since_acknowledged(&connected).is_some_and(|age| age < idle / 2);
        let acknowledged = async {
            while !is_fresh() {
                connected.try_write(b"PING\r\n").unwrap();
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        };
        tokio::time::timeout(Duration::from_secs(30), acknowledged).await.unwrap();
    }

    #[tokio::test]
    async fn localhost_is_resolved_and_an_invalid_name_is_not() {
        let limit = Duration::from_secs(10);
        let found = resolve("localhost".to_owned(), limit).await.unwrap();
        assert!(!found.is_empty() && found.iter().all(IpAddr::is_loopback), "{found:?}");
        // RFC 6761 reserves `.invalid`: such a name never resolves.
        assert!(resolve("redis.invalid".to_owned(), limit).await.is_err());
    }

    #[tokio::test]
    async fn a_reset_connection_ends_with_an_error_and_a_closed_one_without() {
        let (mut connected, accepted) = pair().await;
        drop(accepted);
        assert_eq!(connected.read(&mut [0]).await.unwrap(), 0);
        let (mut connected, accepted) = pair().await;
        reset(&accepted).unwrap();
        drop(accepted);
        let error = connected.read(&mut [0]).await.unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::ConnectionReset);
    }
}
