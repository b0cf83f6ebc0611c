//! A Pub/Sub connection.

use bytes::Bytes;
use cfgserver_model::resp::Reply;

use crate::{Link, LinkError, request};

/// A message or reply received on a subscribed connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PubSubEvent {
    Message {
        channel: Bytes,
        text: Bytes,
    },
    /// The reply to [`Subscription::ping`]: all earlier messages have arrived.
    Pong,
    /// A subscription has begun or ended.
    Confirmation,
}

/// A connection in Pub/Sub mode.
#[derive(Debug)]
pub struct Subscription(Link);

impl Subscription {
    pub fn new(link: Link) -> Self {
        Self(link)
    }

    /// Queues `verb` (`SUBSCRIBE` or `UNSUBSCRIBE`) for `channel`. It is sent by the next
    /// [`Subscription::next`].
    pub fn change(&mut self, verb: &str, channel: &str) {
        self.0.queue(&request([verb, channel]));
    }

    pub fn ping(&mut self) {
        self.0.queue(&request(["PING"]));
    }

    /// Sends any queued requests and waits for the next message or reply. Cancel safe.
    pub async fn next(&mut self) -> Result<PubSubEvent, LinkError> {
        self.0.expect_any();
        match self.0.next_reply().await? {
            Reply::Array(parts) => Ok(match parts.as_slice() {
                [_, Reply::Bulk(channel), Reply::Bulk(text)] => {
                    PubSubEvent::Message { channel: channel.clone(), text: text.clone() }
                }
                [_, _] => PubSubEvent::Pong,
                _ => PubSubEvent::Confirmation,
            }),
            Reply::Error(why) => Err(LinkError::Protocol(why.into_owned())),
            _ => Err(LinkError::Protocol("no message of a channel".to_owned())),
        }
    }
}
