//! The Sentinels that are subscribed to an instance, found in its CLIENT LIST.

use std::net::{IpAddr, SocketAddr};

use crate::resp::ClientLine;

/// A Sentinel that is subscribed to the hello channel of an instance.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SentinelSubscriber {
    /// The prefix of the Sentinel's id that appears in its connection names.
    pub id: String,
    /// The Sentinel's source address. CLIENT LIST does not show its listening port.
    pub ip: IpAddr,
}

/// Maximum number of Sentinels returned for one instance.
const WATCHERS_MAX: usize = 64;

/// Returns the Sentinels in a CLIENT LIST reply: connections named `sentinel-<id>-pubsub`.
pub fn sentinel_subscribers(list: &[u8]) -> Vec<SentinelSubscriber> {
    ClientLine::all(list).filter_map(watcher).take(WATCHERS_MAX).collect()
}

fn watcher(line: ClientLine<'_>) -> Option<SentinelSubscriber> {
    let id = line.field("name")?.strip_prefix("sentinel-")?.strip_suffix("-pubsub")?;
    let good = (1..=40).contains(&id.len()) && id.bytes().all(|byte| byte.is_ascii_alphanumeric());
    let address: SocketAddr = line.field("addr")?.parse().ok()?;
    good.then(|| SentinelSubscriber { id: id.to_owned(), ip: address.ip() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_subscribed_sentinels_are_found() {
        let list = b"id=3 addr=10.0.0.9:51000 laddr=10.0.0.1:6379 fd=8 name=sentinel-0123abcd-pubsub age=1\n\
                     id=4 addr=10.0.0.9:51001 fd=8 name=sentinel-0123abcd-cmd age=1\n\
                     id=5 addr=[fd00::9]:51001 fd=8 name=sentinel-9abcdef0-pubsub age=1\n\
                     id=6 addr=10.0.0.7:1 name=cfgserver-0123abcd-probe\nid=7 addr=10.0.0.7:1 name=\n\
                     id=8 addr=x name=sentinel-0123abcd-pubsub\nid=9 addr=10.0.0.7:1 name=sentinel--pubsub\n\
                     id=10 name=sentinel-0123abcd-pubsub\n\xff\xfe\n";
        let found: Vec<_> = sentinel_subscribers(list).into_iter().map(|one| (one.id, one.ip.to_string())).collect();
        let expected = [("0123abcd", "10.0.0.9"), ("9abcdef0", "fd00::9")];
        assert_eq!(found, expected.map(|(id, ip)| (id.to_owned(), ip.to_owned())));
    }

    #[test]
    fn a_long_list_is_read_up_to_a_bound() {
        let list = "addr=10.0.0.9:51000 name=sentinel-0123abcd-pubsub\n".repeat(WATCHERS_MAX + 1);
        assert_eq!(sentinel_subscribers(list.as_bytes()).len(), WATCHERS_MAX);
    }
}
