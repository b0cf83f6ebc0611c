//! A relay's connection to the primary of one side.

use std::time::Duration;

use bytes::Bytes;
use cfgserver_io::tls::Tls;
use cfgserver_model::Address;
use cfgserver_model::pools::MARK_PREFIX;
use cfgserver_model::resp::{Reply, request};
use cfgserver_redis::{InstanceTarget, Link};
use cfgserver_state::keepers::RelayPair;

use super::RelayStopReason;

/// Timeout for connecting and for each reply.
pub(super) const REPLY_TIMEOUT: Duration = Duration::from_secs(3);
/// Timeout for replies with many keys.
pub(super) const BULK_REPLY_TIMEOUT: Duration = Duration::from_secs(30);

/// A relay's connection to the primary of one side.
pub(super) struct PrimaryConnection {
    pub(super) address: Address,
    pub(super) link: Link,
    /// The key under which this primary stores the relay's mark.
    pub(super) mark_key: Bytes,
}

/// Converts a value into a command argument.
pub(super) fn arg(text: impl ToString) -> Bytes {
    text.to_string().into()
}

impl PrimaryConnection {
    pub(super) async fn connect(pair: &RelayPair, side: usize, tls: &Tls) -> Result<Self, RelayStopReason> {
        let address = pair.sides[side].primary;
        let target = InstanceTarget::new(address, &pair.sides[side].login).with_tls(tls);
        let link = Link::connect_for_data(&target, REPLY_TIMEOUT).await.map_err(RelayStopReason::of(address))?;
        let mark = arg(format_args!("{MARK_PREFIX}{}", pair.sides[1 - side].group));
        Ok(Self { address, link, mark_key: mark })
    }

    /// Pipelines the requests and returns their replies. Any error reply fails the call.
    pub(super) async fn call(
        &mut self,
        requests: &[Vec<Bytes>],
        limit: Duration,
    ) -> Result<Vec<Reply>, RelayStopReason> {
        let replies = self.link.call(requests, limit).await.map_err(RelayStopReason::of(self.address))?;
        replies.into_iter().map(|reply| self.check_reply(reply)).collect()
    }

    pub(super) async fn query(&mut self, request: Vec<Bytes>, limit: Duration) -> Result<Reply, RelayStopReason> {
        self.call(&[request], limit).await?.pop().ok_or_else(|| self.unexpected_reply())
    }

    /// Converts an error reply into a reason to stop the relay.
    pub(super) fn check_reply(&self, reply: Reply) -> Result<Reply, RelayStopReason> {
        match reply {
            Reply::Error(why) if why.starts_with("GAP") => {
                Err(RelayStopReason::Restart("a side has lost its mark, or has the mark of another relay"))
            }
            Reply::Error(why) if why.starts_with("LATE") => {
                Err(RelayStopReason::Restart("writes were delayed in transit"))
            }
            Reply::Error(why) if why.starts_with("NOSCRIPT") => {
                Err(RelayStopReason::Restart("an instance has lost its cached scripts"))
            }
            Reply::Error(why) => Err(RelayStopReason::Fault(format!("{}: {why}", self.address))),
            reply => Ok(reply),
        }
    }

    pub(super) fn unexpected_reply(&self) -> RelayStopReason {
        RelayStopReason::Fault(format!("{}: unexpected reply", self.address))
    }

    /// Returns one page of `SCAN`, `SSCAN` or the like, and the next cursor unless it was the last page.
    pub(super) async fn scan(
        &mut self,
        command: &[Bytes],
        cursor: &Bytes,
        count: usize,
    ) -> Result<(Vec<Bytes>, Option<Bytes>), RelayStopReason> {
        let mut words = command.to_vec();
        words.push(cursor.clone());
        words.extend(request(["COUNT", &count.to_string()]));
        match self.query(words, BULK_REPLY_TIMEOUT).await? {
            Reply::Array(parts) => match parts.as_slice() {
                [Reply::Bulk(next), Reply::Array(keys)] => {
                    Ok((bulks(keys), Some(next.clone()).filter(|next| next != FIRST_CURSOR)))
                }
                _ => Err(self.unexpected_reply()),
            },
            _ => Err(self.unexpected_reply()),
        }
    }
}

pub(super) const FIRST_CURSOR: &str = "0";

pub(super) fn bulks(replies: &[Reply]) -> Vec<Bytes> {
    let bulk = |reply: &Reply| match reply {
        Reply::Bulk(bytes) => Some(bytes.clone()),
        _ => None,
    };
    replies.iter().filter_map(bulk).collect()
}

/// Parses a `TIME` reply into Unix milliseconds.
pub(super) fn milliseconds(reply: &Reply) -> Option<u64> {
    let Reply::Array(parts) = reply else { return None };
    let number = |place: usize| parts.get(place)?.as_text()?.parse::<u64>().ok();
    Some(number(0)? * 1_000 + number(1)? / 1_000)
}
