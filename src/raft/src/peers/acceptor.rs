//! Serves inbound peer connections, which the server's listener hands over.
//!
//! They move to the Raft thread immediately, so that client traffic cannot delay them. Requests
//! start in order and are answered as they finish.

use std::future::Future;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use cfgserver_io::net::{DetachedStream, Stream};
use cfgserver_io::tasks::Tasks;
use cfgserver_model::NodeId;
use cfgserver_model::access::is_local_connection;
use cfgserver_model::resp::Request;
use futures_util::stream::{FuturesUnordered, StreamExt};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::runtime;
use tokio::sync::oneshot;
use tracing::{debug, warn};

use super::codec::{PeerRequestDecoder, put_answer};
use super::handshake::{self, HELLO, HandshakeError, HandshakeRefusal};
use super::{Call, LocalPeerIdentity};

const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum number of concurrent requests per connection. At the limit the connection is not read.
const WINDOW: usize = 128;
/// Maximum bytes of unsent replies. At the limit the connection is not read.
const OUT_BYTES_MAX: usize = 8 << 20;

/// The peer that sent a request, as identified in the handshake.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Caller {
    /// The node id that the peer claims. The handshake proves only that it knows the cluster
    /// secret.
    pub id: NodeId,
    /// Whether the peer belongs to this node's cluster; otherwise it belongs to none yet.
    pub in_cluster: bool,
    /// Whether the connection comes from another host.
    pub is_remote: bool,
}

/// Future for the encoded reply to a peer's request, or an error text.
pub type PeerReplyFuture = Pin<Box<dyn Future<Output = Result<Vec<u8>, String>> + Send>>;

/// Answers the requests of other nodes. `call` must not block. The future that it returns is polled once before the
/// next request is started.
pub trait PeerService: Send + Sync {
    fn call(&self, caller: Caller, call: Call, body: Bytes) -> PeerReplyFuture;
}

/// Takes over the connections of other nodes.
#[derive(Clone)]
pub struct Acceptor {
    local: Arc<LocalPeerIdentity>,
    service: Arc<dyn PeerService>,
    runtime: runtime::Handle,
    tasks: Tasks,
}

impl Acceptor {
    /// An acceptor that serves its connections on `runtime`.
    pub fn new(
        local: Arc<LocalPeerIdentity>,
        service: Arc<dyn PeerService>,
        runtime: runtime::Handle,
        tasks: Tasks,
    ) -> Self {
        Self { local, service, runtime, tasks }
    }

    /// Whether a request of this name is from another node.
    pub fn is_peer_request(name: &[u8]) -> bool {
        name.get(..5).is_some_and(|prefix| prefix.eq_ignore_ascii_case(b"RAFT."))
    }

    /// Serves a connection whose `first` request is from a peer. `buffered` holds the bytes read
    /// after that request. Resolves when the connection closes; dropping the future closes it.
    pub async fn serve(&self, stream: Stream, buffered: BytesMut, first: Request) {
        let (mut ended, end) = oneshot::channel::<()>();
        let peer = match stream.detach() {
            Ok(stream) => InboundPeerConnection {
                local: self.local.clone(),
                service: self.service.clone(),
                input: buffered,
                stream,
            },
            Err(error) => return debug!(target: "cfgserver::peer", %error, "peer connection lost"),
        };
        let stopping = self.tasks.stopping();
        self.tasks.spawn_on("peer-connection", &self.runtime, async move {
            tokio::select! {
                biased;
                () = stopping.cancelled() => {}
                () = ended.closed() => {}
                () = peer.run(first.0) => {}
            }
            drop(ended);
        });
        _ = end.await;
    }
}

struct InboundPeerConnection {
    local: Arc<LocalPeerIdentity>,
    service: Arc<dyn PeerService>,
    input: BytesMut,
    stream: DetachedStream,
}

impl InboundPeerConnection {
    async fn run(self, first: Vec<Bytes>) {
        if let Err(error) = self.serve(first).await {
            debug!(target: "cfgserver::peer", %error, "peer connection ended");
        }
    }

    async fn serve(mut self, first: Vec<Bytes>) -> io::Result<()> {
        let mut stream = self.stream.attach()?;
        if !first.first().is_some_and(|name| name.eq_ignore_ascii_case(HELLO)) {
            stream.write_all(b"-ERR RAFT requests need a RAFT.HELLO first\r\n").await?;
            return stream.flush().await;
        }
        let greeting = handshake::answer(&mut stream, &mut self.input, &self.local, &first);
        let greeted = match tokio::time::timeout(HANDSHAKE_TIMEOUT, greeting).await {
            Ok(Ok(greeted)) => greeted,
            Ok(Err(HandshakeError::Refused(refusal))) => {
                let from = stream.peer_addr()?;
                warn!(target: "cfgserver::peer", %from, %refusal, "peer refused");
                return Ok(());
            }
            Ok(Err(HandshakeError::Io(error))) => return Err(error),
            Err(_) => return Err(io::Error::new(io::ErrorKind::TimedOut, "handshake timed out")),
        };
        if greeted.in_cluster
            && let Ok(from) = stream.peer_addr()
        {
            self.local.set_origin(greeted.from, from.ip().to_canonical());
        }
        let caller = Caller {
            id: greeted.from,
            in_cluster: greeted.in_cluster,
            is_remote: !is_local_connection(stream.peer_addr()?, stream.local_addr()?),
        };
        pump(&mut stream, self.input, &self.local, self.service.as_ref(), caller).await
    }
}

type InFlightPeerRequests = FuturesUnordered<Pin<Box<dyn Future<Output = (u64, Result<Vec<u8>, String>)> + Send>>>;

