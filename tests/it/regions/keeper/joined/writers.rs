//! Clients that write to the same few keys in both regions.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::thread::JoinHandle;
use std::time::Duration;

use cfgserver_test_support::{Client, FAILOVER, conflicting_write, wait_until};

use super::regions::Regions;

#[derive(Default)]
struct Shared {
    ends: AtomicBool,
    /// The increments of the key `sum`.
    sum: AtomicU64,
}

pub(super) struct Writers {
    shared: Arc<Shared>,
    threads: Vec<JoinHandle<()>>,
}

impl Writers {
    pub(super) fn start(regions: &Regions, sides: &[usize]) -> Self {
        let shared = Arc::<Shared>::default();
        let start = |side: &usize| {
            let (client, shared, seed) = (regions.primary(*side).client().unwrap(), shared.clone(), *side as u64);
            std::thread::spawn(move || write(client, &shared, seed))
        };
        let threads = sides.iter().map(start).collect();
        Self { shared, threads }
    }

    /// Waits for a hundred more writes.
    pub(super) fn go_on(&self) {
        let before = self.shared.sum.load(Relaxed);
        wait_until("clients write", FAILOVER, || self.shared.sum.load(Relaxed) > before + 100);
    }

    /// Returns what they have added to `sum`.
    pub(super) fn stop(mut self) -> u64 {
        self.shared.ends.store(true, Relaxed);
        self.threads.drain(..).for_each(|thread| thread.join().unwrap());
        self.shared.sum.load(Relaxed)
    }
}

impl Drop for Writers {
    fn drop(&mut self) {
        self.shared.ends.store(true, Relaxed);
    }
}

fn write(mut client: Client, shared: &Shared, seed: u64) {
    for number in (seed << 32..).take_while(|_| !shared.ends.load(Relaxed)) {
        let command = conflicting_write(number);
        let reply = client.call(&Vec::from_iter(command.split(' ')));
        assert!(!reply.is_error(), "{command}: {reply}");
        assert!(!client.call(&["INCR", "sum"]).is_error());
        shared.sum.fetch_add(1, Relaxed);
        std::thread::sleep(Duration::from_millis(10));
    }
}
