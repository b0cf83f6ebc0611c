//! The handshake between two nodes.
//!
//! ```text
//! caller: RAFT.HELLO <protocol> {cluster, from, to, incarnation, expected incarnation, nonce}
//! callee: {id, incarnation, nonce, proofs}           or -REFUSED <reason>
//! caller: RAFT.PROOF <proof>
//! callee: +OK                                        or -REFUSED <reason>
//! ```
//!
//! A proof is an HMAC-SHA256, keyed with the cluster secret, over the sender's role and both sides'
//! identities and nonces. It therefore cannot be replayed by the other side, on another connection
//! or in another cluster. During secret rotation, a node accepts two secrets and sends a proof for
//! each.

use std::io;

use bytes::{Bytes, BytesMut};
use cfgserver_io::net::Stream;
use cfgserver_io::random;
use cfgserver_model::resp::{Reply, encode_request};
use cfgserver_model::{ClusterId, NodeId};
use cfgserver_state::sentinel::errors::ErrorReplyKind;
use cfgserver_state::{decode_exact, pack};
use hmac::{Hmac, KeyInit, Mac};
use serde::{Deserialize, Serialize};
use sha2::Sha256;
use subtle::ConstantTimeEq;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::codec::{PeerReplyDecoder, PeerRequestDecoder, put};
use super::{LocalPeerIdentity, PROTOCOL};

pub(super) const HELLO: &[u8] = b"RAFT.HELLO";
pub(super) const PROOF: &[u8] = b"RAFT.PROOF";
pub(super) const REFUSED: &str = "REFUSED ";

/// Why a connection between nodes was refused. Its text is one line for the log.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum HandshakeRefusal {
    /// The nodes speak different versions of the peer protocol.
    #[error("protocol: node {id} speaks version {ours}, not {theirs}")]
    Protocol {
        id: NodeId,
        ours: u32,
        /// The caller's version.
        theirs: u32,
    },
    /// The address belongs to another node.
    #[error("node: this is node {id}, not node {asked}")]
    Node {
        id: NodeId,
        /// The node that the caller expected.
        asked: NodeId,
    },
    /// The other side does not know the cluster secret.
    #[error("secret: wrong cluster secret")]
    Secret,
    /// Like [`Secret`](Self::Secret), of a node that belongs to no cluster.
    #[error("secret: wrong cluster secret")]
    SecretOfEmptyNode,
    /// There is no secret, and the other node is not on this machine.
    #[error("secret: without a cluster secret only loopback peers are accepted")]
    NotLoopback,
    /// There is no secret, and the other process has another user id.
    #[error("secret: without a cluster secret only peers of the same user id are accepted")]
    OtherAccount,
    /// The node belongs to another cluster.
    #[error("cluster: node {id} belongs to another cluster, {cluster}")]
    Cluster { id: NodeId, cluster: ClusterId },
    /// A known node id is used with a different data directory.
    #[error(
        "incarnation: node {id} has lost its data and cannot rejoin under this id. Replace it with: cfgserver node replace {id}"
    )]
    Incarnation { id: NodeId },
    #[error("removed: node id {id} was removed from the cluster and is never used again")]
    Removed { id: NodeId },
    /// Another program listens at the address.
    #[error("the program at this address is not cfgserver")]
    NotCfgserver,
    /// A [`Removed`](Self::Removed) refusal, as text received from the peer.
    #[error("{0}")]
    RemoteRemoved(String),
    /// An [`Incarnation`](Self::Incarnation) or [`Cluster`](Self::Cluster) refusal, as text received from the peer.
    #[error("{0}")]
    RemoteData(String),
    /// Any other refusal, as text.
    #[error("{0}")]
    Other(String),
}

impl HandshakeRefusal {
    /// Whether the caller was refused because it was removed from the cluster.
    pub fn is_removed(&self) -> bool {
        matches!(self, Self::Removed { .. } | Self::RemoteRemoved(_))
    }

    /// Whether the two nodes share the secret, but their data directories do not belong together.
    pub fn is_about_data(&self) -> bool {
        matches!(self, Self::Incarnation { .. } | Self::Cluster { .. } | Self::RemoteData(_))
    }

    /// Whether a member of the caller's cluster may have given this refusal. Other programs, the outside port of a node, empty
    /// nodes and the nodes of other clusters give different ones.
    pub fn may_be_from_member(&self) -> bool {
        matches!(self, Self::Secret | Self::RemoteRemoved(_) | Self::RemoteData(_))
    }

