//! The leader's connection to an instance. It reads INFO on the same connection that carries the orders, so that an
//! order cannot reach another process than the one that was checked.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use cfgserver_failover::detection::{explained, parse_info, says_full};
use cfgserver_failover::planner::Order;
use cfgserver_leader::conversations::{InstanceConnection, MayWrite, OrderConnection, Request};
use cfgserver_leader::leadership::Others;
use cfgserver_model::resp::Reply;
use cfgserver_model::{InstanceInfo, OwnCluster, Role, RunId};
use futures_util::future::BoxFuture;
use tracing::warn;

use crate::connecting_replicas::{may_hit_replicas, wait_for_replicas};
use crate::link::request;
use crate::stale_connections::{may_be_a_leaders, others_in, stale_leader_connections};
use crate::{Answer, HeldLink, LeaderName, Link, LinkError, OrderError, OrderRequests, Reading, Target, hold};

/// A connection for orders. It has the name of its leader, so that a later leader can find and close it: otherwise a
/// delayed order could take effect after the later leader has sent its own.
#[derive(Debug)]
pub struct OrderLink {
    target: Target,
    name: LeaderName,
    link: HeldLink,
    /// The connection belongs to the probe.
    borrowed: bool,
    /// When the instance became a replica, at most one other followed it: the candidate.
    was_followed_by_one: bool,
    facts: InstanceInfo,
}

impl OrderLink {
    /// Connects, closes stale connections of leaders on the instance, and reads INFO, all within `limit`.
    ///
    /// Stale connections stay open if CLIENT is renamed or forbidden, or if CLIENT LIST is too long to arrive in time:
    /// sending the order matters more than the small risk that an old one is still on its way.
    pub async fn open(target: &Target, name: LeaderName, limit: Duration) -> Result<Self, OrderError> {
        within(limit, Self::establish(target, name)).await
    }

    /// Like [`OrderLink::open`], but on a connection that the probe has lent.
    pub async fn open_on(
        link: HeldLink,
        target: &Target,
        name: LeaderName,
        limit: Duration,
    ) -> Result<Self, OrderError> {
        within(limit, Self::introduce(link, true, target, name)).await
    }

    async fn establish(target: &Target, name: LeaderName) -> Result<Self, OrderError> {
        let searched = tokio::select! {
            biased;
            searched = Self::connect(target, name.clone()) => searched,
            Ok(Some(link)) = async {
                tokio::time::sleep(SEARCH_MAX).await;
                Self::without_search(target, name.clone()).await
            } => return Ok(link),
        };
        // The instance may have closed the connection because the list exceeds its output buffer limit for clients.
        if !matches!(searched, Err(OrderError::Link(LinkError::Closed))) {
            return searched;
        }
        match Self::without_search(target, name.clone()).await? {
            Some(link) => Ok(link),
            None => Self::connect(target, name).await,
        }
    }

    /// Connects without requesting CLIENT LIST. `None` if the instance has so few clients that the list cannot be the
    /// cause of the delay.
    async fn without_search(target: &Target, name: LeaderName) -> Result<Option<Self>, OrderError> {
        let mut link = hold(Link::connect(target, CONNECT_MAX).await?).await;
        link.queue(&request(["INFO"]));
        let clients = facts(answers(&mut link).await?.pop_front()).map_or(0, |facts| facts.clients);
        if clients < MANY_CLIENTS {
            return Ok(None);
        }
        warn!(
            target: "cfgserver::order", address = %target.address, clients,
            "CLIENT LIST takes too long, stale leader connections stay open"
        );
        // The name is set only now: the other connection may still receive the list, and would take this one for its
        // own.
        link.queue(&set_name(&name));
        link.queue(&request(["INFO"]));
        let info = answers(&mut link).await?.pop_back();
        Ok(Some(Self {
            target: target.clone(),
            name,
            link,
            borrowed: false,
            was_followed_by_one: false,
            facts: facts(info)?,
        }))
    }

    async fn connect(target: &Target, name: LeaderName) -> Result<Self, OrderError> {
        let link = hold(Link::connect(target, CONNECT_MAX).await?).await;
        Self::introduce(link, false, target, name).await
    }

