//! A connection to an instance: carries the requests of the probe there, and the answers back.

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

/// A connection is lent for so long, at most.
const LOAN_LIMIT: Duration = Duration::from_secs(15);

/// TLS handshakes that the probe has under way at the same time: each takes about a millisecond of its one thread.
pub(super) const HANDSHAKES_MAX: usize = 128;

#[derive(Default)]
pub(super) enum Connection {
    #[default]
    None,
    /// It is being opened, or is lent.
    Awaited(BoxFuture<'static, Result<HeldLink, LinkError>>),
    /// It can be used. The requests are those that were not answered yet.
    Open(HeldLink, VecDeque<Request>),
}

pub(super) enum News {
    Connected,
    Answered(Request, Answer),
    Ended(LinkError),
}

impl Connection {
    /// Begins to connect, in place of what there is.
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

    /// Queues a request. `name`: what this connection is called on the instance.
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

    /// The instance has other names for commands from now on.
    pub(super) fn follow_names(&mut self, target: &Target) {
        if let Self::Open(link, _) = self {
            link.follow_names(target);
        }
    }

    /// Lends the connection to the order that wants one. Until it is back, this is as if it were being opened.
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

    /// Waits for what happens next; for ever without a connection. Can be dropped while it waits.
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

/// Waits until fewer TLS handshakes are under way. The time limit of a handshake begins afterwards. Otherwise most of some
/// thousand handshakes that begin together would end at their limit, and begin again.
async fn turn(handshakes: &Semaphore, limit: Duration) -> Result<SemaphorePermit<'_>, LinkError> {
    let busy = || LinkError::OwnWant("busy with the TLS handshakes of other instances".to_owned());
    let turn = tokio::time::timeout(limit, handshakes.acquire()).await;
    turn.map_err(|_| busy())?.map_err(|_| busy())
}

/// What an error means for the instance.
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
