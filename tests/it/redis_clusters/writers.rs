//! One client for each shard that writes all the time, follows `MOVED`, and remembers what was acknowledged.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use super::Shards;
use crate::world::{Client, FAILOVER, SOON, Value, now, wait_for};

const PAUSE: Duration = Duration::from_millis(2);

pub(super) struct Writers {
    shared: Arc<Shared>,
    /// Each returns how many of its acknowledged writes are lost.
    threads: Vec<JoinHandle<usize>>,
}

#[derive(Default)]
struct Shared {
    ends: AtomicBool,
    longest_us: AtomicU64,
}

impl Writers {
    pub(super) fn start(shards: &Shards) -> Self {
        let (shared, any) = (Arc::<Shared>::default(), &shards.servers[0]);
        let threads = shards.slots.iter().map(|(first, last)| {
            let is_its = |key: &String| {
                let slots = i64::try_from(*first).unwrap()..=i64::try_from(*last).unwrap();
                matches!(any.call(&["CLUSTER", "KEYSLOT", key]), Value::Integer(slot) if slots.contains(&slot))
            };
            let mut writer = Writer {
                key: (0..10_000).map(|number| format!("list:{number}")).find(is_its).unwrap(),
                addresses: shards.servers.iter().map(|server| server.address).collect(),
                password: any.password.clone(),
                client: None,
            };
            writer.call(&["RPUSH", "0"]);
            let shared = shared.clone();
            std::thread::spawn(move || writer.run(&shared))
        });
        let threads = threads.collect();
        Self { shared, threads }
    }

    /// The longest write since the last call, with its redirections and retries.
    pub(super) fn longest(&self) -> Duration {
        Duration::from_micros(self.shared.longest_us.swap(0, Ordering::Relaxed))
    }

    /// Ends the writing; returns how many acknowledged writes the Redis Cluster does not have.
    pub(super) fn lost(mut self) -> usize {
        self.shared.ends.store(true, Ordering::Relaxed);
        self.threads.drain(..).map(|thread| thread.join().unwrap()).sum()
    }
}

impl Drop for Writers {
    fn drop(&mut self) {
        self.shared.ends.store(true, Ordering::Relaxed);
    }
}

struct Writer {
    key: String,
    /// The first one is asked.
    addresses: Vec<SocketAddr>,
    password: String,
    client: Option<Client>,
}

impl Writer {
    fn run(&mut self, shared: &Shared) -> usize {
        let mut written = 0_u64;
        while !shared.ends.load(Ordering::Relaxed) {
            let began = now();
            written += 1;
            self.call(&["RPUSH", &written.to_string()]);
            let took_us = u64::try_from((now() - began).as_micros()).unwrap();
            shared.longest_us.fetch_max(took_us, Ordering::Relaxed);
            std::thread::sleep(PAUSE);
        }
        let list = self.call(&["LRANGE", "0", "-1"]);
        let found: BTreeSet<u64> = list.items().iter().map(|item| item.text().parse().unwrap()).collect();
        (0..=written).filter(|number| !found.contains(number)).count()
    }

    /// Repeats a command on the key until it is acknowledged.
    fn call(&mut self, words: &[&str]) -> Value {
        let key = self.key.clone();
        let words = [&[words[0], &key], &words[1..]].concat();
        wait_for("a shard answers", FAILOVER, || {
            let reply = self.try_call(&words).unwrap_or(Value::Error(String::new()));
            let Value::Error(error) = &reply else {
                return Some(reply);
            };
            let moved = error.strip_prefix("MOVED ").and_then(|rest| rest.split(' ').nth(1));
            match moved.map(|address| address.parse().unwrap()) {
                Some(address) => {
                    self.addresses.retain(|other| *other != address);
                    self.addresses.insert(0, address);
                }
                None => self.addresses.rotate_left(1),
            }
            self.client = None;
            None
        })
    }

    fn try_call(&mut self, words: &[&str]) -> std::io::Result<Value> {
        let client = match &mut self.client {
            Some(client) => client,
            none => {
                let client = none.insert(Client::reach(self.addresses[0], SOON)?);
                if !self.password.is_empty() {
                    client.try_call(&["AUTH", &self.password])?;
                }
                client
            }
        };
        client.try_call(words)
    }
}
