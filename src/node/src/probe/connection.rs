//! A probe's connection to a Redis instance: sends requests and matches replies to them.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cfgserver_failover::probing::{Failure, FailureKind, Request};
use cfgserver_model::{Address, Age};
use cfgserver_redis::{Answer, ConnectionLender, HeldLink, Link, LinkError, Target, hold, is_sentinel, request};
use cfgserver_state::foreign_sentinels::SENTINELS_CHANNEL;
use futures_util::future::BoxFuture;
use tokio::sync::{Semaphore, SemaphorePermit};

static PING: [Bytes; 1] = [Bytes::from_static(b"PING")];

/// Timeout for getting back a connection that was lent to the leader.
const LOAN_LIMIT: Duration = Duration::from_secs(15);

/// Maximum number of concurrent TLS handshakes. Each costs the single probe thread about a
/// millisecond.
pub(super) const HANDSHAKES_MAX: usize = 128;

/// State of one probe connection to an instance.
#[derive(Default)]
pub(super) enum Connection {
    #[default]
    None,
    /// Still connecting, or lent to the leader.
    Awaited(BoxFuture<'static, Result<HeldLink, LinkError>>),
    /// Ready for use, with the requests that await a reply.
    Open(HeldLink, VecDeque<Request>),
}

/// An event on a probe connection: connected, reply received, or closed.
pub(super) enum News {
    Connected,
    Answered(Request, Answer),
    Ended(LinkError),
}

impl Connection {
    /// Starts connecting, replacing any existing connection.
    pub(super) fn connect(&mut self, target: Target, limit_ms: Age, handshakes: Arc<Semaphore>) {
        let limit = Duration::from_millis(limit_ms);
        *self = Self::Awaited(Box::pin(async move {
            let _turn = match target.tls {
                None => None,
                Some(_) => Some(turn(&handshakes, limit).await?),
            };
            let link = Link::connect(&target, limit).await?;
            Ok(hold(link).await)
        }));
    }

    /// Queues a request. `name` is the client name for `CLIENT SETNAME`.
    pub(super) fn send(&mut self, what: Request, name: &str) {
        let Self::Open(link, requests) = self else { return };
        requests.push_back(what);
        match what {
            Request::Ping => link.queue(&PING),
            Request::Info => link.queue(&request(["INFO"])),
            Request::Name => link.queue(&request(["CLIENT", "SETNAME", name])),
            Request::Sentinels => link.queue(&request(["PUBSUB", "NUMSUB", SENTINELS_CHANNEL])),
            // Where many clients subscribe the list is long: only Sentinels are kept of it.
            Request::SentinelList => link.queue_list(&request(["CLIENT", "LIST", "TYPE", "pubsub"]), is_sentinel),
            Request::SavePoints => link.queue(&request(["CONFIG", "GET", "save"])),
            Request::ScriptKill => link.queue(&request(["SCRIPT", "KILL"])),
        }
    }

    /// Applies the target's current renamed commands to the open connection.
    pub(super) fn follow_names(&mut self, target: &Target) {
        if let Self::Open(link, _) = self {
            link.follow_names(target);
        }
    }

    /// Lends the connection to an order that is waiting for one. Until it is returned, it counts as
    /// still connecting.
    pub(super) fn lend(&mut self, address: Address, lender: &ConnectionLender) {
        let Self::Open(link, _) = std::mem::take(self) else {
            return;
        };
        let lent = HeldLink::mutex(&link).clone();
        // If the order has given up in this moment, the link is dropped here, and is back at once.
        lender.lend(address, link);
        *self = Self::Awaited(Box::pin(async move {
            let back = tokio::time::timeout(LOAN_LIMIT, lent.lock_owned()).await;
            let back = back.ok().filter(|link| link.is_at_rest());
            back.ok_or_else(|| LinkError::Other("its connection was lent and is lost".to_owned()))
        }));
    }

    /// Waits for the next event, forever if there is no connection. Cancellation safe.
    pub(super) async fn news(&mut self) -> News {
        let error = match self {
            Self::None => std::future::pending().await,
            Self::Awaited(attempt) => match attempt.await {
                Ok(link) => {
                    *self = Self::Open(link, VecDeque::new());
                    return News::Connected;
                }
                Err(error) => error,
            },
            Self::Open(link, requests) => match link.answer().await {
                Ok(answer) => match requests.pop_front() {
                    Some(request) => return News::Answered(request, answer),
                    None => LinkError::Protocol("reply without a request".to_owned()),
                },
                Err(error) => error,
            },
        };
        *self = Self::None;
        News::Ended(error)
    }
}

/// Waits for a TLS handshake permit. The handshake timeout starts only afterwards; otherwise most
/// of several thousand simultaneous handshakes would time out and restart.
async fn turn(handshakes: &Semaphore, limit: Duration) -> Result<SemaphorePermit<'_>, LinkError> {
    let busy = || LinkError::OwnWant("busy with the TLS handshakes of other instances".to_owned());
    let turn = tokio::time::timeout(limit, handshakes.acquire()).await;
    turn.map_err(|_| busy())?.map_err(|_| busy())
}

/// Classifies a connection error for failure detection.
pub(super) fn failure(error: LinkError) -> Failure {
    let text = error.to_string();
    let kind = match error {
        LinkError::Refused => FailureKind::Refused,
        LinkError::Closed => FailureKind::Closed,
        LinkError::Auth(_) => FailureKind::Login,
        LinkError::Certificate(_) => FailureKind::Certificate,
        LinkError::OwnWant(reason) => FailureKind::OwnWant(reason),
        LinkError::TimedOut | LinkError::Protocol(_) | LinkError::Other(_) => FailureKind::Other,
    };
    Failure { kind, text }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn too_many_handshakes_are_not_held_against_an_instance() {
        let (handshakes, limit) = (Semaphore::new(1), Duration::from_millis(20));
        let first = turn(&handshakes, limit).await.unwrap();
        let second = turn(&handshakes, limit).await;
        assert!(matches!(second, Err(LinkError::OwnWant(_))));
        drop(first);
        assert!(turn(&handshakes, limit).await.is_ok());
    }
}