    /// Decodes the refusal of another node by its code, the word before the colon.
    fn received(text: String) -> Self {
        match text.split_once(": ") {
            Some(("removed", _)) => Self::RemoteRemoved(text),
            Some(("incarnation" | "cluster", _)) => Self::RemoteData(text),
            _ => Self::Other(text),
        }
    }
}

#[derive(Debug, thiserror::Error)]
pub(super) enum HandshakeError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Refused(#[from] HandshakeRefusal),
}

/// The caller's first handshake message.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Hello {
    pub(super) cluster: Option<ClusterId>,
    pub(super) from: NodeId,
    /// The node that should answer; `None` accepts any node.
    pub(super) to: Option<NodeId>,
    pub(super) incarnation: String,
    /// Incarnation that the callee must have, when it is known.
    pub(super) expected: Option<String>,
    pub(super) nonce: Bytes,
}

/// The callee's handshake reply: its identity, nonce and proofs.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Welcome {
    pub(super) cluster: Option<ClusterId>,
    pub(super) id: NodeId,
    pub(super) incarnation: String,
    pub(super) nonce: Bytes,
    pub(super) proof: Bytes,
    /// Proofs with the other secrets that the callee accepts.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) more_proofs: Vec<Bytes>,
}

/// The caller, after a successful handshake.
#[derive(Clone, Debug)]
pub(super) struct AuthenticatedPeer {
    pub(super) from: NodeId,
    pub(super) in_cluster: bool,
}

/// Performs the handshake as the caller. `to` is the node that should answer; `None` accepts any node.
pub(super) async fn call(
    stream: &mut Stream,
    local: &LocalPeerIdentity,
    to: Option<NodeId>,
) -> Result<(), HandshakeError> {
    check_loopback(stream, local)?;
    let hello = Hello {
        cluster: local.cluster(),
        from: local.id,
        to,
        incarnation: local.incarnation.clone(),
        expected: to.and_then(|id| local.incarnation_of(id)),
        nonce: nonce()?,
    };
    let mut out = BytesMut::new();
    let protocol = PROTOCOL.to_string();
    encode_request(&[HELLO, protocol.as_bytes(), &pack(&hello)], &mut out);
    stream.write_all(&out).await?;
    let (mut buffer, mut answers) = (BytesMut::new(), PeerReplyDecoder::unauthenticated());
    let welcome: Welcome = match read_answer(stream, &mut buffer, &mut answers).await {
        Ok(Reply::Bulk(body)) => unpack(&body).map_err(|_| HandshakeRefusal::NotCfgserver)?,
        Ok(Reply::Error(text)) if ErrorReplyKind::of(&text) == ErrorReplyKind::UnknownCommand => {
            return Err(HandshakeRefusal::NotCfgserver.into());
        }
        Ok(other) => return Err(refused(other)),
        // A Redis server echoes the binary request in its error, which then cannot be decoded as text.
        Err(error) if error.kind() == io::ErrorKind::InvalidData => return Err(HandshakeRefusal::NotCfgserver.into()),
        Err(error) => return Err(error.into()),
    };
    // Only now: the other end has no owner until its process has accepted it.
    check_account(stream, local)?;
    // Check the cluster first: the secret, the ids and the data directories of another cluster may differ too.
    check_cluster(welcome.id, welcome.cluster.as_ref(), hello.cluster.as_ref())?;
    let keys = local.keys();
    let known = |key: &&&[u8]| {
        let expected = prove(key, "callee", &hello, &welcome);
        let mut proofs = std::iter::once(&welcome.proof).chain(&welcome.more_proofs);
        proofs.any(|proof| same(&expected, proof))
    };
    let unknown =
        if welcome.cluster.is_some() { HandshakeRefusal::Secret } else { HandshakeRefusal::SecretOfEmptyNode };
    let key = keys.iter().find(known).ok_or(unknown)?;
    check_welcome(local, &hello, &welcome)?;
    let mut out = BytesMut::new();
    encode_request(&[PROOF, &prove(key, "caller", &hello, &welcome)], &mut out);
    stream.write_all(&out).await?;
    match read_answer(stream, &mut buffer, &mut answers).await? {
        Reply::Simple(_) => Ok(()),
        other => Err(refused(other)),
    }
}

