//! How many copies of a group are in sync, all the time.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use cfgserver_test_support::{Client, now};

/// As many copies as the group had before it moved.
const COPIES: usize = 2;
const LOOK_EVERY: Duration = Duration::from_millis(10);

/// Looks at all instances of a group, old and new.
pub(super) struct CopyWatch {
    stop: Arc<AtomicBool>,
    thread: JoinHandle<Duration>,
}

impl CopyWatch {
    pub(super) fn start(ports: Vec<u16>) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let ends = Arc::clone(&stop);
        let thread = std::thread::spawn(move || {
            let mut clients: Vec<Option<Client>> = ports.iter().map(|_| None).collect();
            let (mut longest, mut last) = (Duration::ZERO, now());
            while !ends.load(Ordering::Relaxed) {
                let began = now();
                let all = clients.iter_mut().zip(&ports);
                let copies = all.map(|(client, port)| is_in_sync(client, *port));
                if copies.filter(|is_in_sync| *is_in_sync).count() >= COPIES {
                    last = began;
                } else {
                    longest = longest.max(now() - last);
                }
                std::thread::sleep(LOOK_EVERY);
            }
            longest
        });
        Self { stop, thread }
    }

    /// The longest time with fewer copies in sync.
    pub(super) fn end(self) -> Duration {
        self.stop.store(true, Ordering::Relaxed);
        self.thread.join().unwrap()
    }
}

/// Whether an instance is a primary with replicas, or a replica in sync.
fn is_in_sync(client: &mut Option<Client>, port: u16) -> bool {
    if client.is_none() {
        *client = Client::connect(port).ok();
    }
    let answer = client.as_mut().map(|client| client.try_call(&["INFO", "replication"]));
    let Some(Ok(answer)) = answer else {
        // A primary that steps down closes its connections.
        *client = None;
        return false;
    };
    let has = |line: &str| answer.text().lines().any(|one| one == line);
    let leads = has("role:master") && !has("connected_slaves:0");
    leads || has("master_link_status:up") && has("master_sync_in_progress:0")
}
