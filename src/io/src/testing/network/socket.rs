//! One endpoint of a simulated connection, shared by its process and the machine's kernel. The
//! kernel sends the bytes that a partition delayed.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::future::{Future, poll_fn};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::sync::{Arc, Mutex, Weak};
use std::task::{Context, Poll, Waker};

use bytes::{Buf, BytesMut};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::testing::network_faults;
use crate::{Guard, lock, tasks};

/// Maximum bytes buffered per connection during a partition. Beyond that, the writer blocks.
const HELD_MAX: usize = 1 << 20;

#[derive(Debug)]
pub(super) struct Socket {
    number: u64,
    pub(super) local: SocketAddr,
    pub(super) peer: SocketAddr,
    inner: Mutex<Inner>,
}

#[derive(Debug)]
struct Inner {
    stream: Option<turmoil::net::TcpStream>,
    /// Bytes written during a partition and not yet sent.
    held: BytesMut,
    /// The sending side is closed.
    finished: bool,
    /// A kernel task waits to send the held bytes.
    sending: bool,
    /// The peer is gone; reads fail with a connection reset.
    dead: bool,
    /// The peer process exited during a partition; this side notices when the partition heals.
    orphaned: bool,
    reader: Option<Waker>,
    writer: Option<Waker>,
}

impl Socket {
    /// Takes over a connection.
    pub(super) fn open(stream: turmoil::net::TcpStream) -> Arc<Self> {
        let unknown = SocketAddr::new(IpAddr::from([0, 0, 0, 0]), 0);
        let local = stream.local_addr().unwrap_or(unknown);
        let peer = stream.peer_addr().unwrap_or(unknown);
        let inner = Inner {
            stream: Some(stream),
            held: BytesMut::new(),
            finished: false,
            sending: false,
            dead: false,
            orphaned: false,
            reader: None,
            writer: None,
        };
        OPEN.with_borrow_mut(|open| {
            open.next += 1;
            let socket = Arc::new(Self { number: open.next, local, peer, inner: Mutex::new(inner) });
            open.sockets.insert(open.next, Arc::downgrade(&socket));
            socket
        })
    }

    fn inner(&self) -> Guard<'_, Inner> {
        lock(&self.inner)
    }

    fn way(&self) -> network_faults::LinkDirection {
        (self.local.ip(), self.peer.ip())
    }

    fn way_back(&self) -> network_faults::LinkDirection {
        (self.peer.ip(), self.local.ip())
    }

    pub(super) fn is_acknowledged(&self) -> bool {
        let is_reachable = network_faults::is_open(self.way_back()) && !network_faults::is_silent(self.peer.ip());
        is_reachable && !self.inner().holds(self.way())
    }

    pub(super) fn poll_readable(&self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut byte = [0];
        let mut buffer = ReadBuf::new(&mut byte);
        let mut inner = self.inner();
        inner.reader = Some(context.waker().clone());
        if inner.found_dead(self.way_back(), context) {
            return Poll::Ready(Ok(()));
        }
        match &mut inner.stream {
            Some(stream) => stream.poll_peek(context, &mut buffer).map_ok(|_| ()),
            None => Poll::Ready(Ok(())),
        }
    }

    pub(super) fn poll_writable(&self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut inner = self.inner();
        if inner.holds(self.way()) {
            return inner.room(context);
        }
        match &inner.stream {
            Some(stream) => std::pin::pin!(stream.writable()).poll(context),
            None => Poll::Ready(Ok(())),
        }
    }

    pub(super) fn poll_read(&self, context: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let mut inner = self.inner();
        if inner.found_dead(self.way_back(), context) {
            return Poll::Ready(Err(io::ErrorKind::ConnectionReset.into()));
        }
        // `try_read` polls with a no-op waker, which must not replace the waker of a waiting task.
        if !context.waker().will_wake(Waker::noop()) {
            inner.reader = Some(context.waker().clone());
        }
        match &mut inner.stream {
            Some(stream) => Pin::new(stream).poll_read(context, buffer),
            None => Poll::Ready(Ok(())),
        }
    }

    pub(super) fn poll_write(self: &Arc<Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let mut inner = self.inner();
        if inner.finished {
            return Poll::Ready(Err(io::ErrorKind::BrokenPipe.into()));
        }
        if inner.holds(self.way()) {
            return inner.room(context).map_ok(|()| {
                inner.held.extend_from_slice(bytes);
                self.send_later(&mut inner);
                bytes.len()
            });
        }
        match &mut inner.stream {
            Some(stream) => Pin::new(stream).poll_write(context, bytes),
            None => Poll::Ready(Err(io::ErrorKind::BrokenPipe.into())),
        }
    }

    /// Shuts down the write half after any buffered bytes.
    pub(super) fn finish(self: &Arc<Self>) {
        let mut inner = self.inner();
        if std::mem::replace(&mut inner.finished, true) {
            return;
        }
        if inner.holds(self.way()) {
            return self.send_later(&mut inner);
        }
        inner.end();
    }

    /// Spawns a kernel task that sends the buffered bytes when the partition heals.
    fn send_later(self: &Arc<Self>, inner: &mut Inner) {
        if inner.sending {
            return;
        }
        inner.sending = true;
        let kept = KernelSocketRef(self.clone());
        tasks::spawn_in_kernel(async move {
            let socket = &kept.0;
            network_faults::open(socket.way()).await;
            _ = poll_fn(|context| socket.inner().poll_send(context)).await;
            let mut inner = socket.inner();
            inner.sending = false;
            inner.held.clear();
            if inner.finished {
                inner.end();
            }
            if let Some(writer) = inner.writer.take() {
                writer.wake();
            }
        });
    }
}