fn check_welcome(local: &LocalPeerIdentity, hello: &Hello, welcome: &Welcome) -> Result<(), HandshakeRefusal> {
    if let Some(asked) = hello.to.filter(|asked| *asked != welcome.id) {
        return Err(HandshakeRefusal::Node { id: welcome.id, asked });
    }
    let expected = hello.expected.clone().or_else(|| local.incarnation_of(welcome.id));
    if expected.is_some_and(|expected| expected != welcome.incarnation) {
        return Err(HandshakeRefusal::Incarnation { id: welcome.id });
    }
    Ok(())
}

/// Performs the handshake as the callee. `first` is the HELLO request. `buffer` holds the bytes
/// read after it and, on return, those after the handshake. On refusal, the reason has been sent to
/// the caller.
pub(super) async fn answer(
    stream: &mut Stream,
    buffer: &mut BytesMut,
    local: &LocalPeerIdentity,
    first: &[Bytes],
) -> Result<AuthenticatedPeer, HandshakeError> {
    let result = greet(stream, buffer, local, first).await;
    if let Err(HandshakeError::Refused(refusal)) = &result {
        let mut out = BytesMut::new();
        put(&Reply::error(format!("{REFUSED}{refusal}")), &mut out);
        stream.write_all(&out).await?;
        stream.flush().await?;
    }
    result
}

async fn greet(
    stream: &mut Stream,
    buffer: &mut BytesMut,
    local: &LocalPeerIdentity,
    first: &[Bytes],
) -> Result<AuthenticatedPeer, HandshakeError> {
    check_loopback(stream, local)?;
    check_account(stream, local)?;
    let hello = parse_hello(local, first)?;
    let mut welcome = Welcome {
        cluster: local.cluster(),
        id: local.id,
        incarnation: local.incarnation.clone(),
        nonce: nonce()?,
        proof: Bytes::new(),
        more_proofs: Vec::new(),
    };
    let keys = local.keys();
    let mut proofs: Vec<Bytes> = keys.iter().map(|key| prove(key, "callee", &hello, &welcome).into()).collect();
    welcome.proof = proofs.remove(0);
    welcome.more_proofs = proofs;
    let mut out = BytesMut::new();
    put(&Reply::Bulk(pack(&welcome).into()), &mut out);
    stream.write_all(&out).await?;
    let request = read_request(stream, buffer).await?;
    let proof = match request.as_slice() {
        [name, proof] if name.eq_ignore_ascii_case(PROOF) => proof,
        _ => return Err(HandshakeRefusal::Secret.into()),
    };
    let known = |key: &&[u8]| same(&prove(key, "caller", &hello, &welcome), proof);
    if !keys.iter().any(known) {
        return Err(HandshakeRefusal::Secret.into());
    }
    // Check only after the caller's proof: a refusal reveals more about this cluster than its id.
    check_hello(local, &hello)?;
    stream.write_all(b"+OK\r\n").await?;
    Ok(AuthenticatedPeer { from: hello.from, in_cluster: hello.cluster.is_some() })
}

pub(super) fn parse_hello(local: &LocalPeerIdentity, first: &[Bytes]) -> Result<Hello, HandshakeError> {
    let [_, protocol, body] = first else {
        return Err(HandshakeRefusal::Other("hello: expected a protocol version and a body".to_owned()).into());
    };
    let protocol = std::str::from_utf8(protocol).ok().and_then(|text| text.parse().ok()).unwrap_or(0);
    if protocol != PROTOCOL {
        let refusal = HandshakeRefusal::Protocol { id: local.id, ours: PROTOCOL, theirs: protocol };
        return Err(refusal.into());
    }
    unpack(body).map_err(|_| HandshakeRefusal::Other("hello: the body does not decode".to_owned()).into())
}

pub(super) fn check_hello(local: &LocalPeerIdentity, hello: &Hello) -> Result<(), HandshakeRefusal> {
    if let Some(asked) = hello.to.filter(|asked| *asked != local.id) {
        return Err(HandshakeRefusal::Node { id: local.id, asked });
    }
    if local.is_removed(hello.from) {
        return Err(HandshakeRefusal::Removed { id: hello.from });
    }
    let known = local.incarnation_of(hello.from);
    if known.is_some_and(|known| known != hello.incarnation) || hello.from == local.id {
        return Err(HandshakeRefusal::Incarnation { id: hello.from });
    }
    if hello.expected.as_ref().is_some_and(|expected| *expected != local.incarnation) {
        return Err(HandshakeRefusal::Incarnation { id: local.id });
    }
    check_cluster(local.id, local.cluster().as_ref(), hello.cluster.as_ref())
}

