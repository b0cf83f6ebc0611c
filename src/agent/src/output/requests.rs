//! Measures the request rate of each proxy pool through the proxy's stats port, which returns one
//! JSON document per connection.
//!
//! twemproxy aggregates its counters only when queried, so a document reflects the time of the
//! previous query by any client. Each sample therefore queries twice and uses the second document.
//!
//! The port's address is determined in `config`, and `pools` maps proxy pools to cluster pools.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use cfgserver_io::clock::Clock;
use cfgserver_io::tasks::Tasks;
use cfgserver_io::{lock, net};
use cfgserver_model::{DurationMs, HostPort, Instant};
use serde_json::{Map, Value};
use tokio::io::AsyncReadExt;
use tracing::{info, warn};

use super::sockets::SocketOwner;

const SAMPLE_INTERVAL: Duration = Duration::from_secs(5);
/// Delay between the two queries, which gives a busy proxy time to aggregate its counters.
const REQUERY_DELAY: Duration = Duration::from_millis(100);
const READ_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum size of a stats document; enough for about 30,000 servers.
const DOCUMENT_BYTES_MAX: u64 = 16 << 20;
/// Window over which request rates are averaged.
const AVERAGE_MS: DurationMs = 60_000;
/// Request rates that could not be refreshed for this long count as unknown.
const EXPIRED_MS: DurationMs = 30_000;

/// The latest request rates, shared with the task that samples the proxy's stats.
#[derive(Debug)]
pub(super) struct RequestRates {
    /// Requests per second by proxy pool, and when they were sampled.
    known: Mutex<(BTreeMap<String, u64>, Instant)>,
    clock: Clock,
}

impl RequestRates {
    /// Reads the statistics at this address until the tasks stop.
    pub(super) fn start(address: Option<&HostPort>, listen: Option<&str>, clock: Clock, tasks: &Tasks) -> Arc<Self> {
        let known = Mutex::default();
        let requests = Arc::new(Self { known, clock });
        if let Some(address) = address {
            tasks.spawn_until_stopped(
                "statistics",
                requests.clone().run(address.to_string(), listen.unwrap_or_default().to_owned()),
            );
        }
        requests
    }

    /// Returns the requests per second by proxy pool; empty if unknown or expired.
    pub(super) fn per_second(&self) -> BTreeMap<String, u64> {
        let known = lock(&self.known);
        match self.clock.now().since(known.1) {
            0..EXPIRED_MS => known.0.clone(),
            _ => BTreeMap::new(),
        }
    }

    async fn run(self: Arc<Self>, address: String, listen: String) {
        // Cache, by start time, whether the statistics belong to another proxy: finding out scans all processes.
        let mut neighbour: Option<(i64, bool)> = None;
        let (mut readings, mut is_missing) = (CounterSamples::default(), false);
        loop {
            tokio::time::sleep(SAMPLE_INTERVAL).await;
            let read = self.read(&address).await;
            let was_missing = std::mem::replace(&mut is_missing, read.is_err());
            match read {
                Ok((counted, at)) => {
                    let known = neighbour.filter(|(started, _)| *started == counted.started);
                    let found = known.unwrap_or_else(|| (counted.started, is_of_another_process(&address, &listen)));
                    neighbour = Some(found);
                    if found.1 && known.is_none() {
                        warn!(target: "cfgserver::agent", address, "the statistics belong to another proxy: set stats in [proxy]");
                    }
                    if let Some(per_second) = readings.add(counted, at).filter(|_| !found.1) {
                        *lock(&self.known) = (per_second, at);
                    }
                }
                Err(fault) if !was_missing => {
                    info!(target: "cfgserver::agent", address, %fault, "cannot read the proxy's statistics");
                }
                Err(_) => {}
            }
        }
    }

    /// Returns the proxy's counters and the time that they reflect.
    async fn read(&self, address: &str) -> io::Result<(ProxyCounters, Instant)> {
        ask(address).await?;
        let at = self.clock.now();
        tokio::time::sleep(REQUERY_DELAY).await;
        let counted = ProxyCounters::read(&ask(address).await?);
        Ok((counted.ok_or(io::Error::other("the reply is not twemproxy statistics"))?, at))
    }
}

/// Whether the statistics port belongs to another process than the proxy's listen address.
fn is_of_another_process(stats: &str, listen: &str) -> bool {
    match (SocketOwner::of(stats), SocketOwner::of(listen)) {
        (Some(SocketOwner::Processes(one)), Some(SocketOwner::Processes(other))) => {
            !one.ids.iter().any(|pid| other.ids.contains(pid))
        }
        (Some(SocketOwner::User(one)), Some(SocketOwner::User(other))) => one != other,
        _ => false,
    }
}

async fn ask(address: &str) -> io::Result<Vec<u8>> {
    let exchange = async {
        let mut document = Vec::new();
        let stream = net::connect(address, READ_TIMEOUT).await?;
        stream.take(DOCUMENT_BYTES_MAX).read_to_end(&mut document).await?;
        Ok(document)
    };
    let answer = tokio::time::timeout(READ_TIMEOUT, exchange).await;
    answer.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
}

/// The counters from one stats document.
#[derive(Clone, Debug, PartialEq, Eq)]
struct ProxyCounters {
    /// When the proxy started and its counters were zero, in Unix seconds.
    started: i64,
    /// Total requests sent to the servers of each pool.
    requests: BTreeMap<String, u64>,
}

