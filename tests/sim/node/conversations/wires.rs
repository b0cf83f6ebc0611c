//! Connections of conversations: `redis::OrderLink` and `redis::SettingsLink` without sockets.

use std::sync::Arc;
use std::time::Duration;

use cfgserver_failover::detection::{InfoError, parse_info};
use cfgserver_failover::planner::Order;
use cfgserver_leader::conversations::{
    InstanceConnection, LinkError, MayWrite, OrderConnection, OrderError, OrderLinks, Request,
};
use cfgserver_model::{Address, InstanceInfo, InstanceLogin, NodeId, OwnCluster, RunId, Term};
use cfgserver_redis::{Answer as Reply, LeaderName, OrderRequests, Reading, request, stale_leader_connections};
use futures_util::future::{BoxFuture, Either, select};

use super::context::{Waiting, Wish, Wishes};
use super::sockets::{Given, Socket};
use crate::node::my_id;
use crate::redis::ConnName;

#[derive(Clone)]
pub(super) struct Wires {
    pub(super) node: NodeId,
    pub(super) wishes: Arc<Wishes>,
}

/// An open connection. Closed when it is dropped.
pub(super) struct Open {
    pub(super) socket: Socket,
    pub(super) wishes: Arc<Wishes>,
}

impl Drop for Open {
    fn drop(&mut self) {
        self.wishes.push(Wish::Close(self.socket));
    }
}

impl Open {
    /// Writes requests, and waits for the replies for ever.
    async fn write(&self, requests: Vec<Request>, order: Option<Given>) -> Result<Vec<Reply>, OrderError> {
        let socket = self.socket;
        let write = |answer| Wish::Write {
            socket,
            requests,
            order,
            answer,
        };
        let written = self.wishes.ask(write).await;
        Ok(written.unwrap_or(Err(LinkError::Closed))?)
    }
}

/// An order connection or a settings connection of a leader.
struct Wire {
    wires: Wires,
    address: Address,
    term: Term,
    open: Open,
    facts: InstanceInfo,
    /// Replies may still come: nothing else goes over it.
    failed: Option<LinkError>,
}

fn facts(info: Option<&Reply>) -> Result<InstanceInfo, OrderError> {
    match info {
        Some(Reply::Bulk(text)) => Ok(parse_info(text)?),
        _ => Err(OrderError::Info(InfoError::NoRole)),
    }
}

impl Wires {
    async fn within<T>(
        &self,
        limit: Duration,
        work: impl Future<Output = Result<T, OrderError>> + Send,
    ) -> Result<T, OrderError> {
        let ms = limit.as_millis() as u64;
        let slept = self.wishes.ask(|answer: Waiting<()>| Wish::Sleep(ms, answer.with(())));
        match select(Box::pin(work), slept).await {
            Either::Left((done, _)) => done,
            Either::Right(_) => Err(LinkError::TimedOut.into()),
        }
    }

    async fn connect(&self, address: Address, name: ConnName) -> Result<Open, OrderError> {
        let connect = |answer| Wish::Connect { address, name, answer };
        let connected = self.wishes.ask(connect).await;
        Ok(connected.unwrap_or(Err(LinkError::Closed))?)
    }

    /// Connects, closes connections of earlier leaders, and reads INFO.
    async fn establish(&self, address: Address, term: Term, name: ConnName) -> Result<Wire, OrderError> {
        let own = LeaderName {
            node: my_id(self.node),
            term,
            instance: address,
            cluster: OwnCluster::default(),
        };
        let open = self.connect(address, name).await?;
        let asked = vec![request(["CLIENT", "LIST"]), request(["INFO"])];
        let mut replies = open.write(asked, None).await?;
        let list = replies.first();
        let stale = list.map_or_else(Vec::new, |list| stale_leader_connections(list, &own, true));
        if !stale.is_empty() {
            self.wishes.push(Wish::Mark("order link: closes those of the past"));
            let kill = |id: &u64| request(["CLIENT", "KILL", "ID", &id.to_string()]);
            let requests = stale.iter().map(kill).chain([request(["INFO"])]);
            replies = open.write(requests.collect(), None).await?;
        }
        Ok(Wire {
            wires: self.clone(),
            address,
            term,
            open,
            facts: facts(replies.last())?,
            failed: None,
        })
    }
}