/// Two nodes must belong to the same cluster, unless one of them belongs to none.
fn check_cluster(id: NodeId, theirs: Option<&ClusterId>, ours: Option<&ClusterId>) -> Result<(), HandshakeRefusal> {
    match (theirs, ours) {
        (Some(theirs), Some(ours)) if theirs != ours => Err(HandshakeRefusal::Cluster { id, cluster: theirs.clone() }),
        _ => Ok(()),
    }
}

fn check_loopback(stream: &Stream, local: &LocalPeerIdentity) -> Result<(), HandshakeError> {
    if local.secret.is_none() && !stream.peer_addr()?.ip().to_canonical().is_loopback() {
        return Err(HandshakeRefusal::NotLoopback.into());
    }
    Ok(())
}

fn check_account(stream: &Stream, local: &LocalPeerIdentity) -> Result<(), HandshakeError> {
    if local.needs_own_account() && !cfgserver_io::net::is_own_account(stream.peer_addr()?, stream.local_addr()?) {
        return Err(HandshakeRefusal::OtherAccount.into());
    }
    Ok(())
}

fn refused(reply: Reply) -> HandshakeError {
    let text = match reply {
        Reply::Error(text) => text.strip_prefix(REFUSED).unwrap_or(&text).to_owned(),
        _ => "unexpected answer to a greeting".to_owned(),
    };
    HandshakeRefusal::received(text).into()
}

/// Computes one side's proof. Each part is length-prefixed, so that different handshakes never
/// produce the same input.
#[expect(clippy::expect_used, reason = "HMAC takes keys of any length")]
pub(super) fn prove(key: &[u8], role: &str, hello: &Hello, welcome: &Welcome) -> Vec<u8> {
    let mut mac = Hmac::<Sha256>::new_from_slice(key).expect("HMAC takes keys of any length");
    let text = |cluster: &Option<ClusterId>| cluster.as_ref().map_or(String::new(), ToString::to_string);
    let (ours, theirs) = (text(&hello.cluster), text(&welcome.cluster));
    let parts: [&[u8]; 11] = [
        role.as_bytes(),
        &PROTOCOL.to_be_bytes(),
        ours.as_bytes(),
        &hello.from.to_be_bytes(),
        &hello.to.unwrap_or(0).to_be_bytes(),
        hello.incarnation.as_bytes(),
        &hello.nonce,
        theirs.as_bytes(),
        &welcome.id.to_be_bytes(),
        welcome.incarnation.as_bytes(),
        &welcome.nonce,
    ];
    for part in parts {
        mac.update(&(part.len() as u64).to_be_bytes());
        mac.update(part);
    }
    mac.finalize().into_bytes().to_vec()
}

fn same(proof: &[u8], other: &[u8]) -> bool {
    proof.ct_eq(other).into()
}

fn nonce() -> io::Result<Bytes> {
    Ok(Bytes::copy_from_slice(&random::bytes::<32>()?))
}

pub(super) fn unpack<T: for<'de> Deserialize<'de>>(bytes: &[u8]) -> io::Result<T> {
    decode_exact(bytes).map_err(|reason| io::Error::new(io::ErrorKind::InvalidData, reason))
}

pub(super) async fn read_answer(
    stream: &mut Stream,
    buffer: &mut BytesMut,
    answers: &mut PeerReplyDecoder,
) -> io::Result<Reply> {
    loop {
        if let Some(reply) = answers.decode(buffer)? {
            return Ok(reply);
        }
        read_more(stream, buffer).await?;
    }
}

pub(super) async fn read_request(stream: &mut Stream, buffer: &mut BytesMut) -> io::Result<Vec<Bytes>> {
    let mut requests = PeerRequestDecoder::unauthenticated();
    loop {
        if let Some(request) = requests.decode(buffer)? {
            return Ok(request);
        }
        read_more(stream, buffer).await?;
    }
}

async fn read_more(stream: &mut Stream, buffer: &mut BytesMut) -> io::Result<()> {
    match stream.read_buf(buffer).await? {
        0 => Err(io::ErrorKind::UnexpectedEof.into()),
        _ => Ok(()),
    }
}
