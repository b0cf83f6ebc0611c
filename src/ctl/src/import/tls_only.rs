//! Detects Redis servers and Sentinels that accept only TLS, although the source does not say so.

use std::collections::BTreeSet;
use std::io;
use std::time::Duration;

use cfgserver_io::net;
use futures_util::future::join_all;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::import::SentinelEndpoint;

/// Timeout for connecting, and again for the reply. A server that is distant or down is left for
/// the nodes to handle.
const PROBE_TIMEOUT: Duration = Duration::from_millis(500);
const TOTAL_TIMEOUT: Duration = Duration::from_secs(5);
const CONCURRENCY: usize = 200;

/// A minimal TLS 1.2 ClientHello: record header, handshake header, version, 32 "random" bytes, no
/// session, two ciphers, no compression.
const CLIENT_HELLO: &[u8] =
    b"\x16\x03\x01\x00\x2f\x01\x00\x00\x2b\x03\x03cfgserver asks whether it is TLS\x00\x00\x04\xc0\x2f\x00\x2f\x01\x00";
const ALERT: u8 = 0x15;
const HANDSHAKE: u8 = 0x16;

/// Returns the endpoints that accept only TLS, out of those that this machine can reach in time.
pub(super) async fn among(places: &[SentinelEndpoint]) -> BTreeSet<SentinelEndpoint> {
    let mut found = BTreeSet::new();
    let all = async {
        for places in places.chunks(CONCURRENCY) {
            let asked = join_all(places.iter().map(|place| is_tls_only(place.to_string()))).await;
            let those = places.iter().zip(asked).filter(|(_, speaks)| *speaks);
            found.extend(those.map(|(place, _)| place.clone()));
        }
    };
    // A timeout is not an error: endpoints that were not probed in time are assumed to accept plaintext.
    _ = tokio::time::timeout(TOTAL_TIMEOUT, all).await;
    found
}

/// Whether the server closes plaintext connections but responds to a TLS handshake.
pub(super) async fn is_tls_only(place: String) -> bool {
    let closes = matches!(first_byte(&place, b"PING\r\n").await, Ok(None));
    closes && matches!(first_byte(&place, CLIENT_HELLO).await, Ok(Some(ALERT | HANDSHAKE)))
}

/// Sends `request` and returns the first byte of the reply, or `None` if the server closes the
/// connection instead.
async fn first_byte(place: &str, request: &[u8]) -> io::Result<Option<u8>> {
    let mut stream = net::connect(place, PROBE_TIMEOUT).await?;
    let answer = async {
        stream.write_all(request).await?;
        stream.read_u8().await
    };
    match tokio::time::timeout(PROBE_TIMEOUT, answer).await {
        Ok(Ok(byte)) => Ok(Some(byte)),
        Ok(Err(_)) => Ok(None),
        Err(_) => Err(io::ErrorKind::TimedOut.into()),
    }
}