impl ProxyCounters {
    fn read(document: &[u8]) -> Option<Self> {
        // Decode lossily: twemproxy copies names into its statistics verbatim, so they may not be UTF-8.
        let document: Map<String, Value> = serde_json::from_slice(String::from_utf8_lossy(document).as_bytes()).ok()?;
        let number = |name: &str| document.get(name)?.as_i64();
        let requests = |pool: &Map<String, Value>| -> u64 {
            let servers = pool.values().filter_map(|server| server.get("requests")?.as_u64());
            servers.fold(0, u64::saturating_add)
        };
        let pools = document.iter().filter_map(|(name, pool)| Some((name, pool.as_object()?)));
        Some(Self {
            started: number("timestamp")?.checked_sub(number("uptime")?)?,
            requests: pools.map(|(name, pool)| (name.clone(), requests(pool))).collect(),
        })
    }

    /// Whether these counters continue from `earlier`, without a proxy restart in between.
    fn continues(&self, earlier: &Self) -> bool {
        let has_grown = |(pool, before): (&String, &u64)| self.requests.get(pool).is_some_and(|now| now >= before);
        self.started == earlier.started && earlier.requests.iter().all(has_grown)
    }
}

/// The samples in the averaging window, newest last.
#[derive(Debug, Default)]
struct CounterSamples(VecDeque<(ProxyCounters, Instant)>);

impl CounterSamples {
    /// Adds a sample and returns the requests per second since the oldest one. Returns `None` for
    /// the first sample and after a proxy restart.
    fn add(&mut self, counted: ProxyCounters, at: Instant) -> Option<BTreeMap<String, u64>> {
        self.0.retain(|(earlier, then)| counted.continues(earlier) && at.since(*then) <= AVERAGE_MS);
        let first = self.0.front().map(|(first, since)| (first, at.since(*since)));
        let per_second = first.filter(|(_, ms)| *ms > 0).map(|(first, ms)| {
            let grown = |(pool, now): (&String, &u64)| Some((pool.clone(), now - first.requests.get(pool)?));
            let grown = counted.requests.iter().filter_map(grown);
            grown.map(|(pool, number)| (pool, number.saturating_mul(1_000) / ms)).collect()
        });
        self.0.push_back((counted, at));
        per_second
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    const DOCUMENT: &str = "{\"service\":\"nutcracker\", \"source\":\"h\", \"version\":\"0.5.0\", \"uptime\":40, \"timestamp\":1700000040, \
        \"total_connections\":9, \"curr_connections\":3, \"shop\": {\"client_eof\":1,\"client_connections\":2,\"forward_error\":0, \
        \"one\": {\"server_eof\":0,\"requests\":700,\"request_bytes\":9}, \"two\": {\"requests\":300,\"responses\":299}}, \
        \"idle\": {\"client_eof\":0}}\n";

    fn counted(started: i64, requests: &[(&str, u64)]) -> ProxyCounters {
        let requests = requests.iter().map(|(pool, number)| ((*pool).to_owned(), *number));
        ProxyCounters { started, requests: requests.collect() }
    }

    #[test]
    fn the_requests_of_a_pool_are_those_of_its_servers() {
        let expected = counted(1_700_000_000, &[("idle", 0), ("shop", 1_000)]);
        assert_eq!(ProxyCounters::read(DOCUMENT.as_bytes()), Some(expected));
        let latin1 = b"{\"uptime\":1,\"timestamp\":8,\"caf\xe9\":{}}";
        assert_eq!(ProxyCounters::read(latin1).unwrap().started, 7);
        for other in ["", "{", "-ERR unknown command\r\n", "[]", "{}", "{\"uptime\":\"1\"}", &DOCUMENT[..200]] {
            assert_eq!(ProxyCounters::read(other.as_bytes()), None, "{other}");
        }
    }

    #[test]
    fn the_average_goes_over_a_minute_and_begins_anew_with_a_restarted_proxy() {
        let mut readings = CounterSamples::default();
        let mut add = |started, number, seconds: u64| {
            let per_second = readings.add(counted(started, &[("shop", number)]), Instant(seconds * 1_000));
            per_second.map(|per_second| per_second["shop"])
        };
        assert_eq!(add(1, 500, 10), None, "what was before is unknown");
        assert_eq!(add(1, 1_500, 20), Some(100));
        assert_eq!(add(1, 1_500, 70), Some(16));
        assert_eq!(add(1, 7_500, 80), Some(100), "the first reading is too old");
        assert_eq!(add(2, 9_000, 90), None, "another process, with more requests already");
        assert_eq!(add(2, 9_050, 100), Some(5));
        assert_eq!(add(2, 50, 110), None, "restarted within a second");
        assert_eq!(add(2, 50, 110), None, "no time has passed");
        assert_eq!(add(2, 60, 120), Some(1));
    }

    #[tokio::test]
    async fn a_port_that_says_nothing_is_a_fault_and_numbers_expire() {
        let listener = net::listen("127.0.0.1:0".parse().unwrap()).unwrap();
        let address = listener.local_addr().unwrap().to_string();
        assert_eq!(ask(&address).await.unwrap_err().kind(), io::ErrorKind::TimedOut);

        let clock = Clock::start();
        let requests = RequestRates::start(None, None, clock, &Tasks::default());
        assert!(requests.per_second().is_empty());
        let known = BTreeMap::from([("shop".to_owned(), 7)]);
        *lock(&requests.known) = (known.clone(), clock.now());
        assert_eq!(requests.per_second(), known);
        *lock(&requests.known) = (known, clock.now().minus(EXPIRED_MS));
        assert!(requests.per_second().is_empty());
    }
}
