//! Socket helpers that write output and close a connection without losing its last reply.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use bytes::{Buf, BytesMut};
use cfgserver_io::net::Stream;
use cfgserver_model::resp::{Protocol, Reply, encode};
use tokio::io::AsyncWriteExt;

use super::ServerState;

/// How long a closing connection is still read, see [`linger`].
const LINGER: Duration = Duration::from_millis(500);

/// `ip:port` of one end of a connection, as CLIENT LIST shows it.
pub(super) fn address_text(address: io::Result<SocketAddr>) -> String {
    let canonical = |address: SocketAddr| SocketAddr::new(address.ip().to_canonical(), address.port()).to_string();
    address.map_or_else(|_| "?:0".to_owned(), canonical)
}

/// Sends `error` and closes the connection.
pub(super) async fn close_with(stream: &Stream, error: &str, shared: &ServerState) {
    let mut output = BytesMut::new();
    let error = Reply::error(error.to_owned());
    encode(&error, Protocol::Resp2, &mut output);
    shared.counters.error_reply();
    let sent = tokio::time::timeout(LINGER, async {
        while !output.is_empty() {
            stream.writable().await?;
            write(stream, &mut output, shared)?;
        }
        io::Result::Ok(())
    });
    if matches!(sent.await, Ok(Ok(()))) {
        linger(stream).await;
    }
}

/// Resets a connection from which nothing was read. A Sentinel-aware proxy exits if a connection is
/// closed gracefully right after the accept, but treats a reset like a server that is down.
pub(super) fn reset(stream: Stream) {
    // An error means that the client has left already.
    let _ = stream.reset_on_drop();
    drop(stream);
}

/// Sends as much as the socket accepts without waiting.
pub(super) fn write(stream: &Stream, output: &mut impl Buf, shared: &ServerState) -> io::Result<()> {
    let count = stream.try_send(output)?;
    shared.counters.output(count);
    Ok(())
}

/// Closes a connection gracefully. While the server is stopping, it only flushes buffered output
/// and does not wait for the client.
pub(super) async fn close(mut stream: &Stream, shared: &ServerState) {
    if shared.tasks.stopping().is_cancelled() {
        // An error means that the client has left already.
        _ = tokio::time::timeout(LINGER, stream.shutdown()).await;
    } else {
        linger(stream).await;
    }
}

/// Closes the sending side and reads for a moment longer: closing a socket with unread bytes resets the connection, and
/// the client can lose the last reply to a reset.
async fn linger(stream: &Stream) {
    if stream.shutdown_write().is_err() {
        return;
    }
    let rest = async {
        let mut chunk = [0; 4096];
        while stream.readable().await.is_ok() {
            match stream.try_read(&mut chunk) {
                Ok(0) => return,
                Ok(_) => {}
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                Err(_) => return,
            }
        }
    };
    // A client that is still sending after the timeout is not waiting for a reply.
    let _ = tokio::time::timeout(LINGER, rest).await;
}
