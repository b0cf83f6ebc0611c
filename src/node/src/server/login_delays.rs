//! Delays replies to wrong passwords, with exponential backoff per client address.
//!
//! When the table is full, an untracked address gets the maximum delay.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};

use cfgserver_io::lock;
use cfgserver_model::{DurationMs, Instant};

use super::ServerState;

const ADDRESSES_MAX: usize = 4_096;
/// Delay after the first wrong password.
const DELAY_MS: DurationMs = 10;
const DELAY_MS_MAX: DurationMs = 1_000;
/// How long an address is remembered after its last wrong password.
const REMEMBERED_MS: DurationMs = 60_000;
/// Length of the IPv6 prefix that a host cannot choose.
const NETWORK_BITS: u32 = 64;

/// Backoff state of each address that recently sent a wrong password.
#[derive(Default)]
pub(super) struct LoginDelays(BTreeMap<IpAddr, AuthBackoff>);

struct AuthBackoff {
    delay_ms: DurationMs,
    at: Instant,
}

impl LoginDelays {
    /// Records a wrong password from this address and returns the delay for its reply.
    pub(super) fn next_ms(&mut self, address: IpAddr, now: Instant) -> DurationMs {
        let address = network(address.to_canonical());
        let is_recent = |failures: &AuthBackoff| now.since(failures.at) < REMEMBERED_MS;
        if self.0.len() >= ADDRESSES_MAX && !self.0.contains_key(&address) {
            self.0.retain(|_, failures| is_recent(failures));
            if self.0.len() >= ADDRESSES_MAX {
                return DELAY_MS_MAX;
            }
        }
        let known = self.0.get(&address).filter(|failures| is_recent(failures));
        let delay_ms = known.map_or(DELAY_MS, |failures| (failures.delay_ms * 2).min(DELAY_MS_MAX));
        self.0.insert(address, AuthBackoff { delay_ms, at: now });
        delay_ms
    }
}

impl ServerState {
    /// Resolves when the reply to a wrong password from `peer` may be sent, or the server stops.
    pub(super) fn delay_failed_auth(&self, peer: &str) -> impl Future<Output = ()> + Send + 'static {
        let clock = self.clock;
        let until = peer.parse::<SocketAddr>().map_or(clock.now(), |peer| {
            let delay_ms = lock(&self.login_delays).next_ms(peer.ip(), clock.now());
            clock.now().plus(delay_ms)
        });
        self.tasks.until_stopped(async move { clock.sleep_until(until).await })
    }
}

/// Returns the tracking key: an IPv4 address itself, or the /64 network of an IPv6 host, which has
/// too many addresses to track individually.
fn network(address: IpAddr) -> IpAddr {
    match address {
        IpAddr::V4(_) => address,
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() >> NETWORK_BITS << NETWORK_BITS).into(),
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn address(text: &str) -> IpAddr {
        text.parse().unwrap()
    }

    #[test]
    fn delays_grow_for_each_address_and_are_forgotten() {
        let mut delays = LoginDelays::default();
        let mut next = |text: &str, at| delays.next_ms(address(text), Instant(at));
        let grown: Vec<DurationMs> = (0..9).map(|at| next("10.0.0.1", at)).collect();
        assert_eq!(grown, [10, 20, 40, 80, 160, 320, 640, 1_000, 1_000]);
        assert_eq!(next("10.0.0.2", 10), DELAY_MS);
        assert_eq!(next("::ffff:10.0.0.2", 11), 2 * DELAY_MS);
        assert_eq!(next("10.0.0.1", 8 + REMEMBERED_MS), DELAY_MS);
        assert_eq!(next("2001:db8::1", 12), DELAY_MS);
        assert_eq!(next("2001:db8::2", 13), 2 * DELAY_MS, "the same host");
    }

    #[test]
    fn the_number_of_addresses_is_bounded() {
        let mut delays = LoginDelays::default();
        for number in 0..=ADDRESSES_MAX as u32 {
            delays.next_ms(IpAddr::V4(number.into()), Instant(0));
        }
        assert_eq!(delays.0.len(), ADDRESSES_MAX);
        assert_eq!(delays.next_ms(address("10.0.0.1"), Instant(1)), DELAY_MS_MAX);
        assert_eq!(delays.next_ms(address("10.0.0.1"), Instant(REMEMBERED_MS)), DELAY_MS);
    }
}
