//! Fuzz target for the handshake: any bytes must be a valid request, be refused, or wait for more bytes.

use bytes::{Bytes, BytesMut};
use cfgserver_model::ClusterId;
use cfgserver_model::resp::Reply;
use cfgserver_state::pack;

use super::codec::{PeerReplyDecoder, PeerRequestDecoder, put_answer};
use super::handshake::{Welcome, check_hello, parse_hello, unpack};
use super::{Call, LocalPeerIdentity, Secret};

/// Limit on the bytes that may wait for the rest of a request.
const WAITING_MAX: usize = 16 << 10;

fn local() -> LocalPeerIdentity {
    let local = LocalPeerIdentity::new(1, "aa".to_owned(), Some(Secret::new("secret")), Some(ClusterId("c".into())));
    local.set_nodes([(2, "bb".to_owned())].into(), [9].into());
    local
}

/// Fuzz target: decodes `bytes` as the input of an unauthenticated connection. The first byte
/// selects the chunk size in which the rest arrives.
pub fn greeting(bytes: &[u8]) {
    let Some((size, stream)) = bytes.split_first() else {
        return;
    };
    let size = usize::from(size % 32) + 1;
    let whole = requests(&[stream]);
    assert_eq!(requests(&stream.chunks(size).collect::<Vec<_>>()), whole);
    for request in &whole.0 {
        check_request(request);
    }
    check_replies(stream);
    // Also use the bytes as the body of a request.
    check_request(&[Bytes::new(), Bytes::from_static(b"1"), Bytes::copy_from_slice(stream)]);
    if let Ok(welcome) = unpack::<Welcome>(stream) {
        let packed = pack(&welcome);
        let again = unpack::<Welcome>(&packed).map(|welcome| pack(&welcome)).ok();
        assert_eq!(again, Some(packed));
    }
}

fn requests(pieces: &[&[u8]]) -> (Vec<Vec<Bytes>>, bool) {
    let (mut requests, mut buffer, mut read) = (PeerRequestDecoder::unauthenticated(), BytesMut::new(), Vec::new());
    for piece in pieces {
        buffer.extend_from_slice(piece);
        loop {
            match requests.decode(&mut buffer) {
                Ok(Some(request)) => read.push(request),
                Ok(None) => break,
                Err(_) => return (read, false),
            }
        }
        assert!(buffer.len() <= WAITING_MAX);
    }
    (read, true)
}

fn check_request(request: &[Bytes]) {
    if let Some(call) = request.first().and_then(|name| Call::parse(name)) {
        assert_eq!(Call::parse(call.name().as_bytes()), Some(call));
    }
    let local = local();
    let Ok(hello) = parse_hello(&local, request) else {
        return;
    };
    let packed = pack(&hello);
    let parts = [request[0].clone(), request[1].clone(), Bytes::from(packed.clone())];
    let again = parse_hello(&local, &parts).map(|hello| pack(&hello)).ok();
    assert_eq!(again, Some(packed));
    if let Err(refusal) = check_hello(&local, &hello) {
        assert!(!refusal.to_string().is_empty());
    } else {
        assert!(hello.from != local.id && !local.is_removed(hello.from));
    }
}

fn check_replies(stream: &[u8]) {
    let (mut answers, mut buffer) = (PeerReplyDecoder::unauthenticated(), BytesMut::from(stream));
    while let Ok(Some(reply)) = answers.decode(&mut buffer) {
        let Reply::Array(parts) = reply else { continue };
        if let [Reply::Integer(number), Reply::Bulk(body)] = parts.as_slice() {
            let mut out = BytesMut::new();
            put_answer(*number as u64, Ok(body.to_vec()), &mut out);
            let read = PeerReplyDecoder::authenticated().decode(&mut out).ok().flatten();
            assert_eq!(read, Some(Reply::Array(parts)));
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::expect_used)]
mod tests {
    use std::path::Path;

    use cfgserver_model::resp::encode_request;
    use proptest::prelude::*;

    use super::*;
    use crate::peers::handshake::Hello;

    #[test]
    fn every_input_of_the_corpus_passes() {
        let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/fuzz/corpus/peer-greeting");
        let mut accepted = 0;
        for file in std::fs::read_dir(folder).unwrap() {
            let bytes = std::fs::read(file.unwrap().path()).unwrap();
            greeting(&bytes);
            let (requests, _) = requests(&[bytes.get(1..).unwrap_or_default()]);
            let known = |request: &&Vec<Bytes>| {
                parse_hello(&local(), request).is_ok_and(|hello| check_hello(&local(), &hello).is_ok())
            };
            accepted += requests.iter().filter(known).count();
        }
        assert!(accepted > 0, "the corpus has no valid handshake");
    }

    fn hello() -> impl Strategy<Value = Vec<u8>> {
        let body = prop::collection::vec(any::<u8>(), 0..60);
        let damage = prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 0..3);
        let whole =
            (0..4_u64, prop::option::of(0..3_u64), "(aa|bb|c)?", damage).prop_map(|(from, to, incarnation, damage)| {
                let mut body = pack(&Hello {
                    cluster: Some(ClusterId("c".into())),
                    from,
                    to,
                    incarnation,
                    expected: None,
                    nonce: Bytes::from_static(&[7; 32]),
                });
                for (at, byte) in damage {
                    let at = at.index(body.len());
                    body[at] = byte;
                }
                body
            });
        (prop_oneof![whole, body], "[12]?", any::<u8>()).prop_map(|(body, protocol, size)| {
            let mut out = BytesMut::from(&[size][..]);
            encode_request(&[&b"raft.hello"[..], protocol.as_bytes(), &body], &mut out);
            out.to_vec()
        })
    }

    proptest! {
        #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::with_cases(512) })]

        #[test]
        fn any_handshake_is_decoded_or_refused(hello in hello(), noise in prop::collection::vec(any::<u8>(), 0..200)) {
            greeting(&hello);
            greeting(&noise);
        }
    }
}
