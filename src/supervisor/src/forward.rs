//! Forwards TCP connections to the current primary, and closes them when it changes. Nothing is
//! parsed, so passwords and TLS pass through.

use std::cell::RefCell;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use cfgserver_io::net::{self, Listener, Stream};
use cfgserver_io::tasks::Tasks;
use cfgserver_io::watch;
use cfgserver_model::Address;
use tokio::io::AsyncWriteExt;
use tokio::sync::Semaphore;
use tracing::warn;

use crate::{LOG, sleep_ms};

/// How long a new connection waits for a primary that accepts it.
const PRIMARY_WAIT: Duration = Duration::from_secs(10);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
const RETRY_MS: u64 = 50;
/// The most that a connection buffers in each direction, and only while its receiver is slow.
const CHUNK_BYTES: usize = 32 << 10;

thread_local! {
    /// Shared by all connections of a thread, so that idle ones hold no buffer.
    static CHUNK: RefCell<Vec<u8>> = RefCell::new(vec![0; CHUNK_BYTES]);
}

type Primary = watch::Receiver<Option<Address>>;

/// Accepts clients. Those beyond `connections_max` are closed at once.
pub(crate) async fn serve(listener: Listener, primary: Primary, connections_max: usize, tasks: Tasks) {
    let slots = Arc::new(Semaphore::new(connections_max));
    let mut is_full = false;
    loop {
        let Ok((client, _)) = listener.accept().await else {
            sleep_ms(RETRY_MS).await;
            continue;
        };
        let Ok(slot) = slots.clone().try_acquire_owned() else {
            if !std::mem::replace(&mut is_full, true) {
                warn!(target: LOG, connections_max, "closing new connections: --connections-max is reached");
            }
            continue;
        };
        is_full &= slots.available_permits() < connections_max / 10;
        let primary = primary.clone();
        tasks.spawn("client", async move {
            // The client sees every failure as a closed connection.
            _ = forward(client, primary).await;
            drop(slot);
        });
    }
}

async fn forward(client: Stream, mut primary: Primary) -> io::Result<()> {
    let server = tokio::time::timeout(PRIMARY_WAIT, connect(&mut primary)).await?;
    client.prepare()?;
    server.prepare()?;
    // Only half-close when the client has finished sending, so that it still gets its replies.
    let requests = async {
        copy(&client, &server).await?;
        server.shutdown_write()?;
        std::future::pending().await
    };
    tokio::select! {
        biased;
        _ = primary.changed() => Ok(()),
        failed = requests => failed,
        closed = copy(&server, &client) => closed,
    }
}

/// Connects to the primary, and leaves its address marked as seen.
async fn connect(primary: &mut Primary) -> Stream {
    loop {
        let address = *primary.borrow_and_update();
        let attempt = async {
            let server = net::connect_with_tls(None, &address?.to_string(), CONNECT_TIMEOUT).await;
            server.ok()
        };
        tokio::select! {
            biased;
            Ok(()) = primary.changed() => continue,
            server = attempt => if let Some(server) = server { return server },
        }
        sleep_ms(RETRY_MS).await;
    }
}

/// Copies bytes until `from` is closed.
async fn copy(from: &Stream, mut to: &Stream) -> io::Result<()> {
    loop {
        from.readable().await?;
        let unsent = CHUNK.with_borrow_mut(|chunk| {
            let read = match unless_blocked(from.try_read(chunk))? {
                Some(0) => return Ok(None),
                Some(read) => read,
                None => return Ok(Some(Vec::new())),
            };
            let written = unless_blocked(to.try_write(&chunk[..read]))?.unwrap_or(0);
            io::Result::Ok(Some(chunk[written..read].to_vec()))
        })?;
        let Some(unsent) = unsent else { return Ok(()) };
        to.write_all(&unsent).await?;
        // A fast transfer must not starve the other direction, other clients, or a switch.
        tokio::task::coop::consume_budget().await;
    }
}

fn unless_blocked(result: io::Result<usize>) -> io::Result<Option<usize>> {
    match result {
        Err(error) if matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted) => Ok(None),
        result => result.map(Some),
    }
}