async fn pump(
    stream: &mut Stream,
    mut input: BytesMut,
    local: &LocalPeerIdentity,
    service: &dyn PeerService,
    caller: Caller,
) -> io::Result<()> {
    let (mut reader, mut writer) = stream.split();
    let mut working = InFlightPeerRequests::new();
    let (mut requests, mut out) = (PeerRequestDecoder::authenticated(), BytesMut::new());
    loop {
        let room = working.len() < WINDOW && out.len() < OUT_BYTES_MAX;
        if room && let Some(request) = requests.decode(&mut input)? {
            begin(local, service, caller, request, &mut working, &mut out).await?;
            continue;
        }
        tokio::select! {
            biased;
            Some((number, answer)) = working.next() => put_answer(number, answer, &mut out),
            written = writer.write_buf(&mut out), if !out.is_empty() => { written?; }
            read = reader.read_buf(&mut input), if room => {
                if read? == 0 {
                    return Ok(());
                }
            }
        }
    }
}

/// Starts a request and polls it once, so that requests begin in their order.
async fn begin(
    local: &LocalPeerIdentity,
    service: &dyn PeerService,
    caller: Caller,
    request: Vec<Bytes>,
    working: &mut InFlightPeerRequests,
    out: &mut BytesMut,
) -> io::Result<()> {
    let invalid = |text| io::Error::new(io::ErrorKind::InvalidData, text);
    let Ok([name, number, body]) = <[Bytes; 3]>::try_from(request) else {
        return Err(invalid("a peer request must have a name, a number and a body"));
    };
    let number = std::str::from_utf8(&number).ok().and_then(|digits| digits.parse::<u64>().ok());
    let number = number.ok_or_else(|| invalid("a peer request must have a number"))?;
    let Some(call) = Call::parse(&name) else {
        put_answer(number, Err("ERR unknown peer request".to_owned()), out);
        return Ok(());
    };
    // Close the connection on a ping, so that a node that missed its removal learns of it in the next handshake. Its
    // other connections stay open, because they may carry the reply to the removal itself.
    if call == Call::Ping && local.is_removed(caller.id) {
        return Err(io::Error::other(HandshakeRefusal::Removed { id: caller.id }.to_string()));
    }
    let mut answer = service.call(caller, call, body);
    // Bypass tokio's cooperative budget: a request that is not polled here could be overtaken by the next one.
    let first = std::future::poll_fn(|context| Poll::Ready(answer.as_mut().poll(context)));
    match tokio::task::unconstrained(first).await {
        Poll::Ready(answer) => put_answer(number, answer, out),
        Poll::Pending => working.push(Box::pin(async move { (number, answer.await) })),
    }
    Ok(())
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use cfgserver_io::net;
    use cfgserver_model::resp::encode_request;

    use super::super::codec::PeerReplyDecoder;
    use super::*;

    struct RepliesAtOnce;

    impl PeerService for RepliesAtOnce {
        fn call(&self, _: Caller, _: Call, _: Bytes) -> PeerReplyFuture {
            Box::pin(std::future::ready(Ok(Vec::new())))
        }
    }

    fn node(id: NodeId) -> Arc<LocalPeerIdentity> {
        Arc::new(LocalPeerIdentity::new(id, format!("incarnation of {id}"), None, None))
    }

    /// Has `callee` serve a connection of node 1, until `act` has finished with it.
    async fn with_connection<T>(callee: &Arc<LocalPeerIdentity>, act: impl AsyncFnOnce(Stream) -> T) -> T {
        let runtime = runtime::Handle::current();
        let acceptor = Acceptor::new(callee.clone(), Arc::new(RepliesAtOnce), runtime, Tasks::default());
        let listener = net::listen("127.0.0.1:0".parse().unwrap()).unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let served = async {
            let (mut stream, mut input) = (listener.accept().await.unwrap().0, BytesMut::new());
            let first = handshake::read_request(&mut stream, &mut input).await.unwrap();
            acceptor.serve(stream, input, Request(first)).await;
            std::future::pending().await
        };
        let acted = async {
            let mut stream = net::connect(&address, HANDSHAKE_TIMEOUT).await.unwrap();
            handshake::call(&mut stream, &node(1), Some(callee.id)).await.unwrap();
            act(stream).await
        };
        tokio::select! {
            result = served => result,
            result = acted => result,
        }
    }

    async fn is_answered(stream: &mut Stream, call: Call) -> bool {
        let mut out = BytesMut::new();
        encode_request(&[call.name().as_bytes(), b"1", b""], &mut out);
        stream.write_all(&out).await.unwrap();
        let mut replies = PeerReplyDecoder::authenticated();
        handshake::read_answer(stream, &mut BytesMut::new(), &mut replies).await.is_ok()
    }

    #[tokio::test]
    async fn dropping_the_future_closes_the_connection() {
        let mut stream = with_connection(&node(2), async |stream| stream).await;
        let end = tokio::time::timeout(HANDSHAKE_TIMEOUT, stream.read_u8()).await;
        assert!(end.is_ok_and(|read| read.is_err()), "the connection is still open");
    }

    #[tokio::test]
    async fn a_ping_from_a_node_that_was_removed_since_its_handshake_ends_the_connection() {
        let callee = node(2);
        with_connection(&callee, async |mut stream| {
            assert!(is_answered(&mut stream, Call::Ping).await);
            callee.set_nodes([].into(), [1].into());
            assert!(is_answered(&mut stream, Call::Write).await);
            assert!(!is_answered(&mut stream, Call::Ping).await);
        })
        .await;
    }
}