impl OrderLinks for Wires {
    fn open(
        &self,
        to: InstanceLogin,
        term: Term,
        limit: Duration,
    ) -> BoxFuture<'static, Result<Box<dyn OrderConnection>, OrderError>> {
        let wires = self.clone();
        Box::pin(async move {
            let establishing = wires.establish(to.address, term, ConnName::Orders(term));
            Ok(Box::new(wires.within(limit, establishing).await?) as Box<_>)
        })
    }

    fn open_beside(
        &self,
        to: InstanceLogin,
        term: Term,
        limit: Duration,
    ) -> BoxFuture<'static, Result<Box<dyn InstanceConnection>, OrderError>> {
        let wires = self.clone();
        Box::pin(async move {
            let establishing = wires.establish(to.address, term, ConnName::Settings(term));
            Ok(Box::new(wires.within(limit, establishing).await?) as Box<_>)
        })
    }

    fn ask(
        &self,
        to: InstanceLogin,
        requests: Vec<Request>,
        limit: Duration,
    ) -> BoxFuture<'static, Result<Vec<Reply>, OrderError>> {
        let wires = self.clone();
        Box::pin(async move {
            let asking = async {
                let open = wires.connect(to.address, ConnName::Other).await?;
                open.write(requests, None).await
            };
            wires.within(limit, asking).await
        })
    }
}

impl Wire {
    async fn call(&mut self, requests: Vec<Request>, limit: Duration) -> Result<Vec<Reply>, OrderError> {
        if let Some(error) = &self.failed {
            return Err(error.clone().into());
        }
        let called = self.wires.within(limit, self.open.write(requests, None)).await;
        self.keep_error(called)
    }

    fn keep_error<T>(&mut self, result: Result<T, OrderError>) -> Result<T, OrderError> {
        if let Err(OrderError::Link(error)) = &result {
            self.failed = Some(error.clone());
        }
        result
    }

    async fn carry_out(&mut self, order: &Order, may_write: MayWrite<'_>) -> Result<Option<InstanceInfo>, OrderError> {
        let (mut form, mut repeated) = (order.form(self.facts.failing_over), false);
        loop {
            if !may_write(&self.facts) {
                return Err(OrderError::LeaseLost);
            }
            let given = Given {
                order: order.clone(),
                process: self.facts.run_id.clone(),
                source: self.facts.primary,
                repeated,
            };
            let mut replies = match self.open.write(form.requests.clone(), Some(given)).await {
                Err(OrderError::Link(LinkError::Closed)) => return self.look_again(order).await,
                written => written?,
            };
            let facts = facts(replies.pop().as_ref()).ok();
            self.facts = facts.clone().unwrap_or_else(|| self.facts.clone());
            match form.read(&replies) {
                Reading::Done => return Ok(facts),
                Reading::Refused(text) => return Err(OrderError::Refused(text)),
                Reading::Again { form: next, .. } => (form, repeated) = (next, true),
            }
            self.wires.wishes.push(Wish::Mark("order: parts left out"));
        }
    }

    /// The connection ended under an order: INFO over a new one must tell.
    async fn look_again(&mut self, order: &Order) -> Result<Option<InstanceInfo>, OrderError> {
        let wires = self.wires.clone();
        wires.wishes.push(Wish::Mark("order: connection closed under it"));
        let expected = self.facts.run_id.clone();
        let name = ConnName::Orders(self.term);
        *self = wires.establish(self.address, self.term, name).await?;
        if self.facts.run_id == expected && !order.shows_in(&self.facts) {
            return Err(LinkError::Closed.into());
        }
        Ok(Some(self.facts.clone()))
    }
}

impl InstanceConnection for Wire {
    fn facts(&self) -> &InstanceInfo {
        &self.facts
    }

    fn send<'a>(
        &'a mut self,
        requests: &'a [Request],
        may_write: MayWrite<'a>,
        limit: Duration,
    ) -> BoxFuture<'a, Result<Vec<Reply>, OrderError>> {
        Box::pin(async move {
            if !may_write(&self.facts) {
                return Err(OrderError::LeaseLost);
            }
            self.call(requests.to_vec(), limit).await
        })
    }
}

impl OrderConnection for Wire {
    fn refresh(&mut self, limit: Duration) -> BoxFuture<'_, Result<InstanceInfo, OrderError>> {
        Box::pin(async move {
            let replies = self.call(vec![request(["INFO"])], limit).await?;
            self.facts = facts(replies.last())?;
            Ok(self.facts.clone())
        })
    }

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
            if let Some(error) = &self.failed {
                return Err(error.clone().into());
            }
            let wires = self.wires.clone();
            let done = wires.within(limit, self.carry_out(order, may_write)).await;
            self.keep_error(done)
        })
    }
}
