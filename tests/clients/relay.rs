//! A TCP relay in front of an instance, which stands in for a forwarded port, and can withhold the replication stream.
//!
//! A frozen replica would still find the stream in its socket. Behind the relay, the replicas get nothing but keep
//! acknowledging their old offset, so the primary accepts writes for as long as a test needs.

use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::{JoinHandle, spawn};

use cfgserver_test_support::Lab;

/// The address of a primary for its replicas, the nodes and the clients. Dropping the relay closes its port.
pub(crate) struct Relay {
    pub(crate) port: u16,
    shared: Arc<Shared>,
    acceptor: Option<JoinHandle<()>>,
}

#[derive(Default)]
struct Shared {
    is_closed: AtomicBool,
    is_withholding: AtomicBool,
    has_carried_writes: AtomicBool,
    /// The bytes that each replica did not get, by the number of its connection.
    withheld: Mutex<BTreeMap<usize, Vec<u8>>>,
}

impl Relay {
    pub(crate) fn start(world: &Lab, primary: u16) -> Self {
        let port = world.port();
        let listener = TcpListener::bind(("127.0.0.1", port)).unwrap();
        let shared = Arc::new(Shared::default());
        let for_acceptor = Arc::clone(&shared);
        let acceptor = spawn(move || {
            for (number, client) in listener.incoming().flatten().enumerate() {
                if for_acceptor.is_closed.load(Ordering::SeqCst) {
                    return;
                }
                if let Ok(server) = TcpStream::connect(("127.0.0.1", primary)) {
                    join(number, client, server, Arc::clone(&for_acceptor));
                }
            }
        });
        Self { port, shared, acceptor: Some(acceptor) }
    }

    /// Stops passing anything to the replicas. Other connections continue.
    pub(crate) fn withhold_replication(&self) {
        self.shared.is_withholding.store(true, Ordering::SeqCst);
    }

    /// Whether a client program has written through the relay.
    pub(crate) fn has_carried_writes(&self) -> bool {
        self.shared.has_carried_writes.load(Ordering::SeqCst)
    }

    /// The number of replicas from which a command with this text was withheld.
    pub(crate) fn replicas_missing(&self, text: &str) -> usize {
        let withheld = self.shared.withheld.lock().unwrap();
        withheld.values().filter(|bytes| contains(bytes, text)).count()
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        self.shared.is_closed.store(true, Ordering::SeqCst);
        // Wakes the acceptor.
        let _ = TcpStream::connect(("127.0.0.1", self.port));
        if let Some(acceptor) = self.acceptor.take() {
            let _ = acceptor.join();
        }
    }
}

/// Relays one connection in both directions.
fn join(number: usize, client: TcpStream, server: TcpStream, shared: Arc<Shared>) {
    let (to_client, to_server) = (client.try_clone().unwrap(), server.try_clone().unwrap());
    let is_replica = Arc::new(AtomicBool::new(false));
    let saw_psync = Arc::clone(&is_replica);
    let for_requests = Arc::clone(&shared);
    spawn(move || {
        forward(client, to_server, |request| {
            saw_psync.fetch_or(contains(request, "PSYNC"), Ordering::SeqCst);
            let is_write = contains(&request.to_ascii_uppercase(), "SADD");
            for_requests.has_carried_writes.fetch_or(is_write, Ordering::SeqCst);
            true
        });
    });
    spawn(move || {
        forward(server, to_client, |reply| {
            let withhold = is_replica.load(Ordering::SeqCst) && shared.is_withholding.load(Ordering::SeqCst);
            if withhold {
                let mut withheld = shared.withheld.lock().unwrap();
                withheld.entry(number).or_default().extend(reply);
            }
            !withhold
        });
    });
}

/// Forwards the chunks that `passes` accepts, until either side closes.
fn forward(mut from: TcpStream, mut to: TcpStream, passes: impl Fn(&[u8]) -> bool) {
    let _ = to.set_nodelay(true);
    let mut buffer = [0; 16_384];
    while let Ok(length @ 1..) = from.read(&mut buffer) {
        let chunk = &buffer[..length];
        if passes(chunk) && to.write_all(chunk).is_err() {
            break;
        }
    }
    let _ = to.shutdown(Shutdown::Both);
}

fn contains(bytes: &[u8], text: &str) -> bool {
    bytes.windows(text.len()).any(|window| window == text.as_bytes())
}