/// Keeps a connection open for a kernel task. If dropped while the machine is being killed, closes
/// the machine's connections in the order in which they were opened.
struct KernelSocketRef(Arc<Socket>);

impl Drop for KernelSocketRef {
    fn drop(&mut self) {
        if turmoil::sim_elapsed().is_some() && network_faults::is_dying(self.0.local.ip()) {
            end_all(self.0.local.ip());
        }
    }
}

impl Inner {
    /// Whether new bytes must be buffered: during a partition, or behind other buffered bytes.
    fn holds(&self, way: network_faults::LinkDirection) -> bool {
        self.sending || !network_faults::is_open(way)
    }

    /// Whether the peer is gone and this side is able to notice.
    fn found_dead(&mut self, way_back: network_faults::LinkDirection, context: &mut Context<'_>) -> bool {
        self.dead |= self.orphaned && network_faults::poll_open(way_back, context).is_ready();
        self.dead
    }

    fn room(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.held.len() < HELD_MAX {
            return Poll::Ready(Ok(()));
        }
        self.writer = Some(context.waker().clone());
        Poll::Pending
    }

    fn poll_send(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        while let Some(stream) = self.stream.as_mut().filter(|_| !self.held.is_empty()) {
            match Pin::new(stream).poll_write(context, &self.held) {
                Poll::Ready(Ok(count)) => self.held.advance(count),
                Poll::Ready(Err(error)) => return Poll::Ready(Err(error)),
                Poll::Pending => return Poll::Pending,
            }
        }
        Poll::Ready(Ok(()))
    }

    fn end(&mut self) {
        // The simulated network no longer exists once the simulation has ended.
        if let Some(stream) = self.stream.as_mut().filter(|_| turmoil::in_simulation()) {
            let mut context = Context::from_waker(Waker::noop());
            // An error means that the connection is closed already.
            _ = Pin::new(stream).poll_shutdown(&mut context);
        }
    }
}

/// All connections of the simulation, the oldest first.
#[derive(Default)]
struct OpenSockets {
    next: u64,
    /// [`end_all`] is running.
    ending: bool,
    sockets: BTreeMap<u64, Weak<Socket>>,
}

thread_local! {
    static OPEN: RefCell<OpenSockets> = RefCell::default();
}

/// Breaks the connections to a machine that lost power and has rebooted. Its peers find them dead,
/// as they would through TCP keepalive.
pub fn break_connections(machine: IpAddr) {
    change_those_to(machine, |_, inner| inner.dead = true);
}

/// Breaks the connections to a machine whose process has exited, for the `deaf` machines that are
/// partitioned from it. They notice when the partition heals, because a kernel sends resets
/// repeatedly.
pub fn orphan_connections(machine: IpAddr, deaf: &[IpAddr]) {
    change_those_to(machine, |local, inner| inner.orphaned |= deaf.contains(&local));
}

fn change_those_to(machine: IpAddr, change: impl Fn(IpAddr, &mut Inner)) {
    let all: Vec<Arc<Socket>> = OPEN.with_borrow(|open| open.sockets.values().filter_map(Weak::upgrade).collect());
    for socket in all.iter().filter(|socket| socket.peer.ip() == machine) {
        let reader = {
            let mut inner = socket.inner();
            change(socket.local.ip(), &mut inner);
            inner.reader.take()
        };
        if let Some(reader) = reader {
            reader.wake();
        }
    }
}

/// Closes all connections of a machine, the oldest first.
pub(super) fn end_all(machine: IpAddr) {
    if OPEN.with_borrow_mut(|open| std::mem::replace(&mut open.ending, true)) {
        return;
    }
    let all: Vec<Arc<Socket>> = OPEN.with_borrow(|open| open.sockets.values().filter_map(Weak::upgrade).collect());
    for socket in all.iter().filter(|socket| socket.local.ip() == machine) {
        socket.finish();
        let stream = socket.inner().stream.take();
        drop(stream);
    }
    OPEN.with_borrow_mut(|open| open.ending = false);
}

impl Drop for Socket {
    fn drop(&mut self) {
        // The thread-local list may already be destroyed while the thread exits.
        _ = OPEN.try_with(|open| open.borrow_mut().sockets.remove(&self.number));
    }
}