    async fn introduce(
        mut link: HeldLink,
        borrowed: bool,
        target: &Target,
        name: LeaderName,
    ) -> Result<Self, OrderError> {
        // A borrowed connection is older than those that this leader has abandoned. Without a name in the list it is
        // not taken for one of them.
        if !borrowed {
            link.queue(&set_name(&name));
        }
        link.queue_list(&request(["CLIENT", "LIST"]), may_be_a_leaders);
        if borrowed {
            link.queue(&set_name(&name));
        }
        link.queue(&request(["INFO"]));
        let mut answers = answers(&mut link).await?;
        let info = answers.pop_back();
        let list = answers.get(usize::from(!borrowed));
        check_generation(list, &name)?;
        let stale = list.map_or_else(Vec::new, |list| stale_leader_connections(list, &name, !borrowed));
        // An order may have arrived over one of them before it was closed: INFO has to be read after that.
        let info = if stale.is_empty() {
            info
        } else {
            close(&mut link, &stale).await?
        };
        Ok(Self {
            target: target.clone(),
            name,
            link,
            borrowed,
            was_followed_by_one: false,
            facts: facts(info)?,
        })
    }

    async fn carry_out(&mut self, order: &Order, may_write: MayWrite<'_>) -> Result<Option<InstanceInfo>, OrderError> {
        let may_hit_replicas = may_hit_replicas(order, &self.facts) && !self.was_followed_by_one;
        if may_hit_replicas && self.facts.clients < MANY_CLIENTS {
            wait_for_replicas(&mut self.link).await?;
        }
        let mut requests = order.form(self.facts.failing_over);
        loop {
            let mut answers = VecDeque::new();
            if !may_write(&self.facts) {
                return Err(OrderError::LeaseLost);
            }
            if let Err(error) = self.link.exchange(&requests.requests, &mut answers).await {
                return self.check_after_close(order, error).await;
            }
            let facts = facts(answers.pop_back()).ok();
            // The fence and the next order need the current INFO.
            if let Some(facts) = &facts {
                if (self.facts.role, facts.role) == (Role::Primary, Role::Replica) {
                    let followers = self.facts.replicas.len() + self.facts.named_replicas.len();
                    self.was_followed_by_one = followers <= 1;
                }
                self.facts = facts.clone();
            }
            match requests.read(answers.make_contiguous()) {
                Reading::Done => return Ok(facts),
                Reading::Refused(text) => return Err(OrderError::Refused(text)),
                Reading::Again {
                    form: next,
                    without: refused,
                } => {
                    warn!(
                        target: "cfgserver::order", address = %self.target.address, %order, refused,
                        "transaction refused, sending the order without these parts"
                    );
                    requests = next;
                }
            }
        }
    }

    /// Finds out whether an order was carried out whose connection was closed before the reply. CLIENT KILL in the
    /// order may have closed it, or the connection was closed before the order arrived.
    async fn check_after_close(&mut self, order: &Order, error: LinkError) -> Result<Option<InstanceInfo>, OrderError> {
        if error != LinkError::Closed {
            return Err(error.into());
        }
        let expected = self.facts.run_id.clone();
        *self = Self::establish(&self.target, self.name.clone()).await?;
        // The INFO of another process is returned as it is: the caller checks the run id.
        if self.facts.run_id == expected && !order.shows_in(&self.facts) {
            return Err(error.into());
        }
        Ok(Some(self.facts.clone()))
    }
}

impl InstanceConnection for OrderLink {
    fn facts(&self) -> &InstanceInfo {
        &self.facts
    }

    fn send<'a>(
        &'a mut self,
        requests: &'a [Request],
        may_write: MayWrite<'a>,
        limit: Duration,
    ) -> BoxFuture<'a, Result<Vec<Reply>, OrderError>> {
        Box::pin(send(&mut self.link, &self.facts, requests, may_write, limit))
    }
}

impl OrderConnection for OrderLink {
    fn is_borrowed(&self) -> bool {
        self.borrowed
    }

    fn refresh(&mut self, limit: Duration) -> BoxFuture<'_, Result<InstanceInfo, OrderError>> {
        Box::pin(async move {
            let mut answers: VecDeque<Answer> = self.link.call(&[request(["INFO"])], limit).await?.into();
            self.facts = facts(answers.pop_back())?;
            Ok(self.facts.clone())
        })
    }

    /// If the connection is closed after the write, the effect is unknown: then INFO is read once more over a new connection,
    /// within the rest of `limit`.
    fn execute<'a>(
        &'a mut self,
        order: &'a Order,
        expected: &'a RunId,
        may_write: MayWrite<'a>,
        limit: Duration,
    ) -> BoxFuture<'a, Result<Option<InstanceInfo>, OrderError>> {
        Box::pin(async move {
            if self.facts.run_id != *expected {
                let found = self.facts.run_id.clone();
                return Err(OrderError::OtherProcess { found });
            }
            let done = within(limit, self.carry_out(order, may_write)).await;
            if let Err(OrderError::Link(error)) = &done {
                // Replies may still arrive: the next request must not take them for its own.
                self.link.fail(error.clone());
            }
            done
        })
    }
}

/// Sends requests, if `may_write` allows it with the last INFO of the connection.
pub(super) async fn send(
    link: &mut Link,
    facts: &InstanceInfo,
    requests: &[Request],
    may_write: MayWrite<'_>,
    limit: Duration,
) -> Result<Vec<Reply>, OrderError> {
    if !may_write(facts) {
        return Err(OrderError::LeaseLost);
    }
    Ok(link.call(requests, limit).await?)
}

/// The nodes of other clusters that act on an instance.
pub async fn find_others(target: &Target, own: &OwnCluster, limit: Duration) -> Result<Others, OrderError> {
    within(limit, async {
        let mut link = Link::connect(target, limit).await?;
        link.queue_list(&request(["CLIENT", "LIST"]), may_be_a_leaders);
        Ok(others_in(answers(&mut link).await?.front(), own))
    })
    .await
}

/// A leader that was replaced by a later generation of its cluster sends no order.
pub(super) fn check_generation(list: Option<&Answer>, own: &LeaderName) -> Result<(), OrderError> {
    match others_in(list, &own.cluster).later() {
        Some((others, generation)) if own.cluster.side.acts => Err(OrderError::Replaced { others, generation }),
        _ => Ok(()),
    }
}

/// Limit for connecting; the limit of the caller is usually shorter.
const CONNECT_MAX: Duration = Duration::from_secs(5);

/// After this time the order is sent without a search for stale connections, if the instance has many clients.
const SEARCH_MAX: Duration = Duration::from_millis(500);
/// CLIENT LIST of fewer clients is never too long to arrive in time.
const MANY_CLIENTS: u64 = 5_000;

fn set_name(name: &LeaderName) -> Vec<Bytes> {
    request(["CLIENT", "SETNAME", &name.to_string()])
}

/// Sends all queued requests and returns their replies.
pub(super) async fn answers(link: &mut Link) -> Result<VecDeque<Answer>, OrderError> {
    let mut answers = VecDeque::new();
    while link.pending() > 0 {
        match link.answer().await {
            Ok(answer) => answers.push_back(answer),
            Err(error) => {
                let full = is_full(answers.front(), &error);
                return Err(if full { OrderError::Full } else { error.into() });
            }
        }
    }
    Ok(answers)
}

/// Closes connections by their ids. Returns the INFO that was read after that.
pub(super) async fn close(link: &mut Link, ids: &[u64]) -> Result<Option<Answer>, LinkError> {
    let kill = |id: &u64| request(["CLIENT", "KILL", "ID", &id.to_string()]);
    let mut commands: Vec<_> = ids.iter().map(kill).collect();
    commands.push(request(["INFO"]));
    let mut answers = VecDeque::new();
    link.exchange(&commands, &mut answers).await?;
    Ok(answers.pop_back())
}

/// Whether the instance closed the connection because it has reached `maxclients`.
fn is_full(first: Option<&Answer>, error: &LinkError) -> bool {
    let text = match (first, error) {
        (Some(Answer::Error(text)), _) => text.as_ref(),
        (_, LinkError::Auth(text)) => text,
        _ => return false,
    };
    says_full(text)
}

pub(super) fn facts(info: Option<Answer>) -> Result<InstanceInfo, OrderError> {
    match info {
        Some(Answer::Bulk(text)) => Ok(parse_info(&text)?),
        Some(Answer::Error(text)) => Err(OrderError::Refused(explained(&text).into_owned())),
        _ => Err(LinkError::Protocol("info is no text".to_owned()).into()),
    }
}

pub(super) async fn within<T>(
    limit: Duration,
    work: impl Future<Output = Result<T, OrderError>>,
) -> Result<T, OrderError> {
    let done = tokio::time::timeout(limit, work).await;
    done.unwrap_or(Err(OrderError::Link(LinkError::TimedOut)))
}
